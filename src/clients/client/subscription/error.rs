//! Why a subscription cannot go on, and the fix.

use std::error::Error;
use std::{fmt, io};

use ordain_session::shared::bookmark::{Bookmark, Position};
use ordain_session::version::OtherVersion;
use ordain_types::{Cut, Instance, NodeId, OrderNo, ParticipantSeq, SERVERS_MAX, Span};
use ordain_wire::auth::NameError;
use ordain_wire::data::cursor::CursorId;
use ordain_wire::data::reads_long::VERSION_OF_LONG_DATA;

use crate::query::error::NEEDS_LONG_DATA;

/// Why a subscription cannot go on. Lost datagrams and failed servers are no errors: it waits for the cluster.
///
/// A reason that servers give is reported only when a majority gives it, and after every transaction before it has been
/// returned. The position stays as it is, and a later call tries again, except after `BeyondCut` and `RolledBack`.
#[non_exhaustive]
pub enum SubscriptionError {
    /// The cluster runs another instance than the position's, and does not show that it has the transaction there.
    /// Check the addresses. After a restore, take the participant back to a bookmark that is accepted. Only if the
    /// cluster began a new order, begin again at [`Position::START`](crate::Position::START), with an empty
    /// participant.
    OtherInstance {
        /// The position's instance.
        expected: Instance,
        /// The instance that the cluster runs.
        running: Instance,
    },
    /// The next transaction is past retention. Restore the participant from a newer copy, and register it.
    Gone {
        /// The number of the first transaction that is missing.
        next: ParticipantSeq,
        /// The oldest number that the servers still have.
        oldest: ParticipantSeq,
    },
    /// The sequence has not come as far as the position, for some seconds now. The position is another participant's,
    /// or `ledger.participant_ttl` has restarted the sequence.
    PastTheEnd {
        /// The position's number.
        position: ParticipantSeq,
        /// The last number that the sequence has given.
        last: ParticipantSeq,
    },
    /// This principal may not read that sequence: see the servers' `read.allowed`.
    Forbidden,
    /// The servers use this other wire version, or with 0 are too old for this client. Upgrade the older side.
    Version(u8),
    /// The cluster was given this number of addresses, which no cluster has.
    Servers(usize),
    /// The principal's name is invalid.
    Name(NameError),
    /// The socket failed, or the system refused a thread or a descriptor.
    Io(io::Error),
    /// A server refused an acknowledgement: see its `act.allowed`. Reading goes on, and the acknowledgement is
    /// repeated.
    MayNotAct,
    /// The subscription's cursor does not exist: it was never added, or was removed or dropped. Nothing is kept for
    /// this reader until the cursor is [added](crate::Registry::add_cursor). After an acknowledgement, reading goes on.
    NoCursor(CursorId),
    /// The subscription names no cursor, but its participant, or the whole order, has only named ones.
    CursorNameNeeded(CursorId),
    /// Somebody else also acknowledges on this cursor. Then either each transaction is applied twice, or the servers
    /// may delete what the slower reader still needs. Stop one of them, or give each its own cursor. Reading goes on.
    SharedCursor(CursorId),
    /// An acknowledgement went beyond what the subscription has returned. It had no effect.
    #[non_exhaustive]
    NotDelivered {
        /// The number that was acknowledged.
        given: ParticipantSeq,
        /// The last number that was returned.
        last: ParticipantSeq,
    },
    /// An acknowledgement was of another instance than the subscription's. It had no effect.
    #[non_exhaustive]
    ForeignAck {
        /// The acknowledgement's instance.
        given: Instance,
        /// The subscription's.
        subscribed: Instance,
    },
    /// The bookmark is of another participant. `None` stands for the whole order.
    #[non_exhaustive]
    OtherSequence {
        /// Whose bookmark it is.
        given: Option<NodeId>,
        /// Whose subscription it is.
        subscribed: Option<NodeId>,
    },
    /// No server has served the subscription for as long as [its limit](crate::Subscription::set_silence_limit).
    #[non_exhaustive]
    Silent {
        /// For how long.
        silence: Span,
        /// Whether a server answers, but has no quorum.
        is_stalled: bool,
        /// The instance of a server that answers, but is ignored because a restore has replaced that instance.
        superseded: Option<Instance>,
    },
    /// The subscription was closed before the servers confirmed its last acknowledgement. Nothing is lost.
    #[non_exhaustive]
    Unconfirmed {
        /// The number that was acknowledged.
        seq: ParticipantSeq,
    },
    /// The cluster was restored from before the position: the participant has applied transactions that are lost. Take
    /// it back to the cut or before, and subscribe from there. `docs/develop/restores.md` is the guide.
    #[non_exhaustive]
    BeyondCut {
        /// The position's number.
        position: ParticipantSeq,
        /// What the cluster has kept.
        cut: Cut,
        /// The instance that it runs now.
        running: Instance,
    },
    /// The cluster lacks the transaction at the position: its disks were rolled back. Alert an operator, and take the
    /// participant back to a bookmark that the cluster accepts.
    #[non_exhaustive]
    RolledBack {
        /// The position's number.
        position: ParticipantSeq,
        /// The order number that the transaction had. Earlier ones may be lost too.
        seen: OrderNo,
        /// The instance that the cluster runs.
        running: Instance,
    },
    /// The subscription stays [behind a standby](crate::Connector::behind), which has withheld a transaction for as
    /// long as [the limit on silence](crate::Subscription::set_silence_limit). Without a limit, this is a warning.
    #[non_exhaustive]
    Withheld {
        /// The standby's cursor.
        standby: CursorId,
        /// Where it stands; `None` if it does not exist.
        position: Option<OrderNo>,
        /// How long the transaction has waited.
        waited: Span,
    },
    /// The servers do not show this principal the cursor of the standby that it stays behind: see their
    /// `read.allowed`.
    StandbyForbidden(CursorId),
}

