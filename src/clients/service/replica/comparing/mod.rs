//! Replicas compare their data, a slice at a time (R-COMPARE).
//!
//! Any replica may send a request that names a slice. It refers to the calls that are decided when it is ordered, since
//! no replica can have committed a later call before it reads the request. Each hashes the slice when it has committed
//! just those calls, and reports its hashes. A *round* is one request with its reports, and a *pass* covers all data.
//! **Limit**: a replica remembers [`ROUNDS_MAX`] rounds.
//!
//! | file | job |
//! |---|---|
//! | `mod` | takes part in rounds |
//! | `round` | what a round's hashes say |
//! | `findings` | what the replica does about that |
//! | `schedule` | when the next round is due |
mod findings;
mod round;
mod schedule;

use std::collections::VecDeque;

use ordain_types::{LocalTime, Span, mutate};
use ordain_wire::data::voting::{Compare, Hashes, List, Message};

use self::round::{Own, RangeHashes, Round};
use self::schedule::{Due, Schedule};
use super::ServiceReplica;
use crate::position::DataState;
use crate::slice::{Slice, TableRange};
use crate::stop::Stop;
use crate::store::{Store, StoreError};

const ROUNDS_MAX: usize = 64;
/// A replica skips a round rather than undo calls that have run for longer than this.
const UNDO_MAX: Span = Span::millis(250);
/// A replica that has sent a request begins no batch for this long, unless it reads the request earlier.
const REQUEST_WAIT: Span = Span::millis(50);
/// After this long without a call, the store may choose a slice that takes long.
const QUIET_AFTER: Span = Span::secs(10);

/// The service's other replicas, as the servers have listed them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Voters {
    /// How many there are, whether they are running or not.
    pub count: usize,
    /// One of them has so many unread messages that only votes should be added.
    pub is_any_far_behind: bool,
    /// When they were listed.
    pub listed_at: LocalTime,
}

/// The work whose cost the next step will know.
#[derive(Clone, Copy, Debug)]
enum Work {
    Planning,
    /// The round with this request.
    Hashing(u64),
    Rechecking,
}

#[derive(Debug, Default)]
pub(super) struct Comparing {
    voters: Voters,
    /// When a peer last sent a message.
    heard_at: LocalTime,
    /// Oldest first.
    rounds: VecDeque<Round>,
    /// The number of the last request that it has read, even a void one.
    last_request: u64,
    /// Where this replica's next request begins.
    next: String,
    schedule: Schedule,
    /// Its own request until it is sent, and the time since which it has waited to read it.
    unsent: Option<Vec<u8>>,
    asked_at: Option<LocalTime>,
    planning_cost: Span,
    work: Option<(Work, LocalTime)>,
    /// Counts the slices that were hashed again, so that they take turns.
    rechecks: usize,
    /// A peer's slice did not fit this replica's data, which may have a table that the peer lacks.
    wants_turn: bool,
    /// Whether a round may have a new finding.
    must_judge: bool,
    pub(super) last_call_at: LocalTime,
    has_warned_of_store: bool,
}

impl Comparing {
    fn next_due(&self) -> Option<usize> {
        self.rounds.iter().position(|round| round.own == Own::Due)
    }

    /// The position at which the replica must next be between two batches.
    fn next_position(&self) -> Option<u64> {
        Some(self.rounds[self.next_due()?].position)
    }

    fn round_mut(&mut self, request: u64) -> Option<&mut Round> {
        self.rounds.iter_mut().find(|round| round.request == request)
    }

    pub(super) const fn on_peer_heard(&mut self, now: LocalTime) {
        self.heard_at = now;
        self.schedule.on_peer_heard();
    }

    /// A replica has started, perhaps on another database than before.
    pub(super) fn on_peers_hello(&mut self, now: LocalTime) {
        self.on_peer_heard(now);
        self.schedule.end_rest();
    }

    /// Its request or report has got no place. Neither is sent again, since a later round will do.
    pub(super) const fn on_refused(&mut self) {
        self.asked_at = None;
    }

    /// Notes how long the work of the last step has taken.
    pub(super) fn charge_last_work(&mut self, now: LocalTime) {
        let Some((work, begun_at)) = self.work.take() else { return };
        let cost = now.since(begun_at);
        self.schedule.on_activity(now);
        match work {
            Work::Planning => {
                self.planning_cost = cost;
                self.asked_at = self.asked_at.map(|_| now);
            }
            Work::Rechecking => self.schedule.on_cost(cost),
            Work::Hashing(request) => {
                let Some(round) = self.round_mut(request) else { return };
                round.cost = Span::new(round.cost.get() + cost.get());
                let total = round.cost;
                self.schedule.on_cost(total);
            }
        }
    }

