//! A worker's interface to the kernel: receive, send, sleep. It is one small trait, so that engines can be swapped.
//!
//! **Why.** io_uring, plain sockets and AF_XDP all move datagrams. Roles see only [`Io`] (sending), and a worker sees
//! only [`Backend`]; neither names an engine. Both can be trait objects: a virtual call costs a thousandth of a
//! datagram.
//!
//! **Invariants.** [`Io::send`] makes no system call as long as there is room; what it queued leaves with the next
//! [`Backend::flush`] or [`Backend::wait`]. Data handed to a receiver's closure is valid during the call only. No
//! failure of the network is fatal or blocks: it is counted.
//!
//! **Limits**: sockets are given at construction; payloads are at most [`Io::payload_max`].
//! **Not here**: creating sockets (`net`), routing datagrams to roles (`worker`).

use std::net::{IpAddr, SocketAddr};
use std::{fmt, io};

use ordain_os::net::Drops;
/// A backend's counters of work and errors since its start.
pub use ordain_stats::metrics::IoCounters as Counters;
use ordain_types::{LocalTime, Timestamp};

/// Identifies a worker's socket by its index in the list that the backend was created with.
///
/// If the socket is bound to all addresses, the id of a [`Received`] also stands for its destination address, and
/// what is sent with that id leaves from there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SocketId {
    index: u16,
    /// The backend's number for the local address; 0 is the socket's own.
    pub(super) local: u8,
}

impl SocketId {
    /// The socket at `index` of the backend's list.
    #[must_use]
    pub const fn new(index: u16) -> Self {
        Self { index, local: 0 }
    }
    /// The index in the backend's list.
    #[must_use]
    pub const fn index(self) -> usize {
        self.index as usize
    }
    /// The index as a number.
    #[must_use]
    pub const fn get(self) -> u16 {
        self.index
    }
}

impl fmt::Display for SocketId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "socket {}", self.get())
    }
}

/// The id of one of a worker's first 256 sockets in two bytes, for messages that are copied for every entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShortSocketId {
    index: u8,
    local: u8,
}

impl From<SocketId> for ShortSocketId {
    fn from(id: SocketId) -> Self {
        Self { index: u8::try_from(id.index).unwrap_or(u8::MAX), local: id.local }
    }
}

impl From<ShortSocketId> for SocketId {
    fn from(short: ShortSocketId) -> Self {
        Self { index: short.index.into(), local: short.local }
    }
}

/// A received datagram.
#[derive(Clone, Copy, Debug)]
pub struct Received<'a> {
    /// The socket that it arrived on.
    pub socket: SocketId,
    /// The source address, which is not authenticated.
    pub from: SocketAddr,
    /// The kernel's rx timestamp (`CLOCK_REALTIME`), if reported.
    pub stamp: Option<Timestamp>,
    /// The hardware rx timestamp, by the device's own clock, if reported.
    pub device_stamp: Option<Timestamp>,
    /// The payload, whole: a datagram longer than the buffers is counted and not handed on.
    pub data: &'a [u8],
}

/// Why a datagram was not queued. Counted; the caller may drop it or try again next turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendRefused {
    /// Every send buffer is in use and the kernel took none of them.
    #[error("no send buffer is free")]
    Full,
    /// The worker has no such socket.
    #[error("{0} does not belong to this worker")]
    NoSocket(SocketId),
}

/// The interface through which roles send.
pub trait Io {
    /// Queues one datagram, which leaves at the end of the turn. `fill` writes the payload into a buffer of
    /// [`Io::payload_max`] bytes and returns its length, or 0 to send nothing. `fill` is called at most once.
    ///
    /// # Errors
    /// [`SendRefused`]; counted, and `fill` was not called.
    fn send(
        &mut self,
        socket: SocketId,
        to: SocketAddr,
        fill: &mut dyn FnMut(&mut [u8]) -> usize,
    ) -> Result<(), SendRefused>;

    /// Like [`Io::send`], but never batches the datagram with others to the same destination. Use it for a path that
    /// drops long datagrams, because a batch passes the stack as one long datagram.
    ///
    /// # Errors
    /// As [`Io::send`].
    fn send_alone(
        &mut self,
        socket: SocketId,
        to: SocketAddr,
        fill: &mut dyn FnMut(&mut [u8]) -> usize,
    ) -> Result<(), SendRefused> {
        self.send(socket, to, fill)
    }

    /// Queues `data` as one datagram.
    ///
    /// # Errors
    /// [`SendRefused`]; counted.
    ///
    /// # Panics
    /// If `data` is longer than [`Io::payload_max`].
    fn send_bytes(&mut self, socket: SocketId, to: SocketAddr, data: &[u8]) -> Result<(), SendRefused> {
        self.send(socket, to, &mut |buffer| {
            buffer[..data.len()].copy_from_slice(data);
            data.len()
        })
    }

