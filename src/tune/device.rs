#![expect(unsafe_code, reason = "two ioctls, for settings of network devices that no file has")]
//! Settings of network devices: rings, coalescing of interrupts, hardware timestamps.
//!
//! **Why not the program `ethtool`.** A host need not have it, and its output is for people.
//! Sources: linux/ethtool.h, linux/net_tstamp.h.
use std::io;
use std::net::UdpSocket;
use std::os::fd::AsRawFd as _;

use libc::{SIOCETHTOOL, SIOCGHWTSTAMP, SIOCSHWTSTAMP};

/// The sizes of a device's receive and send rings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rings {
    /// The current sizes.
    pub now: [u32; 2],
    /// The maximum sizes.
    pub most: [u32; 2],
}

/// Passes a structure that is an array of words to a device.
fn request<const N: usize>(device: &str, code: libc::c_ulong, words: &mut [u32; N]) -> io::Result<()> {
    let socket = UdpSocket::bind("127.0.0.1:0")?;
    // SAFETY: all zeroes is a valid request.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    if device.len() >= libc::IFNAMSIZ {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    request.ifr_name.iter_mut().zip(device.bytes()).for_each(|(to, from)| *to = libc::c_char::from_ne_bytes([from]));
    request.ifr_ifru.ifru_data = words.as_mut_ptr().cast();
    // SAFETY: the request names a device and points to words of the size that the command reads and fills.
    let status = unsafe { libc::ioctl(socket.as_raw_fd(), code, &raw mut request) };
    if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// `struct ethtool_ringparam`.
fn ringparam(device: &str) -> io::Result<[u32; 9]> {
    let mut words = [0; 9];
    words[0] = 0x10;
    request(device, SIOCETHTOOL, &mut words).map(|()| words)
}

/// The rings of a device.
///
/// # Errors
/// If it has none that can be set.
pub fn rings(device: &str) -> io::Result<Rings> {
    ringparam(device).map(|words| Rings { now: [words[5], words[8]], most: [words[1], words[4]] })
}

/// Sets the ring sizes of a device.
///
/// # Errors
/// If the device refuses.
pub fn set_rings(device: &str, [receive, send]: [u32; 2]) -> io::Result<()> {
    let mut words = ringparam(device)?;
    (words[0], words[5], words[8]) = (0x11, receive, send);
    request(device, SIOCETHTOOL, &mut words)
}

/// `struct ethtool_coalesce`.
fn coalesce(device: &str) -> io::Result<[u32; 23]> {
    let mut words = [0; 23];
    words[0] = 0x0e;
    request(device, SIOCETHTOOL, &mut words).map(|()| words)
}

/// A device's interrupt coalescing: whether it is adaptive (1), and its delay in microseconds.
///
/// # Errors
/// If the device does not support it.
pub fn coalescing(device: &str) -> io::Result<[u32; 2]> {
    coalesce(device).map(|words| [words[10], words[1]])
}

/// Sets a device's interrupt coalescing.
///
/// # Errors
/// If the device refuses.
pub fn set_coalescing(device: &str, [adaptive, us]: [u32; 2]) -> io::Result<()> {
    let mut words = coalesce(device)?;
    (words[0], words[10], words[1]) = (0x0f, adaptive, us);
    request(device, SIOCETHTOOL, &mut words)
}

/// Whether the device can timestamp all received packets with its own clock.
#[must_use]
pub fn can_stamp(device: &str) -> bool {
    let mut words = [0; 11];
    words[0] = 0x41;
    let receives = libc::SOF_TIMESTAMPING_RX_HARDWARE | libc::SOF_TIMESTAMPING_RAW_HARDWARE;
    let is_known = request(device, SIOCETHTOOL, &mut words).is_ok();
    // A device without a clock has the number -1 for it. The filter "all" is bit 1.
    is_known && words[1] & receives == receives && words[2] != u32::MAX && words[7] & 2 != 0
}

/// The device's timestamping modes, for sending and for receiving.
///
/// # Errors
/// If it cannot be asked.
pub fn stamps(device: &str) -> io::Result<[u32; 2]> {
    let mut words = [0; 3];
    request(device, SIOCGHWTSTAMP, &mut words).map(|()| [words[1], words[2]])
}

/// Sets the device's timestamping modes.
///
/// # Errors
/// If the device refuses.
pub fn set_stamps(device: &str, [sent, received]: [u32; 2]) -> io::Result<()> {
    request(device, SIOCSHWTSTAMP, &mut [0, sent, received])
}
