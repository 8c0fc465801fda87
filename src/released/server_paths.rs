//! The paths that releases have shown in the modules of the feature `server`.
//!
//! The list is frozen, so that a new `pub` item of an inner crate promises nothing. `tests/released` checks it.

#[doc(hidden)]
pub mod cli {
    pub use ordain_cli::{Error, Status, main};

    pub mod config {
        pub use ordain_cli::config::{Args, run};
    }

    pub mod demo {
        pub use ordain_cli::demo::{Args, run};
    }

    pub mod error {
        pub use ordain_cli::error::{Error, Status};
    }

    pub mod hist {
        pub use ordain_cli::hist::{Args, run};
    }

    pub mod init {
        pub use ordain_cli::init::{Args, run};
    }

    pub mod key {
        pub use ordain_cli::key::{Args, run};
    }

    pub mod keygen {
        pub use ordain_cli::keygen::{Args, run};
    }

    pub mod load {
        pub use ordain_cli::load::results::LoadResult as Outcome;
        pub use ordain_cli::load::{Args, one, run};
        pub use ordain_cli::signals::Interrupt;

        pub mod cpu {
            pub use ordain_cli::load::cpu::Processes;
        }

        pub mod show {
            pub use ordain_cli::load::results::Step;
            pub use ordain_cli::load::show::{Bar, refusals, table, warnings};
        }
    }

    pub mod log {
        pub use ordain_cli::log::{LINES_MAX, Lines};
    }

    pub mod manual {
        pub use ordain_cli::manual::Args;
        pub use ordain_cli::run_manual as run;
    }

    pub mod new_instance {
        pub use ordain_cli::new_instance::{Args, run};
    }

    pub mod order {
        pub use ordain_cli::order::{Args, run};
    }

    pub mod out {
        pub use ordain_cli::out::{Broken, line, note, notes, text};
    }

    pub mod query {
        pub use ordain_cli::query::{Args, run};
    }

    pub mod serve {
        pub use ordain_cli::serve::{Args, run};
        pub use ordain_cli::signals::count_signals;
    }

    pub mod sim {
        pub use ordain_cli::sim::{Args, run};
    }

    pub mod status {
        pub use ordain_cli::status::{Args, run};

        pub mod flow {
            pub use ordain_cli::status::fields::flow::Flow;
        }

        pub mod keys {
            pub use ordain_cli::status::fields::keys::{Keys, OldUser};
        }

        pub mod report {
            pub use ordain_cli::status::report::Report;
            pub use ordain_cli::status::report::parts::{
                BoundReport, BoundReport as Parts, Case2, Clock, Delay, EpochChange, ErrorReport, ErrorReport as Fault,
                Latency, Loop, Moment, Peer, Queue, RecentDelay, STAGES, Setting, Stream,
            };
        }

        pub mod verdict {
            pub use ordain_cli::status::verdict::ClusterHealth as Verdict;
        }
    }

    pub mod stop {
        pub use ordain_cli::stop::{Args, run};
    }

    pub mod target {
        pub use ordain_cli::flags::{Ids, OneServer, Target, confirm_wait, ids, number, rate, span, tx_id, words};
    }

    pub mod top {
        pub use ordain_cli::top::{Args, run};
    }

    pub mod tune {
        pub use ordain_cli::tune::{Args, run};
    }

    pub mod verify {
        pub use ordain_cli::verify::{Args, run, text};
    }
}

#[doc(hidden)]
pub mod clock {
    pub use ordain_clock::{Clock, ClockStatus as Standing, Reason, Role, Settings};

    pub mod beside {
        pub use ordain_clock::beside::{Beside, ForeignClock};
    }

    pub mod hook {
        pub use ordain_clock::hook::Hook;
    }

    pub mod line {
        pub use ordain_clock::line::{Line, SLEW_MAX_PPB};
    }

    pub mod machine {
        pub use ordain_clock::machine::{
            ANSWER_EVERY, Clock, ClockStatus as Standing, Counters, Now, Reason, Role, Settings,
        };
    }

    pub mod plant {
        pub use ordain_clock::plant::{Fault, OmittedTerm, Plant};
    }
}

#[doc(hidden)]
pub mod flow {
    pub use ordain_flow::{Control, Settings, View};

    pub mod shares {
        pub use ordain_flow::shares::{Asker, NAME_MAX, PRINCIPALS, RECENT, Share, Shares};
    }

