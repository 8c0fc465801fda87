//! Joins pages into records, and decides what a follower requests next. Uses no socket and no clock.
//!
//! **Why apart.** Lost, late, duplicate and split pages are handled here, where tests can control their order.
//! **Invariants**: a record is handed on whole, once, in the order of its numbers.
//! **Limits**: one record under construction; [`CREDIT_MAX`] records on their way.
//! **Not here**: sending and waiting ([`super::Reader`]).

use crate::types::{LocalTime, NodeId, OrderNo, ParticipantSeq, Span, Timestamp, TxId};
use crate::wire::records::{Follow, RecordsView};

/// Maximum number of records in transit to a follower: as many as a usual socket buffer holds.
pub const CREDIT_MAX: u32 = 2_048;
const CREDIT_MIN: u32 = 64;
/// Interval between a follower's keep-alives.
const REPEAT: Span = Span::millis(250);

/// A transaction's place in the order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// The position in the one order.
    pub order: OrderNo,
    /// Its time stamp, in cluster time.
    pub ts: Timestamp,
    /// The transaction.
    pub tx: TxId,
    /// Its participants in the order asked for, each with the position in its sequence.
    pub parts: Vec<(NodeId, ParticipantSeq)>,
}

impl Record {
    /// The position in the sequence of `id`, if `id` is one of the participants.
    #[must_use]
    pub fn seq(&self, id: NodeId) -> Option<ParticipantSeq> {
        self.parts.iter().find(|part| part.0 == id).map(|part| part.1)
    }
}

/// A page does not continue where the previous one ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Broken;

/// Collects records from pages, and joins a record that is split across them.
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

/// How a follower handled a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PageOutcome {
    /// It continues where the previous page ended.
    Next,
    /// It belongs to an earlier subscription, or is a duplicate.
    Old,
    /// An earlier page was lost and must be requested again.
    Gap,
    /// The next record is past retention; records are available from this number.
    Gone(u64),
}

/// A follower's state: what it has received, and what it has requested.
#[derive(Debug)]
pub(super) struct Following {
    id: u32,
    next: u64,
    /// It has received nothing yet, and starts at the oldest retained record.
    is_anywhere: bool,
    joiner: Joiner,
    credit: u32,
    /// The number from which the current credit counts.
    asked_from: u64,
    /// When it last sent a request; `None` if one is due at once.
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

    /// Restarts from the current position under a new id, so that pages in transit are ignored.
    pub(super) fn restart(&mut self) {
        self.id = self.id.wrapping_add(1);
        self.joiner = Joiner::default();
        self.asked_at = None;
    }

    /// Takes a page; appends the records that it completes.
    pub(super) fn take(&mut self, view: &RecordsView<'_>, whole: &mut Vec<Record>) -> PageOutcome {
        let page = view.page();
        if view.id() != self.id || page.from < self.next {
            return PageOutcome::Old;
        }
        if page.gone_below && self.is_anywhere {
            self.next = page.from;
        }
        if page.from > self.next {
            return if page.gone_below { PageOutcome::Gone(page.from) } else { self.lost() };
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
        PageOutcome::Next
    }

    /// Handles a lost page. Halves the credit, because the socket's buffer may be too small.
    fn lost(&mut self) -> PageOutcome {
        self.credit = (self.credit / 2).max(CREDIT_MIN);
        self.restart();
        PageOutcome::Gap
    }

    /// The request to send now, if half the credit is used or a keep-alive is due.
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

    /// The message that ends the subscription.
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

    fn take(following: &mut Following, page: &[u8]) -> (PageOutcome, Vec<u64>) {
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
        assert_eq!(take(&mut following, &page(7, 5, 3, false)), (PageOutcome::Next, vec![5, 6, 7]));
        assert_eq!(take(&mut following, &page(7, 5, 3, false)), (PageOutcome::Old, vec![]));
        assert_eq!(take(&mut following, &page(6, 8, 3, false)), (PageOutcome::Old, vec![]));
        assert_eq!(take(&mut following, &page(7, 8, 0, false)), (PageOutcome::Next, vec![]));
        assert_eq!(following.next(), 8);
    }

    #[test]
    fn a_lost_page_is_asked_for_again_under_another_id_with_less_credit() {
        let mut following = Following::new(7, Some(1));
        following.ask(NOW);
        assert_eq!(take(&mut following, &page(7, 1, 4, false)).0, PageOutcome::Next);
        assert_eq!(take(&mut following, &page(7, 9, 4, false)), (PageOutcome::Gap, vec![]));
        let again = following.ask(NOW);
        assert_eq!(again, Some(Follow { id: 8, credit: CREDIT_MAX / 2, from: OrderNo::new(5) }));
        // What was on its way under the old id no longer counts.
        assert_eq!(take(&mut following, &page(7, 13, 4, false)), (PageOutcome::Old, vec![]));
        assert_eq!(take(&mut following, &page(8, 5, 4, false)), (PageOutcome::Next, vec![5, 6, 7, 8]));
    }

    #[test]
    fn credit_is_renewed_when_half_is_used_and_presence_told_in_time() {
        let mut following = Following::new(7, Some(1));
        following.ask(NOW);
        let mut from = 1;
        while following.next() < u64::from(CREDIT_MAX / 2) {
            assert_eq!(following.ask(NOW), None, "at {}", following.next());
            assert_eq!(take(&mut following, &page(7, from, 20, false)).0, PageOutcome::Next);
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
        assert_eq!(take(&mut following, &page(7, 90, 3, true)), (PageOutcome::Gone(90), vec![]));
        // Only a follower that starts at the oldest record may skip what is past retention.
        let mut following = Following::new(7, None);
        assert_eq!(take(&mut following, &page(7, 90, 3, true)), (PageOutcome::Next, vec![90, 91, 92]));
        assert_eq!(take(&mut following, &page(7, 99, 3, true)), (PageOutcome::Gone(99), vec![]));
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
        assert_eq!(take(&mut following, &first), (PageOutcome::Next, vec![]));
        assert_eq!(take(&mut following, &second), (PageOutcome::Next, vec![1]));
        let mut following = Following::new(7, Some(1));
        assert_eq!(take(&mut following, &second), (PageOutcome::Gap, vec![]));
        let mut following = Following::new(7, Some(1));
        take(&mut following, &first);
        assert_eq!(take(&mut following, &first), (PageOutcome::Gap, vec![]));
    }
}
