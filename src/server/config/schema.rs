//! Declares every setting once: name, type, default, range, help, and what happens if servers' values differ.
//!
//! The table at the end drives the typed [`Settings`], the parser for the file and `--set`, `config show`, the
//! commented file that `ordain init` writes, the suggestions for unknown keys, and what servers compare in their
//! handshake. The table holds no setting that has no effect.
//!
//! **Why a macro.** Two declarations of one setting would sooner or later diverge.
//! **Invariants** (tested): every default is in its own range, and fits its field.
//! **Not here**: reading files (`config`), how values are written (`value`).

use std::path::PathBuf;

use super::flow_weights::Weights;
use super::read_acl::Allowed;
use super::thread_map::Map;
use super::value::{Field, Kind, Value};
use crate::server::order::queries::{FOLLOWERS_MAX, INQUIRIES};
use crate::types::Span;
use crate::wire::{PAYLOAD_MAX, PAYLOAD_MIN};

/// Whether servers must agree on a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The same in the whole cluster, or servers refuse each other.
    Shared,
    /// The order depends on it, so the whole cluster has one value in force: the one that all servers offer.
    Agreed,
    /// Each server uses its own value and announces it, because servers of the oldest supported version compare it.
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

choice! {
    /// A set of defaults for the sizes of tables, rings and buffers.
    Profile {
        /// For a dedicated host.
        Standard = "standard",
        /// For a small or shared machine: a fifth of the records, about 100 MB in all.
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
        /// All servers wait until it is heard again.
        Off = "off",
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
    /// Which peers a late frame is resent to.
    Redundancy {
        /// The peers that have not acknowledged it in time.
        Missing = "missing",
        /// Everybody.
        Always = "always",
        /// Nobody.
        Off = "off",
    }
}

choice! {
    /// The quantile of recent delays that D covers.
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
    /// From where Prometheus may read figures.
    Listen {
        /// From this host alone.
        Loopback = "loopback",
        /// From wherever the server's own address can be reached.
        Host = "host",
    }
}

choice! {
    /// Whether to use the network device's receive time stamps.
    Hardware {
        /// Use them if they are enabled on the device and agree with the kernel's.
        Auto = "auto",
        /// Use only the kernel's time stamps.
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

settings! {
    /// Authentication and file locations.
    cluster(""): Cluster {
        /// `keyed`: every datagram is authenticated. `none`: anybody who reaches a port can order and forge; only for
        /// isolated networks.
        auth: Auth = "keyed", Shared, Kind::Choice(Auth::WORDS);
        /// The cluster key: 32 bytes, mode 600, the same on every host (`ordain keygen`).
        key: PathBuf = "cluster.key", Local, Kind::Path;
        /// Directory for a server's state that survives a restart; `{id}` stands for its id.
        state_dir: PathBuf = "state-{id}", Local, Kind::Path;
        /// The absolute path of the device that shows when this virtual machine was restored from a snapshot. A host need not
        /// have it; `/dev/null` switches it off.
        vm_clock: PathBuf = "/dev/vmclock0", Local, Kind::Path;
    }
    /// Datagrams between servers and clients.
    wire("wire."): Wire {
        /// Largest datagram without IP and UDP headers; what the path carries unfragmented (MTU less 28, IPv6 less 48).
        payload: usize = "1472", Told, Kind::Bytes { min: PAYLOAD_MIN as u64, max: PAYLOAD_MAX as u64 };
    }
    /// How frames and headers are sent.
    broadcast("broadcast."): Broadcast {
        /// How long a missing frame may still be on its way before it is asked for.
        omega: Span = "100us", Local, Kind::Duration { min: 1_000, max: SECOND };
        /// The interval between relays by servers of neighbouring rank.
        slot: Span = "50us", Local, Kind::Duration { min: 0, max: SECOND };
        /// The maximum random delay added to a relay.
        jitter_max: Span = "50us", Local, Kind::Duration { min: 0, max: SECOND };
        /// Which peers get a late frame again: `missing`: those that have not acknowledged it; `always`: all; `off`:
        /// none, and nothing is relayed either. The last two are for comparison; on a lossless loopback, `off` measures
        /// the same as `missing`.
        redundancy: Redundancy = "missing", Local, Kind::Choice(Redundancy::WORDS);
        /// How long to wait for a peer's acknowledgement before resending a frame; `none`: as long as that peer's
        /// recent acknowledgements took, plus `ack_delay`. On a lossless network, `8ms` saves 8 % of the median latency
        /// and 5 % of CPU time, but adds up to 16 ms to the pause after a crash.
        eta: Option<Span> = "none", Told, Kind::DurationOrNone { min: 100_000, max: SECOND };
        /// How often an idle server sends its header.
        beat: Span = "10ms", Local, Kind::Duration { min: 100_000, max: SECOND };
        /// How long an acknowledgement may wait, under load, for a frame to ride on.
        ack_delay: Span = "20us", Local, Kind::Duration { min: 0, max: 10_000_000 };
        /// Maximum clock lead: the wait for D starts at an entry's time stamp, but at most this long after it arrived.
        max_ahead: Span = "2ms", Local, Kind::Duration { min: 1_000, max: SECOND };
    }
    /// What happens when a server falls silent.
    insurance("insurance."): Insurance {
        /// `quorum`: a majority agrees to go on without it. `deadline`: the same, but meanwhile clients get provisional
        /// answers at the time stamp + D, which are soon confirmed or corrected. `off`: all wait until it is heard
        /// again; for comparison.
        mode: Mode = "quorum", Local, Kind::Choice(Mode::WORDS);
        /// A fixed time to wait for a silent server, for comparison; `none`: derived from recent delays.
        fixed_d: Option<Span> = "none", Local, Kind::DurationOrNone { min: 250_000, max: 10 * SECOND };
        /// In `deadline` mode: maximum number of a server's provisional answers not yet confirmed or corrected.
        provisional_max: usize = "1024", Local, Kind::Count { min: 1, max: PROVISIONAL_MAX, unit: "answers" };
        /// How long a client using this file (`load`, `order`) waits for confirmation before it asks another server.
        confirm_wait: Span = "1s", Local, Kind::Duration { min: 1_000_000, max: 60 * SECOND };
    }
    /// How long the servers wait for a silent one.
    bound("bound."): Bound {
        /// Minimum wait for a silent server, however short recent delays were.
        floor: Span = "250us", Local, Kind::Duration { min: 10_000, max: 10 * SECOND };
        /// Maximum wait before the others go on without a silent server, or four round trips if that is more; also used
        /// until delays are measured.
        ceil: Span = "100ms", Local, Kind::Duration { min: 250_000, max: 10 * SECOND };
        /// The share of recent delays that the wait covers. If lower, healthy servers are suspected more often.
        quantile: Quantile = "99.99%", Local, Kind::Choice(Quantile::WORDS);
        /// A delay counts as recent for at least this long, and at most twice as long.
        window: Span = "30s", Local, Kind::Duration { min: SECOND, max: 600 * SECOND };
    }
    /// What happens when one server is far slower than a majority.
    slow("slow."): Slow {
        /// A server is set aside if it mostly responds in more than twice a majority's time plus this. It still votes,
        /// and its clients move to the others. `none`: all wait for the slowest.
        margin: Option<Span> = "1ms", Local, Kind::DurationOrNone { min: 100_000, max: SECOND };
        /// If a server cannot keep up with the load: `vote`: all slow down for it, so a crash of another stays brief.
        /// `speed`: it falls behind, and after a crash of another the order waits until it has caught up.
        keep: Keep = "vote", Local, Kind::Choice(Keep::WORDS);
    }
    /// How changes of configuration follow one another.
    epoch("epoch."): Changes {
        /// Minimum time from the last change until a restarted server is admitted: each change briefly delays the
        /// order.
        min_gap: Span = "50ms", Local, Kind::Duration { min: 0, max: 10 * SECOND };
    }
    /// Cluster time: how the servers read each other's clocks.
    clock("clock."): Clock {
        /// Maximum rate error of any server's oscillator, in millionths. All clock error bounds depend on it. Server
        /// crystals stay within 50.
        drift_ppm: usize = "50", Told, Kind::Count { min: 1, max: 1_000, unit: "ppm" };
        /// How often each server reads each other's clock; more often where `drift_ppm` lets a reading age by more than 12.5 us
        /// in between.
        interval: Span = "100ms", Local, Kind::Duration { min: 5_000_000, max: SECOND };
        /// Past this bound on its error, or two round trips if that is more, a clock is not trusted: time stamps follow
        /// the others', D is doubled.
        trust_limit: Span = "1ms", Local, Kind::Duration { min: 1_000, max: 100_000_000 };
        /// Receive time stamps from the network device: `auto` uses them if they are enabled (`hwstamp_ctl -i DEVICE -r
        /// 1`) and agree with the kernel's; or `off`.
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
        /// How long after the server's start the wall clock is corrected.
        wall_set_at: Option<Span> = "none", Local, Kind::DurationOrNone { min: 0, max: 86_400 * SECOND };
    }
    /// What is kept, all of it allocated at start. Sizes other than `frames` are in force once all servers have them.
    ledger("ledger."): Ledger {
        /// Defaults for sizes, here and below: `standard`, or `laptop` for small and shared machines (about 100 MB a server, besides its program).
        profile: Profile = "standard", Local, Kind::Choice(Profile::WORDS);
        /// Records kept, for retries, histories and queries.
        retain_entries: usize = "1000000" / "200000", Agreed, Kind::Count { min: 1_000, max: 1 << 28, unit: "entries" };
        /// Participants of all kept records together; at this limit, records are discarded early.
        retain_parts: usize = "3000000" / "500000", Agreed, Kind::Count { min: 1_000, max: 1 << 30, unit: "participants" };
        /// Frames kept for servers that lag.
        frames: usize = "64MiB" / "3584KiB", Local, Kind::Bytes { min: MIB, max: 4_096 * MIB };
        /// Sessions of all clients together.
        sessions: usize = "16384" / "4096", Agreed, Kind::Count { min: 1, max: 1 << 20, unit: "sessions" };
        /// Sessions of one principal: only a part of the total, so that none can lock the others out.
        sessions_per_key: usize = "4096" / "1024", Agreed, Kind::Count { min: 1, max: 1 << 20, unit: "sessions" };
        /// How old a session may be when first used, and how long an unused one is safe from eviction.
        session_ttl: Span = "60s", Agreed, Kind::Duration { min: SECOND, max: 86_400 * SECOND };
        /// Distinct participant ids.
        participants: usize = "262144" / "65536", Agreed, Kind::Count { min: 1, max: 1 << 28, unit: "ids" };
        /// How many percent of the participant ids that others have not taken one principal may introduce. `100`: no quota.
        participants_share: usize = "80", Local, Kind::Count { min: 1, max: 100, unit: "percent" };
        /// When ids run short, forget participants that were idle for this long. Their sequences begin at 1 again.
        participant_ttl: Option<Span> = "none", Local, Kind::DurationOrNone { min: SECOND, max: 365 * 86_400 * SECOND };
    }
    /// Interval logs: where requests spend their time on a server, second by second, in `state_dir` (`ordain hist show`).
    hist("hist."): Hist {
        /// Maximum disk space; the oldest logs are deleted first. A busy server writes about 30 MiB a day. `0`: no
        /// logs.
        disk: usize = "256MiB" / "16MiB", Local, Kind::Bytes { min: 0, max: 1 << 40 };
    }
    /// How a server uses its processors and sockets.
    engine("engine."): Engine {
        /// How an idle core waits: `spin`, `hybrid` (spin, then sleep), `park` (sleep), or `auto` (`hybrid` on an
        /// isolated processor or with processors to spare, else `park`).
        waiting: Waiting = "auto", Local, Kind::Choice(Waiting::WORDS);
        /// `|` separates cores, `+` joins the roles of one core, `@` names its processor: `order+ingress`, `order@2 |
        /// ingress@3 | ingress@4`. Several `ingress` share the client port, and each serves some of the clients.
        /// `house`, the log, may be given a processor: `order@2 | ingress@3 | house@0`. `auto`: chosen from the number
        /// of processors and of servers that share them; nothing is pinned.
        map: Option<Map> = "auto", Local, Kind::Map;
        /// Whether several datagrams to one destination pass the network stack as one: `both` ways, `send` only, or `off`.
        offload: Offload = "both", Local, Kind::Choice(Offload::WORDS);
        /// Buffers into which each socket receives.
        receive_buffers: usize = "1024" / "128", Local, Kind::Power { min: 64, max: 32_768, unit: "datagrams" };
        /// Buffers from which each core sends.
        send_buffers: usize = "1024" / "256", Local, Kind::Power { min: 64, max: 32_768, unit: "datagrams" };
        /// Buffer of each socket in the kernel (its limit is net.core.rmem_max and wmem_max).
        socket_buffer: usize = "4MiB", Local, Kind::Bytes { min: 65_536, max: 1_024 * MIB };
        /// Real-time scheduling (SCHED_FIFO); needs CAP_SYS_NICE.
        fifo: bool = "false", Local, Kind::Flag;
        /// Priority under `fifo`. Keep it below that of the kernel's threads for the network interrupts (often 50).
        fifo_priority: usize = "1", Local, Kind::Count { min: 1, max: 99, unit: "(sched(7))" };
    }
    /// Slows a server down, for tests and benchmarks. Refused unless `enabled` is true.
    engine_test("engine.test."): EngineTest {
        /// Enables the slowdown.
        enabled: bool = "false", Local, Kind::Flag;
        /// Extra processor time spent on each ordered entry.
        slow: Span = "0ns", Local, Kind::Duration { min: 0, max: 10_000_000 };
    }
    /// Figures for Prometheus, at `http://ADDRESS:PORT/metrics`.
    metrics("metrics."): Metrics {
        /// The TCP port; 0: none. Several servers on one host use consecutive ports.
        port: usize = "0", Local, Kind::Count { min: 0, max: 65_000, unit: "(port)" };
        /// Who may read them: `loopback`, this host alone; `host`: whoever reaches the server's `host`. They are not encrypted.
        listen: Listen = "loopback", Local, Kind::Choice(Listen::WORDS);
    }
    /// What happens when clients ask for more than the servers can order.
    flow("flow."): Flow {
        /// Whether the excess is refused before it queues, and clients are told how much they may ask. `false` is for comparison.
        enabled: bool = "true", Local, Kind::Flag;
        /// How much older than at light load an entry may be when it is delivered; `none`: half of D, from 500us to 10ms.
        target: Option<Span> = "none", Local, Kind::DurationOrNone { min: 100_000, max: SECOND };
        /// Principals whose share of a full server is larger than the others', like `billing=4, reports=2`; `none`: all alike.
        weights: Weights = "none", Local, Kind::Weights;
    }
    /// Who may read the order, and how much of a server one principal's readers may take.
    read("read."): Read {
        /// `all`: every principal reads everything. Or the participants whose records each may read, like
        /// `audit=all, shard-12=12, billing=7+100..199`; a principal that is not named then reads nothing.
        allowed: Allowed = "all", Local, Kind::Allowed;
        /// Followers of one principal, of the 64 that a server has places for.
        followers_per_key: usize = "32", Local, Kind::Count { min: 1, max: FOLLOWERS_MAX as u64, unit: "followers" };
        /// Queries of one principal, of the 256 that may wait in each client thread.
        queries_per_key: usize = "64", Local, Kind::Count { min: 1, max: INQUIRIES as u64, unit: "queries" };
    }
    /// `ordain load` with this file. Servers ignore it.
    load("load."): Load {
        /// Whether a load names the participant ids that are reserved for tests, from 4200000001 on. With `false` it uses up
        /// sequence numbers of participants 1 to 1000, and a real participant with such an id then waits for them.
        test_ids: bool = "false", Local, Kind::Flag;
    }
    /// Limits beyond which requests are refused.
    limits("limits."): Limits {
        /// Maximum number of requests being ordered; more are refused as `overloaded`.
        requests_in_flight: usize = "65536" / "8192", Local, Kind::Count { min: 64, max: 1 << 22, unit: "requests" };
        /// Slots of each ring between roles.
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
    let last = |key: &str| key.rsplit('.').next().map(str::to_owned);
    let closeness = |candidate: &'k str| {
        let misplaced = last(candidate) == last(key);
        let distance = if misplaced { 1 } else { strsim::levenshtein(candidate, key) };
        (distance, candidate)
    };
    let (least, nearest) = known.into_iter().map(closeness).min_by_key(|(distance, _)| *distance)?;
    (least <= (key.len() / 3).max(2)).then_some(nearest)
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
        let near = |key| nearest(key, SETTINGS.iter().map(|setting| setting.key));
        assert_eq!(near("broadcast.omga"), Some("broadcast.omega"));
        assert_eq!(near("wire.paylod"), Some("wire.payload"));
        assert_eq!(near("omega"), Some("broadcast.omega"));
        assert_eq!(near("xyzzy.plugh.q"), None);
    }
}
