//! What the ledger makes of a request, and why one is refused.

use ordain_types::{Cause, OrderNo, Refusal};
use ordain_wire::client::Refused;

/// Why a request is refused. Only its last step onto the wire turns this into a code and a detail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Why {
    /// A reason that wire version 1 has a code for.
    Plain(Refusal),
    /// A more precise one.
    Cause(Cause),
    /// The transaction may have had a place after the cut of a restore (R-LANDMARK).
    BeyondCut,
    /// The client has seen a place that this ledger has lost (R-LANDMARK).
    RolledBack,
    /// The ledger has forgotten ids after its token (R-ONCE). A search of the archive may give it a later one (R-LATE).
    TokenTooOld,
    /// A backlog is full, but may soon get room (R-DROP).
    NoRoomYet {
        /// When the client may ask again.
        retry_after_ms: u8,
    },
}

impl Why {
    /// The refusal that the client gets.
    #[inline]
    #[must_use]
    pub const fn refusal(self) -> Refusal {
        match self {
            Self::Plain(refusal) => refusal,
            Self::Cause(cause) => cause.refusal(),
            Self::BeyondCut | Self::RolledBack | Self::TokenTooOld => Refusal::WindowExceeded,
            Self::NoRoomYet { .. } => Refusal::Overloaded,
        }
    }

    /// The byte that refines that refusal on the wire.
    #[must_use]
    pub const fn detail(self) -> u8 {
        match self {
            Self::Plain(_) | Self::TokenTooOld | Self::NoRoomYet { .. } => 0,
            Self::Cause(cause) => cause.detail(),
            Self::BeyondCut => Refused::BEYOND_CUT,
            Self::RolledBack => Refused::ROLLED_BACK,
        }
    }
}

impl From<Refusal> for Why {
    fn from(refusal: Refusal) -> Self {
        Self::Plain(refusal)
    }
}

impl From<Cause> for Why {
    fn from(cause: Cause) -> Self {
        Self::Cause(cause)
    }
}

/// An [`Outcome`] with the precise reason for a refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DetailedOutcome {
    /// It has got this new number.
    Numbered(OrderNo),
    /// It had this number already.
    Repeated(OrderNo),
    /// It gets no number.
    Refused(Why),
}

impl From<DetailedOutcome> for Outcome {
    fn from(verdict: DetailedOutcome) -> Self {
        match verdict {
            DetailedOutcome::Numbered(order) => Self::Numbered(order),
            DetailedOutcome::Repeated(order) => Self::Repeated(order),
            DetailedOutcome::Refused(why) => Self::Refused(why.refusal()),
        }
    }
}

/// What became of a delivered entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It has got this number, the next one.
    Numbered(OrderNo),
    /// The request, or its transaction, had a place already: that record is the answer. No number was used.
    Repeated(OrderNo),
    /// No number, no sequence. Final for this body, unless it is `overloaded`, `sessions_full` or a session too far
    /// ahead.
    Refused(Refusal),
}

/// What a ledger already knows of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// That record is the answer.
    Answered(OrderNo),
    /// It can not be numbered any more: delivering it would refuse it, now and later.
    Refused(Refusal),
    /// The outcome is unknown until the request is ordered.
    Unknown,
}

/// What a session remembers of a request, and so gives to every further copy of it (R-LATE).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum InSession {
    /// Nothing. A copy may still be numbered.
    Open,
    /// Its id has this place, whose record may be past retention.
    Placed(OrderNo),
    /// No copy will be numbered.
    Refused,
    /// The request has left the session's window, with or without a place.
    Forgotten,
}
