//! Dispatch: every message of a peer, and the `on_*` function that handles it.
//!
//! Datagrams arrive here authenticated and checked for replays (`transport::anti_replay`).
use super::Replica;
use super::io::{Now, Outbox, Sender, Stamps};
use super::mutations::RemovedRule;
use crate::protocol::log::stream::Acceptance;
use crate::wire::OVERHEAD;
use crate::wire::path::{PathMessage, Probe, Probed};
use crate::wire::peer::{Ask as AskMessage, ConfigRequest, Own, PeerMessage, messages};

impl<W: Copy> Replica<W> {
    /// Handles an authenticated datagram from a peer. Messages that do not parse are counted and dropped.
    ///
    /// Frames are processed before the header they came with, because its promise refers to them.
    ///
    /// Returns true if the datagram proves its sender alive: its header is the newest from that process, or there is no
    /// configuration yet in which a server could be suspected. A replayed or overtaken datagram proves nothing.
    pub fn datagram(&mut self, now: Now, from: Sender, stamps: Stamps, body: &[u8], out: &mut impl Outbox<W>) -> bool {
        if from.server == self.settings.me || from.server.index() >= self.settings.servers {
            self.on_datagram_of_unknown_peer(now, from, body, out);
            return false;
        }
        let ping = self.transport.on_datagram(now.local, &from, &self.state.features);
        self.note_features(now, from);
        if let Some(ping) = ping {
            self.send_path_message(from.server, &PathMessage::Probe(ping), out);
        }
        if PathMessage::is_all_of(body) {
            return self.on_path_datagram(now, from, stamps, body, out);
        }
        if from.instance != self.instance() || self.state.configuration.is_none() {
            self.fast_turn.invalidate();
            self.on_datagram_outside_instance(now, from, body, out);
            return self.state.configuration.is_none();
        }
        let (mut header, mut heard) = (None, false);
        let mut repeated = false;
        self.delays.on_datagram(now, stamps);
        for message in messages(body) {
            match message {
                Ok(PeerMessage::Header(got)) => {
                    heard |= self.on_header(now, from, stamps, &got);
                    header = Some(got);
                }
                // A sketch follows its header. If the header is stale, so is the sketch.
                Ok(PeerMessage::Sketch(_)) if !heard => {}
                Ok(PeerMessage::Frame(frame)) => {
                    repeated |= self.on_frame(now, from.server, stamps, &frame, out) == Some(Acceptance::Duplicate)
                }
                Ok(PeerMessage::Ping(ping)) => {
                    self.fast_turn.invalidate();
                    self.on_ping(now, from, stamps, &ping, out);
                }
                Ok(other) => {
                    self.fast_turn.invalidate();
                    self.on_message(now, from, &other, out);
                }
                Err(_) => {
                    self.counters.messages_refused += 1;
                    break;
                }
            }
        }
        if let Some(header) = header.as_ref().filter(|_| heard) {
            self.sample_delay(now, from.server, stamps, header);
        }
        if let Some(header) = header {
            if header.epoch != self.epoch() {
                self.fast_turn.invalidate();
            }
            self.apply_header(now, &header, header.from == from.server, out);
        }
        if repeated {
            // R-ACCEPT: the sender has missed the acknowledgement. Send one header, however many frames were
            // duplicates.
            self.state.heartbeat.schedule_header(from.server);
        }
        heard
    }

    /// A PULL, ASK, OWN, CONFIG_REQ or HELLO of a peer of this instance.
    #[inline(never)]
    fn on_message(&mut self, now: Now, from: Sender, message: &PeerMessage<'_>, out: &mut impl Outbox<W>) {
        match *message {
            PeerMessage::Pull(pull) => self.on_pull(now, from.server, &pull, out),
            PeerMessage::Ask(AskMessage { stream }) => self.on_ask(now, from.server, stream, out),
            PeerMessage::Own(Own { stream, last, promise }) => self.on_own(now, stream, last, promise),
            PeerMessage::ConfigRequest(ConfigRequest { have }) => {
                if !have.is_some_and(|have| self.send_next_config(from.server, have, out)) {
                    self.send_exists(from, out);
                }
            }
            PeerMessage::Hello(hello) => {
                self.note_stateless(now, from, out);
                self.on_hello(now, from, &hello, out);
            }
            PeerMessage::Config(config) => self.on_config(from.server, &config.body(), out),
            PeerMessage::Gone(gone) => self.on_gone(now, from.server, &gone),
            PeerMessage::Exists(exists) => self.on_own_instance_exists(now, from, &exists, out),
            PeerMessage::SnapRequest(request) => self.on_snap_request(now, from, &request, out),
            PeerMessage::SnapRange(range) => self.on_snap_range(now, from, &range, out),
            PeerMessage::Snap(snap) => self.on_snap(now, from, &snap, out),
            PeerMessage::Pong(pong) => self.on_pong(now, from, &pong),
            PeerMessage::Sketch(sketch) => self.on_sketch(now, from, &sketch),
            PeerMessage::Join(join) => {
                self.note_stateless(now, from, out);
                self.on_join(now, from, &join, out);
            }
            PeerMessage::Challenge(challenge) => self.on_challenge(now, from.server, challenge),
            PeerMessage::Offer(offer) => self.on_offer(from, &offer, out),
            _ => self.on_epoch_change_message(now, from, message, out),
        }
    }

