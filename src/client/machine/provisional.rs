//! Answers told before they are certain (`insurance.mode = deadline`), and how each becomes certain.
//!
//! The first provisional answer to a request is told at once ([`Event::Provisional`]), and no other one. The request stays in
//! flight: its number, its place in the session's window and its slot are free only when it is certain. Its server then says
//! CONFIRMED, or CORRECTED with the true answer. If it falls silent, or says neither in [`super::Config::confirm_wait`],
//! another is asked by the same number, and has the answer in its ledger as soon as the transaction is delivered there.
//!
//! **Why CONFIRMED is not always enough.** It names a request and no answer. So it counts only if this server was asked once,
//! and the one answer it gave is the one that was told; else the server is asked for the answer itself. Two answers are
//! compared whole, with their histories: they may differ there and agree in the order number.
//! **Why answers are kept.** So that the end of a request tells its place, whole, in every case, and nobody has to keep what
//! he was told early. An answer that finds no room, or is longer than [`BLOCK_LEN`], is asked for again once confirmed.
//! **Limits**: [`BLOCKS_MAX`] answers kept.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use super::flight::{Queue, Servers};
use super::{End, Event, Machine, TOLD};
use crate::types::{LocalTime, RequestNo, ServerId, SessionId};
use crate::wire::answer::{AnswerKind, AnswerView};

/// Answers kept at most: what the servers of a cluster leave unconfirmed at once.
const BLOCKS_MAX: usize = 4_096;
/// Longest answer kept: two participants with the deepest histories, or eight with four steps each.
const BLOCK_LEN: usize = 1_024;

/// What is known of a request that was answered provisionally.
#[derive(Clone, Copy, Debug)]
pub(super) struct Provisional {
    /// When that was told.
    pub(super) told: LocalTime,
    /// Of the answer told: [`digest`].
    pub(super) digest: u64,
    /// Where it is kept, if it is.
    pub(super) kept: Option<Kept>,
    /// Servers that gave this answer, and servers that gave another one.
    same: Servers,
    others: Servers,
}

impl Provisional {
    /// The request has a new number: what was said of the old one confirms nothing.
    pub(super) fn renumber(&mut self) {
        self.same = Servers::default();
    }
}

/// A block, and how much of it is used.
#[derive(Clone, Copy, Debug)]
pub(super) struct Kept {
    block: u16,
    len: u16,
}

/// Answers told and not certain yet, as they came. (The system gives the memory when it is first written to: a cluster that
/// gives no provisional answers costs none.)
#[derive(Debug, Default)]
pub(super) struct Store {
    bytes: Box<[u8]>,
    free: Vec<u16>,
}

impl Store {
    pub(super) fn new(requests: usize) -> Self {
        let blocks = requests.min(BLOCKS_MAX);
        let free = (0..u16::try_from(blocks).unwrap_or(u16::MAX)).rev().collect();
        Self { bytes: vec![0; blocks * BLOCK_LEN].into_boxed_slice(), free }
    }

    fn keep(&mut self, view: &AnswerView<'_>) -> Option<Kept> {
        let payload = view.payload();
        let len = u16::try_from(payload.len()).ok().filter(|_| payload.len() <= BLOCK_LEN)?;
        let block = self.free.pop()?;
        let at = usize::from(block) * BLOCK_LEN;
        self.bytes[at..at + payload.len()].copy_from_slice(payload);
        Some(Kept { block, len })
    }

    fn view(&self, kept: Kept) -> AnswerView<'_> {
        let at = usize::from(kept.block) * BLOCK_LEN;
        let payload = &self.bytes[at..at + usize::from(kept.len)];
        AnswerView::parse(AnswerKind::Answer, payload).expect("it was read before it was kept")
    }

    pub(super) fn give_back(&mut self, kept: Kept) {
        self.free.push(kept.block);
    }
}

/// All that an answer says, in a number: whether two are the same.
pub(super) fn digest(view: &AnswerView<'_>) -> u64 {
    let (mut hasher, head) = (DefaultHasher::new(), view.head());
    (head.instance, head.order, head.ts, view.total()).hash(&mut hasher);
    for part in view.parts() {
        (part.id, part.seq, part.history.len()).hash(&mut hasher);
        part.history.iter().for_each(|step| step.hash(&mut hasher));
    }
    hasher.finish()
}

impl Machine {
    /// A provisional answer came: the first, whole; or, after it, any, or a part of one.
    pub(super) fn told(
        &mut self,
        now: LocalTime,
        server: ServerId,
        slot: u32,
        view: &AnswerView<'_>,
        sink: &mut impl FnMut(Event<'_>),
    ) {
        let digest = if view.is_whole() { digest(view) } else { 0 };
        let mut early = self.pool.get(slot).early.unwrap_or_else(|| {
            let kept = self.store.keep(view);
            Provisional { told: now, digest, kept, same: Servers::default(), others: Servers::default() }
        });
        let is_same = view.is_whole() && early.digest == digest;
        if is_same {
            early.same.add(server)
        } else {
            early.others.add(server)
        }
        if self.pool.get_mut(slot).early.replace(early).is_none() {
            self.counters.provisional += 1;
            sink(Event::Provisional(self.completion(slot, End::Ordered(*view))));
        }
        // From now on this server's word is waited for.
        self.dequeue(slot);
        let flight = self.pool.get_mut(slot);
        (flight.asked, flight.expires) = (server, now.plus(self.config.confirm_wait));
        self.enqueue(slot, Queue::Wait(TOLD));
    }

    /// The provisional answer that this server gave to a request was right.
    pub(super) fn confirmed(
        &mut self,
        server: ServerId,
        session: SessionId,
        request: RequestNo,
        sink: &mut impl FnMut(Event<'_>),
    ) {
        let Some(slot) = self.sessions.find(session).and_then(|known| self.sessions.flight(known, request)) else {
            self.counters.late += 1;
            return;
        };
        let flight = self.pool.get_mut(slot);
        let asked_once = !flight.again.has(server);
        let meant = |early: &&mut Provisional| asked_once && early.same.has(server) && !early.others.has(server);
        let Some(kept) = flight.early.as_mut().filter(meant).and_then(|early| early.kept.take()) else {
            // It is certain there now: so is the next answer.
            return self.ask(slot, server);
        };
        let mut store = std::mem::take(&mut self.store);
        let view = store.view(kept).confirmed();
        self.finish(slot, End::Ordered(view), view.head().order, sink);
        store.give_back(kept);
        self.store = store;
    }
}
