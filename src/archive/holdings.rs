//! Says which order numbers cursors need, and which of those some files hold (R-HELD). It is pure.
//!
//! A server surveys its own archive, and a restore the files that it is given.
//!
//! **Not here**: what follows from the surveys of all servers ([`ordain_wire::archive::Custody`]).

use ordain_types::Timestamp;
use ordain_wire::archive::ArchiveNeed;

pub use crate::numbers::Numbers;

/// The answer to whether transactions are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Presence {
    /// They are here.
    Held,
    /// There is evidence that nobody has them.
    Gone,
    /// They cannot be read here, and may exist.
    #[default]
    Unknown,
}

/// The consecutive transactions of one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    pub first: u64,
    pub last: u64,
    /// `None` if it was not read. A file's name has only the last timestamp.
    pub first_ts: Option<Timestamp>,
    pub last_ts: Timestamp,
}

/// Some numbers, sorted by their [`Presence`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survey {
    pub held: Numbers,
    pub gone: Numbers,
    pub unknown: Numbers,
}

impl Survey {
    /// `gone` has the numbers that are known to be nowhere else.
    #[must_use]
    pub fn of(asked: &Numbers, held: &Numbers, gone: &Numbers) -> Self {
        let lacking = asked.without(held);
        Self { held: asked.shared_with(held), gone: lacking.shared_with(gone), unknown: lacking.without(gone) }
    }

    /// The answer for all its numbers together.
    #[must_use]
    pub const fn presence(&self) -> Presence {
        if !self.unknown.is_empty() {
            Presence::Unknown
        } else if !self.gone.is_empty() {
            Presence::Gone
        } else {
            Presence::Held
        }
    }
}

/// Sorts the numbers that cursors may need. The files may overlap, and come in any order.
///
/// A cursor knows only a timestamp of its next transaction. So a number counts as needed unless a file shows that it is
/// older, and the result may begin up to one file too early.
#[must_use]
pub fn survey(need: ArchiveNeed, files: &[Extent], gone: &Numbers) -> Survey {
    let mut unneeded_through = 0;
    for file in files {
        if file.last_ts < need.since {
            unneeded_through = unneeded_through.max(file.last);
        } else if file.first_ts.is_some_and(|ts| ts < need.since) {
            unneeded_through = unneeded_through.max(file.first);
        }
    }
    let needed = Numbers::from(unneeded_through + 1..=need.last.get());
    let held = files.iter().map(|file| file.first..=file.last).collect();
    Survey::of(&needed, &held, gone)
}

#[cfg(test)]
mod tests {
    use ordain_types::OrderNo;

    use super::*;

    /// Each transaction has its number as its timestamp.
    fn file(first: u64, last: u64) -> Extent {
        Extent { first, last, first_ts: Some(Timestamp::new(first)), last_ts: Timestamp::new(last) }
    }

    #[test]
    fn needed_numbers_are_held_gone_or_unknown() {
        let need = ArchiveNeed { since: Timestamp::new(25), last: OrderNo::new(70), ..ArchiveNeed::default() };
        let gone = Numbers::from(41..=50);
        let unread = Extent { first_ts: None, ..file(21, 90) };
        for (files, expected, presence) in [
            (vec![file(1, 20), file(21, 90)], ["22 to 70", "", ""], Presence::Held),
            (vec![unread, file(1, 20)], ["21 to 70", "", ""], Presence::Held),
            (vec![unread], ["21 to 70", "", "1 to 20"], Presence::Unknown),
            (vec![file(21, 40), file(51, 70)], ["22 to 40, 51 to 70", "41 to 50", ""], Presence::Gone),
            (vec![file(21, 40), file(30, 60)], ["22 to 60", "", "61 to 70"], Presence::Unknown),
            (vec![file(1, 10), file(31, 70)], ["31 to 70", "", "11 to 30"], Presence::Unknown),
            (vec![], ["", "41 to 50", "1 to 40, 51 to 70"], Presence::Unknown),
        ] {
            let found = survey(need, &files, &gone);
            assert_eq!([&found.held, &found.gone, &found.unknown].map(Numbers::to_string), expected, "{files:?}");
            assert_eq!(found.presence(), presence, "{files:?}");
        }
    }
}
