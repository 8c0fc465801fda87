//! Finds the times at which servers were down, from the gaps in their logs.
//!
//! **Why only gaps that end in a start.** Any other gap may be a file that was not given. A start proves that the
//! process had ended, even if no other server was left to notice.
//! **Limits.** A server that is killed loses its last interval, so a downtime may begin that much too early.

use std::collections::BTreeMap;
use std::ops::Range;

use ordain_types::{Span, Timestamp};

use crate::activity::Activity;
use crate::events::Change;

/// Servers cut their intervals a little off the second, so a shorter overlap with a period is an accident.
const OVERLAP_MIN: Span = Span::secs(1);
/// A server that was silent for less was running.
const SILENCE_MIN_MS: u64 = 1_000;

type Logs<'a> = BTreeMap<u8, Vec<&'a Activity>>;

/// The times at which a server, or a whole cluster, was down, in their order.
#[derive(Clone, Debug, Default)]
pub(super) struct Downtimes(Vec<Range<Timestamp>>);

impl Downtimes {
    /// Those of one server. `events` are in the order of time.
    pub(super) fn of(id: u8, logs: &Logs<'_>, events: &[(Timestamp, String)]) -> Self {
        let own = logs.get(&id).map_or(&[][..], Vec::as_slice);
        let started = Change::Started.of(id);
        let mut gaps: Vec<Range<Timestamp>> = Vec::new();
        for (start, _) in events.iter().filter(|(_, text)| *text == started) {
            let next = own.partition_point(|activity| activity.middle() < *start);
            let Some(last) = own[..next].last() else { continue };
            // A server that ends before its first interval starts several times in one gap.
            gaps.pop_if(|gap| gap.start == last.end());
            gaps.push(last.end()..own.get(next).map_or(*start, |next| next.at.min(*start)));
        }
        for gap in &mut gaps {
            gap.start = last_heard(id, logs, gap).unwrap_or(gap.start);
        }
        gaps.retain(|gap| !gap.is_empty());
        Self(gaps)
    }

    /// The times that lie in both.
    pub(super) fn shared_with(self, other: &Self) -> Self {
        let shared = self.0.iter().flat_map(|own| other.touching(own).map(|theirs| common(own, theirs)));
        Self(shared.filter(|time| !time.is_empty()).collect())
    }

    fn touching(&self, time: &Range<Timestamp>) -> impl Iterator<Item = &Range<Timestamp>> {
        let first = self.0.partition_point(|down| down.end < time.start);
        self.0[first..].iter().take_while(|down| down.start < time.end)
    }

    /// The one that takes most of a period.
    pub(super) fn during(&self, time: &Range<Timestamp>) -> Option<Range<Timestamp>> {
        let least = OVERLAP_MIN.min(length(time));
        let overlap = |down: &Range<Timestamp>| length(&common(down, time));
        let relevant = self.touching(time).filter(|down| overlap(down) >= least || time.contains(&down.end));
        relevant.max_by_key(|down| overlap(down)).cloned()
    }

    /// When the last one ended.
    pub(super) fn end(&self) -> Option<Timestamp> {
        self.0.last().map(|down| down.end)
    }
}

pub(super) fn common(one: &Range<Timestamp>, other: &Range<Timestamp>) -> Range<Timestamp> {
    one.start.max(other.start)..one.end.min(other.end)
}

pub(super) fn length(time: &Range<Timestamp>) -> Span {
    time.end.since(time.start)
}

/// The end of the last interval in `time` throughout which another server heard server `id`.
pub(super) fn last_heard(id: u8, logs: &Logs<'_>, time: &Range<Timestamp>) -> Option<Timestamp> {
    let has_heard = |activity: &Activity| {
        activity.peers.iter().any(|peer| peer.id == id && peer.got > 0 && peer.silent_ms < SILENCE_MIN_MS)
    };
    let last_of = |log: &Vec<&Activity>| {
        let ended = &log[..log.partition_point(|activity| activity.end() <= time.end)];
        let mut within = ended.iter().rev().take_while(|activity| activity.end() > time.start);
        within.find(|activity| has_heard(activity)).map(|activity| activity.end())
    };
    logs.values().filter_map(last_of).max()
}
