//! Requests with data: how they are submitted, and written as SEND ([`ordain_wire::data::send`]).
//!
//! **Pieces.** Data that does not fit an empty datagram goes in pieces. The request stays first in its server's queue
//! until its last piece is written. Its first piece already counts as an attempt that the server may admit, because the
//! server may have the rest from an earlier one.
//! **Long data** always goes in pieces, which the server keeps across attempts (R-UPLOAD). A retry sends them all, but
//! begins at a random one. Otherwise a path that drops the end of each burst would never complete the data.
//! **Older servers.** One that cannot read SEND refuses the whole datagram. It names no request, but repeats the session
//! of the envelope. So unless a server is known to read SEND, each goes there alone, with a *label* in place of that
//! session. The refusal then belongs to one request, and the usual rules say whether it proves anything (`refusals`).
//! **Not here**: the memory for the data (`in_flight`), and the size of datagrams (`path_mtu`).

use ordain_types::{Cause, DATA_MAX, LONG_DATA_MAX, LocalTime, ServerId, SessionId, Timestamp, mutate};
use ordain_wire::BodyWriter;
use ordain_wire::bytes::Full;
use ordain_wire::client::Refused;
use ordain_wire::data::send::SendView;

use super::Machine;
use crate::retry_token::RetryToken;
use crate::sans_io::in_flight::Queue;
use crate::sans_io::types::{Ask, Event, Handle, SubmitError};

impl Machine {
    /// Like [`Machine::submit`], or [`Machine::submit_with`] if there is a token, for a transaction with data. The data
    /// is copied. With empty data, the request is one that every release can read.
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

    /// Chooses the piece with which the next attempt of a request with long data begins.
    #[cold]
    pub(super) fn choose_first_piece(&mut self, slot: u32) {
        mutate!(RetryFromRandomPiece => return);
        let flight = self.pool.get_mut(slot);
        let pieces = usize::from(flight.data_len).div_ceil(DATA_MAX);
        let start = self.random.usize(0..pieces) * DATA_MAX;
        flight.data_start = u16::try_from(start).expect("it lies within the data");
    }

    /// Whether the next request for this server has long data.
    #[inline(always)]
    pub(super) fn next_has_long_data(&self, server: ServerId) -> bool {
        self.out[server.index()].first().is_some_and(|slot| self.pool.get(slot).has_long_data())
    }

    /// Writes a request with the data that this attempt has yet to send, or with the next piece of that. A piece is
    /// shortened to fit only if `may_cut`. Returns how many bytes of data it wrote.
    pub(super) fn put_send(&self, slot: u32, may_cut: bool, body: &mut BodyWriter<'_>) -> Result<usize, Full> {
        let data = self.pool.data(slot);
        let unsent = self.pool.get(slot).unsent_data();
        let mut rest = SendView::new(self.request(slot), data);
        rest.offset = unsent.start;
        rest.bytes = &data[unsent];
        let room = if may_cut { body.room() } else { rest.payload_len() };
        let piece = rest.pieces(room).next().unwrap_or(rest);
        piece.put(body)?;
        Ok(piece.bytes.len())
    }

    /// Names a request in the envelope of its datagram. The nonce tells it from the requests of other clients, and from
    /// the same request in another session.
    pub(super) fn label(&self, slot: u32) -> SessionId {
        let flight = self.pool.get(slot);
        let handle = u64::from(slot) << 32 | u64::from(flight.generation);
        SessionId { created: Timestamp::new(handle), nonce: self.sessions.get(flight.session).id.nonce }
    }

    /// The slot of the request with this label, if it is still in flight.
    fn labelled(&self, label: SessionId) -> Option<u32> {
        let slot = u32::try_from(label.created.get() >> 32).ok()?;
        let is_in_flight = self.pool.has(slot) && self.pool.get(slot).queue != Queue::Nowhere;
        (is_in_flight && self.label(slot) == label).then_some(slot)
    }

    /// Handles the refusal of a datagram that had this label, as a refusal of its request. The server may be the only
    /// one of its release, so that refusal is not final.
    #[cold]
    pub(super) fn on_unreadable(
        &mut self,
        now: LocalTime,
        server: ServerId,
        label: SessionId,
        sink: &mut impl FnMut(Event<'_>),
    ) {
        let Some(slot) = self.labelled(label) else {
            self.counters.late += 1;
            return;
        };

        let flight = self.pool.get(slot);
        let cause = Cause::DataUnsupported;

        let reason = cause.refusal();
        let detail = cause.detail();
        let refused = Refused { request: flight.request, retry_after_us: 0, reason, is_final: false, detail };
        self.on_refused(now, server, self.sessions.get(flight.session).id, &refused, sink);
    }
}
