//! Settings that servers exchange: which of them may differ, and how a ledger limit changes while ordering continues.
//!
//! **How.** An operator edits the file on one host after another and restarts each server. Every server announces its
//! settings as its *offer*. Once every member offers the same value for a limit, one of them puts an entry with that
//! value into the order ([`Limits::entry`]). From that position on, the limit is in force at every server.
//! **Why an entry.** Servers enter a configuration at different positions in the order, but they all deliver an entry
//! at the same position. A learner gets the limits with its snapshot.
//! **Why all members.** A server that offers a limit already has tables of that size, so none has to allocate while the
//! order waits. The last offer of a server that is down still counts, because it may restart with the old file.
//! **Older builds** compare all values, and number entries by their own settings. While one is a member or asks to
//! join, the values must be the same everywhere.
//! **Invariants**: this module decides no outcome. If two servers put limits into the order at once, or one does so
//! late, that only costs an entry: all servers apply the same entries.
//! **Limits**: one offer per place. A member whose offer is unknown is asked every [`ASK_EVERY`].
//! **Not here**: what limits do (`ledger::force`).
use crate::protocol::ledger::{Entry, Limits};
use crate::protocol::replica::Replica;
use crate::protocol::replica::events::{Apart, Event};
use crate::protocol::replica::io::{Now, Outbox, Sender, To};
use crate::protocol::replica::settings::Differs;
use crate::protocol::requests::in_flight::RequestKey;
use crate::types::{Incarnation, Instance, LocalTime, SERVERS_MAX, ServerId, Span, Timestamp};
use crate::wire::Features;
use crate::wire::peer::{Offer, SettingsMismatch, Terms};

/// How often offers are checked. They rarely change, so most rounds skip the check.
const LOOK_EVERY: Span = Span::millis(5);
/// How often a member whose offer is not known is asked for it.
const ASK_EVERY: Span = Span::millis(100);
/// Members take turns to put new limits into the order. Each waits this much longer than the one before it.
const TURN: Span = Span::millis(50);
/// If the limits are not in force after this time, they are put into the order again.
const AGAIN: Span = Span::secs(1);

/// What members offer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SettingsExchange {
    of: [(Incarnation, Terms); SERVERS_MAX],
    /// The earliest and the latest time of the next check.
    look_at: LocalTime,
    again: LocalTime,
    ask_at: LocalTime,
    /// The limits that all offer, and when this server puts them into the order.
    due: Option<(Limits, LocalTime)>,
}

impl<W: Copy> Replica<W> {
    /// Notes what a process is configured with.
    pub(crate) fn note_offer(&mut self, from: Sender, terms: &Terms) {
        if let Some(of) = self.state.settings_exchange.of.get_mut(from.server.index()) {
            *of = (from.incarnation, *terms);
        }
    }

    /// What a member offers, if it is known; an empty place offers nothing.
    fn offer_of(&self, server: ServerId) -> Option<&Terms> {
        let standing = self.state.configuration.as_ref()?.incarnation(server)?;
        let (of, terms) = self.state.settings_exchange.of.get(server.index())?;
        (*of == standing && standing.get() != 0).then_some(terms)
    }

    fn is_vacant(&self, server: ServerId) -> bool {
        self.state.configuration.as_ref().and_then(|held| held.incarnation(server)) == Some(Incarnation::default())
    }

    /// The limits in force, updated with every value that all members offer.
    fn agreed(&self) -> Option<Limits> {
        let mut words = self.ledger.limits().words();
        for (at, differs) in self.settings.differ.iter().enumerate() {
            let (Differs::Limit(limit), Some(mine)) = (*differs, self.settings.terms.settings.as_slice().get(at))
            else {
                continue;
            };
            let offers = |server: ServerId| self.offer_of(server).and_then(|terms| terms.settings.as_slice().get(at));
            if self.others().all(|server| self.is_vacant(server) || offers(server) == Some(mine))
                && let Some(word) = words.get_mut(limit)
            {
                *word = *mine;
            }
        }
        Limits::from_words(words)
    }

    /// Runs every round: asks for unknown offers, and puts limits that all members offer into the order. Returns when
    /// to call again.
    #[inline]
    pub(crate) fn poll_settings_exchange(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        if now.local >= self.state.settings_exchange.look_at {
            self.state.settings_exchange.look_at = now.local.plus(LOOK_EVERY);
            self.poll_idempotency(now);
            self.state.settings_exchange.again =
                self.look_at_offers(now, out).max(self.state.settings_exchange.look_at);
        }
        self.state.settings_exchange.again
    }

    fn look_at_offers(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        if !self.is_member() || self.settings.differ.iter().all(|differs| *differs == Differs::Never) {
            return LocalTime::NEVER;
        }
        let ask_at = self.ask_offers(now, out);
        let agreed = self.agreed().filter(|limits| limits != self.ledger.limits());
        let Some(limits) = agreed.filter(|_| self.all_support(Features::SETTINGS, now)) else {
            self.state.settings_exchange.due = None;
            return ask_at;
        };
        let place = self.settings.me.index() as u64;
        let due = match self.state.settings_exchange.due {
            Some((of, due)) if of == limits => due,
            _ => now.local.plus(Span::new(TURN.get() * place)),
        };
        self.state.settings_exchange.due = Some((limits, due));
        if now.local < due {
            return ask_at.min(due);
        }
        let Entry { principal, session, request, tx, .. } = limits.entry(Timestamp::default());
        let key = RequestKey { principal, session, request };
        if self.streams.own_row().is_some() && self.append_control_entry(now, key, tx) {
            self.state.settings_exchange.due = Some((limits, now.local.plus(AGAIN)));
            return ask_at;
        }
        ask_at.min(now.local.plus(TURN))
    }

