//! Why a replica stops, and what to do then.
use std::error::Error;
use std::{fmt, io};

use ordain_service::{Difference, Stop, StoreError};
use ordain_types::{NodeId, OrderNo};
use ordain_wire::data::cursor::CursorId;

use super::settings::Settings;
use crate::outcomes::error::OutcomeError;
use crate::query::error::QueryError;
use crate::query::registry::RegistryError;
use crate::subscription::error::SubscriptionError;
use crate::tx_host::send_error::SendError;

/// Why a replica has stopped. Its store has the state of its last commit, once what is open has been rolled back.
#[non_exhaustive]
pub enum ServeError {
    /// The store has failed.
    Store(StoreError),
    /// The replica cannot go on from its bookmark. After a restore this is [`SubscriptionError::BeyondCut`], with the
    /// cut.
    Subscription(SubscriptionError),
    /// The cursor does not exist, and cannot be added.
    Cursor(RegistryError),
    /// Results cannot be given.
    Outcome(OutcomeError),
    /// A socket failed, or the wait was interrupted.
    Io(io::Error),
    /// The replica cannot follow its service. `ordain status --check` fails until it gets further, or is removed.
    Differs {
        /// The call's order number. Results are compared in runs, so those that differ may be a little earlier.
        order: OrderNo,
        /// What has happened.
        how: Difference,
    },
    /// An earlier process still runs under this replica's name.
    NameInUse(CursorId),
    /// The list in [`together`](crate::Service::together) is wrong.
    Together(String),
    /// The servers refuse the replica's votes.
    Vote(SendError),
    /// The servers no longer have the decisions on the calls that the replica has yet to apply.
    VotesGone,
    /// The function needs a verdict that a participant gave under an earlier release, when it committed separately.
    VerdictGone {
        /// The call's order number.
        order: OrderNo,
        /// That participant.
        participant: NodeId,
    },
    /// The participant cannot be a service, for this reason.
    Unfit(String),
}

impl ServeError {
    /// Whether the replica reports this stop to the servers.
    pub(super) const fn is_reported(&self) -> bool {
        matches!(self, Self::Differs { .. } | Self::NameInUse(_) | Self::VotesGone | Self::VerdictGone { .. })
    }

    /// Whether the order lacks something that the replica has read. Its store may be fine.
    pub(super) const fn is_loss(&self) -> bool {
        use SubscriptionError::{BeyondCut, OtherInstance, PastTheEnd, RolledBack};
        matches!(
            self,
            Self::Subscription(BeyondCut { .. } | RolledBack { .. } | OtherInstance { .. } | PastTheEnd { .. })
                | Self::Outcome(OutcomeError::Lost)
        )
    }

    pub(super) const fn is_missing_cursor(&self) -> bool {
        matches!(self, Self::Subscription(SubscriptionError::NoCursor(_)))
    }

    pub(super) fn of_stop(stop: Stop, settings: &Settings) -> Self {
        match stop {
            Stop::Store(error) => Self::Store(error),
            Stop::Differs(order, how) => Self::Differs { order, how },
            Stop::NameInUse => Self::NameInUse(settings.cursor),
            Stop::VotesGone => Self::VotesGone,
            Stop::VerdictGone(order, participant) => Self::VerdictGone { order, participant },
        }
    }

    pub(super) fn of_registry(error: RegistryError) -> Self {
        match error {
            RegistryError::Query(QueryError::Io(error)) => Self::Io(error),
            RegistryError::MayNotAct(service) => Self::Outcome(OutcomeError::MayNotAct(service)),
            error => Self::Cursor(error),
        }
    }
}

const REBUILD: &str = "restart this replica from a fresh copy of another replica's store";
const TRUST: &str = "If you suspect that the other replicas are the faulty ones, first read docs/operate/services.md, \
    which explains how to keep this replica's data with `trust_through`";

