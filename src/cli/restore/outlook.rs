//! Says what a restore keeps, drops and loses, before anything changes.

use ordain_protocol::ledger::Ledger;
use ordain_server::config::Config;

use super::site::Beyond;
use super::sources::Sources;
use crate::error::{Error, Status, unchanged};
use crate::out;

/// The records that the limits of this configuration have no room for, and the fix.
pub(super) fn dropped(ledger: &Ledger, config: &Config) -> Option<String> {
    let (from, first) = (ledger.retained_from(), ledger.retained_under(&config.ledger_limits(), config.data_limits()));
    (first > from).then(|| {
        format!(
            "the records from number {from} to {}, but for those in backlogs: to keep them, give ledger.profile, \
             retain_entries, retain_parts and retain_data the parent's values before the servers start",
            first.get() - 1
        )
    })
}

pub(super) fn table(Sources { remains, newest, .. }: &Sources, config: &Config, is_lossless: bool) -> String {
    let (ledger, last) = (remains.ledger(), remains.ledger().last_order());
    let (more, loss) = match (is_lossless, remains.undecided()) {
        (true, 0) => (String::new(), "nothing".to_owned()),
        (true, count) => (format!(", and up to {count} more that were in flight"), "nothing".to_owned()),
        (false, count) => {
            let mut loss = format!("all that the parent ordered after number {last}");
            loss.extend((count > 0).then(|| format!("; the sources hold {count} transactions without a number")));
            loss.extend(
                remains.has_majority().then_some(". If no journal here is an old copy, --lossless loses nothing"),
            );
            (String::new(), loss)
        }
    };
    let first = ledger.retained_under(&config.ledger_limits(), config.data_limits());
    let (records, registered) = (last.next().get() - first.get(), ledger.registered());
    let rows = [
        ("parent", Some(remains.instance().to_string())),
        ("cut", Some(format!("number {last}, from {}{more}", newest.display()))),
        (
            "kept",
            Some(format!("all sequences and revocations; records: {records}; registered participants: {registered}")),
        ),
        ("dropped", dropped(ledger, config)),
        ("lost", Some(loss)),
        ("servers", Some(format!("{} before, {} after", remains.servers(), config.servers().len()))),
    ];
    rows.into_iter().filter_map(|(name, value)| Some(format!("{name:<9}{}", value?))).collect::<Vec<_>>().join("\n")
}

/// A restore that promises to lose nothing fails if this host holds more than it, and any other warns.
pub(super) fn judge(beyond: &Beyond, is_lossless: bool) -> Result<(), Error> {
    let Some((dir, is_parents)) = &beyond.journal else { return Ok(()) };
    let newer = format!("the journal in {} goes beyond the cut", dir.display());
    match (is_lossless, is_parents) {
        (true, true) => Err(unchanged(
            Status::No,
            format!("{newer}, so the parent has run since. Restore again, from the current journals"),
        )),
        (true, false) => Err(unchanged(
            Status::No,
            format!(
                "{newer}: another restore of the parent has ordered. Restore from that one's journals, or without --lossless"
            ),
        )),
        (false, _) => {
            let other = if *is_parents { "with it as a source" } else { "from it alone" };
            out::warning(format_args!("ordain: warning: {newer}; a restore {other} may lose less"));
            Ok(())
        }
    }
}
