//! What a server's log says about an interval beside its histograms, and the tags of those.
//!
//! ```text
//! #[Activity: 35.000 {"ms":5000,"server":1,"servers":3,"answered":4980,...}]
//! ```
//!
//! The number is the interval's start, as in a row. Fields with the value 0 are left out. Readers skip fields that
//! they do not know, and a comment that they cannot read.
//! **Not here**: measuring (`server::reporting::intervals`), and finding the cause of slowness ([`super::explain`]).

use std::collections::BTreeMap;

use ordain_types::{Span, Timestamp};
use serde::{Deserialize, Serialize};

/// The tag of a sample of the requests, each from its arrival in the kernel until its answer is sent.
pub const TOTAL: &str = "total";
/// The tags of the parts of [`TOTAL`], named as in the breakdown of a load test.
pub const PARTS: [&str; 4] = ["server_queues", "network_between_servers", "disk_sync", "slowest_peer"];
/// The tag of the round trips to clients.
pub const NETWORK_TO_SERVER: &str = "network_to_server";
/// The tag of all requests, each from its timestamp until it is ordered.
pub const ORDER: &str = "order";
/// The tag of the pauses of the server's host. They are not requests.
pub const HOST_PAUSES: &str = "host_pauses";

/// How the comment begins, after its `#`.
pub(super) const COMMENT: &str = "[Activity:";

/// One interval of one server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Activity {
    /// Its beginning by the wall clock.
    #[serde(skip)]
    pub at: Timestamp,
    /// How long it lasted.
    pub ms: u64,
    /// The server's id.
    pub server: u8,
    /// The size of its cluster.
    pub servers: usize,
    /// The requests that clients sent, retries included.
    #[serde(skip_serializing_if = "is_zero")]
    pub requests: u64,
    /// The bytes of all messages that clients sent.
    #[serde(skip_serializing_if = "is_zero")]
    pub bytes: u64,
    /// The requests that were ordered and answered.
    #[serde(skip_serializing_if = "is_zero")]
    pub answered: u64,
    /// How many of those were timed.
    #[serde(skip_serializing_if = "is_zero")]
    pub samples: u64,
    /// The samples' mean time in each of [`PARTS`].
    #[serde(skip_serializing_if = "is_zero")]
    pub parts_us: [u64; PARTS.len()],
    /// The longest time that a request is known to have taken.
    #[serde(skip_serializing_if = "is_zero")]
    pub max_us: u64,
    /// The pauses of the host together.
    #[serde(skip_serializing_if = "is_zero")]
    pub paused_ms: u64,
    /// The longest of them.
    #[serde(skip_serializing_if = "is_zero")]
    pub pause_max_ms: u64,
    /// The mean time of a sync of the journal or, if that is longer, the mean age of what waited for one.
    #[serde(skip_serializing_if = "is_zero")]
    pub sync_us: u64,
    /// The journal has failed.
    #[serde(skip_serializing_if = "is_zero")]
    pub disk_failed: bool,
    /// Datagrams that the kernel dropped at the server's full sockets.
    #[serde(skip_serializing_if = "is_zero")]
    pub kernel_drops: u64,
    /// The refused requests, by reason.
    #[serde(skip_serializing_if = "is_zero")]
    pub refused: BTreeMap<String, u64>,
    /// The participant with the fullest backlog, if requests were refused as `backlogged`.
    #[serde(skip_serializing_if = "is_zero")]
    pub fullest_backlog: String,
    /// What was wrong with the clock.
    #[serde(skip_serializing_if = "is_zero")]
    pub clock: Clock,
    /// The other servers.
    #[serde(skip_serializing_if = "is_zero")]
    pub peers: Vec<Peer>,
    /// The principals that sent the most, and those that fared worst.
    #[serde(skip_serializing_if = "is_zero")]
    pub clients: Vec<Client>,
}

/// What was wrong with a server's clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Clock {
    /// How far the host's wall clock was ahead of the majority's, if by a second or more.
    #[serde(skip_serializing_if = "is_zero")]
    pub ahead_ms: i64,
    /// How often the wall clock was set.
    #[serde(skip_serializing_if = "is_zero")]
    pub steps: u64,
    /// The server did not trust its estimate of cluster time throughout.
    #[serde(skip_serializing_if = "is_zero")]
    pub untrusted: bool,
}

/// Another server, and the link to it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Peer {
    /// Its id.
    pub id: u8,
    /// The median delay of its datagrams.
    #[serde(skip_serializing_if = "is_zero")]
    pub delay_us: u64,
    /// Its share in the mean of the part `slowest_peer`.
    #[serde(skip_serializing_if = "is_zero")]
    pub late_us: u64,
    /// The datagrams that were sent to it.
    #[serde(skip_serializing_if = "is_zero")]
    pub sent: u64,
    /// The datagrams that came from it.
    #[serde(skip_serializing_if = "is_zero")]
    pub got: u64,
    /// The longest time of the interval for which it was not heard, if that was unusually long.
    #[serde(skip_serializing_if = "is_zero")]
    pub silent_ms: u64,
    /// It was excluded as slow.
    #[serde(skip_serializing_if = "is_zero")]
    pub excluded: bool,
}

/// A principal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Client {
    /// Its name, or its id if the server does not know the name.
    pub name: String,
    /// The requests that it sent, retries included.
    #[serde(skip_serializing_if = "is_zero")]
    pub requests: u64,
    /// The bytes of its messages.
    #[serde(skip_serializing_if = "is_zero")]
    pub bytes: u64,
    /// Its requests that were refused.
    #[serde(skip_serializing_if = "is_zero")]
    pub refused: u64,
    /// The round trip to the farthest of its hosts.
    #[serde(skip_serializing_if = "is_zero")]
    pub round_trip_us: u64,
    /// The datagrams that were lost or overtaken, of the host that had the most of those.
    #[serde(skip_serializing_if = "is_zero")]
    pub lost: u64,
    /// The datagrams that came from that host.
    #[serde(skip_serializing_if = "is_zero")]
    pub got: u64,
    /// The address of the host with the loss, or with a long round trip.
    #[serde(skip_serializing_if = "is_zero")]
    pub host: String,
}

fn is_zero<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Activity {
    /// How long the interval lasted.
    #[must_use]
    pub const fn length(&self) -> Span {
        Span::new(self.ms.saturating_mul(1_000_000))
    }

    /// Its end by the wall clock.
    #[must_use]
    pub const fn end(&self) -> Timestamp {
        Timestamp::new(self.at.get().saturating_add(self.length().get()))
    }

    pub(super) const fn middle(&self) -> Timestamp {
        Timestamp::new(self.at.get().midpoint(self.end().get()))
    }

    /// Reads the comment of an interval that begins `at` this time.
    pub(super) fn parse(comment: &str, at: Timestamp) -> Option<Self> {
        let json = comment[comment.find('{')?..].strip_suffix(']')?;
        let activity: Self = serde_json::from_str(json).ok()?;
        (activity.ms > 0).then_some(Self { at, ..activity })
    }
}

/// A tag as people read it, such as `disk sync`.
#[must_use]
pub fn part_name(tag: &str) -> String {
    tag.replace('_', " ")
}
