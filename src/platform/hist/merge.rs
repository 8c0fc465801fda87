//! Merges several logs into one. Rows with the same second and the same tag become one row.
//!
//! For several generators or servers that ran at once; logs of different times simply follow each other.
//!
//! **Why by the middle of a row.** Logs begin at different fractions of a second, and a histogram cannot be divided: a
//! row belongs to the second that its middle lies in.
//! **Longer rows**, which other programs write, count in the second in which they begin, and keep their length.
//! **Limits.** Rows are merged as they are read. If a log's rows jump back in time, a second may get several rows.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::PathBuf;

use ordain_types::{Span, Timestamp};

use super::about::Remark;
use super::events;
use super::losses::Losses;
use super::read::{Item, ReadError, Reader, Row};
use super::series::{Indices, Log};
use super::total::Total;
use super::write::Writer;

/// Length of a row.
const ROW: Span = Span::secs(1);

/// Why logs were not merged.
#[derive(Debug, thiserror::Error)]
pub enum MergeError {
    /// One of them cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The result cannot be written.
    #[error(transparent)]
    Write(#[from] io::Error),
}

/// The result of a merge.
#[derive(Clone, Debug, Default)]
pub struct Merged {
    /// Latencies in the new log.
    pub count: u64,
    /// Logs whose last row was cut short.
    pub cut: Vec<PathBuf>,
    /// Lost requests in the new log.
    pub losses: Losses,
}

/// A row that is not complete yet.
struct PendingRow {
    total: Total,
    length: Span,
    /// By the index of the source.
    losses: BTreeMap<usize, Losses>,
}

/// By second and tag.
type PendingRows = BTreeMap<(u64, Option<String>), PendingRow>;

struct Source {
    reader: Reader,
    next: Option<Item>,
    /// By tag: the second of its latest row, and how many requests still waited then.
    waiting: BTreeMap<Option<String>, (u64, u64)>,
}

impl Source {
    fn new(mut reader: Reader) -> Result<Self, ReadError> {
        let next = reader.next_item()?;
        Ok(Self { reader, next, waiting: BTreeMap::new() })
    }

