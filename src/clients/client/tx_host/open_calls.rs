//! The calls that a client has in flight. `call` drives them.

use ordain_session::retry_token::RetryToken;
use ordain_session::sans_io::Handle;
use ordain_types::LocalTime;

use super::all_results::AllResults;
use super::late_calls::LateCalls;
use super::place::Sent;
use crate::outcomes::id_map::IdMap;

/// What ends a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitFor {
    /// Its place.
    Place,
    /// It is a call, so the first participant's result must come too.
    Result,
    /// The results of all its participants must come too. They are returned [joined](super::split_results).
    AllResults,
}

#[derive(Debug)]
pub(super) struct Call {
    pub(super) deadline: LocalTime,
    pub(super) has_data: bool,
    /// Its question, once it has a place.
    pub(super) question: Option<u32>,
    /// Only if it waits for all results.
    pub(super) results: Option<AllResults>,
    /// It is known to have failed, for this reason, and its question is only for a better one.
    pub(super) failure: Option<String>,
}

/// A call's request that has ended. It is kept in a box, since it is large, and is moved several times.
#[derive(Debug)]
pub(super) struct Ended {
    pub(super) sent: Sent,
    pub(super) token: Option<RetryToken>,
}

/// The calls in flight.
#[derive(Debug, Default)]
pub(super) struct Calls {
    pub(super) all: IdMap<Handle, Call>,
    /// The requests that have ended in this turn.
    #[expect(clippy::vec_box, reason = "the boxes move on to `asked`")]
    pub(super) sent: Vec<Box<Ended>>,
    /// Those that wait for their results, by question.
    pub(super) asked: IdMap<u32, Box<Ended>>,
    pub(super) late: LateCalls,
}

impl Calls {
    #[inline]
    pub(super) fn has(&self, handle: Handle) -> bool {
        !self.all.is_empty() && self.all.contains_key(&handle)
    }

    pub(super) fn on_sent(&mut self, sent: Sent, token: Option<RetryToken>) {
        self.sent.push(Box::new(Ended { sent, token }));
    }

    /// How many have a place, and wait for their result.
    #[inline]
    pub(super) fn waiting(&self) -> usize {
        self.asked.len()
    }
}
