//! Genesis: how an instance begins, and how a process learns that it has no place in a running instance.
//!
//! **Why all n.** Only all n servers together can know that none of them has state. A fresh server pledges its
//! incarnation to the first incarnation of the coordinator (the lowest place) that asks, and never to another. With all
//! pledges, the coordinator forms `C_0`. So two first configurations never share an incarnation, and the second forms
//! only when every incarnation of the first is gone.
//! **Refinement**: every HELLO from the coordinator's incarnation renews the pledge, so the last host can start minutes
//! later without any server changing its incarnation. If a pledge is not renewed for [`PLEDGE_TTL`], the process picks
//! a new incarnation. To the others, that looks like a crash.
//! **Why every server sends HELLO.** HELLO carries the settings that must match (`offers`). So a server that restarts
//! with an edited file learns of the difference before it takes anything from a member, instead of failing later.
//! **Limits**: one HELLO every [`ASK_EVERY`]. **Not here**: joining a running instance.
use crate::protocol::configuration::Configuration;
use crate::protocol::replica::Replica;
use crate::protocol::replica::events::Event;
use crate::protocol::replica::io::{Now, Outbox, Sender, To};
use crate::protocol::replica::mutations::RemovedRule;
use crate::types::{Epoch, Incarnation, Instance, LocalTime, SERVERS_MAX, ServerId, Span};
use crate::wire::config::ConfigBody;
use crate::wire::peer::{Exists, Hello, Pledge};

/// How often a process without a configuration sends HELLO.
pub const ASK_EVERY: Span = Span::millis(50);
/// If the coordinator does not renew a pledge within this time, the process abandons the pledge and its incarnation.
pub const PLEDGE_TTL: Span = Span::secs(5);

/// The state of a process that has no configuration yet.
#[derive(Clone, Copy, Debug, Default)]
pub struct Genesis {
    pledged: Option<(Incarnation, LocalTime)>,
    pledges: [Option<(Incarnation, LocalTime)>; SERVERS_MAX],
    ask_due: LocalTime,
    not_named: Option<Instance>,
}

impl<W: Copy> Replica<W> {
    /// The place that forms an instance: the lowest that is not left out.
    fn coordinator(&self) -> usize {
        let counts = |server: &ServerId| !self.left_out(*server);
        (0..self.settings.servers).filter_map(ServerId::from_index).find(counts).map_or(0, ServerId::index)
    }

    fn coordinates(&self) -> bool {
        self.settings.me.index() == self.coordinator()
    }