    pub mod window {
        pub use ordain_flow::window::{INTERVAL, UNIT, Window};
    }
}

#[doc(hidden)]
pub mod hist {
    pub use ordain_hist::{LATENCY_NS_MAX, histogram, sum};

    pub mod compare {
        pub use ordain_hist::compare::{CHANCE_MAX, Conclusion as Verdict, Measure, RUNS_MIN, judge, measures, median};
    }

    pub mod merge {
        pub use ordain_hist::merge::{MergeError, Merged, merge};
    }

    pub mod plot {
        pub use ordain_hist::plot::{MARK, PlotError, svg};
    }

    pub mod read {
        pub use ordain_hist::read::{Item, ReadError, Reader, Row};
    }

    pub mod series {
        pub use ordain_hist::series::{Log, Point, Series};
    }

    pub mod write {
        pub use ordain_hist::write::Writer;
    }
}

#[doc(hidden)]
pub mod protocol {
    pub use ordain_protocol::{
        Epoch, FrameNo, HISTORY_MAX, Incarnation, Instance, LocalTime, Look, NodeId, OrderNo, PARTICIPANTS_MAX,
        ParticipantSeq, Participants, ParticipantsError, ParticipantsIter, Planted, Principal, ROWS_MAX, Reading,
        Refusal, RequestNo, SERVERS_MAX, ServerId, SessionId, Span, StreamId, Timestamp, TxId, WINDOW, prefetch,
    };

    pub mod acks {
        pub use ordain_protocol::acks::Acks;
    }

    pub mod addresses {
        pub use ordain_protocol::addresses::{Addresses, SILENT};
    }

    pub mod bound {
        pub use ordain_protocol::bound::{
            Bound, BoundTerms, Hops, Limits, Missed, PUBLISH_EVERY, Parts, SILENT_AFTER, SketchRefused,
        };

        pub mod histogram {
            pub use ordain_protocol::bound::histogram::{DELAY_MAX, Delays};
        }

        pub mod quantile {
            pub use ordain_protocol::bound::quantile::{
                BEYOND, Missed, POINTS, Points, SAMPLES_MIN, WHOLE, points, sum_point, sum_point_dependent,
            };
        }
    }

    pub mod case2 {
        pub use ordain_protocol::case2::{Came, Case2, Cause, FrameArrival, Miss};
    }

    pub mod config {
        pub use ordain_protocol::config::{Configuration, Row};
    }

    pub mod epoch {
        pub use ordain_protocol::epoch::{CHAIN, Reported, Stays, Waited};

        pub mod choose {
            pub use ordain_protocol::epoch::choose::{RequestedChanges as Wishes, choose, is_idle};
        }
    }

    pub mod fresh {
        pub use ordain_protocol::fresh::{
            Arrival, Freshness, LAPSE, LIVES, Marker, OVERTAKEN_MAX, REPLY_MAX, ReplayCheck as Verdict, Reply,
        };
    }

    pub mod genesis {
        pub use ordain_protocol::genesis::{ASK_EVERY, Genesis, PLEDGE_TTL};
    }

    pub mod hlc {
        pub use ordain_protocol::hlc::{Hlc, Pace};
    }

    pub mod inflight {
        pub use ordain_protocol::inflight::{AnswerState, Inflight, RequestKey, Told, Waiting};
    }

    pub mod ledger {
        pub use ordain_protocol::ledger::{
            CREATED_AHEAD_MAX, Counters, Entry, Filled, Foreseen, HASHES_KEPT, History, Ledger, Limits, LimitsError,
            Lookup, Outcome, Overlay, Overtaken, PAGE_RECORDS_MAX, Part, Participants, ParticipantsError,
            ParticipantsIter, Parts, ROWS_MAX, Record, RecordParts, Snapshot, SnapshotError, Taking,
        };
    }

    pub mod machine {
        pub use ordain_protocol::machine::{
            Answer, Apart, Core, Counters, Differs, Event, Finality as Standing, GaveUp, InForce, Insurance, Now,
            Outbox, Redundancy, Refused, Request, Sender, Settings, Stamps, Step, To, Waited,
        };
    }

    pub mod merge {
        pub use ordain_protocol::merge::Blocked;
    }

    pub mod path {
        pub use ordain_protocol::path::{CHECK, LEAST, MISSES, Path, RAISE, Round, SIZES, TRIES};
    }

