//! R-ENTER: moves from the current configuration to the next, and helps lagging servers catch up.
//!
//! **Why nothing is flushed.** Streams that stay open keep their numbering, frames and unfinished entries. An immediate
//! header acknowledges all held frames in the new epoch, which decides those sent during the change.
//! **Invariants**: every base is held on entering (I3), so a closed stream is complete up to its cut; nothing past a cut
//! is delivered or acknowledged again; one configuration an epoch (I1), asserted against what is known.
//! **Limits**: twice as many streams as places. Entering waits while undelivered closed streams occupy all spare slots.
use super::Change;
use crate::protocol::configuration::{Configuration, Row};
use crate::protocol::ledger::Participants;
use crate::protocol::log::stream::Stream;
use crate::protocol::replica::Replica;
use crate::protocol::replica::events::{Event, Step};
use crate::protocol::replica::io::{Now, Outbox, Request, To};
use crate::protocol::replica::mutations::RemovedRule;
use crate::protocol::replication::acks::Acks;
use crate::types::{Epoch, Instance, PARTICIPANTS_MAX, ServerId, Span};
use crate::wire::config::ConfigBody;
use crate::wire::epoch_change::Reason;
use crate::wire::peer::ConfigRequest;

impl<W: Copy> Replica<W> {
    /// R-ENTER, if the next configuration is decided and every base of it is held. True if it was entered.
    pub(crate) fn try_enter(&mut self, now: Now, out: &mut impl Outbox<W>) -> bool {
        let Some(&next) = self.state.change.next() else { return false };
        if !self.streams.holds(&next) && !self.settings.plant.is(RemovedRule::EnterWithoutBase) {
            return false;
        }
        self.install(now, next, out)
    }

    /// Puts a configuration in force: the first, the next, or that of a snapshot (R-JUMP). Returns false, and changes
    /// nothing, if there is no room for the streams it opens.
    pub(crate) fn install(&mut self, now: Now, entered: Configuration, out: &mut impl Outbox<W>) -> bool {
        if !self.streams.has_room_for(&entered) {
            return false;
        }
        let is_named = entered.incarnation(self.settings.me) == Some(self.incarnation);
        if is_named {
            self.streams.note_named(&entered);
        }
        // Entries that are already stamped belong to the old stream.
        self.streams.close_frame(now.local);
        let step = self.state.configuration.as_ref().map(|before| self.step_to(now, before, &entered));
        let own_before = self.streams.own_id();
        self.streams.install(&entered, is_named);
        let votes_at_once = [RemovedRule::JumpWithoutBase, RemovedRule::EnterWithoutBase];
        self.join.lacks_bases =
            !self.streams.holds(&entered) && !votes_at_once.into_iter().any(|rule| self.settings.plant.is(rule));
        if self.streams.own_id() != own_before {
            self.state.heartbeat.begin_stream();
        }
        for row in entered.rows().iter().filter(|row| row.open) {
            self.hlc.raise(row.ts0);
        }
        self.state.acks = Some(Acks::new(&entered));
        self.state.change = Change::default();
        self.state.chain.keep(entered);
        self.note_change(now, &entered);
        self.note_openings(now, &entered);
        let waits = self.state.failure_detector;
        let leaving = (0..self.settings.servers)
            .filter_map(ServerId::from_index)
            .filter(|server| self.is_leaving(*server))
            .fold(0_u8, |bits, server| bits | 1 << server.index());
        self.state.failure_detector.on_install(now.local, &entered);
        self.state.reopening.note_left(leaving & !entered.open_places(), entered.open_places());
        self.leaving.enter(self.state.heartbeat.last_sent());
        self.slow_servers.forget(self.delays.on_install(&entered));
        self.state.retransmit.on_install(&entered);
        if !self.is_taking() {
            self.instance_loss.goes_on();
        }
        let before = self.state.configuration.replace(entered);
        self.update_timeout(now);
        // Acknowledge now: a ballot may be promised in this same round, and peers must know that the bases are held
        // here.
        self.acknowledge();
        self.counters.epochs += 1;
        self.flow.excuse(now.local);
        self.state.peers.iter_mut().for_each(|peer| peer.news = Default::default());
        self.state.behind.enter(entered.epoch, &self.state.peers);
        out.event(Event::Entered { epoch: entered.epoch, instance: entered.instance, step });
        if before.is_some() {
            for row in entered.rows() {
                let server = row.stream.server;
                if !row.open && leaving & (1 << server.index()) != 0 {
                    out.event(Event::Left { server, epoch: entered.epoch });
                } else if !row.open && self.aside().bits() & (1 << server.index()) == 0 {
                    let waited = waits.waited_for(server);
                    out.event(Event::Closed { server, epoch: entered.epoch, waited });
                } else if row.open && row.stream.opened == entered.epoch {
                    out.event(Event::Opened { server, epoch: entered.epoch });
                }
            }
        }
        self.poll_idempotency(now);
        self.take_later(now, out);
        self.restamp_backlog(now);
        true
    }

