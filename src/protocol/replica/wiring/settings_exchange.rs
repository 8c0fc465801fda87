//! Connects the exchange of settings (R-LIMITS) to the replica: sends offers and mismatches, and appends new limits.
use ordain_types::{Instance, LocalTime, ServerId, ServerSet, Timestamp};
use ordain_wire::peer::{Offer, Profile, SettingsMismatch, Terms};
use ordain_wire::{Features, PAYLOAD_MIN, body_max};

use crate::interface::events::{Apart, Event};
use crate::interface::io::{Now, Outbox, Sender, To};
use crate::interface::settings::Differs;
use crate::ledger::{Command, DataLimits, Entry, Limits};
use crate::membership::features::Announcement;
use crate::membership::profiles::profile;
use crate::membership::settings_exchange::{Agreed, DataOffers, View, mismatch_reason};
use crate::mutations::RemovedRule;
use crate::replica::Replica;
use crate::requests::in_flight::RequestKey;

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
        let lacks_profiles = self.note_profiles();
        if !self.is_member() {
            return;
        }
        let (mut missing, mut agreed) = (ServerSet::EMPTY, Agreed { data: self.new_data_limits(), tables: None });
        if self.settings.differ.iter().any(|differs| *differs != Differs::Never) {
            let (exchange, view) = (&self.state.settings_exchange, self.settings_view());
            missing = exchange.missing_offers(&view, &self.state.features);
            agreed.tables = exchange.agreed_limits(&view).filter(|_| self.all_support(Features::SETTINGS, now));
        }
        let may_know = |peer| lacks_profiles && self.state.features.of(peer).features.has(Features::PROFILES);
        let (informed, epoch) = (self.quorum.peers().filter(may_know), self.epoch());
        if !(missing | informed).is_empty() && self.state.settings_exchange.ask(now.local, epoch) {
            missing.into_iter().for_each(|server| self.send_offer(server, true, out));
            informed.into_iter().for_each(|server| self.send_profiles(server, true, out));
        }
        if let Some(agreed) = self.state.settings_exchange.limits_to_append(now.local, self.quorum.me(), agreed) {
            let has_succeeded = self.streams.own_row().is_some()
                && agreed.data.is_none_or(|limits| self.append_data_limits(now, limits))
                && agreed.tables.is_none_or(|limits| self.append_limits(now, limits));
            self.state.settings_exchange.on_append(now.local, agreed, has_succeeded);
        }
    }

    fn append_limits(&mut self, now: Now, limits: Limits) -> bool {
        let Entry { principal, session, request, tx, .. } = limits.entry(Timestamp::default());
        self.append_control_entry(now, RequestKey { principal, session, request }, tx)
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
        let is_bootstrap = from.instance == Instance::NONE && from.supports(Features::SETTINGS);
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
            self.state.promotion.recent_members(now.local),
        );
        let found = self.state.settings_exchange.mismatch(from, terms, support == Some(true), &self.settings_view());
        let Some((mismatch, why)) = found else {
            // An older build cannot learn of changed limits, so it must wait until the ledger holds no trace of a
            // change.
            let has_changed = self.is_member() && !from.supports(Features::SETTINGS) && !self.ledger.is_plain();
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

/// Profiles, and the limits of data.
impl<W: Copy> Replica<W> {
    /// The limits of data that the members offer; `None` without a configuration.
    #[must_use]
    pub fn data_offers(&self) -> Option<DataOffers<'_>> {
        let (configuration, me) = (self.configuration()?, self.quorum.me());
        let is_alone = !self.settings.supports(Features::PROFILES) || self.settings.omits(RemovedRule::OfferAlone);
        let members = if is_alone { ServerSet::of(me) } else { self.quorum.all() - configuration.vacant() };
        let (own, profiles, ledger) = (self.commands.offer, &self.state.profiles, &self.ledger);
        Some(DataOffers { me, own, configuration, profiles, ledger, members })
    }

    /// The agreed limits, if data is in force and the ledger does not have them yet.
    fn new_data_limits(&mut self) -> Option<DataLimits> {
        self.ledger.data_limits().filter(|_| !self.is_catching_up())?;
        self.ledger.expire_data();
        let offers = self.data_offers()?;
        offers.agreed().filter(|limits| !offers.outdated(*limits).is_empty())
    }

    /// Returns whether all entries that these limits need are in flight.
    pub(crate) fn append_data_limits(&mut self, now: Now, limits: DataLimits) -> bool {
        let Some(offers) = self.data_offers() else { return false };
        let (outdated, vacant) = (offers.outdated(limits), offers.configuration.vacant());
        outdated.into_iter().all(|server| self.append_command(now, Command::Offer { server, limits, vacant }))
    }

    fn own_profile(&self) -> Profile {
        profile(self.incarnation, self.settings.speaks, Some(self.commands.offer))
    }

    /// Records what the members' own datagrams have shown. Returns whether there is more to learn.
    fn note_profiles(&mut self) -> bool {
        let has_profiles = self.settings.supports(Features::PROFILES);
        let Some(configuration) = self.state.configuration.as_ref().filter(|_| has_profiles) else { return false };
        let lacks = |server| self.state.profiles.lacks(configuration, server);
        let lacking = (self.quorum.all() - configuration.vacant()).filter(lacks);
        for server in lacking {
            let Announcement { incarnation: heard, features, .. } = self.state.features.of(server);
            let known = if server == self.quorum.me() { self.own_profile() } else { profile(heard, features, None) };
            self.state.profiles.learn(configuration, known);
        }
        !lacking.is_empty()
    }

    fn send_profiles(&mut self, to: ServerId, wants_reply: bool, out: &mut impl Outbox<W>) {
        let own = Profile { wanted: wants_reply.into(), ..self.own_profile() };
        self.send_within(body_max(PAYLOAD_MIN), To::One(to), out, |body, replica| {
            let fits = replica.state.profiles.put(body).and_then(|()| own.put(body));
            debug_assert!(fits.is_ok(), "all profiles fit the smallest datagram");
        });
    }

    pub(crate) fn on_profile(&mut self, from: Sender, profile: &Profile, out: &mut impl Outbox<W>) {
        self.learn_profile(*profile);
        if profile.wanted != 0 {
            self.send_profiles(from.server, false, out);
        }
    }

    pub(crate) fn learn_profile(&mut self, profile: Profile) {
        if let Some(configuration) = &self.state.configuration {
            self.state.profiles.learn(configuration, profile);
        }
    }
}
