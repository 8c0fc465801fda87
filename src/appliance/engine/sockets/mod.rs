//! A worker's UDP sockets: all that does not depend on the system calls that move their datagrams.
//!
//! - `outbox` queues a turn's datagrams, those to one destination as one batch (GSO); `send_errors` handles refusals.
//! - `message` parses what was received, and splits a batch (GRO); `local_addresses` remembers where it arrived.
//! - `backoff` says when to try again; `pages` is the memory of buffers.
//!
//! **Not here**: the system calls (`uring`, `plain`).

mod backoff;
mod local_addresses;
pub(crate) mod message;
mod outbox;
mod pages;
mod send_errors;

use std::io;
use std::net::{IpAddr, SocketAddr};

use ordain_os::clock;
use ordain_os::net::Socket;
use ordain_os::net::offload::GsoLimit;
use ordain_os::net::spare::ServerSpare;
use ordain_types::LocalTime;

pub(crate) use self::backoff::Backoff;
use self::local_addresses::LocalAddresses;
use self::message::Message;
pub(crate) use self::outbox::{Outbox, Prepared, SEND_FLAGS, Sent};
pub(crate) use self::pages::{PAGE, Pages};
use crate::backend::{Counters, Received, SendRefused, SocketId};

/// One of the worker's sockets.
pub(crate) struct Port {
    pub(crate) socket: Socket,
    spare: ServerSpare,
    pub(crate) gso: GsoLimit,
    pub(crate) locals: LocalAddresses,
    /// The kernel's drop counter as last seen; it wraps.
    drops_seen: u32,
    /// See [`Sockets::suspect_path`].
    check_mtu_at: LocalTime,
}

impl Port {
    pub(crate) fn source(&self, id: SocketId) -> Option<IpAddr> {
        let bound = self.socket.local().ip();
        if bound.is_unspecified() { self.locals.address(id.local) } else { Some(bound) }
    }
}

/// A destination for which a datagram was too long.
struct LowMtu {
    socket: u8,
    to: SocketAddr,
    /// The longest payload that its path MTU allows.
    payload_max: usize,
}

/// The sockets, what is queued for them, and their counters.
pub(crate) struct Sockets {
    pub(crate) ports: Vec<Port>,
    pub(crate) sends: Outbox,
    low_mtus: Vec<LowMtu>,
    /// The sockets that allow fragments for a while, as a bit mask of indexes, and until when.
    pub(crate) fragmenting: u64,
    fragmenting_until: LocalTime,
    pub(crate) counters: Counters,
}