    /// Requests the offer of each member that supports offers and has not sent one.
    fn ask_offers(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        let lacks = |server: &ServerId| {
            let standing = self.state.configuration.as_ref().and_then(|held| held.incarnation(*server));
            let (of, speaks) = self.state.peers[server.index()].speaks;
            Some(of) == standing && speaks.has(Features::SETTINGS) && self.offer_of(*server).is_none()
        };
        let lacking = self.others().filter(lacks).fold(0_u8, |bits, server| bits | (1 << server.index()));
        if lacking == 0 {
            return LocalTime::NEVER;
        }
        if now.local >= self.state.settings_exchange.ask_at {
            self.state.settings_exchange.ask_at = now.local.plus(ASK_EVERY);
            for server in self.others().filter(|server| lacking & (1 << server.index()) != 0) {
                self.send_offer(server, 1, out);
            }
        }
        self.state.settings_exchange.ask_at
    }

    fn send_offer(&mut self, to: ServerId, wanted: u8, out: &mut impl Outbox<W>) {
        let offer = Offer { inc: self.incarnation, wanted, terms: self.settings.terms };
        self.send(To::One(to), out, |body, _| {
            let fits = offer.put(body);
            assert!(fits.is_ok(), "an OFFER must fit a datagram");
        });
    }

    /// Handles OFFER.
    pub(crate) fn on_offer(&mut self, from: Sender, got: &Offer, out: &mut impl Outbox<W>) {
        if got.inc != from.incarnation || !self.is_member() {
            return;
        }
        self.note_offer(from, &got.terms);
        if got.wanted != 0 {
            self.send_offer(from.server, 0, out);
        }
    }

    /// Whether the sender's settings are incompatible with this server's. Reports a mismatch to the sender and to the
    /// log.
    pub(crate) fn refuses_settings(&mut self, now: Now, from: Sender, terms: &Terms, out: &mut impl Outbox<W>) -> bool {
        if self.lacks_quota(from) {
            out.event(Event::PeerTooOld { server: from.server });
            return true;
        }
        let Some((differs, why)) = self.difference(now, from, terms) else {
            // An older build cannot learn of changed limits, so it must wait until the ledger holds no trace of a
            // change.
            let has_changed = self.is_member() && !from.speaks.has(Features::SETTINGS) && !self.ledger.is_plain();
            return has_changed || self.suspend_idempotency_for(now, from);
        };
        if why == Apart::Older && self.others_support(Features::SETTINGS, from.server, now).is_none() {
            // The peers' features are not known yet. The sender will ask again.
            return true;
        }
        let SettingsMismatch { mine, yours, index } = differs;
        out.event(Event::SettingsDiffer { server: from.server, index, mine, theirs: yours, why });
        self.send(To::One(from.server), out, |body, _| {
            let fits = differs.put(body);
            assert!(fits.is_ok(), "a mismatch must fit a datagram");
        });
        true
    }

    /// The first difference that matters, and why it does.
    fn difference(&self, now: Now, from: Sender, terms: &Terms) -> Option<(SettingsMismatch, Apart)> {
        let belongs = self.state.configuration.is_some() || self.remembered() != Instance::NONE;
        let forms = !belongs && from.instance == Instance::NONE;
        let both = from.speaks.has(Features::SETTINGS) && self.settings.speaks.has(Features::SETTINGS);
        let is_free =
            both && (!self.is_member() || self.others_support(Features::SETTINGS, from.server, now) == Some(true));
        let mut own = self.settings.terms;
        if !forms {
            // The list of omitted places matters only during genesis.
            own.vacant = terms.vacant;
        }
        // A build that cannot learn limits uses its own settings, so these must equal the limits in force.
        let in_force = self.ledger.limits().words();
        let theirs = terms.settings.as_slice();
        for ((own, theirs), differs) in own.settings.as_mut_slice().iter_mut().zip(theirs).zip(&self.settings.differ) {
            match *differs {
                Differs::Freely if is_free => *own = *theirs,
                Differs::Limit(_) if is_free && !forms => *own = *theirs,
                Differs::Limit(at) if self.is_member() => *own = in_force.get(at).copied().unwrap_or(*own),
                _ => {}
            }
        }
        let why = |index: u8| match self.settings.differ.get(usize::from(index)) {
            None | Some(Differs::Never) => Apart::Always,
            Some(_) if both && forms => Apart::Forming,
            Some(_) => Apart::Older,
        };
        let of_members = || {
            // An older build rejects datagrams longer than its own, so its settings must match those of every member.
            let others = self.others().filter(|server| *server != from.server && !both && self.is_member());
            let mut offers = others.filter_map(|server| self.offer_of(server));
            offers.find_map(|offer| {
                let mut all = own;
                let offered = offer.settings.as_slice().iter().zip(&self.settings.differ);
                for (own, (offered, differs)) in all.settings.as_mut_slice().iter_mut().zip(offered) {
                    *own = if *differs == Differs::Freely { *offered } else { *own };
                }
                all.mismatch(terms)
            })
        };
        own.mismatch(terms).or_else(of_members).map(|differs| (differs, why(differs.index)))
    }

    /// Why a peer says that this server is configured differently.
    pub(crate) fn mismatch_reason(&self, from: Sender, index: u8) -> Apart {
        match self.settings.differ.get(usize::from(index)) {
            None | Some(Differs::Never) => Apart::Always,
            Some(_) if from.instance == Instance::NONE && from.speaks.has(Features::SETTINGS) => Apart::Forming,
            Some(_) => Apart::Older,
        }
    }
}
