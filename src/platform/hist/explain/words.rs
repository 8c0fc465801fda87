//! Numbers and lists, as an explanation words them.

use ordain_types::duration::readable;

use crate::percentiles::grouped;

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the cast saturates")]
fn whole(value: f64) -> u64 {
    value.round() as u64
}

/// A time that is given in microseconds.
#[must_use]
pub fn time(us: f64) -> String {
    if us > 0.0 { readable(whole(us * 1e3)) } else { "0".to_owned() }
}

/// A rate or a count, with a decimal only if it is small.
#[must_use]
pub fn number(value: f64) -> String {
    if value > 0.0 && value < 9.95 { format!("{value:.1}") } else { grouped(whole(value)) }
}

/// A share of 1, in percent.
#[must_use]
pub fn percent(share: f64) -> String {
    format!("{} %", number(100.0 * share.min(1.0)))
}

/// Such as `a, b and c`.
pub(super) fn list(items: impl IntoIterator<Item = impl ToString>) -> String {
    let mut items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    let last = items.pop().unwrap_or_default();
    if items.is_empty() { last } else { format!("{} and {last}", items.join(", ")) }
}

/// Such as `server 2`, or `servers 1 and 3`.
#[must_use]
pub fn servers(ids: &[u8]) -> String {
    format!("server{} {}", if ids.len() == 1 { "" } else { "s" }, list(ids))
}
