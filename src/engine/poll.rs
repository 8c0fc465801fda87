//! Waiting for descriptors, for callers that have no ring: `ppoll(2)`, whose timeout is in nanoseconds.
//!
//! **Why not a socket timeout.** That rounds up to the tick of the kernel's timer wheel, milliseconds here, and costs a
//! system call to change. **Not here**: workers, which wait in their ring (`worker`).

use std::io;
use std::os::fd::BorrowedFd;
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll, ppoll};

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
/// If polling the descriptors fails.
pub fn any_readable<const N: usize>(fds: [BorrowedFd<'_>; N], until: LocalTime) -> io::Result<bool> {
    let timeout = Duration::from_nanos(until.since(clock::monotonic()).min(WAIT_MAX).get());
    match ppoll(&mut fds.map(|fd| PollFd::new(fd, PollFlags::POLLIN)), Some(timeout.into()), None) {
        Err(Errno::EINTR) => Ok(false),
        ready => Ok(ready? > 0),
    }
}

/// Whether nothing will ever be read from `fd` again: a terminal that was closed, say.
#[must_use]
pub fn has_gone(fd: BorrowedFd<'_>) -> bool {
    // With no events requested, only POLLHUP, POLLERR and POLLNVAL are reported.
    poll(&mut [PollFd::new(fd, PollFlags::empty())], PollTimeout::ZERO).is_ok_and(|ready| ready > 0)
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
