//! Finds what several files of one server's log have in common, so that it counts once.
//!
//! **Why by name and content.** Two servers, or the same server of two clusters, may begin an interval at the same
//! moment, and idle ones write equal rows.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use ordain_types::Timestamp;

use crate::item::Item;
use crate::series::{Log, Point};

/// Whether two files belong to the log of one server.
pub(super) fn are_of_one_log(one: &Path, other: &Path) -> bool {
    fn server(path: &Path) -> Option<&str> {
        path.file_name()?.to_str()?.strip_prefix("server-")?.split(['.', '-', '_']).next()
    }
    one.parent() == other.parent() && server(one).is_some() && server(one) == server(other)
}

/// The rows and activities of a file that another file has too.
#[derive(Clone, Debug, Default)]
pub(crate) struct Repeats {
    /// Their beginnings, by tag.
    rows: BTreeMap<Option<String>, BTreeSet<Timestamp>>,
    activities: BTreeSet<(u8, Timestamp)>,
}

impl Repeats {
    /// Adds what `log` shares with `other`.
    pub(super) fn add(&mut self, log: &Log, other: &Log) {
        let content = |point: &Point| (point.at, point.length, point.count, point.values);
        for series in &log.series {
            let same_tag = other.series.iter().filter(|theirs| theirs.tag == series.tag);
            let known: BTreeSet<_> = same_tag.flat_map(|theirs| &theirs.points).map(content).collect();
            for point in series.points.iter().filter(|point| known.contains(&content(point))) {
                self.rows.entry(series.tag.clone()).or_default().insert(point.at);
            }
        }
        let known: BTreeMap<_, _> = other.activities.iter().map(|it| ((it.server, it.at), it)).collect();
        let shared = log.activities.iter().filter(|it| known.get(&(it.server, it.at)) == Some(it));
        self.activities.extend(shared.map(|it| (it.server, it.at)));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.activities.is_empty()
    }

    pub(crate) fn has(&self, item: &Item) -> bool {
        match item {
            Item::Row(row) => self.rows.get(&row.tag).is_some_and(|starts| starts.contains(&row.at)),
            Item::Activity(activity) => self.activities.contains(&(activity.server, activity.at)),
            // Every server reports an event anyway, and `events::once` keeps one report.
            Item::Event(..) => false,
        }
    }
}
