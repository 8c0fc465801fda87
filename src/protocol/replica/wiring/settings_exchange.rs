//! Connects the exchange of settings (R-LIMITS) to the replica: sends offers and mismatches, and appends new limits.
use crate::protocol::ledger::Entry;
use crate::protocol::membership::settings_exchange::{View, mismatch_reason};
use crate::protocol::replica::Replica;
use crate::protocol::replica::events::{Apart, Event};
use crate::protocol::replica::io::{Now, Outbox, Sender, To};
use crate::protocol::replica::settings::Differs;
use crate::protocol::requests::in_flight::RequestKey;
use crate::types::{Instance, LocalTime, ServerId, Timestamp};
use crate::wire::Features;
use crate::wire::peer::{Offer, SettingsMismatch, Terms};

impl<W: Copy> Replica<W> {
    /// Asks for missing offers, and appends limits that all members offer. Returns when to call again.
    #[inline]
    pub(crate) fn poll_settings_exchange(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        if self.state.settings_exchange.begin_check(now.local) {
            self.poll_idempotency(now);
            self.check_offers(now, out);
        }
        self.state.settings_exchange.poll_at()
    }

    fn check_offers(&mut self, now: Now, out: &mut impl Outbox<W>) {
        if !self.is_member() || self.settings.differ.iter().all(|differs| *differs == Differs::Never) {
            return;
        }
        let (exchange, view) = (&self.state.settings_exchange, self.settings_view());
        let missing = exchange.missing_offers(&view, &self.state.features);
        let agreed = exchange.agreed_limits(&view).filter(|_| self.all_support(Features::SETTINGS, now));
        for server in self.state.settings_exchange.ask(now.local, missing) {
            self.send_offer(server, true, out);
        }
        if let Some(limits) = self.state.settings_exchange.limits_to_append(now.local, self.quorum.me(), agreed) {
            let Entry { principal, session, request, tx, .. } = limits.entry(Timestamp::default());
            let key = RequestKey { principal, session, request };
            let has_succeeded = self.streams.own_row().is_some() && self.append_control_entry(now, key, tx);
            self.state.settings_exchange.on_append(now.local, limits, has_succeeded);
        }
    }

    fn send_offer(&mut self, to: ServerId, wants_reply: bool, out: &mut impl Outbox<W>) {
        let offer = Offer { inc: self.incarnation, wanted: wants_reply.into(), terms: self.settings.terms };
        self.send_message(To::One(to), out, |body| offer.put(body));
    }

    pub(crate) fn on_offer(&mut self, from: Sender, offer: &Offer, out: &mut impl Outbox<W>) {
        if offer.inc == from.incarnation && self.is_member() {
            self.state.settings_exchange.on_offer(from, &offer.terms);
            if offer.wanted != 0 {
                self.send_offer(from.server, false, out);
            }
        }
    }

    /// A peer says that this server is configured differently.
    pub(crate) fn on_settings_mismatch(&self, from: Sender, mismatch: &SettingsMismatch, out: &mut impl Outbox<W>) {
        let SettingsMismatch { index, mine: theirs, yours: mine } = *mismatch;
        let is_bootstrap = from.instance == Instance::NONE && from.speaks.has(Features::SETTINGS);
        let why = mismatch_reason(&self.settings, index, is_bootstrap);
        out.event(Event::SettingsDiffer { server: from.server, index, mine, theirs, why });
    }

    /// Whether the sender's settings or features keep it out. Reports a mismatch to the sender and to the log.
    pub(crate) fn refuses_settings(&mut self, now: Now, from: Sender, terms: &Terms, out: &mut impl Outbox<W>) -> bool {
        if let Some(event) = self.lacks_feature(from) {
            out.event(event);
            return true;
        }
        let others = self.quorum.peers().without(from.server);
        let support = self.state.features.peers_support(
            Features::SETTINGS,
            now.local,
            others,
            self.state.promotion.installed_at(),
        );
        let found = self.state.settings_exchange.mismatch(from, terms, support == Some(true), &self.settings_view());
        let Some((mismatch, why)) = found else {
            // An older build cannot learn of changed limits, so it must wait until the ledger holds no trace of a
            // change.
            let has_changed = self.is_member() && !from.speaks.has(Features::SETTINGS) && !self.ledger.is_plain();
            return has_changed || self.suspend_idempotency_for(now, from);
        };
        if why == Apart::Older && support.is_none() {
            // The peers' features are not known yet. The sender will ask again.
            return true;
        }
        let SettingsMismatch { index, mine, yours: theirs } = mismatch;
        out.event(Event::SettingsDiffer { server: from.server, index, mine, theirs, why });
        self.send_message(To::One(from.server), out, |body| mismatch.put(body));
        true
    }

    fn settings_view(&self) -> View<'_> {
        View {
            settings: &self.settings,
            peers: self.quorum.peers(),
            member_of: self.state.configuration.as_ref().filter(|_| self.is_member()),
            has_instance: self.state.configuration.is_some() || self.remembered() != Instance::NONE,
            in_force: self.ledger.limits(),
        }
    }
}
