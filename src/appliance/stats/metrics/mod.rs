//! Every metric of a server, declared once: its block, name, kind, unit, help.
//!
//! The table, here and in `order`, generates the memory layout that each owner writes, the file's directory (all
//! that [`super::read`] needs to find metrics), the names in `ordain status --json`, and this documentation.
//!
//! **Why blocks.** A block belongs to one thread, which alone writes it, and begins on cache lines of its own: no two
//! threads ever write the same line.
//! **Invariants**: a name never changes its meaning; new meanings get new names. The list of an array's elements is
//! part of the declaration. A name includes its unit, if it has one.
//! **Limits**: [`INGRESS_ELEMENTS`] ingresses and as many servers as a cluster can have.
//! **Not here**: the counting itself (the roles), and which metrics Prometheus gets (`exported`).
use ordain_counters::REFUSALS;
use ordain_types::SERVERS_MAX;
use ordain_wire::DropReason;
use ordain_wire::snapshot::LIMITS;

use super::cells::{Cell, Counter, Gauge, Histogram, Kind, Scalar};
pub use super::states::{Ended, State};

/// One metric of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Metric {
    /// Its name in its block.
    pub name: &'static str,
    /// Its kind.
    pub kind: Kind,
    /// Its unit; empty for plain counts.
    pub unit: &'static str,
    /// Its help text: lines, each with a leading space.
    pub help: &'static [&'static str],
    /// Where it begins, in bytes from its block.
    pub at: usize,
    /// The names of its elements; empty for a single value.
    pub elements: &'static [&'static str],
}

/// Memory of one owner: cells, and nothing else.
///
/// # Safety
/// The type must be a `repr(C)` struct of cells only, so that any bits are valid and zero is its initial state.
/// `METRICS` must list every cell with its offset.
#[expect(unsafe_code, reason = "what may be laid over shared memory is a promise")]
pub unsafe trait Block: Sync + 'static {
    /// The block's name.
    const NAME: &'static str;
    /// The block's metrics.
    const METRICS: &'static [Metric];
}

/// Blocks begin at multiples of this: two cache lines, since processors fetch them in pairs.
pub const BLOCK_ALIGN: usize = 128;

/// Maximum number of ingress roles for which `order` keeps metrics.
pub const INGRESS_ELEMENTS: usize = 8;

/// Server ids, as element names.
const SERVERS: [&str; SERVERS_MAX] = ["1", "2", "3", "4", "5", "6", "7"];
/// The quantiles that are reported for the latencies of the last second.
pub const QUANTILES: [&str; 4] = ["p50", "p99", "p999", "max"];
/// The parts of a request's time in the cluster, named as in the breakdown of a load test.
pub const PARTS: [&str; 4] = ["server_queues", "network_between_servers", "disk_sync", "slowest_peer"];
/// Number of principals whose shares are reported.
pub const SHARES: usize = 8;
/// Words of 8 bytes that a principal's name takes.
pub const NAME_WORDS: usize = 4;
const EIGHT: [&str; 8] = ["1", "2", "3", "4", "5", "6", "7", "8"];
const BUSIEST: [&str; SHARES] = EIGHT;
const NAME: [&str; NAME_WORDS] = ["a", "b", "c", "d"];
const NAMES: [&str; SHARES * NAME_WORDS] = [
    "1a", "1b", "1c", "1d", "2a", "2b", "2c", "2d", "3a", "3b", "3c", "3d", "4a", "4b", "4c", "4d", "5a", "5b", "5c",
    "5d", "6a", "6b", "6c", "6d", "7a", "7b", "7c", "7d", "8a", "8b", "8c", "8d",
];
/// How many users of old keys a server lists.
pub const OLD_KEY_USERS: usize = 8;
/// The terms of a digest of revocations.
const TERMS: [&str; 8] = EIGHT;
/// The rights of principals, by the sections of their settings.
pub const RIGHTS: [&str; 4] = ["write", "read", "act", "admin"];
const USERS: [&str; OLD_KEY_USERS] = EIGHT;
/// How many backlogs of registered participants are reported.
pub const FULLEST: usize = 8;
const BACKLOGS: [&str; FULLEST] = EIGHT;
/// How many services that stand still are named. The digest has little room.
pub(crate) const STANDSTILLS_NAMED: usize = 4;
const STANDSTILLS: [&str; STANDSTILLS_NAMED] = ["1", "2", "3", "4"];
const ADDRESS: [&str; 3] = ["high", "low", "port"];
const INGRESSES: [&str; INGRESS_ELEMENTS] = EIGHT;

