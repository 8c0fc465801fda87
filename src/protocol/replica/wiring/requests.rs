//! Connects idempotency (R-ONCE), participant expiry and commands to the replica.
use ordain_types::{Instance, LocalTime, OrderNo, Principal, RequestNo, SessionId, TxId};
use ordain_wire::command::{Change, Declined, forgetting};
use ordain_wire::data::cursor::CursorId;
use ordain_wire::frame::Since;
use ordain_wire::history::{Fit, History, Landmark};
use ordain_wire::{Features, StateFlags};

use crate::interface::io::{Now, Sender};
use crate::ledger::{Command, DataLimits, InArchive};
use crate::mutations::RemovedRule;
use crate::replica::Replica;
use crate::requests::barriers::Barriers;
use crate::requests::in_flight::RequestKey;

impl<W: Copy> Replica<W> {
    /// `since` as this server's next entry names it; `None` while R-ONCE is not in force.
    #[inline]
    pub(crate) fn since_field(&self, now: Now, since: OrderNo) -> Option<Since> {
        let applies = self.ledger.checks_retries() || self.all_support_idempotency(now);
        // R-LATE relies on the rule, and the format of archives keeps out all builds for which it would be suspended.
        ((applies && !self.idempotency.is_suspended(now.local)) || self.ledger.has_archive_format())
            .then(|| Since::of(since))
    }

    /// A member that has just died must not keep the rule from beginning. So its successor's features count for it, and
    /// if it was never heard here, a peer that has the rule in force vouches for it.
    fn all_support_idempotency(&self, now: Now) -> bool {
        let is_vouched = || self.state.features.any_has(StateFlags::ONCE_IN_FORCE);
        self.members_support(Features::ONCE, now, |_, heard| {
            heard.features.has(Features::ONCE) || (heard.is_missing() && is_vouched())
        })
    }

    /// Puts the rule in force once all members support it, so that it applies even if one is down at the first request.
    pub(crate) fn poll_idempotency(&mut self, now: Now) {
        if self.is_member() && !self.ledger.checks_retries() && self.all_support_idempotency(now) {
            self.ledger.expect_numbers();
        }
    }

    /// Suspends the rule if a member does not know it. This server may have been paused while that one joined.
    #[cold]
    pub(crate) fn note_older_build(&mut self, now: Now, from: Sender) {
        if !from.supports(Features::ONCE) && self.is_named(from) {
            self.idempotency.suspend(now.local);
        }
    }

    /// Whether a process must wait for its snapshot, because it does not know the rule.
    pub(crate) fn lacks_idempotency(&self, now: Now, from: Sender) -> bool {
        !from.supports(Features::ONCE) && self.idempotency.bars_older_builds(now.local, &self.ledger)
    }

    /// Ends the rule if a process that could otherwise join does not know it. Returns whether that process must wait.
    pub(crate) fn suspend_idempotency_for(&mut self, now: Now, from: Sender) -> bool {
        if from.supports(Features::ONCE) || !self.is_member() {
            return false;
        }
        if self.idempotency.on_older_build(now.local, &self.ledger) {
            // Any entry without a number ends the rule, but an idle cluster has none. Ending a session that does not
            // exist has no other effect.
            self.append_session_end(now, Principal::default(), SessionId::default());
        }
        self.lacks_idempotency(now, from)
    }

    /// What goes with OPENED to a client of `instance` that has named a landmark.
    pub fn history_for(&mut self, now: Now, instance: Instance, asked: Landmark) -> History {
        let cut = self.ledger.ancestry().cut_of(instance);
        let fit = if cut.is_some_and(|cut| cut.order < asked.order) { Fit::BeyondCut } else { self.ledger.fit(asked) };
        if instance == self.instance() {
            self.note_fit(now, asked, fit);
        }
        self.ledger.history_for(asked, fit)
    }

