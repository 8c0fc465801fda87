//! Fetches the rows of one backup from one server, for `ordain backup` and for a standby.
//!
//! **Not here**: the transfer (`client::query::backup`), which server is asked, and where the rows go.

use std::io;

use ordain_client::query::backup::{Incomplete, Pace};
use ordain_client::query::{QueryError, Reader, Registry};
use ordain_client::{Connector, RegistryError};
use ordain_protocol::restore::LateAcks;
use ordain_types::{Instance, ServerId, Span};
use ordain_wire::history::Ancestry;
use ordain_wire::snapshot::{Head, Row, rows};

use super::needs::Needs;
use crate::sequences::Sequences;

/// What the rows of a backup have said of it.
#[derive(Default)]
pub struct Contents {
    pub head: Head,
    pub ancestry: Ancestry,
    /// What its cursors need, and its backlogs do not hold.
    pub(super) needs: Sequences,
}

/// A server of one instance.
#[derive(Clone, Copy)]
pub struct Source<'a> {
    pub connector: &'a Connector,
    pub server: ServerId,
    pub instance: Instance,
    pub timeout: Span,
}

impl Source<'_> {
    pub(crate) fn reader(&self) -> Result<Reader, QueryError> {
        Ok(Reader::open_with(self.connector, Some(self.server), self.timeout)?.with_instance(self.instance))
    }

    /// Waits until the server has delivered all that was answered before. Fails if it reaches no majority.
    pub fn catch_up(&self) -> Result<(), QueryError> {
        // R-BARRIER: a server lists the registrations only behind a barrier.
        match Registry::from(self.reader()?).list() {
            Err(RegistryError::Query(error)) => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Makes one attempt to pass the rows of a snapshot to `store`.
    pub fn fetch(&self, pace: Pace, store: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> Result<Contents, Incomplete> {
        let mut contents = Contents::default();
        let mut late_acks = LateAcks::default();
        let mut needs = Needs::default();
        // From the first cursor that `late_acks` concerns, chunks are kept here and written last, so that `record_acks`
        // can add what was acknowledged during the transfer.
        let mut deferred_chunks = Vec::new();
        self.reader()?.backup(pace, |chunk| {
            let mut is_deferred = !deferred_chunks.is_empty();
            for row in rows(chunk).map_while(Result::ok) {
                late_acks.note(&row);
                needs.note(&row);
                match row {
                    Row::Head(head) => contents.head = head,
                    Row::Ancestry(ancestry) => contents.ancestry = ancestry,
                    Row::LongCursor((cursor, _)) => is_deferred |= late_acks.concerns(&cursor),
                    _ => {}
                }
            }
            if is_deferred {
                deferred_chunks.push(chunk.to_vec());
                return Ok(());
            }
            store(chunk)
        })?;
        if !deferred_chunks.is_empty() {
            self.record_acks(&late_acks, &mut needs, &mut deferred_chunks)?;
        }
        for chunk in &deferred_chunks {
            store(chunk)?;
        }
        contents.needs = needs.sequences();
        Ok(contents)
    }

    /// Puts the present positions of the cursors into their rows.
    fn record_acks(&self, late_acks: &LateAcks, needs: &mut Needs, chunks: &mut [Vec<u8>]) -> Result<(), QueryError> {
        let Ok(states) = Registry::from(self.reader()?).cursors_with_votes() else {
            // The cursors keep their older positions, and so need more of the archives.
            return Ok(());
        };
        for chunk in chunks {
            let mut offset = 0;
            for mut row in rows(&chunk.clone()).map_while(Result::ok) {
                if let Row::LongCursor((cursor, _)) = &mut row
                    && let Some(state) = states.iter().find(|state| state.cursor == cursor.id)
                {
                    late_acks.record(cursor, state.acked.get());
                    if late_acks.concerns(cursor) {
                        needs.note_late_ack(cursor.id, state.acked.get());
                    }
                    row.write(&mut chunk[offset..]).expect("the row keeps its length");
                }
                offset += row.bytes();
            }
        }
        Ok(())
    }
}

/// Why a server has given no backup, in words that follow its name.
#[must_use]
pub fn explain(problem: &Incomplete) -> String {
    let why = match problem {
        Incomplete::Overtaken => {
            "aborted the backup. Either another server needed its help to catch up, or the transfer was too slow (try \
             again under less load, or from a host closer to the cluster)"
        }
        Incomplete::Query(QueryError::Overloaded(_)) => {
            "is busy serving another backup, saving its state to disk, or helping another server catch up (try again)"
        }
        Incomplete::Query(QueryError::NotMember(_)) => "is not part of a majority",
        Incomplete::Query(QueryError::Unreachable) => "does not answer",
        Incomplete::Query(other) => return format!("failed: {other}"),
        Incomplete::Store(cause) => return format!("failed: {cause}"),
    };
    why.to_owned()
}
