//! R-ENTER: puts a configuration in force.
//!
//! **Why nothing is flushed.** Streams that stay open keep their numbering, frames and unfinished entries. An immediate
//! header acknowledges all held frames in the new epoch, which decides those sent during the change.
//! **Invariants**: the next configuration is installed only when every base is held (I3), so a closed stream is
//! complete up to its cut; nothing past a cut is delivered or acknowledged again.
//! **Limits**: twice as many streams as servers. Installing waits while undelivered closed ones fill all spare slots.
use ordain_types::{DATA_MAX, Instance, PARTICIPANTS_MAX, ServerId, ServerSet, Span};
use ordain_wire::peer::Reason;

use super::choose::is_idle;
use crate::configuration::{Configuration, Row};
use crate::interface::events::{Event, Step};
use crate::interface::io::{Now, Outbox, Request};
use crate::ledger::Participants;
use crate::log::stream::Stream;
use crate::mutations::RemovedRule;
use crate::replica::Replica;
use crate::replication::acks::Acks;

impl<W: Copy> Replica<W> {
    /// Installs the next configuration if it is decided and all its bases are held. Returns whether it did.
    pub(super) fn try_install(&mut self, now: Now, out: &mut impl Outbox<W>) -> bool {
        let Some(&next) = self.state.change.decided() else { return false };
        let holds_bases = self.streams.holds(&next) || self.settings.omits(RemovedRule::EnterWithoutBase);
        holds_bases && self.install(now, next, out)
    }

    /// Installs a configuration: the first, the next, or that of a snapshot (R-JUMP); no other function does. Returns
    /// false, and changes nothing, if there are no free slots for the streams it opens.
    pub(crate) fn install(&mut self, now: Now, new: Configuration, out: &mut impl Outbox<W>) -> bool {
        if !self.streams.has_room_for(&new) {
            return false;
        }
        let is_named = new.incarnation(self.quorum.me()) == Some(self.incarnation);
        if is_named {
            self.streams.note_named(&new);
        }
        // Entries that are already stamped belong to the old stream.
        self.streams.close_frame(now.local);
        let (old, old_detector, stopping) = (self.state.configuration, self.state.failure_detector, self.stopping());
        let step = old.map(|old| self.describe_step(now, &old, &new));
        let own_stream = self.streams.own_id();
        self.journal.on_install(&new, &mut self.streams, out);
        self.streams.install(&new, is_named);
        let votes_at_once = [RemovedRule::JumpWithoutBase, RemovedRule::EnterWithoutBase];
        self.lacks_bases =
            !self.streams.holds(&new) && !votes_at_once.into_iter().any(|rule| self.settings.omits(rule));
        if self.streams.own_id() != own_stream {
            self.state.heartbeat.begin_stream();
        }
        for row in new.rows().iter().filter(|row| row.open) {
            self.hlc.raise(row.ts0);
        }

        if let Some(installed) = old.as_ref().zip(self.state.acks.as_ref()) {
            self.state.witness.on_leave(installed);
        }
        let was_heir = self.state.heirs.is_heir();
        self.state.configuration = Some(new);
        self.state.acks = Some(Acks::new(&new));
        let joined = core::mem::take(&mut self.state.change).began_at().unwrap_or(now.local);
        let is_idle = old.is_some_and(|old| new.follows(&old) && is_idle(&old, &new));
        let idle_from = (is_idle && !self.settings.omits(RemovedRule::RestartAllTimeouts)).then_some(joined);
        self.state.failure_detector.on_install(now.local, &new, idle_from);
        self.state.left = (self.state.left | stopping) - new.writers();
        self.notify_mechanisms(now, old.as_ref(), &new);
        // Acknowledge now: a ballot may be promised in this turn, and peers must know that the bases are held here.
        self.acknowledge();
        self.state.peers.iter_mut().for_each(|peer| peer.status = Default::default());

        self.counters.epochs += 1;
        out.event(Event::Entered { epoch: new.epoch, instance: new.instance, step });
        if was_heir && !self.state.heirs.is_heir() && !is_named {
            out.event(Event::JournalSuperseded);
        }
        for row in new.rows().iter().filter(|_| old.is_some()) {
            let (server, epoch) = (row.stream.server, new.epoch);
            let waited = old_detector.waited_for(server);
            // An heir's predecessor is closed by the epoch that opens the heir's own stream.
            if !row.open && waited.is_none() && new.writers().contains(server) {
                continue;
            }
            if !row.open && stopping.contains(server) {
                out.event(Event::Left { server, epoch });
            } else if !row.open && !self.aside().contains(server) {
                out.event(Event::Closed { server, epoch, waited });
            } else if row.open && row.stream.opened == epoch {
                out.event(Event::Opened { server, epoch });
            }
        }
        self.poll_idempotency(now);
        self.apply_early_headers(now, out);
        self.restamp_backlog(now);
        true
    }

