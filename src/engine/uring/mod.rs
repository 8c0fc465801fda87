#![expect(unsafe_code, reason = "submission entries carry pointers into this module's own memory")]
//! The io_uring engine: multishot receive into provided buffers, batched sends, one system call a turn.
//!
//! **Why.** Each worker has one ring, to which only its thread submits (`SINGLE_ISSUER`). Completions are processed
//! only when that thread asks (`DEFER_TASKRUN`), so nothing interrupts a turn. A multishot receive stays armed for any
//! number of datagrams and takes its buffers from a ring in shared memory. Sends carry `MSG_DONTWAIT`, so each has been
//! copied or has failed when the submit returns, and `CQE_SKIP_SUCCESS`, so only failures come back. A send buffer can
//! therefore be reused without waiting for a completion. Each socket has its own buffers, so a flood at one causes no
//! loss at another.
//!
//! A turn's datagrams to one destination leave as one batch (`outbox`, GSO). Such a batch is received as one and split
//! here (`message`, GRO). The ring's descriptor is not registered, because the library forgets the registration between
//! calls.
//!
//! **Not used**, as measured at 100,000 requests a second: a minimum wait to batch wake-ups (up to half the CPU time
//! saved, but 1.4 to 2.7 times the median latency); registered wait arguments and NAPI busy polling (no gain on the
//! loopback); cooperative task work (3 % slower, so only a fallback). All short timeouts cost 15 % of the median.
//!
//! **Invariants.** A send buffer is reused only after the kernel took its entry. A receive buffer is the kernel's from
//! `put_back` + `publish` until its completion, and ours from then until `put_back`. The completion ring has room for
//! everything that can be outstanding, so it never overflows. The submission ring has room for every send buffer and every
//! arming.
//!
//! **Registered**: the sockets, and their receive buffers as rings. Send buffers are not. That would only save pinning
//! their pages for a zero-copy send, which for UDP still copies on loopback and veth, and produces two completions.
//! **Limits.** [`UringConfig`]; payloads up to [`PAYLOAD_MAX`]. Needs Linux 6.0, or 6.1 for deferred task work
//! (`describe` reports a fallback).
//!
//! **Not here**: sockets (`net`), wake-ups (`waker`).
//! Source: io_uring(7), io_uring_setup(2), io_uring_enter(2).

mod beside;
mod forbidden;
mod local_addresses;
mod memory;
mod message;
mod outbox;
pub mod probe;
mod send_errors;
mod setup;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::RawFd;
use std::time::Duration;

use io_uring::{EnterFlags, IoUring, cqueue, opcode, squeue, types};
use ordain_os::clock;
use ordain_os::net::{Drops, Socket};
use ordain_os::route::Fragments;
use ordain_types::{LocalTime, Span};

use self::local_addresses::LocalAddresses;
use self::memory::BufferRing;
pub(super) use self::memory::Pages;
use self::message::Layout;
use self::outbox::Outbox;
pub use self::setup::{
    BUFFERS_MAX, Features, MERGING_BUFFERS_MAX, PAYLOAD_MAX, SOCKETS_MAX, TaskWork, UringConfig, UringError,
};
use super::backend::{Backend, Counters, Io, Received, SendRefused, SocketId};
use super::waker::Sleeper;

/// An entry's user data has its kind in the highest byte.
const KIND_SHIFT: u32 = 56;
const RECEIVE: u64 = 1;
const SEND: u64 = 2;
const WAKE: u64 = 3;
const WATCH: u64 = 4;

/// What a send's user data holds.
#[derive(Clone, Copy, Debug)]
struct Sent {
    socket: u8,
    /// The number of datagrams, and their length (the last may be shorter).
    count: u8,
    segment: u16,
    /// Their index in the outbox.
    batch: u16,
}

impl Sent {
    fn user_data(self) -> u64 {
        let ([a, b], [c, d]) = (self.segment.to_le_bytes(), self.batch.to_le_bytes());
        (SEND << KIND_SHIFT) | u64::from_le_bytes([self.socket, self.count, a, b, c, d, 0, 0])
    }

