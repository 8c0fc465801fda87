//! Every metric of a server, declared once: its block, name, kind, unit, help.
//!
//! From the table at the end follow the memory that its owner writes, the directory of the file ([`super::read`] finds
//! metrics by it alone), the names in `ordain status --json`, and this documentation.
//!
//! **Why blocks.** A block belongs to one thread, which alone writes it, and begins on cache lines of its own: no two
//! threads ever write the same line.
//! **Invariants**: a name never changes its meaning; what is added comes beside it. The list of an array's elements is
//! part of the declaration. A unit stands in the name where the value has one.
//! **Limits**: [`INGRESS_ELEMENTS`] ingresses and as many servers as a cluster can have.
//! **Not here**: who counts what when (the roles).
use super::cells::{Cell, Counter, Gauge, Histogram, Kind, Scalar};
use crate::protocol::machine::counters::{CAUSES, Counters, REFUSALS, with_counters};
use crate::types::SERVERS_MAX;
use crate::wire::DropReason;
use crate::wire::snapshot::LIMITS;

/// One metric of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Metric {
    /// Its name in its block.
    pub name: &'static str,
    /// What it is.
    pub kind: Kind,
    /// Its unit; empty for plain counts.
    pub unit: &'static str,
    /// What it tells; lines, each with a space before it.
    pub help: &'static [&'static str],
    /// Where it begins, in bytes from its block.
    pub at: usize,
    /// The names of its elements; empty for a metric of one.
    pub elements: &'static [&'static str],
}

/// Memory of one owner: cells, and nothing else.
///
/// # Safety
/// A `repr(C)` struct made of cells alone, so that any bits are valid and zero is its beginning; `METRICS` lists them all,
/// each where it lies.
#[expect(unsafe_code, reason = "what may be laid over shared memory is a promise")]
pub unsafe trait Block: Sync + 'static {
    /// The block's name.
    const NAME: &'static str;
    /// What is in it.
    const METRICS: &'static [Metric];
}

/// Blocks begin at multiples of this: two cache lines, since processors fetch them in pairs.
pub const BLOCK_ALIGN: usize = 128;

/// Ingress roles that `order` keeps figures of.
pub const INGRESS_ELEMENTS: usize = 8;

/// Names of server places, as people count them.
const SERVERS: [&str; SERVERS_MAX] = ["1", "2", "3", "4", "5", "6", "7"];
/// What is told of the times of a second: so many of all took at most as long.
pub const QUANTILES: [&str; 4] = ["p50", "p99", "p999", "max"];
/// Principals that are told with their shares.
pub const SHARES: usize = 8;
/// Words of 8 bytes that a principal's name takes.
pub const NAME_WORDS: usize = 4;
const ASKERS: [&str; SHARES] = ["1", "2", "3", "4", "5", "6", "7", "8"];
const NAMES: [&str; SHARES * NAME_WORDS] = [
    "1a", "1b", "1c", "1d", "2a", "2b", "2c", "2d", "3a", "3b", "3c", "3d", "4a", "4b", "4c", "4d", "5a", "5b", "5c",
    "5d", "6a", "6b", "6c", "6d", "7a", "7b", "7c", "7d", "8a", "8b", "8c", "8d",
];
/// How many users of old keys a server lists.
pub const OLD_KEY_USERS: usize = 8;
const USERS: [&str; OLD_KEY_USERS] = ["1", "2", "3", "4", "5", "6", "7", "8"];
const INGRESSES: [&str; INGRESS_ELEMENTS] = ["1", "2", "3", "4", "5", "6", "7", "8"];

/// Settings that servers may be changed in one after the other: the limits of the ledger first, as it lists them.
pub const CHANGEABLE: [&str; LIMITS + 2] = [
    "ledger.retain_entries",
    "ledger.retain_parts",
    "ledger.sessions",
    "ledger.sessions_per_key",
    "ledger.session_ttl",
    "ledger.participants",
    "wire.payload",
    "clock.drift_ppm",
];

/// The words of drops, by index.
const DROPS: [&str; DropReason::COUNT] = {
    let mut names = [""; DropReason::COUNT];
    let mut at = 0;
    while at < names.len() {
        names[at] = DropReason::ALL[at].name();
        at += 1;
    }
    names
};

