//! Chooses a part of some logs: a stretch of time, and tags.
//!
//! **Why logs are read twice.** Which rows a time means depends on where the logs begin and end, and a row's histogram
//! is not kept. A pipe is copied to a temporary file during the first reading.
//! **Why by the middle of a row.** A histogram cannot be divided, and rows begin a little off the second.
//! **Not here**: how times are written ([`super::time`]), and what copies of a log share (`copies`).

mod copies;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::Seek as _;
use std::ops::Range;
use std::path::{Path, PathBuf};

use ordain_types::{Span, Timestamp};

pub(crate) use self::copies::Repeats;
use super::about::About;
use super::activity::Activity;
use super::dialect::{Dialect, SecondColumn, Unit};
use super::read::{Filter, ReadError, Reader};
use super::series::{Log, Point};
use super::tee::{self, Tee};
use super::time::{SEVERAL_DAYS, Time, is_dated, is_on_two_days, utc};

/// How rows without a tag are asked for.
const UNTAGGED: &str = "-";
/// Maximum number of tags that an error lists for a log.
const TAGS_LISTED: usize = 20;
/// How long a time of day lasts if no `--to` follows it.
const MINUTE: Span = Span::secs(60);

/// A log that was read once, and can be read again.
pub struct Source {
    /// Its name.
    pub path: PathBuf,
    file: File,
    /// All of it, except what [`drop_repeats`] has found in another file.
    pub log: Log,
    /// Zero bytes that were skipped.
    pub zeros: u64,
    /// Where the rows before the first header count from, if others have a header: they end where those begin.
    pub assumed_base: Option<Timestamp>,
    /// What it says about its runs.
    pub about: About,
    /// Whether it shows that its values are nanoseconds.
    pub is_unit_known: bool,
    stated_start: Option<Timestamp>,
    dialect: Dialect,
    filter: Filter,
    repeats: Repeats,
}

impl Source {
    /// Reads a log. Unless it shows its own unit, its values are in `unit`, or else in nanoseconds.
    pub fn read(path: &Path, unit: Option<Unit>) -> Result<Self, ReadError> {
        let fail = |source| ReadError::File { path: path.to_owned(), source };
        let mut file = File::open(path).map_err(fail)?;
        let input = file.try_clone().map_err(fail)?;
        let reader = if file.metadata().map_err(fail)?.is_file() {
            Reader::unpacking(path, input)?
        } else {
            // A pipe can be read only once, so a copy is kept for the later passes.
            file = tee::copy().map_err(fail)?;
            Reader::unpacking(path, Tee { input, copy: file.try_clone().map_err(fail)? })?
        };
        let mut reader = reader.in_dialect(Dialect { unit, ..Dialect::default() });
        let log = Log::of(&mut reader)?;
        let mut source = Self {
            path: path.to_owned(),
            file,
            log,
            zeros: reader.zeros(),
            assumed_base: None,
            about: reader.about().clone(),
            is_unit_known: reader.is_unit_known(),
            stated_start: reader.stated_start(),
            dialect: Dialect {
                unit,
                second_column: reader.second_column(),
                is_unit_assumed: unit.is_none() && !reader.is_unit_known(),
            },
            filter: Filter::default(),
            repeats: Repeats::default(),
        };
        if source.dialect.second_column == SecondColumn::End {
            source.log = Log::of(&mut source.reader()?)?;
        }
        // Rows before the first header count from 0. They get the base at which they end where the dated rows begin,
        // and the log is read again with that base.
        let undated = source.log.points().filter(|point| !is_dated(point.at)).map(Point::end).max();
        let dated = source.log.points().map(|point| point.at).filter(|at| is_dated(*at)).min();
        source.assumed_base = dated.zip(undated).map(|(dated, undated)| Timestamp::new(dated.since(undated).get()));
        if source.assumed_base.is_some() {
            source.log = Log::of(&mut source.reader()?)?;
        }
        Ok(source)
    }

    /// Reads the chosen part from its beginning.
    pub fn reader(&self) -> Result<Reader, ReadError> {
        let fail = |source| ReadError::File { path: self.path.clone(), source };
        let mut again = self.file.try_clone().map_err(fail)?;
        again.rewind().map_err(fail)?;
        let reader = Reader::unpacking(&self.path, again)?.in_dialect(self.dialect).without(self.repeats.clone());
        let earliest = self.chosen_rows().map(|point| point.at).min();
        Ok(reader.only(self.filter.clone(), self.assumed_base).beginning_at(earliest))
    }

    /// The chosen part, in the order of time: rotated logs may have been joined in any order.
    pub fn into_chosen(self) -> Result<Log, ReadError> {
        let mut log = if self.filter == Filter::default() { self.log } else { Log::of(&mut self.reader()?)? };
        for series in log.series.iter_mut() {
            series.points.sort_by_key(|point| point.at);
        }
        Ok(log)
    }

