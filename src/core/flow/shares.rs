//! Shares: whose requests are in flight, and how many each principal may have.
//!
//! **The rule.** While the window is not full, every request is admitted, so unused shares are lent out. Once it is
//! full, only principals below their share are admitted. A share is the principal's weighted part of all recent
//! admissions. So a principal that asks for twenty times its share gets only what the others leave, and does not affect
//! them. Admissions count by their cost (`cost`), so a few large requests take as much of a share as many small ones.
//!
//! **Why recent admissions, not requests in flight.** With a hundred principals and a short queue, each share of the
//! requests in flight is about one. A principal that sends two at once would be refused even if it rarely sends any.
//!
//! **Limits**: [`PRINCIPALS`] principals that asked within [`RECENT`] have a row of their own; all others share one.
//! **Not here**: how large the window is (`window`).

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;

use ordain_types::{LocalTime, Principal, Span};

use super::cost::Cost;

/// Principals with a share of their own.
pub const PRINCIPALS: usize = 4_096;
/// Longest name of a principal.
pub const NAME_MAX: usize = 32;
/// A principal that sends no request for this long loses its row.
pub const RECENT: Span = Span::millis(500);
/// Admission counts decay by 1 / `DECAY` at every update, so "recent" means about 250 ms.
const DECAY: u32 = 64;
/// One ordinary request, in the fixed-point unit of the admission counts.
const FIXED_POINT_ONE: u32 = 64;
/// How many requests a principal may be ahead of its share, because its requests do not arrive evenly.
pub(super) const AHEAD: u32 = 5;

/// So many recent admissions are a trickle: about 250 ordinary requests a second.
const TRICKLE: u32 = 64;

const SLOTS: usize = PRINCIPALS * 2;
const FREE: u16 = u16::MAX;
/// The row shared by all principals that have none of their own.
const REST: usize = 0;

/// A principal's row, and what one request takes of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Share {
    row: u16,
    cost: Cost,
}

impl Share {
    #[inline(always)]
    pub(super) const fn costing(self, cost: Cost) -> Self {
        Self { row: self.row, cost }
    }

    #[inline(always)]
    pub(super) const fn cost(self) -> Cost {
        self.cost
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Row {
    principal: Principal,
    last_request: LocalTime,
    in_flight: u32,
    /// The cost of recent admissions, in which an ordinary request counts as [`FIXED_POINT_ONE`].
    recent: u32,
    /// What the requests in flight, and recent admissions, cost beyond as many ordinary ones.
    extra: u32,
    recent_extra: u32,
    weight: u32,
}

impl Row {
    /// How many of this principal's requests cost `cost`, judged by its recent ones.
    #[inline(always)]
    fn requests_for(&self, cost: u32) -> u32 {
        if self.recent_extra == 0 {
            return cost;
        }
        // Without the extra cost, each request counts as `FIXED_POINT_ONE`. So `recent / requests` is the mean cost of
        // a request.
        let requests = self.recent.saturating_sub(self.recent_extra).max(1);
        u32::try_from(u64::from(cost) * u64::from(requests) / u64::from(self.recent.max(1))).unwrap_or(cost)
    }

    /// Decays the recent admissions.
    fn decay(&mut self) {
        self.recent_extra -= self.recent_extra.div_ceil(DECAY);
        self.recent -= self.recent.div_ceil(DECAY);
    }
}

type Named = (Principal, [u8; NAME_MAX]);

/// An active principal, for display.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Asker {
    /// Its name, padded with zeros; its id if this server does not know the name.
    pub name: [u8; NAME_MAX],
    /// Its requests in flight.
    pub under_way: u32,
    /// Its part of the window, in requests like its recent ones.
    pub part: u32,
    /// The cost of its recent admissions, for comparison with other principals.
    pub late: u32,
}

/// All shares.
#[derive(Debug)]
pub struct Shares {
    rows: Box<[Row]>,
    /// Names by hash, padded with zeros. They outlast the rows, since a client gives its name only to open a session.
    names: Box<[Named]>,
    /// The rows in use, except `REST`.
    used: Vec<u16>,
    free: Vec<u16>,
    /// Open addressing over rows.
    index: Box<[u16]>,
    /// The sum of the weights of recently active principals.
    weights: u32,
    /// The recent admissions of all principals.
    recent: u32,
    /// Weights that are not 1.
    special: Vec<(Principal, u16)>,
    /// Caches the last look-up, because one client's requests arrive together.
    last: Option<(Principal, Share)>,
}

impl Shares {
    pub(super) fn new(special: &[(Principal, u16)]) -> Self {
        let row = Row { weight: 1, ..Row::default() };
        let mut free = Vec::with_capacity(PRINCIPALS);
        free.extend((1..=PRINCIPALS).rev().filter_map(|row| u16::try_from(row).ok()));
        Self {
            rows: vec![row; PRINCIPALS + 1].into_boxed_slice(),
            names: vec![Named::default(); PRINCIPALS].into_boxed_slice(),
            used: Vec::with_capacity(PRINCIPALS),
            free,
            index: vec![FREE; SLOTS].into_boxed_slice(),
            weights: 0,
            recent: 0,
            special: special.to_vec(),
            last: None,
        }
    }

