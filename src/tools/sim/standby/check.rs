//! Restores the directory, and compares the result with the order and with what the follower has promised.
use ordain_archive::{End, Memory, Recorder};
use ordain_os::simulated;
use ordain_protocol::ledger::Ledger;
use ordain_recovery::rules::plan::Plan;
use ordain_types::{DATA_MAX, OrderNo};
use ordain_wire::history::Landmark;

use super::coverage::Tried;
use super::disk::Disk;
use super::world::World;
use super::{follower, restore};
use crate::check::{Broken, hold};
use crate::cluster::{MS, Ordered};

/// A restore takes longer than many steps, so a directory that changes is checked only so often, and at each crash.
const CHECK_EVERY_NS: u64 = 12 * MS;

/// Whether the directory has transactions that the first site has lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Stranded {
    #[default]
    No,
    /// They may not be synced. The follower must not destroy them, but a power cut may.
    Written,
    Synced,
}

/// What the directory must hold.
#[derive(Default)]
pub(super) struct Promises {
    /// The highest number that the follower's cursor has had, and that its log has called restorable.
    pub(super) acked: Option<u64>,
    reported: Option<u64>,
    /// The length of the order when each of the follower's last two tasks began.
    task_starts: [usize; 2],
    /// The order before the first site went back.
    former_order: Option<Vec<Ordered>>,
    stranded: Stranded,
    /// The cut of the failover, once the directory has ended.
    pub(super) ended_at: Option<u64>,
    /// A script has spoilt the directory, or the cursor.
    pub(super) is_suspended: bool,
    check_at: u64,
    /// The disk's version and the highest promise at the last check.
    checked: ((u64, u64), Option<u64>),
}

impl Promises {
    pub(super) const fn on_task(&mut self, ordered_at_start: usize) {
        self.task_starts = [self.task_starts[1], ordered_at_start];
    }

    /// I60 for a line of the log. Its listing was one of the last two tasks, so it counts all from before both.
    pub(super) fn on_report(&mut self, reach: u64, lag: Option<u64>) -> Result<(), Broken> {
        self.reported = self.reported.max(Some(reach));
        let ordered = self.task_starts[0].min(self.task_starts[1]) as u64;
        if let Some(lag) = lag
            && self.former_order.is_none()
        {
            hold!(reach + lag >= ordered, "I60", "a lag of {lag} is reported at number {reach} of {ordered}");
        }
        Ok(())
    }

    pub(super) fn on_power_cut(&mut self) {
        if self.stranded == Stranded::Written {
            self.stranded = Stranded::No;
        }
    }

    pub(super) fn on_first_site_going_back(&mut self, order: Vec<Ordered>) {
        assert!(self.former_order.is_none(), "the checks know of two histories at most");
        self.former_order = Some(order);
    }
}

/// Whether a ledger ends within an order, and all that it retains is of that.
fn is_prefix_of(ledger: &Ledger, order: &[Ordered]) -> bool {
    let is_same = |number| {
        let record = ledger.record(OrderNo::new(number)).expect("it is retained");
        let known = &order[usize::try_from(number - 1).expect("the order is short")];
        Landmark::of(record.order(), record.ts(), record.tx()) == known.landmark() && record.data() == known.data
    };
    let last = ledger.last_order().get();
    last <= order.len() as u64 && (ledger.retained_from().get()..=last).all(is_same)
}

/// The order numbers that a successor's cursors need, and that it would not get.
pub(super) fn unmet_needs(plan: &Plan<Memory>, order: &[Ordered]) -> Vec<u64> {
    let ledger = plan.recovered.ledger();
    let mut unmet = Vec::new();
    for (participant, needed) in ledger.sequences_in_archives() {
        let sequence = order.iter().filter(|ordered| participant.is_none_or(|id| ordered.participants.contains(&id)));
        let numbers = (1..).zip(sequence).filter(|(seq, _)| needed.contains(seq)).map(|(_, ordered)| ordered.order);
        let in_archives = numbers.filter(|number| *number < ledger.retained_from()).map(OrderNo::get);
        unmet.extend(in_archives.filter(|number| !plan.inherited.needed().contains(*number)));
    }
    unmet
}

