//! Describes a schedule, for the report of a violation.
use std::fmt::Write as _;

use ordain_wire::data::voting::{Answer, Decision, FailureCause, Hint, Message, Note, Vote};

use super::{calls_in, message_in};
use crate::cluster::{MS, Ordered};
use crate::services::world::World;

/// A schedule that is stuck may order messages without end.
const LINES_MAX: usize = 1_500;

impl World {
    /// The plan, the replicas and the order.
    pub(in crate::services) fn describe(&self) -> String {
        let mut text = format!("\n{:?}", self.plan);
        for replica in &self.replicas {
            let tables = replica.disk.borrow();
            let all = self.cluster.sequence(replica.shard).count();
            _ = write!(text, "\n{}, {:?}, has {} of {all} calls", replica.cursor, replica.health, tables.rows.len());
            _ = write!(text, ", and started at {} ms; votes: {:.50}", replica.started_at / MS, tables.votes);
            if let Some(stop) = &replica.last_stop {
                _ = write!(text, "\n  last stop: {stop}");
            }
            if let Some(warning) = replica.warnings.lock().expect("there is one thread").last() {
                _ = write!(text, "\n  last warning: {warning}");
            }
        }
        text += "\ncursors:";
        for state in self.cluster.ledger().into_iter().flat_map(|ledger| ledger.backlogs()) {
            _ = write!(text, " {} {}/{}", state.cursor, state.acked, state.last);
        }
        _ = write!(text, "\norder:{}", describe_order(&self.cluster.order));
        if let Some(restore) = &self.restore {
            let lost = describe_order(&restore.old_order[restore.cut..]);
            _ = write!(text, "\nlost by a restore after {}:{lost}", restore.cut);
        }
        text
    }
}

fn describe_order(order: &[Ordered]) -> String {
    let mut text = String::new();
    for ordered in order.iter().take(LINES_MAX) {
        let what = match (message_in(ordered), calls_in(std::slice::from_ref(ordered)).next()) {
            (Some((service, Message::Vote(vote))), _) => format!("{service}{}", describe_vote(&vote)),
            (Some((service, Message::Decision(decision))), _) => format!("{service} {}", describe_decision(&decision)),
            (Some((service, message)), _) => format!("{service} {message:?}"),
            (None, Some((_, transfer))) => {
                let ids: Vec<_> = transfer.participants.iter().map(|id| id.get()).collect();
                format!(
                    "call {ids:?} {:?}, verdicts {:?}, id {:.6}",
                    transfer.kind,
                    transfer.verdicts,
                    transfer.tx.to_string()
                )
            }
            (None, None) => "a vote of the first format".to_owned(),
        };
        _ = write!(text, "\n{:>5} {:>5} ms  {what}", ordered.order.get(), ordered.at / MS);
    }
    text
}

fn describe_vote(vote: &Vote<'_>) -> String {
    let mut text = format!("{} votes after {} ({:04x}):", vote.replica, vote.after, vote.checksum & 0xffff);
    for entry in vote.entries {
        _ = match entry.answer {
            Answer::Yes { .. } if entry.calls > 1 => write!(text, " {} yes x{}", entry.order, entry.calls),
            Answer::Yes { .. } => write!(text, " {} yes{}", entry.order, if entry.is_kept { "" } else { " undone" }),
            Answer::No(reason) => write!(text, " {} no `{reason:.40}`", entry.order),
            Answer::Missing => write!(text, " {} missing", entry.order),
            Answer::Abandon(reason) => write!(text, " {} abandon `{reason:.40}`", entry.order),
        };
        text.push(',');
    }
    text
}

fn describe_decision(decision: &Decision<'_>) -> String {
    let standing = decision.standing;
    let mut text =
        format!("decided {} ({:04x}), {} pending:", standing.decided, standing.checksum & 0xffff, standing.pending);
    for note in decision.notes {
        _ = match note {
            Note::Failed(failure) => match failure.cause {
                FailureCause::Reason(reason) => {
                    write!(text, " {} fails at {} `{reason:.40}`", failure.order, failure.service)
                }
                cause => write!(text, " {} fails at {} {cause:?}", failure.order, failure.service),
            },
            Note::Verdict { order, giver, .. } => write!(text, " {order} verdict of {giver}"),
            Note::Hint { order, giver, hint: Hint::No } => write!(text, " {order} hint no of {giver}"),
            Note::Hint { order, giver, .. } => write!(text, " {order} hint yes of {giver}"),
            Note::Stale(_) | Note::Skipped(..) | Note::Vetoed(_) => write!(text, " {note:?}"),
        };
        text.push(',');
    }
    text
}
