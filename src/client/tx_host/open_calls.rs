//! The calls that a client has in flight. `call` drives them.

use ordain_types::LocalTime;

use super::place::Sent;
use crate::outcomes::id_map::IdMap;
use crate::retry_token::RetryToken;
use crate::sans_io::types::Handle;

#[derive(Debug)]
pub(super) struct Call {
    pub(super) deadline: LocalTime,
    pub(super) has_data: bool,
    /// Its question, once it has a place.
    pub(super) question: Option<u32>,
}

/// A request that has ended. It is large, and is moved several times.
type Ended = Box<(Sent, Option<RetryToken>)>;

/// The calls in flight.
#[derive(Debug, Default)]
pub(super) struct Calls {
    pub(super) all: IdMap<Handle, Call>,
    /// The requests that have ended in this turn, and those that wait for their results, by question.
    pub(super) sent: Vec<Ended>,
    pub(super) asked: IdMap<u32, Ended>,
}

impl Calls {
    #[inline]
    pub(super) fn has(&self, handle: Handle) -> bool {
        !self.all.is_empty() && self.all.contains_key(&handle)
    }

    pub(super) fn on_sent(&mut self, sent: Sent, token: Option<RetryToken>) {
        self.sent.push(Box::new((sent, token)));
    }

    /// How many have a place, and wait for their result.
    #[inline]
    pub(super) fn waiting(&self) -> usize {
        self.asked.len()
    }
}
