//! What a replica knows of the shards whose votes it awaits (R-UNAVAILABLE), and how it explains a wait.
//!
//! It *probes* such a shard by asking for its result. The servers say if no replica listens, and a replica says what
//! it is waiting for itself.
//! **Limits**: it watches [`WATCHED_MAX`] shards.
use std::collections::BTreeMap;

use ordain_session::shared::decline;
use ordain_session::shared::ticket::Ticket;
use ordain_types::duration::exact;
use ordain_types::{LocalTime, NodeId, OrderNo, Span};

use super::ServiceReplica;

/// How long a shard is awaited before it is probed.
const PROBE_AFTER: Span = Span::millis(200);
/// A shard counts as absent after this long without a listener. A restart of a server is over sooner.
const ABSENT_AFTER: Span = Span::secs(1);
const WATCHED_MAX: usize = 256;
/// A wait for other shards is logged after this long, and then again at this interval.
const LOG_AFTER: Span = Span::secs(10);
const LOG_EVERY: Span = Span::secs(60);

/// What a probe has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Presence {
    /// No replica of the shard listens.
    Absent,
    /// One does, and has said why it has no result yet.
    Waiting(String),
    /// One has given an outcome.
    Answering,
}

#[derive(Debug)]
struct Watched {
    /// A call that names the shard.
    ticket: Ticket,
    unattended_since: Option<LocalTime>,
    /// It has had no listener for [`ABSENT_AFTER`], and for `vote_timeout`.
    is_absent: bool,
    is_unavailable: bool,
    says: Option<String>,
}

#[derive(Debug, Default)]
pub(super) struct Shards {
    watched: BTreeMap<NodeId, Watched>,
    /// The position of the first undecided call, and since when the service's vote on it has waited.
    head: Option<(u64, LocalTime)>,
    wait_logged_at: Option<LocalTime>,
}

impl ServiceReplica {
    /// The first undecided call's index, if the service's vote on it is waiting for other shards.
    fn waiting_head(&self) -> Option<usize> {
        let index = self.decided_count();
        (self.decisions.standing.pending > 0 && index < self.calls.len()).then_some(index)
    }

    fn awaited_shards(&self) -> Vec<NodeId> {
        let Some(index) = self.waiting_head() else { return Vec::new() };
        let mask = self.decisions.standing.awaited;
        let named = self.calls[index].participants().enumerate();
        named.filter(|(place, id)| mask & 1 << place != 0 && *id != self.options.service).map(|(_, id)| id).collect()
    }

    /// Begins to watch the shards that have been awaited for a while.
    pub(super) fn watch_shards(&mut self, now: LocalTime) {
        let Some(index) = self.waiting_head() else {
            self.shards.head = None;
            return;
        };
        let position = self.position_of(index);
        let since = self.shards.head.filter(|(head, _)| *head == position).map_or(now, |(_, since)| since);
        self.shards.head = Some((position, since));
        if now.since(since) < PROBE_AFTER {
            return;
        }
        for shard in self.awaited_shards() {
            let is_absent = self.shards.watched.get(&shard).is_some_and(|watched| watched.is_absent);
            let awaited = &mut self.calls.timing_mut(index).awaited;
            if is_absent || awaited.is_none() {
                *awaited = Some(shard);
            }
            if !self.shards.watched.contains_key(&shard) && self.shards.watched.len() < WATCHED_MAX {
                let ticket = self.calls[index].transaction().ticket();
                let watched =
                    Watched { ticket, unattended_since: None, is_absent: false, is_unavailable: false, says: None };
                self.shards.watched.insert(shard, watched);
            }
        }
        self.log_long_wait(index, now.since(since), now);
    }

    fn log_long_wait(&mut self, index: usize, waited: Span, now: LocalTime) {
        if waited < LOG_AFTER || self.shards.wait_logged_at.is_some_and(|at| now.since(at) < LOG_EVERY) {
            return;
        }
        let Some(shard) = self.calls.timing_mut(index).awaited else { return };
        self.shards.wait_logged_at = Some(now);
        let order = self.calls[index].order;
        let seconds = waited.get() / Span::secs(1).get();
        let why = self.why_waiting(order);
        self.warnings.push(format!("transaction {order} has waited {seconds} s for participant {shard}: {why}"));
    }

