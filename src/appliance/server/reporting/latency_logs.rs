//! The files of a server's interval logs, beside its stats file.
//!
//! **Rotation.** A log that reaches half of `hist.disk` is renamed to `server-N.1.hlog`, replacing the previous one. A
//! restarted server appends to the existing log and notes its start there. A log that somebody else renames, removes or
//! truncates, as logrotate does, begins again under its name within a second.
//! **Limits**: the resolution is 1/16 of the value. **Not here**: the format ([`ordain_hist`]), and what an interval
//! holds (`intervals`).

use std::fs::{self, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use hdrhistogram::Histogram;
use ordain_hist::write::Writer;
use ordain_os::clock;
use ordain_stats::cells::VALUE_MAX;
use ordain_stats::file::{is_at, is_full};
use ordain_types::{LocalTime, Span, Timestamp};
use tracing::{info, warn};

use super::intervals::{Clocks, Interval};
use crate::host::permissions;

/// A log gets a new header if its times are this far from the time of day, as after a step of the clock.
const DRIFT_MAX: Span = Span::millis(250);
/// How long to wait before retrying after a failed write.
const AGAIN: Span = Span::secs(10);
/// Maximum length of a truncated row at the end of a log.
const ROW_MAX: u64 = 1 << 20;
/// The mode of a log, and what root adds to it in a directory that a group shares.
const LOG_MODE: u32 = 0o644;
const GROUP_WRITE_IF_SHARED: u32 = 0o020;

/// The log that is being written.
#[derive(Debug)]
struct Open {
    writer: Writer,
    /// The time that the log's offsets count from.
    base: LocalTime,
}

/// Writes the logs of a server.
#[derive(Debug)]
pub struct LatencyLogs {
    path: PathBuf,
    /// The size in bytes at which a log is rotated.
    full: u64,
    row: Histogram<u64>,
    open: Option<Open>,
    /// One moment by both clocks, from which the time of day of any other follows.
    origin: Clocks,
    /// The bytes that this process has written, to all files.
    written: u64,
    /// When the interval begins that is written next.
    next_start: LocalTime,
    again_at: LocalTime,
    is_failing: bool,
}

impl LatencyLogs {
    /// A writer for server `id` in `dir` that uses at most `disk` bytes; `None` if `disk` is zero.
    #[must_use]
    pub fn new(dir: &Path, id: u8, disk: usize) -> Option<Self> {
        // One digit keeps a row short, and still gives 16 steps for each doubling.
        let row = Histogram::new_with_bounds(1, VALUE_MAX, 1).ok()?;
        let now = clock::monotonic();
        (disk > 0).then(|| Self {
            path: dir.join(format!("server-{id}.hlog")),
            // The log shares the space with the one that was put aside.
            full: disk as u64 / 2,
            row,
            open: None,
            origin: Clocks { local: now, wall: clock::realtime() },
            written: 0,
            next_start: now,
            again_at: LocalTime::default(),
            is_failing: false,
        })
    }

    /// The bytes that this process has written so far.
    pub(crate) const fn written(&self) -> u64 {
        self.written
    }

    /// Writes the rows and the activity of an interval.
    pub(crate) fn interval(&mut self, interval: &Interval) {
        let Interval { start, rows, activity } = interval;
        if self.wall_at(*start).get().abs_diff(activity.at.get()) > DRIFT_MAX.get() {
            self.origin = Clocks { local: *start, wall: activity.at };
            self.open = None;
        }
        self.next_start = *start;
        self.write(*start, |logs, open| {
            let offset = start.since(open.base);
            open.writer.activity(offset, activity)?;
            for (tag, values) in rows {
                logs.row.reset();
                for (value, count) in values {
                    logs.row.saturating_record_n(*value, *count);
                }
                open.writer.row(Some(tag), offset, activity.length(), &logs.row)?;
            }
            Ok(())
        });
        self.next_start = start.plus(activity.length());
    }

    fn wall_at(&self, time: LocalTime) -> Timestamp {
        Timestamp::new((self.origin.wall.get() + time.get()).saturating_sub(self.origin.local.get()))
    }

    /// Records an event, to be shown in plots of the log.
    pub fn event(&mut self, now: LocalTime, text: &str) {
        self.write(now, |_, open| open.writer.event(now.since(open.base), text));
    }

    /// Writes to the log, opening or rotating it as needed. After a failure, writing pauses for a while.
    fn write(&mut self, now: LocalTime, write: impl FnOnce(&mut Self, &mut Open) -> io::Result<()>) {
        if now < self.again_at {
            return;
        }
        let done = self.take(now).and_then(|mut open| {
            let len_before = open.writer.len();
            write(self, &mut open)?;
            self.written += open.writer.len().saturating_sub(len_before);
            self.open = Some(open);
            Ok(())
        });
        match done {
            Ok(()) if self.is_failing => {
                self.is_failing = false;
                info!("{}: writing works again", self.path.display());
            }
            Ok(()) => {}
            Err(cause) => {
                self.again_at = now.plus(AGAIN);
                if !self.is_failing {
                    self.is_failing = true;
                    let fix = if is_full(&cause) { "; free disk space, or lower hist.disk" } else { "" };
                    warn!(
                        "{}: {cause}{fix}. Latencies are not recorded until this file can be written",
                        self.path.display()
                    );
                }
            }
        }
    }

    /// Returns the open log, rotating it first if it is full.
    fn take(&mut self, now: LocalTime) -> io::Result<Open> {
        match self.open.take() {
            // Somebody else has moved or truncated the log, so it is opened again under its name.
            Some(open) if !self.is_current(&open.writer) => {}
            Some(open) if open.writer.len() < self.full => return Ok(open),
            Some(_) => self.put_aside()?,
            None if fs::metadata(&self.path).is_ok_and(|found| found.len() >= self.full) => self.put_aside()?,
            None => {}
        }
        let file = self.open_file()?;
        let whole = whole_lines(&file)?;
        // An event may open the log, and the interval in which it lies must not begin before the base.
        let base = now.min(self.next_start);
        Ok(Open { writer: Writer::go_on(file, whole, self.wall_at(base))?, base })
    }

    /// Whether the log's name still leads to all that `writer` wrote.
    fn is_current(&self, writer: &Writer) -> bool {
        is_at(writer.file(), &self.path) && writer.file().metadata().is_ok_and(|found| found.len() == writer.len())
    }

    fn open_file(&self) -> io::Result<File> {
        let dir = permissions::parent(&self.path);
        let is_new = !self.path.exists();
        permissions::make_dir(dir)?;
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&self.path);
        let file = file.map_err(|cause| permissions::explain_state(cause, &self.path, dir))?;
        // The service's umask protects its journal. A log is for everybody who can reach it, like the stats file. One
        // that root has set up for a shared directory is readable already, and some file systems have no modes.
        if let Ok(found) = file.metadata()
            && found.is_file()
            && found.permissions().mode() & LOG_MODE != LOG_MODE
        {
            let _ = file.set_permissions(Permissions::from_mode(found.permissions().mode() | LOG_MODE));
        }
        if is_new {
            // A file that root has created goes to the directory's owner, so that the service can still write it.
            permissions::hand_over(&self.path, LOG_MODE, GROUP_WRITE_IF_SHARED);
        }
        Ok(file)
    }

    fn put_aside(&self) -> io::Result<()> {
        fs::rename(&self.path, self.path.with_extension("1.hlog"))
    }
}

