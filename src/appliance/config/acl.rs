//! The lists of rights, such as `read.allowed`: for which participants each principal has that right.
//!
//! `all`: every principal reads everything. `audit=all, shard-12=12, billing=7+100..199`: `audit` reads everything, the
//! other two read the records of the participants named, and no other principal reads anything. `local` always reads
//! everything, because its key follows from the cluster key. `none` lists nobody else.
//! `inherit, shard-12=12`, where a right may follow another: the listed principals have it besides.
//!
//! **Why the operator names the participants.** Having used a participant shows no right to it: in an open cluster,
//! any principal can order a transaction for any participant.
//! **Limits**: [`RANGES_MAX`] ids and ranges together. **Not here**: what each right permits (`rights`).
use std::ops::RangeInclusive;
use std::sync::Arc;

use ordain_keys::LOCAL;
use ordain_protocol::ledger::Ledger;
use ordain_types::{NodeId, Participants, Principal, typed};
use ordain_wire::auth::principal_id;
use ordain_wire::data::votes;
use ordain_wire::records::Lookup;

/// Most ids and ranges of all principals together.
pub const RANGES_MAX: usize = 4_096;
/// The value of a right that follows another.
pub const INHERIT: &str = "inherit";
const EVERYTHING: RangeInclusive<u32> = 0..=u32::MAX;

/// The participants that each principal may use: disjoint ranges, sorted. The default allows everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Allowed {
    ranges: Option<Arc<Ranges>>,
    /// Those who have the right for a vote sequence without being listed.
    voters: Option<Arc<Voters>>,
    /// The list begins with `inherit`, so it adds to the list that its right follows.
    inherits: bool,
}

/// Who may use which vote sequence.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Voters {
    responders: Allowed,
    /// The reserved ids that the lists use for ordinary participants.
    taken: Vec<RangeInclusive<u32>>,
}

impl Voters {
    /// Finds the ranges in `lists` that reach into the ids reserved for votes, but are meant for ordinary participants.
    #[must_use]
    pub fn new(responders: Allowed, lists: &[Allowed]) -> Self {
        let mut taken = Vec::new();
        for list in lists {
            for (principal, ids) in list.ranges.as_deref().unwrap_or_default() {
                // The reserved ids are the highest of all, so a range reaches into them only if its end does.
                let Some(service) = votes::service_of(NodeId::new(*ids.end())) else { continue };
                let has_all_reserved = ids.contains(&votes::FIRST_SEQUENCE.get()) && ids.contains(&u32::MAX);
                // A principal that is listed for a service is expected to be listed for its vote sequence too.
                let is_meant_for_votes = has_all_reserved || list.names(*principal, service);
                if !is_meant_for_votes {
                    taken.push(ids.clone());
                }
            }
        }
        Self { responders, taken }
    }

    /// The service for whose votes an id is reserved, unless the id is taken.
    #[must_use]
    pub fn service_of(&self, id: NodeId) -> Option<NodeId> {
        let service = votes::service_of(id)?;
        let is_taken = self.taken.iter().any(|ids| ids.contains(&id.get()));
        if is_taken { None } else { Some(service) }
    }

    /// Whether an id is the vote sequence of a service whose outcomes this principal may give.
    #[must_use]
    pub fn may_use(&self, principal: Principal, id: NodeId) -> bool {
        self.service_of(id).is_some_and(|service| self.responders.names(principal, service))
    }
}

impl Allowed {
    /// Allows only the principal `local`.
    #[must_use]
    pub fn only_local() -> Self {
        let ranges = principal_id(LOCAL).into_iter().map(|local| (local, EVERYTHING)).collect();
        Self::of_ranges(ranges)
    }

    /// Sorts the ranges, and joins those that touch.
    fn of_ranges(mut ranges: Vec<(Principal, RangeInclusive<u32>)>) -> Self {
        ranges.sort_by_key(|(principal, ids)| (principal.get(), *ids.start()));
        // The closure gets the later range first. If that is dropped, the one before it has grown to cover it.
        ranges.dedup_by(|(principal, ids), (principal_before, before)| {
            let touches = principal == principal_before && *ids.start() <= before.end().saturating_add(1);
            if touches {
                *before = *before.start()..=*ids.end().max(before.end());
            }
            touches
        });
        Self { ranges: Some(ranges.into()), voters: None, inherits: false }
    }

    /// Who has a right with this setting, if `inherit` stands for `inherited`.
    #[must_use]
    pub fn resolve(setting: Option<&Self>, inherited: &Self) -> Self {
        let Some(listed) = setting else { return inherited.clone() };
        if !listed.inherits {
            return listed.clone();
        }
        match (listed.ranges.as_deref(), inherited.ranges.as_deref()) {
            (Some(listed), Some(inherited)) => Self::of_ranges([listed, inherited].concat()),
            // One of the two lists allows everything, and so does their union.
            _ => Self::default(),
        }
    }

