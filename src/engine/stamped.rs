#![expect(unsafe_code, reason = "a message header with a control buffer, for what std does not offer")]
//! A socket whose datagrams the kernel time-stamps when they leave.
//!
//! **Why a separate socket**, outside the io_uring: it sends only a few datagrams a second, and the stamps come back
//! through its error queue, which would wake an armed receive. The system chooses its port; receivers identify the
//! sender by the datagram's content, not by its address.
//! **Invariants**: nothing blocks. Each stamp identifies its datagram by its sequence number among those sent.
//! **Limits**: [`PAYLOAD_MAX`] bytes; IPv4 and IPv6. **Not here**: what the stamps mean (`server`).
//! Source: Documentation/networking/timestamping.rst.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd as _;

use super::{clock, net, route};
use crate::types::Timestamp;

/// Longest datagram.
pub const PAYLOAD_MAX: usize = 512;
/// SO_EE_ORIGIN_TIMESTAMPING: the origin of an error queue entry that is no error.
const ORIGIN_TIMESTAMPING: u8 = 4;
/// Room for a stamp and an extended error with an address.
const CONTROL: usize = 256;

/// A word-aligned buffer for control messages.
#[repr(align(8))]
struct Control([u8; CONTROL]);

/// The socket.
#[derive(Debug)]
pub struct Stamped {
    socket: UdpSocket,
    /// Datagrams sent since the kernel's count began.
    sent: u32,
    stamps: bool,
}

impl Stamped {
    /// A socket at an address of this host, with a port that the system chooses.
    ///
    /// # Errors
    /// What the system said.
    pub fn bind(host: IpAddr) -> io::Result<Self> {
        let mut made = Self { socket: net::sender(host)?, sent: 0, stamps: false };
        made.stamps = made.ask().is_ok();
        Ok(made)
    }

    /// Whether the kernel accepted the request for send time stamps.
    #[must_use]
    pub fn stamps(&self) -> bool {
        self.stamps
    }

    /// Enables time stamps and resets the count of datagrams.
    fn ask(&mut self) -> io::Result<()> {
        self.sent = 0;
        self.set(0)?;
        self.set(
            libc::SOF_TIMESTAMPING_TX_SOFTWARE
                | libc::SOF_TIMESTAMPING_SOFTWARE
                | libc::SOF_TIMESTAMPING_OPT_ID
                | libc::SOF_TIMESTAMPING_OPT_TSONLY,
        )
    }

