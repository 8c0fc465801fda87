//! A replica's connection to its vote sequence: reads the messages, sends its own, and moves its second cursor.
//!
//! **Limits**: it keeps [`RESUME_POINTS_MAX`] positions for that cursor.
use std::collections::VecDeque;
use std::os::fd::{AsFd as _, BorrowedFd};

use ordain_service::ServiceReplica;
use ordain_session::sans_io::{Ask, SubmitError};
use ordain_types::{Instance, LocalTime, NodeId, ParticipantSeq, Span, TxId, mutate};
use ordain_wire::command::BacklogState;
use ordain_wire::history::Landmark;

use super::cursors::Cursors;
use super::error::ServeError;
use super::settings::Settings;
use crate::random::seed;
use crate::subscription::blocking::Subscription;
use crate::subscription::bookmark::Position;
use crate::subscription::error::SubscriptionError;
use crate::tx_host::client::Client;
use crate::tx_host::error::OrderError;
use crate::tx_host::options::Options;
use crate::tx_host::send_error::SendError;
use crate::warnings::Warnings;

/// The most messages that are taken at once. The replica may be full after any of them, so they must be few.
const MESSAGES_AT_ONCE: usize = 128;
const RESUME_POINTS_MAX: usize = 1_024;
/// A replica that has read nothing for this long may have missed a peer's vote.
const OUT_OF_TOUCH: Span = Span::secs(1);
/// A time that has always passed.
const AT_ONCE: LocalTime = LocalTime::new(0);

pub(super) fn random_id() -> TxId {
    TxId::new((u128::from(seed()) << 64 | u128::from(seed())).to_le_bytes())
}

/// A store that has applied so many calls needs no message up to `read`.
#[derive(Clone, Copy, Debug)]
struct ResumePoint {
    calls: u64,
    read: ParticipantSeq,
}

#[derive(Debug)]
pub(super) struct Voter {
    subscription: Subscription,
    client: Client,
    instance: Instance,
    sequence: NodeId,
    /// The id of the last message that was sent.
    last_sent: TxId,
    refused_since: Option<LocalTime>,
    warnings: Warnings,
    resume_points: VecDeque<ResumePoint>,
    newest_read: ParticipantSeq,
    /// The last message was refused, since the votes fill their backlog.
    is_full: bool,
    has_client_lost_history: bool,
}

impl Voter {
    /// Subscribes to the messages after `read`, and opens the client that sends this replica's own.
    pub(super) fn open(
        settings: &Settings,
        instance: Instance,
        cursor: &BacklogState,
        read: ParticipantSeq,
    ) -> Result<Self, ServeError> {
        let connector = settings.connector_to(instance);
        // The replica notices for itself if a decision is missing that it needs.
        let may_skip = true;
        let start = Position::new(instance, read);
        let subscription = Subscription::open_with(&connector, Some(cursor.id), start, None, may_skip)?;
        let options = Options { in_flight_max: 16, ..Options::default() };
        let mut client = connector.client(options).map_err(|error| ServeError::Vote(OrderError::from(error).into()))?;
        // A vote names its calls by number, which a restore may give to other calls.
        client.tie_to_history();
        Ok(Self {
            subscription: subscription.knowing(cursor.cursor, Landmark::NONE),
            client,
            instance,
            sequence: cursor.id,
            last_sent: TxId::default(),
            refused_since: None,
            warnings: connector.warnings,
            resume_points: VecDeque::new(),
            newest_read: ParticipantSeq::default(),
            is_full: false,
            has_client_lost_history: false,
        })
    }

    /// Whether the cluster was restored or rolled back. Its decisions may then be about other calls than the replica's.
    pub(super) fn has_other_history(&self) -> bool {
        self.has_client_lost_history || self.subscription.position().instance != self.instance
    }

    /// Whether an outage, or the standby that it stays behind, keeps it from the votes.
    fn is_cut_off(&self) -> bool {
        self.subscription.unserved().max(self.subscription.hold()) >= OUT_OF_TOUCH
    }

    pub(super) fn fds(&self) -> [BorrowedFd<'_>; 2] {
        [self.subscription.as_fd(), self.client.as_fd()]
    }

    pub(super) fn due(&self, replica: &ServiceReplica) -> LocalTime {
        if self.subscription.is_ready() && replica.has_room_for_messages() {
            return AT_ONCE;
        }
        self.subscription.due().min(self.client.deadline())
    }

