//! Provisional answers (`insurance.mode = deadline`), and how each becomes certain.
//!
//! The client reports the first provisional answer to a request at once ([`Event::Provisional`]), and no later one.
//! The request stays in flight: it keeps its number, its share of the session's window and its slot until the answer is
//! certain. Its server then sends CONFIRMED, or CORRECTED with the true answer. If the server falls silent, or sends
//! neither within [`super::Config::confirm_wait`], the client asks another server with the same request number. That
//! server has the answer in its ledger as soon as it has delivered the transaction.
//!
//! **Why CONFIRMED is not always enough.** It names a request, not an answer. So it counts only if this server was
//! asked once and gave the answer that was reported; otherwise the client asks the server for the answer itself.
//! Answers are compared in full, because two with the same order number may have different histories.
//! **Why answers are kept.** The final event of a request always carries the whole place, so callers need not store the
//! provisional one. An answer that does not fit into the store, or is longer than [`BLOCK_LEN`], is requested again
//! once confirmed.
//! **Limits**: [`BLOCKS_MAX`] answers kept.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use ordain_types::{LocalTime, RequestNo, ServerId, ServerSet, SessionId};
use ordain_wire::answer::{AnswerKind, AnswerView};

use super::in_flight::Queue;
use super::{CONFIRMING, End, Event, Machine};

/// Maximum number of answers kept: as many as a cluster's servers leave unconfirmed at once.
const BLOCKS_MAX: usize = 4_096;
/// Longest answer kept: two participants with the deepest histories, or eight with four steps each.
const BLOCK_LEN: usize = 1_024;

/// What is known of a request that was answered provisionally.
#[derive(Clone, Copy, Debug)]
pub(super) struct Provisional {
    /// When the answer was reported.
    pub(super) reported: LocalTime,
    /// The [`digest`] of the reported answer.
    pub(super) digest: u64,
    /// Where the answer is stored, if it is.
    pub(super) kept: Option<Kept>,
    /// Servers that gave this answer, and servers that gave another one.
    same: ServerSet,
    others: ServerSet,
}

impl Provisional {
    /// The request has a new number, so answers to the old number no longer count towards a confirmation.
    pub(super) fn renumber(&mut self) {
        self.same = ServerSet::default();
    }
}

/// A block, and how much of it is used.
#[derive(Clone, Copy, Debug)]
pub(super) struct Kept {
    block: u16,
    len: u16,
}

/// Stores provisional answers in wire format. (The kernel maps the memory on first write, so the store costs none if
/// the cluster gives no provisional answers.)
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

    pub(super) fn release(&mut self, kept: Kept) {
        self.free.push(kept.block);
    }
}

/// A hash of the whole answer, for comparing two answers.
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
    /// Handles a provisional answer. The first one is always whole; later ones may be parts.
    pub(super) fn on_provisional(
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
            Provisional { reported: now, digest, kept, same: ServerSet::default(), others: ServerSet::default() }
        });
        let is_same = view.is_whole() && early.digest == digest;
        if is_same {
            early.same.insert(server)
        } else {
            early.others.insert(server)
        }
        if self.pool.get_mut(slot).early.replace(early).is_none() {
            self.counters.provisional += 1;
            sink(Event::Provisional(self.completion(slot, End::Ordered(*view))));
        }
        // From now on, wait for this server to confirm or correct it.
        self.dequeue(slot);
        let flight = self.pool.get_mut(slot);
        (flight.asked, flight.expires) = (server, now.plus(self.config.confirm_wait));
        self.enqueue(slot, Queue::Wait(CONFIRMING));
    }

    /// Handles CONFIRMED: this server's provisional answer to the request was right.
    pub(super) fn on_confirmed(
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
        let asked_once = !flight.again.contains(server);
        let meant =
            |early: &&mut Provisional| asked_once && early.same.contains(server) && !early.others.contains(server);
        let Some(kept) = flight.early.as_mut().filter(meant).and_then(|early| early.kept.take()) else {
            // The place is now certain at this server, so asking again returns a certain answer.
            return self.resend(slot, server);
        };
        let mut store = std::mem::take(&mut self.store);
        let view = store.view(kept).confirmed();
        self.finish(slot, End::Ordered(view), view.head().order, sink);
        store.release(kept);
        self.store = store;
    }
}
