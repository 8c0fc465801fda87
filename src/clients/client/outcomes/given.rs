//! The outcomes that a responder keeps in memory, and how each is sent.
//!
//! **Limits**: [`KEPT_MAX`](super::limits::KEPT_MAX) outcomes, and [`LONG_BYTES_MAX`] of long results. The program is
//! asked for older ones.
use std::collections::{BTreeMap, VecDeque};

use ordain_session::outbox::Outbox;
use ordain_session::shared::ticket::Ticket;
use ordain_types::ServerId;
use ordain_wire::data::relay::{Asker, BYTES_MAX, Marks, OUTCOME_MAX, Piece, Relay, Subject, Verb};

use super::pages::{self, Label};
use super::recent::{Key, Recent};

pub(super) const LONG_BYTES_MAX: usize = 64 << 20;
/// No pages are sent without a request while the outbox has this many bytes, so that a batch causes no flood.
const EAGER_BACKLOG_MAX: usize = 128 << 10;

/// Where an answer goes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Recipient {
    pub(super) server: ServerId,
    pub(super) asker: Asker,
    /// What it has asked for.
    pub(super) subject: Subject,
}

impl Recipient {
    pub(super) fn send(self, verb: Verb, bytes: &[u8], outbox: &mut Outbox) {
        outbox.push(self.server, Relay { verb, subject: self.subject, asker: self.asker, bytes });
    }

    /// Sends pieces as those of the outcome with this number.
    pub(super) fn send_pieces<'a>(mut self, number: u8, pieces: impl Iterator<Item = Piece<'a>>, outbox: &mut Outbox) {
        self.subject.number = number;
        for piece in pieces {
            self.send(Verb::Piece, piece.write(&mut [0; BYTES_MAX]), outbox);
        }
    }
}

#[derive(Debug)]
pub(super) struct Given {
    pub(super) ticket: Ticket,
    pub(super) bytes: Vec<u8>,
    /// `None` for a success.
    pub(super) failure: Option<Marks>,
    /// Only a long result has one.
    label: Option<Label>,
    /// It has answered a question.
    pub(super) is_sent: bool,
}

impl Given {
    pub(super) fn new(ticket: &Ticket, bytes: &[u8], failure: Option<Marks>) -> Self {
        let label = (bytes.len() > OUTCOME_MAX).then(|| Label::of(bytes));
        Self { ticket: ticket.clone(), bytes: bytes.to_vec(), failure, label, is_sent: false }
    }

    const fn is_long(&self) -> bool {
        self.label.is_some()
    }

    /// `page` is the page of a long result that was requested, if any.
    pub(super) fn send(&self, to: Recipient, page: Option<usize>, outbox: &mut Outbox) {
        if let Some(label) = self.label {
            self.send_pages(label, to, page, outbox);
        } else if self.failure.is_none() && self.bytes.len() <= BYTES_MAX {
            to.send(Verb::Outcome, &self.bytes, outbox);
        } else {
            let marks = self.failure.unwrap_or_default();
            let pieces = Piece::split(&self.bytes, self.failure.is_some()).map(|piece| piece.marked(marks));
            to.send_pieces(to.subject.number, pieces, outbox);
        }
    }

    fn send_pages(&self, label: Label, to: Recipient, requested: Option<usize>, outbox: &mut Outbox) {
        let pieces = |page| label.pieces(&self.bytes, page);
        let last_eager = label.last_eager_page();
        match requested {
            Some(page) if page < label.pages() => to.send_pieces(pages::number_of(page), pieces(page), outbox),
            // The asker joins the longer result of a replica that differs.
            Some(_) => {}
            None if !self.is_sent && outbox.backlog() < EAGER_BACKLOG_MAX => {
                for page in 0..=last_eager {
                    to.send_pieces(pages::number_of(page), pieces(page), outbox);
                }
            }
            // This one piece makes the asker request what it lacks, at its own pace.
            None => to.send_pieces(pages::number_of(last_eager), pieces(last_eager).last().into_iter(), outbox),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Kept {
    short: Recent<Given>,
    long: BTreeMap<Key, Given>,
    /// The keys of `long`, the oldest first.
    long_by_age: VecDeque<Key>,
    long_bytes: usize,
}

impl Kept {
    pub(super) fn get_mut(&mut self, key: Key) -> Option<&mut Given> {
        self.short.get_mut(key).or_else(|| self.long.get_mut(&key))
    }

    /// Adds an outcome with a new key, and drops the oldest if there is no room.
    pub(super) fn insert(&mut self, key: Key, given: Given) {
        if !given.is_long() {
            self.short.insert(key, given);
            return;
        }
        self.long_bytes += given.bytes.len();
        self.long.insert(key, given);
        self.long_by_age.push_back(key);
        while self.long_bytes > LONG_BYTES_MAX {
            let oldest = self.long_by_age.pop_front().and_then(|key| self.long.remove(&key));
            self.long_bytes -= oldest.expect("the bytes are those of kept results").bytes.len();
        }
    }
}
