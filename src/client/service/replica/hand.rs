//! The calls that a replica has taken from its subscription, and has yet to finish.
use crate::subscription::batch::{Batch, Transaction};
use crate::subscription::bookmark::Bookmark;

/// Which call of a [`PendingCalls`] is next.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Place {
    index: usize,
    offset: usize,
}

#[derive(Debug)]
pub(super) struct PendingCalls {
    calls: Batch,
    next: Place,
}

impl PendingCalls {
    pub(super) fn new(calls: Batch) -> Self {
        Self { calls, next: Place::default() }
    }

    /// The number of calls that are left.
    pub(super) const fn len(&self) -> usize {
        self.calls.len() - self.next.index
    }

    /// The bookmark after its last call.
    pub(super) const fn bookmark(&self) -> Bookmark {
        self.calls.bookmark()
    }

    /// The next call, and the place after it.
    pub(super) fn peek(&self) -> Option<(Transaction<'_>, Place)> {
        self.at(self.next)
    }

    pub(super) const fn advance_to(&mut self, place: Place) {
        self.next = place;
    }

    /// The calls that are left.
    pub(super) fn iter(&self) -> impl Iterator<Item = Transaction<'_>> {
        std::iter::successors(self.peek(), |(_, after)| self.at(*after)).map(|(call, _)| call)
    }

    /// Adds the calls that follow its last one.
    pub(super) fn extend(&mut self, more: &Batch) {
        *self = Self::new(self.calls.rest_followed_by(self.next.index, self.next.offset, more));
    }

    fn at(&self, place: Place) -> Option<(Transaction<'_>, Place)> {
        let (call, offset) = self.calls.at(place.index, place.offset)?;
        Some((call, Place { index: place.index + 1, offset }))
    }
}
