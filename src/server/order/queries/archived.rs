//! Lets a request wait until the archive's thread has read what it needs.
//!
//! **Limits**: [`PARKED_MAX`] requests wait, a quarter of them of one principal, for up to [`WAIT_MAX`]. Their clients
//! repeat the others.

use std::collections::VecDeque;

use ordain_types::{LocalTime, OrderNo, ParticipantSeq, Span, Timestamp};
use ordain_wire::command::Change;
use ordain_wire::data::backlog::Action;
use ordain_wire::history::Landmark;
use ordain_wire::records::Lookup;
use ordain_wire::transaction::TransactionView;

use super::subscriber::{Key, Subscriber};
use super::{Readers, Source};
use crate::messages::{QuerySlot, Reading};
use crate::order::archive::cache::{Cache, Unread};

const PARKED_MAX: usize = 512;
const WAIT_MAX: Span = Span::secs(1);

/// The requests that wait, each with its link and since when.
#[derive(Debug, Default)]
pub(super) struct Parked {
    waiting: VecDeque<(usize, QuerySlot, LocalTime)>,
    /// So many of the first are tried again.
    due: usize,
    /// Since when the one that is being served has waited.
    since: Option<LocalTime>,
}

impl Parked {
    pub(super) const BYTES: usize = PARKED_MAX * size_of::<(usize, QuerySlot, LocalTime)>();

    pub(super) fn new() -> Self {
        Self { waiting: VecDeque::with_capacity(PARKED_MAX), ..Self::default() }
    }

    #[inline]
    pub(super) const fn has_due(&self) -> bool {
        self.due > 0
    }

    pub(super) fn pop(&mut self) -> Option<(usize, QuerySlot)> {
        self.since = None;
        self.due = self.due.checked_sub(1)?;
        let (link, slot, since) = self.waiting.pop_front()?;
        self.since = Some(since);
        Some((link, slot))
    }

    /// Returns false if it is dropped.
    pub(super) fn push(&mut self, link: usize, slot: &QuerySlot, now: LocalTime) -> bool {
        while self.due == 0 && self.waiting.pop_front_if(|(.., since)| now.since(*since) >= WAIT_MAX).is_some() {}
        let own = || self.waiting.iter().filter(|(_, it, _)| it.reply.principal == slot.reply.principal).count();
        let fits = self.since.map_or_else(|| own() < PARKED_MAX / 4, |since| now.since(since) < WAIT_MAX);
        let fits = fits && self.waiting.len() < PARKED_MAX;
        self.waiting.extend(fits.then(|| (link, *slot, self.since.unwrap_or(now))));
        fits
    }
}

/// What the archive says about a request.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Archived {
    /// That of the reader's last transaction.
    pub(super) landmark: Option<Landmark>,
    /// The transaction after the number in a change.
    pub(super) next: Option<(OrderNo, Timestamp)>,
    /// The reader may not read the transaction that it names.
    pub(super) is_forbidden: bool,
}

fn first<T>(
    cache: &mut Cache,
    source: Source<'_>,
    lookup: Lookup,
    see: impl Fn(&TransactionView<'_>) -> T,
) -> Result<Option<T>, Unread> {
    let mut seen = None;
    let page = cache.read(source.ledger, lookup, 1, |bytes| {
        seen = TransactionView::split(bytes).ok().flatten().map(|(it, _)| see(&it));
        false
    })?;
    Ok(seen.filter(|_| !page.gone_below))
}

impl Readers {
    pub(in crate::order) const fn cache(&mut self) -> &mut Cache {
        &mut self.pager.cache
    }

    /// Chunks have come, so all that wait try again.
    pub(in crate::order) fn on_chunks(&mut self) {
        self.parked.due = self.parked.waiting.len();
        if std::mem::take(&mut self.pager.has_blocked) {
            self.table.update_all(Subscriber::unblock);
        }
    }

    /// Gets all from the archive that it takes to serve a request.
    pub(super) fn consult_archive(
        &mut self,
        source: Source<'_>,
        link: usize,
        slot: &QuerySlot,
        lookup: Option<Lookup>,
    ) -> Result<Archived, Unread> {
        let (cache, mut found) = (&mut self.pager.cache, Archived::default());
        let Some(lookup) = lookup else { return self.consult_for_change(source, slot) };
        let is_renewal = |id| {
            let known = self.table.find(Key::new(link, &slot.reply, Some(slot.reply.session)));
            known.is_some_and(|at| self.table.get(at).id == id)
        };
        let is_pushed = match slot.reading {
            Some(Reading::Subscribe(it)) if it.cancel || is_renewal(it.id) => return Ok(found),
            reading => matches!(reading, Some(Reading::Subscribe(_) | Reading::Follow(_))),
        };
        if !cache.is_concerned(source.ledger, lookup) {
            return Ok(found);
        }
        if let Some(seen) = slot.seen.filter(|it| it.landmark != Landmark::NONE && !matches!(lookup, Lookup::Tx(_))) {
            let last =
                lookup.at(if let Lookup::Order(_) = lookup { seen.landmark.order.get() } else { seen.seq.get() });
            found.landmark = match first(cache, source, last, |it| Landmark::of(it.order, it.ts, it.tx)) {
                // Nobody needs that one any more.
                Err(Unread::Elsewhere) if cache.read(source.ledger, lookup, 1, |_| false) != Err(Unread::Pending) => {
                    None
                }
                Err(_) => return Err(Unread::Pending),
                Ok(landmark) => landmark,
            };
        }
        if is_pushed {
            // An empty first page would tell the subscriber that it is served well, and end its search for a gap.
            (cache.read(source.ledger, lookup, 1, |_| false) != Err(Unread::Pending))
                .then_some(())
                .ok_or(Unread::Pending)?;
        } else {
            let may_read =
                |it: &TransactionView<'_>| it.parts().any(|(id, _)| self.rules.allowed.names(slot.reply.principal, id));
            found.is_forbidden = first(cache, source, lookup, may_read)? == Some(false);
        }
        Ok(found)
    }

    fn consult_for_change(&mut self, source: Source<'_>, slot: &QuerySlot) -> Result<Archived, Unread> {
        let (Some(Reading::Backlog(message)), true) = (slot.reading, source.ledger.has_archive_format()) else {
            return Ok(Archived::default());
        };
        let (cursor, known) = (message.subject(), source.ledger.backlog(message.subject()));
        let seq = match (message.action, known) {
            (Action::Change(Change::Ack { seq }), Some(known)) if known.acked < seq => seq,
            (Action::Change(Change::AddCursor { after: Some(seq), .. }), None) => seq,
            _ => return Ok(Archived::default()),
        };
        let next = seq.get().saturating_add(1);
        let lookup = cursor
            .participant()
            .map_or(Lookup::Order(OrderNo::new(next)), |id| Lookup::Participant(id, ParticipantSeq::new(next)));
        match first(&mut self.pager.cache, source, lookup, |it| (it.order, it.ts)) {
            // An acknowledgement does without. Its cursor then holds the archives a little longer.
            Err(Unread::Elsewhere) if known.is_some() => Ok(Archived::default()),
            next => Ok(Archived { next: next?, ..Archived::default() }),
        }
    }
}
