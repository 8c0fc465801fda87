//! Requests with data: how they are submitted, and written as SEND ([`ordain_wire::data::send`]).
//!
//! **Short data** that does not fit an empty datagram goes in a few pieces, all of them in each attempt. The request
//! stays first in its server's queue until its last piece is written.
//! **Long data** is uploaded (R-UPLOAD). The request leaves that queue for the server's `uploader`, so that other
//! requests pass it, except in a sender's order. Its attempt begins with its first piece, and waits for an answer once
//! the server has all bytes. If the server stops acknowledging, the attempt times out like any other.
//! **A retry** at the same server sends only the last byte, and is told which others that server lacks.
//! **Invariant** (R-REFUSAL): a byte that is sent again counts as a further attempt at that server. It may make up for
//! a piece that was refused, so that refusal proves nothing.
//! **Not here**: the memory for the data (`in_flight`), and the size of datagrams (`path_mtu`).

use std::ops::Range;

use ordain_types::{DATA_MAX, LONG_DATA_MAX, LocalTime, ServerId, SessionId, mutate};
use ordain_wire::BodyWriter;
use ordain_wire::bytes::Full;
use ordain_wire::client::put_session;
use ordain_wire::data::missing::{self, Missing};
use ordain_wire::data::send::SendView;

use super::Machine;
use super::send::InForce;
use crate::retry_token::RetryToken;
use crate::sans_io::in_flight::{Queue, Upload};
use crate::sans_io::types::{Ask, Handle, SubmitError};
use crate::sans_io::uploader::{Piece, Reason};

impl Machine {
    /// Like [`Machine::submit`], or [`Machine::submit_with`] if there is a token, for a transaction with data. The data
    /// is copied.
    ///
    /// # Errors
    /// As [`Machine::submit_with`].
    ///
    /// # Panics
    /// If the data is longer than [`LONG_DATA_MAX`].
    #[inline]
    pub fn send(
        &mut self,
        now: LocalTime,
        ask: &Ask<'_>,
        data: &[u8],
        token: Option<RetryToken>,
    ) -> Result<Handle, SubmitError> {
        assert!(data.len() <= LONG_DATA_MAX, "{} bytes of data", data.len());
        let handle = match token {
            Some(token) => self.submit_with(now, ask, token),
            None => self.submit(now, ask),
        }?;
        if data.len() > DATA_MAX {
            self.set_long_data(handle.slot, data);
        } else if !data.is_empty() {
            self.pool.set_data(handle.slot, data);
        }
        Ok(handle)
    }

    /// Gives a request that was just submitted its long data, and counts that at its server.
    #[cold]
    pub(super) fn set_long_data(&mut self, slot: u32, data: &[u8]) {
        self.pool.set_long_data(slot, data);
        let flight = self.pool.get(slot);
        if flight.queue.is_at_server() {
            self.credits[flight.asked.index()].add_long_data(data.len());
        }
    }

    /// Writes a request with short data: with what this attempt has yet to send, or with the next piece of that. A
    /// piece is shortened to fit only if `may_cut`. Returns how many bytes of data it wrote.
    pub(super) fn put_send(&self, slot: u32, may_cut: bool, body: &mut BodyWriter<'_>) -> Result<usize, Full> {
        self.pool.warm_next_to_send(slot);
        let flight = self.pool.get(slot);
        let unsent = flight.data_sent.into()..flight.data_len.into();
        self.put_piece(slot, unsent, flight.attempts > 0, may_cut, body)
    }

    /// Writes a SEND with the first of these bytes, and returns how many it has.
    #[inline(always)]
    fn put_piece(
        &self,
        slot: u32,
        bytes: Range<usize>,
        is_retry: bool,
        may_cut: bool,
        body: &mut BodyWriter<'_>,
    ) -> Result<usize, Full> {
        let data = self.pool.data(slot);
        let mut rest = SendView::new(self.request(slot), data);
        rest.request.retry = is_retry;
        rest.offset = bytes.start;
        rest.bytes = &data[bytes];
        let room = if may_cut { body.room() } else { rest.payload_len() };
        let piece = rest.pieces(room).next().unwrap_or(rest);
        piece.put(body)?;
        Ok(piece.bytes.len())
    }
}

/// Uploads.
impl Machine {
    /// Whether the next request in this server's queue may go. In a sender's order, it would overtake an upload.
    #[inline(always)]
    pub(super) fn may_pass_uploads(&self, server: ServerId) -> bool {
        !self.order.is_on || !self.uploaders[server.index()].has_unsent()
    }

