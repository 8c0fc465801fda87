//! The exchange of shared settings (R-LIMITS): which may differ, and how a ledger limit changes without a stop.
//!
//! **How.** An operator edits the file on one host after another and restarts each server. Every server announces its
//! settings as its *offer*. Once every member offers the same value for a limit, one of them appends a control entry
//! with that value ([`Limits::entry`]). From that position in the order on, the limit is in force at every server.
//! **Why an entry.** Servers install a configuration at different positions in the order, but they all deliver an entry
//! at the same position. A learner gets the limits with its snapshot.
//! **Why all members.** A server that offers a limit already has tables of that size, so none has to allocate while the
//! order waits. The last offer of a server that is down still counts, because it may restart with the old file.
//! **Limits of data** are offered in profiles, and need not be equal, not even at bootstrap: the smallest offer is
//! agreed, unless more is in use ([`DataOffers`]).
//! **Invariants**: this module decides no outcome. If two servers append limits at once, or one does so late, that only
//! costs an entry: all servers apply the same entries.
//! **Limits**: one offer per server. A member whose offer is unknown is asked every [`ASK_EVERY`].
//! **Not here**: what limits do (`ledger::limits_in_force`).
//!
//! **Lower limits of data.** `backlog` stays at least the sum of the quotas. `retain_data` falls below what is retained
//! only if all members that are up offer less, and a server with an archive appends such a limit only once that has
//! caught up, failed or filled up. An unknown offer counts as the active limit, or as 8 MiB while there is none. The
//! ledger holds a value for each server and applies the smallest. Each of them is set to the agreed limits.
use ordain_types::{Epoch, Incarnation, Instance, LocalTime, SERVERS_MAX, ServerId, ServerSet, Span};
use ordain_wire::peer::{SettingsMismatch, Terms};

use super::announcements::Announcements;
use super::profiles::Profiles;
use crate::configuration::Configuration;
use crate::interface::events::Apart;
use crate::interface::io::Sender;
use crate::interface::settings::{Differs, Settings};
use crate::ledger::{DataLimits, Ledger, Limits};

/// How often offers are checked. They rarely change, so most turns skip the check.
const CHECK_EVERY: Span = Span::millis(5);
/// How often a member whose offer is not known is asked for it.
const ASK_EVERY: Span = Span::millis(100);
/// Each member waits this much longer than the one before it until it appends new limits, so usually only one does.
const STAGGER: Span = Span::millis(50);
/// If the limits are not in force after this time, they are appended again.
const RETRY_AFTER: Span = Span::secs(1);

/// What the exchange reads of the replica.
pub(crate) struct View<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) peers: ServerSet,
    /// The installed configuration, if this server is a member of it.
    pub(crate) member_of: Option<&'a Configuration>,
    /// Whether this server belongs to an instance, or remembers one.
    pub(crate) has_instance: bool,
    pub(crate) in_force: &'a Limits,
}

/// New limits, for which every member has the memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Agreed {
    pub(crate) tables: Option<Limits>,
    pub(crate) data: Option<DataLimits>,
}

/// The members' offers for data.
///
/// The ledger has a value for each server, and the smallest is in force. All are set to the agreed limits, so no
/// server's offer is ever in force alone.
pub struct DataOffers<'a> {
    pub(crate) me: ServerId,
    pub(crate) own: DataLimits,
    pub(crate) configuration: &'a Configuration,
    pub(crate) profiles: &'a Profiles,
    pub(crate) ledger: &'a Ledger,
    /// The servers whose offers count.
    pub members: ServerSet,
}