    pub(super) const fn memory() -> usize {
        (PRINCIPALS + 1) * size_of::<Row>()
            + PRINCIPALS * size_of::<Named>()
            + (2 * PRINCIPALS + SLOTS) * size_of::<u16>()
    }

    fn home(principal: Principal) -> usize {
        // Principals are unkeyed digests of names that only the operator chooses, so their top bits are a good enough
        // hash.
        let bits = u32::try_from(principal.get() >> 32).unwrap_or(0);
        usize::try_from(bits).unwrap_or(0) % SLOTS
    }

    /// The row of a principal that asks now; a new one if it has none and one is free.
    #[inline(always)]
    pub(super) fn find_or_add(&mut self, principal: Principal, now: LocalTime) -> Share {
        let share = match self.last {
            Some((last, share)) if last == principal => share,
            _ => self.look_up(principal),
        };
        self.last = Some((principal, share));
        self.rows[usize::from(share.row)].last_request = now;
        share
    }

    /// Where a principal's row is in the index, or the free slot where it would be.
    fn slot(&self, principal: Principal) -> usize {
        let mut slot = Self::home(principal);
        while self.index[slot] != FREE && self.rows[usize::from(self.index[slot])].principal != principal {
            slot = (slot + 1) % SLOTS;
        }
        slot
    }

    /// The row of a principal; `REST` if it has none.
    pub(super) fn find(&self, principal: Principal) -> Share {
        let row = self.index[self.slot(principal)];
        if row == FREE { Share::default() } else { Share { row, cost: Cost::ONE } }
    }

    /// Finds a principal's row, or gives it a free one. If none is free, it gets the shared row, `REST`.
    fn look_up(&mut self, principal: Principal) -> Share {
        let slot = self.slot(principal);
        if self.index[slot] != FREE {
            return Share { row: self.index[slot], cost: Cost::ONE };
        }
        let Some(row) = self.free.pop() else { return Share::default() };
        let weight =
            self.special.iter().find(|(listed, _)| *listed == principal).map_or(1, |(_, weight)| u32::from(*weight));
        self.rows[usize::from(row)] = Row { principal, weight, ..Row::default() };
        self.index[slot] = row;
        self.used.push(row);
        self.weights += weight;
        Share { row, cost: Cost::ONE }
    }

    #[inline(always)]
    pub(super) fn enter(&mut self, share: Share, count: u32) {
        let row = &mut self.rows[usize::from(share.row)];
        row.in_flight += count;
        if share.cost != Cost::ONE {
            row.extra += share.cost.extra() * count;
        }
        self.charge(share, count);
    }

    /// Counts requests among their principal's recent admissions.
    #[inline(always)]
    pub(super) fn charge(&mut self, share: Share, count: u32) {
        let row = &mut self.rows[usize::from(share.row)];
        // `+=` panics on overflow, in release builds too. No row exceeds the total, so the row can skip that check.
        self.recent += share.cost.get() * FIXED_POINT_ONE * count;
        row.recent = row.recent.wrapping_add(share.cost.get() * FIXED_POINT_ONE * count);
        if share.cost != Cost::ONE {
            row.recent_extra += share.cost.extra() * FIXED_POINT_ONE * count;
        }
    }

    #[inline]
    pub(super) fn leave(&mut self, share: Share, count: u32) {
        let row = &mut self.rows[usize::from(share.row)];
        row.in_flight = row.in_flight.saturating_sub(count);
        row.extra = row.extra.saturating_sub(share.cost.extra() * count);
    }

    /// Whether there is nobody to share with.
    #[inline(always)]
    pub(super) const fn has_one_principal(&self) -> bool {
        self.used.len() == 1
    }

    /// A principal's weighted part of `total`.
    #[inline]
    fn weighted_part(&self, row: &Row, total: u32) -> u32 {
        // All principals without a row together count as one more.
        let weights = self.weights + u32::from(self.free.is_empty());
        let part = u64::from(total) * u64::from(row.weight) / u64::from(weights.max(1));
        u32::try_from(part).unwrap_or(u32::MAX)
    }