    /// Whether a piece of long data may be sent to this server.
    #[inline(always)]
    pub(super) fn has_piece_ready(&self, server: ServerId) -> bool {
        self.uploading[server.index()].first().is_some() && self.uploaders[server.index()].is_ready()
    }

    /// Hands the requests with long data at the front of a server's queue to its uploader.
    #[inline(never)]
    pub(super) fn queue_uploads(&mut self, now: LocalTime, server: ServerId) {
        while let Some(slot) = self.out[server.index()].first().filter(|slot| self.pool.get(*slot).has_long_data()) {
            self.dequeue(slot);
            self.enqueue(slot, Queue::Uploading);
            let flight = self.pool.get_mut(slot);
            flight.upload = Upload::default();
            let len = usize::from(flight.data_len);
            let mut push = |bytes| self.uploaders[server.index()].push(Piece { slot, bytes, reason: Reason::Unsent });
            if !flight.tried.contains(server) {
                push(0..len);
            } else if self.auth.acknowledges_pieces(server) {
                push(len - 1..len);
            } else {
                // A server of 0.1.5 does not say what it lacks. If each attempt began with the same piece, a path that
                // drops the end of each burst would never complete the data.
                let start = self.random.usize(1..len.div_ceil(DATA_MAX)) * DATA_MAX;
                push(start..len);
                push(0..start);
            }
        }
        let uploader = &mut self.uploaders[server.index()];
        uploader.expect_round_trip(self.credits[server.index()].bdp.round_trip().unwrap_or_default());
        uploader.advance(now);
    }

    /// Whether the answer to the next piece must have the size that every path carries.
    pub(super) fn upload_needs_smallest(&mut self, server: ServerId) -> bool {
        let Some(piece) = self.uploaders[server.index()].next() else { return false };
        let flight = self.pool.get(piece.slot);
        flight.attempts >= 2 + u32::from(flight.upload.has_begun)
    }

    /// Writes as many pieces as fit, and as the window allows.
    #[inline(never)]
    pub(super) fn put_pieces(&mut self, now: LocalTime, server: ServerId, body: &mut BodyWriter<'_>) {
        let mut in_force = InForce::at_start(self.connections[server.index()].packet());
        let mut needs_landmarks = self.check_history_in_doubt(now);
        if self.auth.acknowledges_pieces(server) {
            missing::ask(body, &mut in_force.session).expect("the datagram is empty");
        }
        let mut is_first = true;
        while let Some(Piece { slot, bytes, reason }) = self.uploaders[server.index()].next() {
            let flight = self.pool.get(slot);
            let is_retry = flight.attempts > u32::from(flight.upload.has_begun) || flight.upload.is_sent_anew;
            // A landmark holds for the rest of the datagram, so after one each request needs its own.
            needs_landmarks = needs_landmarks || flight.has_token || is_retry;
            let session = self.sessions.get(flight.session).id;
            let len_before = body.len();
            let written = self
                .put_prefix(now, slot, needs_landmarks, &mut in_force, body)
                .and_then(|()| put_session(body, &mut in_force.session, session))
                .and_then(|()| self.put_piece(slot, bytes.clone(), is_retry, is_first, body));
            let Ok(len) = written else {
                body.truncate(len_before);
                break;
            };
            is_first = false;
            self.note_piece(now, server, Piece { slot, bytes: bytes.start..bytes.start + len, reason });
        }
        if is_first {
            body.truncate(0);
        }
    }

    /// Records a piece that was just written.
    fn note_piece(&mut self, now: LocalTime, server: ServerId, piece: Piece) {
        let slot = piece.slot;
        let flight = self.pool.get_mut(slot);
        let is_first = !std::mem::replace(&mut flight.upload.has_begun, true);
        let is_repeat = if is_first { flight.tried.contains(server) } else { piece.reason != Reason::Unsent };
        mutate!(CountRepeatedPieces => let is_repeat = is_repeat && is_first);
        flight.tried.insert(server);
        flight.upload.has_sent_end |= piece.bytes.end == usize::from(flight.data_len);
        flight.has_new_landmark = false;
        flight.resent = now;
        if is_repeat {
            flight.retried.insert(server);
            // The refusal `forbidden` covers all attempts only if it answers this packet or a later one (R-RIGHTS).
            *self.pool.repeated_in(slot, server) = self.connections[server.index()].packet().short_number();
        }
        if is_first {
            self.pool.get_mut(slot).upload.level = self.count_attempt(slot, now, server);
        }
        if self.uploaders[server.index()].has_timed_out() {
            self.suspect_size(server, now);
        }
        let uploader = &mut self.uploaders[server.index()];
        if self.auth.acknowledges_pieces(server) {
            return uploader.on_sent(piece, is_repeat);
        }
        uploader.pass_over(&piece);
        if !uploader.is_sending(slot) {
            self.await_answer(slot, now);
        }
    }