    fn of(user_data: u64) -> Option<Self> {
        let [socket, count, a, b, c, d, ..] = user_data.to_le_bytes();
        let (segment, batch) = (u16::from_le_bytes([a, b]), u16::from_le_bytes([c, d]));
        (user_data >> KIND_SHIFT == SEND).then_some(Self { socket, count, segment, batch })
    }
}

/// Backoff for re-arming a receive that failed. Re-arming at once would cost a system call every turn.
#[derive(Clone, Copy, Debug, Default)]
struct Backoff {
    failures: u32,
    at: LocalTime,
}

impl Backoff {
    /// The first pause; each failure without a datagram in between doubles it, to about a second.
    const PAUSE: Span = Span::millis(1);
    const DOUBLINGS_MAX: u32 = 10;

    fn failed(&mut self, now: LocalTime) {
        let pause = Self::PAUSE.get() << self.failures.min(Self::DOUBLINGS_MAX);
        *self = Self { failures: self.failures.saturating_add(1), at: now.plus(Span::new(pause)) };
    }

    /// When it may be armed; `None`: now.
    fn due(&self) -> Option<LocalTime> {
        (self.failures > 0).then_some(self.at)
    }
}

/// Which datagrams of one turn to one destination leave as one batch.
///
/// **Why a length and a time.** The kernel refuses to split a batch into datagrams longer than the path's packets.
/// Shorter datagrams still work, and the path may change later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct GsoLimit {
    /// Only datagrams shorter than this are batched.
    below: usize,
    /// When the limit `below` expires.
    until: LocalTime,
    refusals: u32,
}

impl GsoLimit {
    /// How long to wait before retrying refused batches. Each further refusal doubles it, up to about a minute.
    const PAUSE: Span = Span::secs(1);
    const DOUBLINGS_MAX: u32 = 6;

    const fn new(is_supported: bool) -> Self {
        let below = if is_supported { usize::MAX } else { 0 };
        Self { below, until: LocalTime::NEVER, refusals: 0 }
    }

    const fn is_on(&self) -> bool {
        self.below == usize::MAX
    }

    /// Records that a batch of datagrams of length `segment` was refused.
    fn refused(&mut self, segment: usize, now: LocalTime) {
        let pause = Self::PAUSE.get() << self.refusals.min(Self::DOUBLINGS_MAX);
        let (below, refusals) = (self.below.min(segment), self.refusals.saturating_add(1));
        *self = Self { below, until: now.plus(Span::new(pause)), refusals };
    }

    /// The length below which datagrams are currently batched.
    #[inline]
    fn below(&mut self, now: impl FnOnce() -> LocalTime) -> usize {
        if !self.is_on() && self.refusals > 0 && now() >= self.until {
            self.below = usize::MAX;
        }
        self.below
    }
}

/// One of the worker's sockets, with its receive state.
#[derive(Debug)]
struct Port {
    socket: Socket,
    buffers: BufferRing,
    armed: bool,
    backoff: Backoff,
    /// Buffers were put back and not published yet.
    unpublished: bool,
    gso: GsoLimit,
    locals: LocalAddresses,
    /// The kernel's drop counter as last seen; it wraps.
    drops_seen: u32,
}

impl Port {
    fn source(&self, id: SocketId) -> Option<IpAddr> {
        Some(self.socket.local().ip()).filter(|own| !own.is_unspecified()).or(self.locals.address(id.local))
    }
}