    pub mod plant {
        pub use ordain_protocol::plant::{Fault, Plant, RemovedRule};
    }

    pub mod repair {
        pub use ordain_protocol::repair::Ask;
    }

    pub mod store {
        pub use ordain_protocol::store::{FRAME_BYTES_MIN, Held, Store};
    }

    pub mod stream {
        pub use ordain_protocol::stream::{Acceptance, Next, REORDER_MAX, Stream};
    }
}

#[doc(hidden)]
pub mod server {
    pub mod allowed {
        pub use ordain_server::allowed::{Allowed, RANGES_MAX};
    }

    pub mod assembly {
        pub use ordain_server::assembly::{Assembly, Shortage, StartError, start, start_unless};
    }

    pub mod config {
        pub use ordain_server::config::{Config, FILE_BYTES_MAX, Origin, Row, SharedSettings, as_written};
    }

    pub mod counts {
        pub use ordain_server::counts::{Counts, take_over};
    }

    pub mod fault {
        pub use ordain_server::fault::{ConfigFault, FAULTS_MAX, Fault, Faults, Place, ValueSource};
    }

    pub mod figures {
        pub use ordain_server::figures::House;
    }

    pub mod ingress {
        pub use ordain_server::ingress::{
            About, BACKLOG_BYTES, Ingress, IngressSetup, LOOKS_MAX, OPEN_MAX, PROOF_BYTES, Parts, refusals_max,
        };
    }

    pub mod keys {
        pub use ordain_server::keys::{
            FILE_BYTES_MAX, Forwarding, Identity, KeyError, LOCAL, create_cluster, generate, read_cluster,
        };

        pub mod accepted {
            pub use ordain_server::keys::accepted::{ClientKeys, PeerKeys};
        }

        pub mod aes_tag {
            pub use ordain_server::keys::aes_tag::{AesKey, TagChoice, is_accelerated};
        }

        pub mod keyring {
            pub use ordain_server::keys::keyring::{KeyId, KeySlot, Keyring, REVOKED_MAX, StepError};
        }

        pub mod regular {
            pub use ordain_server::keys::regular::create;
        }
    }

    // Never shown, but the released example `postgres` uses it.
    pub mod launch {
        pub use ordain_server::launch::{Ports, serve};
    }

    pub mod local {
        pub use ordain_server::local::{LocalCluster, LocalError};
    }

    pub mod map {
        pub use ordain_server::map::{CPU_MAX, CorePlan, INGRESS_MAX, Map, Part, Place};
    }

    pub mod memory {
        pub use ordain_server::memory::{FILE_BYTES_MAX, Memory, MemoryError, Remembered};
    }

    pub mod offers {
        pub use ordain_server::offers::{differences, tell};
    }

    pub mod order {
        pub use ordain_server::order::{
            ENDS_ORDER, Gate, IngressLink, OUT_MAX, Order, OrderSetup, Parts, TURN_EVERY, Waiter, out_bytes,
        };
    }

    pub mod quantity {
        pub use ordain_server::quantity::{Flaw, Measure, read};
    }

    pub mod readers {
        pub use ordain_server::readers::{
            Desk, FOLLOWERS_MAX, INQUIRIES, PAGES_A_TURN, ReadRules, ReaderLink, SHEETS, SILENCE_MAX,
        };
    }

    pub mod room {
        pub use ordain_server::room::{NoRoom, check};
    }

    pub mod run {
        pub use ordain_server::run::{ALIKE_MAX, DRAIN_MAX, End, LOOK_EVERY, STAY_MAX, follow};
    }

    pub mod scrape {
        pub use ordain_server::scrape::{CONNECTION_MAX, CONNECTIONS_MAX, HEAD_MAX, start};
    }

    pub mod servers {
        pub use ordain_server::servers::{NAMES_PATIENCE, Server, addresses};
    }

    pub mod settings {
        pub use ordain_server::settings::{
            Auth, Bound, Broadcast, Changes, Clock, ClockTest, Cluster, Engine, EngineTest, Flow, Hardware, Hist,
            Insurance, Ledger, Limits, Listen, Metrics, Mode, Offload, Profile, Quantile, Read, Redundancy, SECTIONS,
            SETTINGS, Scope, Setting, Settings, Waiting, Wire, find, nearest,
        };
    }

    pub mod shortage {
        pub use ordain_server::shortage::Shortage;
    }

