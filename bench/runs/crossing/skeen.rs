//! The baseline: Skeen's protocol among the participants, as JGroups' TOA has it.
//!
//! 1. The Tx host sends the transaction and its own proposal to each other participant.
//! 2. Each queues it under a new value of its logical clock, and proposes that value to the host.
//! 3. The host sends the largest proposal to each: the final timestamp.
//! 4. Each raises its clock to it, moves the transaction there, and delivers while the head of its queue is final.
//!
//! With the replies that makes four messages for each other participant. A node sends nothing to itself.
//! **After a death** hosts do without the dead node's proposals. A transaction of the dead node is completed if any
//! survivor has its final timestamp: then all participants have proposed, so all have its content.

use std::collections::VecDeque;

use super::Failure;
use super::message::{Kind, Message};
use super::replica::{Local, Protocol};
use super::tx::{IN_FLIGHT, Nodes, ROWS, Tx};

/// A timestamp is a value of a clock, followed by this many bits for the node. So no two are equal.
const NODE_BITS: u32 = 8;

#[derive(Clone, Copy, Default)]
struct Stamped {
    tx: Tx,
    stamp: u64,
    is_final: bool,
}

/// The proposals for one transaction of this node.
#[derive(Clone, Copy, Default)]
struct Ballot {
    tx: Tx,
    awaited: Nodes,
    largest: u64,
}

pub(super) struct Skeen {
    clock: u64,
    /// The latest transaction of each row.
    rows: Vec<Stamped>,
    /// What is not delivered yet, by rising timestamp.
    queue: VecDeque<Stamped>,
    ballots: [Ballot; IN_FLIGHT as usize],
}

impl Skeen {
    pub(super) fn new() -> Self {
        let rows = vec![Stamped::default(); ROWS];
        let queue = VecDeque::with_capacity(ROWS);
        Self { clock: 0, rows, queue, ballots: Default::default() }
    }

    /// Queues a transaction behind all others, and returns this node's proposal.
    fn propose(&mut self, tx: Tx, me: u8) -> u64 {
        self.clock += 1;
        let stamped = Stamped { tx, stamp: self.clock << NODE_BITS | u64::from(me), is_final: false };
        self.rows[tx.row()] = stamped;
        self.queue.push_back(stamped);
        stamped.stamp
    }

    /// Counts a proposal. After the last one, it announces the final timestamp.
    fn count(&mut self, slot: u8, node: u8, proposal: u64, local: &mut Local) {
        let ballot = &mut self.ballots[usize::from(slot)];
        if !ballot.awaited.has(node) {
            return;
        }
        ballot.awaited = ballot.awaited.without(node);
        ballot.largest = ballot.largest.max(proposal);
        let Ballot { tx, awaited, largest } = *ballot;
        if awaited.is_empty() {
            announce(tx, largest, local);
            self.finalise(tx, largest);
        }
    }

    fn finalise(&mut self, tx: Tx, stamp: u64) {
        let row = &mut self.rows[tx.row()];
        // A flush repeats final timestamps.
        if row.tx == tx && !row.is_final {
            self.queue.remove(self.queue.partition_point(|queued| queued.stamp < row.stamp));
            *row = Stamped { tx, stamp, is_final: true };
            self.queue.insert(self.queue.partition_point(|queued| queued.stamp < stamp), *row);
        }
    }
}

fn announce(tx: Tx, stamp: u64, local: &mut Local) {
    for node in tx.participants().and(local.others).iter() {
        local.outbox.put(node, Message::short(Kind::Final, tx, &stamp.to_le_bytes()));
    }
}

impl Protocol for Skeen {
    fn begin(&mut self, tx: Tx, local: &mut Local) -> Result<(), Failure> {
        let proposal = self.propose(tx, local.me);
        let content = local.contents.get(tx).ok_or("no content")?;
        for node in tx.participants().and(local.others).iter() {
            local.outbox.put(node, Message { kind: Kind::Content, tx, order: &proposal.to_le_bytes(), content });
        }
        self.ballots[usize::from(tx.slot())] = Ballot { tx, awaited: tx.participants(), largest: 0 };
        self.count(tx.slot(), local.me, proposal, local);
        Ok(())
    }

    fn receive(&mut self, from: u8, message: Message<'_>, local: &mut Local) -> Result<(), Failure> {
        let tx = message.tx;
        let stamp = u64::from_le_bytes(message.order.try_into()?);
        self.clock = self.clock.max(stamp >> NODE_BITS);
        match message.kind {
            Kind::Content => {
                let proposal = self.propose(tx, local.me);
                local.outbox.put(from, Message::short(Kind::Propose, tx, &proposal.to_le_bytes()));
            }
            Kind::Propose => self.count(tx.slot(), from, stamp, local),
            _ => self.finalise(tx, stamp),
        }
        Ok(())
    }

    fn next(&mut self, _: &mut Local) -> Option<Tx> {
        self.queue.pop_front_if(|head| head.is_final).map(|head| head.tx)
    }

    fn is_idle(&self) -> bool {
        self.queue.is_empty()
    }

    fn flush(&mut self, dead: u8, local: &mut Local) {
        for slot in 0..IN_FLIGHT {
            self.count(slot, dead, 0, local);
        }
        for row in self.rows.iter().filter(|row| row.is_final && row.tx.host() == dead) {
            announce(row.tx, row.stamp, local);
        }
    }

    fn settle(&mut self, dead: u8, local: &mut Local) -> Result<(), Failure> {
        let before = self.queue.len();
        self.queue.retain(|queued| queued.is_final || queued.tx.host() != dead);
        local.dropped += (before - self.queue.len()) as u64;
        Ok(())
    }
}