    /// The times that `--from` and `--to` mean in this log.
    #[must_use]
    pub const fn period(&self) -> (Option<Timestamp>, Option<Timestamp>) {
        (self.filter.from, self.filter.to)
    }

    /// Whether both files belong to the log of one server.
    #[must_use]
    pub fn is_of_same_log(&self, other: &Self) -> bool {
        copies::are_of_one_log(&self.path, &other.path)
    }

    /// Whether some of it is left out, because another file has it too.
    #[must_use]
    pub fn has_repeats(&self) -> bool {
        !self.repeats.is_empty()
    }

    /// Whether it is a server's log that has lost its header, and with it the time of day.
    #[must_use]
    pub fn lacks_header(&self) -> bool {
        !self.log.activities.is_empty() && self.log.dated_activities().next().is_none()
    }

    /// Whether a row with this tag lies in the chosen time.
    pub(super) fn has_row_of(&self, tag: &str) -> bool {
        let tagged = self.log.series.iter().filter(|series| series.tag.as_deref() == Some(tag));
        tagged.flat_map(|series| &series.points).any(|point| self.filter.has_row(point.at, point.length))
    }

    /// Whether tags were asked for.
    pub(super) const fn has_chosen_tags(&self) -> bool {
        !self.filter.tags.is_empty()
    }

    pub(super) fn choose_tags(&mut self, tags: Vec<Option<String>>) {
        self.filter.tags = tags;
    }

    fn chosen_rows(&self) -> impl Iterator<Item = &Point> {
        let chosen = self.log.series.iter().filter(|series| self.filter.has_tag(series.tag.as_deref()));
        chosen.flat_map(|series| &series.points).filter(|point| self.filter.has_row(point.at, point.length))
    }

    /// Whether any row was chosen.
    #[must_use]
    pub fn has_chosen(&self) -> bool {
        // An idle server's intervals have no rows, and still say that it was running.
        let has_activity = |activity: &Activity| self.filter.has_row(activity.at, activity.length());
        self.chosen_rows().next().is_some() || (!self.has_chosen_tags() && self.log.activities.iter().any(has_activity))
    }

    /// When it began: the time that its first rows count from, or its `StartTime` if that is later. If rows have the
    /// wall clock, it is the first row's own.
    #[must_use]
    pub fn beginning(&self) -> Timestamp {
        let base = |point: &Point| match Timestamp::new(point.start.get()) {
            start if is_dated(start) => point.at,
            start => Timestamp::new(point.at.since(start).get()),
        };
        let first_interval = self.log.activities.first().map(|activity| activity.at);
        let base = self.log.points().map(base).min().or(first_interval).unwrap_or_default();
        // A header says nothing about the rows before it.
        let stated = self.stated_start.filter(|_| self.assumed_base.is_none());
        match stated.zip(self.extent()) {
            // Some writers count from long before the log, such as from the start of their process.
            Some((stated, extent)) => stated.min(extent.start).max(base),
            None => base,
        }
    }

    /// From the beginning of its first row to the end of its last.
    fn extent(&self) -> Option<Range<Timestamp>> {
        let rows = self.log.points().map(|point| point.at..point.end());
        let intervals = self.log.activities.iter().map(|activity| activity.at..activity.end());
        rows.chain(intervals).reduce(|one, other| one.start.min(other.start)..one.end.max(other.end))
    }

    fn tags(&self) -> impl Iterator<Item = &str> {
        self.log.series.iter().map(|series| series.tag.as_deref().unwrap_or(UNTAGGED))
    }

    /// What it holds, for somebody who asked for something else.
    #[must_use]
    pub fn contents(&self, zero: Timestamp) -> String {
        let path = self.path.display();
        let Some(Range { start, end }) = self.extent() else { return format!("{path} has no rows") };
        let seconds = |at: Timestamp| std::time::Duration::from_nanos(at.since(zero).get()).as_secs_f64();
        let clock =
            if is_dated(start) { format!("{} to {} UTC", utc(start), utc(end)) } else { "no time of day".into() };
        let mut tags: Vec<&str> = self.tags().take(TAGS_LISTED).collect();
        if self.log.series.len() > TAGS_LISTED {
            tags.push("and more");
        }
        let tags = if tags == [UNTAGGED] { "no tags".to_owned() } else { format!("the tags {}", tags.join(", ")) };
        let start = seconds(start);
        let end = seconds(end);
        super::plot::plain(&format!("{path} has rows from {start:.3}s to {end:.3}s ({clock}), with {tags}"))
    }
}

