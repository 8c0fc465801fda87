//! `ordain journal export`: prints the transactions and registrations that journals or backups hold.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::PathBuf;

use ordain_archive::offline::Depth;
use ordain_protocol::ledger::Ledger;
use ordain_recovery::archives::Archives;
use ordain_recovery::backup::inspect::inherited_from;
use ordain_recovery::restore::read::{Gathered, journals_and_backups};
use ordain_recovery::rules::inherited::InheritedArchives;
use ordain_types::OrderNo;
use ordain_wire::records::Lookup;
use ordain_wire::transaction::TransactionView;

use crate::backup::inspect;
use crate::error::{Error, Status};
use crate::out::transaction::{print_lines, write_line};
use crate::participant::Form;
use crate::{out, participant};

pub(super) const HELP: &str = "Examples:
  ordain journal export d/state-1 --json > order.jsonl
  ordain journal export d/archive-1 --json > order.jsonl
  ordain journal export d/state-1 d/state-2 monday.backup > /dev/null      # shows which source is the newest

If the sources are journals or backups, the command exports only the newest source, which may hold only recent \
transactions. If the sources are archives, it prints every transaction, including those that a restore discarded. \
docs/reference/commands.md describes the output.

Exit status: 0 success; 1 a problem with the data; 2 usage error or unreadable file; 77 permission denied. Status 1 \
means that a source is damaged, order numbers are missing, the files come from two different histories, or no source \
contains a saved state.";

pub(super) fn run(paths: &[PathBuf], json: bool) -> Result<Status, Error> {
    let (archives, others) = Archives::among(paths, Depth::EveryByte, out::NOTICES)?;
    if others.is_empty() {
        return inspect::export(archives, json);
    }
    if !archives.is_empty() {
        return Err(Error::usage(
            "archives cannot be exported together with journals or backups; export them separately",
        ));
    }
    let Gathered { sources, directories, enclosed } = journals_and_backups(paths, None, None, out::NOTICES)?;
    let recovered = sources.recovered;
    let ledger = recovered.ledger();
    let retained_from = ledger.retained_from();
    let backlogs: Vec<_> = ledger.backlogs().collect();
    let mut archived = inherited_from(enclosed, &recovered, out::NOTICES)?;
    let older = print_past_retention(ledger, &mut archived, json)?;
    if retained_from.get() > 1 {
        let exception = match older {
            0 => String::new(),
            1 => ", except for 1 that a registered participant has not acknowledged".to_owned(),
            kept => format!(", except for {kept} that a registered participant has not acknowledged"),
        };
        out::note(format_args!(
            "ordain: the export is complete only from order number {retained_from}. Older transactions have expired \
             and are left out{exception}"
        ));
    }
    if let count @ 1.. = recovered.undecided() {
        let (what, them) = if count == 1 { ("transaction that was", "it") } else { ("transactions that were", "them") };
        out::note(format_args!(
            "ordain: the export omits {count} {what} still in progress. These files do not show whether the cluster \
             went on to order {them}"
        ));
    }
    read_all(ledger, Lookup::Order(retained_from), |transaction, text| write_line(transaction, json, text))?;
    if !backlogs.is_empty() {
        participant::list(&backlogs, if json { Form::Json } else { Form::Cursors })?;
    }
    Ok(if directories.is_whole { Status::Done } else { Status::No })
}

/// Prints the unacknowledged transactions that only backlogs, or the archive files within a backup, still hold. Returns
/// their count.
fn print_past_retention(ledger: &Ledger, archived: &mut InheritedArchives, json: bool) -> Result<usize, Error> {
    let mut in_backlogs = lines_in_backlogs(ledger, json)?;
    let mut count = 0;
    let mut print = |line: &[u8]| {
        count += 1;
        print_lines(line)
    };
    // The files may be larger than the memory, so their lines are merged in as they are read.
    let mut merge = |transaction: &TransactionView<'_>| -> Result<(), Error> {
        write_line_once(&mut in_backlogs, transaction, json);
        while let Some(entry) = in_backlogs.first_entry().filter(|entry| *entry.key() <= transaction.order) {
            print(&entry.remove())?;
        }
        Ok(())
    };
    let mut merged = Ok(());
    archived.follow(1, &mut |transaction| {
        if transaction.order >= ledger.retained_from() {
            return ControlFlow::Break(());
        }
        if is_unacknowledged(ledger, transaction) {
            merged = merge(transaction);
        }
        if merged.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    merged?;
    for line in in_backlogs.values() {
        print(line)?;
    }
    Ok(count)
}

fn is_unacknowledged(ledger: &Ledger, transaction: &TransactionView<'_>) -> bool {
    ledger.is_needed(None, transaction.order.get())
        || transaction.parts().any(|(id, seq)| ledger.is_needed(Some(id), seq.get()))
}

/// Several backlogs, and an archive file too, may hold the same transaction.
fn write_line_once(lines: &mut BTreeMap<OrderNo, Vec<u8>>, transaction: &TransactionView<'_>, json: bool) {
    if !lines.contains_key(&transaction.order) {
        write_line(transaction, json, lines.entry(transaction.order).or_default());
    }
}

/// The lines of the transactions that are past retention, and that backlogs still hold.
fn lines_in_backlogs(ledger: &Ledger, json: bool) -> Result<BTreeMap<OrderNo, Vec<u8>>, Error> {
    let retained_from = ledger.retained_from();
    let mut lines = BTreeMap::new();
    for backlog in ledger.backlogs() {
        let next = backlog.acked.next();
        let first_unacked = match backlog.cursor.participant() {
            Some(id) => Lookup::Participant(id, next),
            // A cursor of the whole order counts in order numbers.
            None => Lookup::Order(OrderNo::new(next.get())),
        };
        read_all(ledger, first_unacked, |transaction, _| {
            if transaction.order < retained_from {
                write_line_once(&mut lines, transaction, json);
            }
        })?;
    }
    Ok(lines)
}

/// Passes each transaction from `lookup` on to `each`, and prints what that writes.
fn read_all(
    ledger: &Ledger,
    mut lookup: Lookup,
    mut each: impl FnMut(&TransactionView<'_>, &mut Vec<u8>),
) -> Result<(), Error> {
    loop {
        let mut text = Vec::new();
        let page = ledger.read(lookup, usize::MAX, |bytes| {
            let Ok(Some((transaction, _))) = TransactionView::split(bytes) else { return false };
            each(&transaction, &mut text);
            true
        });
        print_lines(&text)?;
        if !page.more {
            return Ok(());
        }
        if page.next <= page.from {
            return Err(Error::no(format!(
                "the export stopped because transaction {} is invalid; export from another journal or backup",
                page.next
            )));
        }
        lookup = lookup.at(page.next);
    }
}