/// Bytes of a log up to the end of its last whole line: a server that was killed may have left part of one.
fn whole_lines(file: &File) -> io::Result<u64> {
    let len = file.metadata()?.len();
    let from = len.saturating_sub(ROW_MAX);
    let mut end = vec![0; usize::try_from(len - from).unwrap_or(0)];
    file.read_exact_at(&mut end, from)?;
    Ok(end.iter().rposition(|byte| *byte == b'\n').map_or(from, |at| from + at as u64 + 1))
}

#[cfg(test)]
mod tests {
    use ordain_hist::activity::Activity;
    use ordain_hist::series::Log;

    use super::*;

    /// The interval that begins so many seconds after the log's origin, with ten requests.
    fn interval(logs: &LatencyLogs, second: u64) -> Interval {
        let start = logs.origin.local.plus(Span::secs(second));
        let activity = Activity { at: logs.wall_at(start), ms: 1_000, answered: 10, ..Activity::default() };
        Interval { start, rows: vec![("order", vec![(50_000 + 1_000 * second, 10)])], activity }
    }

    #[test]
    fn a_restart_goes_on_with_the_log() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("server-3.hlog");
        for life in 1..=2 {
            let mut logs = LatencyLogs::new(dir.path(), 3, 1 << 20).unwrap();
            logs.event(logs.origin.local, &format!("life {life}"));
            for second in 0..3 {
                logs.interval(&interval(&logs, second));
            }
            // Killed while it wrote.
            fs::write(&path, fs::read_to_string(&path).unwrap() + "Tag=order,3.000,1.0").unwrap();
        }
        let log = Log::read(&path).unwrap();
        let points = &log.series[0].points;
        assert_eq!(points.iter().map(|point| point.count).collect::<Vec<_>>(), [10; 6]);
        assert!(points[0].p50().abs_diff(50_000) <= 50_000 / 16);
        assert_eq!((log.series.len(), log.activities.len(), log.is_cut), (1, 6, true));
        assert_eq!(log.events.iter().map(|(_, text)| &text[..]).collect::<Vec<_>>(), ["life 1", "life 2"]);
    }

    #[test]
    fn the_log_follows_a_step_of_the_clock() {
        let dir = tempfile::tempdir().unwrap();
        let mut logs = LatencyLogs::new(dir.path(), 1, 1 << 20).unwrap();
        logs.interval(&interval(&logs, 0));
        let mut stepped = interval(&logs, 1);
        stepped.activity.at = stepped.activity.at.plus(Span::secs(3_600));
        logs.interval(&stepped);
        let log = Log::read(&dir.path().join("server-1.hlog")).unwrap();
        let apart = log.series[0].points[1].at.since(log.series[0].points[0].at);
        assert!(apart.get().abs_diff(Span::secs(3_601).get()) < Span::millis(5).get(), "{apart:?}");
    }

    #[test]
    fn logs_stay_within_their_disk_limit() {
        let dir = tempfile::tempdir().unwrap();
        let mut logs = LatencyLogs::new(dir.path(), 1, 16_384).unwrap();
        for second in 0..500 {
            logs.interval(&interval(&logs, second));
        }
        let files: Vec<_> = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path()).collect();
        assert_eq!(files.len(), 2);
        assert!(files.iter().map(|path| fs::metadata(path).unwrap().len()).sum::<u64>() <= 17_000);
        let rows = |path: &PathBuf| Log::read(path).unwrap().series[0].points.len();
        assert!(files.iter().map(rows).sum::<usize>() > 30);
        assert!(LatencyLogs::new(dir.path(), 1, 0).is_none());
    }
}