    /// Like [`Self::read`], for a list that may begin with `inherit`.
    pub(crate) fn read_inheriting(text: &str) -> Result<Self, String> {
        match text.split_once(',') {
            Some((first, rest)) if typed::is(first, INHERIT) => {
                let listed = Self::read(rest).map_err(|why| format!("after `{INHERIT}`, {why}"))?;
                Ok(Self { inherits: true, ..listed })
            }
            _ => Self::read(text),
        }
    }

    /// Extends the right to these voters, each for its own vote sequences.
    pub fn include(&mut self, voters: Arc<Voters>) {
        self.voters = Some(voters);
    }

    fn is_voter(&self, principal: Principal, id: NodeId) -> bool {
        self.voters.as_ref().is_some_and(|voters| voters.may_use(principal, id))
    }

    /// Reads the text of the setting.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        Self::read(text).ok()
    }

    /// Reads a list such as `a=1+5..9,b=all`, or `all`. The error says which entry is wrong, and how to write it.
    pub fn read(text: &str) -> Result<Self, String> {
        if typed::is(text, "all") {
            return Ok(Self::default());
        }
        let mut ranges = Vec::new();
        let mut before = "";
        for (number, entry) in (1..).zip(entries(text)) {
            let wrong = |why: String| match entry {
                "" => format!("entry {number} {why}"),
                _ => format!("entry {number}, `{entry}`: {why}"),
            };
            let (name, ids) = entry.split_once('=').ok_or_else(|| wrong(why_no_entry(entry, before)))?;
            let principal = principal_id(name.trim()).map_err(|why| wrong(why.to_string()))?;
            for ids in ids.split('+') {
                ranges.push((principal, range(ids.trim()).map_err(wrong)?));
            }
            before = entry;
        }
        if ranges.len() > RANGES_MAX {
            return Err(format!("the list has {} ids and ranges", ranges.len()));
        }
        // The local principal has every right, whatever the list says.
        ranges.extend(principal_id(LOCAL).map(|local| (local, EVERYTHING)));
        Ok(Self::of_ranges(ranges))
    }

    /// A hash that is equal for lists that mean the same. It is never 0, and exact as a floating-point number.
    #[must_use]
    pub fn digest(&self) -> u64 {
        let mut hasher = blake3::Hasher::new();
        for (principal, ids) in self.ranges.as_deref().unwrap_or_default() {
            hasher.update(&principal.get().to_le_bytes());
            hasher.update(&ids.start().to_le_bytes()).update(&ids.end().to_le_bytes());
        }
        (super::first_word(&hasher.finalize()) >> 32) + 1
    }

    /// Whether this list allows all that `other` does.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        let Some(all) = &self.ranges else { return true };
        let has = |(principal, ids): &(Principal, RangeInclusive<u32>)| {
            ranges_of(all, *principal).iter().any(|(_, own)| own.contains(ids.start()) && own.contains(ids.end()))
        };
        other.ranges.as_ref().is_some_and(|other| other.iter().all(has))
    }

    /// Whether everybody may do everything.
    #[inline]
    #[must_use]
    pub const fn is_open(&self) -> bool {
        self.ranges.is_none()
    }

    /// Whether a principal may name all of these in a transaction.
    #[inline]
    #[must_use]
    pub fn permits_naming(&self, principal: Principal, participants: Participants<'_>) -> bool {
        self.ranges.as_ref().is_none_or(|all| has_all(all, principal, participants))
    }

    /// Whether a principal may read this. A transaction that it may not read is refused and not called unknown: its Tx
    /// host would conclude that it was never ordered.
    #[must_use]
    pub fn permits(&self, principal: Principal, lookup: Lookup, ledger: &Ledger) -> bool {
        let Some(all) = &self.ranges else { return true };
        let own = ranges_of(all, principal);
        let has = |id| contains(own, id) || self.is_voter(principal, id);
        match lookup {
            Lookup::Participant(id, _) => has(id),
            Lookup::Tx(tx) => match ledger.by_tx(tx).and_then(|order| ledger.record(order)) {
                Some(record) => record.parts().any(|part| has(part.id)),
                // There are no participants to judge by, so any principal that has a range may ask.
                None => !own.is_empty(),
            },
            Lookup::Order(_) => own.iter().any(|(_, ids)| *ids == EVERYTHING),
        }
    }

    /// Whether a principal's ranges include this participant, or with `None` all.
    pub fn names(&self, principal: Principal, id: impl Into<Option<NodeId>>) -> bool {
        let Some(own) = self.ranges.as_ref().map(|all| ranges_of(all, principal)) else { return true };
        match id.into() {
            Some(id) => contains(own, id) || self.is_voter(principal, id),
            None => own.iter().any(|(_, ids)| *ids == EVERYTHING),
        }
    }

    /// The first participant of an inclusive range that a principal's ranges do not include.
    #[must_use]
    pub fn first_unnamed(&self, principal: Principal, first: NodeId, last: NodeId) -> Option<NodeId> {
        let own = ranges_of(self.ranges.as_ref()?, principal);
        // Ranges that touch were joined, so the id after a range is in no other.
        match own.iter().find(|(_, ids)| ids.contains(&first.get())) {
            Some((_, ids)) => (*ids.end() < last.get()).then(|| NodeId::new(ids.end() + 1)),
            None => Some(first),
        }
    }

    /// Whether a principal has the right for any participant.
    #[must_use]
    pub fn names_any(&self, principal: Principal) -> bool {
        self.ranges.as_ref().is_none_or(|all| !ranges_of(all, principal).is_empty())
    }
}

