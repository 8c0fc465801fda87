//! Compares what replicas hold and callers have heard with a serial execution of the order.
//!
//! **Why not from the votes.** A second tally could share a mistake with the first. So the serial execution takes only
//! one thing from the replicas: whether a call has failed that a fault was allowed to fail.
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ordain_types::{NodeId, OrderNo, TxId};
use ordain_wire::data::votes;

use super::bank::{Account, Outcome, Transfer};
use super::cluster::Ordered;
use super::coverage::Tried;
use super::log::{CallId, FreshRead, Heard, Kept};
use super::plan::{Coupling, Trouble};
use super::replicas::WRONG;
use super::world::World;
use crate::check::{Broken, hold};

/// A call's result at a shard; `None` if it fails.
type Expected = Option<String>;

/// The serial execution.
#[derive(Default)]
struct Serial {
    accounts: BTreeMap<NodeId, Account>,
    results: BTreeMap<(NodeId, CallId), Expected>,
    first_calls: BTreeMap<TxId, CallId>,
    /// The calls that several shards commit together.
    together: BTreeSet<CallId>,
}

/// A wrong result is judged apart.
fn expected_of(outcome: &Outcome) -> Expected {
    outcome.as_ref().ok().map(|result| result.trim_end_matches(WRONG).to_owned())
}

/// The head of a message in a vote sequence, by `docs/reference/vote-format.md`.
struct Message<'a> {
    service: NodeId,
    replica: &'a str,
    kind: char,
    call: Option<OrderNo>,
    /// The calls that it votes on, by their numbers in the service's sequence.
    votes_on: Range<u64>,
}

impl<'a> Message<'a> {
    fn of(ordered: &'a Ordered) -> Option<Self> {
        let service = votes::voter(ordered.participants.iter().copied(), &ordered.data)?;
        let (name_len, rest) = ordered.data[votes::MAGIC.len() + 1..].split_first()?;
        let (name, rest) = rest.split_at(usize::from(*name_len));
        let (kind, body) = rest[6 * 8..].split_first()?;
        let word = |index: usize| body.as_chunks().0.get(index).copied().map(u64::from_le_bytes);
        let call = word(1).map(OrderNo::new);
        let votes_on = match kind {
            b'Y' => word(2)?..word(0)? + 1,
            b'N' | b'V' => word(0)?..word(0)? + 1,
            _ => 0..0,
        };
        Some(Self { service, replica: str::from_utf8(name).ok()?, kind: char::from(*kind), call, votes_on })
    }
}

fn transfer_of(ordered: &Ordered) -> Transfer {
    Transfer::read(ordered.tx, ordered.participants.iter().copied(), &ordered.data)
}

impl World {
    pub(super) fn check(&self) -> Result<(), Broken> {
        let mut serial = Serial::default();
        for ordered in self.cluster.order.iter().filter(|ordered| Message::of(ordered).is_none()) {
            self.execute(&mut serial, (ordered.order, ordered.ts), &transfer_of(ordered));
        }
        self.check_databases(&serial)?;
        self.check_turns()?;
        let log = self.log.borrow();
        for kept in &log.kept {
            self.check_kept(&serial, kept)?;
        }
        for heard in &log.heard {
            self.check_heard(&serial, heard)?;
        }
        for read in &log.fresh_reads {
            self.check_fresh_read(&serial, read)?;
        }
        for (shard, call) in &log.failed_by_veto {
            let is_applied =
                serial.results[&(*shard, *call)].is_some() && serial.first_calls.values().any(|first| first == call);
            hold!(!is_applied, "I52", "the operator was told that call {} has failed", call.0);
        }
        let is_found = log.coverage.has(Tried::StopForName);
        hold!(self.plan.trouble != Trouble::Namesake || is_found, "I53", "two processes run under one name");
        Ok(())
    }

    /// Whether a fault was allowed to fail a call at a shard.
    fn may_be_forced(&self, shard: NodeId, call: CallId) -> bool {
        let log = self.log.borrow();
        let has_healthy_peer = self.plan.replicas > 1 && self.plan.is_calm();
        log.vetoed.contains(&(shard, call)) || (log.raised.contains(&(shard, call)) && !has_healthy_peer)
    }

    fn is_forced(&self, shard: NodeId, call: CallId) -> bool {
        let mut disks =
            self.replicas.iter().filter(|replica| replica.shard == shard).map(|replica| replica.disk.borrow());
        self.may_be_forced(shard, call)
            && disks.any(|disk| disk.rows.iter().any(|row| row.call == call && row.outcome.is_err()))
    }

