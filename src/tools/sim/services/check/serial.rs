//! The serial execution of one history of the order.
//!
//! **Why not from the votes.** A second tally could share a mistake with the ledger's. So the serial execution takes
//! only one thing from the decisions: whether a call has failed that a fault was allowed to fail.
use std::collections::{BTreeMap, BTreeSet};

use ordain_client::ENDS_PROCESS;
use ordain_types::{NodeId, OrderNo, TxId};
use ordain_wire::data::votes;
use ordain_wire::data::voting::FailureCause;

use super::decisions::Decisions;
use crate::check::{Broken, hold};
use crate::cluster::Ordered;
use crate::services::bank::{Account, DECLINED, Outcome, Transfer, Verdicts, is_declined};
use crate::services::callers::{UNAVAILABLE, VETO_REASON};
use crate::services::coverage::Tried;
use crate::services::log::CallId;
use crate::services::plan::{OBSERVER, Trouble};
use crate::services::replicas::{DECLINED_BY_MISTAKE, RAISED, WRONG};
use crate::services::world::World;

/// What becomes of a call.
#[derive(Debug)]
pub(super) enum Fate {
    /// With the result of each shard.
    Success(BTreeMap<NodeId, String>),
    Failure(Failure),
    /// It has the id of this call, and no effect.
    Repeat(CallId),
    /// It depends on a decision that was never made. Only a history that a restore has ended has such calls.
    Unknown,
}

#[derive(Debug, Default)]
pub(super) struct Failure {
    /// The reasons that it may have, each with the shard whose function gives it.
    pub(super) reasons: Vec<(NodeId, String)>,
    /// The library words the reason, for a guard or for a shard that has gone on without the call.
    pub(super) has_any_reason: bool,
    /// A shard of this call may be called unavailable.
    may_time_out: bool,
}

impl Failure {
    fn allows(&self, reason: &str) -> bool {
        let is_timeout = self.may_time_out && reason.starts_with(UNAVAILABLE);
        self.has_any_reason || is_timeout || self.reasons.iter().any(|(_, allowed)| allowed == reason)
    }

    const fn is_possible(&self) -> bool {
        self.may_time_out || !self.reasons.is_empty()
    }
}

pub(super) struct Serial<'a> {
    pub(super) decisions: Decisions<'a>,
    pub(super) fates: BTreeMap<CallId, Fate>,
    /// Each shard's calls, with its account after each.
    pub(super) steps: BTreeMap<NodeId, Vec<(CallId, Account)>>,
    first_calls: BTreeMap<TxId, CallId>,
    /// The shards that have had a call of unknown fate.
    unknown_shards: BTreeSet<NodeId>,
    pub(super) tried: Vec<Tried>,
}

impl Serial<'_> {
    pub(super) fn steps_of(&self, shard: NodeId) -> &[(CallId, Account)] {
        self.steps.get(&shard).map_or(&[], Vec::as_slice)
    }

    fn account_of(&self, shard: NodeId) -> Account {
        self.steps_of(shard).last().map(|(_, account)| *account).unwrap_or_default()
    }

    /// The call whose outcome a caller of this one gets.
    pub(super) fn original_of(&self, call: CallId) -> CallId {
        if let Some(Fate::Repeat(original)) = self.fates.get(&call) { *original } else { call }
    }

    /// Whether a call that is no repeat may have this outcome. A wrong result's mark is judged apart.
    pub(super) fn allows(&self, shard: NodeId, call: CallId, outcome: &Outcome) -> bool {
        match (self.fates.get(&call), outcome) {
            (Some(Fate::Success(results)), Ok(result)) => results[&shard] == result.trim_end_matches(WRONG),
            (Some(Fate::Failure(failure)), Err(reason)) => failure.allows(reason),
            (Some(Fate::Unknown), _) => true,
            _ => false,
        }
    }
}

pub(in crate::services) fn calls_in(order: &[Ordered]) -> impl Iterator<Item = (CallId, Transfer)> {
    order.iter().filter(|ordered| votes::service_of(ordered.participants[0]).is_none()).map(|ordered| {
        ((ordered.order, ordered.ts), Transfer::read(ordered.tx, ordered.participants.iter().copied(), &ordered.data))
    })
}