/// A [`Backend`] over one io_uring.
pub struct Uring {
    // First, so that it is closed before the memory it uses is given back.
    ring: IoUring,
    ports: Vec<Port>,
    sends: Outbox,
    /// Socket and destination of datagrams that were too long, each with the longest payload that its path MTU allows.
    low_mtus: Vec<(u8, SocketAddr, usize)>,
    /// The sockets that allow fragments for a while, as a bit mask of indexes, and until when.
    fragmenting: (u64, LocalTime),
    layout: Layout,
    sleeper: Sleeper,
    wake_armed: bool,
    /// A further descriptor that ends a sleep, and whether its poll is armed.
    watched: Option<(RawFd, bool)>,
    /// The end of [`Backend::describe`].
    remark: String,
    /// Whether the kernel flagged deferred work but had none. The kernel sets its flag after queueing the work, so if
    /// this thread takes the work in between, the flag stays set until the next datagram. Trusting it would make the
    /// thread spin until then. A sleep always checks for work first, whatever the flag says.
    empty_flag: bool,
    features: Features,
    counters: Counters,
}

impl Uring {
    /// Creates a ring over `sockets` (indexed by [`SocketId`]) that `sleeper`'s wakers can wake, and allocates all memory.
    /// The ring works after [`Backend::start`], on the thread that calls it.
    ///
    /// # Errors
    /// [`UringError`]: what the kernel refused, why, and the fix.
    pub fn new(config: UringConfig, sockets: Vec<Socket>, sleeper: Sleeper) -> Result<Self, UringError> {
        config.check(sockets.len())?;
        let (ring, features) = setup::open(&config, &sockets, &sleeper)?;
        let layout = Layout::new();
        let mut ports = Vec::with_capacity(sockets.len());
        for (group, socket) in (0_u16..).zip(sockets) {
            let (count, payload) = config.receive(socket.merges());
            let buffers = BufferRing::new(&ring, group, count, layout.buffer_len(payload))?;
            let gso = GsoLimit::new(socket.gathers());
            ports.push(Port {
                locals: LocalAddresses::new(socket.local().ip().is_unspecified()),
                socket,
                buffers,
                armed: false,
                backoff: Backoff::default(),
                unpublished: false,
                gso,
                drops_seen: 0,
            });
        }
        let sends = Outbox::new(config.send_buffers, config.payload_max)?;
        Ok(Self {
            ring,
            ports,
            sends,
            low_mtus: Vec::with_capacity(send_errors::REPORTS_MAX),
            fragmenting: Default::default(),
            layout,
            sleeper,
            wake_armed: false,
            watched: None,
            remark: String::new(),
            empty_flag: false,
            features,
            counters: Counters::default(),
        })
    }

    /// The sockets, in index order.
    pub fn sockets(&self) -> impl Iterator<Item = &Socket> {
        self.ports.iter().map(|port| &port.socket)
    }

    /// What the kernel offers and this ring uses.
    #[must_use]
    pub fn features(&self) -> Features {
        self.features
    }

    /// Queues what must be armed again: receives that ended, and the poll for wake-ups.
    fn arm(&mut self) {
        for index in 0..self.ports.len() {
            let Port { armed, backoff, .. } = self.ports[index];
            if armed || backoff.due().is_some_and(|at| clock::monotonic() < at) {
                continue;
            }
            let group = u16::try_from(index).expect("`check` bounds the number of sockets");
            let entry = opcode::RecvMsgMulti::new(types::Fixed(u32::from(group)), self.layout.as_ptr(), group)
                .build()
                .user_data((RECEIVE << KIND_SHIFT) | u64::from(group));
            self.ports[index].armed = self.push(&entry);
        }
        if !self.wake_armed {
            let index = u32::try_from(self.ports.len()).expect("`check` bounds the number of sockets");
            let readable = u32::from(libc::POLLIN.unsigned_abs());
            let entry =
                opcode::PollAdd::new(types::Fixed(index), readable).multi(true).build().user_data(WAKE << KIND_SHIFT);
            self.wake_armed = self.push(&entry);
        }
    }

    fn push(&mut self, entry: &squeue::Entry) -> bool {
        // SAFETY: what the entry points to (send buffers, addresses, the layout) lives in `self`, at
        // fixed addresses, and longer than the ring; no send buffer is written before the kernel has taken its entry.
        unsafe { self.ring.submission().push(entry) }.is_ok()
    }

