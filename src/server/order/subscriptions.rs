//! Tracks the clients that follow the order, and assigns the server's limited follower slots.
//!
//! **Why a follower with an unproved address gets no slot.** Anybody can replay a recorded FOLLOW from many ports. Such
//! a follower gets one page for each FOLLOW, and can evict only other unproved ones ([`crate::wire::address_validation`]).
//! **Limits**: [`FOLLOWERS_MAX`] slots, `read.followers_per_key` of them for one principal; [`UNPROVED_MAX`] followers
//! without a slot. An evicted follower continues with its next FOLLOW.
use super::queries::{FOLLOWERS_MAX, GATHER};
use crate::server::messages::{Reply, Trust};
use crate::types::{LocalTime, Refusal, RequestNo};
use crate::wire::client::Refused;
use crate::wire::records::Follow;

/// Maximum number of followers whose address is not proved.
pub(super) const UNPROVED_MAX: usize = 64;

/// A client that follows the order.
#[derive(Clone, Copy, Debug)]
pub(super) struct Follower {
    pub(super) desk: usize,
    pub(super) reply: Reply,
    pub(super) id: u32,
    /// The next record to be sent, and its part.
    pub(super) next: u64,
    pub(super) part: u8,
    /// The end of the last non-empty page. A FOLLOW that starts there proves that the follower received that page.
    pub(super) page_end: Option<u64>,
    /// The first record that there is no credit for.
    pub(super) until: u64,
    /// The follower sent a request since its last page, so it is sent its position even if nothing is new.
    pub(super) asked: bool,
    pub(super) heard: LocalTime,
    pub(super) sent: LocalTime,
}

impl Follower {
    fn is(&self, desk: usize, reply: &Reply) -> bool {
        self.desk == desk && self.reply.address == reply.address && self.reply.principal == reply.principal
    }

    pub(super) fn has_place(&self) -> bool {
        self.reply.trust == Trust::Proved
    }

    /// When the follower's next page is due, if ever, given that the order ends at `end`.
    pub(super) fn due(&self, end: u64, full: u64) -> LocalTime {
        if !self.asked && !self.has_place() {
            return LocalTime::NEVER;
        }
        let waiting = end.min(self.until).saturating_sub(self.next);
        if self.asked || self.part > 0 || waiting >= full {
            return LocalTime::default();
        }
        if waiting == 0 { LocalTime::NEVER } else { self.sent.plus(GATHER) }
    }
}

/// Handles a FOLLOW, with which a follower starts, continues, restarts or ends.
pub(super) fn enrol(
    followers: &mut Vec<Follower>,
    per_key: usize,
    desk: usize,
    mut reply: Reply,
    follow: &Follow,
    now: LocalTime,
) -> Option<Refused> {
    let Follow { id, credit, from } = *follow;
    if credit == 0 {
        followers.retain(|follower| !follower.is(desk, &reply));
        return None;
    }
    let from = from.get().max(1);
    let at = followers.iter().position(|follower| follower.is(desk, &reply));
    let known = at.map(|at| followers[at]);
    let has_place = known.is_some_and(|known| known.has_place());
    if !has_place && !has_room(followers, per_key, &reply) {
        let (reason, request) = (Refusal::Overloaded, RequestNo::default());
        return Some(Refused { request, retry_after_us: 1_000_000, reason, is_final: false, detail: 0 });
    }
    let goes_on = known.filter(|known| known.id == id);
    let (page_end, sent) = goes_on.map(|known| (known.page_end, known.sent)).unwrap_or_default();
    if has_place || page_end == Some(from) {
        reply.trust = Trust::Proved;
    }
    // Records from `from` to `next` are in flight. If they were lost, the follower restarts with a new id.
    let (next, part) = goes_on.filter(|known| from <= known.next).map_or((from, 0), |known| (known.next, known.part));
    let until = from.saturating_add(u64::from(credit));
    let follower = Follower { desk, reply, id, next, part, page_end, until, asked: true, heard: now, sent };
    match at.or_else(|| pushed_out(followers).filter(|_| !follower.has_place())) {
        Some(at) => followers[at] = follower,
        None => followers.push(follower),
    }
    None
}

fn has_room(followers: &[Follower], per_key: usize, reply: &Reply) -> bool {
    let placed = followers.iter().filter(|follower| follower.has_place());
    let own = placed.clone().filter(|follower| follower.reply.principal == reply.principal);
    placed.count() < FOLLOWERS_MAX && own.count() < per_key
}

/// The unproved follower that must make room for another, if one must.
fn pushed_out(followers: &[Follower]) -> Option<usize> {
    let unproved = (0..followers.len()).filter(|at| !followers[*at].has_place());
    unproved.clone().min_by_key(|at| followers[*at].heard).filter(|_| unproved.count() >= UNPROVED_MAX)
}
