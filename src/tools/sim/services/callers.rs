//! The programs of callers, and of the operator.
use std::error::Error;

use ordain_client::{
    Ask, CallError, Client, Connector, CursorOptions, FailCallError, Options, OutcomeError, Registry, WaitFor,
    split_results,
};
use ordain_os::poll;
use ordain_types::{DATA_MAX, NodeId, ParticipantSeq, Span, TxId};
use ordain_wire::data::cursor::CursorId;
use ordain_wire::data::votes;
use ordain_wire::data::voting::{Message, VERDICT_MAX};

use super::bank::{DECLINED, Kind, Outcome, Transfer, Verdicts};
use super::coverage::Tried;
use super::log::{CallId, FailedByVeto, Heard, SharedLog};
use super::plan::{OBSERVER, Plan, Trouble, one_in, pick};

/// The reason of every call that the operator fails.
pub(super) const VETO_REASON: &str = "failed by the operator";
/// How the reason begins if a shard was down, by `docs/reference/vote-format.md`. The shard's id follows.
pub(super) const UNAVAILABLE: &str = "ordain.Unavailable: shard ";

/// An error here is one that the program should never get.
pub(super) type Exit = Result<(), Box<dyn Error>>;

pub(super) fn draw_id(rng: &mut fastrand::Rng) -> TxId {
    TxId::new(rng.u128(1..).to_le_bytes())
}

/// A transfer that never overdraws an account.
pub(super) fn deposit(rng: &mut fastrand::Rng, participants: &[NodeId]) -> Transfer {
    Transfer {
        tx: draw_id(rng),
        participants: participants.to_vec(),
        kind: Kind::Sound,
        amount: 0,
        verdicts: Verdicts::None,
        output_len: 0,
        memo_len: 0,
    }
}

/// One shard, a pair or a triple, and seldom more.
pub(super) fn draw_shards(plan: &Plan, rng: &mut fastrand::Rng) -> Vec<NodeId> {
    let mut shards = plan.shard_ids();
    rng.shuffle(&mut shards);
    shards.truncate(pick(rng, &[1, 1, 1, 2, 2, 2, 2, 2, 3, 3, 3, 5]));
    shards
}

fn draw_kind(plan: &Plan, rng: &mut fastrand::Rng) -> Kind {
    match rng.u32(0..48) {
        0 => Kind::Malformed,
        1 => Kind::ClosedAccount,
        2 => Kind::BreaksConstraint,
        3 | 4 => Kind::Fragile,
        5..8 if plan.trouble == Trouble::Poison => Kind::Poison,
        8..11 => Kind::Unwanted,
        11..17 => Kind::Picky,
        _ => Kind::Sound,
    }
}

pub(super) fn draw_transfer(plan: &Plan, rng: &mut fastrand::Rng) -> Transfer {
    let mut participants = draw_shards(plan, rng);
    if plan.has_observer && one_in(rng, 4) {
        participants.insert(rng.usize(1..=participants.len()), OBSERVER);
    }
    let with_verdicts = pick(rng, &[Verdicts::Chain, Verdicts::Chain, Verdicts::All, Verdicts::Absent]);
    let mut transfer = Transfer {
        kind: draw_kind(plan, rng),
        amount: rng.i8(-50..80),
        verdicts: if one_in(rng, 3) { with_verdicts } else { Verdicts::None },
        ..deposit(rng, &participants)
    };
    if plan.has_long_data && one_in(rng, 5) {
        // A vote or a decision must not fill more than half of its quota.
        let longest = if plan.has_small_backlogs { 1_500 } else { VERDICT_MAX };
        let longest = u16::try_from(longest).expect("a verdict is short");
        transfer.output_len = if rng.bool() { longest } else { rng.u16(500..longest) };
    }
    // Longer or more memos would fill the backlog of a replica that is away.
    if plan.has_long_data && one_in(rng, 6) {
        transfer.memo_len = rng.usize(DATA_MAX..3 * DATA_MAX);
    }
    transfer
}

