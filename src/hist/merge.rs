//! Merges several logs into one. Rows with the same second and the same tag become one row.
//!
//! For several generators or servers that ran at once; logs of different times simply follow each other.
//!
//! **Why by the middle of a row.** Logs begin at different fractions of a second, and a histogram cannot be divided: a
//! row belongs to the second that its middle lies in.
//! **Limits.** Rows are merged as they are read. If a log's rows jump back in time, a second may get several rows.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::PathBuf;

use hdrhistogram::Histogram;
use ordain_types::{Span, Timestamp};

use super::read::{Item, ReadError, Reader, Row};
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
    /// Values in the new log.
    pub count: u64,
    /// Logs whose last row was cut short.
    pub cut: Vec<PathBuf>,
}

/// Rows that are not complete yet, by second and tag.
type PendingRows = BTreeMap<(u64, Option<String>), Histogram<u64>>;

struct Source {
    reader: Reader,
    next: Option<Item>,
}

impl Source {
    fn new(mut reader: Reader) -> Result<Self, ReadError> {
        let next = reader.next_item()?;
        Ok(Self { reader, next })
    }

    fn at(&self) -> Option<Timestamp> {
        self.next.as_ref().map(|item| match item {
            Item::Row(row) => row.at,
            Item::Event(at, _) => *at,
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
    merge_from(paths.iter().map(|path| Reader::open(path)).collect::<Result<_, _>>()?, out)
}

/// Merges what `readers` return into an empty file.
pub fn merge_from(readers: Vec<Reader>, out: File) -> Result<Merged, MergeError> {
    let mut sources = readers.into_iter().map(Source::new).collect::<Result<Vec<_>, _>>()?;
    let base = sources.iter().filter_map(Source::at).min().unwrap_or_default();
    let mut writer = Writer::begin(out, base)?;
    let mut pending = PendingRows::new();
    let mut merged = Merged::default();
    while let Some(index) = earliest(&sources) {
        let source = &mut sources[index];
        let next_time = source.at().unwrap_or_default();
        // Every row still to come begins at `next_time` or later.
        let complete_before = next_time.get().saturating_sub(base.get()) / ROW.get();
        while let Some(entry) = pending.first_entry().filter(|entry| entry.key().0 < complete_before) {
            let ((second, tag), histogram) = entry.remove_entry();
            writer.row(tag.as_deref(), Span::new(second * ROW.get()), ROW, &histogram)?;
        }
        match source.next.take() {
            Some(Item::Row(row)) => {
                merged.count += row.histogram.len();
                add(&mut pending, base, row);
            }
            Some(Item::Event(at, text)) => writer.event(Span::new(at.get().saturating_sub(base.get())), &text)?,
            None => {}
        }
        source.next = source.reader.next_item()?;
    }
    for ((second, tag), histogram) in pending {
        writer.row(tag.as_deref(), Span::new(second * ROW.get()), ROW, &histogram)?;
    }
    merged.cut = sources
        .into_iter()
        .filter(|source| source.reader.is_cut())
        .map(|source| source.reader.path().to_owned())
        .collect();
    Ok(merged)
}

/// The index of the source whose next item is the earliest.
fn earliest(sources: &[Source]) -> Option<usize> {
    let times = sources.iter().enumerate().filter_map(|(index, source)| Some((source.at()?, index)));
    times.min().map(|(_, index)| index)
}

fn add(pending: &mut PendingRows, base: Timestamp, row: Row) {
    let middle = row.at.get().saturating_sub(base.get()).saturating_add(row.length.get().min(ROW.get()) / 2);
    let sum = pending.entry((middle / ROW.get(), row.tag)).or_insert_with(super::sum);
    sum.add(&row.histogram).expect("a histogram that resizes takes any value");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::histogram;
    use crate::series::Log;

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
        assert_eq!((log.series.len(), log.events.len()), (2, 3));
        assert_eq!((counts(0), counts(1)), (vec![20; 5], vec![10; 5]));
        assert_eq!(log.series[0].points[4].at, Timestamp::new(base + 4_000_000_000));
        assert!(log.series[0].points.iter().zip(1..).all(|(point, k)| point.p50() / 1_000 == k), "{:?}", log.series[0]);
    }
}
