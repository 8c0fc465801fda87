//! Handles the sends that the kernel refuses.
//!
//! **Why two steps.** A datagram that is too long for its path is evidence, not an error: its sender must learn the
//! size, and may still have to get it through. That needs the payload, so it happens right after the system call,
//! before the send buffers are reused. Failures are counted later, with the other completions.
//! **Limits**: [`NARROW_MAX`] reports wait for their role. A path that is left out is reported with its next refusal.
use std::mem::ManuallyDrop;
use std::net::SocketAddr;

use super::{Sent, Uring};
use crate::engine::clock;
use crate::engine::route::{self, Fragments};
use crate::types::Span;

pub(super) const NARROW_MAX: usize = 64;
/// Senders to and from clients cannot make their datagrams shorter than this. Sending each one twice would be slow, and
/// would let short ones overtake. So on a path that carries less, the socket allows fragments for [`LENIENT_FOR`].
const LEAST: usize = 592;
const LENIENT_FOR: Span = Span::secs(60);
/// What the kernel says of a batch that it cannot split.
const UNCUT: [i32; 4] = [libc::EINVAL, libc::EIO, libc::EOPNOTSUPP, libc::EMSGSIZE];
/// What it says of a source address that the host does not have.
const NO_SOURCE: [i32; 3] = [libc::EINVAL, libc::ENETUNREACH, libc::EADDRNOTAVAIL];

impl Uring {
    /// Looks at the completions after the first `old` ones, and leaves them in the ring.
    #[inline]
    pub(super) fn look_at_refusals(&mut self, old: usize) {
        let Self { ring, ports, sends, narrow, lenient, .. } = self;
        // Dropping the queue would tell the kernel that its entries are consumed.
        let mut completions = ManuallyDrop::new(ring.completion());
        for done in completions.by_ref().skip(old).filter(|done| done.result() < 0) {
            let Some(sent) = Sent::of(done.user_data()) else { continue };
            let (errno, port) = (-done.result(), &mut ports[usize::from(sent.socket)]);
            let Some((source, to, datagrams)) = sends.batch(sent.batch) else { continue };
            // Older kernels say EINVAL of a batch whose datagrams are too long.
            let may_be_too_long = errno == libc::EMSGSIZE || (errno == libc::EINVAL && sent.count > 1);
            let is_lenient = lenient.0 & (1 << sent.socket) != 0;
            if may_be_too_long && (is_lenient || port.socket.fragments() == Fragments::LastResort) {
                let carries = route::carries(to).filter(|carries| *carries < sent.segment.into());
                narrow.extend(carries.filter(|_| narrow.len() < NARROW_MAX).map(|carries| (sent.socket, to, carries)));
                if carries.is_some_and(|carries| carries < LEAST) {
                    port.socket.set_fragments(Fragments::Allowed);
                    *lenient = (lenient.0 | (1 << sent.socket), clock::monotonic().plus(LENIENT_FOR));
                }
                // A datagram that fails again is lost, and its receiver asks for it again.
                let _lost = port.socket.send_in_fragments(source, to, datagrams);
            } else if let Some(source) = source.filter(|_| NO_SOURCE.contains(&errno)) {
                port.locals.forget(source);
            }
        }
    }

    /// The next report for one of `sockets`, a bit mask of places.
    #[inline]
    pub(super) fn next_narrow(&mut self, sockets: u64) -> Option<(SocketAddr, usize)> {
        if self.lenient.0 != 0 && clock::monotonic() >= self.lenient.1 {
            let places = std::mem::take(&mut self.lenient.0);
            let ports = self.ports.iter_mut().enumerate().filter(|(place, _)| places & (1 << place) != 0);
            ports.for_each(|(_, port)| port.socket.set_fragments(Fragments::LastResort));
        }
        let at = self.narrow.iter().position(|(socket, ..)| sockets & (1 << socket) != 0)?;
        let (_, to, carries) = self.narrow.swap_remove(at);
        Some((to, carries))
    }

    /// Counts a failed send. If the kernel or the device could not split the batch, such datagrams are not batched for
    /// a while.
    pub(super) fn send_failed(&mut self, sent: Sent, errno: i32) {
        let (counters, count) = (&mut self.counters, u64::from(sent.count));
        let port = &mut self.ports[usize::from(sent.socket)];
        if errno == libc::EMSGSIZE && port.socket.fragments() != Fragments::Allowed {
            // The sender adapts to that one path, so batches to others go on.
            counters.send_failed_too_long += count;
            return;
        }
        if count > 1 && UNCUT.contains(&errno) {
            counters.batches_refused += 1;
            port.gathering.refused(sent.segment.into(), clock::monotonic());
        }
        counters.send_failed += count;
        match errno {
            libc::ECONNREFUSED => counters.send_failed_refused += count,
            libc::EAGAIN => counters.send_failed_full += count,
            libc::ENOBUFS | libc::ENOMEM => counters.send_failed_no_memory += count,
            libc::EPERM | libc::EACCES => counters.send_failed_forbidden += count,
            libc::EMSGSIZE => counters.send_failed_too_long += count,
            libc::EHOSTUNREACH | libc::ENETUNREACH | libc::ENETDOWN | libc::EADDRNOTAVAIL => {
                counters.send_failed_unreachable += count;
            }
            _ => {}
        }
    }
}
