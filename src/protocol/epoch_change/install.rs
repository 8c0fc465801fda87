//! R-ENTER: puts a configuration in force.
//!
//! **Terms.** A stream's *base* is the number of its frames that a server must hold to install a configuration. A
//! closed stream ends at its base, which is called its *cut*. An *heir* is a restarted process that votes in its
//! predecessor's name, from that one's journal.
//!
//! **Why nothing is flushed.** Streams that stay open keep their numbering, frames and unfinished entries. An immediate
//! header acknowledges all held frames in the new epoch, which decides those sent during the change.
//! **Invariants**: the next configuration is installed only when every base is held (I3), so a closed stream is
//! complete up to its cut; nothing past a cut is delivered or acknowledged again.
//! **Limits**: twice as many streams as servers. Installing waits while undelivered closed ones fill all spare slots.
use ordain_types::{DATA_MAX, Instance, PARTICIPANTS_MAX, ServerSet};

use super::choose::is_idle;
use super::describe::{Excused, describe_step, report_streams};
use crate::configuration::Configuration;
use crate::interface::events::Event;
use crate::interface::io::{Now, Outbox, Request};
use crate::ledger::Participants;
use crate::mutations::RemovedRule;
use crate::peer::HeaderKind;
use crate::replica::Replica;
use crate::replication::acks::Acks;
use crate::replication::header_rx::Route;

/// There are no free slots for the streams that a configuration opens.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NoRoomForStreams;

impl<W: Copy> Replica<W> {
    /// Installs the next configuration if it is decided and all its bases are held. Returns whether it did.
    pub(super) fn try_install(&mut self, now: Now, out: &mut impl Outbox<W>) -> bool {
        let Some(&next) = self.state.change.decided() else { return false };
        let mut holds_bases = self.streams.holds(&next);
        if self.settings.mutation().is(RemovedRule::EnterWithoutBase) {
            holds_bases = true;
        }
        if !holds_bases {
            return false;
        }
        self.install(now, next, out).is_ok()
    }

    /// Installs a configuration: the first, the next, or that of a snapshot (R-JUMP); no other function does. After an
    /// error, nothing has changed.
    pub(crate) fn install(
        &mut self,
        now: Now,
        new: Configuration,
        out: &mut impl Outbox<W>,
    ) -> Result<(), NoRoomForStreams> {
        if !self.streams.has_room_for(&new) {
            return Err(NoRoomForStreams);
        }
        let is_named = new.incarnation(self.quorum.me()) == Some(self.incarnation);
        if is_named {
            self.streams.note_named(&new);
        }
        // Entries that are already stamped belong to the old stream.
        self.streams.close_frame(now.local);

        // The events describe what has led to the change, which the steps below erase.
        let old = self.state.configuration;
        let old_detector = self.state.failure_detector;
        let mut stopping = self.state.peers.leaving(self.quorum.peers());
        if self.is_draining() {
            stopping.insert(self.quorum.me());
        }
        let excused = Excused { stopping, aside: self.aside() };
        let step = old.map(|old| describe_step(now.local, &old, &new, excused, &self.streams));
        let was_heir = self.state.heirs.is_heir();

        self.install_streams(&new, is_named, out);
        self.begin_epoch(now, old.as_ref(), &new);
        self.state.peers.left = (self.state.peers.left | stopping) - new.writers();
        self.notify_mechanisms(now, old.as_ref(), &new);
        // Acknowledge now: a ballot may be promised in this turn, and peers must know that the bases are held here.
        self.acknowledge();
        self.state.peers.forget_statuses();

        self.counters.epochs += 1;
        out.event(Event::Entered { epoch: new.epoch, instance: new.instance, step });
        if was_heir && !self.state.heirs.is_heir() && !is_named {
            out.event(Event::JournalSuperseded);
        }
        if old.is_some() {
            report_streams(&new, &old_detector, Excused { stopping, aside: self.aside() }, out);
        }

        self.poll_idempotency(now);
        // Headers of the new epoch that arrived before it was installed count now.
        for server in self.quorum.all() {
            if let Some(header) = self.state.peers.take_early_header(server, new.epoch) {
                self.apply_header(now, &header, Route::Direct, HeaderKind::Vote, out);
            }
        }
        self.restamp_backlog(now);
        Ok(())
    }

    /// Closes and opens the streams, and raises the clock to the start of every open one.
    fn install_streams(&mut self, new: &Configuration, is_named: bool, out: &mut impl Outbox<W>) {
        let old_own_stream = self.streams.own_id();
        self.journal.on_install(new, &mut self.streams, out);
        self.streams.install(new, is_named);
        self.lacks_bases = !self.streams.holds(new);
        let mutation = self.settings.mutation();
        if mutation.is(RemovedRule::JumpWithoutBase) || mutation.is(RemovedRule::EnterWithoutBase) {
            self.lacks_bases = false;
        }
        if self.streams.own_id() != old_own_stream {
            self.state.heartbeat.begin_stream();
        }
        for row in new.rows().iter().filter(|row| row.open) {
            self.hlc.raise(row.ts0);
        }
    }