    /// Which peers have not pledged yet (at the coordinator), or not been heard (elsewhere); for the log.
    pub fn awaited(&self) -> impl Iterator<Item = ServerId> + '_ {
        (0..self.settings.servers).filter_map(ServerId::from_index).filter(|server| {
            let place = server.index();
            *server != self.settings.me
                && !self.left_out(*server)
                && if self.coordinates() {
                    self.state.bootstrap.pledges[place].is_none()
                } else {
                    place == self.coordinator() && self.state.bootstrap.pledged.is_none()
                }
        })
    }

    /// The running instance in which this process has no place yet, if a member has reported one.
    #[must_use]
    pub fn not_named(&self) -> Option<Instance> {
        self.state.bootstrap.not_named.filter(|_| !self.is_member())
    }

    /// A peer has just begun to listen (R-FRESH). A process without a configuration says HELLO again at once.
    pub fn greet_again(&mut self) {
        self.state.bootstrap.ask_due = LocalTime::default();
    }

    /// A round without a configuration.
    pub(crate) fn poll_bootstrap(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        if self.instance_being_joined().is_some() {
            return self.poll_rejoin(now, out);
        }
        // A server that belongs to an instance neither forms another nor pledges. It only looks for members of its
        // instance.
        if self.remembered() == Instance::NONE && self.coordinates() {
            // A pledge that was not repeated recently may have been abandoned.
            let stale = |at: LocalTime| now.local.since(at).get() * 2 > PLEDGE_TTL.get();
            for pledge in &mut self.state.bootstrap.pledges {
                *pledge = pledge.filter(|(_, at)| !stale(*at));
            }
            self.form(now, out);
        } else if let Some((_, renewed)) = self.state.bootstrap.pledged
            && now.local.since(renewed) >= PLEDGE_TTL
        {
            self.incarnation = Incarnation::new(self.rng.u64(1..));
            self.state.bootstrap.pledged = None;
        }
        if self.state.configuration.is_some() {
            return self.begin_turn(now, false, out);
        }
        if now.local >= self.state.bootstrap.ask_due {
            self.state.bootstrap.ask_due = now.local.plus(ASK_EVERY);
            let hello = Hello { inc: self.incarnation, terms: self.settings.terms };
            self.send(To::Others, out, |body, _| {
                let fits = hello.put(body);
                assert!(fits.is_ok(), "a HELLO must fit a datagram");
            });
        }
        self.state.bootstrap.ask_due
    }

    /// Once all other servers have pledged, forms `C_0` with a random instance and an open stream for each incarnation.
    fn form(&mut self, now: Now, out: &mut impl Outbox<W>) {
        let mut incarnations = [Incarnation::default(); SERVERS_MAX];
        for (place, incarnation) in incarnations.iter_mut().enumerate().take(self.settings.servers) {
            let Some(server) = ServerId::from_index(place).filter(|server| !self.left_out(*server)) else { continue };
            *incarnation = if server == self.settings.me {
                self.incarnation
            } else if let Some((pledged, _)) = self.state.bootstrap.pledges[place] {
                pledged
            } else if self.settings.plant.is(RemovedRule::FormByMajority)
                && self.state.bootstrap.pledges.iter().flatten().count() + 1 >= self.majority()
            {
                continue;
            } else {
                return;
            };
        }
        let instance = Instance::new(self.rng.u64(1..));
        let formed = Configuration::genesis(instance, &incarnations[..self.settings.servers]);
        let Some(formed) = formed else { return };
        self.enter_first(now, formed, out);
        let config = formed.body();
        self.send(To::Others, out, |body, _| {
            let fits = config.put(body);
            assert!(fits.is_ok(), "a CONFIG must fit a datagram");
        });
    }

    /// Enters a first configuration that names this process.
    fn enter_first(&mut self, now: Now, configuration: Configuration, out: &mut impl Outbox<W>) {
        assert!(self.state.configuration.is_none(), "a first configuration is entered once");
        assert_eq!(
            configuration.incarnation(self.settings.me),
            Some(self.incarnation),
            "only a configuration that names this process may be entered"
        );
        self.state.bootstrap = Genesis::default();
        // A late EXISTS may have begun a search for a snapshot, and nothing is delivered during one.
        self.state.receiving = None;
        self.state.heartbeat.restart(now.local);
        let placed = self.install(now, configuration, out);
        assert!(placed, "a first configuration finds all streams unused");
    }

    /// Handles HELLO. A server that has entered an epoch replies with EXISTS. A fresh server pledges its incarnation to
    /// the first incarnation of the coordinator that asks, and to no other. It never pledges to a coordinator that
    /// belongs to an instance.
    pub(crate) fn on_hello(&mut self, now: Now, from: Sender, hello: &Hello, out: &mut impl Outbox<W>) {
        if self.refuses_settings(now, from, &hello.terms, out) {
            return;
        }
        if self.state.configuration.is_some() {
            self.send_exists(from, out);
            return;
        }
        let forms = from.instance == Instance::NONE && from.server.index() == self.coordinator();
        if !forms || self.remembered() != Instance::NONE {
            return;
        }
        if hello.inc != from.incarnation {
            self.counters.messages_refused += 1;
            return;
        }
        if self.settings.plant.is(RemovedRule::PledgeToAnyone) {
            self.state.bootstrap.pledged = None;
        }
        let (pledged, _) = *self.state.bootstrap.pledged.get_or_insert((hello.inc, now.local));
        if pledged != hello.inc {
            return;
        }
        self.state.bootstrap.pledged = Some((pledged, now.local));
        let pledge = Pledge { inc: self.incarnation, to: pledged, terms: self.settings.terms };
        self.send(To::One(from.server), out, |body, _| {
            let fits = pledge.put(body);
            assert!(fits.is_ok(), "a PLEDGE must fit a datagram");
        });
    }

    pub(crate) fn on_pledge(&mut self, now: Now, from: Sender, pledge: &Pledge, out: &mut impl Outbox<W>) {
        if self.refuses_settings(now, from, &pledge.terms, out) {
            return;
        }
        let mine = self.coordinates() && pledge.to == self.incarnation && pledge.inc == from.incarnation;
        if self.state.configuration.is_some() || self.remembered() != Instance::NONE || !mine {
            return;
        }
        self.state.bootstrap.pledges[from.server.index()] = Some((pledge.inc, now.local));
        self.form(now, out);
    }

    /// Sends a process of another instance, or of none, the current configuration and the incarnation that fills its
    /// place.
    pub(crate) fn send_exists(&mut self, from: Sender, out: &mut impl Outbox<W>) {
        // Only a member can vouch for the configuration.
        let Some(configuration) = self.state.configuration.filter(|_| self.is_member()) else { return };
        let standing = configuration.incarnation(from.server).unwrap_or_default();
        if standing != from.incarnation {
            let is_second = self.is_second(from);
            out.event(Event::PeerNotNamed { server: from.server, incarnation: from.incarnation, is_second });
        }
        let exists = Exists { instance: configuration.instance, standing, epoch: configuration.epoch };
        let config = configuration.body();
        self.send(To::One(from.server), out, |body, _| {
            let fits = exists.put(body).and_then(|()| config.put(body));
            assert!(fits.is_ok(), "an EXISTS and a CONFIG must fit a datagram");
        });
    }

    /// Handles CONFIG. A fresh process enters it only if it is a `C_0` that names the process's incarnation.
    pub(crate) fn on_first_config(&mut self, now: Now, from: Sender, config: &ConfigBody, out: &mut impl Outbox<W>) {
        let named = config.incs.as_slice().get(self.settings.me.index()) == Some(&self.incarnation);
        let fits = config.epoch == Epoch::new(0) && config.incs.len() == self.settings.servers;
        if self.state.configuration.is_some() || !named || !fits || !self.may_join(config.instance, out) {
            return;
        }
        let Some(configuration) = Configuration::from_body(config) else {
            self.counters.messages_refused += 1;
            return;
        };
        // The rows must be exactly those that genesis produces, because the streams are laid out for them.
        let expected = Configuration::genesis(config.instance, config.incs.as_slice());
        if Some(configuration) != expected {
            out.event(Event::PeerDefect { server: from.server });
            return;
        }
        self.enter_first(now, configuration, out);
    }

    pub(crate) fn on_exists(&mut self, now: Now, from: Sender, exists: &Exists, out: &mut impl Outbox<W>) {
        if self.state.configuration.is_some() {
            self.counters.other_instance += 1;
            return;
        }
        if from.instance != exists.instance {
            return;
        }
        if !self.may_join(exists.instance, out) {
            return;
        }
        // Every member replies to every HELLO, so report the event only once.
        let is_news = self.state.bootstrap.not_named != Some(exists.instance);
        if exists.standing == self.incarnation {
            if exists.epoch == Epoch::new(0) {
                // Its CONFIG is in the same datagram.
                return;
            }
            // The others changed epoch before this process entered. It has contributed nothing yet, so it starts over
            // as a new incarnation.
            self.incarnation = Incarnation::new(self.rng.u64(1..));
            self.state.bootstrap = Genesis::default();
        }
        self.state.bootstrap.not_named = Some(exists.instance);
        if is_news {
            out.event(Event::NotNamed { instance: exists.instance, standing: exists.standing });
        }
        self.seek(now, from, exists);
    }
}
