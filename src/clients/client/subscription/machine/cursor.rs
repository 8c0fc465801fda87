//! A subscription's dealings with its cursor, besides acknowledging: it begins there, and watches for rivals.
//!
//! **Beginning at the cursor** (R-FROM-CURSOR). The subscription finds a server as usual, from the oldest transaction
//! on, but hands out nothing. It asks that server to *show* the cursor, which the server does only behind a barrier, so
//! the reply has every acknowledgement that was confirmed before. Then it starts over from that position.

use ordain_types::{LocalTime, ParticipantSeq, ServerId, Span};
use ordain_wire::command::{Change, Declined};
use ordain_wire::data::backlog::{Action, Backlog, BacklogsView};

use super::Machine;
use crate::subscription::ack::{Acks, can_exist};
use crate::subscription::attachment::{Attachment, Health};
use crate::subscription::error::SubscriptionError;
use crate::subscription::outgoing::{Message, Outgoing};
use crate::subscription::resuming::{NoPosition, Resuming};
use crate::subscription::sharing::Sharing;
use crate::subscription::stream::Stream;

const SHOW_AGAIN_AFTER: Span = Span::millis(100);

impl Machine {
    /// Makes reading begin at the cursor. Nothing must have been sent yet.
    pub(crate) fn begin_at_cursor(&mut self) {
        if can_exist(self.acks.cursor) {
            self.resuming = Some(Resuming::default());
            self.may_skip = true;
        }
    }

    pub(crate) fn watch_for_sharing(&mut self) {
        self.sharing = Some(Sharing::new(self.search.servers));
    }

    /// Only a subscription that acknowledges is a rival, or has one. Any number of others may read along.
    fn active_sharing(&self) -> Option<&Sharing> {
        self.sharing.as_ref().filter(|_| self.acks.moves_cursor())
    }

    pub(super) fn has_cursor_error(&self) -> bool {
        self.resuming.as_ref().is_some_and(|resuming| resuming.error.is_some())
            || self.active_sharing().is_some_and(Sharing::is_shared)
    }

    pub(super) fn take_cursor_error(&mut self) -> Option<SubscriptionError> {
        match self.resuming.as_mut().and_then(|resuming| resuming.error.take()) {
            Some(NoPosition::Missing) => Some(SubscriptionError::NoCursor(self.acks.cursor)),
            Some(NoPosition::NameNeeded) => Some(SubscriptionError::CursorNameNeeded(self.acks.cursor)),
            None => self.take_sharing_error(),
        }
    }

    pub(crate) fn take_sharing_error(&mut self) -> Option<SubscriptionError> {
        self.active_sharing().filter(|sharing| sharing.is_shared())?;
        self.sharing.as_mut()?.note_reported();
        Some(SubscriptionError::SharedCursor(self.acks.cursor))
    }

    /// When the next message about the cursor is due, if a server serves the subscription.
    pub(super) fn cursor_due(&self) -> LocalTime {
        let show = self.resuming.as_ref().map_or(LocalTime::NEVER, |resuming| resuming.ask_at);
        self.acks.due().min(show).min(self.active_sharing().map_or(LocalTime::NEVER, Sharing::due))
    }

    /// The question for the cursor's position, or the claim, that is to be sent now.
    pub(super) fn poll_cursor(&mut self, now: LocalTime) -> Option<Outgoing> {
        let current = self.server()?;
        let cursor = self.acks.cursor;
        if let Some(resuming) = self.resuming.as_mut().filter(|resuming| now >= resuming.ask_at) {
            resuming.ask_at = now.plus(SHOW_AGAIN_AFTER);
            return Some(Message::Ack(Backlog::about(Backlog::RESUME_ID, cursor, Action::Show)).to(current));
        }
        self.active_sharing()?;
        let (server, number) = self.sharing.as_mut()?.poll(now)?;
        let nothing = Action::Change(Change::Ack { seq: ParticipantSeq::default() });
        Some(Message::Ack(Backlog::about(Backlog::CLAIM_ID_MIN + u32::from(number), cursor, nothing)).to(server))
    }

    /// Handles a reply that shows the subscription's own cursor.
    pub(super) fn on_cursor_reply(&mut self, server: ServerId, reply: &BacklogsView<'_>) {
        let shown = reply.states().next().map(|state| state.acked);
        match reply.head.id {
            id if let Some(number) = Backlog::claim_number(id) => {
                if let Some(sharing) = &mut self.sharing {
                    sharing.on_claim_reply(server, number, reply.head.declined == Some(Declined::Stale));
                }
            }
            // Without the right to see the cursor, there is none to read either, and that is reported.
            Backlog::RESUME_ID if self.resuming.is_some() && reply.head.declined.is_none() => {
                self.begin_at_position(shown, reply.head.default_quota == 0);
            }
            Backlog::RESUME_ID => {}
            _ => {
                self.acks.on_reply(reply);
                if let Some(sharing) = &mut self.sharing {
                    sharing.on_position(shown, self.acks.wanted().max(self.opened));
                }
            }
        }
    }

    fn begin_at_position(&mut self, shown: Option<ParticipantSeq>, has_only_named_cursors: bool) {
        let cursor = self.acks.cursor;
        if shown.is_none() && (cursor.is_named() || has_only_named_cursors) {
            // Reading from the start would repeat what this program has acknowledged on the cursor that it means.
            let error = Some(if cursor.is_named() { NoPosition::Missing } else { NoPosition::NameNeeded });
            self.resuming = self.resuming.take().map(|resuming| Resuming { error, ..resuming });
            return;
        }
        self.resuming = None;
        self.may_skip = false;
        self.opened = shown.unwrap_or_default();
        self.stream = Stream::after(self.stream.participant, self.opened.get());
        self.acks = Acks::new(cursor, self.opened.get() > 0);
        self.current = Attachment::to(self.current.server, Health::Unknown);
        self.forget_standby_position();
        self.search.end();
        self.restart();
    }
}