    /// The shards that are to be probed, again and again, each with a call about which to ask it.
    pub fn probes(&self) -> impl Iterator<Item = (NodeId, &Ticket)> {
        self.shards.watched.iter().map(|(shard, watched)| (*shard, &watched.ticket))
    }

    /// Takes the result of a probe.
    pub fn on_probe(&mut self, shard: NodeId, presence: Presence, now: LocalTime) {
        let is_awaited = self.awaited_shards().contains(&shard);
        let Some(watched) = self.shards.watched.get_mut(&shard) else { return };
        let before = (watched.is_absent, watched.is_unavailable);
        let since = (presence == Presence::Absent).then(|| watched.unattended_since.unwrap_or(now));
        let has_lasted = |span| since.is_some_and(|since| now.since(since) >= span);
        watched.unattended_since = since;
        watched.is_absent = has_lasted(ABSENT_AFTER);
        watched.is_unavailable = self.options.vote_timeout.is_some_and(has_lasted);
        if watched.is_unavailable && !before.1 {
            self.warnings.push(format!(
                "no replica of service {shard} is listening, so calls that name it fail as `unavailable` until one is"
            ));
        }
        if (watched.is_absent, watched.is_unavailable) > before {
            // Calls that are waiting for the shard may be abandoned now.
            self.must_check = true;
            self.parked_at = None;
        }
        match presence {
            Presence::Absent => watched.says = None,
            Presence::Waiting(text) if is_awaited => watched.says = Some(text),
            Presence::Waiting(_) | Presence::Answering => drop(self.shards.watched.remove(&shard)),
        }
        self.review_doubt();
    }

    fn watched_shards_of(&self, index: usize) -> impl Iterator<Item = (NodeId, &Watched)> {
        let names = move |shard: NodeId| self.others(index).any(|id| id == shard);
        self.shards.watched.iter().map(|(shard, watched)| (*shard, watched)).filter(move |(shard, _)| names(*shard))
    }

    pub(super) fn names_absent_shard(&self, index: usize) -> bool {
        self.watched_shards_of(index).any(|(_, watched)| watched.is_absent)
    }

    /// The reason with which a call fails because of `vote_timeout`.
    pub(super) fn why_unavailable(&self, index: usize) -> Option<String> {
        let timeout = self.options.vote_timeout?;
        let (shard, _) = self.watched_shards_of(index).find(|(_, watched)| watched.is_unavailable)?;
        Some(decline::unavailable(shard, &format!("no replica of it has listened for {}", exact(timeout))))
    }

    /// Tells a caller why the call with this order number has no result yet.
    #[must_use]
    pub fn why_waiting(&self, order: OrderNo) -> String {
        let service = self.options.service;
        let Some(head) = self.calls.get(self.decided_count()).map(|call| call.order).filter(|head| *head <= order)
        else {
            return format!("service {service} is catching up, and has applied transaction {}", self.position.compared);
        };
        let on_call = if head == order { String::new() } else { format!(" on the earlier transaction {head}") };
        if self.doubts.is_open() {
            return format!(
                "the function of service {service} has failed{on_call}, and its other replicas are awaited"
            );
        }
        if self.lacks_room_for_votes() {
            return format!("service {service} is out of space for votes{on_call}; see `ordain participant list`");
        }
        let awaited = self.awaited_shards();
        let watched = |shard: &NodeId| self.shards.watched.get(shard);
        if let Some(shard) = awaited.iter().find(|shard| watched(shard).is_some_and(|it| it.unattended_since.is_some()))
        {
            return format!(
                "service {service} is waiting for the vote of service {shard}{on_call}, and no replica of service \
                 {shard} is listening. Start one, or set `vote_timeout` so that calls to a dead shard fail"
            );
        }
        match awaited.iter().find_map(|shard| Some((shard, watched(shard)?.says.as_ref()?))) {
            Some((shard, says)) => format!("service {service} is waiting for the vote of service {shard}: {says}"),
            None => match awaited.first() {
                Some(shard) => format!("service {service} is waiting for the vote of service {shard}{on_call}"),
                None if !self.voting.has_joined => format!("a replica of service {service} is starting"),
                None if self.voting.is_refused() => format!("the servers do not take the votes of service {service}"),
                None => format!("service {service} is working{on_call}, with {} calls in its queue", self.calls.len()),
            },
        }
    }
}
