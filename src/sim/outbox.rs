//! A replica's output of one step, kept for the checks and for the network.
use std::rc::Rc;

use ordain_protocol::ledger::Ledger;
use ordain_protocol::replica::{Answer, Event, Outbox, Refused, Sender, Standing, To};
use ordain_protocol::requests::in_flight::RequestKey;
use ordain_types::{Instance, OrderNo, StreamId, Timestamp, TxId};

/// One participant's part of an answer: id, sequence number, history.
#[derive(Clone, Debug)]
pub(super) struct AnswerPart {
    pub(super) id: u32,
    pub(super) seq: u64,
    pub(super) history: Vec<(u64, TxId)>,
}

/// An answer, read out of the ledger at the moment it was given.
#[derive(Clone, Debug)]
pub(super) struct Answered {
    pub(super) waiter: u32,
    pub(super) key: RequestKey,
    pub(super) order: u64,
    pub(super) depth: u8,
    pub(super) instance: Instance,
    pub(super) standing: Standing,
    /// The oldest number the server retained.
    pub(super) from: u64,
    /// Timestamp, transaction and parts; `None` if the record was not there.
    pub(super) record: Option<(u64, TxId, Vec<AnswerPart>)>,
}

/// A replica's output in one step.
#[derive(Debug, Default)]
pub(super) struct StepOutput {
    pub(super) datagrams: Vec<(To, Sender, Rc<[u8]>)>,
    pub(super) answers: Vec<Answered>,
    /// Confirmations of provisional answers.
    pub(super) confirmed: Vec<(u32, RequestKey)>,
    /// Refusals, each with its waiter.
    pub(super) refusals: Vec<(u32, Refused)>,
    pub(super) events: Vec<Event>,
    /// Numbers given in this step, each with its transaction and whether R-ONCE was in force.
    pub(super) delivered: Vec<(u64, TxId, bool)>,
    /// Entries delivered in this step.
    pub(super) merged: Vec<(StreamId, Timestamp)>,
    /// Maximum number of entries delivered per step; zero for no limit.
    pub(super) slice: u32,
    /// The records appended to the journal, and the room for more.
    pub(super) journal: Vec<u8>,
    pub(super) journal_room: usize,
    /// The host has no memory to spare, and how often it was asked for some.
    pub(super) is_short: bool,
    pub(super) memory_refused: u64,
}

impl StepOutput {
    pub(super) fn clear(&mut self) {
        self.datagrams.clear();
        self.answers.clear();
        self.confirmed.clear();
        self.refusals.clear();
        self.events.clear();
        self.delivered.clear();
        self.merged.clear();
        self.journal.clear();
    }
}

impl Outbox<u32> for StepOutput {
    fn datagram(&mut self, to: To, sender: Sender, body: &[u8]) {
        self.datagrams.push((to, sender, body.into()));
    }

    fn answer(&mut self, waiter: u32, answer: &Answer<'_>) {
        let record = answer.record().map(|record| {
            let parts = record.parts().map(|part| AnswerPart {
                id: part.id.get(),
                seq: part.seq.get(),
                history: answer.history(part).map(|(order, tx)| (order.get(), tx)).collect(),
            });
            (record.ts().get(), record.tx(), parts.collect())
        });
        self.answers.push(Answered {
            waiter,
            key: answer.key,
            order: answer.order.get(),
            depth: answer.depth,
            instance: answer.instance,
            standing: answer.standing,
            from: answer.ledger.retained_from().get(),
            record,
        });
    }

    fn confirm(&mut self, waiter: u32, key: &RequestKey) {
        self.confirmed.push((waiter, *key));
    }

    fn refuse(&mut self, waiter: u32, refused: &Refused) {
        self.refusals.push((waiter, *refused));
    }

    fn event(&mut self, event: Event) {
        self.events.push(event);
    }

    fn has_memory(&mut self, _: usize) -> bool {
        self.memory_refused += u64::from(self.is_short);
        !self.is_short
    }

    fn journal_room(&self) -> usize {
        self.journal_room
    }

    fn journal_append(&mut self, head: &[u8], body: &[u8]) {
        self.journal_room -= head.len() + body.len();
        self.journal.extend_from_slice(head);
        self.journal.extend_from_slice(body);
    }

    fn goes_on(&mut self, delivered: u32) -> bool {
        self.slice == 0 || delivered < self.slice
    }

    fn delivered(&mut self, order: OrderNo, ledger: &Ledger) {
        self.delivered.extend(ledger.record(order).map(|record| (order.get(), record.tx(), ledger.checks_retries())));
    }

    fn merged(&mut self, stream: StreamId, ts: Timestamp) {
        self.merged.push((stream, ts));
    }
}