    fn execute(&self, serial: &mut Serial, call: CallId, transfer: &Transfer) {
        let first = *serial.first_calls.entry(transfer.tx).or_insert(call);
        if first != call {
            self.count(Tried::Repeat);
            let is_forced = transfer.shards.iter().any(|shard| self.is_forced(*shard, call));
            for &shard in &transfer.shards {
                let result = if is_forced { None } else { serial.results[&(shard, first)].clone() };
                serial.results.insert((shard, call), result);
            }
            return;
        }
        let mut successes = BTreeMap::new();
        for &shard in &transfer.shards {
            let mut account = serial.accounts.get(&shard).copied().unwrap_or_default();
            match account.transact(shard, transfer) {
                Err(_) => self.count(Tried::Mistake),
                Ok(_) if self.is_forced(shard, call) => self.count(Tried::ForcedFailure),
                Ok(result) => {
                    successes.insert(shard, (account, result));
                }
            }
        }
        let fails_everywhere = match self.plan.coupling {
            Coupling::Together if transfer.shards.len() > 1 => {
                let has_failed = successes.len() < transfer.shards.len();
                self.count(if has_failed { Tried::FailureTogether } else { Tried::SuccessTogether });
                serial.together.insert(call);
                has_failed
            }
            Coupling::Verdicts if transfer.shards.len() > 1 => {
                self.count(Tried::Verdict);
                !successes.contains_key(&transfer.shards[0])
            }
            _ => false,
        };
        for &shard in &transfer.shards {
            let success = successes.remove(&shard).filter(|_| !fails_everywhere);
            if let Some((account, _)) = success {
                serial.accounts.insert(shard, account);
            }
            serial.results.insert((shard, call), success.map(|(_, result)| result));
        }
    }

    /// I50.
    fn check_databases(&self, serial: &Serial) -> Result<(), Broken> {
        let has_found_wrong_result = self.log.borrow().coverage.has(Tried::StopForResults);
        for peers in self.replicas.chunks(self.plan.replicas) {
            let shard = peers[0].shard;
            for replica in peers {
                let cursor = replica.cursor;
                let tables = replica.disk.borrow();
                let calls = self.cluster.sequence(shard).map(|call| (call.order, call.ts));
                hold!(
                    tables.rows.iter().map(|row| row.call).eq(calls),
                    "I50",
                    "{cursor} has other calls than the order"
                );
                for (row, of_peer) in tables.rows.iter().zip(&peers[0].disk.borrow().rows) {
                    let order = row.call.0;
                    let outcome = &row.outcome;
                    let expected = &serial.results[&(shard, row.call)];
                    hold!(
                        expected_of(outcome) == *expected,
                        "I50",
                        "{cursor} has {outcome:?} for call {order}, not {expected:?}"
                    );
                    let other = &of_peer.outcome;
                    hold!(
                        outcome == other || has_found_wrong_result,
                        "I50",
                        "replicas differ unseen at call {order}: {outcome:?}, {other:?}"
                    );
                }
                let expected = serial.accounts.get(&shard).copied().unwrap_or_default();
                hold!(tables.account == expected, "I50", "{cursor} has {:?}, not {expected:?}", tables.account);
            }
        }
        Ok(())
    }

    /// Whether what was decided at this time may have been lost by a restore, and decided otherwise.
    fn may_be_decided_anew(&self, at: u64) -> bool {
        let log = self.log.borrow();
        let had_faults = !log.raised.is_empty() || !log.vetoed.is_empty();
        had_faults && log.restored_at.is_some_and(|restored_at| at < restored_at)
    }

    /// I54. A vote out of turn does harm only if it also loses a race, which is too rare to wait for.
    fn check_turns(&self) -> Result<(), Broken> {
        let mut voted = BTreeSet::new();
        for Message { service, kind, votes_on, .. } in self.cluster.order.iter().filter_map(Message::of) {
            let is_in_turn = kind == 'V' || (1..votes_on.start).all(|seq| voted.contains(&(service, seq)));
            hold!(is_in_turn, "I54", "shard {service} votes on its call {} before an earlier one", votes_on.start);
            voted.extend(votes_on.map(|seq| (service, seq)));
        }
        Ok(())
    }

