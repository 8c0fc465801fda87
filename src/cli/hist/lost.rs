//! How `show` and `diff` tell of lost requests.

use ordain_hist::losses::Losses;
use serde::Serialize;

/// Losses in JSON.
#[derive(Serialize)]
pub(super) struct Counts {
    refused: u64,
    unanswered: u64,
    /// False if more may have been lost.
    losses_counted: bool,
}

impl From<Losses> for Counts {
    fn from(losses: Losses) -> Self {
        Self { refused: losses.refused, unanswered: losses.unanswered, losses_counted: losses.is_complete }
    }
}

/// A count of `losses` in a table. Where nobody has counted, zero would be a claim.
pub(super) fn cell(count: u64, losses: Losses) -> String {
    match (losses.is_complete, count) {
        (true, _) => count.to_string(),
        (false, 0) => "?".to_owned(),
        (false, _) => format!("{count}+"),
    }
}

/// The line that says which logs have not counted their losses, if any.
pub(super) fn uncounted_note(mut files: Vec<String>) -> Option<String> {
    files.dedup();
    let which = match files.as_slice() {
        [] => return None,
        [only] => only.clone(),
        [first, others @ ..] => format!("{first} and {} more", others.len()),
    };
    Some(format!("{which}: requests without an answer are not counted; only `ordain load` counts them, since 0.1.4"))
}
