//! The AF_XDP back end: datagrams bypass the kernel's network stack where they can, and take io_uring where they
//! cannot.
//!
//! **Map.**
//! - `attach` sets all this up on one network device; `error` says why it could not; `capabilities` are needed only
//!   then.
//! - `program` is the XDP program, which picks our datagrams from the device's traffic and timestamps them.
//! - `switch` takes the program off a veth device while that receives in bulk. The stack then sends everything too.
//! - `watchdog` finds out if the driver loses our datagrams. The program is then taken off for good.
//! - `socket` has the rings and the frames that are shared with the kernel; `packet` reads and writes headers.
//! - `neighbours` knows the next hop to each destination; it asks the kernel through `netlink`.
//! - `policies` leaves to the kernel what IPsec policies and routing rules cover; `selectors` reads those.
//!
//! **Why in front of io_uring.** Every AF_XDP socket has an ordinary socket on the same port. That one gets fragments,
//! jumbo frames, and what arrives at other devices. It sends what has no known next hop or is too long for its path, so
//! routing, ARP and path MTU discovery stay the kernel's work. It also sends bulk, which is cheaper with GSO.
//!
//! **Invariants.** The datagrams of a turn to one destination leave in order: those that bypass the stack go first, and
//! once one does not, the rest follow it. A flood at one socket takes no frames from another.
//! **Limits**: one device, and `attach::QUEUES_MAX` of its queues; the other queues use the ordinary sockets.
//! **Not used**: generic XDP, which takes a local sender's GSO batch for one datagram; busy polling, which gained
//! nothing. Source: Documentation/networking/af_xdp.rst.

mod attach;
mod capabilities;
mod error;
mod neighbours;
mod netlink;
mod packet;
mod policies;
mod program;
mod selectors;
mod socket;
mod switch;
mod watchdog;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd as _;

use ordain_os::clock;
use ordain_os::net::Drops;
use ordain_os::net::portable::may_be_mtu_floor;
use ordain_types::{LocalTime, Span, Timestamp};

pub(super) use self::attach::{attach, find_device};
pub use self::capabilities::give_up_capabilities;
pub use self::error::XdpError;
use self::neighbours::Neighbours;
use self::socket::{FRAME, Kicked, Receiver, Sender};
use self::switch::Meter;
use super::backend::{Backend, Counters, Io, Received, SendRefused, SocketId};
use super::uring::Uring;

/// From so many datagrams on, a batch is cheaper as one trip through the network stack.
const BULK: u16 = 4;
/// How soon frames are offered again that the device had no room for.
const RETRY: Span = Span::micros(200);

/// A worker's share of the device.
#[derive(Debug)]
pub(super) struct Bypass {
    /// For each queue and each of the worker's sockets on the device, with that socket's index.
    receivers: Vec<(u16, Receiver)>,
    /// By socket index, with the socket's port.
    senders: Vec<Option<(u16, Sender)>>,
    neighbours: Neighbours,
    /// The device's index: the zone of link-local addresses.
    device: u32,
    description: String,
    meter: Meter,
}

impl Bypass {
    pub(super) fn bytes(&self) -> usize {
        let frames = self.receivers.iter().map(|(_, receiver)| receiver.share()).sum::<usize>();
        frames * FRAME + Neighbours::BYTES
    }
}

/// A [`Backend`] over AF_XDP sockets, and an io_uring for the rest.
#[derive(Debug)]
pub(super) struct Xdp {
    uring: Uring,
    bypass: Bypass,
    /// The receiver that is read first. They take turns, so that a flood at one does not starve the others.
    first: usize,
    has_unsent: bool,
}

impl Xdp {
    pub(super) fn new(uring: Uring, bypass: Bypass) -> Self {
        let uring = uring.watching(bypass.receivers.iter().map(|(_, receiver)| receiver.fd().as_raw_fd()));
        Self { uring, bypass, first: 0, has_unsent: false }
    }

    fn has_frames(&self) -> bool {
        self.bypass.receivers.iter().any(|(_, receiver)| receiver.waiting() > 0)
    }

