//! The service that is simulated: a bank with one account at each shard.
//!
//! A result shows all that its shard has applied before, so a call that is lost, repeated or half undone changes all
//! later ones. The same goes for a verdict, which is therefore wrong whenever it rests on a wrong assumption.
use ordain_client::Failure;
use ordain_types::{NodeId, TxId};

use super::plan::OBSERVER;

/// How the reason of a decline begins, by `docs/reference/vote-format.md`.
pub(super) const DECLINED: &str = "ordain.Declined: ";
/// The reason of a call whose effects the store refuses.
pub(super) const CONSTRAINT: &str = "constraint";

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
    /// Its last shard declines it.
    Unwanted,
    /// Its last shard declines it in one state of two, which depends on the verdicts too.
    Picky,
    /// Likewise, but it raises.
    Fragile,
}

/// Whose verdicts a transfer's shards read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdicts {
    None,
    /// Each reads that of the participant before it.
    Chain,
    /// Each reads those of all earlier participants.
    All,
    /// Each asks the participant before it, but none gives one.
    Absent,
}

/// The first participant pays the amount, and each other gets it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Transfer {
    pub(super) tx: TxId,
    /// The first is a shard. A later one may be the observer.
    pub(super) participants: Vec<NodeId>,
    pub(super) kind: Kind,
    pub(super) amount: i8,
    pub(super) verdicts: Verdicts,
    /// The least length of its verdicts and results.
    pub(super) output_len: u16,
    /// The length of a text that only has to arrive intact.
    pub(super) memo_len: usize,
}

fn memo(tx: TxId, len: usize) -> Vec<u8> {
    // A period of 15 bytes makes all pieces of long data differ.
    tx.bytes().into_iter().skip(1).cycle().take(len).collect()
}

impl Transfer {
    pub(super) fn data(&self) -> Vec<u8> {
        let mut data = vec![self.kind as u8, self.amount.to_le_bytes()[0], self.verdicts as u8];
        data.extend(self.output_len.to_le_bytes());
        data.extend(memo(self.tx, self.memo_len));
        data
    }

    pub(super) fn read(tx: TxId, participants: impl Iterator<Item = NodeId>, data: &[u8]) -> Self {
        use Kind::{BreaksConstraint, ClosedAccount, Fragile, Malformed, Picky, Poison, Sound, Unwanted};
        let kinds = [Sound, Malformed, ClosedAccount, BreaksConstraint, Poison, Unwanted, Picky, Fragile];
        let verdicts = [Verdicts::None, Verdicts::Chain, Verdicts::All, Verdicts::Absent];
        let (head, text) = data.split_at(5);
        assert!(text == memo(tx, text.len()), "the memo of {tx} has changed on its way");
        Self {
            tx,
            participants: participants.collect(),
            kind: kinds[usize::from(head[0])],
            amount: i8::from_le_bytes([head[1]]),
            verdicts: verdicts[usize::from(head[2])],
            output_len: u16::from_le_bytes([head[3], head[4]]),
            memo_len: text.len(),
        }
    }

    pub(super) fn shards(&self) -> impl Iterator<Item = NodeId> {
        self.participants.iter().copied().filter(|id| *id != OBSERVER)
    }

    /// The participants whose verdicts this shard asks for.
    pub(super) fn informants_of(&self, shard: NodeId) -> &[NodeId] {
        let index = self.participants.iter().position(|id| *id == shard).expect("the call names the shard");
        match self.verdicts {
            Verdicts::None => &[],
            Verdicts::Chain | Verdicts::Absent => &self.participants[index.saturating_sub(1)..index],
            Verdicts::All => &self.participants[..index],
        }
    }

    pub(super) fn kind_at(&self, shard: NodeId) -> Kind {
        if self.kind == Kind::Malformed || self.shards().last() == Some(shard) { self.kind } else { Kind::Sound }
    }
}

/// What a caller hears: a result, or the reason of a failure or decline.
pub(super) type Outcome = Result<String, String>;

pub(super) fn is_declined(outcome: &Outcome) -> bool {
    outcome.as_ref().is_err_and(|reason| reason.starts_with(DECLINED))
}

/// What the function returns for this reason.
pub(super) fn failure_of(reason: String) -> Failure {
    match reason.strip_prefix(DECLINED) {
        Some(text) => Failure::Declined(text.to_owned()),
        None => Failure::Call(reason),
    }
}

/// A shard's data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Account {
    balance: i64,
    /// A hash of the ids of all transfers that it has applied, and of the verdicts that it has read.
    applied: u32,
    pub(super) breaks_constraint: bool,
}

impl Account {
    const CREDIT: i64 = 150;

    /// The function, given the verdicts of its informants. It has its effects before it raises, so they must be undone.
    pub(super) fn apply(&mut self, shard: NodeId, transfer: &Transfer, verdicts: &[Option<&[u8]>]) -> Outcome {
        let amount = i64::from(transfer.amount);
        self.balance += if transfer.participants[0] == shard { -amount } else { amount };
        self.remember(&transfer.tx.bytes());
        for verdict in verdicts {
            self.remember(verdict.unwrap_or(b"absent"));
        }
        self.breaks_constraint = transfer.kind_at(shard) == Kind::BreaksConstraint;
        let is_odd = self.applied.count_ones() % 2 == 1;
        match transfer.kind_at(shard) {
            Kind::Malformed | Kind::ClosedAccount | Kind::Poison => Err("bad request".to_owned()),
            Kind::Unwanted => Err(format!("{DECLINED}unwanted")),
            Kind::Picky if is_odd => Err(format!("{DECLINED}not after {:x}", self.applied)),
            Kind::Fragile if is_odd => Err(format!("broken after {:x}", self.applied)),
            _ if self.balance < -Self::CREDIT => Err(format!("{DECLINED}overdrawn at {shard}")),
            _ => Ok(padded(&format!("{} after {:x}.", self.balance, self.applied), transfer)),
        }
    }

    fn remember(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.applied = self.applied.wrapping_mul(31).wrapping_add(u32::from(*byte));
        }
    }

    /// What replicas compare of it.
    pub(super) const fn hash(&self) -> u64 {
        self.balance.cast_unsigned() << 32 ^ self.applied as u64
    }

    /// What it tells the later shards, once it has applied the transfer.
    pub(super) fn verdict(&self, transfer: &Transfer) -> Option<Vec<u8>> {
        let gives_one = matches!(transfer.verdicts, Verdicts::Chain | Verdicts::All);
        gives_one.then(|| padded(&format!("{:08x}.", self.applied), transfer).into())
    }

    /// Applies a transfer as a database transaction of its own.
    pub(super) fn transact(&mut self, shard: NodeId, transfer: &Transfer, verdicts: &[Option<&[u8]>]) -> Outcome {
        let mut changed = *self;
        let result = changed.apply(shard, transfer, verdicts)?;
        if changed.breaks_constraint {
            return Err(CONSTRAINT.to_owned());
        }
        *self = changed;
        Ok(result)
    }
}

/// Repeats a text up to the length that the transfer asks for.
fn padded(text: &str, transfer: &Transfer) -> String {
    text.chars().cycle().take(text.len().max(transfer.output_len.into())).collect()
}
