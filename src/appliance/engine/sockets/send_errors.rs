//! Handles the sends that the kernel refuses.
//!
//! **Why two steps.** A datagram that is too long for its path is evidence, not an error: its sender must learn the
//! size, and may still have to get it through. That needs the payload, so it happens right after the system call,
//! before the send buffers are reused. So does a send that finds its socket full, which a spare socket then takes.
//! With io_uring, failures are counted later, with the other completions.
//! **Limits**: [`REPORTS_MAX`] reports wait for their role. A path that is left out is reported with its next refusal.
use std::io::IoSlice;
use std::net::SocketAddr;

use ordain_os::clock;
use ordain_os::net::offload::{self, SEGMENTS_MAX};
use ordain_os::net::portable;
use ordain_os::net::spare::Unsent;
use ordain_os::route::{self, Fragments};
use ordain_types::Span;

use super::{Sent, Sockets};

pub(super) const REPORTS_MAX: usize = 64;
/// Senders to and from clients cannot make their datagrams shorter than this. Sending each one twice would be slow, and
/// would let short ones overtake. So on a path with a lower MTU, the socket allows fragments for [`FRAGMENT_FOR`].
const PAYLOAD_MIN: usize = 592;
const FRAGMENT_FOR: Span = Span::secs(60);
/// The errors for a source address that the host does not have.
const NO_SOURCE: [i32; 3] = [libc::EINVAL, libc::ENETUNREACH, libc::EADDRNOTAVAIL];

impl Sockets {
    /// Gets the datagrams of a failed send through if that is possible: by a spare socket if their own was full
    /// (`EAGAIN`), or by `learn`, which may resend them in fragments.
    ///
    /// Only the outcome of `EAGAIN` is counted here. `count_failure` counts all other errors later.
    pub(crate) fn recover(&mut self, sent: Sent, errno: i32) {
        if errno != libc::EAGAIN {
            return self.learn(sent, errno);
        }
        match self.send_through_spare(sent) {
            Ok(()) => self.counters.sent_by_spare += u64::from(sent.count),
            Err(errno) => {
                self.learn(sent, errno);
                self.count_loss(sent, errno);
            }
        }
    }

    /// Sends what its own socket was too full for. Fails with an error number.
    #[cold]
    fn send_through_spare(&mut self, sent: Sent) -> Result<(), i32> {
        let port = &mut self.ports[usize::from(sent.socket)];
        let (source, to, datagrams) = self.sends.batch(sent.batch).ok_or(libc::EAGAIN)?;
        let mut pieces = [IoSlice::new(&[]); SEGMENTS_MAX as usize];
        for (piece, datagram) in pieces.iter_mut().zip(datagrams) {
            *piece = IoSlice::new(datagram);
        }
        let unsent = Unsent { source, to, pieces: &pieces[..sent.count.into()], segment: sent.segment.into() };
        port.spare.send(port.socket.plain(), unsent).map_err(|error| error.raw_os_error().unwrap_or(libc::EAGAIN))
    }

    /// Notes a refusal for the operator. Where fragments are the last resort, it reports a low path MTU and sends the
    /// datagrams again in fragments. It forgets a source address that the host has lost.
    fn learn(&mut self, sent: Sent, errno: i32) {
        let port = &mut self.ports[usize::from(sent.socket)];
        let Some((source, to, _)) = self.sends.batch(sent.batch) else { return };
        // If only batches are refused, later datagrams get through one by one, so the operator is not told.
        let may_concern_batches = sent.count > 1 && offload::is_refusal(errno);
        if !may_concern_batches {
            let bound = Some(port.socket.local().ip()).filter(|ip| !ip.is_unspecified());
            port.socket.last_refusal().note(errno, source.or(bound), to);
        }
        // Older kernels return EINVAL for a batch whose datagrams are too long.
        let may_be_too_long = errno == libc::EMSGSIZE || (errno == libc::EINVAL && sent.count > 1);
        // A socket in the mask `fragmenting` has the rule `LastResort` too, although it shows `Allowed` for a while.
        let is_fragmenting = self.fragmenting & (1 << sent.socket) != 0;
        if may_be_too_long && (is_fragmenting || port.socket.fragments() == Fragments::LastResort) {
            self.resend_in_fragments(sent);
        } else if let Some(source) = source
            && NO_SOURCE.contains(&errno)
        {
            port.locals.forget(source);
        }
    }