    /// Whether a server said that it leaves, as far as this one heard.
    fn is_leaving(&self, server: ServerId) -> bool {
        if server == self.settings.me { self.draining } else { self.state.peers[server.index()].news.leaves }
    }

    /// The reason for a change, and how long entries had waited for it here.
    fn step_to(&self, now: Now, before: &Configuration, entered: &Configuration) -> Step {
        let is_admitted = |row: &Row| before.incarnation(row.stream.server) != entered.incarnation(row.stream.server);
        let is_replaced = entered.rows().iter().any(is_admitted);
        let closed = || entered.rows().iter().filter(|row| !row.open && !is_admitted(row));
        let staying = || closed().filter(|row| !self.is_leaving(row.stream.server));
        let reason = match staying().any(|row| self.aside().bits() & (1 << row.stream.server.index()) == 0) {
            true => Reason::Suspected,
            false if staying().next().is_some() => Reason::Slow,
            false if closed().next().is_some() => Reason::Drain,
            false if is_replaced => Reason::Admit,
            false => Reason::Reopen,
        };
        // Entries past a cut do not count: they were stamped again long ago.
        let since = self.streams.live().iter().filter_map(Stream::head_accepted).min();
        Step { reason, blocked: since.map_or(Span::default(), |since| now.local.since(since)) }
    }

    /// The configuration of an epoch, if it is recent enough to be kept.
    #[must_use]
    pub fn kept(&self, epoch: Epoch) -> Option<&Configuration> {
        self.state.chain.get(epoch)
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
            let count = bytes.len();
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
            if !self.restamp(now, &request) {
                self.streams.set_backlog(true);
                return;
            }
            self.streams[at].pending_advance(next);
            self.counters.restamped += 1;
        }
    }

    /// Processes the headers of this epoch that arrived before it was entered.
    fn take_later(&mut self, now: Now, out: &mut impl Outbox<W>) {
        let epoch = self.epoch();
        for place in 0..self.settings.servers {
            let Some(later) = self.state.peers[place].later.filter(|later| later.epoch <= epoch) else { continue };
            self.state.peers[place].later = None;
            if later.epoch == epoch {
                self.apply_header(now, &later, true, out);
            }
        }
    }

    /// Requests the next configuration from a peer that is in a later epoch, and retries until it arrives.
    pub(crate) fn ask_configuration(&mut self, now: Now, out: &mut impl Outbox<W>) {
        let Some(of) = self
            .state
            .behind
            .of()
            .filter(|_| self.state.change.next().is_none() && now.local >= self.state.behind.due())
        else {
            return;
        };
        // Others may know it too: next time another is asked.
        let next = self.others().find(|other| *other > of).or(self.others().next()).unwrap_or(of);
        self.state.behind.ask_next(next, now.local.plus(self.again()));
        let have = self.state.configuration.as_ref().map(|held| held.epoch);
        self.send(To::One(of), out, |body, _| {
            let fits = ConfigRequest { have }.put(body);
            assert!(fits.is_ok(), "a CONFIG_REQ must fit a datagram");
        });
    }

    /// Sends the configuration after `have` in a CONFIG. Returns false if it is no longer kept.
    pub(crate) fn send_next_config(&mut self, to: ServerId, have: Epoch, out: &mut impl Outbox<W>) -> bool {
        let Some(held) = self.kept(have.next()) else { return have >= self.epoch() };
        let config = held.body();
        self.send(To::One(to), out, |body, _| {
            let fits = config.put(body);
            assert!(fits.is_ok(), "a CONFIG must fit a datagram");
        });
        true
    }

    /// Handles a CONFIG that its sender has entered. If it directly follows this server's, it is the decided next
    /// configuration.
    pub(crate) fn on_config(&mut self, from: ServerId, body: &ConfigBody, out: &mut impl Outbox<W>) {
        let epoch = self.epoch();
        if body.epoch > epoch.next() {
            self.note_later_epoch(from);
        }
        if body.epoch != epoch.next() {
            return;
        }
        let Some(value) = self.valid(body) else { return self.defect(from, out) };
        self.state.change.decide(value);
        self.state.change.note_holder(from);
    }
}