    /// A message of an epoch change.
    fn on_epoch_change_message(&mut self, now: Now, from: Sender, message: &PeerMessage<'_>, out: &mut impl Outbox<W>) {
        let epoch = match message {
            PeerMessage::Prepare(got) => got.epoch,
            PeerMessage::Report(got) => got.epoch,
            PeerMessage::Accept(got) => got.epoch,
            PeerMessage::Accepted(got) => got.epoch,
            PeerMessage::ValueRequest(got) => got.epoch,
            PeerMessage::Value(got) => got.epoch,
            PeerMessage::Refuse(got) => got.epoch,
            _ => {
                self.counters.messages_refused += 1;
                return;
            }
        };
        let entered = self.epoch();
        if epoch < entered {
            let _kept = self.send_next_config(from.server, epoch, out);
            return;
        }
        if epoch > entered {
            self.note_later_epoch(from.server);
            return;
        }
        if !self.votes() || !(self.is_named(from) || self.settings.plant.is(RemovedRule::LearnerVotes)) {
            return;
        }
        match message {
            PeerMessage::Prepare(got) => self.on_prepare(now, from.server, got, out),
            PeerMessage::Report(got) => self.on_report(now, from.server, got, out),
            PeerMessage::Accept(got) => self.on_accept(now, from.server, got, out),
            PeerMessage::Accepted(got) => self.state.change.on_vote(from.server, got.ballot, got.digest),
            PeerMessage::ValueRequest(got) => self.on_value_request(from.server, got.digest, out),
            PeerMessage::Value(got) => self.on_value(from.server, &got.value.body(), out),
            PeerMessage::Refuse(got) => {
                self.state.change.note_ballot(got.ballot);
                if got.entered > entered {
                    self.note_later_epoch(from.server);
                }
            }
            _ => {}
        }
    }

    /// Handles a datagram from another instance, or any datagram while this process has none. Reads only the messages
    /// that concern genesis.
    #[inline(never)]
    fn on_datagram_outside_instance(&mut self, now: Now, from: Sender, body: &[u8], out: &mut impl Outbox<W>) {
        for message in messages(body) {
            let Ok(message) = message else {
                self.counters.messages_refused += 1;
                return;
            };
            if matches!(message, PeerMessage::Hello(_) | PeerMessage::Pledge(_)) {
                self.note_stateless(now, from, out);
            }
            match message {
                PeerMessage::Hello(hello) => self.on_hello(now, from, &hello, out),
                PeerMessage::Pledge(pledge) => self.on_pledge(now, from, &pledge, out),
                PeerMessage::ConfigRequest(_) => self.send_exists(from, out),
                PeerMessage::Config(config) => self.on_first_config(now, from, &config.body(), out),
                PeerMessage::Exists(exists) => self.on_exists(now, from, &exists, out),
                PeerMessage::Challenge(challenge) => self.on_challenge(now, from.server, challenge),
                PeerMessage::Snap(snap) => {
                    self.on_snap(now, from, &snap, out);
                    if self.state.configuration.is_some() {
                        return;
                    }
                }
                PeerMessage::SettingsMismatch(mismatch) => self.on_settings_mismatch(from, &mismatch, out),
                _ => self.counters.other_instance += 1,
            }
        }
    }

    /// Handles a datagram from a place that does not exist. A HELLO means that the sender is configured for more
    /// servers; the mismatch is reported on both sides.
    #[inline(never)]
    fn on_datagram_of_unknown_peer(&mut self, now: Now, from: Sender, body: &[u8], out: &mut impl Outbox<W>) {
        let hello = messages(body).find_map(|message| match message {
            Ok(PeerMessage::Hello(hello)) => Some(hello),
            _ => None,
        });
        if !hello.is_some_and(|hello| self.refuses_settings(now, from, &hello.terms, out)) {
            self.counters.messages_refused += 1;
        }
    }

    /// Handles a probe, a probe's reply, or a piece. Returns true if a reassembled datagram proves its sender alive.
    #[inline(never)]
    fn on_path_datagram(
        &mut self,
        now: Now,
        from: Sender,
        stamps: Stamps,
        body: &[u8],
        out: &mut impl Outbox<W>,
    ) -> bool {
        match messages(body).next() {
            Some(Ok(PeerMessage::Path(PathMessage::Probe(Probe { nonce, .. })))) => {
                let bytes = u32::try_from(body.len() + OVERHEAD).unwrap_or(u32::MAX);
                self.send_path_message(from.server, &PathMessage::Probed(Probed { nonce, bytes }), out);
            }
            Some(Ok(PeerMessage::Path(PathMessage::Probed(probed)))) => self.on_probed(now, from.server, probed, out),
            Some(Ok(PeerMessage::Path(PathMessage::Piece(piece)))) => {
                let Some(whole) = self.transport.on_fragment(&from, &piece) else {
                    return false;
                };
                // Nested pieces violate the protocol, and would allow unbounded recursion.
                let is_plain = !PathMessage::is_all_of(whole.body());
                let lives = is_plain && self.datagram(now, from, stamps, whole.body(), out);
                self.counters.messages_refused += u64::from(!is_plain);
                self.transport.recycle(whole);
                return lives;
            }
            _ => self.counters.messages_refused += 1,
        }
        false
    }
}