fn write_difference(f: &mut fmt::Formatter<'_>, order: OrderNo, how: &Difference) -> fmt::Result {
    let what = if matches!(how, Difference::OtherData(_)) { "peers" } else { "service's recorded outcomes" };
    write!(f, "this replica is stopping because it differs from its {what}: ")?;
    match how {
        Difference::Raised(reason) => write!(
            f,
            "another replica has applied transaction {order}, but here the function failed ({reason}). Restart this \
             replica with the same code, tables and settings as the others, or {REBUILD}. {TRUST}"
        ),
        Difference::AppliedFailedCall => {
            write!(
                f,
                "this replica has applied transaction {order}, which another replica or the operator has marked as \
                 failed; {REBUILD}"
            )
        }
        Difference::OtherVerdicts => write!(
            f,
            "on transaction {order}, its function does not ask for the same verdicts as the replica whose vote counted. \
             Restart this replica with the same code as the others, or {REBUILD}. {TRUST}"
        ),
        Difference::OtherData(table) => write!(
            f,
            "its rows in table `{}` differ from those of a majority of the replicas, and its database now refuses \
             fresh reads. Check that it has the same code and settings as the others, and {REBUILD}. If another \
             program writes to that table, name it in `local_tables` instead",
            table.escape_debug()
        ),
        Difference::OtherResultsOrDeclines => write!(
            f,
            "its results or decline messages up to transaction {order} differ from those of the replica that voted \
             first. If the cause is just a reworded decline message, the data is intact. In that case, deploy the new \
             text to all replicas, and start this replica with `trust_through` set to {order}, or higher if later \
             calls were also declined with the old text. If you reworded nothing, follow \"A replica has stopped\" in \
             docs/operate/services.md"
        ),
        _ => write!(
            f,
            "its results up to transaction {order} differ from those of the replica that voted first. Make the \
             function deterministic, and {REBUILD}. {TRUST}"
        ),
    }
}

impl fmt::Display for ServeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Store(error) => write!(f, "this replica cannot continue: {error}"),
            Self::Subscription(SubscriptionError::Gone { next, oldest }) => write!(
                f,
                "this replica needs the transaction with sequence number {next}, but the oldest transaction that the \
                 servers still have is {oldest}; {REBUILD}"
            ),
            Self::Subscription(error) => write!(f, "{error}"),
            Self::Cursor(error @ RegistryError::MayNotAdminister(id)) => {
                write!(
                    f,
                    "cannot register this replica: {error}, or run `ordain participant add {id} --cursor NAME` \
                     with this replica's name"
                )
            }
            Self::Cursor(RegistryError::Gone(after)) => write!(
                f,
                "cannot register this replica, because the calls after number {after} exceed the service's quota or \
                 have been deleted. Make room for them with `ordain participant add ID --cursor NAME --after {after} \
                 --quota SIZE`, using this replica's participant id and name. If they are deleted, {REBUILD}"
            ),
            Self::Cursor(error) => write!(f, "cannot add the replica's cursor: {error}"),
            Self::Outcome(error) => write!(f, "{error}"),
            Self::Io(error) => write!(f, "socket error: {error}"),
            Self::Differs { order, how } => write_difference(f, *order, how),
            Self::NameInUse(cursor) => write!(
                f,
                "another process already runs under this replica's name ({cursor}); give each replica a unique name"
            ),
            Self::Together(text) => f.write_str(text),
            Self::Unfit(why) => write!(f, "this participant cannot be a service: {why}"),
            Self::VerdictGone { order, participant } => write!(
                f,
                "on transaction {order}, the function needs the verdict that participant {participant} gave under an \
                 earlier release, and the servers do not have it. Start this replica from a copy of a store that has \
                 applied that transaction. If there is none, run `ordain participant fail` for the call, and undo its \
                 effects at participant {participant} with a compensating call"
            ),
            Self::Vote(error) => write!(f, "this replica cannot vote: {error}"),
            Self::VotesGone => write!(
                f,
                "this replica is too far behind to catch up: it needs decisions that the servers \
                 no longer have; {REBUILD}"
            ),
        }
    }
}

impl Error for ServeError {}

ordain_types::error_from!(
    ServeError: Store(StoreError), Subscription(SubscriptionError), Outcome(OutcomeError), Io(io::Error)
);

ordain_types::debug_as_text!(ServeError);