impl Sockets {
    pub(crate) fn new(sockets: Vec<Socket>, send_buffers: u16, payload_max: usize) -> io::Result<Self> {
        let port = |socket: Socket| Port {
            gso: GsoLimit::new(socket.gathers()),
            locals: LocalAddresses::new(socket.local().ip().is_unspecified()),
            spare: ServerSpare::default(),
            drops_seen: 0,
            check_mtu_at: LocalTime::default(),
            socket,
        };
        Ok(Self {
            ports: sockets.into_iter().map(port).collect(),
            sends: Outbox::new(send_buffers, payload_max)?,
            low_mtus: Vec::with_capacity(send_errors::REPORTS_MAX),
            fragmenting: 0,
            fragmenting_until: LocalTime::default(),
            counters: Counters::default(),
        })
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Socket> {
        self.ports.iter().map(|port| &port.socket)
    }

    /// Queues one datagram; if `may_batch`, with others to the same destination. `add` is given the length below which
    /// datagrams are batched, and returns the datagram's length, or `None` if the outbox is full.
    #[inline(always)]
    pub(crate) fn queue(
        &mut self,
        socket: SocketId,
        may_batch: bool,
        add: impl FnOnce(&mut Outbox, usize) -> Option<usize>,
    ) -> Result<(), SendRefused> {
        let Some(port) = self.ports.get_mut(socket.index()) else {
            self.counters.send_refused += 1;
            return Err(SendRefused::NoSocket(socket));
        };
        let batch_below = if may_batch { port.gso.below(clock::monotonic) } else { 0 };
        let Some(length) = add(&mut self.sends, batch_below) else {
            self.counters.send_refused += 1;
            return Err(SendRefused::Full);
        };
        self.counters.sent += u64::from(length > 0);
        self.counters.sent_bytes += length as u64;
        Ok(())
    }

    /// The next send. It stays the next until [`Self::submitted`].
    #[inline]
    pub(crate) fn next_send(&mut self) -> Option<(Prepared<'_>, Sent)> {
        self.sends.prepare_entry(|id| self.ports[id.index()].locals.address(id.local))
    }

    #[inline]
    pub(crate) fn submitted(&mut self, Sent { count, .. }: Sent) {
        self.sends.entry_queued();
        if count > 1 {
            self.counters.batches += 1;
            self.counters.batched += u64::from(count);
        }
    }

    /// Passes on the datagrams of a message that the socket with this index has received, and returns their number.
    #[inline]
    pub(crate) fn deliver(
        &mut self,
        index: usize,
        message: Option<Message<'_>>,
        take: &mut dyn FnMut(Received<'_>),
    ) -> usize {
        let port = &mut self.ports[index];
        let counters = &mut self.counters;
        let Some(message) = message else {
            counters.malformed += 1;
            return 0;
        };
        if let Some(drops) = message.drops {
            counters.kernel_drops += u64::from(drops.wrapping_sub(port.drops_seen));
            port.drops_seen = drops;
        }
        // A buffer may be longer than the longest payload.
        if message.truncated || message.segment > self.sends.payload_max() {
            counters.truncated += 1;
            return 0;
        }
        let mut socket = SocketId::new(u16::try_from(index).expect("`check` bounds the number of sockets"));
        if let Some(local) = message.local {
            socket.local = port.locals.number(local);
        }
        let mut count = 0;
        let from = message.from;
        let stamp = message.stamp;
        // If datagrams were coalesced, the hardware timestamp is right only for the first, so it is dropped for all.
        let device_stamp = message.device_stamp.filter(|_| message.datagrams().nth(1).is_none());
        for data in message.datagrams() {
            counters.received += 1;
            counters.received_bytes += data.len() as u64;
            counters.stamps_missing += u64::from(stamp.is_none());
            take(Received { socket, from, stamp, device_stamp, data });
            count += 1;
        }
        if count > 1 {
            counters.merged += count as u64;
        }
        count
    }

    /// The offloads in use, to follow the name of a back end.
    pub(crate) fn offloads(&self) -> String {
        let all = self.ports.len();
        let with_gso = self.ports.iter().filter(|port| port.gso.is_on()).count();
        let (gso, remark) = match with_gso {
            _ if all == 0 => ("", ""),
            0 => ("", "; no gso (segmentation offload is disabled or unsupported, so datagrams are sent one by one)"),
            _ if with_gso == all => (" gso", ""),
            _ => (" gso", " (some sockets cannot use gso, so they send datagrams one by one)"),
        };
        let gro = if self.iter().any(Socket::merges) { " gro" } else { "" };
        let label = if gso.is_empty() && gro.is_empty() { "" } else { "; UDP offloads:" };
        [label, gso, gro, remark].concat()
    }
}

/// Implements `Io` for a back end with a field `sockets` and a method `send_queued`.
macro_rules! io_by_sockets {
    (fn $name:ident($payload:ty), $add:ident, $may_batch:literal) => {
        #[inline]
        fn $name(
            &mut self,
            socket: $crate::backend::SocketId,
            to: std::net::SocketAddr,
            payload: $payload,
        ) -> Result<(), $crate::backend::SendRefused> {
            if self.sockets.sends.is_full() {
                self.send_queued();
            }
            self.sockets.queue(socket, $may_batch, |sends, batch_below| sends.$add(socket, to, batch_below, payload))
        }
    };
    ($backend:ident) => {
        impl $crate::backend::Io for $backend {
            io_by_sockets!(fn send(&mut dyn FnMut(&mut [u8]) -> usize), add, true);
            io_by_sockets!(fn send_alone(&mut dyn FnMut(&mut [u8]) -> usize), add, false);
            io_by_sockets!(fn send_again(&[u8]), add_again, true);

            fn hurry(&mut self) {
                if self.sockets.sends.has_pending() {
                    self.send_queued();
                }
            }

            fn source(&self, socket: $crate::backend::SocketId) -> Option<std::net::IpAddr> {
                self.sockets.ports.get(socket.index())?.source(socket)
            }

            fn narrow_path(&mut self, sockets: u64) -> Option<(std::net::SocketAddr, usize)> {
                self.sockets.next_low_mtu(sockets)
            }

            fn suspect_path(&mut self, socket: $crate::backend::SocketId, to: std::net::SocketAddr) {
                self.sockets.suspect_path(socket.index(), to);
            }

            fn payload_max(&self) -> usize {
                self.sockets.sends.payload_max()
            }
        }
    };
}
pub(crate) use io_by_sockets;