/// Names a sequence in a message.
fn sequence(participant: Option<NodeId>) -> String {
    participant.map_or_else(|| "the whole order".to_owned(), |id| format!("participant {id}"))
}

fn write_servers(f: &mut fmt::Formatter<'_>, count: usize) -> fmt::Result {
    write!(
        f,
        "{count} server addresses were given, but a cluster has 1 to {SERVERS_MAX} servers; list each server once"
    )
}

fn write_other_instance(f: &mut fmt::Formatter<'_>, expected: Instance, running: Instance) -> fmt::Result {
    write!(
        f,
        "the subscription cannot continue: its position belongs to instance {expected}, but the cluster runs instance \
         {running}. Check that the addresses point to the right cluster. If the cluster was restored, roll the \
         participant back to a bookmark from before the restore point (see `ordain status --details`). If the cluster \
         was started from scratch, restart the participant with an empty state"
    )
}

fn write_silence(
    f: &mut fmt::Formatter<'_>,
    silence: Span,
    is_stalled: bool,
    superseded: Option<Instance>,
) -> fmt::Result {
    let seconds = std::time::Duration::from_nanos(silence.get()).as_secs_f64();
    write!(f, "no server has served the subscription for {seconds:.1} s: ")?;
    if let Some(instance) = superseded {
        return write!(
            f,
            "the servers that answer run instance {instance}, which a restore has replaced. Stop those servers, and \
             check that the addresses lead to the restored cluster. If you have gone back to that instance on purpose, \
             restart this program"
        );
    }
    f.write_str(if is_stalled {
        "the servers that answer have no quorum; see `ordain status`"
    } else {
        "the servers may be down or have too many subscribers. If neither is the case, check the addresses, the client \
         ports (UDP) and any firewall. Finally, check that the key belongs to this cluster and is not revoked"
    })
}

fn write_withheld(f: &mut fmt::Formatter<'_>, name: &str, position: Option<OrderNo>, waited: Span) -> fmt::Result {
    let seconds = std::time::Duration::from_nanos(waited.get()).as_secs_f64();
    write!(f, "the `behind` option has withheld transactions for {seconds:.1} s: ")?;
    match position {
        Some(position) => write!(
            f,
            "the standby {name} has only reached order number {position}; check the standby's `ordain backup --follow` \
             process and its network link"
        ),
        None => write!(
            f,
            "the standby {name} is not registered with the cluster. If you have failed over, remove the option. \
             Otherwise, check the name in `ordain participant list`, and start `ordain backup --follow` on the standby \
             to register it"
        ),
    }
}

/// The position of a bookmark, unless that is known to be of another sequence.
pub(crate) fn position_in(bookmark: Bookmark, subscribed: Option<NodeId>) -> Result<Position, SubscriptionError> {
    bookmark.position_in(subscribed).map_err(|given| SubscriptionError::OtherSequence { given, subscribed })
}

