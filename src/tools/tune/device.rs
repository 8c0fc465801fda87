#![expect(unsafe_code, reason = "two ioctls, for settings of network devices that no file has")]
//! Settings of network devices: rings, coalescing of interrupts, hardware timestamps.
//!
//! **Why not the program `ethtool`.** A host need not have it, and its output is for people.
//! Sources: linux/ethtool.h, linux/net_tstamp.h.
use std::io;
use std::net::UdpSocket;
use std::os::fd::AsRawFd as _;

use libc::{SIOCETHTOOL, SIOCGHWTSTAMP, SIOCSHWTSTAMP};

// The commands of `SIOCETHTOOL`.
const ETHTOOL_GCOALESCE: u32 = 0x0e;
const ETHTOOL_SCOALESCE: u32 = 0x0f;
const ETHTOOL_GRINGPARAM: u32 = 0x10;
const ETHTOOL_SRINGPARAM: u32 = 0x11;
const ETHTOOL_GET_TS_INFO: u32 = 0x41;

/// The word of each ethtool structure that holds the command.
const CMD: usize = 0;

// Words of `struct ethtool_ringparam`.
const RX_MAX_PENDING: usize = 1;
const TX_MAX_PENDING: usize = 4;
const RX_PENDING: usize = 5;
const TX_PENDING: usize = 8;

// Words of `struct ethtool_coalesce`.
const RX_COALESCE_USECS: usize = 1;
const USE_ADAPTIVE_RX_COALESCE: usize = 10;

// Words of `struct ethtool_ts_info`.
const SO_TIMESTAMPING: usize = 1;
const PHC_INDEX: usize = 2;
const RX_FILTERS: usize = 7;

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
    for (to, from) in request.ifr_name.iter_mut().zip(device.bytes()) {
        *to = libc::c_char::from_ne_bytes([from]);
    }
    request.ifr_ifru.ifru_data = words.as_mut_ptr().cast();
    // SAFETY: the request names a device and points to words of the size that the command reads and fills.
    let status = unsafe { libc::ioctl(socket.as_raw_fd(), code, &raw mut request) };
    if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// `struct ethtool_ringparam`.
fn ringparam(device: &str) -> io::Result<[u32; 9]> {
    let mut words = [0; 9];
    words[CMD] = ETHTOOL_GRINGPARAM;
    request(device, SIOCETHTOOL, &mut words)?;
    Ok(words)
}

/// The rings of a device.
///
/// # Errors
/// If it has none that can be set.
pub fn rings(device: &str) -> io::Result<Rings> {
    let words = ringparam(device)?;
    Ok(Rings { now: [words[RX_PENDING], words[TX_PENDING]], most: [words[RX_MAX_PENDING], words[TX_MAX_PENDING]] })
}

/// Sets the ring sizes of a device.
///
/// # Errors
/// If the device refuses.
pub fn set_rings(device: &str, [receive, send]: [u32; 2]) -> io::Result<()> {
    let mut words = ringparam(device)?;
    words[CMD] = ETHTOOL_SRINGPARAM;
    words[RX_PENDING] = receive;
    words[TX_PENDING] = send;
    request(device, SIOCETHTOOL, &mut words)
}

/// `struct ethtool_coalesce`.
fn coalesce(device: &str) -> io::Result<[u32; 23]> {
    let mut words = [0; 23];
    words[CMD] = ETHTOOL_GCOALESCE;
    request(device, SIOCETHTOOL, &mut words)?;
    Ok(words)
}

/// A device's interrupt coalescing: whether it is adaptive (1), and its delay in microseconds.
///
/// # Errors
/// If the device does not support it.
pub fn coalescing(device: &str) -> io::Result<[u32; 2]> {
    let words = coalesce(device)?;
    Ok([words[USE_ADAPTIVE_RX_COALESCE], words[RX_COALESCE_USECS]])
}