    /// Acts on how a client's landmark fits (R-LANDMARK). Returns true if the ledger is about to tell more.
    ///
    /// A ledger that was rolled back looks like one that lags, until it has delivered something new. So a server that
    /// has delivered nothing since its stream began orders a barrier.
    pub fn note_fit(&mut self, now: Now, landmark: Landmark, fit: Fit) -> bool {
        // The sequence of an expired participant begins again, which is no rollback.
        let may_have_expired = self.settings.participant_ttl.is_some() && landmark.order < self.ledger.ids_from();
        if fit == Fit::Lost && !may_have_expired {
            self.counters.rolled_back_from = self.counters.rolled_back_from.max(landmark.order.get());
        }
        let is_unsure = fit == Fit::Ahead
            && self.streams.own().is_some_and(|own| self.ledger.time() <= own.snapshot_row().ts0)
            && self.has_quorum(now)
            // Then every member can read a barrier, also one that has not been heard since the restart.
            && self.ledger.checks_retries();
        if is_unsure {
            self.append_barrier(now);
        }
        is_unsure
    }

    /// The last number that any server is known to have given. This server's own is too old for a client while it lags.
    #[must_use]
    pub fn last_given(&self) -> OrderNo {
        self.ledger.last_order().max(self.idempotency.reported(self.instance()))
    }

    #[inline]
    pub(crate) fn poll_participant_expiry(&mut self, now: Now) -> LocalTime {
        let Some(ttl) = self.settings.participant_ttl.filter(|_| self.is_member() && self.has_quorum(now)) else {
            return LocalTime::NEVER;
        };
        if let Some(through) = self.state.participant_expiry.poll(now.local, ttl, self.ledger.last_order()) {
            let key = RequestKey { session: forgetting(through), ..RequestKey::default() };
            if self.all_support(Features::QUOTA, now) && self.append_control_entry(now, key, TxId::default()) {
                self.state.participant_expiry.note_appended();
            }
        }
        self.state.participant_expiry.next_poll()
    }
}

/// Data and commands (R-DATA, R-BACKLOG).
impl<W: Copy> Replica<W> {
    /// Sets the limits that this server offers, and allocates [`DataLimits::bytes`] for them. Without this call it
    /// offers [`DataLimits::LAPTOP`], and allocates when data needs it.
    pub fn reserve_data(&mut self, limits: DataLimits) {
        self.commands.offer = DataLimits::new(limits.retain_data, limits.backlog);
        self.ledger.reserve_data(self.commands.offer);
        self.snapshot_receiver.spare.reserve_data(self.commands.offer);
    }

    /// Whether every member can follow entries with data, and commands. Just after a start, a member may be unheard yet.
    pub fn supports_data(&self, now: Now) -> Result<(), Declined> {
        // A member that has died must not keep data from coming into force, so its successor's features count for it.
        let all_do = |if_unheard: bool| {
            self.members_support(Features::DATA, now, |_, heard| {
                heard.features.has(Features::DATA) || (if_unheard && heard.is_missing())
            })
        };
        if self.ledger.data_limits().is_some() || all_do(false) || self.settings.omits(RemovedRule::DataWithoutSupport)
        {
            return Ok(());
        }
        if !all_do(true) {
            return Err(Declined::Unsupported);
        }
        // Older builds keep no profiles. If no member that is up knows of one that is down, waiting would never end.
        let unheard = self.quorum.peers().filter(|peer| self.state.features.of(peer).is_missing());
        let is_early = !(unheard & self.state.promotion.recent_members(now.local)).is_empty();
        let awaited = unheard | self.data_offers().map(|it| it.missing()).unwrap_or_default();
        if is_early || !(awaited & self.writers()).is_empty() { Err(Declined::NotNow) } else { Ok(()) }
    }

    /// Appends the first limits of data, unless some are in force. Returns whether data and commands may follow.
    pub(crate) fn begin_data(&mut self, now: Now) -> bool {
        if self.ledger.data_limits().is_some() {
            return true;
        }
        let Some(limits) = self.data_offers().and_then(|offers| offers.agreed()) else { return false };
        if limits != self.data_limits_or_offer() {
            self.commands.expect_offers(now.local);
        }
        self.append_data_limits(now, limits)
    }