    /// I51.
    fn check_kept(&self, serial: &Serial, kept: &Kept) -> Result<(), Broken> {
        let Kept { shard, call: (order, _), .. } = *kept;
        let restored_at = self.log.borrow().restored_at;
        let Some(expected) = serial.results.get(&(shard, kept.call)) else {
            let is_before_restore = restored_at.is_some_and(|restored_at| kept.at < restored_at);
            hold!(is_before_restore, "I51", "shard {shard} applies call {order} after a restore has lost it");
            return Ok(());
        };
        let is_split = expected.is_none() && serial.together.contains(&kept.call) && !self.may_be_decided_anew(kept.at);
        hold!(!is_split, "I51", "shard {shard} has applied call {order}, which must fail at all shards");
        // A restore changes what the first so many transactions are.
        if restored_at.is_some() {
            return Ok(());
        }
        let messages =
            |count| self.cluster.order[..count].iter().filter_map(Message::of).filter(|it| it.service == shard);
        if let Some(Message { kind, .. }) =
            messages(kept.ordered_at_start).find(|it| it.call == Some(order) && it.kind != 'Y')
        {
            let has_yes =
                expected.is_some() && messages(kept.ordered).any(|it| it.kind == 'Y' && it.call >= Some(order));
            hold!(
                has_yes,
                "I51",
                "shard {shard} has applied call {order} without a yes, despite a {kind} from before its start"
            );
        }
        Ok(())
    }

    /// I52.
    fn check_heard(&self, serial: &Serial, heard: &Heard) -> Result<(), Broken> {
        let Heard { shard, call, outcome, .. } = heard;
        hold!(heard.was_durable, "I52", "call {} is answered with {outcome:?} before any sync", call.0);
        // Otherwise a restore has lost the call.
        let Some(expected) = serial.results.get(&(*shard, *call)) else { return Ok(()) };
        let is_raced = outcome.is_ok() && !serial.together.contains(call) && self.follows_lost_race(*shard, *call);
        let is_right = expected_of(outcome) == *expected || is_raced || self.may_be_decided_anew(heard.at);
        hold!(is_right, "I52", "call {} is answered with {outcome:?}, not {expected:?}", call.0);
        Ok(())
    }

    /// Whether a replica has committed this call or an earlier one at once, and its yes was overtaken. It may apply
    /// more before it learns of that.
    fn follows_lost_race(&self, shard: NodeId, call: CallId) -> bool {
        let has_lost_race = |kept: &Kept| kept.shard == shard && kept.call <= call && self.is_forced(shard, kept.call);
        self.log.borrow().kept.iter().any(has_lost_race)
    }

    /// I55. Whatever an earlier call or read has shown was delivered, so this makes reads linearizable.
    fn check_fresh_read(&self, serial: &Serial, read: &FreshRead) -> Result<(), Broken> {
        let shard = read.shard;
        // Of a read before a restore, only the part that was kept can be compared.
        let later_cut = self.log.borrow().cut.filter(|_| !read.is_after_restore);
        let kept_through = later_cut.map_or(u64::MAX, |cut| cut as u64);
        let may_be_decided_anew = later_cut.is_some() && self.may_be_decided_anew(0);
        let mut calls = self.cluster.sequence(shard).map(|call| (call.order, call.ts));
        for row in read.rows.iter().take_while(|row| row.call.0.get() <= kept_through) {
            let order = row.call.0;
            let next = calls.next();
            hold!(next == Some(row.call), "I55", "a fresh read of shard {shard} sees call {order}, which is lost");
            let outcome = &row.outcome;
            let expected = &serial.results[&(shard, row.call)];
            let is_raced = outcome.is_ok() && self.follows_lost_race(shard, row.call);
            let is_right = expected_of(outcome) == *expected || is_raced || may_be_decided_anew;
            hold!(is_right, "I55", "a fresh read sees the outcome {outcome:?} of call {order}, not {expected:?}");
        }
        if let Some((missing, _)) = calls.next() {
            let is_later = missing.get() > kept_through.min(read.ordered as u64);
            hold!(is_later, "I55", "a read of shard {shard} is stale: it lacks call {missing}");
        }
        Ok(())
    }

    /// The plan, the replicas and the order, for the report of a violation.
    pub(super) fn describe(&self) -> String {
        let mut text = format!("\n{:?}", self.plan);
        for replica in &self.replicas {
            let last = replica.disk.borrow().rows.last().map(|row| row.call.0).unwrap_or_default();
            let stop = replica.last_stop.as_deref().unwrap_or("none");
            text += &format!("\n{}, {:?}, is at call {last}; last stop: {stop}", replica.cursor, replica.health);
        }
        text += "\ncursors:";
        for state in self.cluster.ledger().into_iter().flat_map(|ledger| ledger.backlogs()) {
            text += &format!(" {} {}/{}", state.cursor.name(), state.acked, state.last);
        }
        text += "\norder:";
        for ordered in &self.cluster.order {
            let what = match Message::of(ordered) {
                Some(Message { service, replica, kind, call, .. }) => {
                    format!("{service}{replica}:{kind}{}", call.unwrap_or_default())
                }
                None => {
                    let shards: Vec<_> = ordered.participants.iter().map(|id| id.get()).collect();
                    format!("{:?}{shards:?}", transfer_of(ordered).kind)
                }
            };
            text += &format!(" {}={what}", ordered.order);
        }
        text
    }
}
