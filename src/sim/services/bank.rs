//! The service that is simulated: a bank with one account at each shard.
//!
//! A result shows all that its shard has applied before, so a call that is lost, repeated or half undone changes all
//! later ones.
use ordain_types::{NodeId, TxId};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Sound,
    /// It raises at every shard.
    Malformed,
    /// It raises only at its last shard.
    ClosedAccount,
    /// It returns, but breaks a deferred constraint at its last shard.
    BreaksConstraint,
    /// It kills the replicas of its last shard.
    Poison,
}

/// The first shard pays the amount, and each other gets it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Transfer {
    pub(super) tx: TxId,
    pub(super) shards: Vec<NodeId>,
    pub(super) kind: Kind,
    pub(super) amount: i8,
}

impl Transfer {
    pub(super) const fn data(&self) -> [u8; 2] {
        [self.kind as u8, self.amount.to_le_bytes()[0]]
    }

    pub(super) fn read(tx: TxId, shards: impl Iterator<Item = NodeId>, data: &[u8]) -> Self {
        let kinds = [Kind::Sound, Kind::Malformed, Kind::ClosedAccount, Kind::BreaksConstraint, Kind::Poison];
        Self { tx, shards: shards.collect(), kind: kinds[usize::from(data[0])], amount: i8::from_le_bytes([data[1]]) }
    }

    pub(super) fn kind_at(&self, shard: NodeId) -> Kind {
        if self.kind == Kind::Malformed || self.shards.last() == Some(&shard) { self.kind } else { Kind::Sound }
    }
}

/// What a caller hears: a result, or the reason of a failure.
pub(super) type Outcome = Result<String, String>;

/// A shard's data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Account {
    balance: i64,
    /// A hash of the ids of all transfers that it has applied.
    applied: u32,
    pub(super) breaks_constraint: bool,
}

impl Account {
    const CREDIT: i64 = 100;

    /// The function. It has its effects before it raises, so they must be undone.
    pub(super) fn apply(&mut self, shard: NodeId, transfer: &Transfer) -> Outcome {
        let amount = i64::from(transfer.amount);
        self.balance += if transfer.shards[0] == shard { -amount } else { amount };
        for byte in transfer.tx.to_string().bytes() {
            self.applied = self.applied.wrapping_mul(31).wrapping_add(byte.into());
        }
        self.breaks_constraint = transfer.kind_at(shard) == Kind::BreaksConstraint;
        match transfer.kind_at(shard) {
            Kind::Malformed | Kind::ClosedAccount | Kind::Poison => Err("bad request".to_owned()),
            _ if self.balance < -Self::CREDIT => Err("declined".to_owned()),
            _ => Ok(format!("{} after {:x}", self.balance, self.applied)),
        }
    }

    /// Applies a transfer as a database transaction of its own.
    pub(super) fn transact(&mut self, shard: NodeId, transfer: &Transfer) -> Outcome {
        let mut changed = *self;
        let result = changed.apply(shard, transfer)?;
        if changed.breaks_constraint {
            return Err("constraint".to_owned());
        }
        *self = changed;
        Ok(result)
    }
}