/// What a server is, as far as it knows itself: the gauge `state`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u64)]
pub enum State {
    /// No instance has formed yet: it waits for the other servers.
    #[default]
    NoQuorum = 0,
    /// It orders.
    Member = 1,
    /// It finishes what it holds and admits nothing.
    Draining = 2,
    /// An instance lives in which this process has no place yet: it was started anew, and catches up.
    Learner = 3,
    /// The memory of its instance is lost, or another instance lives: an operator decides.
    Lost = 4,
    /// A member in the middle of a change of configuration: it acknowledges nothing until the next one is entered.
    Fenced = 5,
}

impl State {
    /// All of them, by number.
    pub const ALL: [Self; 6] = [Self::NoQuorum, Self::Member, Self::Draining, Self::Learner, Self::Lost, Self::Fenced];

    /// The number in the file.
    #[must_use]
    pub const fn number(self) -> u64 {
        self as u64
    }

    /// Whether a server in the state of this number gives order numbers as they come to be: not if it catches up, say.
    #[must_use]
    pub const fn takes_part(state: u64) -> bool {
        state == Self::Member.number() || state == Self::Fenced.number() || state == Self::Draining.number()
    }

    /// The word in `ordain status`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::NoQuorum => "no_quorum",
            Self::Member => "member",
            Self::Draining => "draining",
            Self::Learner => "learner",
            Self::Lost => "lost",
            Self::Fenced => "fenced",
        }
    }
}

/// How a server ended: the gauge `ended`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u64)]
pub enum Ended {
    /// All it held was finished.
    Drained = 1,
    /// It left requests unanswered.
    Cut = 2,
    /// A core ended by itself.
    Died = 3,
}

impl Ended {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Drained, Self::Cut, Self::Died];

    /// The number in the file; 0 is: it did not say.
    #[must_use]
    pub const fn number(self) -> u64 {
        self as u64
    }

    /// The word in `ordain status`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Drained => "drained",
            Self::Cut => "cut",
            Self::Died => "died",
        }
    }
}

