//! A replica's connection to its vote sequence: reads the messages, sends its own, and moves its second cursor.
//!
//! **Limits**: it keeps [`RESUME_POINTS_MAX`] positions for that cursor.
use std::collections::VecDeque;
use std::os::fd::{AsFd as _, BorrowedFd};

use ordain_service::ServiceReplica;
use ordain_types::{Instance, LocalTime, ParticipantSeq, Span, mutate};
use ordain_wire::command::BacklogState;
use ordain_wire::history::Landmark;

use super::cursors::Cursors;
use super::error::ServeError;
use super::sender::{Fate, Sender};
use super::settings::Settings;
use crate::subscription::blocking::Subscription;
use crate::subscription::bookmark::Position;
use crate::subscription::error::SubscriptionError;

/// The most messages that are taken at once. The replica may be full after any of them, so they must be few.
const MESSAGES_AT_ONCE: usize = 128;
const RESUME_POINTS_MAX: usize = 1_024;
/// A replica that has read nothing for this long may have missed a peer's vote.
const OUT_OF_TOUCH: Span = Span::secs(1);
/// A time that has always passed.
const AT_ONCE: LocalTime = LocalTime::new(0);

/// A store that has applied so many calls needs no message up to `read`.
#[derive(Clone, Copy, Debug)]
struct ResumePoint {
    calls: u64,
    read: ParticipantSeq,
}

#[derive(Debug)]
pub(super) struct Voter {
    subscription: Subscription,
    sender: Sender,
    instance: Instance,
    resume_points: VecDeque<ResumePoint>,
    newest_read: ParticipantSeq,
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
        Ok(Self {
            subscription: subscription.knowing(cursor.cursor, Landmark::NONE),
            sender: Sender::open(settings, instance, cursor.id)?,
            instance,
            resume_points: VecDeque::new(),
            newest_read: ParticipantSeq::default(),
        })
    }

    /// Whether the cluster was restored or rolled back. Its decisions may then be about other calls than the replica's.
    pub(super) fn has_other_history(&self) -> bool {
        self.sender.has_lost_history || self.subscription.position().instance != self.instance
    }

    /// Whether an outage, or the standby that it stays behind, keeps it from the votes.
    fn is_cut_off(&self) -> bool {
        self.subscription.unserved().max(self.subscription.hold()) >= OUT_OF_TOUCH
    }

    pub(super) fn fds(&self) -> [BorrowedFd<'_>; 2] {
        [self.subscription.as_fd(), self.sender.as_fd()]
    }

    pub(super) fn due(&self, replica: &ServiceReplica) -> LocalTime {
        if self.subscription.is_ready() && replica.has_room_for_messages() {
            return AT_ONCE;
        }
        self.subscription.due().min(self.sender.due())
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
        tell_of_refusal(replica, self.sender.drive(settings, now)?, now);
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

    /// Sends the replica's next message, if one is due.
    pub(super) fn send(
        &mut self,
        settings: &Settings,
        replica: &mut ServiceReplica,
        now: LocalTime,
    ) -> Result<(), ServeError> {
        if !self.sender.is_ready() {
            return Ok(());
        }
        let message = replica.next_message(now).map_err(|stop| ServeError::of_stop(stop, settings))?;
        let Some(message) = message else { return Ok(()) };
        let fate = self.sender.send(settings, message, now)?;
        tell_of_refusal(replica, fate, now);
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
        let has_room = self.sender.last_fate != Some(Fate::NoRoom) && !cursors.are_votes_piling_up;
        let slowest = cursors.peers.iter().filter(|peer| has_room && !peer.votes).map(|peer| peer.acked).min();
        let count = self.resume_points.partition_point(|point| slowest.is_none_or(|acked| point.calls <= acked));
        if let Some(point) = self.resume_points.drain(..count).next_back() {
            self.subscription.acknowledge(Position::new(self.instance, point.read).into())?;
        }
        Ok(())
    }
}

/// The replica learns of a success by reading its message.
fn tell_of_refusal(replica: &mut ServiceReplica, fate: Option<Fate>, now: LocalTime) {
    if let Some(refusal) = fate.filter(|fate| *fate != Fate::Ordered) {
        replica.on_refused(refusal == Fate::TooLong, now);
    }
}

/// The next start repeats the acknowledgement.
impl Drop for Voter {
    fn drop(&mut self) {
        self.subscription.abandon();
    }
}