    fn set(&self, flags: libc::c_uint) -> io::Result<()> {
        let length = libc::socklen_t::try_from(size_of_val(&flags)).unwrap_or(0);
        let (fd, place) = (self.socket.as_raw_fd(), (&raw const flags).cast());
        // SAFETY: the place is a number of the length given.
        let status = unsafe { libc::setsockopt(fd, libc::SOL_SOCKET, libc::SO_TIMESTAMPING, place, length) };
        if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

    /// Sends a datagram. Returns its sequence number, or `None` if sending failed.
    pub fn send(&mut self, to: SocketAddr, data: &[u8]) -> Option<u32> {
        self.send_from(None, to, data)
    }

    /// The same from `source`, an address of this host.
    pub(crate) fn send_from(&mut self, source: Option<IpAddr>, to: SocketAddr, data: &[u8]) -> Option<u32> {
        if route::send(&self.socket, source, to, data).is_ok() {
            let place = self.sent;
            self.sent = self.sent.wrapping_add(1);
            return Some(place);
        }
        // Kernels differ in whether they count a failed send.
        while self.left().is_some() {}
        self.stamps = self.ask().is_ok();
        None
    }

    /// Takes the next send stamp from the kernel: the datagram's sequence number and when it left, by the wall clock.
    pub fn left(&mut self) -> Option<(u32, Timestamp)> {
        let mut control = Control([0; CONTROL]);
        let mut data = [0_u8; 1];
        let mut vector = libc::iovec { iov_base: (&raw mut data).cast(), iov_len: data.len() };
        // SAFETY: all zeroes is a valid message header.
        let mut header: libc::msghdr = unsafe { std::mem::zeroed() };
        header.msg_iov = &raw mut vector;
        header.msg_iovlen = 1;
        header.msg_control = (&raw mut control).cast();
        header.msg_controllen = CONTROL;
        let flags = libc::MSG_ERRQUEUE | libc::MSG_DONTWAIT;
        // SAFETY: the header points to buffers of the lengths given, which outlive the call.
        let got = unsafe { libc::recvmsg(self.socket.as_raw_fd(), &raw mut header, flags) };
        if got < 0 {
            return None;
        }
        read(control.0.get(..header.msg_controllen)?)
    }
}

fn array<const N: usize>(bytes: &[u8], start: usize) -> Option<[u8; N]> {
    bytes.get(start..)?.first_chunk().copied()
}

/// Parses the stamp and the sequence number from control messages: SCM_TIMESTAMPING (three `timespec`, of which the
/// first is the software stamp) and the extended error, whose `ee_data` is the sequence number.
fn read(mut bytes: &[u8]) -> Option<(u32, Timestamp)> {
    const HEAD: usize = 16;
    let (mut stamp, mut place) = (None, None);
    while let Some(length) = array(bytes, 0).map(u64::from_ne_bytes) {
        let length = usize::try_from(length).ok().filter(|length| *length >= HEAD)?;
        let (level, kind) = (i32::from_ne_bytes(array(bytes, 8)?), i32::from_ne_bytes(array(bytes, 12)?));
        let body = bytes.get(HEAD..length)?;
        if level == libc::SOL_SOCKET && kind == libc::SCM_TIMESTAMPING {
            let (seconds, nanos) = (i64::from_ne_bytes(array(body, 0)?), i64::from_ne_bytes(array(body, 8)?));
            stamp = Some(Timestamp::new(clock::nanoseconds(seconds, nanos))).filter(|stamp| stamp.get() > 0);
        } else if (level, kind) == (libc::SOL_IP, libc::IP_RECVERR)
            || (level, kind) == (libc::SOL_IPV6, libc::IPV6_RECVERR)
        {
            // struct sock_extended_err: ee_errno, ee_origin, ee_type, ee_code, ee_pad, ee_info, ee_data.
            let origin = array::<1>(body, 4)?[0];
            place = (origin == ORIGIN_TIMESTAMPING).then_some(u32::from_ne_bytes(array(body, 12)?));
        }
        bytes = bytes.get(length.next_multiple_of(8)..).unwrap_or_default();
    }
    Some((place?, stamp?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    /// The loopback stamps a datagram before `send` returns, so each stamp lies within its own call.
    #[test]
    fn what_left_is_dated_and_told_apart() {
        let receiver = UdpSocket::bind((HERE, 0)).expect("a port");
        let to = receiver.local_addr().expect("its address");
        let mut socket = Stamped::bind(HERE).expect("a socket");
        assert!(socket.stamps());
        for wanted in 0..3 {
            let before = clock::realtime();
            assert_eq!(socket.send(to, &[7; 40]), Some(wanted));
            let (place, left) = socket.left().expect("a stamp");
            assert_eq!(place, wanted);
            assert!(left >= before && left <= clock::realtime(), "{left} is not in between");
        }
        assert_eq!(socket.left(), None);
    }

    #[test]
    fn a_datagram_that_does_not_go_leaves_the_count_right() {
        let receiver = UdpSocket::bind((HERE, 0)).expect("a port");
        let to = receiver.local_addr().expect("its address");
        let mut socket = Stamped::bind(HERE).expect("a socket");
        socket.send(to, &[1; 10]).expect("sent");
        assert_eq!(socket.send(to, &vec![1; 70_000]), None, "too long");
        let place = socket.send(to, &[1; 10]).expect("sent");
        assert_eq!(socket.left().map(|(at, _)| at), Some(place));
    }

    #[test]
    fn nonsense_gives_no_stamp_and_no_panic() {
        let bytes: Vec<u8> = (0..96).collect();
        for end in 0..bytes.len() {
            assert_eq!(read(&bytes[..end]), None);
        }
    }
}
