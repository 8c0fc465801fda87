//! The settings `read.allowed` and `write.allowed`: whose records a principal may read, and whom it may name in a
//! transaction.
//!
//! `all`: every principal reads everything. `audit=all, shard-12=12, billing=7+100..199`: `audit` reads everything, the
//! other two read the records of the participants named, and no other principal reads anything. `local` always reads
//! everything, because its key follows from the cluster key. The same words say who may name whom.
//!
//! **Why the operator names the participants.** Having used a participant shows no right to it: by default, any
//! principal can order a transaction for any participant.
//! **Limits**: [`RANGES_MAX`] ids and ranges together. **Not here**: the refusals (`order`).
use std::ops::RangeInclusive;

use ordain_keys::LOCAL;
use ordain_protocol::ledger::Ledger;
use ordain_types::{NodeId, Participants, Principal};
use ordain_wire::auth::principal_id;
use ordain_wire::records::Lookup;

use super::value::{Field, Value};

/// Most ids and ranges of all principals together.
pub const RANGES_MAX: usize = 4_096;
const EVERYTHING: RangeInclusive<u32> = 0..=u32::MAX;

/// The participants that each principal may use: disjoint ranges, sorted. The default allows everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Allowed(Option<Vec<(Principal, RangeInclusive<u32>)>>);

impl Allowed {
    /// Reads the text of the setting.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        if text == "all" {
            return Some(Self::default());
        }
        let mut ranges = Vec::new();
        for one in text.split(',') {
            let (name, ids) = one.split_once('=')?;
            let principal = principal_id(name.trim()).ok()?;
            for ids in ids.split('+') {
                ranges.push((principal, range(ids.trim())?));
            }
        }
        if ranges.len() > RANGES_MAX {
            return None;
        }
        ranges.push((principal_id(LOCAL).ok()?, EVERYTHING));
        ranges.sort_by_key(|(principal, ids)| (principal.get(), *ids.start()));
        ranges.dedup_by(|(principal, ids), (same, before)| {
            let overlaps = principal == same && before.contains(ids.start());
            if overlaps {
                *before = *before.start()..=*ids.end().max(before.end());
            }
            overlaps
        });
        Some(Self(Some(ranges)))
    }

    /// Whether a principal may name all of these in a transaction.
    #[inline]
    pub(crate) fn permits_naming(&self, principal: Principal, participants: Participants<'_>) -> bool {
        self.0.as_ref().is_none_or(|all| has_all(all, principal, participants))
    }

    /// Whether a principal may read this. A transaction that it may not read is refused and not called unknown: its Tx
    /// host would conclude that it was never ordered.
    pub(crate) fn permits(&self, principal: Principal, lookup: Lookup, ledger: &Ledger) -> bool {
        let Some(all) = &self.0 else { return true };
        let own = ranges_of(all, principal);
        let has = |id| contains(own, id);
        match lookup {
            Lookup::Participant(id, _) => has(id),
            Lookup::Tx(tx) => {
                let record = ledger.by_tx(tx).and_then(|order| ledger.record(order));
                record.map_or(!own.is_empty(), |record| record.parts().any(|part| has(part.id)))
            }
            Lookup::Order(_) => own.iter().any(|(_, ids)| *ids == EVERYTHING),
        }
    }

    /// Whether a principal's ranges include this participant.
    pub(crate) fn names(&self, principal: Principal, id: NodeId) -> bool {
        self.0.as_ref().is_none_or(|all| contains(ranges_of(all, principal), id))
    }
}

type Ranges = [(Principal, RangeInclusive<u32>)];

fn ranges_of(all: &Ranges, principal: Principal) -> &Ranges {
    let from_own = &all[all.partition_point(|(of, _)| of.get() < principal.get())..];
    &from_own[..from_own.partition_point(|(of, _)| *of == principal)]
}

fn contains(own: &Ranges, id: NodeId) -> bool {
    own.get(own.partition_point(|(_, ids)| *ids.end() < id.get())).is_some_and(|(_, ids)| ids.contains(&id.get()))
}

#[inline(never)]
fn has_all(all: &Ranges, principal: Principal, participants: Participants<'_>) -> bool {
    let own = ranges_of(all, principal);
    participants.iter().all(|id| contains(own, id))
}

/// Reads `all`, `7` or `100..199`.
fn range(text: &str) -> Option<RangeInclusive<u32>> {
    if text == "all" {
        return Some(EVERYTHING);
    }
    let (first, last) = text.split_once("..").unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?).filter(|ids| !ids.is_empty())
}

impl Field for Allowed {
    fn from_value(value: &Value) -> Option<Self> {
        let Value::Word(text) = value else { return None };
        Self::parse(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_principal_may_name_the_ids_of_all_its_ranges_and_no_others() {
        let allowed = Allowed::parse("a=20+3..9+5..6, b=1..30, a=8..12").unwrap();
        let may_name = |name, ids: &[u32]| {
            let bytes: Vec<u8> = ids.iter().flat_map(|id| id.to_le_bytes()).collect();
            allowed.permits_naming(principal_id(name).unwrap(), Participants::new(&bytes))
        };
        assert!((0..40).filter(|id| may_name("a", &[*id])).eq((3..=12).chain([20])));
        assert!(may_name("a", &[20, 3]) && !may_name("a", &[20, 2, 3]));
        assert!(may_name(LOCAL, &[0, u32::MAX]) && !may_name("c", &[5]));
    }

    #[test]
    fn only_names_with_participants_are_taken() {
        assert!(Allowed::parse("audit=all, shard-12 = 12,billing=7 + 100..199").is_some());
        let long = format!("a=1{}", "+1".repeat(RANGES_MAX));
        for wrong in ["", "own", "a", "a=", "=1", "a=1,", "a=1+", "a=9..1", "a=1..", "a=4294967296", "a b=1", &long] {
            assert_eq!(Allowed::parse(wrong), None, "{wrong:?}");
        }
    }
}