    /// Puts what was queued into the submission ring, which has room for all of it.
    fn queue_sends(&mut self) {
        while let Some((entry, sent)) = self.sends.entry(|id| self.ports[id.index()].locals.address(id.local)) {
            let count = sent.count;
            if !self.push(&entry.flags(squeue::Flags::SKIP_SUCCESS).user_data(sent.user_data())) {
                break;
            }
            self.sends.entry_queued();
            self.counters.batches += u64::from(count > 1);
            self.counters.batched += if count > 1 { u64::from(count) } else { 0 };
        }
    }

    /// One system call: submits everything queued, runs deferred work, and sleeps if `sleep` says so.
    fn enter(&mut self, sleep: Option<Option<Duration>>) {
        self.queue_sends();
        self.counters.enters += 1;
        let submits = !self.ring.submission().is_empty();
        let old = submits.then(|| self.ring.completion().len());
        let flags = if self.features.no_iowait { EnterFlags::NO_IOWAIT } else { EnterFlags::empty() };
        let result = match sleep {
            None => self.submit(),
            Some(None) => self.ring.submitter().submit_with_args_and_flags(1, &types::SubmitArgs::new(), flags),
            Some(Some(limit)) => {
                let limit = types::Timespec::from(limit);
                let until = types::SubmitArgs::new().timespec(&limit);
                self.ring.submitter().submit_with_args_and_flags(1, &until, flags)
            }
        };
        if let Err(error) = result {
            // Transient errors: a timeout, a signal, unreaped completions or lack of memory. The next turn continues.
            let transient = [libc::ETIME, libc::EINTR, libc::EBUSY, libc::EAGAIN, libc::ENOMEM];
            assert!(
                error.raw_os_error().is_some_and(|errno| transient.contains(&errno)),
                "io_uring_enter refused a ring that it accepted at start: {error}"
            );
        }
        if let Some(old) = old {
            self.handle_failed_sends(old);
        }
        if self.ring.submission().is_empty() && !self.sends.has_pending() {
            // The kernel took every queued send, and with `MSG_DONTWAIT` none is still pending.
            self.sends.release_all();
        }
    }

    fn submit(&mut self) -> io::Result<usize> {
        let queued = u32::try_from(self.ring.submission().len()).unwrap_or(u32::MAX);
        let flags = EnterFlags::GETEVENTS.bits();
        // SAFETY: no argument is passed; submitting without waiting is always allowed.
        unsafe { self.ring.submitter().enter::<libc::sigset_t>(queued, 0, flags, None) }
    }

    /// Whether the kernel has deferred work that only an `enter` runs.
    fn deferred(&mut self) -> bool {
        let queue = self.ring.submission();
        queue.taskrun() || queue.cq_overflow()
    }

    /// Handles the completion of a receive. Returns the number of datagrams passed on.
    fn received(&mut self, index: usize, done: &cqueue::Entry, take: &mut dyn FnMut(Received<'_>)) -> usize {
        let Some(port) = self.ports.get_mut(index) else { return 0 };
        if !cqueue::more(done.flags()) {
            port.armed = false;
            self.counters.rearmed += 1;
        }
        let length = match usize::try_from(done.result()) {
            Ok(length) => length,
            Err(_) if done.result() == -libc::ENOBUFS => {
                self.counters.no_buffers += 1;
                return 0;
            }
            Err(_) => {
                self.counters.receive_failed += 1;
                port.backoff.failed(clock::monotonic());
                return 0;
            }
        };
        port.backoff = Backoff::default();
        let Some(buffer) = cqueue::buffer_select(done.flags()) else { return 0 };
        let mut socket = SocketId::new(u16::try_from(index).expect("`check` bounds the number of sockets"));
        let count = match self.layout.parse(port.buffers.filled(buffer, length), self.sends.payload_max()) {
            None => {
                self.counters.malformed += 1;
                0
            }
            Some(message) => {
                if let Some(drops) = message.drops {
                    self.counters.kernel_drops += u64::from(drops.wrapping_sub(port.drops_seen));
                    port.drops_seen = drops;
                }
                if let Some(local) = message.local {
                    socket.local = port.locals.number(local);
                }
                self.counters.truncated += u64::from(message.truncated);
                let (mut count, from, stamp) = (0, message.from, message.stamp);
                // The hardware timestamp applies only to the first of several coalesced datagrams.
                let device_stamp = message.device_stamp.filter(|_| message.datagrams().nth(1).is_none());
                for data in message.datagrams().take_while(|_| !message.truncated) {
                    self.counters.received += 1;
                    self.counters.received_bytes += u64::try_from(data.len()).unwrap_or(0);
                    self.counters.stamps_missing += u64::from(stamp.is_none());
                    take(Received { socket, from, stamp, device_stamp, data });
                    count += 1;
                }
                self.counters.merged += if count > 1 { u64::try_from(count).unwrap_or(0) } else { 0 };
                count
            }
        };
        port.buffers.put_back(buffer);
        port.unpublished = true;
        count
    }

    fn publish(&mut self) {
        for port in self.ports.iter_mut().filter(|port| port.unpublished) {
            port.buffers.publish();
            port.unpublished = false;
        }
    }
}

impl Io for Uring {
    #[inline]
    fn send(
        &mut self,
        socket: SocketId,
        to: SocketAddr,
        fill: &mut dyn FnMut(&mut [u8]) -> usize,
    ) -> Result<(), SendRefused> {
        self.queue(socket, to, true, fill)
    }

