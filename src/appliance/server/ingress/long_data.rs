//! Passes pieces of data to `order`, and notes which readers take long transactions.
//!
//! **Not here**: joining the pieces (`order::uploads`), and ending pages before long data (`order::queries`).
use ordain_types::{DATA_MAX, Refusal};
use ordain_wire::client::ToServerMessages;
use ordain_wire::data::send::SendView;
use ordain_wire::data::{missing, reads_long};

use super::{Ingress, Source, set_request, timing};
use crate::messages::Reply;

impl Ingress {
    /// R-UPLOAD: passes a piece of data to `order`, which joins the pieces.
    #[inline(never)]
    pub(super) fn on_piece(
        &mut self,
        reply: Reply,
        piece: &SendView<'_>,
        next: &mut ToServerMessages<'_>,
        source: Source,
    ) {
        self.metrics.data_pieces.add((piece.total <= DATA_MAX).into());
        let mut timed = next.take_timed();
        // The last piece stands for its request, since it usually completes it.
        if piece.offset + piece.bytes.len() == piece.total {
            self.requests_read += 1;
            timed = self.sampler.choose(piece.request.request, timed, self.now);
        }
        if self.room_for_tail(source.is_heavy).is_none() {
            self.refuse(reply, piece.request.request, Refusal::Overloaded, 0);
            return;
        }
        let pushed = self.requests.push_with(|slot| {
            set_request(slot, reply, &piece.request, next.since(), source);
            slot.set_piece(piece);
            if let Some(timed) = timed {
                timing::mark(slot, timed, self.stamp);
            }
        });
        debug_assert!(pushed.is_ok(), "the ring has a free slot");
    }
}

/// Where the replies go for the sender of a piece, whose datagram has this body.
pub(super) fn to_uploader(reply: Reply, body: &[u8]) -> Reply {
    if missing::is_asked_for(body) { Reply { extras: reply.extras.with_upload_acks(), ..reply } } else { reply }
}

/// Where the pages go for a reader of whole transactions, whose datagram has this body.
#[inline(never)]
pub(super) fn to_reader(reply: Reply, body: &[u8]) -> Reply {
    if reads_long::is_in(body) { Reply { extras: reply.extras.with_long_data(), ..reply } } else { reply }
}