/// Leaves out of each file what an earlier file of the same server's log has too, as a copy does. Call it before a part
/// is chosen.
pub fn drop_repeats(sources: &mut [Source]) -> Result<(), ReadError> {
    for index in 0..sources.len() {
        let (earlier, rest) = sources.split_at_mut(index);
        let source = &mut rest[0];
        for other in earlier {
            if source.is_of_same_log(other) {
                source.repeats.add(&source.log, &other.log);
            }
        }
        if source.has_repeats() {
            source.log = Log::of(&mut source.reader()?)?;
        }
    }
    Ok(())
}

/// Whether the chosen period lies between intervals of servers: some begin before its end, and some end after its
/// start.
fn is_between_intervals(sources: &[Source]) -> bool {
    let intervals = || sources.iter().flat_map(|source| source.log.dated_activities().map(|it| (&source.filter, it)));
    intervals().any(|(filter, activity)| filter.to.is_some_and(|to| activity.at < to))
        && intervals().any(|(filter, activity)| filter.from.is_some_and(|from| activity.end() > from))
}

/// What was asked for.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// The start of the time range; `None` leaves it open.
    pub from: Option<Time>,
    /// Its end, likewise.
    pub to: Option<Time>,
    /// None means all.
    pub tags: Vec<String>,
    /// Whether a period may fall into a gap of the servers' logs. It then has no rows, but can be explained.
    pub allows_gap: bool,
}

impl Selection {
    /// Whether it is everything.
    const fn is_all(&self) -> bool {
        self.from.is_none() && self.to.is_none() && self.tags.is_empty()
    }

    /// Chooses the rows of each log, whose times count from its entry in `zeros`. The error says why no row is left,
    /// and what there is.
    pub fn apply(&self, sources: &mut [Source], zeros: &[Timestamp]) -> Result<(), String> {
        self.choose(sources, zeros).map_err(|why| {
            let contents: Vec<String> = sources.iter().zip(zeros).map(|(log, zero)| log.contents(*zero)).collect();
            format!("{why}. The log {}", contents.join("; "))
        })
    }

    /// Gives each source the filter for `--from`, `--to` and `--tag`. `zeros` has the time from which each counts.
    fn choose(&self, sources: &mut [Source], zeros: &[Timestamp]) -> Result<(), String> {
        let is_in_a_log = |wanted: &str| sources.iter().flat_map(Source::tags).any(|tag| tag == wanted);
        if let Some(tag) = self.tags.iter().find(|tag| !is_in_a_log(tag)) {
            return Err(format!("--tag {tag}: no row has this tag"));
        }
        let dated = sources.iter().filter_map(Source::extent).filter(|extent| is_dated(extent.start));
        let dated_extent = dated.reduce(|one, two| one.start.min(two.start)..one.end.max(two.end));
        for (source, zero) in sources.iter_mut().zip(zeros) {
            source.filter = self.filter_for(*zero, dated_extent.as_ref())?;
        }
        let is_allowed_gap = || self.allows_gap && self.tags.is_empty() && is_between_intervals(sources);
        if self.is_all() || sources.iter().any(Source::has_chosen) || is_allowed_gap() {
            return Ok(());
        }
        let of_tags = if self.tags.is_empty() { "" } else { " with these tags" };
        Err(format!("no row{of_tags} falls between --from and --to (rows are selected by their midpoint)"))
    }

    /// The filter for a log whose times count from `zero`. `dated_extent` spans all logs that have a time of day.
    fn filter_for(&self, zero: Timestamp, dated_extent: Option<&Range<Timestamp>>) -> Result<Filter, String> {
        let from = match self.from {
            Some(time) => Some(time.at(zero, dated_extent, None).map_err(|why| format!("--from {why}"))?),
            None => None,
        };
        let to = match self.to {
            Some(time) => Some(time.at(zero, dated_extent, from).map_err(|why| format!("--to {why}"))?),
            None => None,
        };
        if from.zip(to).is_some_and(|(from, to)| from >= to) {
            return Err("--from is not before --to".to_owned());
        }
        // The logs may begin within the period, after the time that `--from` names on their first day.
        if let (Some(Time::OfDay(_)), None | Some(Time::OfDay(_))) = (self.from, self.to)
            && let Some((from, dated)) = from.zip(dated_extent)
            && is_on_two_days(&(from..to.unwrap_or(Timestamp::new(from.get() + MINUTE.get()))), dated)
        {
            return Err(format!("--from {SEVERAL_DAYS}"));
        }
        let tags = self.tags.iter().map(|tag| Some(tag.clone()).filter(|tag| tag != UNTAGGED)).collect();
        Ok(Filter { from, to, tags })
    }
}
