//! What an earlier release leaves behind: calls, stores that have applied some of them, and votes of the first format.
//!
//! All is written by hand, by the description of the stored formats in `docs/reference/vote-format.md`.
//! **Limits**: without a vote, each shard applies a call by itself. So a call to several shards fails here only if its
//! shards have voted on it, and none has verdicts.
use std::collections::BTreeMap;
use std::rc::Rc;

use ordain_client::{Bookmark, Connector, CursorOptions, Record, Registry, StoredId, Transaction};
use ordain_types::hex::Hex;
use ordain_types::{NodeId, OrderNo, Span};
use ordain_wire::data::cursor::CursorId;
use ordain_wire::data::votes;

use super::bank::{Account, Kind, Outcome, Transfer, is_declined};
use super::callers::{Exit, deposit, draw_shards};
use super::check::calls_in;
use super::coverage::Tried;
use super::database::{Disk, row_of};
use super::plan::{Legacy, one_in, pick};
use super::replicas::transfer_of;
use super::world::World;
use crate::check::Broken;
use crate::cluster::Ordered;

/// What has become of an old call at one of its shards.
struct Ran {
    /// What the function has returned there.
    own: Outcome,
    /// The reason with which the call has failed, at any shard.
    failure: Option<String>,
}

type Outcomes = BTreeMap<(NodeId, OrderNo), Ran>;

fn hash(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(blake3::hash(bytes).as_bytes().as_chunks().0[0])
}

fn words(numbers: &[u64]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_le_bytes()).collect()
}

fn stored_id(call: &Transaction<'_>) -> StoredId {
    let mut request = call.tx.bytes().to_vec();
    request.extend(call.sender.unwrap_or_default().get().to_le_bytes());
    request.extend(words(&[call.parts().len() as u64]));
    request.extend(call.parts().flat_map(|(id, _)| u64::from(id.get()).to_le_bytes()));
    request.extend(call.data);
    let short = |bytes: &[u8]| (hash(bytes) >> 1).cast_signed();
    StoredId::new(short(&call.tx.bytes()), short(&request), call.order, call.ts)
}

/// Runs the calls in turn. One that fails at a shard fails at all.
fn execute(order: &[Ordered]) -> Outcomes {
    let mut accounts = BTreeMap::<NodeId, Account>::new();
    let mut outcomes = Outcomes::new();
    for ((number, _), transfer) in calls_in(order) {
        let mut changed = accounts.clone();
        let run = |shard| (shard, changed.entry(shard).or_default().transact(shard, &transfer, &[]));
        let own: Vec<_> = transfer.shards().map(run).collect();
        let failure = own.iter().find_map(|(_, outcome)| outcome.clone().err());
        if failure.is_none() {
            accounts = changed;
        }
        for (shard, outcome) in own {
            outcomes.insert((shard, number), Ran { own: outcome, failure: failure.clone() });
        }
    }
    outcomes
}

/// A yes or a no of the first format on one call, which has the number `seq` at its shard.
fn old_vote(seq: u64, order: OrderNo, outcome: &Outcome, is_local: bool) -> Vec<u8> {
    let mut bytes = votes::MAGIC.to_vec();
    bytes.extend(b"\x01\x01a");
    // The process, and a resume point at the start of the sequence.
    bytes.extend(words(&[1, 0, 0, 0, 0, 0]));
    let digest = match outcome {
        Ok(result) => {
            Some([&words(&[order.get(), result.len() as u64]), result.as_bytes(), result.as_bytes()].concat())
        }
        Err(reason) if is_local && is_declined(outcome) => {
            Some([&words(&[order.get(), !(reason.len() as u64)]), reason.as_bytes()].concat())
        }
        Err(_) => None,
    };
    if let Some(digest) = digest {
        bytes.push(b'Y');
        bytes.extend(words(&[seq, order.get(), seq, hash(&digest)]));
        bytes.push(0);
    } else if let Err(reason) = outcome {
        bytes.push(b'N');
        bytes.extend(words(&[seq, order.get()]));
        bytes.extend([0, 0]);
        bytes.extend(reason.as_bytes());
    }
    bytes
}

/// A replica of the earlier release, which applies so many calls and is then killed.
struct OldReplica {
    connector: Connector,
    cursor: CursorId,
    shard: NodeId,
    disk: Disk,
    calls: usize,
    has_votes: bool,
    outcomes: Rc<Outcomes>,
}

impl OldReplica {
    fn run(&self) -> Exit {
        let mut calls = self.connector.subscribe_at(self.cursor, Bookmark::START)?;
        while self.disk.borrow().rows.len() < self.calls {
            let batch = calls.next_batch(1, Span::secs(1))?;
            for call in batch.iter() {
                self.apply(&call)?;
            }
        }
        Ok(())
    }

