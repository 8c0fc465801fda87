//! `ordain journal export`: prints the transactions and registrations that journals or backups hold.

use std::collections::BTreeMap;
use std::path::PathBuf;

use ordain_archive::offline::Depth;
use ordain_protocol::ledger::Ledger;
use ordain_recovery::archives::Archives;
use ordain_recovery::restore::read::journals_and_backups;
use ordain_types::OrderNo;
use ordain_wire::records::Lookup;
use ordain_wire::transaction::TransactionView;

use crate::backup::inspect;
use crate::error::{Error, Status};
use crate::out::transaction::write_line;
use crate::participant::Form;
use crate::{out, participant};

pub(super) const HELP: &str = "Examples:
  ordain journal export d/state-1 --json > order.jsonl
  ordain journal export d/archive-1 --json > order.jsonl
  ordain journal export d/state-1 d/state-2 monday.backup > /dev/null      which is the newest?

Of the newest source, it prints the transactions as `ordain query stream` does: first those that only backlogs still hold, \
then all retained ones. The registrations follow, as from `ordain participant list --votes`. What each source holds, \
and what could not be read, goes to stderr. Of a damaged journal, it reads the newest whole checkpoint and what \
follows that, up to the next damage. Of archives, it prints every transaction of each instance once, also those that a restore has cut off, and warns of numbers that none has.

Exit status: 0 done; 1 a source is damaged, numbers are missing, the files are of two histories, or none has a state; 2 usage, or unreadable; 77 permission.";

pub(super) fn run(paths: &[PathBuf], json: bool) -> Result<Status, Error> {
    let (archives, others) = Archives::among(paths, Depth::EveryByte, out::NOTICES)?;
    if others.is_empty() {
        return inspect::export(archives, json);
    }
    if !archives.is_empty() {
        return Err(Error::usage("export archives apart from journals and backups"));
    }
    let (sources, directories) = journals_and_backups(paths, None, None, out::NOTICES)?;
    let recovered = sources.recovered;
    let ledger = recovered.ledger();
    let retained_from = ledger.retained_from();
    let backlogs: Vec<_> = ledger.backlogs().collect();
    let older = lines_past_retention(ledger, json)?;
    if retained_from.get() > 1 {
        let kept = older.len();
        out::note(format_args!(
            "ordain: order numbers below {retained_from} are past retention, except {kept} in backlogs"
        ));
    }
    if let count @ 1.. = recovered.undecided() {
        out::note(format_args!("ordain: {count} later transactions are left out, since no source shows their numbers"));
    }
    for line in older.values() {
        out::text(String::from_utf8_lossy(line))?;
    }
    read_all(ledger, Lookup::Order(retained_from), |transaction, text| write_line(transaction, json, text))?;
    if !backlogs.is_empty() {
        participant::list(&backlogs, if json { Form::Json } else { Form::Cursors })?;
    }
    Ok(if directories.is_whole { Status::Done } else { Status::No })
}

/// The lines of the transactions that only backlogs still hold.
fn lines_past_retention(ledger: &Ledger, json: bool) -> Result<BTreeMap<OrderNo, Vec<u8>>, Error> {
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
            // Several backlogs may hold the same transaction.
            if transaction.order < retained_from && !lines.contains_key(&transaction.order) {
                write_line(transaction, json, lines.entry(transaction.order).or_default());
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
        out::text(String::from_utf8_lossy(&text))?;
        if !page.more {
            return Ok(());
        }
        if page.next <= page.from {
            return Err(Error::no(format!("transaction {} of a backlog is invalid; use another source", page.next)));
        }
        lookup = lookup.at(page.next);
    }
}
