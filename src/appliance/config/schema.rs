//! Declares every setting once: name, type, default, range, help, and what happens if servers' values differ.
//!
//! The table at the end drives `docs/reference/settings.md`, the typed [`Settings`], the parser for the file and
//! `--set`, `config show`, the commented file that `ordain init` writes, the suggestions for unknown keys, and what
//! servers compare in their handshake. The table holds no setting that has no effect. Those that exist only for
//! tests and benchmarks are accepted like any other, but are never offered to users.
//!
//! **Why a macro.** Two declarations of one setting would sooner or later diverge.
//! **Invariants** (tested): every default is in its own range, and fits its field.
//! **Not here**: reading files (`config`), how values are written (`value`).

use std::ops::RangeInclusive;
use std::path::PathBuf;

use ordain_protocol::ledger::DataLimits;
use ordain_types::{DATA_MAX, LONG_DATA_MAX, Span};
use ordain_wire::encryption::Encryption;
use ordain_wire::{PAYLOAD_MAX, PAYLOAD_MIN};

use crate::acl::Allowed;
use crate::flow_weights::Weights;
use crate::thread_map::Map;
use crate::value::{Field, Kind, Value};

/// Maximum number of subscribers at a time.
pub const SUBSCRIBERS_MAX: usize = 2_048;
/// Maximum number of queued queries and subscribers' requests from each ingress.
pub const QUERY_SLOTS: usize = 2_048;

/// Whether servers must agree on a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The same in the whole cluster, or servers refuse each other.
    Shared,
    /// The order depends on it, so a new value takes effect only once all servers are configured with it.
    Agreed,
    /// Each server uses its own value and announces it. The values must match while the cluster first forms.
    Told,
    /// Each host has its own value.
    Local,
}

/// One setting.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// Section and name: `section.name`, or `name` where there is no section.
    pub key: &'static str,
    /// The section; empty for the settings before all sections.
    pub section: &'static str,
    /// The name in its section.
    pub name: &'static str,
    /// The allowed values.
    pub kind: Kind,
    /// The default, as written in the file.
    pub default: &'static str,
    /// The default in the `laptop` profile, if it differs.
    pub laptop: Option<&'static str>,
    /// What happens if servers have different values.
    pub scope: Scope,
    /// The help text: one or more lines, each with a leading space.
    pub help: &'static [&'static str],
}

/// The settings and sections that exist only for tests and benchmarks.
const FOR_TESTS: [&str; 5] = ["broadcast.redundancy", "insurance.fixed_d", "clock.test", "engine.test", "flow.enabled"];

impl Setting {
    /// Whether it exists only for tests and benchmarks. The manual and the suggestions for unknown keys omit such a
    /// setting, and so does `config show` unless it is set.
    #[must_use]
    pub fn is_for_tests(&self) -> bool {
        FOR_TESTS.contains(&self.key) || FOR_TESTS.contains(&self.section)
    }
}

/// The settings that users are told about.
pub(crate) fn documented() -> impl Iterator<Item = &'static Setting> {
    SETTINGS.iter().filter(|setting| !setting.is_for_tests())
}

