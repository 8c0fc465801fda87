//! The paths that releases have shown in the modules that a client has without the feature `server`.
//!
//! The list is frozen, so that a new `pub` item of an inner crate promises nothing. `tests/released` checks it.

/// The types that the client library's methods return. The library itself is at the [crate's root](crate).
pub mod client {
    #[doc(inline)]
    pub use ordain_client::{
        cluster::{RefusedSession, SessionRefusals},
        gate::{Place as GatePlace, Released, Source, backfill::Fetched},
        query::{Record, Subscriber},
        sans_io::{Counters as ProtocolCounters, Early, RefusalDetails as Verdict, ServerView},
        tx_host::Counters,
    };
    #[doc(hidden)]
    pub use ordain_client::{human, seed};
    #[doc(inline)]
    pub use ordain_os::net::SocketError;

    #[doc(hidden)]
    pub mod cluster {
        pub use ordain_client::cluster::{Cluster, RefusedSession, Said, SessionRefusals};
    }

    #[doc(hidden)]
    pub mod fetch {
        pub use ordain_client::fetch::{FetchError, Fetched};
    }

    #[doc(hidden)]
    pub mod gate {
        pub use ordain_client::gate::{
            GateError, Participant, Place, Released, Response, Source, WINDOW_MAX, forwarded,
        };
    }

    #[doc(hidden)]
    #[cfg(feature = "server")]
    pub mod interval_log {
        pub use ordain_workload::compat::interval_log::{ReadError, Row, Writer, read};
    }

    #[doc(hidden)]
    #[cfg(feature = "server")]
    pub mod load {
        pub use ordain_workload::compat::load::{
            Arrival, Files, Generator, HELD_BACK, IN_FLIGHT_MAX, LoadError, Participants, Phase, Plan, Progress,
            Schedule, Skew,
        };
    }

    #[doc(hidden)]
    pub mod machine {
        pub use ordain_client::machine::{
            Ask, Choice, Completion, Config, Counters, Early, End, Event, Handle, Machine, PeerView, Proof,
            RefusalDetails as Verdict, SubmitError,
        };
    }

    #[doc(hidden)]
    #[cfg(feature = "server")]
    pub mod output {
        pub use ordain_workload::compat::output::{Kind, Output, OutputError, REPORT_MARK};
    }

    #[doc(hidden)]
    pub mod query {
        pub use ordain_client::query::{Follower, QueryError, Reader, Record};

        pub mod pages {
            pub use ordain_client::query::pages::{CREDIT_MAX, Record};
        }
    }

    #[doc(hidden)]
    #[cfg(feature = "server")]
    pub mod stall {
        pub use ordain_workload::compat::stall::{Stalls, of_loss};
    }

    #[doc(hidden)]
    #[cfg(feature = "server")]
    pub mod stats {
        pub use ordain_workload::compat::stats::{
            Datagrams, HELD_BACK, LATENCY_NS_MAX, Lag, Latency, LongestGap, Numbers, Recorder, Report, Schema, Service,
            Silent, Times, histogram, human, micros, seconds,
        };
    }

    #[doc(hidden)]
    pub mod stop {
        pub use ordain_client::stop::{END_MAX, Outcome, PATIENCE, stop_all};
    }

    /// The trace: one JSON line for every request, with what was asked and what was answered. `cargo doc -p ordain-
    /// client` shows its format.
    pub mod trace {
        pub use ordain_client::trace::{Earlier, Line, Outcome, Part, Writer};
        #[cfg(feature = "server")]
        pub use ordain_client::trace::{ReadError, Reader, Reason, parse_hex, read};
    }

    #[doc(hidden)]
    pub mod tx_host {
        pub use ordain_client::tx_host::{
            Ask, AsyncClient, Choice, Client, Counters, Done, Early, Handle, IN_FLIGHT_MAX, OpenError, Options,
            OrderError, Place, PlacePart, Proof, Provisional, SubmitError,
        };
    }