    fn send_alone(
        &mut self,
        socket: SocketId,
        to: SocketAddr,
        fill: &mut dyn FnMut(&mut [u8]) -> usize,
    ) -> Result<(), SendRefused> {
        self.queue(socket, to, false, fill)
    }

    fn hurry(&mut self) {
        if self.sends.has_pending() {
            self.enter(None);
        }
    }

    fn source(&self, socket: SocketId) -> Option<IpAddr> {
        self.ports.get(socket.index())?.source(socket)
    }

    fn allow_fragments(&mut self, socket: SocketId, is_allowed: bool) {
        if let Some(port) = self.ports.get_mut(socket.index()) {
            port.socket.set_fragments(if is_allowed { Fragments::Allowed } else { Fragments::Never });
        }
    }

    fn narrow_path(&mut self, sockets: u64) -> Option<(SocketAddr, usize)> {
        self.next_low_mtu(sockets)
    }

    fn payload_max(&self) -> usize {
        self.sends.payload_max()
    }
}

impl Uring {
    /// Queues one datagram; if `may_batch`, with others to the same destination.
    #[inline(always)]
    fn queue(
        &mut self,
        socket: SocketId,
        to: SocketAddr,
        may_batch: bool,
        fill: &mut dyn FnMut(&mut [u8]) -> usize,
    ) -> Result<(), SendRefused> {
        let Some(port) = self.ports.get_mut(socket.index()) else {
            self.counters.send_refused += 1;
            return Err(SendRefused::NoSocket(socket));
        };
        let batch_below = if may_batch { port.gso.below(clock::monotonic) } else { 0 };
        if self.sends.is_full() {
            self.enter(None);
        }
        let Some(length) = self.sends.add(socket, to, batch_below, fill) else {
            self.counters.send_refused += 1;
            return Err(SendRefused::Full);
        };
        if length == 0 {
            return Ok(());
        }
        self.counters.sent += 1;
        self.counters.sent_bytes += u64::try_from(length).unwrap_or(0);
        Ok(())
    }
}

impl Backend for Uring {
    fn start(&mut self) -> io::Result<()> {
        self.ring.submitter().register_enable_rings()?;
        self.arm();
        self.enter(None);
        Ok(())
    }

    #[inline]
    fn fetch(&mut self) {
        self.empty_flag = false;
        if self.ring.completion().is_empty() && self.deferred() {
            self.arm();
            self.enter(None);
            self.empty_flag = self.ring.completion().is_empty();
        }
    }