    fn at(&self) -> Option<Timestamp> {
        self.next.as_ref().map(|item| match item {
            Item::Row(row) => row.at,
            Item::Event(at, _) => *at,
            Item::Activity(activity) => activity.at,
        })
    }
}

/// Merges logs into an empty file.
///
/// # Errors
/// [`MergeError`].
///
/// # Panics
/// Never: the sums take any value.
pub fn merge(paths: &[PathBuf], out: File) -> Result<Merged, MergeError> {
    let readers = paths.iter().map(|path| Reader::open(path)).collect::<Result<_, _>>()?;
    merge_from(readers, out)
}

/// Merges what `readers` return into an empty file.
pub fn merge_from(readers: Vec<Reader>, out: File) -> Result<Merged, MergeError> {
    let mut merger = Merger::new(readers)?;
    let base = merger.base;
    let mut writer = Writer::begin(out, base)?;
    note_assumed_units(&merger.sources, &mut writer)?;
    let merged = merger.run(|item| -> Result<(), MergeError> {
        match item {
            Item::Row(Row { tag, start, length, histogram, losses, .. }) => {
                writer.row_with_losses(tag.as_deref(), start, length, &histogram, losses)?;
            }
            Item::Event(at, text) => writer.event(at.since(base), &text)?,
            Item::Activity(activity) => writer.activity(activity.at.since(base), &activity)?,
        }
        Ok(())
    })?;
    // A log has its remarks at its end, so they are known only now.
    for about in merger.sources.iter().map(|source| source.reader.about()) {
        for load in &about.loads {
            writer.describe(load)?;
        }
        for remark in &about.remarks {
            writer.remark(remark)?;
        }
    }
    Ok(merged)
}

/// Keeps an assumed unit from becoming a fact, which the header of the merged log would make it.
fn note_assumed_units(sources: &[Source], writer: &mut Writer) -> io::Result<()> {
    let readers = sources.iter().filter(|source| source.next.is_some()).map(|source| &source.reader);
    let (assumed, known): (Vec<&Reader>, Vec<&Reader>) = readers.partition(|reader| reader.is_unit_assumed());
    if known.is_empty() && !assumed.is_empty() {
        return writer.disclaim_unit();
    }
    // Once they are mixed with true nanoseconds, these values cannot be converted any more.
    for reader in assumed {
        let path = reader.path().display();
        let text = format!("the merge assumed nanoseconds for {path}; if that was wrong, merge again with --unit");
        writer.remark(&Remark::Caveat(text))?;
    }
    Ok(())
}

/// Merges what `readers` return, in memory.
pub(super) fn merged_log(readers: Vec<Reader>) -> Result<Log, ReadError> {
    let mut log = Log::default();
    let mut indices = Indices::new();
    Merger::new(readers)?.run(|item| -> Result<(), ReadError> {
        log.add_item(item, &mut indices);
        Ok(())
    })?;
    for series in &mut log.series {
        series.points.sort_by_key(|point| point.at);
    }
    Ok(log)
}

struct Merger {
    sources: Vec<Source>,
    /// The time that the merged rows count from.
    base: Timestamp,
    pending: PendingRows,
    merged: Merged,
}

impl Merger {
    fn new(readers: Vec<Reader>) -> Result<Self, ReadError> {
        let sources = readers.into_iter().map(Source::new).collect::<Result<Vec<_>, _>>()?;
        let earliest_rows = sources.iter().filter_map(|source| source.reader.earliest());
        let base = sources.iter().filter_map(Source::at).chain(earliest_rows).min().unwrap_or_default();
        Ok(Self { sources, base, pending: PendingRows::new(), merged: Merged::default() })
    }

    /// Gives each merged row and each event to `put`.
    fn run<E: From<ReadError>>(&mut self, mut put: impl FnMut(Item) -> Result<(), E>) -> Result<Merged, E> {
        while let Some(index) = self.next_source() {
            match self.sources[index].next.take() {
                Some(Item::Row(row)) => {
                    // Every row still to come begins with this one or later.
                    let first_second = row.at.since(self.base).get() / ROW.get();
                    while let Some(complete) = self.take_row_before(first_second) {
                        put(Item::Row(complete))?;
                    }
                    self.add(index, row);
                }
                Some(Item::Event(at, text)) => {
                    let text = events::with_server_of(self.sources[index].reader.path(), text);
                    put(Item::Event(at, text))?;
                }
                Some(activity @ Item::Activity(_)) => put(activity)?,
                None => {}
            }
            let source = &mut self.sources[index];
            source.next = source.reader.next_item()?;
            if source.next.is_none() {
                self.end(index);
            }
        }
        while let Some(row) = self.take_row_before(u64::MAX) {
            put(Item::Row(row))?;
        }
        let cut = self.sources.iter().filter(|source| source.reader.is_cut());
        self.merged.cut = cut.map(|source| source.reader.path().to_owned()).collect();
        Ok(self.merged.clone())
    }

    /// The index of the source with the earliest row. Events go first, because a writer logs them before the row in
    /// which they lie, and that row must not come too late for its second.
    fn next_source(&self) -> Option<usize> {
        let has_event = |source: &Source| matches!(source.next, Some(Item::Event(..)));
        if let Some(index) = self.sources.iter().position(has_event) {
            return Some(index);
        }
        let times = self.sources.iter().enumerate().filter_map(|(index, source)| Some((source.at()?, index)));
        let (_, earliest) = times.min()?;
        Some(earliest)
    }