impl DataOffers<'_> {
    fn announced(&self, server: ServerId) -> Option<DataLimits> {
        if server == self.me { Some(self.own) } else { self.profiles.offer(self.configuration, server) }
    }

    /// What a server is known to have memory for.
    pub fn of(&self, server: ServerId) -> Option<DataLimits> {
        self.announced(server).or(self.ledger.offer_of(server))
    }

    /// The members whose profiles are to be asked for.
    pub(crate) fn missing(&self) -> ServerSet {
        self.members.without(self.me).filter(|server| self.profiles.is_incomplete(self.configuration, server))
    }

    fn reduce(&self, servers: ServerSet, choose: fn(usize, usize) -> usize) -> DataLimits {
        servers.into_iter().filter_map(|server| self.of(server)).fold(self.own, |all, one| all.with(one, choose))
    }

    pub(crate) fn smallest_known(&self) -> DataLimits {
        self.reduce(self.members, usize::min)
    }

    /// The limits that should be in force; `None` while a member that is up has yet to tell its offer.
    pub(crate) fn agreed(&self) -> Option<DataLimits> {
        let up = self.configuration.writers() & self.members;
        let in_force = self.ledger.data_limits();
        if !(self.missing() & up).is_empty() {
            return None;
        }
        let mut limits = self.smallest_known();
        if self.members.into_iter().any(|server| self.of(server).is_none()) {
            // The check above waits only for members that are up. Another member's offer is
            // unknown, so no limit may rise. If none has been agreed, assume the smallest default.
            limits = limits.with(self.ledger.agreed_data_limits().unwrap_or(DataLimits::LAPTOP), usize::min);
        }
        if let Some(in_force) = in_force
            && limits.retain_data < self.ledger.data_retained()
        {
            // One host's low offer must not drop records, so the limit falls only to the largest offer of those
            // that are up. A host that is down does not count: it may be waiting for a lower limit.
            limits.retain_data = in_force.retain_data.min(self.reduce(up, usize::max).retain_data);
        }
        // The backlog must hold the quotas that have been granted.
        let retain_data_min = 0;
        let backlog_min = self.ledger.quotas();
        Some(limits.with(DataLimits::from_words([retain_data_min, backlog_min]), usize::max))
    }

    /// The servers whose values in the ledger have to be set to `limits`.
    pub(crate) fn outdated(&self, limits: DataLimits) -> ServerSet {
        self.members.filter(|server| match self.ledger.offer_of(server) {
            None => true,
            // A member whose offer is unknown may have memory only for its present value.
            Some(in_ledger) => in_ledger != limits && self.announced(server).is_some(),
        })
    }
}

/// New limits that all members offer, and when this server appends them.
#[derive(Clone, Copy, Debug)]
struct Pending {
    limits: Agreed,
    due: LocalTime,
}

/// The peers' offers, and the timers of the exchange.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SettingsExchange {
    offers: [(Incarnation, Terms); SERVERS_MAX],
    /// The earliest and the latest time of the next check.
    check_at: LocalTime,
    poll_at: LocalTime,
    /// When to ask again, unless a later epoch brings new members.
    ask_at: LocalTime,
    asked_in: Epoch,
    pending: Option<Pending>,
}

impl SettingsExchange {
    /// Records the settings of a process.
    pub(crate) fn on_offer(&mut self, from: Sender, terms: &Terms) {
        if let Some(offer) = self.offers.get_mut(from.server.index()) {
            *offer = (from.incarnation, *terms);
        }
    }

    /// What a member offers, if that is known.
    fn offer_of(&self, server: ServerId, view: &View<'_>) -> Option<&[u64]> {
        let member = view.member_of?.incarnation(server)?;
        let (incarnation, terms) = &self.offers[server.index()];
        (*incarnation == member && member.get() != 0).then_some(terms.settings.as_slice())
    }

    /// The members that were heard, and have not sent an offer.
    pub(crate) fn missing_offers(&self, view: &View<'_>, announcements: &Announcements) -> ServerSet {
        view.peers.filter(|server| {
            let last = announcements.of(server);
            let member = view.member_of.and_then(|configuration| configuration.incarnation(server));
            !last.is_missing() && member == Some(last.incarnation) && self.offer_of(server, view).is_none()
        })
    }