/// Declares an enum for a setting whose value is one of a list of words.
macro_rules! choice {
    ($(#[doc = $help:literal])+ $name:ident { $($(#[doc = $what:literal])+ $variant:ident = $word:literal,)+ }) => {
        $(#[doc = $help])+
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name {
            $($(#[doc = $what])+ $variant,)+
        }

        impl $name {
            /// The words, as written in the file.
            pub const WORDS: &[&str] = &[$($word),+];
        }

        impl Field for $name {
            fn from_value(value: &Value) -> Option<Self> {
                match value {
                    $(Value::Word(word) if word == $word => Some(Self::$variant),)+
                    _ => None,
                }
            }
        }
    };
}

choice! {
    /// How datagrams are authenticated.
    Auth {
        /// Every datagram carries a MAC by a key derived from the cluster key.
        Keyed = "keyed",
        /// Not at all: anybody who reaches a port can order, and can forge the order.
        None = "none",
    }
}

impl Field for Encryption {
    fn from_value(value: &Value) -> Option<Self> {
        let Value::Word(word) = value else { return None };
        [Self::Off, Self::On, Self::Required].into_iter().find(|choice| word == Self::WORDS[*choice as usize])
    }
}

choice! {
    /// A set of defaults for the sizes of tables, rings and buffers.
    Profile {
        /// For a dedicated host.
        Standard = "standard",
        /// For a small or shared machine: a fifth of the records, about 120 MB in all.
        Laptop = "laptop",
    }
}

choice! {
    /// What happens when a server falls silent.
    Mode {
        /// A majority agrees to go on without it.
        Quorum = "quorum",
        /// Like `Quorum`, but clients get provisional answers meanwhile, and corrections if those were wrong.
        Deadline = "deadline",
        /// All servers wait until it is heard again. Only for tests and benchmarks.
        Off = "off",
    }
}

choice! {
    /// The addresses at which a server listens for servers and clients.
    OwnAddresses {
        /// Those of its `host`.
        Host = "host",
        /// All that its machine has.
        All = "all",
    }
}

choice! {
    /// Who decides that servers with empty state directories begin an order.
    Bootstrap {
        /// They do, unless one finds a trace of an earlier order.
        Auto = "auto",
        /// The operator, by `ordain new-instance`.
        Manual = "manual",
    }
}

choice! {
    /// What is kept when a server cannot keep up with the others.
    Keep {
        /// Its vote: flow control waits for it.
        Vote = "vote",
        /// The speed of the others: it falls behind.
        Speed = "speed",
    }
}

choice! {
    /// Which peers an unacknowledged frame is retransmitted to.
    Redundancy {
        /// The peers that have not acknowledged it in time.
        Missing = "missing",
        /// Everybody.
        Always = "always",
        /// Nobody. On a lossless loopback, that measures the same as `Missing`.
        Off = "off",
    }
}

choice! {
    /// The quantile of recent delays that the failure timeout covers.
    Quantile {
        /// One in a hundred takes longer.
        P99 = "99%",
        /// One in a thousand.
        P999 = "99.9%",
        /// One in ten thousand.
        P9999 = "99.99%",
    }
}

choice! {
    /// How an idle worker thread waits.
    Waiting {
        /// Chosen from the number of available processors.
        Auto = "auto",
        /// Never sleeps: least latency, a whole processor.
        Spin = "spin",
        /// Spins for a while, then sleeps.
        Hybrid = "hybrid",
        /// Sleeps at once.
        Park = "park",
    }
}

choice! {
    /// How datagrams travel between the network device and a worker.
    NetworkPath {
        /// io_uring where it is possible, or else plain sockets.
        Auto = "auto",
        /// Through the kernel's network stack.
        IoUring = "io_uring",
        /// Past it.
        AfXdp = "af_xdp",
        /// Through the stack, with ordinary system calls.
        Plain = "plain",
    }
}

choice! {
    /// Whether several datagrams to one destination pass the network stack as one.
    Offload {
        /// When sending (UDP GSO) and when receiving (GRO).
        Both = "both",
        /// When sent only: receive buffers of one datagram each instead of 64 KiB.
        Send = "send",
        /// Never: for a device or a path that mishandles it.
        Off = "off",
    }
}

choice! {
    /// From where Prometheus may read the metrics.
    Listen {
        /// From this host alone.
        Loopback = "loopback",
        /// From wherever the server's own address can be reached.
        Host = "host",
    }
}

choice! {
    /// Whether to use the network device's receive timestamps.
    Hardware {
        /// Use them if they are enabled on the device and agree with the kernel's.
        Auto = "auto",
        /// Use only the kernel's timestamps.
        Off = "off",
    }
}

/// Declares the sections; see the table.
macro_rules! settings {
    ($($(#[doc = $section_help:literal])+ $section:ident($prefix:literal): $type:ident {
        $($(#[doc = $help:literal])+ $field:ident: $field_type:ty = $default:literal $(/ $laptop:literal)?, $scope:ident, $kind:expr;)+
    })+) => {
        $(
            $(#[doc = $section_help])+
            #[derive(Clone, Debug, PartialEq, Eq)]
            pub struct $type {
                $($(#[doc = $help])+ pub $field: $field_type,)+
            }
        )+

        /// All settings, typed and checked.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct Settings {
            $($(#[doc = $section_help])+ pub $section: $type,)+
        }

        /// The table of all settings, section by section.
        pub const SETTINGS: &[Setting] = &[$($(
            Setting {
                key: concat!($prefix, stringify!($field)),
                section: section_of($prefix),
                name: stringify!($field),
                kind: $kind,
                default: $default,
                laptop: laptop!($($laptop)?),
                scope: Scope::$scope,
                help: &[$($help),+],
            },
        )+)+];

        /// The sections and what they are about; the first has no name.
        pub const SECTIONS: &[(&str, &[&str])] = &[$((section_of($prefix), &[$($section_help),+])),+];

        impl Settings {
            /// Builds the settings from one validated value for each row of [`SETTINGS`], in table order.
            ///
            /// # Panics
            /// If a row's kind and type do not fit: a defect of the table, which a test would find.
            #[must_use]
            pub fn from_values<'v>(values: impl IntoIterator<Item = &'v Value>) -> Self {
                let mut values = values.into_iter();
                Self {
                    $($section: $type {
                        $($field: values.next().and_then(Field::from_value).expect(concat!($prefix, stringify!($field), ": its kind fills its field")),)+
                    },)+
                }
            }
        }
    };
}

macro_rules! laptop {
    () => {
        None
    };
    ($value:literal) => {
        Some($value)
    };
}

/// Turns `wire.` into `wire`. An empty prefix stays empty.
const fn section_of(prefix: &'static str) -> &'static str {
    match prefix.as_bytes() {
        [] => prefix,
        [.., _] => prefix.split_at(prefix.len() - 1).0,
    }
}

const SECOND: u64 = 1_000_000_000;
/// Each provisional answer scans all open ones, so the cost is quadratic. This many delay a turn by some milliseconds.
const PROVISIONAL_MAX: u64 = 4_096;
const MIB: u64 = 1 << 20;

const fn bytes(range: RangeInclusive<usize>) -> Kind {
    Kind::Bytes { min: *range.start() as u64, max: *range.end() as u64 }
}

settings! {
    /// Authentication and file locations.
    cluster(""): Cluster {
        /// With `keyed`, every datagram is authenticated. With `none`, anybody who reaches a port can send and forge
        /// transactions, so use it only on isolated networks.
        auth: Auth = "keyed", Shared, Kind::Choice(Auth::WORDS);
        /// `on` encrypts traffic with all servers and clients that support encryption. `required` also refuses those
        /// that do not. In a running cluster, restart every server with `on` before you restart any with `required`.
        encryption: Encryption = "off", Local, Kind::Choice(Encryption::WORDS);
        /// The file that contains the 32-byte cluster key, as written by `ordain keygen`. It must have mode 600, and be
        /// the same on every host.
        key: PathBuf = "cluster.key", Local, Kind::Path;
        /// The directory in which a server keeps its state across restarts. `{id}` stands for the server's id.
        state_dir: PathBuf = "state-{id}", Local, Kind::Path;
        /// With `manual`, a server whose `state_dir` is empty starts a new order only after `ordain new-instance`, so
        /// unmounted disks cannot restart the numbering. `auto` needs no such step.
        bootstrap: Bootstrap = "auto", Local, Kind::Choice(Bootstrap::WORDS);
        /// Where a server listens. `host`: on the addresses of its `host`. `all`: on all addresses of its machine.
        /// Choose `all` if `host` is a public address that the network translates (NAT), as clouds do.
        listen: OwnAddresses = "host", Local, Kind::Choice(OwnAddresses::WORDS);
        /// How long a server keeps running after SIGTERM if the other servers would not have a majority without it. Its
        /// service manager must wait 90 s longer than that.
        stay: Span = "30s", Local, Kind::Duration { min: 30 * SECOND, max: 86_400 * SECOND };
        /// The absolute path of the device that reveals whether this virtual machine was restored from a snapshot. The
        /// device does not have to exist. `/dev/null` disables the check.
        vm_clock: PathBuf = "/dev/vmclock0", Local, Kind::Path;
    }
    /// Datagrams between servers and clients.
    wire("wire."): Wire {
        /// Maximum UDP payload: the path MTU minus 28 bytes, or minus 48 for IPv6.
        payload: usize = "1472", Told, Kind::Bytes { min: PAYLOAD_MIN as u64, max: PAYLOAD_MAX as u64 };
    }
    /// Heartbeats, acknowledgements and retransmission between servers.
    broadcast("broadcast."): Broadcast {
        /// The reordering window: how long a server waits for a missing frame before it requests it.
        omega: Span = "100us", Local, Kind::Duration { min: 1_000, max: SECOND };
        /// The interval at which peers take turns to relay an unacknowledged frame.
        slot: Span = "50us", Local, Kind::Duration { min: 0, max: SECOND };
        /// The maximum random delay added to a relay.
        jitter_max: Span = "50us", Local, Kind::Duration { min: 0, max: SECOND };
        /// Which peers an unacknowledged frame is retransmitted to. `missing`: those that have not acknowledged it. For
        /// comparisons, `always` sends it to all, and `off` neither retransmits nor relays it.
        redundancy: Redundancy = "missing", Local, Kind::Choice(Redundancy::WORDS);
        /// The retransmission timeout. With `none`, it is the time that the peer's recent acknowledgements took, plus
        /// `ack_delay`. On a lossless network, `8ms` saves a little latency and CPU time, but adds up to 16 ms to the
        /// pause after a crash.
        eta: Option<Span> = "none", Told, Kind::DurationOrNone { min: 100_000, max: SECOND };
        /// The heartbeat interval of an idle server.
        beat: Span = "10ms", Local, Kind::Duration { min: 100_000, max: SECOND };
        /// How long an acknowledgement may be delayed under load, so that it can be piggybacked on a frame.
        ack_delay: Span = "20us", Local, Kind::Duration { min: 0, max: 10_000_000 };
        /// The failure timeout is measured from an entry's timestamp. If the sender's clock is ahead, the timeout
        /// starts at most this long after the entry arrived.
        max_ahead: Span = "2ms", Local, Kind::Duration { min: 1_000, max: SECOND };
    }
    /// Failure handling: what happens when a server falls silent.
    insurance("insurance."): Insurance {
        /// `quorum`: a majority agrees to continue without the silent server. `deadline`: the same, but after the
        /// failure timeout clients get provisional answers, which are soon confirmed or corrected.
        mode: Mode = "quorum", Local, Kind::ChoiceWithHidden { words: Mode::WORDS, hidden: "off" };
        /// A fixed failure timeout (D), for comparisons. With `none`, the timeout is derived from recent delays.
        fixed_d: Option<Span> = "none", Local, Kind::DurationOrNone { min: 250_000, max: 10 * SECOND };
        /// Maximum number of a server's provisional answers that are not yet confirmed or corrected.
        provisional_max: usize = "1024", Local, Kind::Count { min: 1, max: PROVISIONAL_MAX, unit: "answers" };
        /// How long a client using this file (`load`, `order`) waits for confirmation before it asks another server.
        confirm_wait: Span = "1s", Local, Kind::Duration { min: 1_000_000, max: 60 * SECOND };
    }
    /// The failure timeout (D): how long the servers wait for a silent one.
    bound("bound."): Bound {
        /// The minimum failure timeout, however short recent delays were.
        floor: Span = "250us", Local, Kind::Duration { min: 10_000, max: 10 * SECOND };
        /// The maximum failure timeout, or four round trips if that is more. It also applies until delays are measured.
        ceil: Span = "100ms", Local, Kind::Duration { min: 250_000, max: 10 * SECOND };
        /// The quantile of recent delays that the timeout covers. With a lower quantile, healthy servers are suspected
        /// more often.
        quantile: Quantile = "99.99%", Local, Kind::Choice(Quantile::WORDS);
        /// A delay counts as recent for at least this long, and at most twice as long.
        window: Span = "30s", Local, Kind::Duration { min: SECOND, max: 600 * SECOND };
    }
    /// What happens when one server is far slower than a majority.
    slow("slow."): Slow {
        /// A server is excluded as slow if most of its replies take more than twice as long as a majority's, plus this
        /// margin. It still votes, but its clients move to the other servers. With `none`, all servers wait for the
        /// slowest.
        margin: Option<Span> = "1ms", Local, Kind::DurationOrNone { min: 100_000, max: SECOND };
        /// What to preserve if a server cannot keep up with the load. With `vote`, the whole cluster slows down for
        /// that server, so failover stays fast. With `speed`, the slow server falls behind, and if another server
        /// crashes, ordering pauses until the slow one has caught up.
        keep: Keep = "vote", Local, Kind::Choice(Keep::WORDS);
    }
    /// Epoch changes.
    epoch("epoch."): Changes {
        /// Minimum time from the last epoch change until a restarted server becomes a member. Each change briefly
        /// delays the order.
        min_gap: Span = "50ms", Local, Kind::Duration { min: 0, max: 10 * SECOND };
    }
    /// Cluster time: how the servers synchronise their clocks.
    clock("clock."): Clock {
        /// Maximum rate error of any server's oscillator, in millionths. All clock error bounds depend on it. Server
        /// hardware stays within 50.
        drift_ppm: usize = "50", Told, Kind::Count { min: 1, max: 1_000, unit: "ppm" };
        /// How often each server samples the others' clocks. It does so more often if, at `drift_ppm`, two clocks could
        /// drift apart by more than 12.5 us in between.
        interval: Span = "100ms", Local, Kind::Duration { min: 5_000_000, max: SECOND };
        /// A clock whose error bound exceeds this, or two round trips if that is more, is not trusted. Its timestamps
        /// then follow the other servers', and the failure timeout is doubled.
        trust_limit: Span = "1ms", Local, Kind::Duration { min: 1_000, max: 100_000_000 };
        /// If all servers start within ten minutes of a boot, they wait up to this long for the hosts' wall clocks to
        /// be synchronised. With 0, this host's clock is trusted at once.
        sync_wait: Span = "30s" / "0ns", Local, Kind::Duration { min: 0, max: 3_600 * SECOND };
        /// Hardware receive timestamps. `auto` uses them if they are enabled on the device
        /// (`hwstamp_ctl -i DEVICE -r 1`) and agree with the kernel's. `off` uses only the kernel's.
        hardware: Hardware = "auto", Local, Kind::Choice(Hardware::WORDS);
    }
    /// Injected faults of this host's clocks, for tests. Refused unless `enabled` is true.
    clock_test("clock.test."): ClockTest {
        /// Enables the faults below.
        enabled: bool = "false", Local, Kind::Flag;
        /// How far the oscillator is ahead.
        offset: i64 = "0ns", Local, Kind::Shift { most: 86_400 * SECOND };
        /// How much too fast the oscillator runs, in millionths.
        drift_ppm: i64 = "0", Local, Kind::Signed { most: 1_000, unit: "ppm" };
        /// How long after the server's start the oscillator jumps, once.
        jump_at: Option<Span> = "none", Local, Kind::DurationOrNone { min: 0, max: 86_400 * SECOND };
        /// The size of the jump at `jump_at`.
        jump: i64 = "0ns", Local, Kind::Shift { most: 86_400 * SECOND };
        /// How far the system's wall clock is ahead.
        wall_offset: i64 = "0ns", Local, Kind::Shift { most: 366 * 86_400 * SECOND };
        /// How long after the server's start the wall clock is corrected. Until then it counts as not synchronised, as
        /// after a boot, and `clock.sync_wait` has its standard default in every profile.
        wall_set_at: Option<Span> = "none", Local, Kind::DurationOrNone { min: 0, max: 86_400 * SECOND };
    }
    /// Retention and table sizes. All of this memory is allocated at start.
    ledger("ledger."): Ledger {
        /// Selects the defaults for sizes, in this section and others: `standard`, or `laptop` for small and shared
        /// machines (about 120 MB a server, besides the program).
        profile: Profile = "standard", Local, Kind::Choice(Profile::WORDS);
        /// How many records are retained for retries, histories and queries.
        retain_entries: usize = "1000000" / "200000", Agreed, Kind::Count { min: 1_000, max: 1 << 28, unit: "entries" };
        /// The maximum total number of participants in all retained records. At this limit, records are discarded
        /// early.
        retain_parts: usize = "3000000" / "500000", Agreed, Kind::Count { min: 1_000, max: 1 << 30, unit: "participants" };
        /// The maximum total payload of all retained records. At this limit, records are discarded early. The smallest
        /// value among the servers applies. However, the limit drops below the amount in use only if all running
        /// servers have a lower value. With an archive, the standard profile's default is 16MiB. A value below 2MiB
        /// is treated as 2MiB.
        retain_data: usize = "64MiB" / "8MiB", Local, bytes(DataLimits::RETAIN_DATA);
        /// Memory for the transactions that registered participants have not acknowledged. Their quotas must fit into
        /// it. The smallest value among the servers applies, but never less than the sum of the quotas. If
        /// `write.data_max` is above 1024, the laptop profile's default is 12MiB.
        backlog: usize = "64MiB" / "8MiB", Local, bytes(DataLimits::BACKLOG);
        /// Memory for the frames that are kept for lagging servers. If it is too small for `write.data_max`, a server
        /// allocates as much as that needs.
        frames: usize = "64MiB" / "3MiB", Local, Kind::Bytes { min: MIB, max: 4_096 * MIB };
        /// Maximum number of sessions of all clients together.
        sessions: usize = "16384" / "4096", Agreed, Kind::Count { min: 1, max: 1 << 20, unit: "sessions" };
        /// Maximum number of sessions of one principal. Keep it below `sessions`, so that no principal can lock the
        /// others out.
        sessions_per_key: usize = "4096" / "1024", Agreed, Kind::Count { min: 1, max: 1 << 20, unit: "sessions" };
        /// The maximum age of a session at its first use, and how long an idle session is protected from eviction.
        session_ttl: Span = "60s", Agreed, Kind::Duration { min: SECOND, max: 86_400 * SECOND };
        /// Maximum number of distinct participant ids.
        participants: usize = "262144" / "65536", Agreed, Kind::Count { min: 1, max: 1 << 28, unit: "ids" };
        /// A principal's quota of participant ids, as a percentage of the ids that other principals have not taken.
        /// `100` means no quota.
        participants_share: usize = "80", Local, Kind::Count { min: 1, max: 100, unit: "percent" };
        /// When ids run short, forget participants that were idle for this long. Their sequence numbers restart from 1.
        participant_ttl: Option<Span> = "none", Local, Kind::DurationOrNone { min: SECOND, max: 365 * 86_400 * SECOND };
    }
    /// The journal, which lets the order survive a power cut of all servers.
    journal("journal."): Journal {
        /// Whether a server syncs transactions to its disk before it votes on them. If a majority does, the order
        /// survives a power cut of all servers. With `false`, a server writes its state only at a clean stop.
        on: bool = "true", Local, Kind::Flag;
        /// The directory of a server's journal, or of the state that it writes at a clean stop. `{id}` stands for the
        /// server's id, and a leading `{state_dir}` for that setting. To change it, stop the server and move the
        /// directory.
        dir: PathBuf = "{state_dir}/journal", Local, Kind::Path;
        /// How many bytes a server writes to its journal between two checkpoints. If checkpoints are large, this
        /// interval can grow to four times their size. A larger value needs more disk space, and makes a restart
        /// slower.
        size: u64 = "256MiB" / "16MiB", Local, Kind::Bytes { min: MIB, max: 1 << 40 };
        /// After a restart of most servers, how long a bare majority waits for one more server before it trusts its
        /// journals. That server could reveal that a journal was restored from a backup. `never`: no time limit.
        patience: Option<Span> = "30s", Local, Kind::DurationOrNever { min: 0, max: 86_400 * SECOND };
    }
    /// The archive keeps recent transactions on disk, for readers, late retries and restores.
    archive("archive."): Archive {
        /// The disk space for a server's archive: at least 1MiB, or `0` for no archive. The oldest transactions are
        /// deleted first, unless a cursor needs them. If another server's archive is lost, this one can grow to twice
        /// the size.
        size: u64 = "0", Local, Kind::Bytes { min: 0, max: 1 << 44 };
        /// Transactions older than this are deleted, unless a cursor needs them. With `none`, only `size` limits the
        /// archive.
        age: Option<Span> = "7d", Local, Kind::DurationOrNone { min: SECOND, max: 36_500 * 86_400 * SECOND };
        /// The directory of a server's archive. `{id}` stands for the server's id, and a leading `{state_dir}` for that
        /// setting.
        dir: PathBuf = "{state_dir}/archive", Local, Kind::Path;
    }
    /// Latency logs in `state_dir`: where requests spent their time, in intervals of 5 s (`ordain hist show`).
    hist("hist."): Hist {
        /// Maximum disk space; the oldest logs are deleted first. A busy server writes at most 26 MiB a day. `0`
        /// disables the logs.
        disk: usize = "256MiB" / "16MiB", Local, Kind::Bytes { min: 0, max: 1 << 40 };
    }
    /// How a server uses its processors and sockets.
    engine("engine."): Engine {
        /// How an idle worker thread waits: `spin`, `hybrid` (spin, then sleep), `park` (sleep), or `auto` (`hybrid` on
        /// an isolated processor or with processors to spare, else `park`).
        waiting: Waiting = "auto", Local, Kind::Choice(Waiting::WORDS);
        /// Assigns roles to threads. `|` separates threads, `+` joins the roles of one thread, and `@` pins it to a
        /// processor. Several `ingress` threads divide the clients among them. `house` is the supervisor thread, which
        /// writes the log. `egress` adds a thread that encrypts and sends to the other servers while `order` is busy.
        /// `auto` chooses by the number of processors and of servers that share them, and pins nothing.
        map: Option<Map> = "auto", Local, Kind::Map;
        /// The network I/O method. `io_uring` and the slower `plain` use the kernel's network stack. `af_xdp` bypasses
        /// it, and with it the host's firewall. If the chosen path is unavailable, the server does not start. `auto`
        /// tries `io_uring`, and falls back to `plain` with a warning.
        path: NetworkPath = "auto", Local, Kind::Choice(NetworkPath::WORDS);
        /// UDP segmentation offload: `both` (GSO and GRO), `send` (GSO only), or `off`.
        offload: Offload = "both", Local, Kind::Choice(Offload::WORDS);
        /// The number of receive buffers of each socket.
        receive_buffers: usize = "1024" / "128", Local, Kind::Power { min: 64, max: 32_768, unit: "datagrams" };
        /// The number of send buffers of each worker thread.
        send_buffers: usize = "1024" / "256", Local, Kind::Power { min: 64, max: 32_768, unit: "datagrams" };
        /// The kernel's buffer size for each socket. It is capped by net.core.rmem_max and net.core.wmem_max.
        socket_buffer: usize = "4MiB", Local, Kind::Bytes { min: 65_536, max: 1_024 * MIB };
        /// Real-time scheduling (SCHED_FIFO); needs CAP_SYS_NICE.
        fifo: bool = "false", Local, Kind::Flag;
        /// The real-time priority if `fifo` is on. Keep it below that of the kernel's network interrupt threads (often
        /// 50).
        fifo_priority: usize = "1", Local, Kind::Count { min: 1, max: 99, unit: "(sched(7))" };
    }
    /// Slows a server down, for tests and benchmarks. Refused unless `enabled` is true.
    engine_test("engine.test."): EngineTest {
        /// Enables the slowdown.
        enabled: bool = "false", Local, Kind::Flag;
        /// Extra processor time spent on each ordered entry.
        slow: Span = "0ns", Local, Kind::Duration { min: 0, max: 10_000_000 };
    }
    /// Metrics for Prometheus, at `http://ADDRESS:PORT/metrics`, and the probes `/live` and `/ready`.
    metrics("metrics."): Metrics {
        /// The TCP port; `0` disables it. Several servers on one host use consecutive ports.
        port: usize = "0", Local, Kind::Count { min: 0, max: 65_000, unit: "(port)" };
        /// Who may read the metrics, which are not encrypted. `loopback`: only this host. `host`: whoever reaches the
        /// server's `host`.
        listen: Listen = "loopback", Local, Kind::Choice(Listen::WORDS);
    }
    /// Flow control: what happens when clients send more requests than the servers can order.
    flow("flow."): Flow {
        /// Whether servers give clients credit, and refuse excess requests before they queue. Use `false` only for
        /// comparisons.
        enabled: bool = "true", Local, Kind::Flag;
        /// The target lag: how much later than at light load an entry may be delivered. With `none`, it is half the
        /// failure timeout, but between 500us and 10ms.
        target: Option<Span> = "none", Local, Kind::DurationOrNone { min: 100_000, max: SECOND };
        /// The principals' relative shares under overload. A principal that is not named has weight 1.
        weights: Weights = "none", Local, Kind::Weights;
    }
    /// Who may read the order, and how much of a server's capacity one principal's readers may use.
    read("read."): Read {
        /// The participants whose transactions each principal may read. If you give a list, principals that are not on
        /// it cannot read anything. Readers can also acknowledge and remove backlogs, unless `act.allowed` is set.
        allowed: Allowed = "all", Local, Kind::Allowed;
        /// Maximum number of subscribers of one principal, out of the 2,048 that a server accepts.
        followers_per_key: usize = "1024", Local, Kind::Count { min: 1, max: SUBSCRIBERS_MAX as u64, unit: "subscribers" };
        /// Maximum number of queued queries of one principal, out of the 2,048 that each ingress can queue.
        queries_per_key: usize = "64", Local, Kind::Count { min: 1, max: QUERY_SLOTS as u64, unit: "queries" };
    }
    /// Who may order transactions for which participants.
    write("write."): Write {
        /// The participants that each principal may send transactions to. If you give a list, principals that are not
        /// on it cannot send anything.
        allowed: Allowed = "all", Local, Kind::Allowed;
        /// The maximum size of a transaction's payload. A reader in C stops at a payload of more than 1024 bytes, unless
        /// it has set `ORDAIN_LONG_DATA`. The votes of services, and the decisions on them, may be longer than this
        /// limit.
        data_max: usize = "1KiB", Local, bytes(DATA_MAX..=LONG_DATA_MAX);
    }
    /// Who may act for which participants.
    act("act."): Act {
        /// The participants for which each principal may acknowledge transactions and report outcomes. With `inherit`,
        /// readers may acknowledge, and only holders of the cluster key may report outcomes. To add an entry to those
        /// defaults, write `inherit, shard-12=12`.
        allowed: Option<Allowed> = "inherit", Local, Kind::AllowedOrInherit;
    }
    /// Who may administer which participants.
    admin("admin."): Admin {
        /// The participants that each principal may register, set a quota for, and remove with their backlogs.
        /// `inherit` means the same as `act.allowed`.
        allowed: Option<Allowed> = "inherit", Local, Kind::AllowedOrInherit;
    }
    /// Settings for `ordain load`. Servers ignore this section.
    load("load."): Load {
        /// Whether the load uses the participant ids that are reserved for tests, from 4200000001 on. With `false`, it
        /// sends to participants 1 to 1,000, and a real participant with one of these ids gets the test's transactions.
        test_ids: bool = "true", Local, Kind::Flag;
    }
    /// Limits beyond which requests are refused.
    limits("limits."): Limits {
        /// Maximum number of requests in flight at one server; more are refused as `overloaded`.
        requests_in_flight: usize = "65536" / "8192", Local, Kind::Count { min: 64, max: 1 << 22, unit: "requests" };
        /// The number of slots in each queue between a server's roles (see `engine.map`).
        ring_depth: usize = "4096" / "1024", Local, Kind::Power { min: 64, max: 1 << 20, unit: "slots" };
    }
}

/// The row of a key.
#[must_use]
pub fn find(key: &str) -> Option<(usize, &'static Setting)> {
    SETTINGS.iter().enumerate().find(|(_, setting)| setting.key == key)
}

/// The known key or section most similar to `key`, if one is close enough.
#[must_use]
pub fn nearest<'k>(key: &str, known: impl IntoIterator<Item = &'k str>) -> Option<&'k str> {
    // No known key is half as long as this, and comparing takes time in proportion to the length.
    const LEN_MAX: usize = 100;
    if key.len() > LEN_MAX {
        return None;
    }
    let name = |key: &str| key.rsplit('.').next().map(str::to_owned);
    let section = |key: &str| key.rsplit_once('.').map(|(section, _)| section.to_owned());
    let switch = key.strip_suffix(".enabled").map(|section| format!("{section}.on"));
    let distance = |candidate: &str| {
        // The right name in the wrong section, or `enabled` for `on`, counts like one typing error.
        let is_renamed = name(candidate) == name(key) || switch.as_deref() == Some(candidate);
        if is_renamed { 1 } else { strsim::levenshtein(candidate, key) }
    };
    // Among equally near keys, one of the same section wins.
    let nearest =
        known.into_iter().min_by_key(|candidate| (distance(candidate), section(candidate) != section(key)))?;
    let distance_max = (key.len() / 3).max(2);
    (distance(nearest) <= distance_max).then_some(nearest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn defaults(pick: impl Fn(&Setting) -> &'static str) -> Vec<Value> {
        let read = |setting: &Setting| setting.kind.parse(pick(setting)).ok_or(setting.key);
        SETTINGS.iter().map(read).collect::<Result<_, _>>().unwrap()
    }

    #[test]
    fn defaults_are_in_range_and_fill_their_fields() {
        let standard = Settings::from_values(&defaults(|setting| setting.default));
        assert_eq!((standard.wire.payload, standard.ledger.retain_entries), (1472, 1_000_000));
        assert_eq!((standard.broadcast.omega, standard.broadcast.beat), (Span::micros(100), Span::millis(10)));
        assert_eq!(
            (standard.engine.map.clone(), standard.engine.fifo, standard.cluster.auth),
            (None, false, Auth::Keyed)
        );
        let laptop = Settings::from_values(&defaults(|setting| setting.laptop.unwrap_or(setting.default)));
        for (ledger, data) in [(&standard.ledger, DataLimits::DEFAULT), (&laptop.ledger, DataLimits::LAPTOP)] {
            assert_eq!((ledger.retain_data, ledger.backlog), (data.retain_data, data.backlog));
        }
        assert_eq!((laptop.ledger.retain_entries, laptop.limits.ring_depth), (200_000, 1_024));
    }

    #[test]
    fn keys_are_unique_and_defaults_written_as_shown() {
        for setting in SETTINGS {
            assert_eq!(SETTINGS.iter().filter(|other| other.key == setting.key).count(), 1, "{}", setting.key);
            let value = setting.kind.parse(setting.default).unwrap();
            assert_eq!(setting.kind.show(&value), setting.default, "{}", setting.key);
        }
    }

    #[test]
    fn unknown_keys_have_a_nearest_known_one() {
        let near = |key| nearest(key, documented().map(|setting| setting.key));
        assert_eq!(near("broadcast.omga"), Some("broadcast.omega"));
        assert_eq!(near("wire.paylod"), Some("wire.payload"));
        assert_eq!(near("omega"), Some("broadcast.omega"));
        assert_eq!(near("journal.enabled"), Some("journal.on"));
        assert_eq!(near("xyzzy.plugh.q"), None);
    }
}