/// Runs a transfer at each of its shards, and returns their outcomes and accounts. A shard is left out if it needs the
/// verdict of one that fails.
fn run(serial: &Serial<'_>, transfer: &Transfer) -> BTreeMap<NodeId, (Outcome, Account)> {
    let mut runs = BTreeMap::new();
    let mut verdicts = BTreeMap::from([(OBSERVER, None)]);
    for shard in transfer.shards() {
        let read =
            transfer.informants_of(shard).iter().map(|giver| verdicts.get(giver).map(Option::<Vec<u8>>::as_deref));
        let Some(read) = read.collect::<Option<Vec<_>>>() else { continue };
        let mut account = serial.account_of(shard);
        let outcome = account.transact(shard, transfer, &read);
        if outcome.is_ok() {
            verdicts.insert(shard, account.verdict(transfer));
        }
        runs.insert(shard, (outcome, account));
    }
    runs
}

impl World {
    pub(super) fn execute_all<'a>(&self, order: &'a [Ordered]) -> Result<Serial<'a>, Broken> {
        let mut serial = Serial {
            decisions: Decisions::read(order)?,
            fates: BTreeMap::new(),
            steps: BTreeMap::new(),
            first_calls: BTreeMap::new(),
            unknown_shards: BTreeSet::new(),
            tried: Vec::new(),
        };
        for (call, transfer) in calls_in(order) {
            let runs = run(&serial, &transfer);
            let original = *serial.first_calls.entry(transfer.tx).or_insert(call);
            let fate =
                if original == call { self.fate_of(&serial, call, &transfer, &runs)? } else { Fate::Repeat(original) };
            self.check_decisions(&serial, call.0, &transfer, &fate)?;
            if matches!(fate, Fate::Unknown) {
                serial.unknown_shards.extend(transfer.shards());
            }
            for shard in transfer.shards() {
                let account = if matches!(fate, Fate::Success(_)) { runs[&shard].1 } else { serial.account_of(shard) };
                serial.steps.entry(shard).or_default().push((call, account));
            }
            serial.tried.extend(tried_in(&transfer, &fate));
            serial.fates.insert(call, fate);
        }
        Ok(serial)
    }

    /// The reasons for which a fault may fail a call.
    fn excuses(&self, call: CallId, transfer: &Transfer) -> Failure {
        let log = self.log.borrow();
        let mut failure = Failure::default();
        for shard in transfer.shards() {
            if log.vetoed.contains(&call) {
                failure.reasons.push((shard, VETO_REASON.to_owned()));
            }
            if log.deaths.get(&(shard, call)).is_some_and(|deaths| *deaths >= 2) {
                failure.reasons.push((shard, ENDS_PROCESS.to_owned()));
            }
            if log.wronged.contains(&(shard, call)) {
                let reason = if self.plan.trouble == Trouble::Declines { DECLINED_BY_MISTAKE } else { RAISED };
                failure.reasons.push((shard, reason.to_owned()));
            }
        }
        let names_lost_shard = self.plan.loses_shard() && transfer.participants.contains(&self.plan.last_shard());
        // On the fast clocks of users, even a late datagram makes a shard look dead.
        let may_look_dead = names_lost_shard || !self.plan.is_calm() || self.plan.has_stragglers;
        failure.may_time_out = self.plan.has_vote_timeout && may_look_dead && transfer.shards().count() > 1;
        failure
    }

    /// I50: a call fails if a function or a guard says so, and otherwise only for a fault that excuses it.
    fn fate_of(
        &self,
        serial: &Serial<'_>,
        call: CallId,
        transfer: &Transfer,
        runs: &BTreeMap<NodeId, (Outcome, Account)>,
    ) -> Result<Fate, Broken> {
        let told: Vec<_> = transfer.shards().filter_map(|shard| serial.decisions.told.get(&(shard, call.0))).collect();
        let causes: Vec<_> = told.iter().filter_map(|told| told.failure).collect();
        let mut failure = self.excuses(call, transfer);
        let is_open = told.is_empty() && failure.is_possible();
        let own_reasons: Vec<_> =
            runs.iter().filter_map(|(shard, (outcome, _))| Some((*shard, outcome.clone().err()?))).collect();
        let is_stranger = |guard: Vec<NodeId>| transfer.shards().any(|shard| !guard.contains(&shard));
        let meets_guard = transfer.shards().any(|shard| self.plan.guard_of(shard).is_some_and(is_stranger));
        let is_good = own_reasons.is_empty() && !meets_guard;

        if transfer.shards().any(|shard| serial.unknown_shards.contains(&shard)) || (is_good && is_open) {
            return Ok(Fate::Unknown);
        }
        if is_good && causes.is_empty() {
            let results = runs.iter().filter_map(|(shard, (outcome, _))| Some((*shard, outcome.clone().ok()?)));
            return Ok(Fate::Success(results.collect()));
        }
        let order = call.0;
        hold!(!is_good || failure.is_possible(), "I50", "call {order} fails without a reason: {causes:?}");
        failure.reasons.extend(own_reasons);
        for cause in &causes {
            let is_right = match cause {
                FailureCause::Reason(reason) => failure.allows(reason),
                FailureCause::Passed { .. } => true,
                FailureCause::Stranger(_) => meets_guard,
                FailureCause::TooManyVerdicts => false,
            };
            hold!(is_right, "I56", "call {order} fails for a wrong reason: {cause:?}, not {failure:?}");
            // A healthy peer that answers in time overrules a replica that raises.
            let has_healthy_peer = self.plan.replicas > 1 && self.plan.is_calm();
            let is_needless = is_good && has_healthy_peer && *cause == FailureCause::Reason(RAISED);
            hold!(!is_needless, "I50", "call {order} fails with `{RAISED}` despite a healthy replica");
        }
        failure.has_any_reason = causes.iter().any(|cause| !matches!(cause, FailureCause::Reason(_)));
        Ok(Fate::Failure(failure))
    }

    /// I51: each shard is told what the serial execution gives, so no call is split.
    fn check_decisions(
        &self,
        serial: &Serial<'_>,
        order: OrderNo,
        transfer: &Transfer,
        fate: &Fate,
    ) -> Result<(), Broken> {
        for shard in transfer.shards() {
            let Some(told) = serial.decisions.told.get(&(shard, order)) else { continue };
            if told.is_skipped {
                let is_old = order <= self.log.borrow().upgraded_at;
                hold!(is_old, "I51", "shard {shard} skips call {order}, which is from after the upgrade");
                continue;
            }
            let must_fail = match fate {
                Fate::Success(_) | Fate::Unknown => false,
                // The decline of a call to one participant is a result.
                Fate::Failure(failure) => {
                    transfer.participants.len() > 1 || !failure.reasons.iter().any(|it| it.1.starts_with(DECLINED))
                }
                Fate::Repeat(_) => true,
            };
            hold!(!must_fail || told.failure.is_some(), "I51", "call {order} succeeds at shard {shard}, not {fate:?}");
        }
        Ok(())
    }
}

