//! R-CLIENT-MTU: finds the longest datagram that the path to a server carries in both directions.
//!
//! The client probes as servers do ([`ordain_wire::path_mtu`]), but only after a timeout, so a sound path costs nothing.
//! A request's second retry does not wait for the result: it has the size that every path carries, and so has its answer.
//! **What the kernel knows** of a path, from its device or from ICMP, is a ceiling.

use ordain_types::{LocalTime, ServerId, SessionId, Span};
use ordain_wire::bulk::Extras;
use ordain_wire::data::echo::Echo;
use ordain_wire::path_mtu::{PathMtu, Round};
use ordain_wire::{BodyWriter, ENVELOPE_LEN, PAYLOAD_MIN, body_max};

use super::{Machine, server};

/// How long the kernel's limit is used. It reports that again if it still holds.
const CEILING_TTL: Span = Span::secs(60);

/// The path to one server.
#[derive(Clone, Copy, Debug)]
pub(super) struct Path {
    mtu: PathMtu,
    /// The latest probes, and how many of them were sent.
    round: Option<(Round, usize)>,
    /// The size that the kernel has reported, and when that expires.
    ceiling: Option<(usize, LocalTime)>,
}

impl Path {
    pub(super) fn new(payload_max: usize, nonce: u64) -> Self {
        Self { mtu: PathMtu::new(payload_max, nonce), round: None, ceiling: None }
    }

    /// The longest datagram for a first attempt.
    #[inline]
    pub(super) fn limit(&self, now: LocalTime) -> usize {
        self.mtu.carries().min(self.ceiling(now)).max(PAYLOAD_MIN)
    }

    #[inline]
    pub(super) const fn has_unsent_probe(&self) -> bool {
        self.round.is_some()
    }

    #[inline]
    fn ceiling(&self, now: LocalTime) -> usize {
        self.ceiling.filter(|(_, until)| now < *until).map_or(usize::MAX, |(ceiling, _)| ceiling)
    }
}

impl Machine {
    /// Records the longest datagram that the kernel sends to a server without fragments.
    pub fn path_carries(&mut self, server: ServerId, bytes: usize, now: LocalTime) {
        self.paths[server.index()].ceiling = Some((bytes, now.plus(CEILING_TTL)));
    }

    /// Whether a datagram has been held to the smallest size since the last call. If the path is narrower still, only
    /// IP fragments can cross it.
    pub const fn take_fallback(&mut self) -> bool {
        std::mem::replace(&mut self.has_fallen_back, false)
    }

    /// Whether to send the next datagram to this server without coalescing. A path that loses long datagrams also loses
    /// coalesced ones.
    #[must_use]
    pub fn sends_alone(&self, server: ServerId) -> bool {
        let path = &self.paths[server.index()];
        path.mtu.is_narrow() || path.has_unsent_probe() || self.next_is_retry(server)
    }

    /// Has the path to a server checked, because a datagram to it or from it was lost.
    pub(super) fn suspect_size(&mut self, server: ServerId, now: LocalTime) {
        if self.auth.offered(server).has_upload_acks() && self.config.payload_max > PAYLOAD_MIN {
            let mtu = &mut self.paths[server.index()].mtu;
            mtu.suspect(now);
            self.probes_due = self.probes_due.min(mtu.due());
        }
    }

    /// Begins the rounds of probes that are due.
    #[cold]
    pub(super) fn poll_paths(&mut self, now: LocalTime) {
        self.probes_due = LocalTime::NEVER;
        for index in 0..self.config.servers {
            let timeout = self.attempt_timeout(server(index), 0);
            let path = &mut self.paths[index];
            if let Some(round) = path.mtu.round(now) {
                path.round = Some((round, 0));
                path.mtu.extend_timeout(timeout);
            }
            self.probes_due = self.probes_due.min(path.mtu.due());
        }
    }

    /// Writes the next probe for this server, and returns the datagram's length.
    #[cold]
    pub(super) fn fill_probe(&mut self, now: LocalTime, server: ServerId, buf: &mut [u8]) -> usize {
        let path = &mut self.paths[server.index()];
        let Some((round, sent)) = path.round.take() else { return 0 };
        // The last probe of a round fits every path. One that the kernel would refuse counts as lost.
        let longest = path.ceiling(now).min(buf.len()).max(PAYLOAD_MIN);
        let sizes = round.sizes.as_slice();
        let index = (sent..sizes.len()).find(|index| usize::from(sizes[*index]) <= longest).expect("the last fits");
        path.round = (index + 1 < sizes.len()).then_some((round, index + 1));

        let size = sizes[index];
        let offered = self.auth.offered(server);
        let body_len = body_max(size.into()) - self.nonce_len(offered);
        let echo = Echo { nonce: round.first.wrapping_add(index as u64), size, padding: body_len - Echo::BODY_MIN };
        echo.put(&mut BodyWriter::new(&mut buf[ENVELOPE_LEN..][..body_len])).expect("it is of the body's length");
        self.seal(offered, SessionId::default(), 0, buf, body_len)
    }

    /// Takes the reply to a probe. It comes from the server's ingress, and so does not show that the server serves.
    #[cold]
    pub(super) fn on_echo(&mut self, now: LocalTime, server: ServerId, echo: Echo) {
        let mtu = &mut self.paths[server.index()].mtu;
        mtu.on_probe_reply(echo.nonce, echo.size.into(), now);
        self.probes_due = self.probes_due.min(mtu.due());
    }

    /// The bytes that encryption adds to a datagram for a server with these extensions.
    #[inline(always)]
    pub(super) fn nonce_len(&self, offered: Extras) -> usize {
        if self.auth.channel.encrypts() { offered.with(ordain_wire::encryption::Encryption::On).nonce_len() } else { 0 }
    }
}
