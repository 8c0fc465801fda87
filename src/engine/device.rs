#![expect(unsafe_code, reason = "one ioctl, the list of devices and the clock of one, for what std does not offer")]
//! Finds out whether the network device of an address time-stamps datagrams, and reads its PTP hardware clock.
//!
//! **Why nothing is enabled here.** A device's receive stamping is one setting for the whole host, and a time daemon
//! may depend on it. So it is left to the operator (`hwstamp_ctl -i DEVICE -r 1`), and stamps are used if they
//! arrive.
//! **Invariants**: the clock is opened read-only. **Not here**: whether its stamps are trusted (`server`).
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
/// The capabilities that a device needs to stamp received datagrams with its own clock.
const RECEIVES: u32 = libc::SOF_TIMESTAMPING_RX_HARDWARE | libc::SOF_TIMESTAMPING_RAW_HARDWARE;
/// Two oscillator readings around a reading of the device's clock are seldom closer than this.
const CLOSE: u64 = 1_500;

/// The number of the clock of the device with this address; `None` if the device cannot stamp received datagrams.
#[must_use]
pub fn clock_of(address: IpAddr) -> Option<u32> {
    let socket = UdpSocket::bind((address, 0)).ok()?;
    let info = ts_info(socket.as_raw_fd(), &device(address)?)?;
    u32::try_from(info.phc).ok().filter(|_| info.stamping & RECEIVES == RECEIVES)
}

/// A device's clock.
#[derive(Debug)]
pub struct DeviceClock {
    /// Keeps `id` valid.
    _file: Option<File>,
    id: libc::clockid_t,
}

impl DeviceClock {
    /// Opens the clock of this number.
    ///
    /// # Errors
    /// If the clock cannot be opened, usually because that needs root.
    pub fn open(number: u32) -> io::Result<Self> {
        let file = File::open(format!("/dev/ptp{number}"))?;
        Ok(Self { id: id(file.as_raw_fd()), _file: Some(file) })
    }

    /// Uses a system clock instead of a device's, for tests.
    #[cfg(test)]
    pub(crate) fn played_by(id: libc::clockid_t) -> Self {
        Self { _file: None, id }
    }

    /// Samples the clock between two oscillator readings, and returns the tightest of a few; `None` if it is
    /// unreadable.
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
    // SAFETY: `list` is a valid place for the result, which is freed below.
    if unsafe { libc::getifaddrs(&raw mut list) } != 0 {
        return None;
    }
    let mut found = None;
    let mut at = list;
    while !at.is_null() && found.is_none() {
        // SAFETY: `at` points to an entry of the list, which is not freed yet.
        let entry = unsafe { &*at };
        if host(entry.ifa_addr) == Some(address) {
            let mut name = [0; libc::IFNAMSIZ];
            // SAFETY: the name is a string that ends with a zero.
            let text = unsafe { std::ffi::CStr::from_ptr(entry.ifa_name) };
            name.iter_mut().zip(text.to_bytes()).for_each(|(to, from)| *to = libc::c_char::from_ne_bytes([*from]));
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
            // SAFETY: an address of this family is a `sockaddr_in`, and the read needs no alignment.
            let v4 = unsafe { place.cast::<libc::sockaddr_in>().read_unaligned() };
            Some(IpAddr::from(v4.sin_addr.s_addr.to_ne_bytes()))
        }
        libc::AF_INET6 => {
            // SAFETY: an address of this family is a `sockaddr_in6`, and the read needs no alignment.
            let v6 = unsafe { place.cast::<libc::sockaddr_in6>().read_unaligned() };
            Some(IpAddr::from(v6.sin6_addr.s6_addr))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No device here has a clock, so a kernel clock, which is read by the same call, stands in.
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
