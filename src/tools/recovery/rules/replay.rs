//! Continues a backup or a journal with the transactions in archives, up to a point.
//!
//! **Invariant**: a restore never passes over a hole, and never chooses between two histories by itself.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use ordain_archive::holdings::Numbers;
use ordain_archive::offline::{History, Lineage, Rival, numbers_in};
use ordain_archive::{Files, Kind, Loose};
use ordain_hist::time::rfc3339;
use ordain_protocol::ledger::{Ledger, Record};
use ordain_protocol::restore::{RecoveredState, Roster};
use ordain_types::{OrderNo, ParticipantSeq, Timestamp, mutate};
use ordain_wire::records::Lookup;
use ordain_wire::transaction::TransactionView;

use super::request::Point;
use crate::archives::{Archives, list_of, mark_at};
use crate::error::{Error, refused};
use crate::notices::Notices;
use crate::resources::has_memory;

/// Why no more transactions were replayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    /// The next has this time, and lies after the point.
    Reached(Timestamp),
    /// The next is missing, and so are all up to this number.
    Hole(u64),
    /// The next does not continue the ledger's sequences or its time.
    Differs,
    End,
}

/// Whether a replay gives what the operator has asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Done,
    /// Nothing may have been ordered between the end of the sources and that time.
    EndsBeforeTime,
    EndsBeforeNumber(u64),
    Hole(u64),
    Differs,
    /// Another branch would give another result.
    Disputed,
}

/// Compares a replay that has ended at the number `cut` with the point that was asked for. With a rival branch, it is
/// good only if both branches would give the same result.
fn judge(stop: Stop, cut: u64, to: Option<Point>, rival: Option<&Rival>) -> Outcome {
    if rival.is_some_and(|rival| !is_undisputed(rival, cut, to)) {
        return Outcome::Disputed;
    }
    mutate!(RefuseHoles if matches!(stop, Stop::Hole(_)) => return Outcome::Done);
    match (stop, to) {
        (_, Some(Point::Number(last))) if last == cut => Outcome::Done,
        (Stop::Reached(_), _) | (Stop::End, None) => Outcome::Done,
        (Stop::Hole(last), _) => Outcome::Hole(last),
        (Stop::Differs, _) => Outcome::Differs,
        (Stop::End, Some(Point::Number(last))) => Outcome::EndsBeforeNumber(last),
        (Stop::End, Some(Point::Time(_))) => Outcome::EndsBeforeTime,
    }
}

/// Whether a replay up to `to`, which has ended at the number `cut`, would give the same result in the rival branch.
fn is_undisputed(rival: &Rival, cut: u64, to: Option<Point>) -> bool {
    to.is_some_and(|to| match to {
        Point::Number(last) => last <= rival.undisputed,
        // The first transaction after the fork may lie before that time in one branch, and after it in the other.
        Point::Time(time) => {
            let is_fork_next = rival.fork.theirs.order == cut + 1;
            let rival_stops_too = is_fork_next && time < rival.fork.theirs.ts;
            cut < rival.undisputed || (cut == rival.undisputed && rival_stops_too)
        }
    })
}

/// Continues `recovered` within a lineage, to a point or to the end.
pub(super) fn continue_to<F: Files>(
    archives: &mut Archives<F>,
    recovered: &mut RecoveredState,
    lineage: &Lineage,
    to: Option<Point>,
    notices: Notices,
) -> Result<Stop, Error> {
    check_start(archives, recovered, lineage, to)?;
    let history = archives.read(|copies| copies.history(lineage))?;
    if !history.abandoned.is_empty() {
        let files = list_of(history.abandoned.iter().copied());
        notices.warn(format_args!("skipping the transactions in {files}, because they were undone by a rollback"));
    }
    let mut stop = replay(archives, &history, recovered, to)?;
    let cut = recovered.ledger().last_order().get();
    // If a file shows that the order went further, this is not its end, and a restore must not lose that silently.
    if stop == Stop::End
        && let Some(last) = promised_after(cut, archives, lineage, &history)
    {
        stop = Stop::Hole(last);
    }

    let next = cut + 1;
    let why = match judge(stop, cut, to, history.rival.as_ref()) {
        Outcome::Done => return Ok(stop),
        Outcome::EndsBeforeTime => {
            let end = rfc3339(recovered.ledger().time());
            notices.warn(format_args!("the sources end at {end}, which is earlier than --to"));
            return Ok(stop);
        }
        Outcome::EndsBeforeNumber(last) => {
            format!("--to {last}: the sources end at number {cut}; give a newer copy of the archive")
        }
        Outcome::Hole(last) => format!(
            "the archive is missing transactions {next} to {last}, or they are damaged. Add another server's archive \
             or a newer backup as a source, or restore with --to {cut}"
        ),
        Outcome::Differs => format!(
            "the archive and the other sources have different histories: they differ at or before number {next}. This \
             means that the instance was rolled back. Give a backup of the history that you want"
        ),
        Outcome::Disputed => {
            let Rival { fork, files, undisputed } = history.rival.expect("only a rival disputes");
            format!(
                "the instance was rolled back, and the sources come from two different histories: {fork}. The second \
                 history is in {}. Choose one history and give only its backups and files, or restore with --to \
                 {undisputed}",
                list_of(files)
            )
        }
    };
    Err(refused(why))
}

