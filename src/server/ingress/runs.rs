//! Finds the runs in a datagram (R-RUN), and writes their tails as frames hold them, so that `order` only copies them.
//!
//! **Invariants**: the requests of a run are neighbours in one datagram, so nothing ever waits for a run to fill. They
//! differ in nothing that admission looks at. Their answers take no more slots than the longest single answer.

use ordain_flow::Cost;
use ordain_wire::client::{RequestView, ToServerMessages};
use ordain_wire::data::votes;
use ordain_wire::frame::TailEntry;

use crate::order::delivery_budget::{LONGEST_ANSWER, slots};

/// Moves up to `most` requests that continue `head` from `messages` into `space`. Returns their number and bytes.
#[inline(never)]
pub(super) fn take_tail(
    (head, head_data): (&RequestView<'_>, &[u8]),
    messages: &mut ToServerMessages<'_>,
    most: usize,
    space: &mut [u8],
) -> (usize, usize) {
    let class = |(parts, len): (usize, usize)| {
        (Cost::of(parts, head.depth).with_data(len), len == 0, slots(parts, head.depth.into()))
    };
    let shape = (head.participants.len(), head_data.len());
    let (most, mut count, mut len) = (most.min(LONGEST_ANSWER / class(shape).2 - 1), 0, 0);
    messages.take_requests(
        #[inline(always)]
        |&RequestView { request, tx, depth, retry, participants }, data| {
            let own = (participants.len(), data.len());
            // No request has the number 0, so a run does not wrap.
            let continues = count < most
                && request.get() == head.request.get().wrapping_add(count as u64 + 1)
                && (depth, retry) == (head.depth, head.retry)
                && !votes::any_reserved(participants)
                && (own == shape || class(own) == class(shape));
            if continues && let Some(written) = (TailEntry { tx, participants, data }).write(&mut space[len..]) {
                (count, len) = (count + 1, len + written);
                return true;
            }
            false
        },
    );
    (count, len)
}