    /// The next message that the comparisons need.
    pub(super) fn take_message(&mut self, replica: &str) -> Option<Vec<u8>> {
        if let Some(request) = self.unsent.take() {
            return Some(request);
        }
        // A report states the cost, which the next step will know.
        let is_ready = |round: &&mut Round| !round.is_reported && round.own != Own::Due;
        let round = self.rounds.iter_mut().find(is_ready).filter(|_| self.work.is_none())?;
        round.is_reported = true;
        let words: Option<Vec<_>> = match &round.own {
            Own::Hashed(hashes, _) => Some(hashes.iter().map(|hash| hash.unwrap_or(0).to_le_bytes()).collect()),
            Own::Due | Own::Skipped => None,
        };
        let report = Hashes { replica, request: round.request, cost_ns: round.cost.get(), hashes: words.as_deref() };
        Some(Message::Hashes(report).to_vec())
    }
}

/// A report has no room for a hash of 0.
fn hash_slice(store: &mut dyn Store, slice: &Slice) -> Result<RangeHashes, StoreError> {
    let hashes = store.hash(&slice.ranges)?;
    if hashes.len() != slice.ranges.len() {
        return Err(
            format!("`Store::hash` has returned {} hashes for {} ranges", hashes.len(), slice.ranges.len()).into()
        );
    }
    Ok(hashes.into_iter().map(|hash| hash.map(|hash| hash.max(1))).collect())
}

impl ServiceReplica {
    /// Takes the last listing of the service's other replicas.
    pub const fn on_voters(&mut self, voters: Voters) {
        self.comparing.voters = voters;
    }

    /// Takes a request, which has this number in the vote sequence.
    pub(super) fn on_compare(&mut self, compare: &Compare<'_>, request: u64, now: LocalTime) {
        let committed = self.committed();
        let position = self.decisions.standing.decided;
        let comparing = &mut self.comparing;
        let is_void = compare.follows < std::mem::replace(&mut comparing.last_request, request);
        // A replica reads old messages again after a start. Nobody waits for its part in those rounds.
        if !self.voting.has_joined {
            return;
        }
        let is_own = compare.replica == self.options.name;
        let planning_cost = if is_own { std::mem::take(&mut comparing.planning_cost) } else { Span::default() };
        comparing.unsent = None;
        comparing.asked_at = None;
        if !is_own {
            comparing.on_peer_heard(now);
        }
        if is_void {
            return;
        }
        if is_own {
            comparing.schedule.on_own_request(position, now);
        }
        comparing.schedule.on_request(compare.to.is_empty(), now);
        if comparing.rounds.len() == ROUNDS_MAX && comparing.rounds.pop_front_if(|old| old.own != Own::Due).is_none() {
            // The replica is far behind, and keeps the rounds that it will reach first.
            return;
        }
        let ranges = compare.ranges.map(|range| TableRange::new(range.table, range.rows)).collect();
        let mut round = Round::new(request, position, compare.from.to_owned(), Slice::new(ranges, compare.to));
        round.cost = planning_cost;
        round.is_own_choice = is_own;
        if position < committed {
            round.own = Own::Skipped;
        }
        comparing.rounds.push_back(round);
    }

    /// Takes a replica's report.
    pub(super) fn on_hashes(&mut self, report: &Hashes<'_>, now: LocalTime) {
        let comparing = &mut self.comparing;
        if report.replica == self.options.name || !self.voting.has_joined {
            return;
        }
        comparing.on_peer_heard(now);
        if comparing.rounds.back().is_some_and(|latest| latest.request == report.request) {
            comparing.schedule.on_cost(Span::new(report.cost_ns));
        }
        let Some(round) = comparing.round_mut(report.request) else { return };
        let hash_of = |word: &[u8; 8]| Some(u64::from_le_bytes(*word)).filter(|hash| *hash != 0);
        round.add_report(report.replica, report.hashes.map(|words| words.iter().map(hash_of).collect()));
        comparing.must_judge = true;
    }

    /// Makes the open batch end at the next round's position, or skips that round.
    pub(super) fn end_batch_for_round(&mut self, store: &mut dyn Store) -> Result<(), StoreError> {
        let Some(index) = self.comparing.next_due() else { return Ok(()) };
        let count = self.count_through(self.comparing.rounds[index].position);
        if count < self.batch.tried.len() {
            if self.batch.cost_from(count) > UNDO_MAX || store.why_no_rerun()?.is_some() {
                self.comparing.rounds[index].own = Own::Skipped;
                return self.end_batch_for_round(store);
            }
            let wasted_before = self.batch.wasted;
            self.batch.roll_back(count, store)?;
            self.voting.on_corrected();
            let round = &mut self.comparing.rounds[index];
            round.cost = Span::new(round.cost.get() + self.batch.wasted.get() - wasted_before.get());
        }
        if count == 0 && self.batch.is_store_open {
            self.batch.roll_back(0, store)?;
        }
        if count <= self.batch.end {
            self.batch.cut_at(count);
        }
        Ok(())
    }

