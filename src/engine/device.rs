#![expect(unsafe_code, reason = "the ioctl that asks a device for its clock")]
//! Finds out whether the network device of an address timestamps datagrams, and reads its PTP hardware clock.
//!
//! **Why nothing is enabled here.** A device's rx timestamping is one setting for the whole host, and a time daemon
//! may depend on it. So it is left to the operator (`hwstamp_ctl -i DEVICE -r 1`), and timestamps are used if they
//! arrive.
//! **Invariants**: the clock is opened read-only. **Not here**: whether its timestamps are trusted (`server`).
//! Sources: Documentation/networking/timestamping.rst, clock_getres(2) on dynamic clocks, Documentation/driver-api/ptp.rst.

use std::fs::File;
use std::io;
use std::net::{IpAddr, UdpSocket};
use std::os::fd::{AsRawFd as _, RawFd};

use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::time::ClockId;

use super::clock;
use crate::types::{Look, Timestamp};

const ETHTOOL_GET_TS_INFO: u32 = 0x41;
/// The capabilities that a device needs to timestamp received datagrams with its own clock.
const HARDWARE_RX: u32 = libc::SOF_TIMESTAMPING_RX_HARDWARE | libc::SOF_TIMESTAMPING_RAW_HARDWARE;
/// Two oscillator readings around a reading of the device's clock are seldom closer than this.
const CLOSE: u64 = 1_500;

/// The number of the clock of the device with this address; `None` if the device takes no rx timestamps.
#[must_use]
pub fn clock_of(address: IpAddr) -> Option<u32> {
    let has_address = |interface: &InterfaceAddress| match (interface.address, address) {
        (Some(own), IpAddr::V4(ip)) => own.as_sockaddr_in().is_some_and(|own| own.ip() == ip),
        (Some(own), IpAddr::V6(ip)) => own.as_sockaddr_in6().is_some_and(|own| own.ip() == ip),
        (None, _) => false,
    };
    let device = getifaddrs().ok()?.find(has_address)?.interface_name;
    let socket = UdpSocket::bind((address, 0)).ok()?;
    // `struct ethtool_ts_info`
    let mut info = [0_u32; 11];
    info[0] = ETHTOOL_GET_TS_INFO;
    // SAFETY: all zeroes is a valid request.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    request.ifr_name.iter_mut().zip(device.bytes()).for_each(|(to, from)| *to = libc::c_char::from_ne_bytes([from]));
    request.ifr_ifru.ifru_data = info.as_mut_ptr().cast();
    // SAFETY: the request names a device and points to an answer of the size that the command fills.
    let status = unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCETHTOOL, &raw mut request) };
    let [_, capabilities, clock, ..] = info;
    // A device without a clock has the number -1 for it.
    (status == 0 && capabilities & HARDWARE_RX == HARDWARE_RX && clock.cast_signed() >= 0).then_some(clock)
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
        clock::closest(CLOSE, || self.read())
    }

    fn read(&self) -> Option<Timestamp> {
        let time = ClockId::from_raw(self.id).now().ok()?;
        Some(Timestamp::new(clock::nanoseconds(time.tv_sec(), time.tv_nsec())))
    }
}

/// The clock behind a descriptor: the kernel's FD_TO_CLOCKID.
fn id(fd: RawFd) -> libc::clockid_t {
    (!fd << 3) | 3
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
    fn a_file_that_is_no_clock_cannot_be_read() {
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
