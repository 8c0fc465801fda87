//! A simulated host: clocks, random seeds, UDP sockets, and waiting.
//!
//! **Why at this level.** Everything above runs unchanged in the simulator, up to the calls that users make.
//! **How.** During [`Host::run`], this crate serves the thread from the host instead of the kernel. In a process that
//! never simulates, that costs a reading of a clock one predictable branch.
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, RawFd};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};

use ordain_types::{LocalTime, Reading, Span, Timestamp};

static IS_USED: AtomicBool = AtomicBool::new(false);

thread_local! {
    static RUNNING: RefCell<Option<Host>> = const { RefCell::new(None) };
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
    /// Gives each socket a port of its own. Without it, all share `received` and `sent`.
    pub ports: Option<Ports>,
}

/// A datagram, with the address of its other end.
type Datagram = (SocketAddr, Rc<[u8]>);

/// The sockets of a host that has several.
#[derive(Debug, Default)]
pub struct Ports {
    /// The last port that was given. None is given twice.
    last: u16,
    /// What waits in each open socket.
    pub received: BTreeMap<u16, VecDeque<Datagram>>,
    /// What has left, and from which port.
    pub sent: Vec<(u16, Datagram)>,
}

/// No process has a descriptor this high, so the kernel refuses any use of a simulated socket's.
const FIRST_DESCRIPTOR: RawFd = RawFd::MAX - (1 << u16::BITS);

/// A socket of a simulated host.
#[derive(Debug)]
pub(crate) struct Socket {
    port: u16,
}

impl Socket {
    /// `None` on a real host.
    pub(crate) fn bind() -> Option<Self> {
        with(|host| {
            let Some(ports) = &mut host.ports else { return Self { port: 0 } };
            ports.last += 1;
            ports.received.insert(ports.last, VecDeque::new());
            Self { port: ports.last }
        })
    }

    pub(crate) fn send(&self, to: SocketAddr, datagram: &[u8]) -> Option<()> {
        with(|host| match &mut host.ports {
            Some(ports) => ports.sent.push((self.port, (to, datagram.into()))),
            None => host.sent.push((to, datagram.into())),
        })
    }

    pub(crate) fn receive(&self, buffer: &mut [u8]) -> Option<(usize, SocketAddr)> {
        let (from, datagram) = with(|host| match &mut host.ports {
            Some(ports) => ports.received.get_mut(&self.port)?.pop_front(),
            None => host.received.pop_front(),
        })??;
        let len = datagram.len().min(buffer.len());
        buffer[..len].copy_from_slice(&datagram[..len]);
        Some((len, from))
    }
}

impl AsFd for Socket {
    #[expect(unsafe_code, reason = "a wait names its sockets by their descriptors")]
    fn as_fd(&self) -> BorrowedFd<'_> {
        // SAFETY: the number is not -1, and is never that of another resource. Only `wait` looks at it.
        unsafe { BorrowedFd::borrow_raw(FIRST_DESCRIPTOR + RawFd::from(self.port)) }
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        with(|host| host.ports.as_mut()?.received.remove(&self.port));
    }
}

impl Host {
    fn is_readable(&self, socket: BorrowedFd<'_>) -> bool {
        let Some(ports) = &self.ports else { return !self.received.is_empty() };
        let Ok(port) = u16::try_from(socket.as_raw_fd() - FIRST_DESCRIPTOR) else { return false };
        ports.received.get(&port).is_some_and(|queue| !queue.is_empty())
    }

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

/// Waits until `until`, or until one of these sockets has a datagram; true in that case.
///
/// Returns `None` on a real host. A simulated host without `suspend` cannot sleep, so its waits fail as interrupted.
pub(crate) fn wait(sockets: &[BorrowedFd<'_>], until: LocalTime) -> Option<io::Result<bool>> {
    let has_several_sockets = with(|host| host.ports.is_some())?;
    // A program with several sockets may loop without reading the one that is ready. Time must pass meanwhile.
    let mut must_suspend = has_several_sockets;
    loop {
        let Some(suspend) = with(|host| host.suspend)? else { return Some(Err(io::ErrorKind::Interrupted.into())) };
        let is_readable = with(|host| sockets.iter().any(|socket| host.is_readable(*socket)))?;
        let now = with(|host| host.monotonic)?;
        let is_over = is_readable || now >= until;
        if is_over && !must_suspend {
            return Some(Ok(is_readable));
        }
        suspend(if is_over { now } else { until });
        must_suspend = false;
    }
}