/// Declares the blocks; see the table. `as Name` also makes plain values of the first list, for an owner that counts in
/// private and publishes now and then.
macro_rules! blocks {
    ($(
        $(#[doc = $about:literal])+
        $block:ident($block_name:literal) {
            $($(#[doc = $help:literal])+ $metric:ident: $cell:ident $(of $elements:ident)?, $unit:literal;)*
        } $(as $twin:ident)? $(and {
            $($(#[doc = $more_help:literal])+ $more:ident: $more_cell:ident $(of $more_elements:ident)?, $more_unit:literal;)*
        })?
    )+) => {$(
        $(#[doc = $about])+
        #[derive(Debug)]
        #[repr(C, align(128))]
        pub struct $block {
            $($(#[doc = $help])+ pub $metric: blocks!(@type $cell $($elements)?),)*
            $($($(#[doc = $more_help])+ pub $more: blocks!(@type $more_cell $($more_elements)?),)*)?
        }

        const _: () = assert!(align_of::<$block>() == BLOCK_ALIGN);

        // SAFETY: made by this macro of cells alone, each listed where `offset_of` finds it.
        #[expect(unsafe_code, reason = "what may be laid over shared memory is a promise")]
        unsafe impl Block for $block {
            const NAME: &'static str = $block_name;
            const METRICS: &'static [Metric] = &[
                $(blocks!(@metric $block [$($help)+] $metric $cell $unit $($elements)?),)*
                $($(blocks!(@metric $block [$($more_help)+] $more $more_cell $more_unit $($more_elements)?),)*)?
            ];
        }

        blocks!(@twin $block [$($twin)?] $($(#[doc = $help])+ $metric: $cell;)*);
    )+};
    (@type $cell:ident) => { $cell };
    (@type $cell:ident $elements:ident) => { [$cell; $elements.len()] };
    (@metric $block:ident [$($help:literal)+] $metric:ident $cell:ident $unit:literal $($elements:ident)?) => {
        Metric {
            name: stringify!($metric),
            kind: <$cell as Cell>::KIND,
            unit: $unit,
            help: &[$($help),+],
            at: core::mem::offset_of!($block, $metric),
            elements: blocks!(@elements $($elements)?),
        }
    };
    (@elements) => { &[] };
    (@elements $elements:ident) => { &$elements };
    (@twin $block:ident [] $($rest:tt)*) => {};
    (@twin $block:ident [$twin:ident] $($(#[doc = $help:literal])+ $metric:ident: $cell:ident;)*) => {
        /// Values of a block, counted in private.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct $twin {
            $($(#[doc = $help])+ pub $metric: u64,)*
        }

        impl $twin {
            /// Every value by name.
            pub fn named(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
                [$((stringify!($metric), self.$metric)),*].into_iter()
            }

            /// Two of them as one: counters added, of gauges the greater.
            #[must_use]
            pub fn plus(&self, other: &Self) -> Self {
                Self { $($metric: <$cell as Scalar>::merge(self.$metric, other.$metric)),* }
            }

            /// Puts them where readers see them: each exact, not the moment of all of them.
            #[inline]
            pub fn publish(&self, block: &$block) {
                $(block.$metric.put(self.$metric);)*
            }

            /// The values that were published last.
            #[must_use]
            pub fn of(block: &$block) -> Self {
                Self { $($metric: block.$metric.get()),* }
            }
        }
    };
}

blocks! {
    /// A core: a thread that polls roles.
    WorkerFigures("core") {
        /// Turns of the loop.
        turns: Counter, "";
        /// ... of them, those that found work: the others are idle ones.
        busy_turns: Counter, "";
        /// ... of them, those under pressure: more had come in than a turn takes, or something found no room to leave.
        pressed_turns: Counter, "";
        /// Time spent in busy turns.
        busy_ns: Counter, "ns";
        /// ... of it, in turns under pressure.
        pressed_ns: Counter, "ns";
        /// Datagrams handed on and work reported by roles.
        work: Counter, "";
        /// Rounds of role turns.
        rounds: Counter, "";
        /// Times it went to sleep, or tried to.
        sleeps: Counter, "";
        /// Sleeps asked for with a deadline already past by a role that then did nothing: such a role spins.
        overdue: Counter, "";
        /// The longest busy turn, sleep not counted.
        longest_turn_ns: Gauge, "ns";
    } as CoreFigures and {
        /// Length of busy turns.
        turn_ns: Histogram, "ns";
    }

    /// What a core moved through the kernel, and what went wrong.
    Io("io") {
        /// Datagrams handed on.
        received: Counter, "";
        /// Their payload bytes.
        received_bytes: Counter, "bytes";
        /// ... of them, those that came with others as one (GRO).
        merged: Counter, "";
        /// Datagrams queued for sending.
        sent: Counter, "";
        /// Their payload bytes.
        sent_bytes: Counter, "bytes";
        /// Batches of several datagrams to one destination, each handed to the kernel as one (GSO).
        batches: Counter, "";
        /// Datagrams in them.
        batched: Counter, "";
        /// Batches that kernel or device could not cut, their datagrams lost; the socket sends singly from then on.
        batches_refused: Counter, "";
        /// Sends refused for want of a buffer.
        send_refused: Counter, "";
        /// Sends the kernel failed, for any of the reasons below or another.
        send_failed: Counter, "";
        /// ... the other end has no such port (ECONNREFUSED).
        send_failed_refused: Counter, "";
        /// ... the socket's send buffer was full (EAGAIN).
        send_failed_full: Counter, "";
        /// ... the device's queue or the kernel's memory was full (ENOBUFS, ENOMEM).
        send_failed_no_memory: Counter, "";
        /// ... a local filter forbade it (EPERM, EACCES).
        send_failed_forbidden: Counter, "";
        /// ... longer than the path takes (EMSGSIZE).
        send_failed_too_long: Counter, "";
        /// ... no route, host or network (EHOSTUNREACH, ENETUNREACH, ENETDOWN, EADDRNOTAVAIL).
        send_failed_unreachable: Counter, "";
        /// Times a receive ended because its buffers had run out, and was armed again.
        no_buffers: Counter, "";
        /// Times a receive was armed again, for any reason.
        rearmed: Counter, "";
        /// Receives that ended with an error other than want of buffers.
        receive_failed: Counter, "";
        /// Datagrams longer than the buffers, dropped.
        truncated: Counter, "";
        /// Datagrams whose sender's address made no sense, dropped.
        malformed: Counter, "";
        /// Datagrams the kernel dropped because the socket's queue was full (SO_RXQ_OVFL): as far as the datagrams that came
        /// after tell. `house` asks the sockets.
        kernel_drops: Counter, "";
        /// Datagrams handed on without a kernel receive stamp.
        stamps_missing: Counter, "";
        /// System calls into the ring.
        enters: Counter, "";
        /// ... of them, those that could sleep.
        waits: Counter, "";
        /// Times the core's waker ended or prevented a sleep.
        rung: Counter, "";
    } as IoFigures
}

// The core's counters, declared in `protocol/machine/counters.rs`, follow the rows of this block.
with_counters! {
    blocks
    /// The role `order`: the protocol and the peer socket.
    Order("order") {
        /// What this server is, as far as it knows itself: [`State`].
        state: Gauge, "";
        /// The last order number given here.
        ordered: Gauge, "";
        /// The instance; 0 before genesis.
        instance: Gauge, "";
        /// The configuration entered.
        epoch: Gauge, "";
        /// Turns completed, with or without work; the service manager's watchdog is fed by them.
        turns: Counter, "";
        /// 1 once this process is a member.
        member: Gauge, "";
        /// A living instance in which this process has no place; 0: none heard of.
        not_named: Gauge, "";
        /// The instance this server belongs to and leaves only when told to; 0: none yet.
        remembered: Gauge, "";
        /// Bit k: genesis waits for place k.
        awaited: Gauge, "";
        /// 1 if nobody waits for this server, so that it may be stopped without holding up the others.
        safe_to_stop: Gauge, "";
        /// 1 while it has finished and stays only because too few would remember the order without it; 2: the order ended with it.
        needed: Gauge, "";
        /// Own requests being ordered.
        under_way: Gauge, "";
        /// ... the most there ever were.
        under_way_high: Gauge, "";
        /// Frames held without a gap, by server: the length of its stream.
        stream_frames: Gauge of SERVERS, "";
        /// The promise of a stream, by server: nothing at or below it follows there.
        stream_promise_ns: Gauge of SERVERS, "ns";
        /// Up to when this server knows the whole order, by cluster time: the least promise of all open streams; 0: none is open.
        known_until_ns: Gauge, "ns";
        /// When a peer was last heard, by server (monotonic clock); 0: never.
        heard_ns: Gauge of SERVERS, "ns";
        /// When a peer last showed that it hears this server, by server (monotonic clock); 0: it was never heard.
        hears_ns: Gauge of SERVERS, "ns";
        /// Datagrams that came from a peer's address and did not verify, by server.
        peer_unverified: Counter of SERVERS, "";
        /// Requests that waited in the ring from an ingress when it was last emptied.
        asked_depth: Gauge of INGRESSES, "";
        /// ... the most there ever were.
        asked_high: Gauge of INGRESSES, "";
        /// Most datagrams to peers that ever waited for the end of a turn.
        out_high: Gauge, "";
        /// Datagrams to peers dropped because too many waited, or no buffer was free.
        peer_out_full: Counter, "";
        /// Authentic datagrams of peers that were dropped as not fresh: copies, recordings, and the first few of a new process.
        peer_stale: Counter, "";
        /// Datagrams to peers that were sealed with the AES tag.
        peer_aes_tags: Counter, "";
        /// Questions and answers about freshness that were dropped because too many waited, or no buffer was free.
        checks_dropped: Counter, "";
        /// Copies of requests under way that were ignored, because they came from another address that is not proved.
        copies_from_elsewhere: Counter, "";
        /// Readers that follow the order.
        followers: Gauge, "";
        /// Queries answered.
        queries: Counter, "";
        /// Queries and readers refused: too many follow already, the principal may not read that, or this server can not tell.
        query_refused: Counter, "";
        /// Pages of records sent to those who follow.
        pages_followed: Counter, "";
        /// Readers dropped because they had said nothing for seconds.
        follower_silent: Counter, "";
        /// Answers dropped because the ring to ingress was full; the client asks again.
        answer_dropped: Counter, "";
        /// Events that the log did not take in time.
        event_dropped: Counter, "";
        /// The largest datagram that arrives, by server; of the server itself: the largest that is configured (`wire.payload`).
        path_bytes: Gauge of SERVERS, "bytes";
        /// D: how long a server's word is waited for at most.
        d_ns: Gauge, "ns";
        /// ... of it, the two hops; 0: no delay is known, so D is the longest allowed.
        d_hops_ns: Gauge, "ns";
        /// ... the wait for an acknowledgement, which counts twice.
        eta_ns: Gauge, "ns";
        /// ... the wait for what may be on its way.
        omega_ns: Gauge, "ns";
        /// ... by how much a relay may be put off.
        relay_ns: Gauge, "ns";
        /// The 99.99 % point of the worst link to here, as the headers state it; 0: unknown.
        own_d_ns: Gauge, "ns";
        /// By how much cluster time here and at any server heard may differ, added to D once.
        eps_ns: Gauge, "ns";
        /// Cluster time: the server it is taken from, this one included; 0: it runs freely, or is not known.
        clock_reference: Gauge, "";
        /// Why it is not trusted, by number; 0: it is.
        clock_distrust: Gauge, "";
        /// Bound on its error here; all ones: none.
        clock_error_ns: Gauge, "ns";
        /// How much faster than it this host's oscillator runs, in 1e-9; two's complement.
        clock_drift_ppb: Gauge, "ppb";
        /// How far this host's wall clock is ahead of it; two's complement.
        clock_offset_ns: Gauge, "ns";
        /// Cluster time, trusted or not; 0: not known.
        clock_cluster_ns: Gauge, "ns";
        /// 1 once cluster time was known here: no request is admitted before.
        clock_known: Gauge, "";
        /// What dates the clock's datagrams: 1 the kernel when received, 2 when sent.
        clock_stamps: Gauge, "";
        /// The network device's part in that, by number; 6: it dates what is received.
        clock_device: Gauge, "";
        /// Its stamps that contradicted the kernel's.
        clock_device_refused: Counter, "";
        /// By how much cluster time here and at another server can differ, by server; 0: one does not trust its own.
        clock_pair_ns: Gauge of SERVERS, "ns";
        /// Of a million questions to another server's clock of late, how many stayed unanswered, by server; 2^64-1: not known.
        clock_loss_ppm: Gauge of SERVERS, "";
        /// Readings of others' clocks.
        clock_exchanges: Counter, "";
        /// ... that could not be explained.
        clock_odd: Counter, "";
        /// Datagrams of clocks that did not parse.
        clock_refused: Counter, "";
        /// Steps of cluster time while it was not trusted.
        clock_steps_made: Counter, "";
        /// Times trust in it was lost.
        clock_losses: Counter, "";
        /// Times it was taken from another server than before.
        clock_handovers: Counter, "";
        /// Times this host's wall clock was set, or began to run so fast or slow that it might as well have been.
        clock_wall_set: Counter, "";
        /// What insures the order against a silent server now: [`InForce`](crate::protocol::machine::InForce).
        insurance: Gauge, "";
        /// Settings in force here: times in ns. Limits of the ledger are the same at every server.
        settings_in_force: Gauge of CHANGEABLE, "";
        /// ... what this server is configured with, and so offers.
        settings_offered: Gauge of CHANGEABLE, "";
        /// Flow control: own clients' requests that may be under way; all ones: it is off.
        flow_window: Gauge, "";
        /// ... the lag that it aims at: how much older than at light load entries may be when they are delivered.
        flow_target_ns: Gauge, "ns";
        /// ... the lag here.
        flow_lag_ns: Gauge, "ns";
        /// ... the lag that governs: the largest of all living servers'.
        flow_governing_ns: Gauge, "ns";
        /// ... the server whose lag that is.
        flow_slowest: Gauge, "";
        /// ... principals that have asked of late.
        flow_principals: Gauge, "";
        /// ... requests under way of those principals that ask most.
        share_under_way: Gauge of ASKERS, "";
        /// ... their parts of the window.
        share_part: Gauge of ASKERS, "";
        /// ... their names, 8 bytes a word, zeros after the end.
        share_name: Gauge of NAMES, "";
        /// Datagrams dropped at the peer socket, by reason.
        peer_dropped: Counter of DROPS, "";
        /// Stage: from a client's datagram being handed to ingress until `order` takes the request from the ring.
        ring_wait_ns: Histogram, "ns";
        /// Stage: from the stamp of an own request until it is answered, provisionally or for certain: the time that ordering takes.
        order_ns: Histogram, "ns";
        /// ... of it, the first part: until a majority held the request, as far as was known here.
        majority_wait_ns: Histogram, "ns";
        /// ... of it, the part after that: until every server had promised to put nothing before the request any more.
        promise_wait_ns: Histogram, "ns";
        /// From the stamp on a peer's datagram until its receipt, by server: by cluster time at both, while both trust that, so it
        /// is off by `eps_ns` at most; what seems to come before it was sent counts as 0.
        delay_ns: Histogram of SERVERS, "ns";
    }
}

blocks! {
    /// Cluster time as it is shown, at every change: for tests that know the truth; empty unless `clock.test.enabled`.
    Dial("dial") {
        /// Odd while the rest is being written.
        version: Gauge, "";
        /// The host's oscillator then (`CLOCK_MONOTONIC_RAW`),
        host_ns: Gauge, "ns";
        /// cluster time then; 0: not known.
        cluster_ns: Gauge, "ns";
        /// How much faster than the host's oscillator cluster time runs, in 1e-9, two's complement, but for slewing:
        rate_ppb: Gauge, "ppb";
        /// that, two's complement,
        slew_ppb: Gauge, "ppb";
        /// for so long.
        slew_for_ns: Gauge, "ns";
        /// Bound on its error then; all ones: not trusted.
        error_ns: Gauge, "ns";
        /// How fast that grows, in 1e-9.
        aging_ppb: Gauge, "ppb";
        /// The server it is taken from; 0: none.
        reference: Gauge, "";
    }

    /// A role `ingress`: a client socket.
    Ingress("ingress") {
        /// Answers and refusals that waited in the ring from `order` when it was last emptied.
        told_depth: Gauge, "";
        /// ... the most there ever were.
        told_high: Gauge, "";
        /// Messages to clients handed on.
        told: Counter, "";
        /// Datagrams to clients dropped because no buffer was free.
        client_out_full: Counter, "";
        /// The longest datagram of late that still reaches a client, by its own word for seconds; 0: none said so.
        narrow_client_bytes: Gauge, "bytes";
        /// Datagrams from clients whose key derives from the old cluster key.
        old_key_datagrams: Counter, "";
        /// The ids of the principals that sent such a datagram last; 0: none.
        old_key_user: Gauge of USERS, "";
        /// When each of them did (monotonic clock).
        old_key_used_ns: Gauge of USERS, "ns";
        /// Datagrams dropped at the client socket, by reason.
        client_dropped: Counter of DROPS, "";
        /// Requests refused here, before the core saw them, by reason: `overloaded` if the ring to `order` was full.
        turned_away: Counter of REFUSALS, "";
        /// Times that a client was asked to prove its address.
        challenges: Counter, "";
        /// Proofs whose cookie was too old, or made for another address.
        proofs_refused: Counter, "";
        /// Datagrams that waited for a proof, and were dropped to make room for others.
        held_dropped: Counter, "";
        /// Addresses of clients that were forgotten early to make room for others.
        addresses_evicted: Counter, "";
        /// Datagrams that offer no proof of their address: of older clients, of operators' commands, and ends of sessions.
        unproved_datagrams: Counter, "";
        /// Datagrams not sent, because an unproved address had got all that it may.
        unproved_withheld: Counter, "";
        /// Stage: from an entry's delivery until its answer is packed into a datagram, which leaves at the end of the turn.
        answer_wait_ns: Histogram, "ns";
    }

    /// The thread `house`: the log and the clockwork of this file.
    House("house") {
        /// When it last looked (wall clock): the file is as fresh as that, and as the server's last breath.
        written_ns: Gauge, "ns";
        /// The same by the monotonic clock, which the ages of what is dated by it count from.
        written_local_ns: Gauge, "ns";
        /// How the server ended: [`Ended`]; 0: it runs, or was killed.
        ended: Gauge, "";
        /// Over the last full second: order numbers given here.
        ordered_per_s: Gauge, "per_s";
        /// ... requests stamped here.
        stamped_per_s: Gauge, "per_s";
        /// ... answers given here.
        answered_per_s: Gauge, "per_s";
        /// ... requests refused here.
        refused_per_s: Gauge, "per_s";
        /// ... datagrams received.
        received_per_s: Gauge, "per_s";
        /// ... datagrams sent.
        sent_per_s: Gauge, "per_s";
        /// ... system calls into the rings.
        enters_per_s: Gauge, "per_s";
        /// ... processor time of busy turns, all cores together, in thousandths of a second.
        busy_ms_per_s: Gauge, "ms_per_s";
        /// Datagrams the kernel dropped at this server's sockets, as they say when asked (SO_MEMINFO).
        kernel_drops: Counter, "";
        /// Distinct errors that the table had no room for.
        errors_forgotten: Counter, "";
        /// The public id of the cluster key that this server seals with.
        key_current: Gauge, "";
        /// The id of the new key that it also accepts; 0: none.
        key_next: Gauge, "";
        /// The id of the old key that it still accepts; 0: none.
        key_old: Gauge, "";
        /// Revocations of principals under the current key.
        key_revocations: Gauge, "";
        /// The ids of the principals that any ingress heard last with an old key; 0: none.
        old_key_user: Gauge of USERS, "";
        /// The time since each of them was heard with it.
        old_key_idle_ms: Gauge of USERS, "ms";
        /// Over the last full second, 0 if there was none: how long requests waited in the ring from ingress to `order`.
        recent_ring_wait_ns: Gauge of QUANTILES, "ns";
        /// ... how long ordering took, from an own request's stamp until it was answered.
        recent_order_ns: Gauge of QUANTILES, "ns";
        /// ... of it, how long a majority was waited for.
        recent_majority_wait_ns: Gauge of QUANTILES, "ns";
        /// ... of it, how long after that the promises of all servers were waited for.
        recent_promise_wait_ns: Gauge of QUANTILES, "ns";
        /// ... how long answers waited until they were packed into a datagram.
        recent_answer_wait_ns: Gauge of QUANTILES, "ns";
        /// ... half of a peer's datagrams took at most so long, by server.
        recent_delay_ns: Gauge of SERVERS, "ns";
        /// ... the slowest of them took so long, by server.
        recent_delay_max_ns: Gauge of SERVERS, "ns";
    }
}

/// Makes the function that copies each of the core's counters to its metric.
macro_rules! publish_counters {
    (and { $($(#[$help:meta])+ $name:ident: $cell:ident $(of $elements:ident)?, $unit:literal;)* }) => {
        impl Order {
            /// Puts what the core has counted where readers see it.
            pub fn publish_counters(&self, from: &Counters) {
                $(publish_counters!(@copy self.$name, from.$name $(, $elements)?);)*
            }
        }
    };
    (@copy $to:expr, $from:expr) => { $to.set($from) };
    (@copy $to:expr, $from:expr, $elements:ident) => { $to.iter().zip($from).for_each(|(to, from)| to.set(from)) };
}

with_counters!(publish_counters);

#[cfg(test)]
mod tests {
    use super::*;

    fn check<B: Block>() {
        let mut at = 0;
        for metric in B::METRICS {
            assert_eq!(metric.at, at, "{}.{} lies where the one before it ends", B::NAME, metric.name);
            at += metric.kind.words() * 8 * metric.elements.len().max(1);
            assert!(metric.unit.is_empty() || metric.name.ends_with(metric.unit), "{} lacks its unit", metric.name);
            let named = B::METRICS.iter().filter(|other| other.name == metric.name).count();
            assert_eq!(named, 1, "{} stands there once", metric.name);
        }
        assert!(at <= size_of::<B>() && size_of::<B>() - at < BLOCK_ALIGN, "{} is all metrics", B::NAME);
    }

    #[test]
    fn tables_list_every_word_of_their_blocks() {
        check::<WorkerFigures>();
        check::<Io>();
        check::<Order>();
        check::<Ingress>();
        check::<House>();
    }

    #[test]
    fn states_and_ends_are_numbered_as_they_stand() {
        assert!((0..).zip(State::ALL).all(|(number, state)| state.number() == number));
        assert!((1..).zip(Ended::ALL).all(|(number, ended)| ended.number() == number));
    }
}