    #[doc(hidden)]
    #[cfg(feature = "server")]
    pub mod verify {
        pub use ordain_workload::compat::verify::{
            Contradiction, INSTANCES_MAX, Kind, Options, Report, SHOWN_MAX, Trace, check,
        };
    }
}

#[doc(hidden)]
pub mod engine {
    #[cfg(feature = "server")]
    pub mod backend {
        pub use ordain_engine::backend::{Backend, Counters, Io, Received, SendRefused, SocketId};
    }

    pub mod clock {
        pub use ordain_os::clock::{monotonic, oscillator, realtime, wall};
    }

    #[cfg(feature = "server")]
    pub mod cores {
        pub use ordain_engine::cores::{
            AUTO_SPIN, Core, CoreConfig, CoreError, CoreReport, CoreStats, Now, ROUNDS_MAX, Role, Running, Turn,
            Waiting, Worker,
        };
    }

    #[cfg(feature = "server")]
    pub mod device {
        pub use ordain_engine::device::{DeviceClock, clock_of};
    }

    #[cfg(feature = "server")]
    pub mod doze {}

    #[cfg(feature = "server")]
    pub mod generation {
        pub use ordain_engine::generation::Generation;
    }

    #[cfg(feature = "server")]
    pub mod link {
        pub use ordain_engine::link::{Outlet, link, local_link};
    }

    pub mod names {
        pub use ordain_os::names::{Found, Names, resolve};
    }

    #[cfg(target_os = "linux")]
    pub mod net {
        pub use ordain_os::net::{Coalesce, Drops, Granted, Shortage, Socket, SocketError, SocketOptions};
    }

    #[cfg(feature = "server")]
    pub mod pages {
        pub use ordain_engine::pages::{Advised, LEAST, advise, use_one_heap as gather};
    }

    #[cfg(feature = "server")]
    pub mod place {
        pub use ordain_engine::place::{
            Placed, cpus, lower_priority as give_way, pin_and_prioritize as place, shorten_slice,
        };
    }

    pub mod poll {
        pub use ordain_os::poll::{any_readable, has_gone, readable};
        // Not released, but the bindings need it.
        pub use ordain_os::poll::interruptible;
    }

    #[cfg(feature = "server")]
    pub mod ring {
        pub use ordain_engine::ring::{Consumer, Full, Producer, ring};
    }

    #[cfg(feature = "server")]
    pub mod stamped {
        pub use ordain_engine::stamped::{PAYLOAD_MAX, Stamped};
    }

    #[cfg(feature = "server")]
    pub mod stop {
        pub use ordain_engine::stop::Stop;
    }

    #[cfg(feature = "server")]
    pub mod sync {}

    #[cfg(feature = "server")]
    pub mod uring {
        pub use ordain_engine::uring::{
            BUFFERS_MAX, Features, MERGING_BUFFERS_MAX, PAYLOAD_MAX, SOCKETS_MAX, TaskWork, Uring, UringConfig,
            UringError,
        };

        pub mod probe {
            pub use ordain_engine::uring::probe::has_rx_timestamps as stamps_come;
        }
    }

    #[cfg(feature = "server")]
    pub mod wake {
        pub use ordain_engine::wake::{Bell, Waker};
    }
}

#[doc(hidden)]
pub mod keys {
    #[cfg(feature = "server")]
    pub use ordain_keys::create_cluster;
    pub use ordain_keys::{FILE_BYTES_MAX, Forwarding, Identity, KeyError, LOCAL, generate, read_cluster};

    #[cfg(feature = "server")]
    pub mod accepted {
        pub use ordain_keys::accepted::{ClientKeys, PeerKeys};
    }

    #[cfg(feature = "aes-tag")]
    pub mod aes_tag {
        pub use ordain_keys::aes_tag::{AesKey, TagChoice, is_accelerated};
    }

    pub mod keyring {
        pub use ordain_keys::keyring::{KeyId, KeySlot, Keyring, REVOKED_MAX, StepError};
    }

    pub mod regular {
        #[cfg(feature = "server")]
        pub use ordain_keys::regular::create;
    }
}
