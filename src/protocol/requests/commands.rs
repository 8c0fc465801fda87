//! When a server puts data and commands into the order (R-DATA, R-BACKLOG).
//!
//! **Why only on first use.** Once data is in force, older builds are kept out. A cluster that uses none can still be
//! downgraded.
//! **Why nobody waits for a command.** Its client asks again until the ledger shows what it wants.
//! **Limits**: one command of a kind for a participant in flight. One ack for it in [`ACK_EVERY`], unless it frees a
//! quarter of the quota, so a participant that keeps up is not refused.
use alloc::boxed::Box;
use alloc::vec;

use super::in_flight::RequestKey;
use crate::protocol::ledger::{Command, DataLimits, REGISTERED_MAX};
use crate::protocol::membership::features::HEARD;
use crate::protocol::replica::Replica;
use crate::protocol::replica::io::Now;
use crate::protocol::replica::mutations::RemovedRule;
use crate::types::{LocalTime, NodeId, RequestNo, Span};
use crate::wire::Features;
use crate::wire::command::{Change, Declined};

const ACK_EVERY: Span = Span::millis(200);

/// What one server needs beside the ledger.
#[derive(Debug)]
pub(crate) struct Commands {
    /// The limits that this server offers.
    offer: DataLimits,
    /// When the next small ack may be appended, by a participant's place among the registered ones.
    ack_at: Box<[LocalTime]>,
}

impl Commands {
    pub(crate) const BYTES: usize = REGISTERED_MAX * size_of::<LocalTime>();

    pub(crate) fn new() -> Self {
        Self { offer: DataLimits::LAPTOP, ack_at: vec![LocalTime::default(); REGISTERED_MAX].into() }
    }
}

impl<W: Copy> Replica<W> {
    /// Sets the limits that this server offers, and allocates [`DataLimits::memory`] for them. Without this call it
    /// offers [`DataLimits::LAPTOP`], and allocates when data comes into force.
    pub fn reserve_data(&mut self, limits: DataLimits) {
        self.commands.offer = DataLimits::new(limits.retain_data, limits.backlog);
        self.ledger.reserve_data(self.commands.offer);
        self.snapshot_receiver.reserve_data(self.commands.offer);
    }

    /// Whether every member can follow entries with data, and commands. Just after a start, a member may be unheard yet.
    pub(crate) fn supports_data(&self, now: Now) -> Result<(), Declined> {
        // A member that has died must not keep data from coming into force, so its successor's features count for it.
        let all_do = |if_unheard: bool| {
            self.members_support(Features::DATA, now, |_, (of, speaks)| {
                speaks.has(Features::DATA) || (if_unheard && of.get() == 0)
            })
        };
        if self.ledger.data_limits().is_some()
            || all_do(false)
            || self.settings.plant.is(RemovedRule::DataWithoutSupport)
        {
            return Ok(());
        }
        let is_early = now.local.since(self.state.promotion.installed_at()) < HEARD;
        Err(if is_early && all_do(true) { Declined::NotNow } else { Declined::Unsupported })
    }

    /// Appends this server's offer, unless the ledger has it or it is in flight. Returns false if there is no room.
    pub(crate) fn offer_data_limits(&mut self, now: Now) -> bool {
        let (server, limits) = (self.settings.me, self.commands.offer);
        self.ledger.offer_of(server) == Some(limits) || {
            let vacant = self.configuration().map(|configuration| configuration.vacant()).unwrap_or_default();
            self.append_command(now, Command::Offer { server, limits, vacant })
        }
    }

    /// Makes this server's offer once data is in force.
    #[inline]
    pub(crate) fn poll_data(&mut self, now: Now) {
        if self.ledger.data_limits().is_some() && !self.is_catching_up() {
            self.ledger.expire_data();
            self.offer_data_limits(now);
        }
    }

    /// The limits in force or, before that, those that this server would offer.
    pub(crate) fn data_limits_or_offer(&self) -> DataLimits {
        self.ledger.data_limits().unwrap_or(self.commands.offer)
    }

    /// Appends the command for a change, unless it is needless, in flight, or an ack that can wait.
    ///
    /// # Errors
    /// Why the change is not made.
    pub fn change_backlog(&mut self, now: Now, id: NodeId, change: Change) -> Result<(), Declined> {
        if !self.is_member() || self.is_catching_up() || !self.has_quorum(now) {
            return Err(Declined::NotNow);
        }
        let Some(command) = self.ledger.command_for(id, change, self.data_limits_or_offer())? else { return Ok(()) };
        self.supports_data(now)?;
        let ack = if let Command::Ack { through, .. } = command { self.ledger.weigh_ack(id, through) } else { None };
        if ack.is_some_and(|(at, is_large)| !is_large && now.local < self.commands.ack_at[at]) {
            return Ok(());
        }
        if !self.offer_data_limits(now) || !self.append_command(now, command) {
            return Err(Declined::NotNow);
        }
        ack.into_iter().for_each(|(at, _)| self.commands.ack_at[at] = now.local.plus(ACK_EVERY));
        Ok(())
    }

    /// Returns whether it, or one of its kind, is in flight now.
    fn append_command(&mut self, now: Now, command: Command) -> bool {
        let (principal, session, tx) = command.fields();
        let key = RequestKey { principal, session, request: RequestNo::default() };
        self.in_flight.find(&key).is_some() || self.append_control_entry(now, key, tx)
    }
}
