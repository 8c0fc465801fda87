//! R-FIT: long data may fill at most half of a backlog. A backlog that is only a buffer before the archives grows for
//! it, and any other refuses it.
//!
//! **Why half.** Even a cursor that keeps up could be in the way of a longer transaction, and R-DROP would drop it.
//! **Why on demand.** Default quotas shrink as participants register, so that there is space for many, and most
//! participants never get a long transaction.
//! **Invariant**: growth never takes the sum of the quotas beyond `ledger.backlog`. What is not free comes from the
//! unused space of other buffers (`buffers`).

use ordain_types::{Cause, NodeId, Participants, mutate};
use ordain_wire::command::QUOTA_FOR_ANY_DATA;
use ordain_wire::snapshot::CELL;
use ordain_wire::transaction::LONG_TRANSACTION_MAX;

use crate::data::backlog::{Backlog, cells_of, narrow};
use crate::data::limits::DataLimits;
use crate::state::Ledger;

const CELLS_FOR_ANY_DATA: u64 = (QUOTA_FOR_ANY_DATA / CELL) as u64;

const _: () = assert!(2 * cells_of(LONG_TRANSACTION_MAX) <= CELLS_FOR_ANY_DATA, "half of it takes any transaction");

/// Why a backlog cannot take a long transaction.
#[derive(Clone, Copy)]
enum Misfit {
    /// Its quota is a limit, or `ledger.backlog` is too small. An operator must change that.
    ForGood,
    /// It could grow if the other backlogs held less.
    ForNow,
}

/// What a long transaction asks of its backlogs.
#[derive(Clone, Copy)]
struct Demand<'a> {
    participants: Participants<'a>,
    /// The size of the transaction.
    cells: u64,
    /// The quota that a buffer keeps if it does not get the transaction.
    least_buffer: u64,
}

impl Demand<'_> {
    /// The quota to which a backlog grows. It is rounded up, so that rising sizes do not resize it again and again.
    fn quota(self) -> u64 {
        (2 * self.cells).next_power_of_two().min(CELLS_FOR_ANY_DATA)
    }

    /// The quota that a backlog keeps when it gives space to another.
    fn least_quota_of(self, backlog: &Backlog) -> u64 {
        let gets_transaction = match backlog.row.participant() {
            Some(id) => self.participants.iter().any(|named| named == id),
            None => true,
        };
        if gets_transaction { self.quota() } else { self.least_buffer }
    }

    /// The cells that a backlog could give if it were empty.
    fn surplus_of(self, backlog: &Backlog) -> u64 {
        backlog.row.quota.saturating_sub(self.least_quota_of(backlog))
    }
}

impl Ledger {
    /// Makes each backlog of a long transaction hold twice its `cells`, or says why the first cannot.
    #[inline(never)]
    pub(super) fn fit_backlogs(&mut self, participants: Participants<'_>, cells: u64) -> Result<(), Cause> {
        mutate!(DropForOversized in self.data.backlogs.mutation => return Ok(()));
        let demand = Demand { participants, cells, least_buffer: self.data.least_buffer() };
        for (id, index) in participants.iter().zip(0..u8::MAX) {
            self.fit_backlog(Some(id), demand).map_err(|misfit| match misfit {
                Misfit::ForGood => Cause::QuotaTooSmall(index),
                Misfit::ForNow => Cause::Backlogged(index),
            })?;
        }
        self.fit_backlog(None, demand).map_err(|misfit| match misfit {
            Misfit::ForGood => Cause::OrderQuotaTooSmall,
            Misfit::ForNow => Cause::OrderBacklogged,
        })
    }

    fn fit_backlog(&mut self, participant: Option<NodeId>, demand: Demand<'_>) -> Result<(), Misfit> {
        let data = &self.data;
        let Some(backlog) = data.backlogs.get(participant) else { return Ok(()) };
        if 2 * demand.cells <= backlog.row.quota {
            return Ok(());
        }
        mutate!(KeepSmallBuffers in data.backlogs.mutation => return Err(Misfit::ForGood));
        if !data.is_buffer(backlog) {
            return Err(Misfit::ForGood);
        }

        let limit = (data.limits.unwrap_or(DataLimits::LEAST).backlog / CELL) as u64;
        let free = limit.saturating_sub(data.pool_of(None).quotas);
        let missing = (demand.quota() - backlog.row.quota).saturating_sub(free);
        mutate!(GrowBeyondLimit in data.backlogs.mutation => let missing = 0);
        let buffers = data.backlogs.all().iter().filter(|backlog| data.is_buffer(backlog));
        if buffers.map(|buffer| demand.surplus_of(buffer)).sum::<u64>() < missing {
            return Err(Misfit::ForGood);
        }
        let least_quota_of = |buffer: &Backlog| demand.least_quota_of(buffer);
        if data.spares(least_quota_of).map(|(spare, _)| spare).sum::<u64>() < missing {
            return Err(Misfit::ForNow);
        }

        self.shrink_buffers(missing, least_quota_of);
        self.resize_buffer(participant, demand.quota());
        Ok(())
    }

    /// The bytes in which buffers can grow up to `ledger.backlog` beside the backlogs of votes, if the arena is
    /// smaller. They are allocated at a leading piece, for which delivery can wait (R-MEMORY).
    pub(crate) fn arena_for_growth(&self) -> Option<usize> {
        let data = &self.data;
        if !data.service.is_archiving {
            return None;
        }
        let of_votes = data.backlogs.quotas() - data.pool_of(None).quotas;
        let bytes = data.limits?.backlog + narrow(of_votes) * CELL;
        (bytes > data.backlogs.capacity()).then_some(bytes)
    }
}
