//! `summary`: the figures of the README, from one run: the latency at 1,000 a second, and the highest rate.
//!
//! **How.** Every round has every case, each on a fresh cluster of three, and begins with the next one.
//! **Limits**: the three journals share one disk.

use ordain::types::Span;
use serde_json::{Map, json};

use super::journal::{file_system, scratch, start, still_writes};
use crate::support::floor::Floor;
use crate::support::load::{self, PLAIN, Shape};
use crate::support::metrics::spreads;
use crate::support::{Args, Failure, Found};

const RATE: f64 = 1_000.0;
/// Name, bytes of data, whether the journal is on, and whether datagrams are encrypted.
const CASES: [(&str, usize, bool, bool); 6] = [
    ("bare", 0, false, false),
    ("encrypted", 0, false, true),
    ("data", 256, false, false),
    ("data_encrypted", 256, false, true),
    ("journal", 0, true, false),
    ("data_and_journal", 256, true, false),
];

pub(crate) fn run(args: &Args) -> Result<Found, Failure> {
    let (duration, disk) = (Span::millis(if args.quick { 800 } else { 2_000 }), args.disk()?);
    let mut floor = Floor::commit(3)?;
    let (mut runs, mut floors, mut engine) = (CASES.map(|_| Vec::new()), Vec::new(), String::new());
    for round in 0..usize::try_from(args.rounds(1, 7))? {
        floors.push(floor.open(RATE, Span::millis(500))?);
        for at in (0..CASES.len()).cycle().skip(round).take(CASES.len()) {
            let ((_, data_bytes, has_journal, is_encrypted), dir) = (CASES[at], scratch(&disk)?);
            let encryption = is_encrypted.then_some(("encryption", "required"));
            let (cluster, shape) =
                (start(dir.path(), has_journal, encryption.as_slice())?, Shape { data_bytes, ..PLAIN });
            let mut metrics = load::open(&cluster, Shape { sessions: 12, ..shape }, RATE, duration)?;
            metrics.retain(|name, _| ["latency_p50_us", "latency_p99_us"].contains(name));
            metrics.insert("peak_per_s", load::closed(&cluster, shape, duration)?["ordered_per_s"]);
            still_writes(&cluster)?;
            runs[at].push(metrics);
            engine = cluster.engine();
        }
    }
    let runs = CASES.iter().zip(&runs).map(|((name, ..), runs)| (*name, spreads(runs))).collect();
    let metrics = Map::from_iter([("disk".to_owned(), file_system(&disk)), ("runs".to_owned(), runs)]);
    Ok(Found { engine, waiting: "park", floor: json!({"commit": spreads(&floors)}), metrics })
}
