//! The servers' archives, in words.
//!
//! **Not here**: what is worth a warning ([`ordain_stats::archive`]).

use ordain_stats::archive::Archive;
use ordain_stats::backlogs::size;
use ordain_types::majority_of;
use ordain_wire::archive::Health;

use super::condition::is_live;
use super::journal::named;
use super::report::Report;
use super::units::long;

fn archives(servers: &[Report]) -> impl Iterator<Item = (u64, Archive)> + Clone {
    servers.iter().filter(|server| is_live(server)).filter_map(|server| server.id.zip(server.archive))
}

/// One warning for all archives that have stopped, or for all others.
fn warning_of(servers: &[Report], is_trouble: bool) -> Option<String> {
    let all = archives(servers).filter(|(_, it)| it.is_trouble() == is_trouble && it.warning().is_some());
    let (_, first) = all.clone().next()?;
    let ids = named(all.filter(|(_, it)| it.health == first.health).map(|(id, _)| id));
    Some(format!("the archive of {ids} {}", first.warning()?))
}

pub(super) fn warning(servers: &[Report]) -> Option<String> {
    let off = || archives(servers).filter(|(_, it)| it.health == Health::Off).map(|(id, _)| id);
    let is_half_done = off().count() >= majority_of(servers.len()) && off().count() < archives(servers).count();
    warning_of(servers, true).or_else(|| warning_of(servers, false)).or_else(|| {
        is_half_done.then(|| {
            format!("archives keep nothing for cursors until a majority has one: set archive.size at {}", named(off()))
        })
    })
}

/// The cluster's overview: a line for the archive that reaches back furthest, unless all are off.
pub(super) fn lines(servers: &[Report]) -> String {
    let on = archives(servers).filter(|(_, it)| it.health != Health::Off);
    let furthest = on.min_by_key(|(_, it)| (!it.health.is_readable(), it.oldest.unwrap_or(u64::MAX)));
    furthest.map(|(id, it)| format!("archive {id}: {}\n", words(&it))).unwrap_or_default()
}

pub(super) fn words(it: &Archive) -> String {
    let Some(oldest) = it.oldest.filter(|_| it.health.is_readable()) else {
        return it.state.to_owned() + if it.health == Health::Working { ", and empty" } else { "" };
    };
    let (used, limit, reach) = (size(it.bytes), size(it.limit_bytes), long(it.reach_s * 1e3));
    let mut text = format!("{}; from number {oldest}, {reach} ago; {used} of {limit}", it.state);
    text.extend((it.needed_bytes > 0).then(|| format!(", {} for cursors", size(it.needed_bytes))));
    text.extend((it.missing > 0).then(|| format!("; lacks {} transactions", it.missing)));
    text.extend(
        (it.damaged > 0).then(|| format!("; found {} damaged files since its start: check the disk", it.damaged)),
    );
    text
}