    fn receive(&mut self, max: usize, take: &mut dyn FnMut(Received<'_>)) -> usize {
        self.sleeper.clear();
        let mut count = 0;
        while count < max {
            let Some(done) = self.ring.completion().next() else { break };
            let index = usize::from(u16::try_from(done.user_data() & u64::from(u16::MAX)).unwrap_or(u16::MAX));
            match done.user_data() >> KIND_SHIFT {
                RECEIVE => count += self.received(index, &done, take),
                SEND => Sent::of(done.user_data()).into_iter().for_each(|sent| self.send_failed(sent, -done.result())),
                WATCH => self.watched = self.watched.map(|(fd, _)| (fd, false)),
                _ => {
                    self.counters.rung += 1;
                    self.wake_armed &= cqueue::more(done.flags());
                }
            }
        }
        self.publish();
        count
    }

    #[inline]
    fn more(&mut self) -> bool {
        !self.ring.completion().is_empty() || (self.deferred() && !self.empty_flag)
    }

    #[inline]
    fn flush(&mut self) {
        self.arm();
        if self.sends.has_pending() || !self.ring.submission().is_empty() || self.deferred() {
            self.enter(None);
        }
    }

    fn wait(&mut self, until: Option<LocalTime>) {
        self.arm();
        let backoffs = self.ports.iter().filter(|port| !port.armed).filter_map(|port| port.backoff.due());
        let until = backoffs.chain(until).min();
        let timeout =
            until.filter(|until| *until != LocalTime::NEVER).map(|until| until.since(clock::monotonic()).get());
        if timeout == Some(0) {
            return self.flush();
        }
        if !self.sleeper.fall_asleep() {
            self.counters.rung += 1;
            return self.flush();
        }
        self.counters.waits += 1;
        self.arm_watch();
        self.enter(Some(timeout.map(Duration::from_nanos)));
        self.sleeper.clear();
    }

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn describe(&self) -> String {
        let mut text = self.features.to_string();
        let (all, with_gso) = (self.ports.len(), self.ports.iter().filter(|port| port.gso.is_on()).count());
        text += match with_gso {
            _ if all == 0 => "",
            0 => ", no gso (off or refused by kernel or device: datagrams leave singly)",
            _ if with_gso == all => " gso",
            _ => " gso (on some sockets off or refused: there datagrams leave singly)",
        };
        if self.ports.iter().any(|port| port.socket.merges()) {
            text += " gro";
        }
        text + &self.remark
    }

    fn watch_drops(&self, drops: &mut Drops) -> io::Result<()> {
        self.sockets().try_for_each(|socket| socket.watch_drops(drops))
    }
}

impl std::fmt::Debug for Uring {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Uring").field("features", &self.features).field("ports", &self.ports).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::os::fd::AsRawFd;

    use nix::sys::socket::setsockopt;
    use nix::{setsockopt_impl, sockopt_impl};
    use ordain_os::clock;
    use ordain_os::net::{Socket, SocketOptions};
    use ordain_types::{LocalTime, Span};

    use super::{Backoff, GsoLimit, Uring, UringConfig};
    use crate::backend::{Backend, Io, SocketId};
    use crate::waker::Sleeper;

    fn socket() -> Socket {
        Socket::bind("127.0.0.1:0".parse().expect("an address"), SocketOptions::default()).expect("a port")
    }

    fn started(socket: Socket) -> Uring {
        let sleeper = Sleeper::new().expect("an event descriptor");
        let mut uring = Uring::new(UringConfig::default(), vec![socket], sleeper).expect("a ring");
        uring.start().expect("the ring starts");
        uring
    }

    fn turns(uring: &mut Uring, mut done: impl FnMut(&Uring) -> bool) {
        let end = clock::monotonic().plus(Span::secs(10));
        while !done(uring) {
            assert!(clock::monotonic() < end, "nothing more after ten seconds: {:?}", uring.counters());
            uring.wait(Some(clock::monotonic().plus(Span::millis(50))));
            uring.receive(64, &mut |_| ());
        }
    }