    pub mod slots {
        pub use ordain_server::slots::{
            Asked, Done, Inquiry, Kept, MESSAGE_MAX, Outgoing, PageSlot, Reading, Reply, RequestSlot, SHEET_MAX,
            SavedInstance, Sheet, Told, Trust, Want,
        };
    }

    pub mod stages {
        pub use ordain_server::stages::Stages;
    }

    pub mod stamps {
        pub use ordain_server::stamps::{Came, Device, ReceiveStamps, Stamps};
    }

    pub mod template {
        pub use ordain_server::template::{BASE_PORT, Entry, PORTS, entries, render};
    }

    pub mod timekeeper {
        pub use ordain_server::timekeeper::{Dial, Parts, Timekeeper, TimekeeperSetup, UNTRUSTED};
    }

    pub mod value {
        pub use ordain_server::value::{Field, Kind, Value, Wrong, literal, quoted};
    }

    pub mod weights {
        pub use ordain_server::weights::{NAMES_MAX, WEIGHT_MAX, Weights, written};
    }

    pub mod whereabouts {
        pub use ordain_server::whereabouts::{
            At, LOOK_UP_EVERY, NEWS, NOWHERE, PeerResolver, Whereabouts, whereabouts,
        };
    }
}

#[doc(hidden)]
pub mod sim {
    pub use ordain_sim::{
        Broken, Campaign, Faults, Mode, Report, SERVERS, STANDS, Schedule, Tally, Violation, playing, recovery_times,
        replay, run, run_all, schedule_seed, servers_of,
    };

    pub mod world {
        pub use ordain_sim::world::{FAULTS_END_NS, LIVENESS_NS, STEPS_MAX, World};
    }
}

#[doc(hidden)]
pub mod stats {
    pub use ordain_stats::{FILE_MAX, HEADER_LEN, LABELS_MAX, LAYOUT_VERSION, MAGIC, PAGE, file_name};

    pub mod cells {
        pub use ordain_stats::cells::{
            BUCKETS, Cell, Counter, Distribution, Gauge, Histogram, Kind, Scalar, VALUE_MAX, bucket, bucket_end,
        };
    }

    pub mod dial {
        pub use ordain_stats::dial::Shown;
    }

    pub mod digest {
        pub use ordain_stats::digest::{Digest, FIGURES, unpack};
    }

    pub mod directory {
        pub use ordain_stats::directory::{BlockEntry, Directory, Front, FrontError, Header, MetricEntry};
    }

    pub mod errors {
        pub use ordain_stats::errors::{
            CHANGES, ErrorLog, Errors, LastWords, Noted, SLOT_WORDS, SLOTS, Slot, TEXT_MAX, Torn,
        };
    }

    pub mod exposition {
        pub use ordain_stats::exposition::{CONTENT_TYPE, page};
    }

    pub mod file {
        pub use ordain_stats::file::{
            BlockSlot, Builder, FileError, Glimpse, Mirror, Owner, Place, Stats, View, is_full,
        };
    }

    pub mod metrics {
        pub use ordain_stats::metrics::{
            BLOCK_ALIGN, Block, CHANGEABLE, Core, CoreFigures, Dial, Ended, House, INGRESS_ELEMENTS, Ingress, Io,
            IoFigures, Metric, NAME_WORDS, OLD_KEY_USERS, Order, QUANTILES, SHARES, State, WorkerFigures,
        };
    }

    pub mod process {
        pub use ordain_stats::process::{Life, Process};
    }

    pub mod rare {
        pub use ordain_stats::rare::Share;
    }

    pub mod read {
        pub use ordain_stats::read::{Live, Read, ReadBlock, ReadError, Share, Snapshot};
    }

    pub mod recent {
        pub use ordain_stats::recent::{Recent, put};
    }
}

#[doc(hidden)]
pub mod tune {
    pub mod device {
        pub use ordain_tune::device::{
            Rings, can_stamp, coalescing, rings, set_coalescing, set_rings, set_stamps, stamps,
        };
    }

    pub mod host {
        pub use ordain_tune::host::{Host, Knob};
    }

    pub mod profile {
        pub use ordain_tune::profile::{Profile, ProfileError, parse_list, show_list};
    }

    pub mod record {
        pub use ordain_tune::record::{Change, PATH, Record, RecordError, Undone};
    }

    pub mod stages {
        pub use ordain_tune::stages::{CheckOutcome as Verdict, Finding, STAGES, look};
    }
}
