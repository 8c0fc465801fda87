#![expect(unsafe_code, reason = "the ioctl that asks a device")]
//! Asks a network device for its queues and whether it timestamps datagrams, and reads its PTP hardware clock.
//!
//! **Why nothing is enabled here.** A device's rx timestamping is one setting for the whole host, and a time daemon
//! may depend on it. So it is left to the operator (`hwstamp_ctl -i DEVICE -r 1`), and timestamps are used if they
//! arrive.
//! **Invariants**: the clock is opened read-only. **Not here**: whether its timestamps are trusted (`server`).
//! Sources: Documentation/networking/timestamping.rst, clock_getres(2) on dynamic clocks,
//! Documentation/driver-api/ptp.rst.

use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd as _, RawFd};

use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};
use nix::time::ClockId;
use ordain_os::clock;
use ordain_types::{Look, Timestamp};

const ETHTOOL_GDRVINFO: u32 = 0x03;
const ETHTOOL_GRINGPARAM: u32 = 0x10;
const ETHTOOL_GFLAGS: u32 = 0x25;
const ETH_FLAG_RXVLAN: u32 = 1 << 8;
const ETHTOOL_GCHANNELS: u32 = 0x3c;
const ETHTOOL_GET_TS_INFO: u32 = 0x41;
/// The capabilities that a device needs to timestamp received datagrams with its own clock.
const HARDWARE_RX: u32 = libc::SOF_TIMESTAMPING_RX_HARDWARE | libc::SOF_TIMESTAMPING_RAW_HARDWARE;
/// Two oscillator readings around a reading of the device's clock are seldom closer than this.
const CLOSE: u64 = 1_500;

/// All addresses of this host, each with the name of its device.
pub(super) fn addresses() -> Vec<(String, IpAddr)> {
    let named = |interface: InterfaceAddress| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip()));
        let v6 = address.as_sockaddr_in6().map(|v6| IpAddr::from(v6.ip()));
        // An IPv4 address may have a label, such as eth0:1.
        let device = interface.interface_name.split(':').next()?;
        Some((device.to_owned(), v4.or(v6)?))
    };
    getifaddrs().into_iter().flatten().filter_map(named).collect()
}

/// A device's answer to an ethtool command. `N` is the size in words of the command's struct in linux/ethtool.h.
fn ethtool<const N: usize>(device: &str, command: u32) -> Option<[u32; N]> {
    let socket = socket(AddressFamily::Unix, SockType::Datagram, SockFlag::SOCK_CLOEXEC, None).ok()?;
    let mut words = [0; N];
    words[0] = command;
    // SAFETY: all zeroes is a valid request.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (to, from) in request.ifr_name.iter_mut().zip(device.bytes()) {
        *to = libc::c_char::from_ne_bytes([from]);
    }
    request.ifr_ifru.ifru_data = words.as_mut_ptr().cast();
    // SAFETY: the request names a device and points to an answer of the size that the command fills.
    let status = unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCETHTOOL, &raw mut request) };
    (status == 0).then_some(words)
}

/// The number of the clock of the device with this address; `None` if the device takes no rx timestamps.
#[must_use]
pub fn clock_of(address: IpAddr) -> Option<u32> {
    let (device, _) = addresses().into_iter().find(|(_, ip)| *ip == address)?;
    let [_, capabilities, clock, ..] = ethtool::<11>(&device, ETHTOOL_GET_TS_INFO)?;
    // A device without a clock has the number -1 for it.
    (capabilities & HARDWARE_RX == HARDWARE_RX && clock.cast_signed() >= 0).then_some(clock)
}

/// The driver, speed and MTU of the device with this address, as far as they are known.
#[must_use]
pub fn describe(address: IpAddr) -> Option<String> {
    if address.is_loopback() {
        return Some("loopback".to_owned());
    }
    let (device, _) = addresses().into_iter().find(|(_, ip)| *ip == address)?;
    // A virtual device has no speed, or the speed -1.
    let number = |name| std::fs::read_to_string(format!("/sys/class/net/{device}/{name}")).ok()?.trim().parse().ok();
    let mut facts = vec![driver(&device)];
    facts.extend(number("speed").map(|speed: u32| format!("{speed} Mbit/s")));
    facts.extend(number("mtu").map(|mtu| format!("MTU {mtu}")));
    facts.retain(|fact| !fact.is_empty());
    Some(facts.join(", "))
}

/// How many queues a device receives on.
pub(super) fn receive_queues(device: &str) -> u32 {
    ethtool::<9>(device, ETHTOOL_GCHANNELS).map_or(0, |[.., receive, _, _, combined]| receive + combined).max(1)
}

/// The name of a device's driver.
pub(super) fn driver(device: &str) -> String {
    let words = ethtool::<49>(device, ETHTOOL_GDRVINFO).unwrap_or([0; 49]);
    // In `ethtool_drvinfo`, the name is the 32 bytes after the command, and ends with a zero.
    words[1..9].iter().flat_map(|word| word.to_ne_bytes()).take_while(|byte| *byte != 0).map(char::from).collect()
}

/// The most receive queues that a device can have.
pub(super) fn receive_queues_max(device: &str) -> u32 {
    ethtool::<9>(device, ETHTOOL_GCHANNELS).map_or(0, |[_, receive, _, _, combined, ..]| receive.max(combined))
}

/// Whether a device removes VLAN tags from the frames that it receives.
pub(super) fn strips_vlan_tags(device: &str) -> bool {
    ethtool::<2>(device, ETHTOOL_GFLAGS).is_some_and(|[_, flags]| flags & ETH_FLAG_RXVLAN != 0)
}

/// How many frames each receive queue holds, or a guess.
pub(super) fn receive_ring(device: &str) -> usize {
    ethtool::<9>(device, ETHTOOL_GRINGPARAM).map_or(0, |[.., receive, _, _, _]| receive as usize).max(256)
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
    #[must_use]
    pub fn from_system_clock(id: libc::clockid_t) -> Self {
        Self { _file: None, id }
    }

    /// Samples the clock between two oscillator readings, and returns the tightest of a few; `None` if it is
    /// unreadable.
    #[must_use]
    pub fn sample(&self) -> Option<Look> {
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
        let device = DeviceClock::from_system_clock(libc::CLOCK_TAI);
        let first = device.sample().expect("read");
        let second = device.sample().expect("read");
        assert!(first.before <= first.after && first.after <= second.before && first.shown <= second.shown);
    }

    #[test]
    fn a_file_that_is_no_clock_cannot_be_read() {
        let file = File::open("/dev/null").expect("it is there");
        let device = DeviceClock { id: id(file.as_raw_fd()), _file: Some(file) };
        assert!(device.sample().is_none());
        assert!(DeviceClock::open(99_999).is_err());
        assert_eq!(id(3), -29, "as the kernel's macro has it");
    }

    #[test]
    fn a_loopback_has_no_clock() {
        assert_eq!(clock_of(IpAddr::from([127, 0, 0, 1])), None);
    }
}