    /// The limits in force or, before that, the smallest offer that is known.
    #[must_use]
    pub fn data_limits_or_offer(&self) -> DataLimits {
        let smallest = || self.data_offers().map_or(self.commands.offer, |offers| offers.smallest_known());
        self.ledger.data_limits().unwrap_or_else(smallest)
    }

    /// Appends the command for a change, unless it is needless, in flight, or should wait.
    /// `archived` is what the archive knows of the number in the change.
    ///
    /// # Errors
    /// Why the change is not made.
    pub fn change_cursor(
        &mut self,
        now: Now,
        id: CursorId,
        change: Change,
        archived: Option<InArchive>,
    ) -> Result<(), Declined> {
        if !self.is_up_to_date() || !self.has_quorum(now) {
            return Err(Declined::NotNow);
        }
        let is_add = matches!(change, Change::Add { .. } | Change::AddCursor { .. });
        if is_add && self.are_data_limits_changing(now) {
            return Ok(());
        }
        let Some(command) = self.ledger.command_for(id, (change, archived), self.data_limits_or_offer())? else {
            return Ok(());
        };
        self.supports_data(now)?;
        if id.is_named() {
            self.require(now, Features::CURSORS)?;
        }
        if !self.begin_data(now) {
            return Err(Declined::NotNow);
        }
        let ack = self.ledger.weigh_ack(command);
        if ack.is_some_and(|ack| self.commands.ack_waits(now.local, ack))
            || (is_add && self.commands.expects_offers(now.local))
        {
            return Ok(());
        }
        if !self.append_command(now, command) {
            return Err(Declined::NotNow);
        }
        ack.into_iter().for_each(|ack| self.commands.note_ack(now.local, ack));
        Ok(())
    }

    /// Whether a quota would be judged by limits that are about to be replaced.
    fn are_data_limits_changing(&self, now: Now) -> bool {
        let (Some(in_force), Some(offers)) = (self.ledger.data_limits(), self.data_offers()) else { return false };
        let is_new = |limits: DataLimits| limits.backlog != in_force.backlog && !offers.outdated(limits).is_empty();
        self.commands.expects_offers(now.local) || offers.agreed().is_none_or(is_new)
    }

    /// Returns whether it, or one of its kind, is in flight now.
    pub(crate) fn append_command(&mut self, now: Now, command: Command) -> bool {
        let (principal, session, tx) = command.fields();
        let key = RequestKey { principal, session, request: RequestNo::default() };
        self.in_flight.find(&key).is_some()
            || self.append_control_data(now, key, tx, command.data().as_slice().as_flattened())
    }

    /// Whether an entry of this server is about to tell a request's session a place.
    #[cold]
    pub(crate) fn is_being_placed(&mut self, key: RequestKey) -> bool {
        let (principal, session, _) =
            Command::Placed(key.principal, key.session, key.request, OrderNo::default()).fields();
        self.in_flight.find(&RequestKey { principal, session, request: RequestNo::default() }).is_some()
    }
}

/// Read barriers (R-BARRIER).
impl<W: Copy> Replica<W> {
    /// The barriers that reads wait for, so that they see no old view.
    #[must_use]
    pub fn barriers(&self) -> &Barriers {
        &self.commands.barriers
    }

    /// Appends the next barrier, unless one is in flight. Returns whether it did. All members must support data.
    pub fn append_barrier(&mut self, now: Now) -> bool {
        let barriers = &self.commands.barriers;
        let (last, next) = (barriers.last_key(), barriers.next_key(self.incarnation));
        let is_appended = last.is_none_or(|key| self.in_flight.find(&key).is_none())
            && self.append_control_entry(now, next, TxId::default());
        if is_appended {
            self.commands.barriers.on_append(next);
            if self.settings.omits(RemovedRule::ReadWithoutBarrier) {
                self.commands.barriers.on_session_end(next.session);
            }
        }
        is_appended
    }
}
