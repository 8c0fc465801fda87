//! The reasons for which a server refuses a request.

use core::fmt;

/// Why a request got no number. The discriminant is the code on the wire; [`Refusal::name`] is the word in traces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Refusal {
    /// The server's queues are full: retry later.
    Overloaded = 1,
    /// The server cannot reach a majority.
    NoQuorum = 2,
    /// The server is not a member of the cluster (it has just started, or is draining).
    NotMember = 3,
    /// The request number is too old for its session's window, or the transaction may have a place that is
    /// past retention.
    WindowExceeded = 4,
    /// The session is older than its time to live, from the future, or another principal's.
    SessionUnknown = 5,
    /// The limit on sessions is reached, in total or for this principal.
    SessionsFull = 6,
    /// The table of participants is full.
    ParticipantsFull = 7,
    /// This request number was used for another transaction or other participants.
    RequestDiffers = 8,
    /// This transaction has a place already, with other participants or another order of them.
    TxDiffers = 9,
    /// The request's content is not allowed; the detail says what.
    Malformed = 10,
    /// The request is meant for another instance.
    WrongInstance = 11,
    /// The server does not support the request's wire version.
    Version = 12,
}

impl Refusal {
    /// All refusals, by code.
    pub const ALL: [Self; 12] = [
        Self::Overloaded,
        Self::NoQuorum,
        Self::NotMember,
        Self::WindowExceeded,
        Self::SessionUnknown,
        Self::SessionsFull,
        Self::ParticipantsFull,
        Self::RequestDiffers,
        Self::TxDiffers,
        Self::Malformed,
        Self::WrongInstance,
        Self::Version,
    ];

    /// The code on the wire.
    #[must_use]
    pub const fn code(self) -> u8 {
        self as u8
    }

    /// From the code on the wire.
    #[must_use]
    pub fn from_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|refusal| refusal.code() == code)
    }

    /// The word in traces and JSON.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Overloaded => "overloaded",
            Self::NoQuorum => "no_quorum",
            Self::NotMember => "not_member",
            Self::WindowExceeded => "window_exceeded",
            Self::SessionUnknown => "session_unknown",
            Self::SessionsFull => "sessions_full",
            Self::ParticipantsFull => "participants_full",
            Self::RequestDiffers => "request_differs",
            Self::TxDiffers => "tx_differs",
            Self::Malformed => "malformed",
            Self::WrongInstance => "wrong_instance",
            Self::Version => "version",
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