    /// Gives the replica the messages that have arrived, without waiting.
    pub(super) fn receive(
        &mut self,
        settings: &Settings,
        replica: &mut ServiceReplica,
        now: LocalTime,
    ) -> Result<(), ServeError> {
        if self.is_cut_off() {
            replica.on_out_of_touch(now);
        }
        self.drive_client(settings, replica, now)?;
        self.subscription.keep_up()?;
        while self.subscription.is_ready() && replica.has_room_for_messages() && !self.has_other_history() {
            let batch = self.subscription.take(MESSAGES_AT_ONCE).map_err(|error| match error {
                SubscriptionError::Gone { .. } => ServeError::VotesGone,
                error => error.into(),
            })?;
            for transaction in batch.iter() {
                replica.on_message(&transaction, now).map_err(|stop| ServeError::of_stop(stop, settings))?;
            }
        }
        Ok(())
    }

    /// Lets the client send and receive, and tells the replica if its message has failed.
    fn drive_client(
        &mut self,
        settings: &Settings,
        replica: &mut ServiceReplica,
        now: LocalTime,
    ) -> Result<(), ServeError> {
        self.client.drive()?;
        while let Some(sent) = self.client.next_sent() {
            match sent.result {
                Ok(_) => {
                    self.refused_since = None;
                    self.is_full = false;
                }
                Err(error) if sent.tx == self.last_sent => self.on_failure(error, settings, replica, now)?,
                Err(_) => {}
            }
        }
        Ok(())
    }

    fn on_failure(
        &mut self,
        error: SendError,
        settings: &Settings,
        replica: &mut ServiceReplica,
        now: LocalTime,
    ) -> Result<(), ServeError> {
        replica.on_refused(is_about_length(&error), now);
        self.is_full = matches!(error, SendError::Backlogged(id) if id == self.sequence);
        match error {
            SendError::BeyondCut { .. }
            | SendError::RolledBack { .. }
            | SendError::Order(OrderError::InstanceChanged(_))
            | SendError::Submit(SubmitError::InstanceChanged(_)) => self.has_client_lost_history = true,
            SendError::Forbidden | SendError::OtherRole(_) | SendError::RolesFull => {
                return Err(ServeError::Vote(error));
            }
            _ => {
                let since = *self.refused_since.get_or_insert(now);
                if self.warnings.is_due(now.since(since)) {
                    settings.warn(format_args!("this replica cannot vote and is retrying: {error}"));
                }
            }
        }
        Ok(())
    }

    /// Sends the replica's next message, if one is due.
    pub(super) fn send(
        &mut self,
        settings: &Settings,
        replica: &mut ServiceReplica,
        now: LocalTime,
    ) -> Result<(), ServeError> {
        if self.client.instance() != self.instance {
            return Ok(());
        }
        let message = replica.next_message(now).map_err(|stop| ServeError::of_stop(stop, settings))?;
        let Some(message) = message else { return Ok(()) };
        self.last_sent = random_id();
        let ask = Ask { tx: self.last_sent, participants: &[self.sequence], depth: 0, user: 0 };
        if let Err(error) = self.client.try_send(&ask, message) {
            self.on_failure(error, settings, replica, now)?;
        }
        self.client.flush();
        Ok(())
    }

    /// R-KEEP-VOTES: frees the messages that neither this replica needs, nor a peer that has yet to add a vote cursor.
    pub(super) fn acknowledge(&mut self, replica: &ServiceReplica, cursors: &Cursors) -> Result<(), ServeError> {
        let read = replica.position().read;
        mutate!(KeepVotes => let read = self.subscription.position().seq);
        if read > self.newest_read {
            if self.resume_points.len() == RESUME_POINTS_MAX {
                // The cursor then moves in longer steps.
                self.resume_points = self.resume_points.iter().copied().step_by(2).collect();
            }
            self.newest_read = read;
            self.resume_points.push_back(ResumePoint { calls: replica.bookmark().position().seq.get(), read });
        }
        // Such a peer may never read the decisions, so they are kept for it only while there is room.
        let has_room = !self.is_full && !cursors.are_votes_piling_up;
        let slowest = cursors.peers.iter().filter(|peer| has_room && !peer.votes).map(|peer| peer.acked).min();
        let count = self.resume_points.partition_point(|point| slowest.is_none_or(|acked| point.calls <= acked));
        if let Some(point) = self.resume_points.drain(..count).next_back() {
            self.subscription.acknowledge(Position::new(self.instance, point.read).into())?;
        }
        Ok(())
    }
}

/// Whether a shorter message might have got a place.
const fn is_about_length(error: &SendError) -> bool {
    matches!(error, SendError::QuotaTooSmall { .. } | SendError::DataTooLong { .. })
}

/// The next start sends again whatever is lost here.
impl Drop for Voter {
    fn drop(&mut self) {
        self.subscription.abandon();
        drop(self.client.drain(Span::default()));
    }
}