    fn apply(&self, call: &Transaction<'_>) -> Exit {
        let mut tables = self.disk.borrow_mut();
        let result = match &self.outcomes[&(self.shard, call.order)].failure {
            None => format!("+{}", Hex(tables.account.transact(self.shard, &transfer_of(call), &[])?.as_bytes())),
            Some(reason) => format!("!{}", Hex(reason.as_bytes())),
        };
        let record: Record = format!("r1 {} {result}", call.ticket()).parse().map_err(|error| format!("{error}"))?;
        tables.rows.push(Rc::new(row_of(call.ts, &record)));
        tables.ids.push(stored_id(call));
        tables.bookmark = call.bookmark().to_string();
        if self.has_votes {
            tables.votes = format!("v1 0 0 0 {}", Bookmark::START);
        }
        Ok(())
    }
}

impl World {
    /// Orders calls, and has each replica's store apply a random number of them.
    pub(super) fn play_earlier_release(&mut self) -> Result<(), Broken> {
        let voted = if self.plan.legacy == Legacy::StoresAndVotes { self.rng.usize(1..8) } else { 0 };
        let count = voted + self.rng.usize(1..8);
        let transfers: Vec<_> = (0..count).map(|index| self.draw_old_transfer(index < voted)).collect();
        let voted = self.order_old_calls(&transfers, |index, _| index < voted)?;
        let mut applied = Vec::new();
        for replica in &self.replicas {
            let all = self.cluster.sequence(replica.shard).count();
            applied.push(if one_in(&mut self.rng, 3) { all } else { self.rng.usize(..=all) });
        }
        self.apply_old_calls(&applied, voted > 0)
    }

    fn draw_old_transfer(&mut self, has_votes: bool) -> Transfer {
        let shards = draw_shards(&self.plan, &mut self.rng);
        let kinds = [Kind::Sound, Kind::Sound, Kind::Sound, Kind::Unwanted, Kind::ClosedAccount];
        let kind = if has_votes || shards.len() == 1 { pick(&mut self.rng, &kinds) } else { Kind::Sound };
        Transfer { kind, amount: self.rng.i8(-5..5), ..deposit(&mut self.rng, &shards) }
    }

    /// Adds the replicas' cursors, and orders the calls. Then each shard votes on those for whose index it `has_voted`.
    /// Returns how many votes there are.
    pub(super) fn order_old_calls(
        &mut self,
        transfers: &[Transfer],
        has_voted: impl Fn(usize, NodeId) -> bool,
    ) -> Result<usize, Broken> {
        let mut cursors: Vec<_> = self.replicas.iter().map(|replica| replica.cursor).collect();
        if self.plan.shard_ids().into_iter().any(|shard| has_voted(0, shard)) {
            cursors.extend(self.replicas.iter().filter_map(|replica| votes::vote_cursor(replica.cursor)));
        }
        let caller = self.caller("shop");
        let connector = self.cluster.connector("responder");
        let sent = transfers.to_vec();
        self.run_program("the calls before the upgrade", move || {
            let mut registry = Registry::from(connector.reader(Span::secs(60))?);
            for cursor in cursors {
                registry.add_cursor(cursor, CursorOptions::default())?;
            }
            caller.send_all(&sent)
        })?;

        let outcomes = execute(&self.cluster.order);
        let mut messages = Vec::new();
        for ((order, _), transfer) in calls_in(&self.cluster.order) {
            let index = transfers.iter().position(|sent| *sent == transfer).expect("nobody else has sent calls");
            for shard in transfer.shards().filter(|shard| has_voted(index, *shard)) {
                let seq = self.cluster.sequence(shard).take_while(|call| call.order <= order).count() as u64;
                let mut services = transfer.participants.clone();
                services.sort_by_key(|id| (*id != shard, *id));
                let vote = old_vote(seq, order, &outcomes[&(shard, order)].own, services.len() == 1);
                messages.push((services, vote));
                self.count(Tried::OldVote);
            }
        }
        let count = messages.len();
        let mut voter = self.caller("responder");
        self.run_program("the votes before the upgrade", move || {
            messages.iter().try_for_each(|(services, vote)| voter.say(services, vote))
        })?;
        self.log.borrow_mut().upgraded_at = OrderNo::new(self.cluster.order.len() as u64);
        Ok(count)
    }

    /// Has each replica's store apply so many calls.
    pub(super) fn apply_old_calls(&mut self, counts: &[usize], has_votes: bool) -> Result<(), Broken> {
        let outcomes = Rc::new(execute(&self.cluster.order));
        for (index, &calls) in counts.iter().enumerate().filter(|(_, calls)| **calls > 0) {
            let replica = &mut self.replicas[index];
            replica.has_stayed_behind = false;
            let old = OldReplica {
                connector: self.cluster.connector("responder"),
                cursor: replica.cursor,
                shard: replica.shard,
                disk: Rc::clone(&replica.disk),
                calls,
                has_votes,
                outcomes: Rc::clone(&outcomes),
            };
            self.add_program(move || old.run());
            self.count(Tried::UpgradedStore);
        }
        self.run_until("the replicas of the earlier release", Self::have_programs_ended)
    }
}
