//! Reassembles answers that arrive in parts.
//!
//! **Why a few slots.** Nearly every answer fits a datagram; only many participants with deep histories do not. A slot
//! takes 50 KB, so there are few, and an answer that finds none is dropped: its request is retried and answered again.
//! **Invariants.** A reassembled answer is handled like one that arrived whole. No two are mixed: certain parts replace
//! provisional ones, and a provisional answer is put together from one server's parts only.
//! **Limits**: [`SLOTS`] answers at once.

use ordain_types::{HISTORY_MAX, OrderNo, PARTICIPANTS_MAX, ServerId, TxId};
use ordain_wire::BodyWriter;
use ordain_wire::answer::{
    ANSWER_HEAD_LEN, AnswerKind, AnswerSource, AnswerView, AnswersDiffer, Assembly, PART_LEN_MAX, PartHead, put_answer,
};
use ordain_wire::bytes::HEAD_LEN;

/// Maximum number of answers being reassembled at once.
pub(super) const SLOTS: u8 = 64;
const WHOLE_LEN_MAX: usize = HEAD_LEN + ANSWER_HEAD_LEN + PARTICIPANTS_MAX * PART_LEN_MAX;
const STEPS: usize = PARTICIPANTS_MAX * HISTORY_MAX;

#[derive(Debug)]
struct Slot {
    assembly: Assembly,
    /// The server that sent the first part.
    from: ServerId,
    parts: Box<[PartHead]>,
    steps: Box<[(OrderNo, TxId)]>,
}

impl Slot {
    fn store(&mut self, view: &AnswerView<'_>) {
        for (index, part) in (usize::from(view.first())..).zip(view.parts()) {
            let depth = u8::try_from(part.history.len()).unwrap_or(0);
            self.parts[index] = PartHead { id: part.id, seq: part.seq, depth };
            for (step, earlier) in self.steps[index * HISTORY_MAX..].iter_mut().zip(part.history.iter()) {
                *step = earlier;
            }
        }
    }
}

impl AnswerSource for Slot {
    fn total(&self) -> u8 {
        self.assembly.total()
    }
    fn part(&self, index: u8) -> PartHead {
        self.parts[usize::from(index)]
    }
    fn step(&self, index: u8, back: u8) -> (OrderNo, TxId) {
        self.steps[usize::from(index) * HISTORY_MAX + usize::from(back)]
    }
}

/// Answers being reassembled. A slot's memory is allocated on first use and then kept.
#[derive(Debug, Default)]
pub(super) struct Reassembler {
    slots: Vec<Slot>,
    free: Vec<u8>,
    whole: Vec<u8>,
}

impl Reassembler {
    /// Adds a part to the answer in slot `held`, or starts a new answer. Leaves `held` as `None` if no slot is free.
    ///
    /// # Errors
    /// If parts that are not provisional contradict each other.
    pub(super) fn add(
        &mut self,
        held: &mut Option<u8>,
        from: ServerId,
        view: &AnswerView<'_>,
    ) -> Result<(), AnswersDiffer> {
        if let Some(index) = *held {
            let slot = &mut self.slots[usize::from(index)];
            let stored = slot.assembly.head();
            let received = view.head();
            if received.provisional && !stored.provisional {
                // A provisional part never replaces a certain one.
                return Ok(());
            }
            // A request may have got a new number since, or a lookup of its own.
            let answers_other_question = received.request != stored.request;
            if answers_other_question || (stored.provisional && (received != stored || slot.from != from)) {
                // Provisional answers may differ even with the same head, so start again and do not mix them.
                slot.assembly = Assembly::new(view);
                slot.from = from;
            } else {
                slot.assembly.take(view)?;
            }
            slot.store(view);
        } else if let Some(index) = self.begin(from, view) {
            self.slots[usize::from(index)].store(view);
            *held = Some(index);
        }
        Ok(())
    }

    fn begin(&mut self, from: ServerId, view: &AnswerView<'_>) -> Option<u8> {
        let assembly = Assembly::new(view);
        if let Some(index) = self.free.pop() {
            let slot = &mut self.slots[usize::from(index)];
            slot.assembly = assembly;
            slot.from = from;
            return Some(index);
        }
        let index = u8::try_from(self.slots.len()).ok().filter(|index| *index < SLOTS)?;
        let parts = (0..PARTICIPANTS_MAX).map(|_| PartHead::default()).collect();
        let steps = (0..STEPS).map(|_| <(OrderNo, TxId)>::default()).collect();
        self.slots.push(Slot { assembly, from, parts, steps });
        Some(index)
    }

    /// The answer in `index`, if all its parts have come.
    pub(super) fn whole(&mut self, index: u8) -> Option<AnswerView<'_>> {
        let slot = &self.slots[usize::from(index)];
        if !slot.assembly.is_whole() {
            return None;
        }
        self.whole.resize(WHOLE_LEN_MAX, 0);
        let mut body = BodyWriter::new(&mut self.whole);
        let end = put_answer(&mut body, AnswerKind::Answer, &slot.assembly.head(), slot, 0).ok()?;
        debug_assert_eq!(end, slot.total(), "the longest answer fits");
        let len = body.len();
        AnswerView::parse(AnswerKind::Answer, &self.whole[HEAD_LEN..len]).ok()
    }

    /// Frees the slot when its request has finished.
    pub(super) fn release(&mut self, index: u8) {
        self.free.push(index);
    }
}

#[cfg(test)]
mod tests {
    use ordain_types::{Instance, NodeId, OrderNo, ParticipantSeq, RequestNo, ServerId, SessionId, Timestamp};
    use ordain_wire::BodyWriter;
    use ordain_wire::answer::{AnswerHead, AnswerKind, put_parts};
    use ordain_wire::client::{ToClient, parse_to_client};

    use super::Reassembler;

    /// Adds one of the two parts of an answer. Returns whether the answer is whole now, or `None` for a contradiction.
    fn add(answers: &mut Reassembler, held: &mut Option<u8>, request: u64, order: u64, part: u8) -> Option<bool> {
        let request = RequestNo::new(request);
        let order = OrderNo::new(order);
        let head = AnswerHead { request, order, ts: Timestamp::new(5), instance: Instance::new(1), provisional: false };
        let mut bytes = [0; 200];
        let mut body = BodyWriter::new(&mut bytes);
        let only = std::iter::once((NodeId::new(part.into()), ParticipantSeq::new(1), std::iter::empty()));
        put_parts(&mut body, AnswerKind::Answer, &head, part..2, only).unwrap();
        let message = parse_to_client(body.bytes(), SessionId::default()).unwrap().next();
        let Some((_, ToClient::Answer(view))) = message else { panic!("{message:?}") };
        answers.add(held, ServerId::default(), &view).ok()?;
        Some(answers.whole(held.unwrap()).is_some())
    }

    #[test]
    fn the_answer_to_a_lookup_replaces_half_an_answer_to_the_request() {
        let mut answers = Reassembler::default();
        let mut held = None;
        assert_eq!(add(&mut answers, &mut held, 41, 7, 0), Some(false));
        assert_eq!(add(&mut answers, &mut held, 41, 8, 1), None, "one request has two places");
        assert_eq!(add(&mut answers, &mut held, 1, 7, 1), Some(false));
        assert_eq!(add(&mut answers, &mut held, 1, 7, 0), Some(true));
    }
}