    /// Whether a principal's recent admissions are below its share, or only slightly above.
    #[inline]
    pub(super) fn is_below(&self, share: Share) -> bool {
        let row = &self.rows[usize::from(share.row)];
        row.recent < self.weighted_part(row, self.recent) + AHEAD * FIXED_POINT_ONE
    }

    /// Whether a principal is a light user: one with less than half of its weighted part of the recent admissions.
    #[inline]
    pub(super) fn is_light(&self, share: Share) -> bool {
        let row = &self.rows[usize::from(share.row)];
        // `FIXED_POINT_ONE` stands for the request that would be admitted next.
        row.recent + FIXED_POINT_ONE <= self.weighted_part(row, self.recent) / 2
    }

    /// Whether a principal's recent admissions are few, whatever the others have had.
    pub(super) fn is_trickling(&self, share: Share) -> bool {
        self.rows[usize::from(share.row)].recent < TRICKLE * FIXED_POINT_ONE
    }

    /// The capacity that the principal of `share` has, however full the window of `size` is. Only a light user has any.
    /// It may fill its part of the window.
    ///
    /// A flood can shrink the window to almost nothing, and delay every request at the same time. A trickle then has
    /// more in flight than its part, through no fault of its own. So it may have all that it sends in about 250 ms.
    #[inline]
    pub(super) fn reserved(&self, share: Share, size: u32) -> u32 {
        if !self.is_light(share) {
            return 0;
        }
        let row = &self.rows[usize::from(share.row)];
        let for_trickle = if self.is_trickling(share) { TRICKLE } else { 0 };
        let allowance = self.weighted_part(row, size).max(for_trickle);
        let cost_in_flight = row.in_flight + row.extra;
        let left = allowance.saturating_sub(cost_in_flight);
        // The allowance may be a single request, but requests arrive unevenly. So any rest allows a burst of `AHEAD`.
        if left > 0 { left.max(AHEAD) } else { 0 }
    }

    /// The requests that a principal has in flight, plus as many like its recent ones as fit into `capacity`.
    #[inline]
    pub(super) fn requests_with(&self, share: Share, capacity: u32) -> u32 {
        let row = &self.rows[usize::from(share.row)];
        row.in_flight.saturating_add(row.requests_for(capacity))
    }

    /// Decays the admission counts, and removes inactive principals that have nothing in flight.
    pub(super) fn update(&mut self, now: LocalTime) {
        self.rows[REST].decay();
        self.recent = self.rows[REST].recent;
        let mut index = 0;
        while let Some(row) = self.used.get(index).copied() {
            let held = &mut self.rows[usize::from(row)];
            held.decay();
            self.recent += held.recent;
            if held.in_flight == 0 && now.since(held.last_request) >= RECENT {
                self.weights -= held.weight;
                self.recent -= held.recent;
                self.used.swap_remove(index);
                self.forget(row);
            } else {
                index += 1;
            }
        }
    }

    /// Frees a row, and closes the hole that it leaves in the index.
    fn forget(&mut self, row: u16) {
        self.last = None;
        let mut hole = Self::home(self.rows[usize::from(row)].principal);
        while self.index[hole] != row {
            hole = (hole + 1) % SLOTS;
        }
        let mut slot = (hole + 1) % SLOTS;
        while self.index[slot] != FREE {
            let home = Self::home(self.rows[usize::from(self.index[slot])].principal);
            // It may move back to the hole if the hole lies between its home and where it stands.
            if (slot + SLOTS - home) % SLOTS >= (slot + SLOTS - hole) % SLOTS {
                self.index[hole] = self.index[slot];
                hole = slot;
            }
            slot = (slot + 1) % SLOTS;
        }
        self.index[hole] = FREE;
        self.free.push(row);
    }

    pub(super) fn clear(&mut self) {
        for row in &mut self.rows {
            row.in_flight = 0;
            row.extra = 0;
        }
    }

    pub(super) fn active(&self) -> u32 {
        u32::try_from(self.used.len()).unwrap_or(u32::MAX)
    }

    /// Remembers the name that a principal gave.
    pub(super) fn record_name(&mut self, principal: Principal, name: &[u8]) {
        let padded = core::array::from_fn(|index| name.get(index).copied().unwrap_or(0));
        self.names[Self::home(principal) % PRINCIPALS] = (principal, padded);
    }

    /// A principal's name if it is known, else its id in hexadecimal digits.
    fn name_of(&self, principal: Principal) -> [u8; NAME_MAX] {
        let (named, name) = self.names[Self::home(principal) % PRINCIPALS];
        if named == principal {
            return name;
        }
        let id = principal.get().to_be_bytes();
        let digit = |index: usize, byte: u8| {
            let nibble = if index.is_multiple_of(2) { byte >> 4 } else { byte & 15 };
            b"0123456789abcdef"[usize::from(nibble)]
        };
        core::array::from_fn(|index| id.get(index / 2).map_or(0, |byte| digit(index, *byte)))
    }

