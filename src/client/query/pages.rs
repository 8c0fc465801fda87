//! Pages put together: what a reading still lacks, and what a follower asks for next. No socket, no clock.
//!
//! **Why apart.** What is lost, late, twice or cut is told apart here, where tests can say what comes in which order.
//! **Invariants**: a record is handed on whole, once, in the order of its numbers.
//! **Limits**: one record under construction; [`CREDIT_MAX`] records on their way.
//! **Not here**: sending and waiting ([`super::Reader`]).

use crate::types::{LocalTime, NodeId, OrderNo, ParticipantSeq, Span, Timestamp, TxId};
use crate::wire::records::{Follow, RecordsView};

/// Most records on their way to a follower: what a socket's usual buffer holds.
pub const CREDIT_MAX: u32 = 2_048;
const CREDIT_MIN: u32 = 64;
/// How often a follower says that it is there.
const REPEAT: Span = Span::millis(250);

/// A transaction's place in the order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// The position in the one order.
    pub order: OrderNo,
    /// When, in cluster time.
    pub ts: Timestamp,
    /// The transaction.
    pub tx: TxId,
    /// Its participants in the order asked for, each with the position in its sequence.
    pub parts: Vec<(NodeId, ParticipantSeq)>,
}

impl Record {
    /// The position in a participant's sequence, if it is one.
    #[must_use]
    pub fn seq(&self, id: NodeId) -> Option<ParticipantSeq> {
        self.parts.iter().find(|part| part.0 == id).map(|part| part.1)
    }
}

/// A page does not go on where the one before ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Broken;

/// Joins the records of pages, of which one may be cut.
#[derive(Debug, Default)]
pub(super) struct Joiner {
    cut: Option<Record>,
}

impl Joiner {
    /// Appends the records that a page completes.
    pub(super) fn join(&mut self, view: &RecordsView<'_>, whole: &mut Vec<Record>) -> Result<(), Broken> {
        for told in view.records() {
            let mut record = match (self.cut.take(), told.first) {
                (None, 0) => Record { order: told.order, ts: told.ts, tx: told.tx, parts: Vec::new() },
                (Some(cut), first) if cut.order == told.order && cut.parts.len() == usize::from(first) => cut,
                _ => return Err(Broken),
            };
            record.parts.extend(told.parts());
            if record.parts.len() == usize::from(told.total) {
                whole.push(record);
            } else {
                self.cut = Some(record);
            }
        }
        Ok(())
    }

    /// Whether the rest of a record is to come.
    pub(super) const fn is_cut(&self) -> bool {
        self.cut.is_some()
    }
}

/// What became of a page that came to a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Took {
    /// It goes on where the one before ended.
    Next,
    /// Of an earlier subscription, or here already.
    Old,
    /// Something before it was lost: to be asked for again.
    Gap,
    /// What was to come next is past retention; it goes on from this number.
    Gone(u64),
}

/// One who follows the order: what it has, and what it has asked for.
#[derive(Debug)]
pub(super) struct Following {
    id: u32,
    next: u64,
    /// It has nothing yet, and begins wherever retention does.
    is_anywhere: bool,
    joiner: Joiner,
    credit: u32,
    /// Where the credit in force began.
    asked_from: u64,
    /// When it last asked; `None`: it must, at once.
    asked_at: Option<LocalTime>,
}

impl Following {
    /// From a number on, or from the oldest retained.
    pub(super) fn new(id: u32, from: Option<u64>) -> Self {
        let next = from.map_or(1, |from| from.max(1));
        let joiner = Joiner::default();
        Self { id, next, is_anywhere: from.is_none(), joiner, credit: CREDIT_MAX, asked_from: 0, asked_at: None }
    }

    /// The next record that it lacks.
    pub(super) const fn next(&self) -> u64 {
        self.next
    }

    /// Begins anew from what it has, under another id: what is on its way is of no use.
    pub(super) fn restart(&mut self) {
        self.id = self.id.wrapping_add(1);
        self.joiner = Joiner::default();
        self.asked_at = None;
    }

    /// Takes a page; appends the records that it completes.
    pub(super) fn take(&mut self, view: &RecordsView<'_>, whole: &mut Vec<Record>) -> Took {
        let page = view.page();
        if view.id() != self.id || page.from < self.next {
            return Took::Old;
        }
        if page.gone_below && self.is_anywhere {
            self.next = page.from;
        }
        if page.from > self.next {
            return if page.gone_below { Took::Gone(page.from) } else { self.lost() };
        }
        let had = whole.len();
        let joined = self.joiner.join(view, whole);
        let dense = whole[had..].iter().zip(self.next..).all(|(record, number)| record.order.get() == number);
        if joined.is_err() || !dense {
            whole.truncate(had);
            return self.lost();
        }
        self.next += (whole.len() - had) as u64;
        self.is_anywhere = false;
        Took::Next
    }

    /// Fewer at a time: the socket's buffer may be too small for so many.
    fn lost(&mut self) -> Took {
        self.credit = (self.credit / 2).max(CREDIT_MIN);
        self.restart();
        Took::Gap
    }

    /// What to ask for now, if anything: half the credit is used, or it is time to say that one is there.
    pub(super) fn ask(&mut self, now: LocalTime) -> Option<Follow> {
        let used = self.next - self.asked_from.min(self.next);
        let is_half = used >= u64::from(self.credit / 2);
        if let Some(at) = self.asked_at
            && !is_half
            && now.since(at) < REPEAT
        {
            return None;
        }
        if is_half && self.asked_at.is_some() {
            self.credit = self.credit.saturating_add(self.credit / 8).min(CREDIT_MAX);
        }
        (self.asked_at, self.asked_from) = (Some(now), self.next);
        Some(Follow { id: self.id, credit: self.credit, from: OrderNo::new(self.next) })
    }

