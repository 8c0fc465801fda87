//! When a server puts data and commands into the order (R-DATA, R-BACKLOG).
//!
//! **Why nobody waits for a command.** Its client asks again until the ledger shows what it wants.
//! **Limits**: one command of a kind for a cursor in flight. One ack for it in [`ACK_EVERY`], unless it frees a
//! quarter of the quota, so a participant that keeps up is not refused.
use alloc::boxed::Box;
use alloc::vec;

use ordain_types::{DATA_MAX, LocalTime, Span};
use ordain_wire::Features;

use super::barriers::Barriers;
use crate::ledger::DataLimits;
use crate::ledger::data::cursors::CURSOR_SLOTS;

const ACK_EVERY: Span = Span::millis(200);
/// How long a server that may just be starting gets to make its offer.
const OFFERS_WITHIN: Span = Span::millis(500);

/// R-STALL: which senders wait for the archives, from the fewest to the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum WhoWaits {
    /// The archives keep up.
    Nobody,
    /// Principals that send little go on, since others have caused the wait.
    AllButLightUsers,
    /// The rest of retention is needed for the requests in flight.
    Everybody,
}

/// What one server needs beside the ledger.
#[derive(Debug)]
pub(crate) struct Commands {
    /// The limits that this server offers.
    pub(crate) offer: DataLimits,
    offers_until: LocalTime,
    /// The most bytes of data that the operator lets this server admit (R-LONG).
    pub(crate) data_max: usize,
    pub(crate) barriers: Barriers,
    /// What the ledger must require before requests are admitted. Only the simulator changes it.
    pub(crate) baseline: Features,
    /// Backpressure: who waits because too few archives keep up (R-STALL).
    pub(crate) waits_for_archives: WhoWaits,
    /// This server's archive has yet to catch up with the records that were retained before it started.
    pub(crate) is_archive_starting: bool,
    /// This server has an archive, or the report of one (R-GONE).
    pub(crate) knows_archive: bool,
    /// When the next small ack may be appended, by the cursor's index.
    ack_at: Box<[LocalTime]>,
}

impl Commands {
    pub(crate) const BYTES: usize = CURSOR_SLOTS * size_of::<LocalTime>();

    pub(crate) fn new() -> Self {
        Self {
            offer: DataLimits::LAPTOP,
            offers_until: LocalTime::default(),
            data_max: DATA_MAX,
            barriers: Barriers::default(),
            baseline: Features::BASELINE,
            waits_for_archives: WhoWaits::Nobody,
            is_archive_starting: false,
            knows_archive: false,
            ack_at: vec![LocalTime::default(); CURSOR_SLOTS].into(),
        }
    }

    /// The first limits are lower than the known offers, because others are not known.
    pub(crate) fn expect_offers(&mut self, now: LocalTime) {
        self.offers_until = now.plus(OFFERS_WITHIN);
    }

    pub(crate) fn expects_offers(&self, now: LocalTime) -> bool {
        now < self.offers_until
    }

    /// Whether it is too early for another small ack of the cursor with this index.
    pub(crate) fn small_ack_waits(&self, now: LocalTime, cursor: usize) -> bool {
        now < self.ack_at[cursor]
    }

    pub(crate) fn note_ack(&mut self, now: LocalTime, cursor: usize) {
        self.ack_at[cursor] = now.plus(ACK_EVERY);
    }
}