type Ranges = [(Principal, RangeInclusive<u32>)];

fn ranges_of(all: &Ranges, principal: Principal) -> &Ranges {
    let from_own = &all[all.partition_point(|(owner, _)| owner.get() < principal.get())..];
    &from_own[..from_own.partition_point(|(owner, _)| *owner == principal)]
}

fn contains(own: &Ranges, id: NodeId) -> bool {
    let candidate = own.partition_point(|(_, ids)| *ids.end() < id.get());
    own.get(candidate).is_some_and(|(_, ids)| ids.contains(&id.get()))
}

#[inline(never)]
fn has_all(all: &Ranges, principal: Principal, participants: Participants<'_>) -> bool {
    let own = ranges_of(all, principal);
    participants.iter().all(|id| contains(own, id))
}

/// The entries of a list, each `NAME=IDS`.
pub fn entries(text: &str) -> impl Iterator<Item = &str> {
    typed::list(text).filter(move |_| !typed::is(text, "none"))
}

/// The principal of an entry.
#[must_use]
pub fn name_in(entry: &str) -> Option<&str> {
    entry.split_once('=').map(|(name, _)| name.trim())
}

/// Says how to fix an entry that has no `=`. `before` is the entry before it, or empty.
fn why_no_entry(text: &str, before: &str) -> String {
    let ids = text.replace('-', "..");
    if text.is_empty() {
        "is empty (remove the extra comma, or write `none` for an empty list)".to_owned()
    } else if !before.is_empty() && ids.split('+').all(|ids| range(ids.trim()).is_ok()) {
        format!("commas separate principals; join ids with +, as in `{before}+{ids}`")
    } else {
        "write NAME=IDS or NAME=all".to_owned()
    }
}

/// Reads `all`, `7` or `100..199`.
pub fn range(text: &str) -> Result<RangeInclusive<u32>, String> {
    if typed::is(text, "all") {
        return Ok(EVERYTHING);
    }
    let (first, last) = text.split_once("..").unwrap_or((text, text));
    if let (Ok(first), Ok(last)) = (first.parse(), last.parse())
        && first <= last
    {
        return Ok(first..=last);
    }
    Err(why_no_range(text))
}

/// Guesses what was meant by a text that is no range, and says how to write that.
fn why_no_range(text: &str) -> String {
    let ends = text.split(['-', '\u{2013}', '.', '=']).filter(|end| !end.is_empty());
    let ends: Vec<_> = ends.map(|end| end.trim().parse::<u32>()).collect();
    match ends[..] {
        [Ok(a), Ok(b)] => format!("write the range `{text}` as `{}..{}`", a.min(b), a.max(b)),
        _ if text.contains('=') => "put a comma between principals".to_owned(),
        _ => format!("`{text}` is not an id from 0 to {} or a range (join ids with +)", u32::MAX),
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
    fn an_error_names_the_entry_and_the_form() {
        for (text, expected) in [
            ("a=1, b=7,8", "entry 3, `8`: commas separate principals; join ids with +, as in `b=7+8`"),
            ("a=1, b=3+7-9", "entry 2, `b=3+7-9`: write the range `7-9` as `7..9`"),
            ("a=9..7", "write the range `9..7` as `7..9`"),
            ("a=7 8", "join ids with +"),
            ("a=1; b=2", "put a comma between principals"),
            ("a", "entry 1, `a`: write NAME=IDS"),
            ("a=1,,", "entry 2 is empty"),
            ("a/b=1", "it has `/` at position 1"),
        ] {
            let error = Allowed::read(text).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn the_digest_depends_only_on_the_meaning() {
        let digest = |text| Allowed::read(text).unwrap().digest();
        assert_eq!(digest("a=7+8+9, b=all"), digest("b=all,a=7..9, local=3"));
        let all = ["all", "none", "a=7", "a=7..8", "b=7", "a=all"].map(digest);
        assert_eq!(std::collections::BTreeSet::from(all).len(), all.len());
    }

    #[test]
    fn only_names_with_participants_are_taken() {
        assert!(Allowed::parse("audit=all, shard-12 = 12,billing=7 + 100..199").is_some());
        let long = format!("a=1{}", "+1".repeat(RANGES_MAX));
        for wrong in ["", "own", "a", "a=", "=1", "a=1,,", "a=1+", "a=9..1", "a=1..", "a=4294967296", "a b=1", &long] {
            assert_eq!(Allowed::parse(wrong), None, "{wrong:?}");
        }
    }
}
