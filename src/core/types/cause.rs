//! The precise reasons for refusals that wire version 1 has no code for.

use core::fmt;

use super::{PARTICIPANTS_MAX, Refusal};

/// The precise reason for a refusal. It travels as the nearest [`Refusal`] with a detail, which a client
/// may ignore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// The participant at this index of the request is registered, and has no quota left.
    Backlogged(u8),
    /// The principal may not name a participant (`write.allowed`), or may not read it (`read.allowed`).
    Forbidden,
    /// The data is longer than [`DATA_MAX`](super::DATA_MAX).
    DataTooLong,
    /// Not every member of the cluster is known to support data.
    DataUnsupported,
    /// The whole order has a cursor, and no quota left.
    OrderBacklogged,
    /// Its sender keeps its order, and the request before it has no place.
    OutOfTurn,
    /// Not every member of the cluster is known to keep a sender's order.
    InOrderUnsupported,
    /// The transaction exceeds half the quota of the participant at this index of the request, so it can never fit.
    QuotaTooSmall(u8),
    /// The same for the quota of the whole order.
    OrderQuotaTooSmall,
    /// The request names a service, and the participant at this index is neither a service nor an observer.
    NoRole(u8),
    /// The request would make an observer a service, or a service an observer.
    OtherRole,
    /// The request would add a service, or a range of observers, and there are as many as there can be.
    RolesFull,
}

/// The detail of [`Cause::NoRole`] for the first participant.
const FIRST_ROLE_DETAIL: u8 = 65;
/// The detail of [`Cause::QuotaTooSmall`] for the first participant.
const FIRST_QUOTA_DETAIL: u8 = 129;

impl Cause {
    /// The refusal that it travels as.
    #[must_use]
    pub const fn refusal(self) -> Refusal {
        match self {
            Self::Backlogged(_) | Self::OrderBacklogged => Refusal::ParticipantsFull,
            Self::Forbidden | Self::DataTooLong | Self::DataUnsupported | Self::InOrderUnsupported => {
                Refusal::Malformed
            }
            Self::QuotaTooSmall(_) | Self::OrderQuotaTooSmall => Refusal::Malformed,
            Self::NoRole(_) | Self::OtherRole | Self::RolesFull => Refusal::Malformed,
            Self::OutOfTurn => Refusal::RequestDiffers,
        }
    }

    /// The detail of that refusal.
    #[must_use]
    pub const fn detail(self) -> u8 {
        match self {
            // The details 1 to 64 name a participant of the request, so the whole order has the next.
            Self::Backlogged(index) => index.saturating_add(1),
            Self::OrderBacklogged => 65,
            Self::Forbidden => 9,
            Self::DataTooLong => 11,
            Self::DataUnsupported => 12,
            Self::OutOfTurn => 1,
            Self::InOrderUnsupported => 20,
            Self::QuotaTooSmall(index) => index.saturating_add(FIRST_QUOTA_DETAIL),
            Self::OrderQuotaTooSmall => 193,
            Self::NoRole(index) => index.saturating_add(FIRST_ROLE_DETAIL),
            Self::OtherRole => 194,
            Self::RolesFull => 195,
        }
    }

    /// Whether it is `quota_too_small`, of a participant or of the whole order.
    #[doc(hidden)]
    #[must_use]
    pub const fn is_about_small_quota(self) -> bool {
        matches!(self, Self::QuotaTooSmall(_) | Self::OrderQuotaTooSmall)
    }

    /// The cause that a refusal and its detail stand for, if any.
    #[must_use]
    pub fn of(refusal: Refusal, detail: u8) -> Option<Self> {
        // Three causes add a participant's index to a first detail. For any other detail, index 0 won't match.
        let first_detail = match detail {
            FIRST_QUOTA_DETAIL.. => FIRST_QUOTA_DETAIL,
            FIRST_ROLE_DETAIL.. => FIRST_ROLE_DETAIL,
            _ => 1,
        };
        let index = detail.checked_sub(first_detail).filter(|index| usize::from(*index) < PARTICIPANTS_MAX);
        Self::all(index.unwrap_or(0)).into_iter().find(|cause| cause.refusal() == refusal && cause.detail() == detail)
    }

    const fn all(index: u8) -> [Self; 12] {
        [
            Self::Backlogged(index),
            Self::Forbidden,
            Self::DataTooLong,
            Self::DataUnsupported,
            Self::OutOfTurn,
            Self::InOrderUnsupported,
            Self::OrderBacklogged,
            Self::QuotaTooSmall(index),
            Self::OrderQuotaTooSmall,
            Self::NoRole(index),
            Self::OtherRole,
            Self::RolesFull,
        ]
    }

    /// The cause with this [name](Cause::name). For one that names a participant, that of the first.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::all(0).into_iter().find(|cause| cause.name() == name)
    }

    /// The word in traces and JSON.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Backlogged(_) | Self::OrderBacklogged => "backlogged",
            Self::Forbidden => "forbidden",
            Self::DataTooLong => "data_too_long",
            Self::DataUnsupported => "data_unsupported",
            Self::OutOfTurn => "out_of_turn",
            Self::InOrderUnsupported => "in_order_unsupported",
            Self::QuotaTooSmall(_) | Self::OrderQuotaTooSmall => "quota_too_small",
            Self::NoRole(_) => "no_role",
            Self::OtherRole => "other_role",
            Self::RolesFull => "roles_full",
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