    /// Replaces what belongs to one epoch: the configuration, the acknowledgements, the run of Paxos and the timeouts.
    fn begin_epoch(&mut self, now: Now, old: Option<&Configuration>, new: &Configuration) {
        if let Some(old) = old {
            assert!(new.epoch > old.epoch, "epoch {} must not follow epoch {}", new.epoch, old.epoch);
            if let Some(acks) = &self.state.acks {
                self.state.witness.on_leave(old, acks);
            }
        }
        let joined_change_at = self.state.change.began_at().unwrap_or(now.local);
        self.state.configuration = Some(*new);
        self.state.acks = Some(Acks::new(new));
        self.state.change = Default::default();

        let mut keeps_timeouts = old.is_some_and(|old| new.follows(old) && is_idle(old, new));
        if self.settings.mutation().is(RemovedRule::RestartAllTimeouts) {
            keeps_timeouts = false;
        }
        // A change that changes nothing must not restart the timeouts, or a series of them would hide a crash (S253).
        self.state.failure_detector.on_install(now.local, new, keeps_timeouts.then_some(joined_change_at));
    }

    /// Lets each mechanism drop what the new configuration outdates.
    fn notify_mechanisms(&mut self, now: Now, old: Option<&Configuration>, new: &Configuration) {
        let is_replaced = |server| old.and_then(|old| old.incarnation(server)) != new.incarnation(server);
        let mut replaced = self.quorum.all().filter(is_replaced);
        if self.settings.mutation().is(RemovedRule::KeepOldJoiners) {
            replaced = ServerSet::EMPTY;
        }
        self.forget_joiners(now, replaced);
        // A process that has a ledger and installs a configuration shows that the instance goes on.
        if !self.awaits_first_snapshot() {
            self.instance_loss.declare_alive();
        }
        self.state.heirs.on_install(self.quorum, new, self.incarnation);
        self.state.peers.no_vote -= replaced;
        self.state.history.on_install(*new, &self.state.peers);
        let is_named = new.incarnation(self.quorum.me()) == Some(self.incarnation);
        let lacks_stream = is_named && self.streams.own_row().is_none();
        self.state.reopen.on_install(now.local, new, lacks_stream);
        self.drain.on_install(self.state.heartbeat.last_sent());
        let restarted = self.delays.on_install(new);
        self.slow_servers.forget(restarted);
        self.state.retransmit.on_install(new);
        self.update_timeout(now);
        // Requests have waited for the change, which is no sign of overload.
        self.flow.excuse(now.local);
    }

    /// Whoever else asked to run as a replaced server has probably died, and must not displace the live one (S65).
    fn forget_joiners(&mut self, now: Now, replaced: ServerSet) {
        self.state.promotion.on_install(now.local, replaced);
        for server in replaced {
            self.state.nonces.revoke(server);
        }
        if !self.settings.mutation().is(RemovedRule::KeepOldApplicants) {
            self.instance_loss.forget_applicants(replaced);
        }
    }

    /// Stamps this server's entries that lie past a cut again, into its open stream. Entries of the latest closed
    /// stream go first, because they were taken from the front of what remains in older streams.
    pub(crate) fn restamp_backlog(&mut self, now: Now) {
        self.streams.set_backlog(false);
        // Without an open stream, leave the entries where they are. Stamping them into the closed stream would reorder
        // them.
        while self.streams.own_row().is_some() {
            let Some(row) = self.streams.next_to_restamp() else { return };
            let Some((entry, next_offset)) = self.streams[row].pending_entry() else { return };
            if !self.streams.is_awaited(self.streams[row].id, entry.ts) {
                // Its client was released, and its retry will be stamped as a new request.
                self.streams[row].pending_advance(next_offset);
                continue;
            }
            // The entry lies in the streams, which stamping changes. So its parts are copied out first.
            let mut participants_buffer = [0; 4 * PARTICIPANTS_MAX];
            let participants = copy_into(&mut participants_buffer, entry.participants.bytes());
            let mut data_buffer = [0; DATA_MAX];
            let data = copy_into(&mut data_buffer, self.streams[row].pending_data());
            let request = Request {
                principal: entry.principal,
                session: entry.session,
                request: entry.request,
                tx: entry.tx,
                participants: Participants::new(participants),
                depth: 0,
                instance: Instance::NONE,
                is_retry: false,
            };
            if !self.restamp(now, &request, data) {
                // The open stream is full. New requests are refused until a later turn has stamped the rest.
                self.streams.set_backlog(true);
                return;
            }
            self.streams[row].pending_advance(next_offset);
            self.counters.restamped += 1;
        }
    }
}

fn copy_into<'a>(buffer: &'a mut [u8], bytes: &[u8]) -> &'a [u8] {
    let copy = &mut buffer[..bytes.len()];
    copy.copy_from_slice(bytes);
    copy
}
