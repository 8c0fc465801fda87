//! Finds out whether a service can have a vote sequence, and adds a replica's cursor to it.

use std::fmt;

use ordain_os::{clock, poll};
use ordain_session::version::TOO_OLD;
use ordain_types::{NodeId, ParticipantSeq, Span};
use ordain_wire::command::BacklogState;
use ordain_wire::data::backlog::Action;
use ordain_wire::data::cursor::CursorId;
use ordain_wire::data::votes::{self, FIRST_SEQUENCE};
use ordain_wire::records::Lookup;

use super::error::QueryError;
use super::registry::{CursorOptions, Registry, RegistryError};

/// The pause between two requests to put votes in force.
const ENABLE_EVERY: Span = Span::millis(5);

/// Whether a replica follows a vote sequence.
#[derive(Clone, Copy, Debug)]
pub enum Joined {
    /// It has this cursor there.
    Yes(BacklogState),
    /// Its service has none.
    No(NoVotes),
}

/// Why a service has no vote sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoVotes {
    /// The sequence's id would not fit into 32 bits.
    IdTooLarge,
    /// The sequence's id is an ordinary participant.
    IdInUse,
    /// The sequence has had transactions, but none is retained to show whether they were votes.
    IdWasUsed,
    /// A server is too old for votes. This passes with its upgrade.
    OldServers,
}

impl fmt::Display for NoVotes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let largest = u32::MAX - FIRST_SEQUENCE.get();
        match self {
            Self::IdTooLarge => {
                write!(f, "voting requires a service id of at most {largest}, so give the service a smaller id")
            }
            Self::IdInUse | Self::IdWasUsed => write!(
                f,
                "a participant or an access list already uses the id that this service needs for its votes (the \
                 service id plus {FIRST_SEQUENCE}); give the service another id"
            ),
            Self::OldServers => f.write_str("a server is too old to support votes; upgrade all servers"),
        }
    }
}

impl Registry {
    /// Adds the cursor that keeps the votes for a replica, whose own cursor must exist.
    #[doc(hidden)]
    pub fn join_votes(&mut self, replica: CursorId) -> Result<Joined, RegistryError> {
        let sequence = replica.participant().and_then(votes::sequence_of);
        let Some((sequence, cursor)) = sequence.zip(votes::vote_cursor(replica)) else {
            return Ok(Joined::No(NoVotes::IdTooLarge));
        };
        match self.enable_votes(replica) {
            Err(RegistryError::Query(QueryError::Version { version: TOO_OLD, .. })) => {
                return Ok(Joined::No(NoVotes::OldServers));
            }
            other => other?,
        }
        if let Some(why) = self.other_use(sequence, cursor)? {
            return Ok(Joined::No(why));
        }
        self.add_cursor(cursor, CursorOptions::default()).map(Joined::Yes)
    }

    /// Waits until votes are in force. From then on, no member admits a vote from a key without the right.
    fn enable_votes(&mut self, replica: CursorId) -> Result<(), RegistryError> {
        let until = clock::monotonic().plus(self.reader.timeout);
        loop {
            match self.ask(replica, Action::EnableVotes)?.head.declined {
                None => return Ok(()),
                Some(_) if clock::monotonic() >= until => return Err(RegistryError::Undecided),
                Some(_) => self.reader.fail_over(),
            }
            poll::pause(ENABLE_EVERY).map_err(QueryError::Io)?;
        }
    }

    /// Why the id `sequence` cannot hold votes: it is, or may have been, an ordinary participant. `None` if it can.
    fn other_use(&mut self, sequence: NodeId, own: CursorId) -> Result<Option<NoVotes>, RegistryError> {
        match self.ask(own, Action::Show) {
            // This key may act for the service, so the lists of rights have given the id to somebody else.
            Err(RegistryError::Forbidden(_)) => return Ok(Some(NoVotes::IdInUse)),
            other => other?,
        };
        let cursors = self.cursors_of(sequence)?;
        if cursors.iter().any(|state| votes::is_vote_cursor(state.cursor)) {
            return Ok(None);
        }
        // It may hold the votes of replicas that were removed, or of another shard.
        let (oldest, page) = self.reader.read(Lookup::Participant(sequence, ParticipantSeq::new(1)), 1)?;
        Ok(match oldest.iter().next() {
            Some(first) if votes::voter(first.parts().map(|(id, _)| id), first.data).is_some() => None,
            None if cursors.is_empty() => page.gone_below.then_some(NoVotes::IdWasUsed),
            _ => Some(NoVotes::IdInUse),
        })
    }
}