    /// Ends an upload. Its request waits for an answer, counted from `since`.
    fn await_answer(&mut self, slot: u32, since: LocalTime) {
        self.dequeue(slot);
        let flight = self.pool.get(slot);
        let level = flight.upload.level;
        let expires = since.plus(self.attempt_timeout(flight.asked, level));
        let flight = self.pool.get_mut(slot);
        flight.resent = since;
        flight.expires = expires;
        self.enqueue(slot, Queue::Wait(level));
    }

    /// Handles a MISSING.
    #[inline(never)]
    pub(super) fn on_missing(&mut self, now: LocalTime, server: ServerId, session: SessionId, missing: &Missing<'_>) {
        let uploader = &mut self.uploaders[server.index()];
        uploader.advance(now);
        uploader.on_heard();
        let slot = self.sessions.find(session).and_then(|session| self.sessions.flight(session, missing.request));
        let Some(slot) = slot else { return };
        let flight = self.pool.get_mut(slot);
        if flight.queue != Queue::Uploading || flight.asked != server || !flight.upload.has_begun {
            return;
        }
        let is_progress = uploader.acknowledge(slot, missing);
        self.credits[server.index()].set_path_bytes(uploader.window_bytes());
        let len = usize::from(flight.data_len);
        if missing.is_empty() && flight.upload.has_sent_end {
            self.await_answer(slot, now);
        } else if missing.is_empty() {
            // The server has the data from an earlier attempt, and submits it again at the last byte.
            uploader.remove(slot);
            uploader.push_first(Piece { slot, bytes: len - 1..len, reason: Reason::Unsent });
        } else if is_progress && !uploader.is_sending(slot) {
            // This attempt has sent only the last byte, or the server has given its buffer to another upload.
            flight.upload.is_sent_anew = true;
            for bytes in missing.ranges().rev() {
                // Only a faulty server names bytes past the end.
                let bytes = bytes.start.min(len - 1)..bytes.end.min(len);
                uploader.push_first(Piece { slot, bytes, reason: Reason::Lacked });
            }
        }
    }

    fn servers_with_uploads(&self) -> impl Iterator<Item = ServerId> {
        self.round_robin(ServerId::default()).filter(|server| self.uploading[server.index()].first().is_some())
    }

    fn stalls_at(&self, server: ServerId) -> LocalTime {
        self.uploaders[server.index()].stalls_at(self.attempt_timeout(server, 0))
    }

    /// When an upload next needs a turn.
    #[inline(never)]
    pub(super) fn uploads_due(&self) -> Option<LocalTime> {
        let due = |server: ServerId| {
            // Pieces wait for the reply to a probe for the latest order number, like all requests.
            let is_blocked = self.latest.blocks_requests(self.config.servers);
            let to_send = if is_blocked { LocalTime::NEVER } else { self.uploaders[server.index()].due() };
            to_send.min(self.stalls_at(server))
        };
        self.servers_with_uploads().map(due).min()
    }

    /// Finds the lost pieces, and the servers that have stopped acknowledging.
    #[inline(never)]
    pub(super) fn advance_uploads(&mut self, now: LocalTime) {
        for server in self.round_robin(ServerId::default()) {
            self.uploaders[server.index()].advance(now);
            if self.stalls_at(server) <= now {
                self.on_stall(now, server);
            }
        }
    }

    /// Lets the attempts at a stalled server time out, so that they are retried or fail over.
    #[cold]
    fn on_stall(&mut self, now: LocalTime, server: ServerId) {
        let since = self.uploaders[server.index()].progressed_at();
        self.uploaders[server.index()].on_stall();
        let mut next = self.uploading[server.index()].first();
        while let Some(slot) = next {
            next = self.pool.queues.after(slot);
            if self.pool.get(slot).upload.has_begun {
                self.await_answer(slot, since);
            }
        }
        // The others have not been sent here, and need not wait for timeouts of their own. In a sender's order, they
        // follow the head.
        self.detect_silent(now);
        let healthy = self.first_healthy(server);
        if healthy != server && !self.order.is_on {
            while let Some(slot) = self.uploading[server.index()].first() {
                self.resend(slot, healthy);
            }
        }
    }
}