/// The last transaction of each backup, and that of the files, each with its number.
fn ends_on(disk: &Disk) -> Vec<(u64, Landmark)> {
    let mut ends = Vec::new();
    for name in disk.folder.backups() {
        let (_, recovered) = restore::read_backup(&disk.folder, &name).expect("a restore has read it");
        let ledger = recovered.ledger();
        ends.extend(ledger.record(ledger.last_order()).and_then(|record| record.with_encoded(End::of)));
    }
    let files = Recorder::open(Box::new(disk.files.clone()), u64::MAX, 0).expect("a restore has read them");
    ends.extend(files.newest().map(|(_, end)| end));
    ends.into_iter().map(|End { mark, tx }| (mark.order, Landmark::of(OrderNo::new(mark.order), mark.ts, tx))).collect()
}

impl World {
    /// Whether a backup or the files end with a transaction that the first site has had, and has lost. A restore need
    /// not show that, since it ends earlier while there is a fallback.
    pub(super) fn holds_lost_transaction(&self) -> bool {
        let Some(former) = &self.promises.former_order else { return false };
        let ends = simulated::Host::default().run(|| ends_on(&self.disk.synced()));
        ends.into_iter().any(|(number, landmark)| {
            let index = usize::try_from(number - 1).expect("the order is short");
            let is_in = |order: &[Ordered]| order.get(index).is_some_and(|known| known.landmark() == landmark);
            is_in(former) && !is_in(&self.cluster.order)
        })
    }

    /// The highest number that anybody relies on the directory for.
    fn promised(&self) -> Option<u64> {
        let read = Some(self.seen.read.get()).filter(|read| *read > 0);
        self.promises.acked.max(self.promises.reported).max(read)
    }

    /// Notes the cursor, and checks what a power cut would be sure to leave, if the directory has changed.
    pub(super) fn check_if_due(&mut self) -> Result<(), Broken> {
        self.check_cursor()?;
        let state = (self.disk.version(), self.promised());
        if self.cluster.now >= self.promises.check_at && state != self.promises.checked {
            self.promises.check_at = self.cluster.now + CHECK_EVERY_NS;
            self.promises.checked = state;
            self.check_directory(&self.disk.synced())?;
        }
        Ok(())
    }

    fn check_cursor(&mut self) -> Result<(), Broken> {
        if self.promises.is_suspended {
            return Ok(());
        }
        let may_refuse = self.plan.quota.is_some() || self.plan.has_audit;
        hold!(may_refuse || self.seen.refused.get() == 0, "I65", "a standby without a quota causes a refusal");
        let acked = self.cursor().map(|cursor| cursor.acked.get());
        self.promises.acked = self.promises.acked.max(acked);
        if let Some(cut) = self.promises.ended_at {
            hold!(acked <= Some(cut), "I63", "the directory has ended at {cut}, and the cursor is at {acked:?}");
            let read = self.seen.read.get();
            hold!(read <= cut, "I60", "a reader behind the standby has number {read}, beyond the cut at {cut}");
        }
        Ok(())
    }

