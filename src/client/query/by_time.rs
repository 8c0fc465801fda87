//! [`Reader::bookmark_before`]: finds a time in a sequence.
//!
//! **Why in the client.** Timestamps rise along the order, so a binary search needs nothing but ordinary queries, with
//! their rights, from servers of any release.

use ordain_types::{NodeId, OrderNo, ParticipantSeq, Timestamp};
use ordain_wire::records::Lookup;

use super::error::QueryError;
use super::reader::Reader;
use crate::subscription::bookmark::{Bookmark, Position};

impl Reader {
    /// The bookmark just before a participant's first transaction at `time` or later; with `None`, before the first of
    /// the whole order. Subscribe with it to start at that time. If there is none that late, it is the end.
    ///
    /// # Errors
    /// [`QueryError::Gone`] if the servers no longer have all transactions since then. Otherwise as [`Reader::page`].
    pub fn bookmark_before(&mut self, participant: Option<NodeId>, time: Timestamp) -> Result<Bookmark, QueryError> {
        let of = |id| Lookup::Participant(id, ParticipantSeq::default());
        let (lookup, mut records) = (participant.map_or(Lookup::Order(OrderNo::default()), of), Vec::new());
        let mut late = self.page(lookup.at(u64::MAX), 1, &mut records)?.next.max(1);
        let mut early = Bookmark::new(participant, Position::new(self.instance, ParticipantSeq::default()));
        let mut gone_before = None;
        while let Some(open @ 1..) = late.checked_sub(early.position().seq.get() + 1) {
            let middle = late - open.div_ceil(2);
            records.clear();
            let page = self.page(lookup.at(middle), 1, &mut records)?;
            match records.first().filter(|it| it.ts < time) {
                Some(it) => early = early.after(ParticipantSeq::new(page.from), it.order, it.ts, it.tx),
                None => (late, gone_before) = (middle, page.gone_below.then_some(page.from)),
            }
        }
        gone_before
            .filter(|_| early.position().seq.get() < late)
            .map_or(Ok(early), |from| Err(QueryError::Gone { from }))
    }
}
