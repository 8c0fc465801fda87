//! The result of a request, and the place in it, as owned values.
//!
//! **Why flat.** The histories of all participants share one list, so that a place takes at most two allocations
//! however many participants it has.

use ordain_session::sans_io::{Completion, Early, End, Handle, Proof};
use ordain_session::shared::outcome_error::OutcomeError;
use ordain_session::shared::short_list::ShortList;
use ordain_session::shared::ticket::Ticket;
use ordain_session::trace::line::{Earlier, Line, Outcome, Part};
use ordain_types::{
    Instance, LocalTime, NodeId, OrderNo, ParticipantSeq, Refusal, RequestNo, ServerId, SessionId, Span, Timestamp,
    TxId,
};
use ordain_wire::answer::AnswerView;

use super::error::OrderError;
use super::send_error::SendError;

/// A transaction's place: its number in the total order, and its number in the sequence of each participant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    /// The transaction.
    pub tx: TxId,
    /// The instance of the order. If it differs from an earlier answer's, the numbering has restarted.
    pub instance: Instance,
    /// The order number: the position in the total order, from 1.
    pub order: OrderNo,
    /// The transaction's timestamp, in cluster time.
    pub ts: Timestamp,
    /// Whether the place and its histories may still be corrected. Only ever set with
    /// [`Provisional::PassOn`](crate::Provisional::PassOn), which says what you may do with such a place.
    pub provisional: bool,
    parts: ShortList<Part>,
    history: Vec<(OrderNo, TxId)>,
}

/// A transaction's place in one participant's sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlacePart<'a> {
    /// The participant.
    pub id: NodeId,
    /// The position in the participant's sequence, from 1.
    pub seq: ParticipantSeq,
    /// The preceding transactions in that sequence, newest first: as many as requested, or fewer at its start.
    pub history: &'a [(OrderNo, TxId)],
}

impl Place {
    /// The ticket with which to [wait for an outcome](crate::Outcomes::wait).
    #[must_use]
    pub fn ticket(&self) -> Ticket {
        Ticket::new((self.order.get(), self.ts.get(), self.tx), 0, self.parts().map(|part| part.id.get()))
    }

    /// Copies the place out of an answer.
    #[inline]
    fn of(tx: TxId, view: &AnswerView<'_>) -> Self {
        let head = view.head();
        let mut history = Vec::new();
        for part in view.parts() {
            history.extend(part.history.iter());
        }
        let parts = view.parts().map(|part| {
            let depth = u8::try_from(part.history.len()).unwrap_or(u8::MAX);
            Part { id: part.id, seq: part.seq, depth }
        });
        Self {
            tx,
            instance: head.instance,
            order: head.order,
            ts: head.ts,
            provisional: head.provisional,
            parts: parts.collect(),
            history,
        }
    }

    /// The place in each participant's sequence, in the order of the request.
    pub fn parts(&self) -> impl ExactSizeIterator<Item = PlacePart<'_>> {
        let mut rest = &self.history[..];
        self.parts.iter().map(move |Part { id, seq, depth }| {
            let (history, others) = rest.split_at(usize::from(*depth));
            rest = others;
            PlacePart { id: *id, seq: *seq, history }
        })
    }
}

/// The result of a submitted request, from [`Client::next_sent`](crate::Client::next_sent). With
/// [`Provisional::PassOn`](crate::Provisional::PassOn), a request without data may have two: see [`Sent::is_last`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Sent {
    /// What was returned when it was submitted.
    pub handle: Handle,
    /// The value of [`Ask::user`](crate::Ask::user).
    pub user: u64,
    /// The transaction.
    pub tx: TxId,
    /// Its place, or the error.
    pub result: Result<Place, SendError>,
    /// If it got a provisional answer: when, and whether that was confirmed.
    pub early: Option<Early>,
    /// The history depth requested.
    pub depth: u8,
    /// The session that the request was sent in.
    pub session: SessionId,
    /// The request's number in that session.
    pub request: RequestNo,
    /// The server that it was sent to first.
    pub server: ServerId,
    /// The instance known when it ended.
    pub instance: Instance,
    /// When it was submitted. All times are on `CLOCK_MONOTONIC`.
    pub submitted: LocalTime,
    /// When it was first sent; `None` if it was not.
    pub sent: Option<LocalTime>,
    /// When it ended.
    pub ended: LocalTime,
    /// How often it was sent.
    pub attempts: u32,
    /// For a [call](crate::Client::try_call) that has a place: its result, or why that did not come.
    pub outcome: Option<Result<Vec<u8>, OutcomeError>>,
    /// For a call that was declined: the shard whose function has declined it. `None` if the answer does not name it,
    /// as when only some of the call's participants commit together.
    pub declined_by: Option<NodeId>,
    pub(super) traced: Outcome,
}

impl Sent {
    /// Whether this is the request's final result. If not, its place is provisional, and one more result with
    /// the same handle follows.
    #[must_use]
    pub fn is_last(&self) -> bool {
        !self.result.as_ref().is_ok_and(|place| place.provisional)
    }

    /// The latency: the time from its first send to its end.
    #[must_use]
    pub fn took(&self) -> Span {
        self.ended.since(self.sent.unwrap_or(self.ended))
    }

    /// Converts it to a line of a trace, for `ordain verify`. `asked` are the participants that it was
    /// submitted with.
    #[doc(hidden)]
    #[must_use]
    pub fn line(&self, asked: &[NodeId]) -> Line {
        let mut line = Line {
            session: self.session,
            req: self.request,
            tx: self.tx,
            server: self.server.id(),
            instance: self.instance,
            sent_ns: self.sent.unwrap_or(self.ended).get(),
            done_ns: self.ended.get(),
            told_ns: self.early.map(|early| early.told.get()),
            provisional: self.early.is_some_and(|early| early.proof == Proof::Open),
            outcome: self.traced,
            h: self.depth,
            ..Line::default()
        };
        let Ok(place) = &self.result else {
            line.asked.extend_from_slice(asked);
            return line;
        };
        line.order = place.order;
        line.ts = place.ts;
        line.instance = place.instance;
        line.parts.extend_from_slice(&place.parts);
        line.history.extend(place.history.iter().map(|(order, tx)| Earlier { order: *order, tx: *tx }));
        line
    }

    #[inline]
    pub(super) fn of(now: LocalTime, done: &Completion<'_>) -> Self {
        let result = match done.end {
            End::Ordered(view) => Ok(Place::of(done.tx, &view)),
            End::Unanswered if let Some(loss) = done.loss => Err(SendError::of_loss(loss, done.instance)),
            End::Unanswered if done.said == Some(Refusal::WindowExceeded) => Err(OrderError::WindowExceeded.into()),
            // An attempt may have reached a server that has failed since, and that had a higher limit.
            End::Unanswered if done.data_max > 0 => {
                Err(SendError::TooLongButUndecided { len: done.data_len.into(), max: done.data_max.into() })
            }
            End::Unanswered => Err(OrderError::Deadline(done.said).into()),
            End::Refused(verdict) => Err(SendError::of(verdict, done)),
            End::InstanceChanged(to) => Err(OrderError::InstanceChanged(to).into()),
        };
        Self {
            handle: done.handle,
            user: done.user,
            tx: done.tx,
            result,
            early: done.early,
            depth: done.depth,
            session: done.session,
            request: done.request,
            server: done.server,
            instance: done.instance,
            submitted: done.submitted,
            sent: (done.sent != LocalTime::NEVER).then_some(done.sent),
            ended: now,
            attempts: done.attempts,
            outcome: None,
            declined_by: None,
            traced: done.end.outcome(),
        }
    }
}
