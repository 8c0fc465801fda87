//! R-STALL: senders wait while no archive keeps up, so that no transaction leaves memory before one has synced it.
//!
//! **Why one archive is enough.** To wait for a majority would stop senders whenever one server is down and one disk
//! stalls. The others fetch what they miss.
//! **Limits**: [`STALL_MAX`], or a disk that hangs would stop all ordering.
//!
//! Senders wait only if some writer's archive is working, stalled or loading. After the limit they go on, and wait
//! again only once an archive has kept up. Commands are ordered meanwhile. Until some archive has said what it has
//! synced, a server that has joined takes half of retention to have been unsynced at that moment.

use ordain_types::{LocalTime, OrderNo, Span, mutate};
use ordain_wire::archive::{Health, STALL_MAX};

use super::reports::{Progress, Reports};

/// An archive syncs at once when so many quarters of retention are unsynced.
pub const SYNC_AT_QUARTERS: usize = 2;
/// It keeps up while there are fewer than these. The last quarter is for the requests in flight.
const WAIT_AT_QUARTERS: usize = 3;
const _: () = assert!(SYNC_AT_QUARTERS < WAIT_AT_QUARTERS, "an archive syncs before senders have to wait for it");

impl Progress {
    /// Whether it catches up if senders wait. A server that is no writer may not even get the order.
    const fn is_worth_waiting_for(self) -> bool {
        match self.report.health {
            Health::Working => self.is_writer,
            Health::Waiting => self.is_writer && self.has_holding,
            Health::Off | Health::Full | Health::Failed => false,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pace {
    /// Some archive keeps up.
    KeepsUp,
    /// None does, but one that is slow, stalled or loading may catch up.
    Behind,
    /// None will before somebody acts.
    #[default]
    Stopped,
}

impl Pace {
    /// `quarters_after` says how many quarters of retention the transactions after a number fill. This server has joined
    /// after the number `joined_after`.
    pub fn of(reports: &Reports, joined_after: OrderNo, quarters_after: impl Fn(OrderNo) -> usize) -> Self {
        let unsynced_quarters = |synced: OrderNo| {
            let is_loading = synced.get() == 0;
            mutate!(SendWhileLoading => let is_loading = false);
            if !is_loading {
                return quarters_after(synced);
            }
            // All archives are loading, and are taken to have kept up before. Or each start would refuse its first requests.
            quarters_after(synced).min(SYNC_AT_QUARTERS + quarters_after(joined_after))
        };
        judge_pace(reports.progress(), unsynced_quarters)
    }
}

/// Judges by the archive that has synced most, since it is enough that one keeps up.
fn judge_pace(mut archives: impl Iterator<Item = Progress> + Clone, quarters_after: impl Fn(OrderNo) -> usize) -> Pace {
    let synced = archives.clone().map(|archive| archive.report.synced).max().unwrap_or_default();
    if quarters_after(synced) < WAIT_AT_QUARTERS {
        Pace::KeepsUp
    } else if archives.any(Progress::is_worth_waiting_for) {
        Pace::Behind
    } else {
        Pace::Stopped
    }
}

/// Whether a majority would keep up at a lower rate. Senders wait for that too, since backlogs rely on a majority.
#[must_use]
pub fn is_majority_slow(reports: &Reports) -> bool {
    reports.is_majority(|report| report.health == Health::Working)
        && !reports.is_majority(|report| report.health == Health::Working && !report.is_behind)
}

/// Times the wait.
#[derive(Debug)]
pub struct Stall {
    /// A simulated schedule is shorter than the default.
    pub limit: Span,
    pace: Pace,
    noted_at: LocalTime,
    /// How long the archives have been behind since one last kept up.
    lasted: Span,
}

impl Default for Stall {
    fn default() -> Self {
        Self { limit: STALL_MAX, pace: Pace::default(), noted_at: LocalTime::default(), lasted: Span::default() }
    }
}

impl Stall {
    pub fn note(&mut self, pace: Pace, now: LocalTime) {
        if pace == Pace::KeepsUp {
            self.lasted = Span::default();
        } else if self.pace == Pace::Behind {
            // The time runs on across a failure, so a disk that hangs and fails by turns gets no new wait.
            self.lasted = Span::new(self.lasted.get() + now.since(self.noted_at).get());
        }
        self.pace = pace;
        self.noted_at = now;
    }

    /// Zero unless the archives are behind now.
    #[must_use]
    pub fn lasted(&self) -> Span {
        if self.pace == Pace::Behind { self.lasted } else { Span::default() }
    }

    #[must_use]
    pub fn holds_senders(&self) -> bool {
        mutate!(WaitForOneArchive => return false);
        let limit = self.limit;
        mutate!(LimitStall => let limit = Span::new(u64::MAX));
        self.pace == Pace::Behind && self.lasted < limit
    }
}

#[cfg(test)]
mod tests {
    use ordain_wire::archive::Report;

    use super::Health::{Failed, Full, Off, Waiting, Working};
    use super::Pace::{Behind, KeepsUp, Stopped};
    use super::*;

    #[test]
    fn senders_wait_only_for_an_archive_that_may_catch_up() {
        let at = |health, synced| {
            let report = Report { health, synced: OrderNo::new(synced), ..Report::OFF };
            Progress { report, is_writer: true, has_holding: true }
        };
        let aside = |archive| Progress { is_writer: false, ..archive };
        for (case, archives, pace) in [
            ("just enough is synced", &[at(Working, 26)][..], KeepsUp),
            ("too little is", &[at(Working, 25)], Behind),
            ("one server is down, and one disk stalls", &[at(Working, 90), at(Waiting, 0)], KeepsUp),
            ("all disks stall, or load", &[at(Waiting, 20), at(Waiting, 0), at(Waiting, 25)], Behind),
            ("only a peer stores", &[at(Full, 0), at(Off, 0), at(Working, 10)], Behind),
            ("none stores", &[at(Full, 20), at(Failed, 10), at(Off, 0)], Stopped),
            ("a server that is set aside keeps up", &[at(Waiting, 0), aside(at(Working, 90))], KeepsUp),
            ("it lags", &[at(Full, 0), aside(at(Working, 10))], Stopped),
            ("an older peer may be full", &[at(Full, 0), Progress { has_holding: false, ..at(Waiting, 0) }], Stopped),
        ] {
            // The ledger is full, with the numbers 1 to 100.
            let quarters_after = |synced: OrderNo| usize::try_from(100 - synced.get()).unwrap() / 25;
            assert_eq!(judge_pace(archives.iter().copied(), quarters_after), pace, "{case}");
        }
    }

    #[test]
    fn senders_wait_for_30_s_and_again_only_once_an_archive_has_caught_up() {
        let mut stall = Stall::default();
        for (second, pace, holds_senders, lasted_s) in [
            (100, Behind, true, 0),
            (120, Stopped, false, 0),
            (500, Behind, true, 20),
            (509, Behind, true, 29),
            (510, Behind, false, 30),
            (511, Stopped, false, 0),
            (512, Behind, false, 31),
            (513, KeepsUp, false, 0),
            (600, Behind, true, 0),
        ] {
            stall.note(pace, LocalTime::default().plus(Span::secs(second)));
            assert_eq!((stall.holds_senders(), stall.lasted()), (holds_senders, Span::secs(lasted_s)), "at {second} s");
        }
    }
}