    /// Restores a disk, without a change to it. There is no result if the directory has promised nothing yet, and has
    /// no backup.
    pub(super) fn check_directory(&mut self, disk: &Disk) -> Result<Option<Plan<Memory>>, Broken> {
        self.check_cursor()?;
        let promised = self.promised();
        if self.promises.is_suspended || (promised.is_none() && disk.folder.backups().is_empty()) {
            return Ok(None);
        }
        let refused = |refusal| Broken { rule: "I60", what: format!("the directory is not restored: {refusal}") };
        let plan = restore::plan(disk, &self.addresses(), &mut self.rng.fork()).map_err(refused)?;
        self.coverage.count(Tried::Check);
        let ledger = plan.recovered.ledger();
        let cut = ledger.last_order().get();
        hold!(Some(cut) >= promised, "I60", "a restore ends at {cut}, but the standby has promised {promised:?}");
        hold!(ledger.backlog(follower::cursor()).is_none(), "I64", "the successor has the follower's cursor");
        self.check_history(ledger, disk)?;

        let former = self.promises.former_order.as_deref().filter(|former| is_prefix_of(ledger, former));
        let unmet = unmet_needs(&plan, former.unwrap_or(&self.cluster.order));
        let is_noticed = unmet.is_empty() || plan.inherited.lack().is_some();
        hold!(is_noticed, "I61", "a restore would not refuse, although a cursor needs the missing numbers {unmet:?}");
        // Only the first backup may be restored before the files have its needs.
        if let Some(lost) = unmet.first().filter(|_| self.promises.acked.is_some()) {
            let what = format!("a restored cursor needs number {lost}, which a standby that has been ready lacks");
            return Err(Broken { rule: "I61", what });
        }
        if !plan.inherited.needed().is_empty() {
            self.coverage.count(Tried::CheckWithNeeds);
        }
        Ok(Some(plan))
    }

    /// A restore is a prefix of the first site's order, or of the order from before the first site went back.
    fn check_history(&mut self, ledger: &Ledger, disk: &Disk) -> Result<(), Broken> {
        let order = &self.cluster.order;
        let shown_by_disk = if disk.has_only_synced { Stranded::Synced } else { Stranded::Written };
        let cut = ledger.last_order();
        if is_prefix_of(ledger, order) {
            let must_have_copy = self.promises.stranded >= shown_by_disk;
            hold!(!must_have_copy, "I62", "the copy of what the first site has lost is gone");
            return Ok(());
        }
        let former = self.promises.former_order.as_ref().filter(|former| is_prefix_of(ledger, former));
        let Some(former) = former else {
            return Err(Broken { rule: "I60", what: format!("a restore up to {cut} is no prefix of the order") });
        };
        let shared = former.iter().zip(order).take_while(|(old, new)| old.landmark() == new.landmark()).count();
        // Until the first site has numbered something else, its journals may still bring the rest back.
        if shared < order.len() {
            self.promises.stranded = self.promises.stranded.max(shown_by_disk);
            let acked = self.cursor().map_or(0, |cursor| cursor.acked.get());
            hold!(acked <= shared as u64, "I62", "the cursor is at {acked}, but the histories part after {shared}");
        }
        Ok(())
    }

    /// I65: with a quota, a first site that is cut off orders no more than that beyond the cut.
    pub(super) fn check_loss(&mut self, cut: u64) -> Result<(), Broken> {
        let lost = || self.cluster.order.iter().filter(|ordered| ordered.order.get() > cut);
        let bytes: u64 = lost().map(|ordered| ordered.data.len() as u64).sum();
        // A cursor that has only just been added may still lie before its backlog, which alone has the quota.
        let is_in_archive = |ledger: &Ledger| ledger.sequences_in_archives().any(|(of, _)| of.is_none());
        let is_in_backlog = self.cursor().is_some() && !self.cluster.ledger().is_some_and(is_in_archive);
        if let Some(quota) = self.plan.quota.filter(|_| is_in_backlog) {
            hold!(bytes <= quota, "I65", "{bytes} bytes are lost, with a quota of {quota}");
        }
        if lost().next().is_some() {
            self.coverage.count(Tried::FailoverWithLoss);
        }
        Ok(())
    }

    pub(super) fn count_transactions(&mut self) {
        for _ in self.cluster.order.iter().filter(|ordered| ordered.data.len() > DATA_MAX) {
            self.coverage.count(Tried::LongData);
        }
        if self.seen.refused.get() > 0 && self.plan.quota.is_some() {
            self.coverage.count(Tried::RefusedForQuota);
        }
    }
}