    fn pending_row(&mut self, second: u64, tag: Option<String>) -> &mut PendingRow {
        let empty = || PendingRow { total: Total::default(), length: ROW, losses: BTreeMap::new() };
        self.pending.entry((second, tag)).or_insert_with(empty)
    }

    /// Adds a row of source `index` to the second in which its middle lies.
    fn add(&mut self, index: usize, row: Row) {
        let start = row.at.since(self.base);
        let middle = start.get().saturating_add(row.length.min(ROW).get() / 2);
        let second = middle / ROW.get();
        self.sources[index].waiting.insert(row.tag.clone(), (second, row.losses.waiting));
        let sum = self.pending_row(second, row.tag);
        sum.total.add(&row.histogram);
        // A row that is only a little longer than a second is one of a writer whose timer was late.
        if row.length.get() >= ROW.get() * 3 / 2 {
            sum.length = sum.length.max(row.length);
        }
        let losses = sum.losses.entry(index).or_default();
        *losses = losses.then(row.losses);
    }

    /// Counts what still waits at the end of a source as unanswered. The rows of other sources would hide it.
    fn end(&mut self, index: usize) {
        for (tag, (second, waiting)) in std::mem::take(&mut self.sources[index].waiting) {
            if waiting > 0 {
                let losses = self.pending_row(second, tag).losses.entry(index).or_default();
                *losses = Losses { waiting, ..*losses }.at_end();
            }
        }
    }

    /// Takes the earliest pending row if it is before `second`, and counts it in the totals.
    fn take_row_before(&mut self, second: u64) -> Option<Row> {
        let first = self.pending.first_entry().filter(|first| first.key().0 < second)?;
        let ((second, tag), row) = first.remove_entry();
        let PendingRow { total, length, losses } = row;
        let histogram = total.histogram().into_owned();
        let losses: Losses = losses.into_values().sum();
        if tag.as_deref() != Some(super::HICCUPS) {
            self.merged.count += histogram.len();
        }
        self.merged.losses = self.merged.losses.then(losses);
        let start = Span::new(second * ROW.get());
        let at = Timestamp::new(self.base.get().saturating_add(start.get()));
        Some(Row { tag, start, at, length, histogram, losses })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::histogram;

    #[test]
    fn rows_of_one_second_become_one_and_nothing_is_lost() {
        let dir = tempfile::tempdir().unwrap();
        let base = 1_700_000_000_000_000_000_u64;
        let paths: Vec<PathBuf> = [(0, None), (200, None), (400, Some("ring"))]
            .into_iter()
            .map(|(late_ms, tag)| {
                let path = dir.path().join(late_ms.to_string());
                let file = File::create(&path).unwrap();
                let mut writer = Writer::begin(file, Timestamp::new(base + late_ms * 1_000_000)).unwrap();
                for second in 0..5 {
                    let mut recorded = histogram();
                    recorded.record_n(1_000 * (second + 1), 10).unwrap();
                    if second == 2 {
                        writer.event(Span::millis(2_999), "late in its row").unwrap();
                    }
                    writer.row(tag, Span::secs(second), Span::secs(1), &recorded).unwrap();
                }
                writer.event(Span::secs(5), "the end").unwrap();
                path
            })
            .collect();
        let out = dir.path().join("all");
        let merged = merge(&paths, File::create(&out).unwrap()).unwrap();
        assert_eq!((merged.count, merged.cut.len()), (150, 0));
        let log = Log::read(&out).unwrap();
        let counts = |at: usize| log.series[at].points.iter().map(|point| point.count).collect::<Vec<_>>();
        assert_eq!((log.series.len(), log.events.len()), (2, 6));
        assert_eq!((counts(0), counts(1)), (vec![20; 5], vec![10; 5]));
        assert_eq!(log.series[0].points[4].at, Timestamp::new(base + 4_000_000_000));
        assert!(log.series[0].points.iter().zip(1..).all(|(point, k)| point.p50() / 1_000 == k), "{:?}", log.series[0]);
    }
}
