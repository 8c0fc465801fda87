//! Connects landmarks, participant expiry and commands to the replica.
use ordain_types::{Instance, LocalTime, OrderNo, RequestNo, TxId, mutate};
use ordain_wire::command::{Change, Declined, forgetting};
use ordain_wire::data::cursor::CursorId;
use ordain_wire::history::{Fit, History, Landmark};

use crate::interface::io::Now;
use crate::ledger::{Command, DataLimits, InArchive};
use crate::replica::Replica;
use crate::requests::barriers::Barriers;
use crate::requests::in_flight::RequestKey;

impl<W: Copy> Replica<W> {
    /// What goes with OPENED to a client of `instance` that has named a landmark.
    pub fn history_for(&mut self, now: Now, instance: Instance, asked: Landmark) -> History {
        // If `instance` was restored into this one, its numbers after the cut were not taken over.
        let cut = self.ledger.ancestry().cut_of(instance);
        let fit = if cut.is_some_and(|cut| cut.order < asked.order) { Fit::BeyondCut } else { self.ledger.fit(asked) };
        if instance == self.instance() {
            self.note_fit(now, asked, fit);
        }
        self.ledger.history_for(asked, fit)
    }

    /// Records a rollback that a client's landmark reveals, or appends a barrier if the ledger cannot tell yet
    /// (R-LANDMARK). Returns true if the caller should wait for that barrier.
    ///
    /// A ledger that was rolled back looks like one that lags, until it has delivered something new. So the barrier is
    /// needed only at a server that has delivered nothing since its stream began.
    pub fn note_fit(&mut self, now: Now, landmark: Landmark, fit: Fit) -> bool {
        // The sequence of an expired participant begins again, which is no rollback.
        let may_have_expired = self.settings.participant_ttl.is_some() && landmark.order < self.ledger.retained_from();
        if fit == Fit::Lost && !may_have_expired {
            self.counters.rolled_back_from = self.counters.rolled_back_from.max(landmark.order.get());
        }
        // All timestamps of a stream are above its `ts0`.
        let has_delivered_nothing_new =
            || self.streams.own().is_some_and(|own| self.ledger.time() <= own.snapshot_row().ts0);
        let is_unsure = fit == Fit::Ahead && has_delivered_nothing_new() && self.has_quorum(now);
        if is_unsure {
            self.append_barrier(now);
        }
        is_unsure
    }

    /// The last number that any server is known to have given. This server's own is too old for a client while it lags.
    #[must_use]
    pub fn last_given(&self) -> OrderNo {
        self.ledger.last_order().max(self.reported_order.of(self.instance()))
    }

    /// Appends an entry that forgets the participants that were idle for `participant_ttl`, when one is due. Returns
    /// when to call again.
    #[inline]
    pub(crate) fn poll_participant_expiry(&mut self, now: Now) -> LocalTime {
        let Some(ttl) = self.settings.participant_ttl else { return LocalTime::NEVER };
        if !self.is_member() || !self.has_quorum(now) {
            return LocalTime::NEVER;
        }
        let idle_through = self.state.participant_expiry.poll(now.local, ttl, self.ledger.last_order());
        if let Some(through) = idle_through {
            // The entry carries its order number in the field of the session.
            let key = RequestKey { session: forgetting(through), ..RequestKey::default() };
            if self.append_control_entry(now, key, TxId::default()) {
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

    /// Appends the first limits of data, unless some are in force. Returns whether data and commands may follow.
    pub(crate) fn begin_data(&mut self, now: Now) -> bool {
        if self.ledger.data_limits().is_some() {
            return true;
        }
        let Some(limits) = self.data_offers().and_then(|offers| offers.agreed()) else { return false };
        let smallest_known_offer = self.data_limits_or_offer();
        if limits != smallest_known_offer {
            // The limits are cautious because a member's offer is unknown. That member may just be starting, so new
            // quotas wait a while for the limits to rise.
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
            // Here and below, a change waits by being dropped: its client asks again until the ledger shows it.
            return Ok(());
        }
        let Some(command) = self.ledger.plan_change(id, change, archived, self.data_limits_or_offer())? else {
            return Ok(());
        };
        if !self.begin_data(now) {
            return Err(Declined::NotNow);
        }
        // Small acks are spaced out to save entries. A new quota waits for offers that may still raise the limits.
        let ack = self.ledger.weigh_ack(command);
        let ack_waits =
            ack.is_some_and(|(cursor, is_large)| !is_large && self.commands.small_ack_waits(now.local, cursor));
        let add_waits = is_add && self.commands.expects_offers(now.local);
        if ack_waits || add_waits {
            return Ok(());
        }
        if !self.append_command(now, command) {
            return Err(Declined::NotNow);
        }
        if let Some((cursor, _)) = ack {
            self.commands.note_ack(now.local, cursor);
        }
        Ok(())
    }

    /// Whether a quota would be judged by limits that are about to be replaced.
    fn are_data_limits_changing(&self, now: Now) -> bool {
        let Some(in_force) = self.ledger.data_limits() else { return false };
        let Some(offers) = self.data_offers() else { return false };
        // Only `backlog` bounds the quotas. While nothing is agreed, an offer is missing that may still change it.
        let is_new = |limits: DataLimits| limits.backlog != in_force.backlog && !offers.outdated(limits).is_empty();
        self.commands.expects_offers(now.local) || offers.agreed().is_none_or(is_new)
    }

    /// Appends a command, unless one of its kind is in flight. Returns whether either is in flight now.
    pub(crate) fn append_command(&mut self, now: Now, command: Command) -> bool {
        let (principal, session, tx) = command.fields();
        let key = RequestKey { principal, session, request: RequestNo::default() };
        if self.in_flight.find(&key).is_some() {
            return true;
        }
        self.append_control_data(now, key, tx, command.data().as_slice().as_flattened())
    }

    /// R-HELD: whether an entry of this server is in flight that leaves some of a backlog to the archives.
    #[cold]
    pub(crate) fn is_freeing(&mut self) -> bool {
        self.ledger.sequences_in_backlogs().any(|(participant, _)| {
            let (principal, session, _) = Command::fields_of_archived(participant);
            self.in_flight.contains(&RequestKey { principal, session, request: RequestNo::default() })
        })
    }
}

/// Read barriers (R-BARRIER).
impl<W: Copy> Replica<W> {
    /// The barriers that reads wait for, so that they see no old view.
    #[must_use]
    pub fn barriers(&self) -> &Barriers {
        &self.commands.barriers
    }

    /// Appends the next barrier, unless one is in flight. Returns whether it did.
    pub fn append_barrier(&mut self, now: Now) -> bool {
        if self.commands.barriers.last_key().is_some_and(|last| self.in_flight.find(&last).is_some()) {
            return false;
        }
        let key = self.commands.barriers.next_key(self.incarnation);
        if !self.append_control_entry(now, key, TxId::default()) {
            return false;
        }
        self.commands.barriers.on_append(key);
        mutate!(ReadWithoutBarrier in self.mutation() => self.commands.barriers.on_session_end(key.session, self.ledger.delivered()));
        true
    }
}
