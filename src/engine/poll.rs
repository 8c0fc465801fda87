#![expect(unsafe_code, reason = "one call of ppoll")]
//! Waiting for descriptors, for callers that have no ring: `ppoll(2)`, whose timeout is in nanoseconds.
//!
//! **Why not a socket timeout.** That rounds up to the tick of the kernel's timer wheel, milliseconds here, and costs a
//! system call to change. **Not here**: cores, which wait in their ring (`cores`).

use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd};

use super::clock;
use crate::types::{LocalTime, Span};

/// Maximum length of one wait. For a later deadline the caller waits again.
const WAIT_MAX: Span = Span::secs(3_600);

/// Waits until something can be read from `fd`, or until `until`; true if it can. A signal may end the wait early.
///
/// # Errors
/// If polling the descriptor fails.
pub fn readable(fd: BorrowedFd<'_>, until: LocalTime) -> io::Result<bool> {
    any_readable([fd], until)
}

/// Like [`readable`], for several descriptors; true if any of them can be read.
///
/// # Errors
/// What the system says of the descriptors.
pub fn any_readable<const N: usize>(fds: [BorrowedFd<'_>; N], until: LocalTime) -> io::Result<bool> {
    let wait = until.since(clock::monotonic()).min(WAIT_MAX).get();
    let seconds = libc::time_t::try_from(wait / 1_000_000_000).unwrap_or(libc::time_t::MAX);
    let rest = libc::c_long::try_from(wait % 1_000_000_000).unwrap_or(0);
    let timeout = libc::timespec { tv_sec: seconds, tv_nsec: rest };
    let mut polled = fds.map(|fd| libc::pollfd { fd: fd.as_raw_fd(), events: libc::POLLIN, revents: 0 });
    // SAFETY: N valid entries, a valid timeout, and no signal mask.
    let count = unsafe { libc::ppoll(polled.as_mut_ptr(), N as libc::nfds_t, &raw const timeout, std::ptr::null()) };
    match count {
        0 => Ok(false),
        1.. => Ok(true),
        _ => {
            let error = io::Error::last_os_error();
            if error.kind() == io::ErrorKind::Interrupted { Ok(false) } else { Err(error) }
        }
    }
}

/// Whether nothing will ever be read from `fd` again: a terminal that was closed, say.
#[must_use]
pub fn has_gone(fd: BorrowedFd<'_>) -> bool {
    let mut polled = libc::pollfd { fd: fd.as_raw_fd(), events: 0, revents: 0 };
    // SAFETY: one valid entry.
    let count = unsafe { libc::poll(&raw mut polled, 1, 0) };
    count > 0 && polled.revents & (libc::POLLHUP | libc::POLLERR | libc::POLLNVAL) != 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::UdpSocket;
    use std::os::fd::AsFd as _;

    #[test]
    fn datagram_ends_the_wait_and_so_does_time() {
        let (from, to) = (UdpSocket::bind("127.0.0.1:0").unwrap(), UdpSocket::bind("127.0.0.1:0").unwrap());
        let until = clock::monotonic().plus(Span::micros(300));
        assert!(!readable(to.as_fd(), until).unwrap());
        assert!(clock::monotonic() >= until, "it waited");
        assert!(!readable(to.as_fd(), LocalTime::default()).unwrap(), "what is due does not wait");
        from.send_to(&[1], to.local_addr().unwrap()).unwrap();
        assert!(readable(to.as_fd(), LocalTime::NEVER).unwrap());
    }
}