impl fmt::Display for SubscriptionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OtherInstance { expected, running } => write_other_instance(f, *expected, *running),
            Self::BeyondCut { position, cut, running } => write!(
                f,
                "the cluster was restored to {cut}, and now runs as instance {running}. The restore discarded \
                 everything after that point, including the transaction with sequence number {position} that this \
                 participant has read. Roll the participant back to that point or earlier, and subscribe from there"
            ),
            Self::RolledBack { position, seen, .. } => write!(
                f,
                "the cluster was rolled back, and has lost the last transaction that this participant read (sequence \
                 number {position}, order number {seen}). Alert an operator, and roll the participant back to a \
                 bookmark from before the rollback"
            ),
            Self::Gone { next, oldest } => write!(
                f,
                "the subscription cannot continue, because the servers no longer store sequence number {next} (the \
                 oldest available is {oldest}). Restore the participant from a newer copy. To make the servers keep \
                 unacknowledged transactions from now on, register the participant with `ordain participant add`, \
                 unless you already have"
            ),
            Self::PastTheEnd { position, last } => write!(
                f,
                "the subscription's position {position} is past the end of the sequence, which ends at {last}. Either \
                 the position belongs to another participant, or this participant was idle for longer than \
                 `ledger.participant_ttl` and its sequence restarted"
            ),
            Self::Forbidden => write!(
                f,
                "the servers denied this key read access; an operator can grant access in `read.allowed`. If this is a \
                 monitor key, use a client key instead, because a monitor key can only read status"
            ),
            Self::MayNotAct => write!(
                f,
                "the acknowledgement was refused, because this key may not act for the participant. An operator can \
                 grant permission in `act.allowed`"
            ),
            Self::NoCursor(id) if !id.is_named() => write!(
                f,
                "the acknowledgement has no effect, because {id} is not registered, so the servers keep nothing for \
                 it. Register it with `ordain participant add`, or do not acknowledge"
            ),
            Self::CursorNameNeeded(id) => write!(
                f,
                "the subscription does not name a cursor, but {id} has only named cursors; pass your cursor's name \
                 when you subscribe (see `ordain participant list`). To read without a cursor, pass a position, such \
                 as the start, and do not acknowledge"
            ),
            Self::SharedCursor(id) => write!(
                f,
                "another process shares this subscription's cursor ({id}), and also acknowledges on it. Transactions \
                 may be applied twice, or deleted before this process has read them. Stop one of the processes, or \
                 give each its own cursor with `ordain participant add --cursor NAME`"
            ),
            Self::NoCursor(id) => write!(
                f,
                "there is no {id}: it was dropped, removed or never added; add it with `ordain participant add`"
            ),
            Self::Version(VERSION_OF_LONG_DATA) => f.write_str(NEEDS_LONG_DATA),
            Self::Version(version) => write!(f, "{}", OtherVersion(*version)),
            Self::Servers(count) => write_servers(f, *count),
            Self::Name(error) => write!(f, "{error}"),
            Self::Io(error) => write!(f, "socket error: {error}"),
            Self::NotDelivered { given, last } => write!(
                f,
                "cannot acknowledge {given}: the subscription has only delivered up to {last}. Acknowledge only the \
                 bookmark or position of a batch that this subscription returned"
            ),
            Self::ForeignAck { given, subscribed } => write!(
                f,
                "cannot acknowledge a position of instance {given}: the subscription reads instance {subscribed}. \
                 Acknowledge only the bookmark or position of a batch that this subscription returned"
            ),
            Self::OtherSequence { given, subscribed } => write!(
                f,
                "the bookmark belongs to {}, but the subscription reads {}; keep a separate bookmark for each",
                sequence(*given),
                sequence(*subscribed)
            ),
            Self::Silent { silence, is_stalled, superseded } => write_silence(f, *silence, *is_stalled, *superseded),
            Self::Withheld { standby, position, waited } => write_withheld(f, standby.name(), *position, *waited),
            Self::StandbyForbidden(cursor) => write!(
                f,
                "the `behind` option needs the position of the standby {}, but this key may not read that position. \
                 Check that the key has access in `read.allowed`, and upgrade the servers if they are older than \
                 this client",
                cursor.name()
            ),
            Self::Unconfirmed { seq } => write!(
                f,
                "the subscription was closed before any server confirmed its acknowledgement of sequence number {seq}. \
                 Nothing is lost, but the servers may keep the acknowledged transactions until the participant \
                 acknowledges again"
            ),
        }
    }
}

impl Error for SubscriptionError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Name(error) => error.source(),
            Self::Io(error) => Some(error),
            _ => None,
        }
    }
}

ordain_types::error_from!(SubscriptionError: Name(NameError), Io(io::Error));

ordain_types::debug_as_text!(SubscriptionError);
