//! What a load takes from the real users of a cluster, said before it begins.
//!
//! **Why.** Its transactions are real, so a participant that they name receives them.
//! **Not here**: drawing the ids ([`ordain_workload::load`]).

use std::fmt;

use ordain_client::tx_host::Options;
use ordain_hist::percentiles::grouped;
use ordain_server::config::Config;
use ordain_types::NodeId;
use ordain_types::duration::exact;
use ordain_workload::load::report::{float, seconds};
use ordain_workload::load::workload::{Shape, Workload};
use serde::Serialize;

use super::args::{Args, Rate};

/// The participant ids that a load draws from.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Ids {
    first: u32,
    last: u32,
}

impl Ids {
    pub(super) const fn of(test_ids: bool, space: u32) -> Self {
        let first = if test_ids { NodeId::FIRST_TEST.get() } else { 1 };
        Self { first, last: first + (space - 1) }
    }

    pub(super) fn of_workload(workload: &Workload, principal: &str, space: u32) -> Self {
        let (first, last) = workload.ids(principal, space);
        Self { first: first.get(), last: last.get() }
    }
}

impl fmt::Display for Ids {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.first, self.last)
    }
}

/// One line for each harm that this load may do. The servers' limits are known only from a configuration.
pub(super) fn notes(
    args: &Args,
    workload: Option<&Workload>,
    shape: Shape,
    ids: Ids,
    config: Option<&Config>,
) -> Vec<String> {
    let mut notes = Vec::new();
    if matches!(workload, Some(Workload::Service(_))) {
        notes.push("your service will really apply the calls of this load test, even calls that time out".to_owned());
    } else if !NodeId::new(ids.first).is_test() {
        notes.push(format!(
            "load.test_ids is false, so this load test sends to participants {ids}. A real participant with one of \
             those ids will get the test's transactions"
        ));
    }
    let per_step = seconds(args.warmup) + seconds(args.duration);
    // The highest rate, and the most requests.
    let (rate, requests) = match (&args.rate, args.max_rate) {
        (Rate::PerSecond(rate), _) => (*rate, rate * per_step),
        (Rate::List(rates), _) => (rates.iter().copied().fold(0.0, f64::max), rates.iter().sum::<f64>() * per_step),
        (Rate::Max, Some(ceiling)) => (ceiling, ceiling * seconds(args.duration)),
        (Rate::Max, None) => {
            notes.push(
                "--rate max overloads the cluster. Other clients will see higher latency, and the test will quickly \
                 push those clients' transactions out of the servers' memory. To limit the search, give --max-rate"
                    .to_owned(),
            );
            notes.extend(config.and_then(|config| table(shape, f64::INFINITY, config)));
            return notes;
        }
    };
    let Some(config) = config else { return notes };
    notes.extend(table(shape, requests, config));
    let ledger = &config.settings().ledger;
    let records = float(ledger.retain_entries as u64).min(float(ledger.retain_parts as u64) / parts(shape));
    let timeout = Options::default().timeout;
    // An archive answers the retries that memory cannot.
    let has_archive = config.settings().archive.size > 0;
    // Without one, the load does harm if it fills the retention, and replaces a record before a client gives up.
    if !has_archive && requests > records && records / rate < seconds(timeout) {
        notes.push(format!(
            "clients' retries may be refused during this load test. At this rate, the servers remember a transaction \
             for only {:.1} s, but clients retry for {}. To avoid the refusals, lower --rate, raise \
             ledger.retain_entries and ledger.retain_parts, or enable the archive (archive.size)",
            records / rate,
            exact(timeout)
        ));
    }
    notes
}

/// Participants of the average transaction.
fn parts(shape: Shape) -> f64 {
    let (least, most) = shape.participants;
    float((least + most) as u64) / 2.0
}

/// A warning if so many requests may fill more than a tenth of the table of participants.
fn table(shape: Shape, requests: f64, config: &Config) -> Option<String> {
    let ids = f64::from(shape.participant_space).min(requests * parts(shape));
    let capacity = config.settings().ledger.participants;
    (10.0 * ids > float(capacity as u64)).then(|| {
        format!(
            "this load test creates up to {} participant ids, which stay in the servers' participant table afterwards. \
             The table's capacity is {} ids (ledger.participants). If the table fills up, the servers refuse \
             transactions for new participants. Lower --participant-space to use fewer ids",
            grouped(ids.round()),
            grouped(capacity)
        )
    })
}