    fn notify_mechanisms(&mut self, now: Now, old: Option<&Configuration>, new: &Configuration) {
        let is_replaced = |server| old.and_then(|old| old.incarnation(server)) != new.incarnation(server);
        // Whoever else asked to run as a replaced server has probably died, and must not displace the live one (S65).
        let forgets = !self.settings.omits(RemovedRule::KeepOldJoiners);
        let replaced = self.quorum.all().filter(|server| forgets && is_replaced(server));
        self.state.promotion.on_install(now.local, replaced);
        replaced.into_iter().for_each(|server| self.state.nonces.revoke(server));
        let keeps = self.settings.omits(RemovedRule::KeepOldApplicants);
        self.instance_loss.on_install(replaced.filter(|_| !keeps), !self.is_taking());
        self.state.heirs.on_install(self.quorum, new, self.incarnation);
        self.state.no_vote -= replaced;
        self.state.history.on_install(*new, &self.state.peers);
        let is_named = new.incarnation(self.quorum.me()) == Some(self.incarnation);
        self.state.reopen.on_install(now.local, new, is_named && self.streams.own_row().is_none());
        self.drain.on_install(self.state.heartbeat.last_sent());
        self.slow_servers.forget(self.delays.on_install(new));
        self.state.retransmit.on_install(new);
        self.update_timeout(now);
        self.flow.excuse(now.local);
    }

    /// A peer says that it leaves. The change that closes its stream may have overtaken that word.
    #[cold]
    pub(crate) fn note_leaver(&mut self, server: ServerId, out: &mut impl Outbox<W>) {
        let Some(installed) = &self.state.configuration else { return };
        let is_listed = installed.rows().iter().any(|row| row.stream.server == server);
        if is_listed && !(installed.writers() | self.state.left).contains(server) {
            out.event(Event::Left { server, epoch: installed.epoch });
            self.state.left.insert(server);
        }
    }

    /// This server if it was asked to stop, and the peers that say that they leave.
    fn stopping(&self) -> ServerSet {
        let leaves = |peer: ServerId| self.state.peers[peer.index()].status.leaves;
        let peers = self.quorum.peers().filter(leaves);
        if self.is_draining() { peers.with(self.quorum.me()) } else { peers }
    }

    /// The reason for a change, and how long entries had waited for it here.
    fn describe_step(&self, now: Now, old: &Configuration, new: &Configuration) -> Step {
        let is_replaced = |row: &Row| old.incarnation(row.stream.server) != new.incarnation(row.stream.server);
        let closed = new.rows().iter().filter(|row| !row.open && !is_replaced(row));
        let closed: ServerSet = closed.map(|row| row.stream.server).collect();
        let staying = closed - self.stopping();
        let reason = match self.aside().contains_all(staying) {
            false => Reason::Suspected,
            true if !staying.is_empty() => Reason::Slow,
            true if !closed.is_empty() => Reason::Drain,
            true if new.rows().iter().any(is_replaced) => Reason::Admit,
            true => Reason::Reopen,
        };
        // Entries past a cut do not count: they were stamped again long ago.
        let since = self.streams.live().iter().filter_map(Stream::head_accepted).min();
        Step { reason, blocked: since.map_or(Span::default(), |since| now.local.since(since)) }
    }

    /// Applies the headers of this epoch that arrived before it was installed.
    fn apply_early_headers(&mut self, now: Now, out: &mut impl Outbox<W>) {
        let epoch = self.epoch();
        for server in self.quorum.all() {
            let early = self.state.peers[server.index()].future_header.take_if(|header| header.epoch <= epoch);
            if let Some(header) = early.filter(|header| header.epoch == epoch) {
                self.apply_header(now, &header, true, true, out);
            }
        }
    }

    /// Stamps this server's entries that lie past a cut again, into its open stream. Entries of the latest closed
    /// stream go first, because they were taken from the front of what remains in older streams.
    pub(crate) fn restamp_backlog(&mut self, now: Now) {
        self.streams.set_backlog(false);
        // Without an open stream, leave the entries where they are. Stamping them into the closed stream would reorder
        // them.
        while self.streams.own_row().is_some() {
            let Some(at) = self.streams.next_to_restamp() else { return };
            let Some((entry, next)) = self.streams[at].pending_entry() else { return };
            if !self.streams.is_awaited(self.streams[at].id, entry.ts) {
                self.streams[at].pending_advance(next);
                continue;
            }
            let mut ids = [0; 4 * PARTICIPANTS_MAX];
            let bytes = entry.participants.bytes();
            ids[..bytes.len()].copy_from_slice(bytes);
            let (count, mut copy, data) = (bytes.len(), [0; DATA_MAX], self.streams[at].pending_data());
            let copy = &mut copy[..data.len()];
            copy.copy_from_slice(data);
            let request = Request {
                principal: entry.principal,
                session: entry.session,
                request: entry.request,
                tx: entry.tx,
                participants: Participants::new(&ids[..count]),
                depth: 0,
                instance: Instance::NONE,
                is_retry: false,
            };
            if !self.restamp(now, &request, copy) {
                self.streams.set_backlog(true);
                return;
            }
            self.streams[at].pending_advance(next);
            self.counters.restamped += 1;
        }
    }
}
