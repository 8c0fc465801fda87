//! The outputs of a load run besides its report: a trace, an interval log, and the data for its pictures.
//!
//! **Why the load goes on.** A full disk spoils a file, not the measurement. The run stops writing that file, leaves it
//! ending in a whole line, and reports the failure at the end ([`Files::lost`]).
//! **Not here**: the files' formats ([`trace`], [`ordain_hist`]), which files may be replaced ([`Output`]).

use std::collections::BTreeMap;
use std::fs::File;
use std::io;

use hdrhistogram::Histogram;
use ordain_client::trace::{self, Line};
use ordain_hist::about::{Load, Remark};
use ordain_hist::losses::Losses;
use ordain_hist::series::{Log, Point, Series};
use ordain_hist::sum;
use ordain_hist::write::Writer;
use ordain_os::clock;
use ordain_types::{LocalTime, ServerId, Span, Timestamp};

use super::outages::Outages;
use super::timeline::{Count, Timeline};
use crate::output_file::{Output, OutputError};

/// Where a writer's file is. A program that brings its own writer names none.
#[derive(Debug, Default)]
struct Sink(Option<Output>);

impl Sink {
    fn open<W>(&mut self, to: &mut Option<W>, begin: impl FnOnce(File) -> io::Result<W>) -> Result<(), OutputError> {
        if let Some(output) = &mut self.0 {
            let file = output.open()?;
            let writer = begin(file).map_err(|error| output.failed(error))?;
            *to = Some(writer);
        }
        Ok(())
    }

    /// Closes the writer if the write fails.
    fn write<W>(&self, to: &mut Option<W>, lost: &mut Vec<OutputError>, write: impl FnOnce(&mut W) -> io::Result<()>) {
        let Some(writer) = to else { return };
        if let Err(source) = write(writer) {
            lost.push(match &self.0 {
                Some(output) => output.failed(source),
                None => OutputError::Io { flag: "the load's", path: "output".into(), source },
            });
            *to = None;
        }
    }
}

/// The files of a run.
#[derive(Debug, Default)]
pub struct Files {
    /// The open trace. A run opens the file that [`Files::trace`] names when it begins.
    pub trace: Option<trace::Writer>,
    /// The open interval log, likewise.
    pub log: Option<Writer>,
    trace_sink: Sink,
    log_sink: Sink,
    /// What the log says of its load.
    load: Option<Load>,
    kept: Option<Log>,
    /// The latest row of each series of `kept`, by its index.
    last_rows: BTreeMap<usize, Histogram<u64>>,
    outages: Outages,
    /// Present if `kept` is, once the files are open.
    timeline: Option<Timeline>,
    /// The log's start time on the monotonic and the wall clock; set when the files are opened.
    base: Option<(LocalTime, Timestamp)>,
    lost: Vec<OutputError>,
}

impl Files {
    /// A trace, with one line a request.
    #[must_use]
    pub fn trace(mut self, output: Option<Output>) -> Self {
        self.trace_sink = Sink(output);
        self
    }

    /// An interval log, with one row a second.
    #[must_use]
    pub fn log(mut self, output: Option<Output>) -> Self {
        self.log_sink = Sink(output);
        self
    }

    /// Has the log record which load it is of.
    #[must_use]
    pub fn describe(mut self, load: Load) -> Self {
        self.load = Some(load);
        self
    }

    /// Adds a remark on the whole run to the log.
    pub fn remark(&mut self, remark: &Remark) {
        self.log_sink.write(&mut self.log, &mut self.lost, |writer| writer.remark(remark));
    }

    /// Keeps in memory what the pictures of the run need.
    #[must_use]
    pub fn keep(mut self, wanted: bool) -> Self {
        self.kept = wanted.then(Log::default);
        self
    }

    /// The log kept in memory, if that was requested.
    #[must_use]
    pub const fn kept(&self) -> Option<&Log> {
        self.kept.as_ref()
    }

    /// What happened when, if the log is kept in memory.
    #[must_use]
    pub const fn timeline(&self) -> Option<&Timeline> {
        self.timeline.as_ref()
    }

    pub(super) const fn timeline_mut(&mut self) -> Option<&mut Timeline> {
        self.timeline.as_mut()
    }

    #[inline]
    pub(super) fn count(&mut self, what: Count, at: LocalTime) {
        if let Some(timeline) = &mut self.timeline {
            timeline.count(what, at);
        }
    }

    /// The errors of files that could not be written to the end.
    #[must_use]
    pub fn lost(&self) -> &[OutputError] {
        &self.lost
    }

    /// Records an event at a wall-clock time. Ignores events before or after the run.
    pub fn event(&mut self, at: Timestamp, text: &str) {
        let Some((base, wall)) = self.base else { return };
        let after = Span::new(at.get().saturating_sub(wall.get()));
        if at < wall || base.plus(after) > clock::monotonic() {
            return;
        }
        self.log_event(wall, after, text);
        if let Some(timeline) = &mut self.timeline {
            timeline.events.push((after, text.to_owned()));
        }
    }

    /// Notes whether the generator avoids a server now.
    pub(super) fn server(&mut self, server: ServerId, is_avoided: bool, now: LocalTime) {
        if let Some(timeline) = &mut self.timeline {
            timeline.server(server, is_avoided, now);
        }
        let Some((base, wall)) = self.base.filter(|(base, _)| now >= *base) else { return };
        if let Some((at, change)) = self.outages.observe(server, is_avoided, now) {
            self.log_event(wall, at.since(base), &change.of(server.id()));
        }
    }

