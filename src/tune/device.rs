//! Settings of network devices: rings, coalescing of interrupts, hardware time stamps.
//!
//! **Why not the program `ethtool`.** A host need not have it, and its output is for people.
//! Sources: linux/ethtool.h, linux/net_tstamp.h.
use std::io;

use libc::{SIOCETHTOOL, SIOCGHWTSTAMP, SIOCSHWTSTAMP};

use crate::engine::device::{ioctl, rx_timestamping};

/// The sizes of a device's receive and send rings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rings {
    /// The current sizes.
    pub now: [u32; 2],
    /// The maximum sizes.
    pub most: [u32; 2],
}

/// `struct ethtool_ringparam`.
fn ringparam(device: &str) -> io::Result<[u32; 9]> {
    let mut words = [0; 9];
    words[0] = 0x10;
    ioctl(device, SIOCETHTOOL, &mut words).map(|()| words)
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
    ioctl(device, SIOCETHTOOL, &mut words)
}

/// `struct ethtool_coalesce`.
fn coalesce(device: &str) -> io::Result<[u32; 23]> {
    let mut words = [0; 23];
    words[0] = 0x0e;
    ioctl(device, SIOCETHTOOL, &mut words).map(|()| words)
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
    ioctl(device, SIOCETHTOOL, &mut words)
}

/// Whether the device can time-stamp all received packets with its own clock.
#[must_use]
pub fn can_stamp(device: &str) -> bool {
    rx_timestamping(device).is_some_and(|(_, filters)| filters & (1 << libc::HWTSTAMP_FILTER_ALL) != 0)
}

/// The device's time stamping modes, for sending and for receiving.
///
/// # Errors
/// If it cannot be asked.
pub fn stamps(device: &str) -> io::Result<[u32; 2]> {
    let mut words = [0; 3];
    ioctl(device, SIOCGHWTSTAMP, &mut words).map(|()| [words[1], words[2]])
}

/// Sets the device's time stamping modes.
///
/// # Errors
/// If the device refuses.
pub fn set_stamps(device: &str, [sent, received]: [u32; 2]) -> io::Result<()> {
    ioctl(device, SIOCSHWTSTAMP, &mut [0, sent, received])
}
