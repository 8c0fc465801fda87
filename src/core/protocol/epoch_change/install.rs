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
use ordain_types::{DATA_MAX, Instance, PARTICIPANTS_MAX, ServerSet, mutate};
use ordain_wire::command::LeadingPiece;

use super::choose::is_idle;
use super::describe::{Excused, describe_step, report_streams};
use crate::configuration::Configuration;
use crate::failure_detector::FailureDetector;
use crate::interface::events::{Event, Step};
use crate::interface::io::{Now, Outbox, Request};
use crate::ledger::Participants;
use crate::peer::HeaderKind;
use crate::replica::Replica;
use crate::replication::acks::Acks;
use crate::replication::header_rx::Route;

/// There are no free slots for the streams that a configuration opens.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NoRoomForStreams;

/// What a server knew just before it installed a configuration.
struct BeforeInstall {
    configuration: Option<Configuration>,
    failure_detector: FailureDetector,
    /// The servers that were stopping gracefully, which may include this one.
    stopping: ServerSet,
    /// The reason for the change, and how long it has blocked entries; `None` for the first configuration.
    step: Option<Step>,
    /// This process was voting in its predecessor's name, from that one's journal.
    was_heir: bool,
}

impl<W: Copy> Replica<W> {
    /// Installs the next configuration if it is decided and all its bases are held. Returns whether it did.
    pub(super) fn try_install(&mut self, now: Now, out: &mut impl Outbox<W>) -> bool {
        let Some(&next) = self.state.change.decided() else { return false };
        let holds_bases = self.streams.holds(&next);
        mutate!(EnterWithoutBase in self.settings.mutation() => let holds_bases = true);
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
            // The log must be able to tell this process's streams from a predecessor's before it closes or opens any.
            self.streams.note_named(&new);
        }
        // Entries that are already stamped belong to the old stream, so their frame ends before the switch.
        self.streams.close_frame(now.local);

        // The events describe what has led to the change, which the switch erases.
        let before = self.capture_before_install(now, &new);
        self.switch_configuration(now, &before, &new, is_named, out);
        self.report_install(&before, &new, is_named, out);

