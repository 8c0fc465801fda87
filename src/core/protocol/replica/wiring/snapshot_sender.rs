//! Connects the snapshot senders (`state_transfer::sender`, `state_transfer::backup`) to the replica.
use ordain_types::{LocalTime, Refusal, ServerId, SessionId};
use ordain_wire::backup::{Backup, BackupRows};
use ordain_wire::peer::{Snap, SnapRange, SnapRequest};

use crate::interface::io::{Now, Outbox, Sender, To};
use crate::replica::Replica;
use crate::state_transfer::sender::{NextStep, Source};
use crate::state_transfer::throttle::is_busy;

/// Maximum number of snapshot datagrams per turn.
const DATAGRAMS_MAX: usize = 8;

impl<W: Copy> Replica<W> {
    /// Handles SNAP_REQ. A first request with a valid nonce may begin a transfer, which aborts any checkpoint that is
    /// being written.
    pub(crate) fn on_snap_request(&mut self, now: Now, from: Sender, request: &SnapRequest, out: &mut impl Outbox<W>) {
        // A learner's state may be incomplete.
        if !self.is_member_or_heir() {
            return;
        }
        // A member goes before a learner, since the order may be waiting for its vote.
        let has_priority =
            self.is_named(from) && self.snapshot_sender.current().is_some_and(|(to, _)| !self.is_named(to));
        match self.snapshot_sender.on_request(now.local, from, request, has_priority, &mut self.ledger) {
            // The journal needs the ledger's only snapshot for an urgent checkpoint, which goes first. The receiver
            // repeats its request, or turns to another server.
            NextStep::Begin if self.journal.needs_snapshot() => {}
            // The first request has no position, so that field carries the nonce.
            NextStep::Begin if self.state.nonces.is_valid(now.local, from.server, request.from) => {
                if is_busy(&self.ledger) && self.slows_down_for(from.server) {
                    self.flow.brake(now.local);
                    if !self.flow.has_slowed_down(now.local) {
                        // The receiver repeats its request.
                        return;
                    }
                }
                self.state.nonces.revoke(from.server);
                // A ledger has one snapshot at a time.
                self.journal.abort_checkpoint();
                let Some(configuration) = self.state.configuration else { return };
                let source = Source {
                    configuration,
                    hlc: self.hlc.last(),
                    streams: &self.streams,
                    ledger: &mut self.ledger,
                    was_busy: self.flow.is_braking(),
                };
                self.snapshot_sender.begin(now.local, from, request.credit, source);
                self.counters.snapshots_given += 1;
            }
            // This includes `Begin` without a valid nonce, which is answered with a challenge.
            outcome => self.carry_out_step(now, from.server, request.id, outcome, out),
        }
    }

    pub(crate) fn on_snap_range(&mut self, now: Now, from: Sender, range: &SnapRange, out: &mut impl Outbox<W>) {
        let outcome =
            self.snapshot_sender.on_range(now.local, from, range, &mut self.counters.snapshot_requests_dropped);
        self.carry_out_step(now, from.server, range.id, outcome, out);
    }

    /// Handles an operator's BACKUP, and writes its rows to `buffer`. Any process that has a ledger serves it.
    pub fn on_backup<'b>(
        &mut self,
        now: LocalTime,
        from: SessionId,
        request: Backup,
        buffer: &'b mut [u8],
    ) -> Result<BackupRows<'b>, Refusal> {
        if self.state.configuration.is_none() || self.awaits_first_snapshot() {
            return Err(Refusal::NotMember);
        }
        // A ledger has one snapshot at a time, and a transfer to a peer or a checkpoint goes before a backup.
        let is_snapshot_in_use = self.snapshot_sender.current().is_some() || self.journal.is_checkpointing();
        let rows = self.state.backup.on_request(now, from, request, is_snapshot_in_use, &mut self.ledger, buffer);
        rows.ok_or(Refusal::Overloaded)
    }

    /// Carries out a step that begins no transfer: replies to the receiver `to` of snapshot `id`, or adjusts the
    /// backpressure on clients to its progress. The caller passes `Begin` only if the request lacked a valid nonce.
    fn carry_out_step(&mut self, now: Now, to: ServerId, id: u64, outcome: NextStep, out: &mut impl Outbox<W>) {
        match outcome {
            NextStep::Progress if self.slows_down_for(to) => {
                if self.snapshot_sender.needs_brake(&self.ledger, &self.streams) {
                    self.flow.brake(now.local);
                } else {
                    self.flow.release_brake();
                }
            }
            NextStep::Nothing | NextStep::Progress => {}
            // The challenge brings the receiver a nonce for its next request.
            NextStep::Begin => self.send_challenge(now, to, out),
            NextStep::Gone => {
                // An end of zero says that the snapshot no longer exists.
                self.send_message(To::One(to), out, |body| Snap { id, from: 0, to: 0, end: 0, rows: &[] }.put(body))
            }
            NextStep::Refused => self.counters.messages_refused += 1,
        }
    }

    /// Sends the requested part of the snapshot, a little in each turn. Returns when to call again.
    pub(crate) fn poll_snapshot_sender(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        let Some((to, id)) = self.snapshot_sender.current() else { return LocalTime::NEVER };
        if now.local >= self.snapshot_sender.expires_at() {
            self.snapshot_sender.finish(to, &mut self.ledger);
        }
        for _ in 0..DATAGRAMS_MAX.min(out.room(To::One(to.server))) {
            let path_max = self.transport.body_max_to(to.server);
            match self.snapshot_sender.next_chunk(&self.ledger, path_max) {
                Ok(Some(chunk)) => self.send(To::One(to.server), out, |body, replica| {
                    replica.snapshot_sender.put(chunk, body).expect("the rows were cut to what fits a datagram");
                }),
                Err(_overtaken) => {
                    self.snapshot_sender.finish(to, &mut self.ledger);
                    self.carry_out_step(now, to.server, id, NextStep::Gone, out);
                }
                Ok(None) => break,
            }
        }
        if self.snapshot_sender.has_more_to_send() { now.local } else { self.snapshot_sender.expires_at() }
    }
}