/// Sets a device's interrupt coalescing. After an error, a part of the change may be in effect.
///
/// # Errors
/// If the device refuses.
pub fn set_coalescing(device: &str, wanted: [u32; 2]) -> io::Result<()> {
    coalesce_in_steps(wanted, |word, value| {
        let mut words = coalesce(device)?;
        if words[word] == value {
            return Ok(());
        }
        words[CMD] = ETHTOOL_SCOALESCE;
        words[word] = value;
        request(device, SIOCETHTOOL, &mut words)
    })
}

/// Changes the mode and the delay in separate requests. `set` changes one word, unless that has the value already.
///
/// Intel's drivers i40e, ice and iavf refuse a new delay in a request that asks for the adaptive mode. Mellanox's mlx5
/// accepts any request, but resets the delay to its default whenever the mode changes.
fn coalesce_in_steps([adaptive, us]: [u32; 2], mut set: impl FnMut(usize, u32) -> io::Result<()>) -> io::Result<()> {
    set(USE_ADAPTIVE_RX_COALESCE, 0)?;
    set(RX_COALESCE_USECS, us)?;
    set(USE_ADAPTIVE_RX_COALESCE, adaptive)?;
    set(RX_COALESCE_USECS, us)
}

/// Whether the device can timestamp all received packets with its own clock.
#[must_use]
pub fn can_stamp(device: &str) -> bool {
    let mut words = [0; 11];
    words[CMD] = ETHTOOL_GET_TS_INFO;
    if request(device, SIOCETHTOOL, &mut words).is_err() {
        return false;
    }
    let wanted = libc::SOF_TIMESTAMPING_RX_HARDWARE | libc::SOF_TIMESTAMPING_RAW_HARDWARE;
    let stamps_received = words[SO_TIMESTAMPING] & wanted == wanted;
    // A device without a clock has the index -1 for it.
    let has_clock = words[PHC_INDEX] != u32::MAX;
    let stamps_all = words[RX_FILTERS] & (1 << libc::HWTSTAMP_FILTER_ALL) != 0;
    stamps_received && has_clock && stamps_all
}

/// The device's timestamping modes, for sending and for receiving.
///
/// # Errors
/// If it cannot be asked.
pub fn stamps(device: &str) -> io::Result<[u32; 2]> {
    let mut words = [0; 3];
    request(device, SIOCGHWTSTAMP, &mut words)?;
    let [_flags, sent, received] = words;
    Ok([sent, received])
}

/// Sets the device's timestamping modes.
///
/// # Errors
/// If the device refuses.
pub fn set_stamps(device: &str, [sent, received]: [u32; 2]) -> io::Result<()> {
    request(device, SIOCSHWTSTAMP, &mut [0, sent, received])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The state of a card after a request, or `None` if its driver refuses. States are the mode and the delay.
    type Driver = fn([u32; 2], [u32; 2]) -> Option<[u32; 2]>;

    #[test]
    fn intel_and_mellanox_cards_get_from_any_coalescing_to_any_other() {
        let intel: Driver = |[_, delay], asked| (asked[0] == 0 || asked[1] == delay).then_some(asked);
        let mellanox: Driver = |[mode, _], asked| Some(if asked[0] == mode { asked } else { [asked[0], 16] });
        let states = [[1, 50], [1, 8], [0, 0], [0, 20]];
        for driver in [intel, mellanox] {
            for (from, to) in states.into_iter().flat_map(|from| states.map(|to| (from, to))) {
                let mut card = from;
                let done = coalesce_in_steps(to, |word, value| {
                    let mut asked = card;
                    asked[usize::from(word == RX_COALESCE_USECS)] = value;
                    card = driver(card, asked).ok_or(io::ErrorKind::InvalidInput)?;
                    Ok(())
                });
                assert!(done.is_ok() && card == to, "{from:?} to {to:?}: {card:?}");
            }
        }
    }
}
