//! Repeats a participant's acknowledgement until the servers show that it is in force (R-RELEASE).
//!
//! **Why it is paced.** A subscriber may acknowledge thousands of batches a second, and only the newest counts. So
//! acknowledgements are frequent only while the backlog holds a good part of its quota.
//! **Why it asks first.** A participant that died between commit and acknowledgement may have left its backlog full. No
//! transaction would then come to make it acknowledge, so a subscription that resumes asks what is in force. It
//! does so by acknowledging 0, which changes nothing.
//! **Why it keeps asking.** A cursor that is removed and added again may start further back, with a full backlog too.

use ordain_types::{LocalTime, ParticipantSeq, Span, mutate};
use ordain_wire::command::Declined;
use ordain_wire::data::backlog::BacklogsView;
use ordain_wire::data::cursor::CursorId;

use super::error::SubscriptionError;

/// The pause before a newer acknowledgement: if the backlog is filling up, if it is not, and after a refusal.
const URGENT_PAUSE: Span = Span::millis(2);
const RELAXED_PAUSE: Span = Span::millis(20);
const REFUSED_PAUSE: Span = Span::millis(250);
/// The longest pause between repetitions. They go on after a refusal, since the cursor or the right may be added.
const REPEAT_PAUSE_MAX: Span = Span::millis(100);
const REFUSED_REPEAT_PAUSE: Span = Span::secs(2);
/// The pause before a *query*, which asks what is in force: if the last query got no reply, and otherwise.
const QUERY_RETRY_PAUSE: Span = Span::millis(250);
const QUERY_PAUSE: Span = Span::secs(2);

#[derive(Debug, Default)]
pub(super) struct Acks {
    pub(super) cursor: CursorId,
    /// The highest number that the caller has acknowledged, that was sent, and that a server has shown to be in force.
    wanted: ParticipantSeq,
    sent: ParticipantSeq,
    confirmed: ParticipantSeq,
    sent_at: LocalTime,
    /// Where a server first showed the cursor.
    first_shown: Option<ParticipantSeq>,
    /// How often `sent` was repeated.
    repeats: u32,
    /// What the last reply showed.
    is_forbidden: bool,
    is_cursor_missing: bool,
    /// The cursor has no name, and its participant has only named ones.
    needs_name: bool,
    /// The backlog holds a good part of its quota.
    pub(super) is_urgent: bool,
    has_backlog: bool,
    /// The highest number whose refusal the caller was told.
    reported: ParticipantSeq,
    /// The caller waits until this number is in force.
    awaited: ParticipantSeq,
    /// The caller waits until a server has accepted or refused `wanted`.
    is_reply_awaited: bool,
    /// When to ask what is in force; `None` while nothing can be owed.
    next_query_at: Option<LocalTime>,
    /// When the last query was sent, if that was the last message and has no reply yet.
    query_sent_at: Option<LocalTime>,
}

/// The whole order has only named cursors.
pub(super) const fn can_exist(cursor: CursorId) -> bool {
    cursor.is_named() || cursor.participant().is_some()
}

impl Acks {
    pub(super) fn new(cursor: CursorId, resumes: bool) -> Self {
        Self { cursor, next_query_at: (resumes && can_exist(cursor)).then(LocalTime::default), ..Self::default() }
    }

    /// Forgets what the servers have said: a successor may lack the latest acknowledgements.
    pub(super) fn begin_again(&mut self, resumes: bool) {
        let Self { wanted, awaited, is_reply_awaited, .. } = *self;
        *self = Self { wanted, awaited, is_reply_awaited, ..Self::new(self.cursor, resumes) };
    }

    /// Whether the servers keep transactions up to `seq` that the caller has not acknowledged.
    pub(super) fn is_owed(&self, seq: ParticipantSeq) -> bool {
        self.has_backlog && self.confirmed.max(self.wanted) < seq
    }

    /// Notes that the caller waits for its last acknowledgement, which is then repeated at the urgent pace.
    pub(super) const fn hurry(&mut self) {
        self.awaited = self.wanted;
        // The right may have been granted, or the cursor added, since the last reply.
        self.is_forbidden = false;
        self.is_cursor_missing = false;
    }

    /// Sends the last acknowledgement at once, and repeats it at the urgent pace until a server has accepted it.
    pub(super) fn await_reply(&mut self) {
        self.is_reply_awaited = true;
        self.is_forbidden = false;
        self.is_cursor_missing = false;
        self.sent_at = LocalTime::default();
    }

    pub(super) fn is_accepted(&self) -> bool {
        !self.is_reply_awaited || self.is_settled()
    }

    pub(super) fn is_refused(&self) -> bool {
        (self.is_forbidden || self.is_cursor_missing) && self.pending().is_some()
    }

    pub(super) const fn refusal(&self) -> SubscriptionError {
        match (self.is_cursor_missing, self.needs_name) {
            (true, true) => SubscriptionError::CursorNameNeeded(self.cursor),
            (true, false) => SubscriptionError::NoCursor(self.cursor),
            (false, _) => SubscriptionError::MayNotAct,
        }
    }

    pub(super) fn has_new_refusal(&self) -> bool {
        self.is_refused() && self.reported < self.sent
    }

    pub(super) const fn has_reported_refusal(&self) -> bool {
        self.reported.get() > self.confirmed.get()
    }