/// The transfers of one caller, who repeats the first.
pub(super) fn draw_transfers(plan: &Plan, rng: &mut fastrand::Rng) -> Vec<Transfer> {
    let mut transfers: Vec<_> = (0..rng.usize(2..6)).map(|_| draw_transfer(plan, rng)).collect();
    transfers.push(transfers[0].clone());
    transfers
}

pub(super) struct Caller {
    pub(super) principal: &'static str,
    pub(super) connector: Connector,
    pub(super) log: SharedLog,
    pub(super) rng: fastrand::Rng,
    pub(super) wait_for: WaitFor,
}

impl Caller {
    pub(super) fn call_all(&mut self, transfers: &[Transfer]) -> Exit {
        let mut client = self.connect()?;
        for (index, transfer) in transfers.iter().enumerate() {
            let most = pick(&mut self.rng, &[1, 30, 400]);
            poll::pause(Span::millis(self.rng.u64(0..most)))?;
            // A repeat comes from a process that has only the id, as after a retry of an HTTP request.
            if transfers[..index].contains(transfer) {
                client = self.connect()?;
            }
            self.call(&mut client, transfer)?;
        }
        Ok(())
    }

    /// Makes the calls without pauses.
    pub(super) fn call_at_once(&self, transfers: &[Transfer]) -> Exit {
        let mut client = self.connect()?;
        transfers.iter().try_for_each(|transfer| self.call(&mut client, transfer))
    }

    /// Has the calls ordered, and waits for no result. So they pile up, and share votes.
    pub(super) fn send_all(&self, transfers: &[Transfer]) -> Exit {
        let mut client = self.connect()?;
        for transfer in transfers {
            self.log.borrow_mut().sent.push((self.principal, transfer.clone()));
            // What a sender is told is judged by I20 and I30.
            if client.send(transfer.tx, &transfer.participants, &transfer.data()).is_err() {
                client = self.connect()?;
            }
        }
        Ok(())
    }

    fn connect(&self) -> Result<Client, Box<dyn Error>> {
        let options = Options { in_flight_max: 2, participants_max: 9, timeout: Span::secs(4), ..Options::default() };
        Ok(self.connector.client(options)?)
    }

    /// Calls until there is an outcome, or until the servers cannot tell what has become of the transaction.
    fn call(&self, client: &mut Client, transfer: &Transfer) -> Exit {
        if transfer.shards().all(|shard| self.log.borrow().dead_shard == Some(shard)) {
            // Nobody could answer, and waiting for the timeout would take most of the schedule's steps.
            return self.send_all(std::slice::from_ref(transfer));
        }
        self.log.borrow_mut().sent.push((self.principal, transfer.clone()));
        let ask = Ask { tx: transfer.tx, participants: &transfer.participants, depth: 0, user: 0 };
        // An observer gives no result.
        let wait_for = if transfer.participants.contains(&OBSERVER) { WaitFor::Result } else { self.wait_for };
        let first = transfer.participants[0];
        loop {
            // This is `Client::call`, which does not show the place.
            let sent = client.run_request(&ask, &transfer.data(), None, wait_for);
            let place = sent.as_ref().ok().and_then(|sent| sent.result.as_ref().ok());
            let call = place.map(|place| (place.order, place.ts));
            let declined_by = sent.as_ref().ok().and_then(|sent| sent.declined_by);
            let outcomes = match sent.map_err(CallError::Send).and_then(|sent| sent.into_result()) {
                Ok(joined) if wait_for == WaitFor::AllResults => results_in(&joined, transfer)?,
                Ok(result) => vec![(first, Ok(String::from_utf8(result)?))],
                Err(CallError::Outcome(error)) if error.is_timeout() => {
                    if self.log.borrow().dead_shard.is_some_and(|dead| transfer.participants.contains(&dead)) {
                        return Ok(());
                    }
                    continue;
                }
                Err(CallError::Outcome(OutcomeError::Expired)) => {
                    self.log.borrow_mut().coverage.count(Tried::Expired);
                    return Ok(());
                }
                // What a sender is told is judged by I20 and I30.
                Err(CallError::Send(_) | CallError::Outcome(OutcomeError::Lost)) => {
                    *client = self.connect()?;
                    return Ok(());
                }
                Err(error) => vec![(first, Err(reason_of(error)?))],
            };
            let call = call.ok_or("an outcome without a place")?;
            let mut log = self.log.borrow_mut();
            for (shard, outcome) in outcomes {
                if outcome.as_ref().is_ok_and(|result| result.len() > DATA_MAX) {
                    log.coverage.count(Tried::LongResult);
                }
                let at = log.now;
                log.heard.push(Heard { shard, call, outcome, declined_by, at });
                log.coverage.count(if shard == first { Tried::Answer } else { Tried::LaterResult });
            }
            return Ok(());
        }
    }