    /// Passes up to `max` datagrams from the AF_XDP sockets to `take`, and returns their number.
    fn receive_frames(&mut self, max: usize, take: &mut dyn FnMut(Received<'_>)) -> usize {
        let Self { uring, bypass: Bypass { receivers, device, .. }, first, .. } = self;
        let tai_offset = clock::tai_offset();
        let payload_max = uring.payload_max();
        let mut count = 0;
        // Each call begins at the next receiver, so that a busy one cannot use up `max` every time.
        *first = (*first + 1) % receivers.len();
        let (later, sooner) = receivers.split_at_mut(*first);
        for (socket_index, receiver) in sooner.iter_mut().chain(later) {
            uring.counters_mut().kernel_drops += receiver.new_drops();
            receiver.receive(max - count, |frame| {
                let Some(datagram) = packet::parse(frame, *device) else {
                    uring.counters_mut().malformed += 1;
                    return;
                };
                let socket = uring.socket_at(*socket_index, datagram.to);
                let counters = uring.counters_mut();
                if datagram.data.len() > payload_max {
                    counters.truncated += 1;
                    return;
                }
                counters.received += 1;
                counters.received_bytes += datagram.data.len() as u64;
                counters.bypass_received += 1;
                let stamp = Some(Timestamp::new(datagram.tai_ns.saturating_sub(tai_offset)));
                take(Received { socket, from: datagram.from, stamp, device_stamp: None, data: datagram.data });
                count += 1;
            });
        }
        count
    }

    /// Sends what can bypass the stack, and leaves the rest in the io_uring's queue.
    fn send_frames(&mut self) {
        // During bulk on veth, even a short batch is cheaper through the stack, because it then also arrives in one
        // piece. And a driver without a program may not send for AF_XDP at all.
        let has_new = self.uring.has_queued() && !self.bypass.meter.is_detached();
        if !has_new && !self.has_unsent {
            return;
        }
        let Bypass { senders, neighbours, .. } = &mut self.bypass;
        let now = clock::monotonic();
        let mut sent = 0;
        let mut kicked = Kicked::default();
        neighbours.take_answers();
        let fragmenting = self.uring.fragmenting();
        self.uring.divert(BULK, |socket, source, to, data| {
            let Some((port, sender)) = &mut senders[socket.index()] else { return false };
            let Some(hop) = neighbours.next_hop(now, source, to) else { return false };
            if packet::len(to, data) > FRAME.min(packet::ETHERNET + hop.mtu) {
                // The stack refuses it, which tells its sender the path's MTU, or fragments it.
                return false;
            }
            if fragmenting & (1 << socket.index()) != 0 && may_be_mtu_floor(to, hop.mtu) {
                // Our frames forbid fragments, which this path may need.
                return false;
            }
            let is_sent = sender.push(&mut kicked, |frame| packet::write(frame, hop, *port, to, data));
            sent += u64::from(is_sent);
            is_sent
        });
        for (_, sender) in senders.iter_mut().flatten() {
            sender.kick(&mut kicked);
        }
        self.has_unsent = kicked.must_retry;
        if kicked.unreachable > 0 {
            neighbours.forget_all();
        }
        let counters = self.uring.counters_mut();
        counters.bypass_sent += sent;
        counters.enters += kicked.calls;
        counters.send_failed += kicked.dropped + kicked.unreachable;
        counters.send_failed_no_memory += kicked.dropped;
        counters.send_failed_unreachable += kicked.unreachable;
    }

    /// The io_uring, with room for a datagram. It would otherwise send its whole queue through the stack.
    fn with_room(&mut self) -> &mut Uring {
        if self.uring.is_full() {
            self.send_frames();
        }
        &mut self.uring
    }
}

impl Io for Xdp {
    fn send(
        &mut self,
        socket: SocketId,
        to: SocketAddr,
        fill: &mut dyn FnMut(&mut [u8]) -> usize,
    ) -> Result<(), SendRefused> {
        self.with_room().send(socket, to, fill)
    }

    fn send_alone(
        &mut self,
        socket: SocketId,
        to: SocketAddr,
        fill: &mut dyn FnMut(&mut [u8]) -> usize,
    ) -> Result<(), SendRefused> {
        self.with_room().send_alone(socket, to, fill)
    }

    fn send_again(&mut self, socket: SocketId, to: SocketAddr, data: &[u8]) -> Result<(), SendRefused> {
        self.with_room().send_again(socket, to, data)
    }

    fn hurry(&mut self) {
        self.send_frames();
        self.uring.hurry();
    }

    fn source(&self, socket: SocketId) -> Option<IpAddr> {
        self.uring.source(socket)
    }

    fn narrow_path(&mut self, sockets: u64) -> Option<(SocketAddr, usize)> {
        self.uring.narrow_path(sockets)
    }

    fn suspect_path(&mut self, socket: SocketId, to: SocketAddr) {
        self.uring.suspect_path(socket, to);
    }

    fn payload_max(&self) -> usize {
        self.uring.payload_max()
    }
}

impl Backend for Xdp {
    fn start(&mut self) -> io::Result<()> {
        self.uring.start()
    }

    fn fetch(&mut self) {
        self.uring.fetch();
    }

    fn receive(&mut self, max: usize, take: &mut dyn FnMut(Received<'_>)) -> usize {
        // While the ordinary sockets have input too, the frames get only half, so that neither starves the other.
        let share = if self.uring.more() { max.div_ceil(2) } else { max };
        let count = if self.has_frames() { self.receive_frames(share, take) } else { 0 };
        let count = count + self.uring.receive(max - count, take);
        self.bypass.meter.report(self.uring.counters());
        self.uring.counters_mut().bypass_failed = self.bypass.meter.failure().is_some().into();
        count
    }

    fn more(&mut self) -> bool {
        self.has_frames() || self.uring.more()
    }

    fn flush(&mut self) {
        self.send_frames();
        self.uring.flush();
    }

    fn wait(&mut self, until: Option<LocalTime>) {
        self.send_frames();
        if self.has_frames() {
            return self.uring.flush();
        }
        let retry = self.has_unsent.then(|| clock::monotonic().plus(RETRY));
        self.uring.wait(until.into_iter().chain(retry).min());
    }

    fn counters(&self) -> &Counters {
        self.uring.counters()
    }

    fn describe(&self) -> String {
        match self.bypass.meter.failure() {
            None => format!("{}, beside {}", self.bypass.description, self.uring.describe()),
            Some(why) => format!("{}; af_xdp was given up, because {why}", self.uring.describe()),
        }
    }

    fn watch_drops(&self, drops: &mut Drops) -> io::Result<()> {
        self.uring.watch_drops(drops)?;
        self.bypass.receivers.iter().try_for_each(|(_, receiver)| drops.watch(receiver.fd(), socket::dropped))
    }
}
