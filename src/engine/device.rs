#![expect(unsafe_code, reason = "one ioctl, the list of devices and the clock of one, for what std does not offer")]
//! The device that has an address: whether it dates datagrams itself, and what its own clock shows (a PTP hardware clock).
//!
//! **Why nothing is switched on here.** Whether a device dates what it receives is one setting for the whole host, and a daemon
//! that keeps the system's time may depend on it. So it is the operator's (`hwstamp_ctl -i DEVICE -t 1 -r 1`); what comes is
//! used.
//! **Invariants**: the clock is open for reading only. **Not here**: whether its stamps are believed (`server`).
//! Sources: Documentation/networking/timestamping.rst, clock_getres(2) on dynamic clocks, Documentation/driver-api/ptp.rst.

use std::fs::File;
use std::io;
use std::net::{IpAddr, UdpSocket};
use std::os::fd::{AsRawFd as _, RawFd};

use super::clock;
use crate::types::{Look, Timestamp};

/// ETHTOOL_GET_TS_INFO, and the ioctl that asks it.
const GET_TS_INFO: u32 = 0x41;
const SIOCETHTOOL: libc::c_ulong = 0x8946;
/// What a device must say to date what it receives, by its own clock.
const RECEIVES: u32 = libc::SOF_TIMESTAMPING_RX_HARDWARE | libc::SOF_TIMESTAMPING_RAW_HARDWARE;
/// Two readings of the oscillator about one of the device are seldom closer.
const CLOSE: u64 = 1_500;

/// The number of the clock by which the device that has this address can date what it receives; none: it cannot.
#[must_use]
pub fn clock_of(address: IpAddr) -> Option<u32> {
    let socket = UdpSocket::bind((address, 0)).ok()?;
    let info = ts_info(socket.as_raw_fd(), &device(address)?)?;
    u32::try_from(info.phc).ok().filter(|_| info.stamping & RECEIVES == RECEIVES)
}

/// A device's clock.
#[derive(Debug)]
pub struct DeviceClock {
    /// What keeps the number below valid.
    _file: Option<File>,
    id: libc::clockid_t,
}

impl DeviceClock {
    /// Opens the clock of this number.
    ///
    /// # Errors
    /// What the system said: most often that only root may.
    pub fn open(number: u32) -> io::Result<Self> {
        let file = File::open(format!("/dev/ptp{number}"))?;
        Ok(Self { id: id(file.as_raw_fd()), _file: Some(file) })
    }

    /// A clock of the system in its place, for tests.
    #[cfg(test)]
    pub(crate) fn played_by(id: libc::clockid_t) -> Self {
        Self { _file: None, id }
    }

    /// What it shows between two readings of the oscillator, the closest of a few; none if it cannot be read.
    #[must_use]
    pub fn look(&self) -> Option<Look> {
        clock::closest(CLOSE, || self.shows())
    }

    fn shows(&self) -> Option<Timestamp> {
        let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: `time` is a valid place for the answer.
        let status = unsafe { libc::clock_gettime(self.id, &raw mut time) };
        (status == 0).then(|| Timestamp::new(clock::nanoseconds(time.tv_sec, time.tv_nsec)))
    }
}

/// The clock behind a descriptor: the kernel's FD_TO_CLOCKID.
fn id(fd: RawFd) -> libc::clockid_t {
    (!fd << 3) | 3
}

/// `struct ethtool_ts_info`.
#[repr(C)]
#[derive(Default)]
struct TsInfo {
    command: u32,
    stamping: u32,
    phc: i32,
    tx_types: u32,
    tx_reserved: [u32; 3],
    rx_filters: u32,
    rx_reserved: [u32; 3],
}

fn ts_info(fd: RawFd, name: &[libc::c_char; libc::IFNAMSIZ]) -> Option<TsInfo> {
    let mut info = TsInfo { command: GET_TS_INFO, ..TsInfo::default() };
    // SAFETY: all zeroes is a valid request.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    request.ifr_name = *name;
    request.ifr_ifru.ifru_data = (&raw mut info).cast();
    // SAFETY: the request names a device and points to an answer of the size that the command fills.
    let status = unsafe { libc::ioctl(fd, SIOCETHTOOL, &raw mut request) };
    (status == 0).then_some(info)
}

/// The name of the device that has this address.
fn device(address: IpAddr) -> Option<[libc::c_char; libc::IFNAMSIZ]> {
    let mut list: *mut libc::ifaddrs = std::ptr::null_mut();
    // SAFETY: a place for the list, which is given back below.
    if unsafe { libc::getifaddrs(&raw mut list) } != 0 {
        return None;
    }
    let mut found = None;
    let mut at = list;
    while !at.is_null() && found.is_none() {
        // SAFETY: an entry of the list, not given back yet.
        let entry = unsafe { &*at };
        if host(entry.ifa_addr) == Some(address) {
            let mut name = [0; libc::IFNAMSIZ];
            // SAFETY: the name is a string that ends with a zero.
            let text = unsafe { std::ffi::CStr::from_ptr(entry.ifa_name) };
            name.iter_mut().zip(text.to_bytes()).for_each(|(to, from)| *to = from.cast_signed());
            found = Some(name);
        }
        at = entry.ifa_next;
    }
    // SAFETY: the list that was made above; nothing refers to it any more.
    unsafe { libc::freeifaddrs(list) };
    found
}

fn host(place: *const libc::sockaddr) -> Option<IpAddr> {
    if place.is_null() {
        return None;
    }
    // SAFETY: every address begins with its family.
    let family = i32::from(unsafe { (*place).sa_family });
    match family {
        libc::AF_INET => {
            // SAFETY: of this family it is such an address, of whatever alignment.
            let v4 = unsafe { place.cast::<libc::sockaddr_in>().read_unaligned() };
            Some(IpAddr::from(v4.sin_addr.s_addr.to_ne_bytes()))
        }
        libc::AF_INET6 => {
            // SAFETY: of this family it is such an address, of whatever alignment.
            let v6 = unsafe { place.cast::<libc::sockaddr_in6>().read_unaligned() };
            Some(IpAddr::from(v6.sin6_addr.s6_addr))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No device here has a clock: the kernel's own plays one, and is read by the same call.
    #[test]
    fn a_device_clock_is_read_between_two_readings() {
        let device = DeviceClock::played_by(libc::CLOCK_TAI);
        let (first, second) = (device.look().expect("read"), device.look().expect("read"));
        assert!(first.before <= first.after && first.after <= second.before && first.shown <= second.shown);
    }

    #[test]
    fn what_is_no_clock_shows_nothing() {
        let file = File::open("/dev/null").expect("it is there");
        let device = DeviceClock { id: id(file.as_raw_fd()), _file: Some(file) };
        assert!(device.look().is_none());
        assert!(DeviceClock::open(99_999).is_err());
        assert_eq!(id(3), -29, "as the kernel's macro has it");
    }

    #[test]
    fn a_loopback_has_no_clock() {
        assert_eq!(clock_of(IpAddr::from([127, 0, 0, 1])), None);
    }
}