    /// What `ordain participant fail` does. If it fails and the call is deadly, a replica's next death repeats it.
    pub(super) fn fail(&self, shard: NodeId, seq: ParticipantSeq, call: CallId) -> Exit {
        self.log.borrow_mut().vetoed.insert(call);
        match self.connector.fail_call(shard, seq, VETO_REASON, Span::secs(5)) {
            Ok(()) => {
                let mut log = self.log.borrow_mut();
                let at = log.now;
                log.failed_by_veto.push(FailedByVeto { shard, call, at });
                log.coverage.count(Tried::Veto);
                Ok(())
            }
            Err(error @ FailCallError::NoSuchCall) => Err(error.into()),
            Err(_) => Ok(()),
        }
    }

    /// Has a message ordered in a service's vote sequence, however many attempts that takes.
    pub(super) fn say(&mut self, services: &[NodeId], message: &[u8]) -> Exit {
        let sequences: Vec<_> = services.iter().copied().filter_map(votes::sequence_of).collect();
        let tx = draw_id(&mut self.rng);
        let mut refusal = None;
        for _ in 0..20 {
            match self.connect()?.send(tx, &sequences, message) {
                Ok(_) => return Ok(()),
                Err(error) => refusal = Some(error),
            }
            poll::pause(Span::millis(100))?;
        }
        Err(format!("a message to {sequences:?} is refused: {refusal:?}").into())
    }

    pub(super) fn declare_observer(&mut self) -> Exit {
        let mut message = Vec::new();
        Message::Observers(OBSERVER, OBSERVER).write(&mut message);
        self.say(&[OBSERVER], &message)
    }

    /// Adds a replica's cursor with a larger quota. If that fails, the replica's next stop repeats it.
    pub(super) fn make_room(&self, cursor: CursorId, after: ParticipantSeq, quota: u64) -> Exit {
        let mut registry = Registry::from(self.connector.reader(Span::secs(5))?);
        drop(registry.add_cursor(cursor, CursorOptions::default().with_after(after).with_quota(quota)));
        Ok(())
    }

    /// Removes the cursors of a shard that is not coming back. A failure only leaves them there.
    pub(super) fn retire(&self, shard: NodeId) -> Exit {
        let Ok(mut registry) = self.connector.reader(Span::secs(5)).map(Registry::from) else { return Ok(()) };
        for participant in [shard].into_iter().chain(votes::sequence_of(shard)) {
            for state in registry.cursors_of(participant).unwrap_or_default() {
                drop(registry.remove_cursor(state.cursor));
            }
        }
        Ok(())
    }
}

fn results_in(joined: &[u8], transfer: &Transfer) -> Result<Vec<(NodeId, Outcome)>, Box<dyn Error>> {
    let results = split_results(joined);
    if results.len() != transfer.participants.len() {
        return Err(format!("{} results of {} shards", results.len(), transfer.participants.len()).into());
    }
    Ok(results.iter().map(|(shard, result)| (*shard, Ok(String::from_utf8_lossy(result).into_owned()))).collect())
}

/// The reason as a store has it, if the error says that the call has failed.
fn reason_of(error: CallError) -> Result<String, CallError> {
    match error {
        CallError::Outcome(OutcomeError::Failed(reason)) => Ok(reason),
        CallError::Outcome(OutcomeError::Declined(text)) => Ok(format!("{DECLINED}{text}")),
        CallError::Outcome(OutcomeError::Unavailable { shard, text }) => Ok(format!("{UNAVAILABLE}{shard}: {text}")),
        other => Err(other),
    }
}