    /// The most calls that a batch may have before the next round.
    pub(super) fn calls_before_round(&self) -> usize {
        self.comparing.next_position().map_or(usize::MAX, |position| self.count_through(position))
    }

    /// Between two batches: hashes a slice or chooses the next one, if that is due. Returns whether it has.
    pub(super) fn compare_data(&mut self, now: LocalTime, store: &mut dyn Store) -> Result<bool, Stop> {
        self.act_on_findings(now, store)?;
        let committed = self.committed();
        let comparing = &mut self.comparing;
        if let Some(index) = comparing.next_due() {
            let round = &mut comparing.rounds[index];
            assert!(round.position >= committed, "no batch goes beyond the position of a round");
            if round.position > committed {
                return Ok(false);
            }
            let hashes = hash_slice(store, &round.slice)?;
            comparing.wants_turn = !round.is_own_choice && (comparing.wants_turn || hashes.contains(&None));
            round.own = Own::Hashed(hashes, now);
            comparing.work = Some((Work::Hashing(round.request), now));
            comparing.must_judge = true;
            return Ok(true);
        }
        // A replica that is behind would make its peers undo their calls.
        let may_ask = self.voting.is_idle() && self.decisions.standing.decided == committed;
        mutate!(CompareData => let may_ask = false);
        if !may_ask || comparing.voters.count == 0 || comparing.unsent.is_some() {
            return Ok(false);
        }
        let is_quiet = now.since(comparing.last_call_at) >= QUIET_AFTER;
        // A marked store needs a whole pass, and so cannot let its peers choose where slices begin.
        let wants_turn = comparing.wants_turn || self.position.data != DataState::Sound;
        match comparing.schedule.due(committed, wants_turn, now) {
            Due::Nothing => return Ok(false),
            Due::Request if is_quiet && comparing.voters.is_any_far_behind => return Ok(false),
            Due::Request => self.plan_round(is_quiet, now, store)?,
            Due::Recheck => self.recheck(now, store)?,
        }
        Ok(true)
    }

    /// Whether a batch that began now would probably be undone for this replica's own request.
    pub(super) fn awaits_own_request(&self, now: LocalTime) -> bool {
        self.comparing.asked_at.is_some_and(|asked_at| now.since(asked_at) < REQUEST_WAIT)
    }

    fn plan_round(&mut self, is_quiet: bool, now: LocalTime, store: &mut dyn Store) -> Result<(), StoreError> {
        let comparing = &mut self.comparing;
        comparing.work = Some((Work::Planning, now));
        let Some(slice) = store.next_slice(&comparing.next, is_quiet)? else {
            if !std::mem::replace(&mut comparing.has_warned_of_store, true) {
                let text = "this replica's store cannot hash its data, so only its results are compared with those of \
                    the other replicas. In Rust, implement `Store::next_slice` and `Store::hash`";
                self.warnings.push(text.to_owned());
            }
            return Ok(());
        };
        let ranges = slice.encode_ranges()?;
        let request = Compare {
            replica: &self.options.name,
            follows: comparing.last_request,
            from: &comparing.next,
            to: &slice.next,
            ranges: List::trusted(&ranges),
        };
        comparing.unsent = Some(Message::Compare(request).to_vec());
        comparing.asked_at = Some(now);
        Ok(())
    }

    /// Finds a change that no call has made, without a message.
    fn recheck(&mut self, now: LocalTime, store: &mut dyn Store) -> Result<(), StoreError> {
        let committed = self.committed();
        let comparing = &mut self.comparing;
        comparing.work = Some((Work::Rechecking, now));
        comparing.rechecks += 1;
        // The rounds of the last pass, newest first.
        let mut pass = Vec::new();
        for round in comparing.rounds.iter().rev().take_while(|round| round.position == committed) {
            if let Own::Hashed(hashes, _) = &round.own {
                pass.push((round, hashes));
                if round.from.is_empty() {
                    break;
                }
            }
        }
        let Some((round, hashes)) = pass.get(comparing.rechecks % pass.len().max(1)) else { return Ok(()) };
        comparing.schedule.on_request(true, now);
        if hash_slice(store, &round.slice)? != **hashes {
            comparing.next.clone_from(&round.from);
            comparing.schedule.end_rest();
        }
        Ok(())
    }
}