    /// What tells the server that it ends.
    pub(super) const fn end(&self) -> Follow {
        Follow { id: self.id, credit: 0, from: OrderNo::new(self.next) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::records::{Page, RecordSource, RecordsWriter};

    struct Wide(u64, u8);

    impl RecordSource for Wide {
        fn head(&self) -> (OrderNo, Timestamp, TxId) {
            (OrderNo::new(self.0), Timestamp::new(self.0), TxId::default())
        }
        fn total(&self) -> u8 {
            self.1
        }
        fn part(&self, index: u8) -> (NodeId, ParticipantSeq) {
            (NodeId::new(index.into()), ParticipantSeq::new(self.0))
        }
    }

    /// A page of these orders, one part each.
    fn page(id: u32, from: u64, count: u64, gone_below: bool) -> Vec<u8> {
        let mut buffer = vec![0; 4_000];
        let mut writer = RecordsWriter::new(&mut buffer, id);
        for order in from..from + count {
            writer.push(&Wide(order, 1), 0).unwrap();
        }
        let len = writer.finish(&Page { more: false, gone_below, from, next: from + count });
        buffer.truncate(len);
        buffer
    }

    fn take(following: &mut Following, page: &[u8]) -> (Took, Vec<u64>) {
        let mut whole = Vec::new();
        let took = following.take(&RecordsView::parse(page).unwrap(), &mut whole);
        (took, whole.iter().map(|record| record.order.get()).collect())
    }

    const NOW: LocalTime = LocalTime::new(1 << 40);

    #[test]
    fn pages_in_order_are_handed_on_and_what_is_old_is_not() {
        let mut following = Following::new(7, Some(5));
        assert_eq!(following.ask(NOW), Some(Follow { id: 7, credit: CREDIT_MAX, from: OrderNo::new(5) }));
        assert_eq!(following.ask(NOW), None);
        assert_eq!(take(&mut following, &page(7, 5, 3, false)), (Took::Next, vec![5, 6, 7]));
        assert_eq!(take(&mut following, &page(7, 5, 3, false)), (Took::Old, vec![]));
        assert_eq!(take(&mut following, &page(6, 8, 3, false)), (Took::Old, vec![]));
        assert_eq!(take(&mut following, &page(7, 8, 0, false)), (Took::Next, vec![]));
        assert_eq!(following.next(), 8);
    }

    #[test]
    fn a_lost_page_is_asked_for_again_under_another_id_with_less_credit() {
        let mut following = Following::new(7, Some(1));
        following.ask(NOW);
        assert_eq!(take(&mut following, &page(7, 1, 4, false)).0, Took::Next);
        assert_eq!(take(&mut following, &page(7, 9, 4, false)), (Took::Gap, vec![]));
        let again = following.ask(NOW);
        assert_eq!(again, Some(Follow { id: 8, credit: CREDIT_MAX / 2, from: OrderNo::new(5) }));
        // What was on its way under the old id no longer counts.
        assert_eq!(take(&mut following, &page(7, 13, 4, false)), (Took::Old, vec![]));
        assert_eq!(take(&mut following, &page(8, 5, 4, false)), (Took::Next, vec![5, 6, 7, 8]));
    }

    #[test]
    fn credit_is_renewed_when_half_is_used_and_presence_told_in_time() {
        let mut following = Following::new(7, Some(1));
        following.ask(NOW);
        let mut from = 1;
        while following.next() < u64::from(CREDIT_MAX / 2) {
            assert_eq!(following.ask(NOW), None, "at {}", following.next());
            assert_eq!(take(&mut following, &page(7, from, 20, false)).0, Took::Next);
            from += 20;
        }
        let renewed = following.ask(NOW);
        assert_eq!(renewed, Some(Follow { id: 7, credit: CREDIT_MAX, from: OrderNo::new(from) }));
        let later = NOW.plus(REPEAT);
        assert_eq!((following.ask(NOW), following.ask(later)), (None, renewed));
        assert_eq!(following.end().credit, 0);
    }

    #[test]
    fn retention_that_overtook_is_told() {
        let mut following = Following::new(7, Some(1));
        assert_eq!(take(&mut following, &page(7, 90, 3, true)), (Took::Gone(90), vec![]));
        // Whoever begins with the oldest is not behind, but only then.
        let mut following = Following::new(7, None);
        assert_eq!(take(&mut following, &page(7, 90, 3, true)), (Took::Next, vec![90, 91, 92]));
        assert_eq!(take(&mut following, &page(7, 99, 3, true)), (Took::Gone(99), vec![]));
    }

    /// A record in two pieces comes whole; its second piece alone, or another's, is a gap.
    #[test]
    fn a_cut_record_is_joined_or_asked_for_again() {
        let piece = |order, first, room| {
            let mut buffer = vec![0; room];
            let mut writer = RecordsWriter::new(&mut buffer, 7);
            writer.push(&Wide(order, 64), first).unwrap();
            let len = writer.finish(&Page { more: first == 0, gone_below: false, from: order, next: order });
            buffer.truncate(len);
            buffer
        };
        let (first, second) = (piece(1, 0, 500), piece(1, 36, 500));
        let mut following = Following::new(7, Some(1));
        assert_eq!(take(&mut following, &first), (Took::Next, vec![]));
        assert_eq!(take(&mut following, &second), (Took::Next, vec![1]));
        let mut following = Following::new(7, Some(1));
        assert_eq!(take(&mut following, &second), (Took::Gap, vec![]));
        let mut following = Following::new(7, Some(1));
        take(&mut following, &first);
        assert_eq!(take(&mut following, &first), (Took::Gap, vec![]));
    }
}
