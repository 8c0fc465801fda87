//! The next hop to each destination: a cache in each worker, and a thread that fills it from the kernel's tables.
//!
//! **How it stays fresh.** Once every [`REFRESH`], a datagram to the destination takes the ordinary socket. So the kernel
//! keeps resolving the neighbour, with no right of ours. The thread then reads route, neighbour and MTU again.
//! **Why not the sender's MAC address.** It would ignore the host's routes, and anybody could forge it.
//! **Why a thread.** Netlink may block. **Invariants**: no hop is used for longer than twice [`REFRESH`] after it was read.
//! **Limits**: [`ENTRIES`], [`QUESTIONS`]. A datagram without a hop takes the ordinary socket, and is not counted in
//! `bypass_sent`.
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::thread::{self, Thread};
use std::time::Duration;

use ordain_os::clock;
use ordain_types::{LocalTime, Span};

use super::netlink::Netlink;
use crate::ring::{Consumer, Producer, ring};

const REFRESH: Span = Span::secs(1);
/// The thread waits so long before it looks, so that ARP has finished and questions come together.
const SETTLE: Span = Span::millis(10);
const ENTRIES: usize = 4_096;
/// The entries that a destination may use.
const WAYS: usize = 4;
const QUESTIONS: usize = 512;

/// What a frame to one destination needs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hop {
    pub(super) source: IpAddr,
    /// The next hop's address, then the device's.
    pub(super) macs: [[u8; 6]; 2],
    /// Of the path, as far as the kernel knows.
    pub(super) mtu: usize,
}

#[derive(Clone, Copy, Debug, Default)]
struct Entry {
    /// The source, unless the kernel is to pick it, and the destination with its zone but without a port.
    key: Option<(Option<IpAddr>, SocketAddr)>,
    hop: Option<Hop>,
    ask_at: LocalTime,
    expires: LocalTime,
}

/// A worker's cache.
#[derive(Debug)]
pub(super) struct Neighbours {
    entries: Box<[Entry]>,
    /// Entries with their indexes, to the thread and back.
    questions: Producer<(usize, Entry)>,
    answers: Consumer<(usize, Entry)>,
    /// The thread ends when no cache has this any more.
    thread: Arc<Thread>,
}

impl Neighbours {
    pub(super) const BYTES: usize = (ENTRIES + 2 * QUESTIONS) * size_of::<(usize, Entry)>();

    pub(super) fn take_answers(&mut self) {
        self.answers.pop_batch(QUESTIONS, |(at, answer)| {
            let entry = &mut self.entries[*at];
            if entry.key == answer.key {
                (entry.hop, entry.expires) = (answer.hop, answer.expires);
            }
        });
    }

    /// `None` if this datagram must take the ordinary socket.
    pub(super) fn next_hop(&mut self, now: LocalTime, source: Option<IpAddr>, mut to: SocketAddr) -> Option<&Hop> {
        to.set_port(0);
        let key = Some((source, to));
        let bits = match to.ip() {
            IpAddr::V4(ip) => ip.to_bits(),
            IpAddr::V6(ip) => ip.octets().as_chunks().0.iter().fold(0, |all, word| all ^ u32::from_be_bytes(*word)),
        };
        let first = (bits.wrapping_mul(0x9e37_79b1) >> (u32::BITS - ENTRIES.ilog2())) as usize;
        let ways = || (first..first + WAYS).map(|at| at % ENTRIES);
        let own = ways().find(|at| self.entries[*at].key == key);
        let at = own.or_else(|| ways().find(|at| self.entries[*at].ask_at.plus(REFRESH) <= now))?;
        let entry = &mut self.entries[at];
        if own.is_none() {
            *entry = Entry { key, ..Entry::default() };
        }
        if now >= entry.ask_at && self.questions.push((at, *entry)).is_ok() {
            entry.ask_at = now.plus(REFRESH);
            self.thread.unpark();
            return None;
        }
        entry.hop.as_ref().filter(|_| now < entry.expires)
    }

    /// For a device that is down or gone.
    pub(super) fn forget_all(&mut self) {
        self.entries.iter_mut().for_each(|entry| entry.hop = None);
    }
}

/// Starts the thread for the device with this index, and returns a cache for each worker. The thread also warns if the
/// device is gone, or has gained queues.
pub(super) fn start(
    mut netlink: Netlink,
    device: u32,
    name: String,
    mut queues: u32,
    workers: usize,
) -> io::Result<Vec<Neighbours>> {
    let (ours, mut theirs): (Vec<_>, Vec<_>) = (0..workers)
        .map(|_| (ring::<(usize, Entry)>(QUESTIONS), ring(QUESTIONS)))
        .map(|((ask, asked), (answer, answered))| ((ask, answered), (asked, answer)))
        .unzip();
    let (sender, receiver) = std::sync::mpsc::channel::<std::sync::Weak<Thread>>();
    let answer_all = move || {
        super::give_up_capabilities();
        let caches = receiver.recv().unwrap_or_default();
        while caches.strong_count() > 0 {
            thread::park_timeout(Duration::from_secs(1));
            #[expect(clippy::disallowed_methods, reason = "a further question must not end this wait")]
            thread::sleep(Duration::from_nanos(SETTLE.get()));
            let link = netlink.link(device);
            if link.as_ref().is_err_and(|cause| cause.raw_os_error() == Some(libc::ENODEV)) {
                return tracing::warn!("af_xdp: {name} is gone; datagrams take the network stack until the next start");
            }
            let now = crate::device::receive_queues(&name);
            if now > queues {
                queues = now;
                tracing::warn!(
                    "af_xdp: {name} has {now} queues now; the new ones take the network stack until the next start"
                );
            }
            let link = link.ok().filter(|link| link.is_up);
            for (asked, answer) in &mut theirs {
                asked.pop_batch(QUESTIONS, |(at, entry)| {
                    let expires = clock::monotonic().plus(REFRESH).plus(REFRESH);
                    let hop =
                        entry.key.zip(link.as_ref()).and_then(|((source, to), link)| netlink.hop(link, source, to));
                    let _it_is_asked_again = answer.push((*at, Entry { hop, expires, ..*entry }));
                });
            }
        }
    };
    let thread = Arc::new(thread::Builder::new().name("neighbours".to_owned()).spawn(answer_all)?.thread().clone());
    let _it_waits_for_this = sender.send(Arc::downgrade(&thread));
    let cache = |(questions, answers)| {
        let entries = vec![Entry::default(); ENTRIES].into();
        Neighbours { entries, questions, answers, thread: Arc::clone(&thread) }
    };
    Ok(ours.into_iter().map(cache).collect())
}
