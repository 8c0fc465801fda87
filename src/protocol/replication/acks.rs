//! Tracks how much of each stream each server has acknowledged, in the current configuration only (R-ACK, R-TAKE, I9).
//!
//! **Why.** An entry is decided when a majority acknowledged it *in one epoch*. Combining acknowledgements of two
//! epochs loses entries (S3), so every configuration starts with a new table.
//! **Invariants**: neither an acknowledgement nor `decided` ever decreases.
//! **Limits**: [`SERVERS_MAX`] places by [`ROWS_MAX`] rows.
use crate::protocol::configuration::Configuration;
use crate::protocol::quorum::sorted;
use crate::types::{FrameNo, ROWS_MAX, SERVERS_MAX, ServerId};

/// The acknowledgement vector of every place, and the lengths derived from them.
#[derive(Debug)]
pub struct Acks {
    held: [[FrameNo; ROWS_MAX]; SERVERS_MAX],
    decided: [FrameNo; ROWS_MAX],
    everywhere: [FrameNo; ROWS_MAX],
    /// Bit k: place k has acknowledged something, so it has entered.
    entered: u8,
    servers: usize,
    majority: usize,
    /// How many rows are acknowledged: the open ones, which come first.
    rows: usize,
}

impl Acks {
    /// An empty table for `configuration`. Entering the configuration makes its bases decided.
    #[must_use]
    pub fn new(configuration: &Configuration) -> Self {
        let mut acks = Self {
            held: [[FrameNo::default(); ROWS_MAX]; SERVERS_MAX],
            decided: [FrameNo::default(); ROWS_MAX],
            everywhere: [FrameNo::default(); ROWS_MAX],
            servers: configuration.servers(),
            majority: configuration.majority(),
            entered: 0,
            rows: configuration.open_rows(),
        };
        acks.decided.iter_mut().zip(configuration.rows()).for_each(|(decided, row)| *decided = row.base);
        acks
    }

    /// R-TAKE: `ack[k] := max`, element by element. True if anything grew.
    pub fn take(&mut self, server: ServerId, vector: &[FrameNo]) -> bool {
        if server.index() >= self.servers {
            return false;
        }
        if !vector.is_empty() {
            self.entered |= 1 << server.index();
        }
        let mut grew = false;
        for (row, got) in vector.iter().enumerate().take(self.rows) {
            let held = &mut self.held[server.index()][row];
            if *got > *held {
                (*held, grew) = (*got, true);
                self.recount(row);
            }
        }
        grew
    }

    /// The (f + 1)-th largest acknowledgement is what a majority holds; the smallest is held everywhere.
    fn recount(&mut self, row: usize) {
        // Places without a server hold nothing, so they sort first.
        let column = sorted(self.held.each_ref().map(|held| held[row]));
        self.decided[row] = self.decided[row].max(column[SERVERS_MAX - self.majority]);
        self.everywhere[row] = column[SERVERS_MAX - self.servers];
    }

    /// The length of `row` at each place, in ascending order. Places outside the bit mask `places` count as zero.
    fn column(&self, row: usize, places: u8) -> [FrameNo; SERVERS_MAX] {
        let mut column = [FrameNo::default(); SERVERS_MAX];
        for (place, (to, held)) in column.iter_mut().zip(&self.held).enumerate().take(self.servers) {
            if places & (1 << place) != 0 {
                *to = if row < self.rows { held[row] } else { self.among(row, 1 << place) };
            }
        }
        column[..self.servers].sort_unstable();
        column
    }

    /// How many frames of `row` are decided: held by a majority, or at or below its base.
    #[must_use]
    pub fn decided(&self, row: usize) -> FrameNo {
        self.decided.get(row).copied().unwrap_or_default()
    }

    /// How many frames of `row` every place holds. A server that has entered the configuration holds all of a closed
    /// stream.
    #[must_use]
    pub fn everywhere(&self, row: usize) -> FrameNo {
        if row < self.rows { self.everywhere[row] } else { self.among(row, u8::MAX) }
    }

    /// How many frames of `row` every place in the bit mask `places` holds.
    #[must_use]
    pub fn among(&self, row: usize, places: u8) -> FrameNo {
        if row < self.rows {
            let of = self.held.iter().take(self.servers).enumerate().filter(|(place, _)| places & (1 << place) != 0);
            return of.map(|(_, vector)| vector[row]).min().unwrap_or_default();
        }
        let all = u8::MAX >> (u8::BITS as usize - self.servers);
        if self.entered & places & all == places & all { FrameNo::new(u64::MAX) } else { FrameNo::default() }
    }

    /// How many frames of `row` a majority holds, counting only `me` and the places in the bit mask `places`. Assumes
    /// that `me` holds all frames in question, even those it has not acknowledged.
    #[must_use]
    pub fn by_majority(&self, row: usize, places: u8, me: ServerId) -> FrameNo {
        let others = self.column(row, places & !(1 << me.index()));
        others[..self.servers].get(self.servers + 1 - self.majority).copied().unwrap_or(FrameNo::new(u64::MAX))
    }

    /// Bit k: the server at place k is known to have entered this configuration.
    #[must_use]
    pub fn entered(&self) -> u8 {
        self.entered
    }

    /// What `server` acknowledged, by row.
    #[must_use]
    pub fn of(&self, server: ServerId) -> &[FrameNo] {
        self.held.get(server.index()).map_or(&[], |vector| &vector[..self.rows])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Incarnation, Instance};

    fn frames(of: [u64; 3]) -> [FrameNo; 3] {
        of.map(FrameNo::new)
    }

    #[test]
    fn decided_is_what_a_majority_holds_and_late_vectors_change_nothing() {
        let incs = [1, 2, 3].map(Incarnation::new);
        let mut acks = Acks::new(&Configuration::genesis(Instance::new(1), &incs).unwrap());
        let server = |place| ServerId::from_index(place).unwrap();
        assert!(acks.take(server(0), &frames([5, 1, 0])));
        assert_eq!(acks.decided(0), FrameNo::new(0));
        assert!(acks.take(server(2), &frames([3, 0, 0])));
        assert_eq!(acks.decided(0), FrameNo::new(3));
        assert!(!acks.take(server(2), &frames([2, 0, 0])));
        assert_eq!((acks.decided(0), acks.everywhere(0)), (FrameNo::new(3), FrameNo::new(0)));
        assert!(acks.take(server(1), &frames([4, 4, 4])));
        assert_eq!((acks.decided(0), acks.everywhere(0)), (FrameNo::new(4), FrameNo::new(3)));
        assert_eq!((acks.decided(1), acks.decided(2)), (FrameNo::new(1), FrameNo::new(0)));
        assert_eq!([0b011, 0b101, 0b001].map(|places| acks.by_majority(0, places, server(0)).get()), [4, 3, 0]);
    }
}