    /// Fills `found` with the busiest principals by recent admissions, in descending order. Returns their number.
    pub(super) fn busiest(&self, window_size: u32, found: &mut [Asker]) -> usize {
        let mut count = 0;
        for row in &self.used {
            let row = &self.rows[usize::from(*row)];
            let recent_cost = |asker: &Asker| asker.late;
            let rank = found[..count].iter().position(|other| recent_cost(other) < row.recent).unwrap_or(count);
            if rank < found.len() {
                count = (count + 1).min(found.len());
                found[rank..count].rotate_right(1);
                let Row { principal, in_flight, recent, .. } = *row;
                let name = self.name_of(principal);
                let allowed_requests = row.requests_for(self.weighted_part(row, window_size)).max(1);
                found[rank] = Asker { name, under_way: in_flight, part: allowed_requests, late: recent };
            }
        }
        count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_outlasts_a_pause_and_an_unnamed_principal_shows_its_id() {
        let mut shares = Shares::new(&[]);
        let named = Principal::new(7 << 32);
        let later = LocalTime::default().plus(RECENT);
        shares.find_or_add(named, LocalTime::default());
        shares.record_name(named, b"billing");
        shares.update(later);
        let mut found = [Asker::default(); 2];
        assert_eq!(shares.busiest(64, &mut found), 0);
        shares.find_or_add(named, later);
        shares.find_or_add(Principal::new(0xab1), later);
        assert_eq!(shares.busiest(64, &mut found), 2);
        assert!(found[0].name.starts_with(b"billing\0") && found[1].name.starts_with(b"0000000000000ab1\0"));
    }

    #[test]
    fn rows_are_found_forgotten_and_used_again() {
        let mut shares = Shares::new(&[]);
        let mut random = fastrand::Rng::with_seed(4);
        let mut model: Vec<(u64, u32)> = Vec::new();
        for step in 0..60_000_u64 {
            let now = LocalTime::new(step * 20_000);
            // Many of these principals collide in the index.
            let principal = Principal::new((random.u64(0..20) << 32) | random.u64(1..100));
            let share = shares.find_or_add(principal, now);
            let held = model.iter().position(|(of, _)| *of == principal.get());
            let at = held.unwrap_or_else(|| {
                model.push((principal.get(), 0));
                model.len() - 1
            });
            let row = &shares.rows[usize::from(share.row)];
            assert_eq!((row.principal, row.in_flight), (principal, model[at].1));
            if model[at].1 > 0 && random.bool() {
                shares.leave(share, 1);
                model[at].1 -= 1;
            } else if random.u32(0..4) == 0 {
                shares.enter(share, 1);
                model[at].1 += 1;
            }
            if step % 200 == 0 {
                shares.update(now);
                assert!(model.iter().filter(|(_, in_flight)| *in_flight > 0).count() <= shares.used.len());
                assert_eq!(usize::try_from(shares.weights).unwrap(), shares.used.len());
            }
        }
        shares.clear();
        shares.update(LocalTime::new(u64::MAX));
        assert_eq!((shares.used.len(), shares.free.len(), shares.weights), (0, PRINCIPALS, 0));
        assert!(shares.index.iter().all(|slot| *slot == FREE));
    }

    #[test]
    fn principals_without_a_row_share_one_and_are_admitted() {
        let mut shares = Shares::new(&[]);
        let rows: Vec<Share> =
            (1..=5_000).map(|id| shares.find_or_add(Principal::new(id << 32), LocalTime::new(1))).collect();
        assert_eq!(rows.iter().filter(|row| **row == Share::default()).count(), 5_000 - PRINCIPALS);
        assert_eq!(usize::from(rows[0].row), REST + 1);
        assert!(shares.is_below(Share::default()));
    }

    #[test]
    fn weights_divide_what_is_admitted_and_idle_shares_are_lent() {
        let [heavy, light] = [Principal::new(1 << 32), Principal::new(2 << 32)];
        let mut shares = Shares::new(&[(heavy, 3)]);
        let mut admitted = [0; 2];
        for step in 1..4_000 {
            let now = LocalTime::new(step * 1_000_000);
            for (at, principal) in [heavy, light].into_iter().enumerate() {
                let share = shares.find_or_add(principal, now);
                if shares.is_below(share) {
                    shares.enter(share, 1);
                    shares.leave(share, 1);
                    admitted[at] += 1;
                }
            }
            if step % 4 == 0 {
                shares.update(now);
            }
        }
        assert!(admitted[0] > 2 * admitted[1] && admitted[1] > 500, "{admitted:?}");
    }
}