        // Headers of the new epoch that arrived before it was installed count now.
        for server in self.quorum.all() {
            if let Some(header) = self.state.peers.take_early_header(server, new.epoch) {
                self.apply_header(now, &header, Route::Direct, HeaderKind::Vote, out);
            }
        }
        // If this server's stream was closed, the entries that were cut off go into its new stream.
        self.restamp_backlog(now);
        Ok(())
    }

    /// Copies the state that installing `new` overwrites, and that is still needed afterwards.
    fn capture_before_install(&self, now: Now, new: &Configuration) -> BeforeInstall {
        let configuration = self.state.configuration;
        let failure_detector = self.state.failure_detector;
        let mut stopping = self.state.peers.leaving(self.quorum.peers());
        if self.is_draining() {
            stopping.insert(self.quorum.me());
        }
        // A server that stops, or is set aside as slow, loses its stream without having failed.
        let excused = Excused { stopping, aside: self.aside() };
        let step = configuration.map(|old| describe_step(now.local, &old, new, excused, &self.streams));
        BeforeInstall { configuration, failure_detector, stopping, step, was_heir: self.state.heirs.is_heir() }
    }

    /// Moves the streams and all other state to `new`. `is_named` says whether `new` has this process as a member.
    fn switch_configuration(
        &mut self,
        now: Now,
        before: &BeforeInstall,
        new: &Configuration,
        is_named: bool,
        out: &mut impl Outbox<W>,
    ) {
        let old = before.configuration.as_ref();
        // These two come first, because the later steps read the new streams and the new epoch.
        self.install_streams(new, is_named, out);
        self.begin_epoch(now, old, new);
        // A stopping server counts as having left from when its stream is closed, until it has an open stream again.
        self.state.peers.left = (self.state.peers.left | before.stopping) - new.writers();
        self.notify_mechanisms(now, old, new);
        // Peers must learn that this server holds the frames that `new` requires. That cannot wait: the server may
        // promise a ballot later in this turn, and then acknowledges nothing more in this epoch.
        self.acknowledge();
        // The peers' suspicions and requests were for the old epoch, and would begin the next change at once.
        self.state.peers.forget_statuses();
        // R-PIECES: the ledger's join buffers stay. Each server gets here at another point of the order.
        mutate!(EpochEmptiesJoins in self.settings.mutation() => self.ledger.forget_pieces());
    }

    /// Counts the epoch that was just installed, and emits its events. `is_named` says whether `new` has this process
    /// as a member.
    fn report_install(
        &mut self,
        before: &BeforeInstall,
        new: &Configuration,
        is_named: bool,
        out: &mut impl Outbox<W>,
    ) {
        self.counters.epochs += 1;
        out.event(Event::Entered { epoch: new.epoch, instance: new.instance, step: before.step });
        if before.was_heir && !self.state.heirs.is_heir() && !is_named {
            // This process has lost the vote that it had from its predecessor's journal, without becoming a member.
            out.event(Event::JournalSuperseded);
        }
        if before.configuration.is_some() {
            // The slow servers are read afresh, because a server whose process was replaced is no longer set aside.
            let excused = Excused { stopping: before.stopping, aside: self.aside() };
            report_streams(new, &before.failure_detector, excused, out);
        }
    }

    /// Closes and opens the streams, and raises the clock to the start of every open one.
    fn install_streams(&mut self, new: &Configuration, is_named: bool, out: &mut impl Outbox<W>) {
        let old_own_stream = self.streams.own_id();
        self.journal.on_install(new, &mut self.streams, out);
        self.streams.install(new, is_named);
        self.lacks_bases = !self.streams.holds(new);
        mutate!(JumpWithoutBase in self.settings.mutation() => self.lacks_bases = false);
        mutate!(EnterWithoutBase in self.settings.mutation() => self.lacks_bases = false);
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
                // The witness remembers each member's last acknowledgement beyond the epoch that ends here.
                self.state.witness.on_leave(old, acks);
            }
        }
        let joined_change_at = self.state.change.began_at().unwrap_or(now.local);
        self.state.configuration = Some(*new);
        self.state.acks = Some(Acks::new(new));
        self.state.change = Default::default();

        // A change that changes nothing must not restart the timeouts, or a series of them would hide a crash (the
        // simulator's scenario S253).
        let changes_nothing = old.is_some_and(|old| new.follows(old) && is_idle(old, new));
        // Even then, the timeouts that had expired when this server joined the change do restart: the change has
        // considered those suspicions, and closed no stream for them.
        self.state.failure_detector.on_install(now.local, new, changes_nothing.then_some(joined_change_at));
    }

    /// Lets each mechanism drop what the new configuration outdates.
    fn notify_mechanisms(&mut self, now: Now, old: Option<&Configuration>, new: &Configuration) {
        let is_replaced = |server| old.and_then(|old| old.incarnation(server)) != new.incarnation(server);
        let replaced = self.quorum.all().filter(is_replaced);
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
        self.flow.ignore_earlier_lag(now.local);
    }

    /// Whoever else asked to run as a replaced server has probably died, and must not displace the live one (S65).
    fn forget_joiners(&mut self, now: Now, replaced: ServerSet) {
        self.state.promotion.on_install(now.local, replaced);
        for server in replaced {
            self.state.nonces.revoke(server);
        }
        mutate!(KeepOldApplicants in self.settings.mutation() => return);
        self.instance_loss.forget_applicants(replaced);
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
            let is_continuation = self.streams[row].is_pending_continuation();
            mutate!(RestampAsShort in self.settings.mutation() => let is_continuation = false);
            let piece = LeadingPiece::of(&entry);
            let is_stamped = match piece {
                Some(piece) => self.stamp_piece(now, piece, data),
                None => self.restamp(now, &request, data),
            };
            if !is_stamped {
                // The open stream is full. New requests are refused until a later turn has stamped the rest.
                self.streams.set_backlog(true);
                return;
            }
            if is_continuation {
                self.streams.mark_continuation();
            }
            self.streams[row].pending_advance(next_offset);
            // The counters are about requests, and a long one counts once.
            self.counters.restamped += u64::from(piece.is_none());
        }
    }
}

fn copy_into<'a>(buffer: &'a mut [u8], bytes: &[u8]) -> &'a [u8] {
    let copy = &mut buffer[..bytes.len()];
    copy.copy_from_slice(bytes);
    copy
}
