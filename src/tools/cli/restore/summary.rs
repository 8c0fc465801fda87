//! Says what a restore keeps, drops and loses, before anything changes.

use ordain_hist::time::rfc3339;
use ordain_recovery::archives::mark_at;
use ordain_recovery::restore::install::{dropped, lower_limits};
use ordain_recovery::rules::plan::Plan;
use ordain_server::config::Config;

pub(super) struct Summary<'a> {
    pub(super) plan: &'a Plan,
    pub(super) config: &'a Config,
}

impl Summary<'_> {
    pub(super) fn table(&self) -> String {
        let ledger = self.plan.recovered.ledger();
        let newest = crate::out::name(&self.plan.newest);
        let rows = [
            ("original", Some(format!("instance {}", self.plan.recovered.instance()))),
            ("cut", Some(format!("number {}, the restore point, from {newest}", ledger.last_order()))),
            ("time", self.times()),
            ("kept", Some(self.kept())),
            ("readers", self.cursors()),
            ("archive", self.archive()),
            ("dropped", dropped(ledger, self.config)),
            ("limits", lower_limits(ledger, self.config)),
            ("lost", Some(self.lost())),
            (
                "servers",
                Some(format!("{} before, {} after", self.plan.recovered.servers(), self.config.servers().len())),
            ),
        ];
        let lines: Vec<_> = rows.into_iter().filter_map(|(name, value)| Some(format!("{name:<9}{}", value?))).collect();
        lines.join("\n")
    }

    fn times(&self) -> Option<String> {
        let ledger = self.plan.recovered.ledger();
        let mut sides = Vec::new();
        if let Some(last) = mark_at(ledger, ledger.last_order()) {
            sides.push(format!("the last transaction kept is {last}"));
        }
        if let Some(time) = self.plan.first_lost_at {
            let number = ledger.last_order().next();
            sides.push(format!("the first transaction lost is number {number} at {}", rfc3339(time)));
        }
        (!sides.is_empty()).then(|| format!("{} (cluster time)", sides.join(" and ")))
    }

    fn kept(&self) -> String {
        let ledger = self.plan.recovered.ledger();
        let first = ledger.retained_under(&self.config.ledger_limits(), self.config.data_limits());
        let records = ledger.last_order().next().get() - first.get();
        format!(
            "all sequence numbers and key revocations; transaction records: {records}; registered participants: {}",
            ledger.registered()
        )
    }

    fn cursors(&self) -> Option<String> {
        let known = self.plan.recovered.registrations_as_of()?;
        Some(format!(
            "participant registrations are restored as of order number {known}. If you have run `ordain participant \
             add` or `remove` since then, repeat those commands after the restore"
        ))
    }

    fn archive(&self) -> Option<String> {
        let held = self.plan.inherited.held();
        let needed = self.plan.inherited.needed();
        if held.is_empty() {
            let retained_from = self.plan.recovered.ledger().retained_from();
            let has_older = retained_from.get() > 1 && self.config.settings().archive.size > 0;
            return has_older.then(|| {
                format!(
                    "none found; the history before order number {retained_from} stays in the original cluster's \
                     archives"
                )
            });
        }
        let kept = self.plan.inherited.enclosed(self.config.settings().archive.size);
        if needed.is_empty() && self.plan.inherited.is_of_standby() && !kept.is_empty() {
            return Some(format!("found order numbers {held}; numbers {kept} will be kept for retries and readers"));
        }
        if needed.is_empty() {
            return Some(format!(
                "found order numbers {held}; keeping them is optional, as no registered reader needs them"
            ));
        }
        Some(format!("found order numbers {held}; registered readers need numbers {needed}, so those will be kept"))
    }

    fn lost(&self) -> String {
        if self.plan.is_lossless {
            return "nothing".to_owned();
        }
        let last = self.plan.recovered.ledger().last_order();
        let mut loss = format!("everything that the original cluster ordered after number {last}");
        let undecided = self.plan.recovered.undecided();
        if undecided > 0 {
            loss += &format!(", and {undecided} transactions in the sources that have no order number yet");
        }
        if self.plan.recovered.is_moved() {
            loss += ". The original cluster stopped ordering at that number for a planned move. Unless that move was \
                     called off, add --lossless, so that clients can retry their last transactions without errors";
        } else if self.plan.recovered.has_majority() {
            loss += ". To lose nothing, add --lossless, but only if you are sure that every journal you gave is its \
                     server's latest, and not an old copy";
        }
        loss
    }
}
