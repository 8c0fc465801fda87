//! A simulated host: clocks, random seeds, one UDP socket, and waiting.
//!
//! **Why at this level.** Everything above runs unchanged in the simulator, up to the calls that users make.
//! **How.** During [`Host::run`], this crate serves the thread from the host instead of the kernel. In a process that
//! never simulates, that costs a reading of a clock one predictable branch.
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};

use ordain_types::{LocalTime, Mutated, Reading, Span, Timestamp};

static IS_USED: AtomicBool = AtomicBool::new(false);

thread_local! {
    static RUNNING: RefCell<Option<Host>> = const { RefCell::new(None) };
    static UNDONE: Cell<Mutated<Fix>> = const { Cell::new(Mutated::NONE) };
}

/// What a simulated process sees of its host.
#[derive(Debug, Default)]
pub struct Host {
    /// The monotonic clock.
    pub monotonic: LocalTime,
    /// The oscillator.
    pub oscillator: Reading,
    /// The wall clock.
    pub wall: Timestamp,
    /// The source of [`seed`].
    pub seed: u64,
    /// The datagrams in the socket, with their sources.
    pub received: VecDeque<(SocketAddr, Rc<[u8]>)>,
    /// The datagrams that have left, with their destinations.
    pub sent: Vec<(SocketAddr, Rc<[u8]>)>,
    /// Suspends the process until a datagram comes, or until that time. Without it, every wait is interrupted.
    pub suspend: Option<fn(LocalTime)>,
}

impl Host {
    /// Runs `process` on this host.
    pub fn run<T>(&mut self, process: impl FnOnce() -> T) -> T {
        struct Leave<'a>(&'a mut Host);
        impl Drop for Leave<'_> {
            fn drop(&mut self) {
                *self.0 = RUNNING.take().unwrap_or_default();
            }
        }
        if !is_used() {
            // Relaxed: only this thread's own loads in `is_used` depend on it.
            IS_USED.store(true, Ordering::Relaxed);
        }
        RUNNING.set(Some(std::mem::take(self)));
        let _leave = Leave(self);
        process()
    }
}

#[inline]
fn is_used() -> bool {
    // Relaxed: see the store in `Host::run`.
    IS_USED.load(Ordering::Relaxed)
}

/// Uses the host that this thread runs on; `None` on a real one.
#[inline]
pub(crate) fn with<T>(call: impl FnOnce(&mut Host) -> T) -> Option<T> {
    #[cold]
    #[inline(never)]
    fn look_up<T>(call: impl FnOnce(&mut Host) -> T) -> Option<T> {
        RUNNING.try_with(|host| host.borrow_mut().as_mut().map(call)).ok().flatten()
    }
    if is_used() { look_up(call) } else { None }
}

/// Whether this thread runs on a simulated host.
#[must_use]
pub fn is_running() -> bool {
    with(|_| ()).is_some()
}

/// The next random seed of a simulated host.
#[must_use]
pub fn seed() -> Option<u64> {
    with(|host| {
        host.seed = host.seed.wrapping_mul(0x5851_F42D_4C95_7F2D).wrapping_add(1);
        host.seed ^ (host.seed >> 32)
    })
}

/// Lets work take time on the monotonic clock.
pub fn spend(span: Span) {
    with(|host| host.monotonic = host.monotonic.plus(span));
}

/// Sends a datagram from a simulated host, and returns when it left.
#[must_use]
pub fn send(to: SocketAddr, datagram: &[u8]) -> Option<Reading> {
    with(|host| {
        host.sent.push((to, datagram.into()));
        host.oscillator
    })
}

pub(crate) fn receive(buffer: &mut [u8]) -> Option<(usize, SocketAddr)> {
    let (from, datagram) = with(|host| host.received.pop_front())??;
    let len = datagram.len().min(buffer.len());
    buffer[..len].copy_from_slice(&datagram[..len]);
    Some((len, from))
}

/// Waits until `until`, or with `for_datagram` until one has come; true in that case.
pub(crate) fn wait(for_datagram: bool, until: LocalTime) -> Option<io::Result<bool>> {
    loop {
        match with(|host| (for_datagram && !host.received.is_empty(), host.monotonic >= until, host.suspend))? {
            (.., None) => return Some(Err(io::ErrorKind::Interrupted.into())),
            (false, false, Some(suspend)) => suspend(until),
            (is_readable, ..) => return Some(Ok(is_readable)),
        }
    }
}

/// A safeguard outside the protocol that a mutation test can undo. Other builds have no such checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fix {
    /// Ingress drops the datagrams that the network has duplicated.
    DropDuplicates,
    /// Ingress reads no request that was meant for another process.
    CheckConnection,
    /// A client concludes nothing from a refusal by a server that got two attempts.
    DoubtRefusalOfRetry,
    /// A client keeps the retry token of a request that ended undecided.
    KeepToken,
    /// A client that keeps its order takes no request after a failure, until its program resumes.
    StopAtFailure,
    /// A client falls back to shorter datagrams.
    ShortenDatagrams,
    /// A server relays only outcomes of transactions that its order has.
    RelayOwnHistory,
    /// A responder tells transactions with the same order number apart.
    MatchTicket,
    /// An asker repeats its question.
    AskAgain,
    /// The right to read does not let a principal give outcomes.
    SeparateResponders,
    /// A subscription takes only a server's word that an acknowledgement is in force.
    ConfirmAck,
    /// A new reference drops the rate that it had estimated as a follower.
    ResetRate,
}

impl Fix {
    /// Undoes a fix, or none, for this thread.
    pub fn undo(fix: Mutated<Self>) {
        UNDONE.set(fix);
    }

    /// Whether it is undone; never outside test builds.
    #[inline(always)]
    #[must_use]
    pub fn is_undone(self) -> bool {
        size_of::<Mutated<Self>>() > 0 && UNDONE.get().is(self)
    }
}