    /// Returns the refusal, and notes that the caller has been told of it.
    pub(super) const fn report_refusal(&mut self) -> SubscriptionError {
        self.reported = self.sent;
        self.refusal()
    }

    pub(super) fn raise(&mut self, seq: ParticipantSeq) -> Result<(), SubscriptionError> {
        if seq.get() > 0 && !can_exist(self.cursor) {
            return Err(SubscriptionError::CursorNameNeeded(self.cursor));
        }
        self.wanted = self.wanted.max(seq);
        Ok(())
    }

    /// The highest number that the caller has acknowledged.
    pub(super) const fn wanted(&self) -> ParticipantSeq {
        self.wanted
    }

    /// The highest number that anybody is known to have acknowledged since the subscription began.
    pub(super) fn acknowledged_meanwhile(&self) -> ParticipantSeq {
        let has_moved = self.first_shown.is_some_and(|first| self.confirmed > first);
        if has_moved { self.wanted.max(self.confirmed) } else { self.wanted }
    }

    /// Whether the caller has acknowledged something, and the cursor is known to exist.
    pub(super) const fn moves_cursor(&self) -> bool {
        self.wanted.get() > 0 && self.has_backlog
    }

    /// The acknowledgement that is not known to be in force.
    pub(super) fn pending(&self) -> Option<ParticipantSeq> {
        (self.wanted > self.confirmed).then_some(self.wanted)
    }

    pub(super) fn is_settled(&self) -> bool {
        self.pending().is_none()
    }

    /// When to send the caller's newest acknowledgement, `wanted`. If a server has confirmed that already, this is the
    /// time of the next query, which checks where the cursor stands.
    pub(super) fn due(&self) -> LocalTime {
        if self.pending().is_none() {
            return self.next_query_at.unwrap_or(LocalTime::NEVER);
        }
        let is_new = self.wanted > self.sent;
        if self.is_refused() {
            return self.sent_at.plus(if is_new { REFUSED_PAUSE } else { REFUSED_REPEAT_PAUSE });
        }
        let is_caller_waiting = self.awaited > self.confirmed || self.is_reply_awaited;
        let is_urgent = self.is_urgent || is_caller_waiting;
        let first_pause = if is_urgent { URGENT_PAUSE } else { RELAXED_PAUSE };
        // The pause doubles with each repeat of the same number.
        let pause = if is_new {
            first_pause
        } else {
            Span::new(first_pause.get() << self.repeats.min(8)).min(REPEAT_PAUSE_MAX)
        };
        self.sent_at.plus(pause)
    }

    /// The number to send now, if any.
    pub(super) fn poll(&mut self, now: LocalTime) -> Option<ParticipantSeq> {
        if now < self.due() {
            return None;
        }
        if self.pending().is_none() {
            self.next_query_at = Some(now.plus(QUERY_RETRY_PAUSE));
            self.query_sent_at = Some(now);
            // Acknowledging 0 changes nothing, and the reply shows what is in force.
            return Some(ParticipantSeq::default());
        }
        self.repeats = if self.wanted > self.sent { 0 } else { self.repeats.saturating_add(1) };
        self.sent = self.wanted;
        self.sent_at = now;
        self.is_cursor_missing = false;
        // The reply to this acknowledgement will show where the cursor stands, so it replaces any open query.
        self.next_query_at = Some(now.plus(QUERY_PAUSE));
        self.query_sent_at = None;
        Some(self.wanted)
    }

    /// Notes which acknowledgement a server shows to be in force, or why it has refused one.
    pub(super) fn on_reply(&mut self, reply: &BacklogsView<'_>) {
        let query_sent_at = self.query_sent_at.take();
        self.note_refusal(reply);
        if let Some(query_sent_at) = query_sent_at {
            self.next_query_at = Some(query_sent_at.plus(QUERY_PAUSE));
        }
        self.has_backlog = reply.states().next().is_some();
        if let Some(state) = reply.states().next() {
            let shown = state.acked;
            mutate!(ConfirmAck => let shown = self.sent);
            self.first_shown.get_or_insert(shown);
            if self.sent == self.wanted && !self.is_forbidden && !self.is_cursor_missing {
                self.is_reply_awaited = false;
            }
            // Replies to acknowledgements overtake each other, so they never lower `confirmed`. The reply to a query
            // may: the cursor may have been added again, further back.
            self.confirmed = if query_sent_at.is_some() { shown } else { self.confirmed.max(shown) };
            self.is_urgent = state.bytes >= state.quota / 8;
        }
    }

    /// Notes why the reply refuses an acknowledgement, and forgets the reasons of earlier replies.
    #[inline(always)]
    fn note_refusal(&mut self, reply: &BacklogsView<'_>) {
        // A refusal counts only if an acknowledgement is unconfirmed, and not if the subscription has merely asked.
        let is_ack_in_flight = self.sent > self.confirmed;
        self.is_cursor_missing = is_ack_in_flight && reply.head.declined == Some(Declined::NotRegistered);
        // With a default quota of 0, a server says that the participant has only named cursors.
        self.needs_name = !self.cursor.is_named() && reply.head.default_quota == 0;
        self.is_forbidden = is_ack_in_flight && reply.head.declined == Some(Declined::Forbidden);
    }
}
