//! `budget`: compares the instructions that an entry costs with the budgets at the heads of the source files.
//!
//! **The entry.** Three servers and the client together, requests packed, 2 participants, history 1, full ledgers.
//! **Why tags and copying have no budget.** Their libraries choose their code by the processor.
//! **Limits**: the budgets hold for [`COMPILER`] on x86-64 with AVX2 and BMI2. Elsewhere the counts are only printed.
//! **Not here**: the driver, and which file belongs to which part (`stages`).

use ordain::protocol::ledger::Ledger;
use serde_json::{Map, json};

use super::{callgrind, stages};
use crate::support::{Args, Failure, Found, output_of};

const COMPILER: &str = "rustc 1.95.";
const ENTRIES: usize = 30_000;
/// A count may exceed its budget by this factor: an unrelated change moves what the compiler inlines.
const TOLERANCE: f64 = 1.03;
const MARK: &str = "//! **Budget**: ";
/// The sum of all parts but [`BY_PROCESSOR`] and the driver.
const ALL: &str = "all";
const BY_PROCESSOR: [&str; 2] = ["seal_and_open", callgrind::COPYING];

/// Each part, and the file that states its budget.
const STATED: [(&str, &str); 9] = [
    ("client", "src/client/machine/mod.rs"),
    ("parse_request", "src/server/ingress.rs"),
    ("stamp_and_frame", "src/wire/builder.rs"),
    ("accept_frame", "src/protocol/stream.rs"),
    ("header_make_and_take", "src/wire/header.rs"),
    ("merge_and_ledger", "src/protocol/merge.rs"),
    ("answer_encode", "src/wire/answer.rs"),
    ("rings_and_bytes", "src/wire/bytes.rs"),
    (ALL, "src/server/mod.rs"),
];

fn stated_in(file: &str) -> Result<f64, Failure> {
    let path = format!("{}/../{file}", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(&path).map_err(|error| format!("{path}: {error}"))?;
    let number =
        text.lines().find_map(|line| line.strip_prefix(MARK)?.split(' ').next()?.replace(',', "").parse().ok());
    number.ok_or_else(|| format!("{file} states no budget: add the line `{MARK}N instructions an entry`").into())
}

pub(crate) fn run(_: &Args) -> Result<Found, Failure> {
    if cfg!(debug_assertions) {
        return Err("the budgets are those of a release build: add --release".into());
    }
    let counted = stages::counted_in(&std::env::current_exe()?, ENTRIES)?;
    let counted = counted.ok_or("valgrind is not installed: apt-get install valgrind")?;
    let parts = counted["by_part"].as_object().ok_or("callgrind counted nothing")?;
    let (mut budgets, mut faults) = (Map::new(), Vec::new());
    for (part, file) in STATED {
        let belongs = |name: &str| name == part || (part == ALL && name != "driver" && !BY_PROCESSOR.contains(&name));
        let costs = parts.iter().filter(|(name, _)| belongs(name)).filter_map(|(_, cost)| cost.as_f64());
        let (found, budget) = (costs.sum::<f64>().round(), stated_in(file)?);
        if found > budget * TOLERANCE {
            faults.push(format!("{part} costs {found} instructions an entry, over {budget}: make it cheaper, or raise the budget in {file}"));
        } else if found < 1.0 {
            faults.push(format!(
                "nothing was counted for {part}: build with line tables, and check its files in `stages`"
            ));
        }
        budgets.insert(part.to_owned(), json!({"found": found, "budget": budget}));
    }
    let is_judged = Ledger::has_vector_step() && output_of("rustc", &["--version"]).starts_with(COMPILER);
    if is_judged && !faults.is_empty() {
        return Err(faults.join("\n").into());
    }
    let figures = [
        ("judged", json!(is_judged)),
        ("budgets", budgets.into()),
        ("instructions_an_entry", counted),
        // This program has no real clock to measure them by.
        ("neighbours_cores", json!(null)),
        ("stolen_cores", json!(null)),
    ];
    Ok(stages::found(figures.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()))
}
