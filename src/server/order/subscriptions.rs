//! Tracks the subscribers, and assigns the server's limited slots to them.
//!
//! **Why a subscriber with an unvalidated address gets no slot.** Anybody can replay a recorded FOLLOW from many ports.
//! Such a subscriber gets one page for each FOLLOW, and can evict only other unvalidated ones
//! ([`crate::wire::address_validation`]).
//! **Limits**: [`SUBSCRIBERS_MAX`] slots, `read.subscribers_per_key` of them for one principal; [`UNPROVED_MAX`]
//! subscribers without a slot. An evicted subscriber continues with its next FOLLOW.
use super::queries::{GATHER, SUBSCRIBERS_MAX};
use crate::server::messages::{Reply, Trust};
use crate::types::{LocalTime, Refusal, RequestNo};
use crate::wire::client::Refused;
use crate::wire::records::Follow;

/// Maximum number of subscribers whose address is not validated.
pub(super) const UNPROVED_MAX: usize = 64;

/// A client that follows the order.
#[derive(Clone, Copy, Debug)]
pub(super) struct Subscriber {
    pub(super) link: usize,
    pub(super) reply: Reply,
    pub(super) id: u32,
    /// The next record to be sent, and its part.
    pub(super) next: u64,
    pub(super) part: u8,
    /// The end of the last non-empty page. A FOLLOW that starts there proves that the subscriber received that page.
    pub(super) page_end: Option<u64>,
    /// The first record that there is no credit for.
    pub(super) until: u64,
    /// The subscriber sent a request since its last page, so it is sent its position even if nothing is new.
    pub(super) awaits_reply: bool,
    pub(super) heard: LocalTime,
    pub(super) sent: LocalTime,
}

impl Subscriber {
    fn is(&self, link: usize, reply: &Reply) -> bool {
        self.link == link && self.reply.address == reply.address && self.reply.principal == reply.principal
    }

    pub(super) fn has_slot(&self) -> bool {
        self.reply.trust == Trust::Proved
    }

    /// When the subscriber's next page is due, if ever, given that the order ends at `end`.
    pub(super) fn due(&self, end: u64, full: u64) -> LocalTime {
        if !self.awaits_reply && !self.has_slot() {
            return LocalTime::NEVER;
        }
        let waiting = end.min(self.until).saturating_sub(self.next);
        if self.awaits_reply || self.part > 0 || waiting >= full {
            return LocalTime::default();
        }
        if waiting == 0 { LocalTime::NEVER } else { self.sent.plus(GATHER) }
    }
}

/// Handles a FOLLOW, with which a subscriber starts, continues, restarts or ends.
pub(super) fn subscribe(
    subscribers: &mut Vec<Subscriber>,
    per_key: usize,
    link: usize,
    mut reply: Reply,
    follow: &Follow,
    now: LocalTime,
) -> Option<Refused> {
    let Follow { id, credit, from } = *follow;
    if credit == 0 {
        subscribers.retain(|subscriber| !subscriber.is(link, &reply));
        return None;
    }
    let from = from.get().max(1);
    let at = subscribers.iter().position(|subscriber| subscriber.is(link, &reply));
    let known = at.map(|at| subscribers[at]);
    let has_slot = known.is_some_and(|known| known.has_slot());
    if !has_slot && !has_room(subscribers, per_key, &reply) {
        let (reason, request) = (Refusal::Overloaded, RequestNo::default());
        return Some(Refused { request, retry_after_us: 1_000_000, reason, is_final: false, detail: 0 });
    }
    let goes_on = known.filter(|known| known.id == id);
    let (page_end, sent) = goes_on.map(|known| (known.page_end, known.sent)).unwrap_or_default();
    if has_slot || page_end == Some(from) {
        reply.trust = Trust::Proved;
    }
    // Records from `from` to `next` are in flight. If they were lost, the subscriber restarts with a new id.
    let (next, part) = goes_on.filter(|known| from <= known.next).map_or((from, 0), |known| (known.next, known.part));
    let until = from.saturating_add(u64::from(credit));
    let subscriber = Subscriber { link, reply, id, next, part, page_end, until, awaits_reply: true, heard: now, sent };
    match at.or_else(|| to_evict(subscribers).filter(|_| !subscriber.has_slot())) {
        Some(at) => subscribers[at] = subscriber,
        None => subscribers.push(subscriber),
    }
    None
}

fn has_room(subscribers: &[Subscriber], per_key: usize, reply: &Reply) -> bool {
    let with_slot = subscribers.iter().filter(|subscriber| subscriber.has_slot());
    let own = with_slot.clone().filter(|subscriber| subscriber.reply.principal == reply.principal);
    with_slot.count() < SUBSCRIBERS_MAX && own.count() < per_key
}

/// The unvalidated subscriber to evict for a new one, if they are at their limit.
fn to_evict(subscribers: &[Subscriber]) -> Option<usize> {
    let unproved = (0..subscribers.len()).filter(|at| !subscribers[*at].has_slot());
    unproved.clone().min_by_key(|at| subscribers[*at].heard).filter(|_| unproved.count() >= UNPROVED_MAX)
}