/// Fails if the ledger is past the point already, or if the archives have only files of unrelated instances.
fn check_start<F: Files>(
    archives: &Archives<F>,
    recovered: &RecoveredState,
    lineage: &Lineage,
    to: Option<Point>,
) -> Result<(), Error> {
    if let Some(start) = mark_at(recovered.ledger(), recovered.ledger().last_order())
        && to.is_some_and(|to| to.is_before(start.order, start.ts))
    {
        let why = format!(
            "--to is too early for the newest backup or journal, which ends with {start}. A restore can only replay \
             forward, so give an older backup"
        );
        return Err(refused(why));
    }
    let is_related = archives.files().iter().any(|file| lineage.shared_with(file.name.instance).is_some());
    if !archives.is_empty() && !is_related {
        let why = format!(
            "the archive has no files from instance {}, which is the instance being restored, or from its \
             predecessors. The archive may belong to another cluster, or to an instance that a later restore \
             created. Give an archive and a backup that belong together",
            lineage.instance
        );
        return Err(refused(why));
    }
    Ok(())
}

/// Appends the transactions of `history` to `recovered`, up to `to`, and returns why it stopped. Beforehand, it saves
/// in `archives.unarchived` what cursors need and only the ledger has.
fn replay<F: Files>(
    archives: &mut Archives<F>,
    history: &History,
    recovered: &mut RecoveredState,
    to: Option<Point>,
) -> Result<Stop, Error> {
    let first_order = recovered.ledger().last_order().get() + 1;
    let rosters = later_rosters(archives, history, recovered)?;
    let in_files = numbers_in(&history.pieces);
    let can_replay_anything = in_files.contains(first_order);
    if can_replay_anything {
        // A replay adds transactions but no acknowledgements, so backlogs may overflow and drop their oldest
        // transactions. Those that no file has would then be lost.
        archives.unarchived = unarchived(recovered.ledger(), &in_files);
        if archives.has_standby() {
            // R-STANDBY-PLACES: a standby's files may begin only after its backup, whose records the replay evicts.
            add_records(recovered.ledger(), &in_files, &mut archives.unarchived, |_| true);
        }
    }
    let mut stop = Stop::End;
    let mut visit = |transaction: &TransactionView<'_>| {
        if let ControlFlow::Break(why) = replay_one(recovered, transaction, &rosters, to) {
            stop = why;
        }
        if stop == Stop::End { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    archives.read(|copies| copies.follow(&history.pieces, first_order, &mut visit))?;
    Ok(stop)
}

/// Applies the next transaction of the archives, or says why the replay stops at it.
#[inline(always)]
fn replay_one(
    recovered: &mut RecoveredState,
    transaction: &TransactionView<'_>,
    rosters: &BTreeMap<OrderNo, Roster>,
    to: Option<Point>,
) -> ControlFlow<Stop> {
    let last = recovered.ledger().last_order();
    if transaction.order != last.next() {
        return ControlFlow::Break(Stop::Hole(transaction.order.get() - 1));
    }
    if to.is_some_and(|to| to.is_before(transaction.order.get(), transaction.ts)) {
        return ControlFlow::Break(Stop::Reached(transaction.ts));
    }
    // Only now is it certain that these changes came before the cut.
    if let Some(roster) = rosters.get(&last) {
        recovered.adopt(roster);
    }
    let fits = recovered.replay(transaction);
    if fits { ControlFlow::Continue(()) } else { ControlFlow::Break(Stop::Differs) }
}

/// What cursors need of a ledger, and no file has: the archives were full, say, or their copy begins later.
fn unarchived(ledger: &Ledger, in_files: &Numbers) -> Loose {
    let mut loose = Loose::default();
    add_from_backlogs(ledger, in_files, &mut loose);
    // A backlog lacks what was acknowledged while its backup was written. Those records may still be retained.
    add_records(ledger, in_files, &mut loose, |record| {
        ledger.is_needed(None, record.order().get())
            || record.parts().any(|part| ledger.is_needed(Some(part.id), part.seq.get()))
    });
    loose
}

/// Adds the transactions in the backlogs that no file has.
fn add_from_backlogs(ledger: &Ledger, in_files: &Numbers, loose: &mut Loose) {
    for (participant, numbers) in ledger.sequences_in_backlogs() {
        let mut next = *numbers.start();
        while next <= *numbers.end() {
            let lookup = match participant {
                Some(id) => Lookup::Participant(id, ParticipantSeq::new(next)),
                None => Lookup::Order(OrderNo::new(next)),
            };
            let page = ledger.read(lookup, usize::MAX, |transaction| {
                loose.add(transaction, in_files);
                true
            });
            // A read that gets no further would be repeated for ever.
            if page.next <= next {
                break;
            }
            next = page.next;
        }
    }
}

/// Adds the retained records that are wanted, and that no file has.
fn add_records(ledger: &Ledger, in_files: &Numbers, loose: &mut Loose, is_wanted: impl Fn(&Record<'_>) -> bool) {
    let retained = Numbers::from(ledger.retained_from().get()..=ledger.last_order().get());
    for record in retained.without(in_files).ranges().flatten().filter_map(|order| ledger.record(OrderNo::new(order))) {
        if is_wanted(&record) {
            record.with_encoded(|transaction| loose.add(transaction, in_files));
        }
    }
}

/// The rosters that are newer than the ledger: the last one after each order number.
fn later_rosters<F: Files>(
    archives: &mut Archives<F>,
    history: &History,
    recovered: &RecoveredState,
) -> Result<BTreeMap<OrderNo, Roster>, Error> {
    let mut rosters: BTreeMap<OrderNo, Roster> = BTreeMap::new();
    let mut most_quotas = 0;
    for piece in &history.pieces {
        let Some(bytes) = archives.read(|copies| copies.roster(piece))? else { continue };
        let Some(roster) = Roster::read(&bytes) else {
            return Err(refused(format!("{} has an invalid list of cursors; restore without that file", piece.name)));
        };
        let known = rosters.get(&roster.last).map_or(recovered.ledger().time(), |known| known.time);
        if roster.time > known {
            most_quotas = most_quotas.max(roster.quotas());
            rosters.insert(roster.last, roster);
        }
    }
    if !most_quotas.try_into().is_ok_and(has_memory) {
        let why = format!("the participants' backlogs need {most_quotas} bytes of memory; restore on a larger host");
        return Err(refused(why));
    }
    Ok(rosters)
}

/// The highest number after `cut` that is known to exist although the replay has not reached it. The name of any file
/// of this history can show such a number, and so can the lineage's anchors, which include those of a later backup.
fn promised_after<F: Files>(cut: u64, archives: &Archives<F>, lineage: &Lineage, history: &History) -> Option<u64> {
    let files =
        archives.files().iter().filter(|file| file.name.kind != Kind::Lost && !history.abandoned.contains(&file.name));
    let in_names = files.filter_map(|file| {
        // The name of an open file has 0 as its last number. If such a file is damaged, its first number is taken to
        // have existed. For a closed file, both arms give the same.
        let last = if file.needs_repair() { file.name.last.max(file.name.first) } else { file.name.last };
        Some(last.min(lineage.shared_with(file.name.instance)?))
    });
    in_names.chain(lineage.anchors.iter().map(|mark| mark.order)).filter(|last| *last > cut).max()
}

#[cfg(test)]
mod tests {
    use ordain_archive::chain::{Fork, Mark};

    use super::*;

    #[test]
    fn a_replay_is_done_only_where_the_operator_has_asked_and_no_branch_disputes_it() {
        let number = |last| Some(Point::Number(last));
        let time = |ts| Some(Point::Time(Timestamp::new(ts)));
        let reached = Stop::Reached(Timestamp::new(900));
        let eleventh = |ts| Mark { order: 11, ts: Timestamp::new(ts), hash: ts };
        let fork = Fork { ours: eleventh(900), theirs: eleventh(500), shared: 10 };
        let rival = Some(&Rival { fork, files: Vec::new(), undisputed: 10 });
        let cases = [
            (Stop::End, 30, None, None, Outcome::Done),
            (Stop::End, 30, number(30), None, Outcome::Done),
            (Stop::End, 30, number(31), None, Outcome::EndsBeforeNumber(31)),
            (Stop::End, 30, time(800), None, Outcome::EndsBeforeTime),
            (reached, 30, time(800), None, Outcome::Done),
            (Stop::Hole(40), 30, None, None, Outcome::Hole(40)),
            (Stop::Hole(40), 30, time(800), None, Outcome::Hole(40)),
            (Stop::Hole(40), 30, number(30), None, Outcome::Done),
            (Stop::Differs, 30, None, None, Outcome::Differs),
            (Stop::End, 30, None, rival, Outcome::Disputed),
            (reached, 11, number(11), rival, Outcome::Disputed),
            (reached, 10, number(10), rival, Outcome::Done),
            (reached, 9, time(100), rival, Outcome::Done),
            (reached, 10, time(499), rival, Outcome::Done),
            (reached, 10, time(500), rival, Outcome::Disputed),
        ];
        for (stop, cut, to, rival, expected) in cases {
            assert_eq!(judge(stop, cut, to, rival), expected, "{stop:?} at {cut}, to {to:?}, {rival:?}");
        }
    }
}