    /// Like [`Io::send_bytes`], where `data` is the datagram that was queued last. The two may then share a buffer.
    fn send_again(&mut self, socket: SocketId, to: SocketAddr, data: &[u8]) -> Result<(), SendRefused> {
        self.send_bytes(socket, to, data)
    }

    /// Flushes the queued datagrams now instead of at the end of the turn, at the price of a system call.
    fn hurry(&mut self) {}

    /// The address from which datagrams sent with this id leave; `None` if the kernel picks it.
    fn source(&self, _socket: SocketId) -> Option<IpAddr> {
        None
    }

    /// Takes the next client to which a datagram had to be fragmented, with the longest payload that reaches it whole.
    /// Bit k of `sockets` is set if the caller owns the socket with index k.
    fn narrow_path(&mut self, _sockets: u64) -> Option<(SocketAddr, usize)> {
        None
    }

    /// Reports that even the shortest datagrams may not be reaching `to`. If the kernel may not know that path's MTU,
    /// the socket allows fragments for a while.
    fn suspect_path(&mut self, _socket: SocketId, _to: SocketAddr) {}

    /// The longest payload that can be sent or received.
    fn payload_max(&self) -> usize;
}

/// The interface that a worker's loop uses.
///
/// A turn is: [`Backend::fetch`], [`Backend::receive`], the roles' turns, then [`Backend::flush`] when there is more to
/// do or [`Backend::wait`] when there is not. The turns after the next `receive` see all messages that were pushed to a
/// role before its worker was woken.
///
/// The numbers of system calls are those of io_uring. Plain sockets must ask the kernel whether something has come.
pub trait Backend: Io + Send {
    /// Initialises the backend on the thread that will use it. Called once, before any other method.
    ///
    /// # Errors
    /// The kernel's [`io::Error`], with the cause and the fix in its text.
    fn start(&mut self) -> io::Result<()>;

    /// Makes received datagrams visible. Makes a system call only if none is visible and the kernel has some pending.
    fn fetch(&mut self);

    /// Passes up to `max` visible datagrams to `take` and returns their number. Coalesced datagrams are passed
    /// together, so there may be a few dozen more. No system call.
    fn receive(&mut self, max: usize, take: &mut dyn FnMut(Received<'_>)) -> usize;

    /// Whether more has come in than the last `receive` took. No system call.
    fn more(&mut self) -> bool;

    /// Sends what is queued, and may fetch what has come in; at most one system call, none if there is neither.
    fn flush(&mut self);

    /// Sends what is queued and sleeps, in one system call, until something arrives, a waker wakes it, or the
    /// monotonic clock reaches `until` (`None` or [`LocalTime::NEVER`]: no timeout). May return early.
    fn wait(&mut self, until: Option<LocalTime>);

    /// The counters of work and errors so far.
    fn counters(&self) -> &Counters;

    /// Describes the engine actually in use, such as "io_uring multishot defer-taskrun".
    fn describe(&self) -> String;

    /// Adds the drop counters of its sockets to `drops`.
    ///
    /// # Errors
    /// If there are too many descriptors.
    fn watch_drops(&self, _drops: &mut Drops) -> io::Result<()> {
        Ok(())
    }
}

/// Implements these methods for a box, by those of its content.
macro_rules! unboxed {
    ($(fn $name:ident(&$($mutable:ident)? ; $($argument:ident: $kind:ty),*) $(-> $result:ty)?;)+) => {
        $(fn $name(&$($mutable)? self, $($argument: $kind),*) $(-> $result)? {
            (**self).$name($($argument),*)
        })+
    };
}

impl Io for Box<dyn Backend> {
    unboxed! {
        fn send(&mut; socket: SocketId, to: SocketAddr, fill: &mut dyn FnMut(&mut [u8]) -> usize)
            -> Result<(), SendRefused>;
        fn send_alone(&mut; socket: SocketId, to: SocketAddr, fill: &mut dyn FnMut(&mut [u8]) -> usize)
            -> Result<(), SendRefused>;
        fn send_again(&mut; socket: SocketId, to: SocketAddr, data: &[u8]) -> Result<(), SendRefused>;
        fn hurry(&mut;);
        fn source(&; socket: SocketId) -> Option<IpAddr>;
        fn narrow_path(&mut; sockets: u64) -> Option<(SocketAddr, usize)>;
        fn suspect_path(&mut; socket: SocketId, to: SocketAddr);
        fn payload_max(&;) -> usize;
    }
}

impl Backend for Box<dyn Backend> {
    unboxed! {
        fn start(&mut;) -> io::Result<()>;
        fn fetch(&mut;);
        fn receive(&mut; max: usize, take: &mut dyn FnMut(Received<'_>)) -> usize;
        fn more(&mut;) -> bool;
        fn flush(&mut;);
        fn wait(&mut; until: Option<LocalTime>);
        fn counters(&;) -> &Counters;
        fn describe(&;) -> String;
        fn watch_drops(&; drops: &mut Drops) -> io::Result<()>;
    }
}

impl fmt::Debug for dyn Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe())
    }
}