    /// Sends refused datagrams again in fragments, and reports the path's MTU if that is too low for them.
    fn resend_in_fragments(&mut self, sent: Sent) {
        let Some((_, to, _)) = self.sends.batch(sent.batch) else { return };
        // The path explains the refusal only if it carries less than was sent.
        if let Some(payload_max) = route::path_payload_max(to)
            && payload_max < usize::from(sent.segment)
        {
            if self.low_mtus.len() < REPORTS_MAX {
                self.low_mtus.push(super::LowMtu { socket: sent.socket, to, payload_max });
            }
            if payload_max < PAYLOAD_MIN {
                // The sender cannot adapt to so low an MTU.
                self.start_fragmenting(sent.socket.into());
            }
        }
        let port = &mut self.ports[usize::from(sent.socket)];
        let Some((source, to, datagrams)) = self.sends.batch(sent.batch) else { return };
        // A datagram that fails again is lost, and its receiver asks for it again.
        let _ = port.socket.send_in_fragments_with(&mut port.spare, source, to, datagrams);
    }

    /// The next report for one of `sockets`, a bit mask of indexes.
    #[inline]
    pub(crate) fn next_low_mtu(&mut self, sockets: u64) -> Option<(SocketAddr, usize)> {
        if self.fragmenting != 0 && clock::monotonic() >= self.fragmenting_until {
            self.stop_fragmenting();
        }
        let index = self.low_mtus.iter().position(|report| sockets & (1 << report.socket) != 0)?;
        let report = self.low_mtus.swap_remove(index);
        Some((report.to, report.payload_max))
    }

    /// See [`Io::suspect_path`](crate::backend::Io::suspect_path).
    #[cold]
    pub(crate) fn suspect_path(&mut self, socket: usize, to: SocketAddr) {
        let now = clock::monotonic();
        let Some(port) = self.ports.get_mut(socket) else { return };
        if port.socket.fragments() != Fragments::LastResort || now < port.check_mtu_at {
            return;
        }
        port.check_mtu_at = now.plus(portable::MTU_CHECK_PAUSE);
        if portable::is_at_mtu_floor(to) {
            self.start_fragmenting(socket);
        }
    }

    fn start_fragmenting(&mut self, socket: usize) {
        self.ports[socket].socket.set_fragments(Fragments::Allowed);
        self.fragmenting |= 1 << socket;
        self.fragmenting_until = clock::monotonic().plus(FRAGMENT_FOR);
    }

    fn stop_fragmenting(&mut self) {
        for (index, port) in self.ports.iter_mut().enumerate() {
            if self.fragmenting & (1 << index) != 0 {
                port.socket.set_fragments(Fragments::LastResort);
            }
        }
        self.fragmenting = 0;
    }

    /// Counts a failed send, after [`Self::recover`].
    pub(crate) fn count_failure(&mut self, sent: Sent, errno: i32) {
        // Only `recover` knows what became of a send that found its socket full, and has counted it.
        if errno != libc::EAGAIN {
            self.count_loss(sent, errno);
        }
    }

    /// Counts the datagrams of a failed send, by cause.
    /// If the kernel or the device could not segment the batch, such datagrams are not batched for a while.
    fn count_loss(&mut self, sent: Sent, errno: i32) {
        let counters = &mut self.counters;
        let count = u64::from(sent.count);
        let port = &mut self.ports[usize::from(sent.socket)];
        if errno == libc::EMSGSIZE && port.socket.fragments() != Fragments::Allowed {
            // The sender adapts to that one path, so batches to others go on.
            counters.send_failed_too_long += count;
            return;
        }
        if count > 1 && offload::is_refusal(errno) {
            counters.batches_refused += 1;
            port.gso.refused(sent.segment.into(), clock::monotonic());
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
