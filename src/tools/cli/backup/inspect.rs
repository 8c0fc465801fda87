//! `ordain journal check` and `ordain journal export` for archives. Both read every byte, and judge alike.

use ordain_archive::offline::{Branch, BranchStatus, numbers_in};
use ordain_hist::time::rfc3339;
use ordain_recovery::archives::Archives;
use ordain_recovery::backup::inspect::{Flaw, survey, walk};
use ordain_stats::backlogs::size;
use ordain_wire::transaction::TransactionView;
use serde_json::json;

use crate::error::{Error, Status};
use crate::out;
use crate::out::transaction::{print_lines, write_line};

/// An export is printed in pieces of this size.
const PRINT_AT: usize = 64 << 10;

fn status_of(flaws: &[Flaw]) -> Status {
    if flaws.is_empty() { Status::Done } else { Status::No }
}

pub(crate) fn check(mut archives: Archives, json: bool) -> Result<Status, Error> {
    let (branches, mut flaws) = survey(&mut archives)?;
    for branch in &branches {
        flaws.append(&mut walk::<Error>(&mut archives, branch, &mut |_| Ok(()))?);
    }
    let (damaged, sound): (Vec<_>, Vec<_>) = archives.files().iter().partition(|file| file.is_damaged);
    let bytes: u64 = sound.iter().map(|file| file.size).sum();
    if json {
        out::line(json!({
            "whole": flaws.is_empty(),
            "files": sound.len(),
            "bytes": bytes,
            "instances": Vec::from_iter(branches.iter().map(branch_as_json)),
            "damaged": Vec::from_iter(damaged.iter().map(|file| file.name.to_string())),
            "problems": Vec::from_iter(flaws.iter().map(Flaw::to_string)),
        }))?;
        return Ok(status_of(&flaws));
    }

    out::line(format_args!("files     {} intact, {}", sound.len(), size(bytes)))?;
    for branch in &branches {
        print_branch(branch)?;
    }
    for file in damaged {
        out::line(format_args!("DAMAGED   {}", file.name))?;
    }
    for flaw in flaws.iter().filter(|flaw| !matches!(flaw, Flaw::Damaged(_))) {
        out::line(format_args!("problem   {flaw}"))?;
    }
    let verdict = if flaws.is_empty() {
        "intact"
    } else if flaws.iter().any(|flaw| matches!(flaw, Flaw::Forked { .. } | Flaw::Spliced { .. })) {
        "INCONSISTENT: the files come from two different histories. Move the files of one history elsewhere"
    } else if flaws.iter().any(|flaw| matches!(flaw, Flaw::Damaged(_))) {
        "DAMAGED: some files are corrupt, but another server's archive may have their transactions. If this directory \
         is a copy of an archive, move the damaged files elsewhere and repeat the copy"
    } else {
        "INCOMPLETE: some transactions are missing. Look for them in another server's archive"
    };
    out::line(format_args!("result    {verdict}"))?;
    Ok(status_of(&flaws))
}

fn branch_as_json(branch: &Branch) -> serde_json::Value {
    let ranges: Vec<[u64; 2]> =
        numbers_in(&branch.pieces).ranges().map(|range| [*range.start(), *range.end()]).collect();
    json!({"instance": branch.instance.to_string(), "rolled_back": branch.status != BranchStatus::Newest, "ranges": ranges})
}

fn print_branch(branch: &Branch) -> Result<(), Error> {
    let rolled_back = if branch.status == BranchStatus::Newest { "" } else { ", rolled back" };
    let numbers = numbers_in(&branch.pieces);
    let start = rfc3339(branch.pieces.iter().map(|piece| piece.first.ts).min().unwrap_or_default());
    let end = rfc3339(branch.end());
    out::line(format_args!("instance  {}{rolled_back}: numbers {numbers}; {start} to {end}", branch.instance))?;
    if matches!(branch.status, BranchStatus::Forked(_)) {
        for piece in &branch.pieces {
            out::line(format_args!("FORKED    {}", piece.name))?;
        }
    }
    Ok(())
}

pub(crate) fn export(mut archives: Archives, json: bool) -> Result<Status, Error> {
    let (branches, mut flaws) = survey(&mut archives)?;
    if let Some(fork) = flaws.iter().find(|flaw| matches!(flaw, Flaw::Forked { .. })) {
        return Err(Error::no(format!(
            "{fork}. Conflicting histories cannot be exported together, so export each history's files separately"
        )));
    }
    if branches.len() > 1 {
        out::warning(
            "ordain: warning: an order number can appear more than once, because these files span several histories",
        );
    }
    for branch in &branches {
        if branches.len() > 1 {
            let which = if branch.status == BranchStatus::Newest { "" } else { ", as it was before a rollback," };
            out::note(format_args!("ordain: exporting instance {}{which} next", branch.instance));
        }
        let mut text = Vec::new();
        let mut print = |transaction: &TransactionView<'_>| {
            write_line(transaction, json, &mut text);
            if text.len() > PRINT_AT {
                print_lines(&text)?;
                text.clear();
            }
            Ok(())
        };
        flaws.append(&mut walk::<Error>(&mut archives, branch, &mut print)?);
        print_lines(&text)?;
    }
    for flaw in &flaws {
        out::warning(format_args!("ordain: warning: {flaw}"));
    }
    Ok(status_of(&flaws))
}