/// Settings that a rolling restart can change. The ledger's limits come first, in the ledger's order.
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

/// The names of drop reasons, by index.
const DROPS: [&str; DropReason::COUNT] = {
    let mut names = [""; DropReason::COUNT];
    let mut at = 0;
    while at < names.len() {
        names[at] = DropReason::ALL[at].name();
        at += 1;
    }
    names
};

/// Declares the blocks; see the table. `as Name` also generates a struct of plain values for the first list, for an
/// owner that counts privately and publishes periodically.
macro_rules! blocks {
    ($(
        $(#[doc = $about:literal])+
        $block:ident($block_name:literal) {
            $($(#[doc = $help:literal])+ $metric:ident: $cell:ident $(of $elements:ident)?, $unit:literal;)*
        } $(as $twin:ident)? $(and {
            $($(#[doc = $more_help:literal])+ $more:ident $(as $stored:literal)?: $more_cell:ident $(of $more_elements:ident)?, $more_unit:literal;)*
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
            #[allow(clippy::allow_attributes, reason = "only the largest block needs it")]
            #[allow(clippy::large_stack_arrays, reason = "a constant, which is never on a stack")]
            const METRICS: &'static [Metric] = &[
                $(blocks!(@metric $block [$($help)+] $metric [] $cell $unit $($elements)?),)*
                $($(blocks!(@metric $block [$($more_help)+] $more [$($stored)?] $more_cell $more_unit $($more_elements)?),)*)?
            ];
        }

        blocks!(@twin $block [$($twin)?] $($(#[doc = $help])+ $metric: $cell;)*);
    )+};
    (@type $cell:ident) => { $cell };
    (@type $cell:ident $elements:ident) => { [$cell; $elements.len()] };
    (
        @metric $block:ident [$($help:literal)+] $metric:ident [$($stored:literal)?] $cell:ident $unit:literal
        $($elements:ident)?
    ) => {
        Metric {
            name: blocks!(@name $metric $($stored)?),
            kind: <$cell as Cell>::KIND,
            unit: $unit,
            help: &[$($help),+],
            at: core::mem::offset_of!($block, $metric),
            elements: blocks!(@elements $($elements)?),
        }
    };
    (@name $metric:ident) => { stringify!($metric) };
    (@name $metric:ident $stored:literal) => { $stored };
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

            /// Merges two sets of values: adds counters and takes the maximum of gauges.
            #[must_use]
            pub fn plus(&self, other: &Self) -> Self {
                Self { $($metric: <$cell as Scalar>::merge(self.$metric, other.$metric)),* }
            }

            /// Publishes the values. Readers see each one exactly, but not all at the same instant.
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

mod order;

pub use order::Order;

blocks! {
    /// A worker: a thread that polls roles.
    Worker("core") {
        /// Turns of the loop.
        turns: Counter, "";
        /// Turns that found work.
        busy_turns: Counter, "";
        /// Overloaded turns: there was more input than one turn takes, or a send was refused.
        pressed_turns: Counter, "";
        /// Time spent in busy turns.
        busy_ns: Counter, "ns";
        /// Time spent in overloaded turns.
        pressed_ns: Counter, "ns";
        /// Datagrams passed to roles, plus the work that roles reported.
        work: Counter, "";
        /// Turns in which the roles were polled.
        rounds: Counter, "";
        /// Times the worker went to sleep, or tried to.
        sleeps: Counter, "";
        /// Sleeps for which an idle role gave a deadline in the past, which makes the worker spin.
        overdue: Counter, "";
        /// The longest busy turn, sleep not counted.
        longest_turn_ns: Gauge, "ns";
    } as WorkerCounters and {
        /// Length of busy turns.
        turn_ns: Histogram, "ns";
    }

    /// A worker's network traffic and errors.
    Io("io") {
        /// Datagrams received and passed to roles.
        received: Counter, "";
        /// Payload bytes of received datagrams.
        received_bytes: Counter, "bytes";
        /// Received datagrams that arrived coalesced with others (GRO).
        merged: Counter, "";
        /// Datagrams queued for sending.
        sent: Counter, "";
        /// Payload bytes of datagrams queued for sending.
        sent_bytes: Counter, "bytes";
        /// Batches of several datagrams to one destination, each handed to the kernel as one (GSO).
        batches: Counter, "";
        /// Datagrams sent in batches.
        batched: Counter, "";
        /// Batches lost because the kernel or device could not split them; such datagrams are sent singly for a while.
        batches_refused: Counter, "";
        /// Sends refused because no buffer was free.
        send_refused: Counter, "";
        /// Sends that failed in the kernel, for any reason.
        send_failed: Counter, "";
        /// Sends that failed because the other end has no such port (ECONNREFUSED).
        send_failed_refused: Counter, "";
        /// Sends that failed because the socket's send buffer was full, and no spare socket took them (EAGAIN).
        send_failed_full: Counter, "";
        /// Sends that failed because the device's queue or the kernel's memory was full (ENOBUFS, ENOMEM).
        send_failed_no_memory: Counter, "";
        /// Sends that failed because a local filter forbade them (EPERM, EACCES).
        send_failed_forbidden: Counter, "";
        /// Datagrams that the kernel found too long for their path (EMSGSIZE). That is how a low path MTU is found.
        send_failed_too_long: Counter, "";
        /// Sends that found no route, host or network (EHOSTUNREACH, ENETUNREACH, ENETDOWN, EADDRNOTAVAIL).
        send_failed_unreachable: Counter, "";
        /// Times a receive ended because its buffers had run out, and was armed again.
        no_buffers: Counter, "";
        /// Times a receive was armed again, for any reason.
        rearmed: Counter, "";
        /// Receives that ended with an error other than a lack of buffers.
        receive_failed: Counter, "";
        /// Datagrams longer than the buffers, dropped.
        truncated: Counter, "";
        /// Datagrams dropped because the sender's address was invalid.
        malformed: Counter, "";
        /// Datagrams that the kernel dropped at a full socket queue, as reported by later datagrams (SO_RXQ_OVFL);
        /// The supervisor asks the sockets directly.
        kernel_drops: Counter, "";
        /// Datagrams received without a kernel timestamp.
        stamps_missing: Counter, "";
        /// System calls to receive, send or sleep.
        enters: Counter, "";
        /// System calls that could sleep.
        waits: Counter, "";
        /// Times the worker's waker ended or prevented a sleep.
        rung: Counter, "";
        /// Received datagrams that bypassed the network stack (AF_XDP).
        bypass_received: Counter, "";
        /// Sent datagrams that bypassed the network stack (AF_XDP).
        bypass_sent: Counter, "";
        /// 1 once AF_XDP has been given up, because it lost datagrams.
        bypass_failed: Counter, "";
        /// Datagrams that a spare socket sent, because their own was full, as it is while several hosts are off.
        sent_by_spare: Counter, "";
    } as IoCounters
}

blocks! {
    /// Cluster time, published at every change, for tests that know the true time; empty unless `clock.test.enabled`.
    ClockProbe("dial") {
        /// Odd while the rest is being written.
        version: Gauge, "";
        /// The host's oscillator at the last change (`CLOCK_MONOTONIC_RAW`).
        host_ns: Gauge, "ns";
        /// Cluster time at the last change; 0: not known.
        cluster_ns: Gauge, "ns";
        /// How much faster cluster time runs than the host's oscillator, without slewing, in 1e-9; two's complement.
        rate_ppb: Gauge, "ppb";
        /// The additional rate while slewing, in 1e-9; two's complement.
        slew_ppb: Gauge, "ppb";
        /// How long the slewing lasts.
        slew_for_ns: Gauge, "ns";
        /// The error bound at the last change; 2^64-1: not trusted.
        error_ns: Gauge, "ns";
        /// How fast the error bound grows, in 1e-9.
        aging_ppb: Gauge, "ppb";
        /// The reference server for cluster time; 0: none.
        reference: Gauge, "";
    }

    /// A role `ingress`: a client socket.
    Ingress("ingress") {
        /// Answers and refusals that waited in the ring from `order` when it was last emptied.
        told_depth: Gauge, "";
        /// The highest number of answers and refusals queued in the ring from `order`.
        told_high: Gauge, "";
        /// Messages sent to clients.
        told: Counter, "";
        /// Datagrams to clients dropped because no buffer was free.
        client_out_full: Counter, "";
        /// The latest datagram size limit that a client has reported for several seconds; 0: none has.
        narrow_client_bytes: Gauge, "bytes";
        /// Datagrams from clients whose key derives from the old cluster key.
        old_key_datagrams: Counter, "";
        /// Datagrams that were not sent, because a reload had made the client's key invalid.
        invalid_key_withheld: Counter, "";
        /// The ids of the principals that most recently used an old key; 0: none.
        old_key_user: Gauge of USERS, "";
        /// When each listed principal last used an old key (monotonic clock).
        old_key_used_ns: Gauge of USERS, "ns";
        /// Datagrams dropped at the client socket, by reason.
        client_dropped: Counter of DROPS, "";
        /// Requests refused here, before the replica saw them, by reason: `overloaded` if the ring to `order` was full.
        turned_away: Counter of REFUSALS, "";
        /// Address validation challenges sent to clients.
        challenges: Counter, "";
        /// Address validations that failed, because the cookie was too old or made for another address.
        proofs_refused: Counter, "";
        /// Datagrams that waited for address validation, and were evicted by newer ones.
        held_dropped: Counter, "";
        /// Datagrams of clients that arrived twice, and were dropped.
        client_duplicates: Counter, "";
        /// Datagrams with requests that were dropped because they may be copies: they were meant for an earlier process
        /// or connection, or came very late. Their clients send them again at once.
        client_unconnected: Counter, "";
        /// Requests refused as `malformed` because their payload is larger than a transaction can carry.
        data_too_long: Counter, "";
        /// Payload pieces from clients whose network path cannot carry a request in one datagram.
        data_pieces: Counter, "";
        /// Addresses of clients that were evicted by others before they expired.
        addresses_evicted: Counter, "";
        /// Datagrams that do not support address validation: those of operators' commands, and ends of sessions.
        unproved_datagrams: Counter, "";
        /// Datagrams to clients that got the AES MAC.
        client_aes_tags: Counter, "";
        /// Datagrams to clients that were encrypted.
        client_encrypted: Counter, "";
        /// Datagrams of clients that do not encrypt although encryption is on. They are refused if it is required.
        client_unencrypted: Counter, "";
        /// Datagrams not sent because an unvalidated address had reached its anti-amplification limit.
        unproved_withheld: Counter, "";
        /// The stage `answer`: from an entry's delivery until its answer is packed into a datagram, which leaves at the
        /// end of the turn.
        answer_wait_ns: Histogram, "ns";
        /// How long a sample of the requests took, from their arrival in the kernel until their answer was sent.
        request_ns: Histogram, "ns";
        /// The parts into which the time of each sampled request is divided.
        part_ns: Histogram of PARTS, "ns";
        /// The part `slowest_peer` of the sampled requests, added up for each server that was late.
        late_peer_ns: Counter of SERVERS, "ns";
        /// The round trip to clients that send requests: the part `network to server`.
        network_to_server_ns: Histogram, "ns";
    }

    /// The thread that serves `/metrics`.
    Scrapes("scrapes") {
        /// Connections to the metrics port that were closed to admit a new one.
        scrape_connections_evicted: Counter, "";
    }

    /// The supervisor, which writes the log and has this file refreshed.
    Supervisor("house") {
        /// When the file was last refreshed (wall clock), which is also the server's last sign of life.
        written_ns: Gauge, "ns";
        /// When the file was last refreshed by the monotonic clock, as the reference for ages of monotonic times.
        written_local_ns: Gauge, "ns";
        /// When the metrics were last written to disk (monotonic clock); written by the thread that waits for it.
        stored_local_ns: Gauge, "ns";
        /// Errors and events that are missing from the files, because too many waited for the disk.
        disk_writes_dropped: Counter, "";
        /// The commit of the server's program: 2^28 plus the first seven digits of its hash; 0: unknown.
        commit: Gauge, "";
        /// How the server ended: [`Ended`]; 0: it runs, or was killed.
        ended: Gauge, "";
        /// 1 once the server has ended with its state on disk.
        state_saved: Gauge, "";
        /// The problem that this process found with its saved state. 0: no problem; 1: no permission to start a new
        /// order; 2: a different, empty state directory. The journal is 3: missing, 4: outdated, 5: another server's,
        /// 6: damaged, 7: unusable.
        disk_finding: Gauge, "";
        /// With the journal off: about how much more free space `journal.dir` needs to save the state at shutdown.
        save_lacks_bytes: Gauge, "bytes";
        /// Order numbers assigned here in the last full second.
        ordered_per_s: Gauge, "per_s";
        /// Requests stamped here in the last full second.
        stamped_per_s: Gauge, "per_s";
        /// Answers given here in the last full second.
        answered_per_s: Gauge, "per_s";
        /// Requests refused here in the last full second.
        refused_per_s: Gauge, "per_s";
        /// Datagrams received in the last full second.
        received_per_s: Gauge, "per_s";
        /// Datagrams sent in the last full second.
        sent_per_s: Gauge, "per_s";
        /// System calls into the rings in the last full second.
        enters_per_s: Gauge, "per_s";
        /// Processor time of all workers' busy turns in the last full second, in milliseconds.
        busy_ms_per_s: Gauge, "ms_per_s";
        /// Datagrams that the kernel dropped at this server's sockets, read from the sockets (SO_MEMINFO).
        kernel_drops: Counter, "";
        /// Distinct errors that were evicted from the full table.
        errors_forgotten: Counter, "";
        /// The public id of the cluster key that this server seals with.
        key_current: Gauge, "";
        /// The id of the new key that it also accepts; 0: none.
        key_next: Gauge, "";
        /// The id of the old key that it still accepts; 0: none.
        key_old: Gauge, "";
        /// Revocations of principals under the current key.
        key_revocations: Gauge, "";
        /// A keyed digest of those revocations, which reveals no name.
        key_digest: Gauge of TERMS, "";
        /// Revocations under the next or old key.
        key_second_revocations: Gauge, "";
        /// A digest of the revocations under the next or old key.
        key_second_digest: Gauge of TERMS, "";
        /// How long these keys have been in effect at this server: since the start, or the last reload that changed
        /// them.
        key_age_ms: Gauge, "ms";
        /// 1 if a reload has refused the key file, and it has not been fixed since.
        key_file_refused: Gauge, "";
        /// A digest that is equal on servers with the same keys and revocations.
        keyring_digest: Gauge, "";
        /// A digest that is equal on servers that give this right to the same principals.
        rights_digest: Gauge of RIGHTS, "";
        /// How long these rights have been in effect at this server: since the start, or the last reload that changed
        /// them.
        rights_age_ns: Gauge, "ns";
        /// Refused or dropped clients that the log did not name, because it had named too many in that minute.
        denials_unlogged: Counter, "";
        /// The ids of the principals that any ingress heard last with an old key; 0: none.
        old_key_user: Gauge of USERS, "";
        /// The time since each listed principal last used an old key.
        old_key_idle_ms: Gauge of USERS, "ms";
        /// How long requests waited in the ring from ingress to `order`, in the last full second; 0: no samples.
        recent_ring_wait_ns: Gauge of QUANTILES, "ns";
        /// The ordering time, from stamping a request until its answer, in the last full second; 0: no samples.
        recent_order_ns: Gauge of QUANTILES, "ns";
        /// The part of the ordering time spent waiting for a majority, in the last full second; 0: no samples.
        recent_majority_wait_ns: Gauge of QUANTILES, "ns";
        /// The wait for all servers' promises after a majority held a request, in the last full second; 0: no samples.
        recent_promise_wait_ns: Gauge of QUANTILES, "ns";
        /// How long answers waited to be packed into a datagram, in the last full second; 0: no samples.
        recent_answer_wait_ns: Gauge of QUANTILES, "ns";
        /// How long a sync of the journal took, in the last second that had one; 0: none yet.
        recent_journal_sync_ns: Gauge of QUANTILES, "ns";
        /// The median delay of a peer's datagrams in the last full second, by server; 0: no samples.
        recent_delay_ns: Gauge of SERVERS, "ns";
        /// The maximum delay of a peer's datagrams in the last full second, by server; 0: no samples.
        recent_delay_max_ns: Gauge of SERVERS, "ns";
        /// The error number with which this host refuses sends to other servers; 0: it refuses none.
        peer_send_errno: Gauge, "";
        /// The destination of the latest such send to a server, as an IPv6 address and a port.
        peer_send_to: Gauge of ADDRESS, "";
        /// The error number with which this host refuses sends to clients; 0: it refuses none.
        client_send_errno: Gauge, "";
        /// The destination of the latest such send to a client, as an IPv6 address and a port.
        client_send_to: Gauge of ADDRESS, "";
        /// 1 for each server that has left gracefully, and has not rejoined since.
        peer_left: Gauge of SERVERS, "";
        /// The names of the principals with the most requests or bytes in the last interval, 8 bytes per word.
        top_name: Gauge of NAMES, "";
        /// The requests that each of these principals sent to this server, retries included.
        top_requests_per_s: Gauge of BUSIEST, "per_s";
        /// The bytes that each of these principals sent to this server.
        top_bytes_per_s: Gauge of BUSIEST, "per_s";
    }
}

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
        check::<Worker>();
        check::<Io>();
        check::<Order>();
        check::<Ingress>();
        check::<Supervisor>();
        check::<Scrapes>();
    }

    #[test]
    fn states_and_ends_are_numbered_as_they_stand() {
        assert!((0..).zip(State::ALL).all(|(number, state)| state.number() == number));
        assert!((1..).zip(Ended::ALL).all(|(number, ended)| ended.number() == number));
    }
}