    #[test]
    fn a_refused_gso_batch_is_counted_and_pauses_gso() {
        let socket = socket();
        // With checksums off the kernel refuses to segment. It returns EINVAL, as for a device without support.
        sockopt_impl!(NoCheck, SetOnly, libc::SOL_SOCKET, libc::SO_NO_CHECK, libc::c_int);
        setsockopt(socket.plain(), NoCheck, &1).expect("the option exists");
        let mut uring = started(socket);
        assert!(uring.describe().contains(" gso"), "{}", uring.describe());
        let peer = UdpSocket::bind("127.0.0.1:0").expect("a port");
        peer.set_read_timeout(Some(std::time::Duration::from_secs(10))).expect("a timeout");
        let to = peer.local_addr().expect("an address");
        let send = |uring: &mut Uring| {
            (0..5).for_each(|_| uring.send_bytes(SocketId::new(0), to, b"datagram").expect("a buffer"));
            uring.flush();
        };
        send(&mut uring);
        turns(&mut uring, |uring| uring.counters().send_failed > 0);
        assert_eq!((uring.counters().batches_refused, uring.counters().send_failed), (1, 5));
        assert!(uring.describe().contains("no gso"), "{}", uring.describe());
        send(&mut uring);
        let mut buffer = [0; 16];
        (0..5).for_each(|_| assert_eq!(peer.recv(&mut buffer).expect("a datagram"), 8));
        assert_eq!((uring.counters().batches, uring.counters().send_failed), (1, 5));
        // After the pause, batching is tried again, refused again, and paused for longer.
        let until = uring.ports[0].gso.until;
        uring.ports[0].gso.until = LocalTime::default();
        send(&mut uring);
        turns(&mut uring, |uring| uring.counters().send_failed > 5);
        assert_eq!((uring.counters().batches_refused, uring.counters().send_failed), (2, 10));
        assert!(uring.ports[0].gso.until > until);
    }

    #[test]
    fn gso_pauses_only_for_the_refused_length_and_only_for_a_while() {
        let (now, mut gso) = (LocalTime::new(5), GsoLimit::new(true));
        assert_eq!(gso.below(|| now), usize::MAX);
        gso.refused(1_400, now);
        assert_eq!(gso.below(|| now), 1_400);
        gso.refused(900, now);
        assert_eq!(gso.below(|| now.plus(Span::millis(1_999))), 900);
        assert_eq!(gso.below(|| now.plus(Span::secs(2))), usize::MAX);
        assert_eq!(GsoLimit::new(false).below(|| LocalTime::NEVER), 0, "it was never on");
    }

    #[test]
    fn the_probe_finds_rx_timestamps() {
        // This kernel is known to provide them: the engine's tests check each datagram's.
        assert_eq!(super::probe::stamps_come(), Some(true));
    }

    #[test]
    fn a_failing_receive_is_rearmed_with_exponential_backoff() {
        let socket = socket();
        let nothing = std::fs::File::open("/dev/null").expect("a file that is no socket");
        // SAFETY: both descriptors are open and owned here; the first now means a file that cannot receive.
        let status = unsafe { libc::dup2(nothing.as_raw_fd(), socket.as_raw_fd()) };
        assert!(status >= 0);
        let mut uring = started(socket);
        let begun = clock::monotonic();
        turns(&mut uring, |uring| uring.counters().receive_failed >= 6);
        // 1 + 2 + 4 + 8 + 16 ms lie between six failures.
        assert!(clock::monotonic().since(begun) >= Span::millis(31));
        let failed = uring.counters().receive_failed;
        (0..100).for_each(|_| uring.flush());
        assert!(uring.counters().receive_failed <= failed + 1, "turns do not bring failures: {:?}", uring.counters());
    }

    #[test]
    fn pauses_double_up_to_about_a_second() {
        let (mut backoff, now) = (Backoff::default(), LocalTime::new(5));
        assert_eq!(backoff.due(), None);
        for failures in 0..40_u32 {
            backoff.failed(now);
            assert_eq!(backoff.due(), Some(now.plus(Span::millis(1 << failures.min(10)))));
        }
    }
}