/// What a call adds to the coverage.
fn tried_in(transfer: &Transfer, fate: &Fate) -> Vec<Tried> {
    let is_shared = transfer.shards().count() > 1;
    let succeeds = matches!(fate, Fate::Success(_));
    let reasons = if let Fate::Failure(failure) = fate { &failure.reasons[..] } else { &[] };
    let is_decline = reasons.iter().any(|(_, reason)| is_declined(&Err(reason.clone())));
    let has_verdicts = succeeds && is_shared && matches!(transfer.verdicts, Verdicts::Chain | Verdicts::All);
    let cases = [
        (Tried::SuccessAlone, succeeds && !is_shared),
        (Tried::SuccessTogether, succeeds && is_shared),
        (Tried::FailureTogether, matches!(fate, Fate::Failure(_)) && is_shared),
        (Tried::Observer, succeeds && transfer.participants.contains(&OBSERVER)),
        (Tried::Verdict, has_verdicts),
        (Tried::LongVerdict, has_verdicts && transfer.output_len > 1_024),
        (Tried::AbsentVerdict, succeeds && is_shared && transfer.verdicts == Verdicts::Absent),
        (Tried::DeclineAlone, is_decline && !is_shared),
        (Tried::DeclineTogether, is_decline && is_shared),
        (Tried::Repeat, matches!(fate, Fate::Repeat(_))),
    ];
    cases.into_iter().filter_map(|(tried, holds)| holds.then_some(tried)).collect()
}