    /// The limits in force, updated with every value that all members offer; `None` if that changes nothing.
    pub(crate) fn agreed_limits(&self, view: &View<'_>) -> Option<Limits> {
        let members = view.peers - view.member_of?.vacant();
        let mut words = view.in_force.words();
        let own_settings = view.settings.terms.settings.as_slice();
        for (index, (differs, own)) in view.settings.differ.iter().zip(own_settings).enumerate() {
            let agrees = |server| self.offer_of(server, view).and_then(|offer| offer.get(index)) == Some(own);
            if let Differs::Limit(limit) = *differs
                && members.into_iter().all(agrees)
                && let Some(word) = words.get_mut(limit)
            {
                *word = *own;
            }
        }
        Limits::from_words(words).filter(|limits| limits != view.in_force)
    }

    /// Whether a check is due. It consists of [`ask`](Self::ask) and [`limits_to_append`](Self::limits_to_append),
    /// which set [`poll_at`](Self::poll_at).
    #[inline]
    pub(crate) fn begin_check(&mut self, now: LocalTime) -> bool {
        let is_due = now >= self.check_at;
        if is_due {
            self.check_at = now.plus(CHECK_EVERY);
            self.poll_at = LocalTime::NEVER;
        }
        is_due
    }

    #[inline]
    pub(crate) fn poll_at(&self) -> LocalTime {
        self.poll_at
    }

    fn wake_at(&mut self, at: LocalTime) {
        self.poll_at = self.poll_at.min(at.max(self.check_at));
    }

    /// Whether to ask for what is missing now.
    pub(crate) fn ask(&mut self, now: LocalTime, epoch: Epoch) -> bool {
        let is_due = epoch > self.asked_in || (epoch == self.asked_in && now >= self.ask_at);
        if is_due {
            self.asked_in = epoch;
            self.ask_at = now.plus(ASK_EVERY);
        }
        self.wake_at(self.ask_at);
        is_due
    }

    /// The `agreed` limits, once it is this server's turn to append them. The caller reports to
    /// [`on_appended`](Self::on_appended) or [`on_append_failed`](Self::on_append_failed).
    pub(crate) fn limits_to_append(&mut self, now: LocalTime, me: ServerId, agreed: Agreed) -> Option<Agreed> {
        if agreed == Agreed::default() {
            self.pending = None;
            return None;
        }
        // The servers wait in the order of their ids, so that usually only one appends.
        let due = match self.pending {
            Some(pending) if pending.limits == agreed => pending.due,
            _ => now.plus(Span::new(STAGGER.get() * me.index() as u64)),
        };
        self.pending = Some(Pending { limits: agreed, due });
        if now < due {
            self.wake_at(due);
            return None;
        }
        Some(agreed)
    }

    pub(crate) fn on_appended(&mut self, now: LocalTime, limits: Agreed) {
        self.pending = Some(Pending { limits, due: now.plus(RETRY_AFTER) });
    }

    pub(crate) fn on_append_failed(&mut self, now: LocalTime) {
        self.wake_at(now.plus(STAGGER));
    }
}

/// The first setting in the sender's `terms` that keeps the sender out of the cluster.
pub(crate) fn mismatch(from: Sender, theirs: &Terms, view: &View<'_>) -> Option<SettingsMismatch> {
    let is_bootstrap = !view.has_instance && from.instance == Instance::NONE;
    // The sender must have this server's terms, except where any value will do.
    let mut required = view.settings.terms;
    if !is_bootstrap {
        // The list of omitted servers matters only during bootstrap.
        required.vacant = theirs.vacant;
    }
    let values = required.settings.as_mut_slice().iter_mut().zip(theirs.settings.as_slice());
    for ((value, their_value), policy) in values.zip(&view.settings.differ) {
        let may_differ = match policy {
            Differs::Never => false,
            Differs::Freely => true,
            // The founders' ledgers begin with their own limits, so those must be equal.
            Differs::Limit(_) => !is_bootstrap,
        };
        if may_differ {
            *value = *their_value;
        }
    }
    required.mismatch(theirs)
}

/// Why the setting at `index` must not differ.
pub(crate) fn mismatch_reason(settings: &Settings, index: u8) -> Apart {
    match settings.differ.get(usize::from(index)) {
        None | Some(Differs::Never) => Apart::Always,
        Some(Differs::Freely | Differs::Limit(_)) => Apart::Forming,
    }
}
