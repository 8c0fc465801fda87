//! Counts what schedules of a standby have tried, so that a run which tries too little does not pass for a proof.

/// Something that a run must have tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tried {
    Check,
    CheckWithNeeds,
    Crash,
    PowerCut,
    DiskFailure,
    CleanStop,
    Drill,
    Split,
    ServerFault,
    ClockStep,
    FailedJournal,
    BackupAfterGap,
    BackupOfSuccessor,
    BackupForCursors,
    BackupForSpace,
    CursorDropped,
    SizeTooSmall,
    RefusedForQuota,
    LongData,
    StopForHistory,
    Failover,
    FailoverWithLoss,
    ReaderAtFailover,
    SuccessorStarted,
    Move,
}

/// Each with its name, and the least count in 1,000 schedules, which is at most a third of the usual one.
const ROWS: [(Tried, &str, u64); 25] = [
    (Tried::Check, "restores_checked", 4_000),
    (Tried::CheckWithNeeds, "restores_with_needs", 2_000),
    (Tried::Crash, "crashes", 700),
    (Tried::PowerCut, "power_cuts", 450),
    (Tried::DiskFailure, "disk_failures", 150),
    (Tried::CleanStop, "clean_stops", 130),
    (Tried::Drill, "drills", 130),
    (Tried::Split, "splits", 400),
    (Tried::ServerFault, "server_faults", 500),
    (Tried::ClockStep, "clock_steps", 100),
    // The journal of a single server never fails, since that is outside the fault budget.
    (Tried::FailedJournal, "failed_journals", 0),
    (Tried::BackupAfterGap, "backups_after_a_gap", 8),
    (Tried::BackupOfSuccessor, "backups_of_a_successor", 25),
    (Tried::BackupForCursors, "backups_for_cursors", 160),
    (Tried::BackupForSpace, "backups_for_space", 50),
    (Tried::CursorDropped, "cursors_dropped", 30),
    (Tried::SizeTooSmall, "sizes_too_small", 80),
    (Tried::RefusedForQuota, "refusals_for_the_quota", 80),
    (Tried::LongData, "long_transactions", 700),
    (Tried::StopForHistory, "stops_for_the_history", 35),
    (Tried::Failover, "failovers", 140),
    (Tried::FailoverWithLoss, "failovers_with_a_loss", 120),
    (Tried::ReaderAtFailover, "readers_at_a_failover", 110),
    (Tried::SuccessorStarted, "successors_started", 35),
    (Tried::Move, "planned_moves", 20),
];

/// What has happened in schedules of a standby.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Coverage {
    /// The schedules that have passed.
    pub schedules: u64,
    counts: [u64; ROWS.len()],
}

impl Coverage {
    /// In a shorter run, a low count may be chance.
    const SIGNIFICANT: u64 = 1_000;

    pub(super) const fn count(&mut self, tried: Tried) {
        self.counts[tried as usize] += 1;
    }

    #[cfg(test)]
    pub(super) const fn has(&self, tried: Tried) -> bool {
        self.counts[tried as usize] > 0
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.schedules += other.schedules;
        for (count, more) in self.counts.iter_mut().zip(other.counts) {
            *count += more;
        }
    }

    /// All counts, with their names.
    pub fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        ROWS.iter().map(|(tried, name, _)| (*name, self.counts[*tried as usize]))
    }

    /// Says what so many schedules should have tried more often, if anything.
    #[must_use]
    pub fn shortfall(&self) -> Option<String> {
        let Self { schedules, counts } = self;
        ROWS.iter().find_map(|(tried, name, least)| {
            let least = least * (schedules / Self::SIGNIFICANT);
            let count = counts[*tried as usize];
            (count < least)
                .then(|| format!("{name} is {count}, but {schedules} schedules should have at least {least}"))
        })
    }
}