    /// Logs an event so long `after` the log's start, which was at `wall`.
    fn log_event(&mut self, wall: Timestamp, after: Span, text: &str) {
        self.log_sink.write(&mut self.log, &mut self.lost, |writer| writer.event(after, text));
        if let Some(kept) = &mut self.kept {
            kept.events.push((Timestamp::new(wall.get() + after.get()), text.to_owned()));
        }
    }

    /// Opens the files unless they are open already; the log's time begins at `base`.
    pub(super) fn open(&mut self, base: LocalTime) -> Result<(), OutputError> {
        if self.base.is_some() {
            return Ok(());
        }
        let now = clock::monotonic();
        let wall = clock::realtime();
        // The wall clock is moved to `base`, which may lie on either side of now. One of the two spans is zero.
        let ahead = base.since(now).get();
        let wall = Timestamp::new((wall.get() + ahead).saturating_sub(now.since(base).get()));
        self.base = Some((base, wall));
        self.timeline = self.kept.is_some().then(|| Timeline::new(base));
        self.trace_sink.open(&mut self.trace, |file| Ok(trace::Writer::begin(file)))?;
        self.log_sink.open(&mut self.log, |file| Writer::begin(file, wall))?;
        if let Some(load) = &self.load {
            self.log_sink.write(&mut self.log, &mut self.lost, |writer| writer.describe(load));
        }
        Ok(())
    }

    /// Marks in the log where a phase begins, so that readers notice if its end is missing.
    pub(super) fn begin_run(&mut self) {
        self.log_sink.write(&mut self.log, &mut self.lost, |writer| writer.begin_run());
    }

    /// Marks in the log that each request of the phase is in a row.
    pub(super) fn end_run(&mut self) {
        self.log_sink.write(&mut self.log, &mut self.lost, |writer| writer.end_run());
    }

    pub(super) fn is_traced(&self) -> bool {
        self.trace.is_some()
    }

    /// Writes the trace line of a finished request.
    pub(super) fn line(&mut self, line: &Line, extra: trace::Extra) {
        self.trace_sink.write(&mut self.trace, &mut self.lost, |writer| writer.push_with(line, extra));
    }

    /// Flushes the trace to the kernel, so that readers see it during the run.
    pub(super) fn flush(&mut self) {
        self.trace_sink.write(&mut self.trace, &mut self.lost, trace::Writer::flush);
    }

    /// Whether anything takes the log's rows.
    pub(super) const fn is_logged(&self) -> bool {
        self.log.is_some() || self.log_sink.0.is_some() || self.kept.is_some()
    }

    /// Writes the log's row for one second. The latency until a request has its place has no `tag`.
    pub(super) fn row(
        &mut self,
        tag: Option<&str>,
        from: LocalTime,
        length: Span,
        recorded: &Histogram<u64>,
        losses: Losses,
    ) {
        let Self { log, log_sink, kept, last_rows, base, lost, .. } = self;
        let Some((base, wall)) = *base else { return };
        let start = from.since(base);
        log_sink.write(log, lost, |writer| writer.row_with_losses(tag, start, length, recorded, losses));
        let Some(kept) = kept else { return };
        let index = kept.series.iter().position(|series| series.tag.as_deref() == tag).unwrap_or(kept.series.len());
        if index == kept.series.len() {
            kept.series.push(Series { tag: tag.map(str::to_owned), ..Series::default() });
        }
        let series = &mut kept.series[index];
        series.add_with_losses(start, Timestamp::new(wall.get() + start.get()), length, recorded, losses);
        join_short_row(series, last_rows.entry(index).or_insert_with(sum), recorded);
    }
}

/// Joins the newest point of `series`, which was made from `recorded`, with the one before if it is a shorter
/// remainder: the percentiles of a few last answers would jump in the picture. `last_row` keeps the values of the last
/// point.
fn join_short_row(series: &mut Series, last_row: &mut Histogram<u64>, recorded: &Histogram<u64>) {
    let is_remainder = |[before, last]: &[Point; 2]| {
        before.start.get() + before.length.get() == last.start.get() && last.length < before.length
    };
    let to_join = series.points.last_chunk().copied().filter(is_remainder);
    if to_join.is_none() {
        last_row.reset();
    }
    last_row.add(recorded).expect("a histogram that resizes takes any value");
    if let Some([before, last]) = to_join {
        let mut both = Series::default();
        let length = Span::new(before.length.get() + last.length.get());
        both.add_with_losses(before.start, before.at, length, last_row, before.losses.then(last.losses));
        series.points.splice(series.points.len() - 2.., both.points);
    }
}

#[cfg(test)]
mod tests {
    use ordain_hist::histogram;

    use super::*;

    #[test]
    fn last_partial_second_joins_the_one_before_it() {
        let mut files = Files::default().keep(true);
        let base = clock::monotonic();
        files.open(base).unwrap();
        for (start_ms, length_ms, count, ns) in [(0, 1_000, 500, 9), (1_000, 1_000, 500, 100), (2_000, 3, 1, 1_000)] {
            let mut row = histogram();
            row.record_n(ns * 1_000, count).unwrap();
            let mut losses = Losses::NONE;
            losses.refused = 1;
            files.row(None, base.plus(Span::millis(start_ms)), Span::millis(length_ms), &row, losses);
        }
        let series = &files.kept().unwrap().series[0];
        let points: Vec<_> =
            series.points.iter().map(|point| (point.length, point.count, point.p99() / 1_000)).collect();
        assert_eq!(points, [(Span::secs(1), 500, 9), (Span::millis(1_003), 501, 100)]);
        assert_eq!((series.total.len(), series.losses().refused), (1_001, 3));
    }
}
