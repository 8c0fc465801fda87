//! Copies of archives as sources: reads them as one, checks and exports them, and continues a backup with them.
//!
//! **Invariants**: it changes no source. A restore never passes over a hole, and never mixes two histories.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use ordain_archive::offline::Copy;
use ordain_archive::{Fault, Kind, Name};
use ordain_hist::time::utc;
use ordain_protocol::restore::Remains;
use ordain_server::startup::permissions;
use ordain_stats::backlogs::size;
use ordain_types::{Instance, Timestamp};
use ordain_wire::transaction::TransactionView;

use crate::backup::{copy, file, folder};
use crate::error::{Error, Status, unchanged};
use crate::flags::{DATE, date};
use crate::out;
use crate::out::transaction::write_line;

/// Where a restore ends.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Point {
    Number(u64),
    Time(Timestamp),
}

impl Point {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        match text.trim().parse() {
            Ok(number) => Ok(Self::Number(number)),
            Err(_) => date(text).map(Self::Time).ok_or_else(|| format!("give an order number, or {DATE}")),
        }
    }

    fn is_before(self, order: u64, ts: Timestamp) -> bool {
        match self {
            Self::Number(last) => last < order,
            Self::Time(time) => time < ts,
        }
    }
}

/// The backup that a directory of them stands for: the newest that is sound, and does not lie after `to`.
pub(super) fn backup_in(dir: &Path, to: Option<Point>) -> Option<PathBuf> {
    let all = folder::list(dir);
    // A name has the time of the host that wrote it, which may be wrong.
    let reach = |path: &PathBuf| {
        let (_, remains) =
            file::read(path).inspect_err(|it| out::warning(format_args!("ordain: warning: {it}"))).ok()?;
        let (ledger, last) = (remains.ledger(), remains.ledger().last_order());
        let ts = ledger.record(last).map_or(Timestamp::default(), |last| last.ts());
        (!to.is_some_and(|to| to.is_before(last.get(), ts))).then(|| (ledger.time(), path.clone()))
    };
    // If none is fit, the oldest one gives the error.
    all.iter().filter_map(reach).max().map(|(_, path)| path).or_else(|| all.last().cloned())
}

/// The files of one instance: those in use, or those that a rollback has set aside.
type History = (Instance, bool);

fn history(name: &Name) -> History {
    (name.instance, name.kind == Kind::Lost)
}

/// The copies among some sources.
#[derive(Debug, Default)]
pub(crate) struct Archives(Vec<(PathBuf, Copy)>);

impl Archives {
    /// Also returns the other sources.
    pub(crate) fn among(paths: &[PathBuf]) -> Result<(Self, Vec<PathBuf>), Error> {
        let (mut archives, mut others) = (Self::default(), Vec::new());
        for path in paths {
            match Copy::open(path).map_err(|cause| Error::io(path.display(), &cause))? {
                Some(copy) => archives.0.push((path.clone(), copy)),
                None => others.push(path.clone()),
            }
        }
        Ok((archives, others))
    }

    /// Adds the copies in the directories directly under `dir`, which is where a schedule keeps them beside its backups.
    pub(super) fn add_below(&mut self, dir: &Path) -> Result<(), Error> {
        let entries = fs::read_dir(dir).map_err(|cause| Error::io(dir.display(), &cause))?;
        // Only root can read `lost+found`.
        let mut inner: Vec<_> = entries.flatten().map(|it| it.path()).filter(|it| fs::read_dir(it).is_ok()).collect();
        inner.retain(|path| self.0.iter().all(|(known, _)| known.canonicalize().ok() != path.canonicalize().ok()));
        inner.sort();
        self.0.extend(Self::among(&inner)?.0.0);
        Ok(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn names(&self) -> impl Iterator<Item = &Name> {
        self.0.iter().flat_map(|(_, copy)| &copy.names)
    }

    /// The oldest first.
    fn histories(&self) -> Vec<History> {
        let mut ends = BTreeMap::new();
        self.names().for_each(|name| {
            _ = ends.insert(history(name), name.ts.max(ends.get(&history(name)).copied().unwrap_or_default()))
        });
        let mut all: Vec<_> = ends.into_iter().collect();
        all.sort_by_key(|(_, ts)| ts.get().wrapping_sub(1));
        all.into_iter().map(|(history, _)| history).collect()
    }

    /// Passes on consecutive transactions from number `next` on. Returns the number after the last that was taken, and
    /// unless `each` has ended it, the first number behind the hole there.
    fn follow(
        &mut self,
        of: History,
        mut next: u64,
        each: &mut dyn FnMut(&TransactionView<'_>) -> bool,
    ) -> Result<(u64, Option<u64>), Error> {
        let (mut goes_on, mut before) = (true, None);
        while goes_on && before.replace(next) != Some(next) {
            for (path, copy) in &mut self.0 {
                let mut each = |it: &TransactionView<'_>| {
                    goes_on = goes_on && each(it);
                    goes_on
                };
                next =
                    copy.follow(next, &|name| history(name) == of, &mut each).map_err(|fault| failed(path, fault))?;
            }
        }
        let later = self.0.iter_mut().filter(|_| goes_on).map(|(path, copy)| {
            copy.first_after(next, &|name| history(name) == of).map_err(|fault| failed(path, fault))
        });
        Ok((next, later.collect::<Result<Vec<_>, _>>()?.into_iter().flatten().min()))
    }

    /// Passes on all of a history. Returns its ranges of numbers.
    fn ranges(
        &mut self,
        of: History,
        each: &mut dyn FnMut(&TransactionView<'_>) -> bool,
    ) -> Result<Vec<[u64; 2]>, Error> {
        let (mut ranges, mut next) = (Vec::new(), Some(0));
        while let Some(first) = next {
            let end;
            (end, next) = self.follow(of, first, each)?;
            ranges.extend((end > first).then(|| [first, end - 1]));
        }
        Ok(ranges)
    }

    /// `ordain journal check`.
    pub(crate) fn check(mut self, json: bool) -> Result<Status, Error> {
        let (mut damaged, mut bytes, mut files) = (Vec::new(), 0, 0);
        for (path, copy) in &mut self.0 {
            for name in copy.names.clone() {
                match copy.size(&name).map_err(Fault::Io).and_then(|size| copy.check(name).map(|()| size)) {
                    Ok(size) => (bytes, files) = (bytes + size, files + 1),
                    Err(Fault::Damaged(_)) => damaged.push(name),
                    Err(fault) if fault.has_vanished() => {}
                    Err(fault) => return Err(failed(path, fault)),
                }
            }
        }
        let (mut text, mut instances) = (format!("files     {files} sound ones, {}\n", size(bytes)), Vec::new());
        let mut is_whole = damaged.iter().all(|name| name.kind == Kind::Damaged);
        for of @ (instance, is_lost) in self.histories() {
            let mut times = None::<[Timestamp; 2]>;
            let ranges =
                self.ranges(of, &mut |it| times.insert([times.map_or(it.ts, |[first, _]| first), it.ts]).len() == 2)?;
            let Some([first, last]) = times.map(|times| times.map(utc)) else { continue };
            let words: Vec<_> = ranges.iter().map(|[first, last]| format!("{first} to {last}")).collect();
            let lost = if is_lost { ", rolled back" } else { "" };
            text += &format!("instance  {instance}{lost}: numbers {}; {first}Z to {last}Z\n", words.join(", "));
            is_whole &= is_lost || ranges.len() == 1;
            instances
                .push(serde_json::json!({"instance": instance.to_string(), "rolled_back": is_lost, "ranges": ranges}));
        }
        let damaged: Vec<String> = damaged.iter().map(ToString::to_string).collect();
        if json {
            let all = serde_json::json!({"whole": is_whole, "files": files, "bytes": bytes, "instances": instances, "damaged": damaged});
            out::line(all)?;
        } else {
            text.extend(damaged.iter().map(|name| format!("DAMAGED   {name}\n")));
            let verdict = if is_whole {
                "whole"
            } else {
                "NOT WHOLE: a file is damaged, or numbers are missing. Another server's archive may have them"
            };
            out::text(format_args!("{text}result    {verdict}\n"))?;
        }
        Ok(if is_whole { Status::Done } else { Status::No })
    }

    /// `ordain journal export`.
    pub(crate) fn export(mut self, json: bool) -> Result<Status, Error> {
        let (histories, mut status) = (self.histories(), Status::Done);
        if histories.len() > 1 {
            out::warning(
                "ordain: warning: these files are of several histories, so a number can appear more than once",
            );
        }
        for &of in &histories {
            if histories.len() > 1 {
                out::note(format_args!(
                    "ordain: instance {}{} follows",
                    of.0,
                    if of.1 { ", as it was before a rollback," } else { "" }
                ));
            }
            let (mut text, mut written) = (Vec::new(), Ok(()));
            let ranges = self.ranges(of, &mut |it| {
                write_line(it, json, &mut text);
                if text.len() > 1 << 16 {
                    written = out::text(String::from_utf8_lossy(&std::mem::take(&mut text)));
                }
                written.is_ok()
            })?;
            written.and_then(|()| out::text(String::from_utf8_lossy(&text)))?;
            for [[_, before], [after, _]] in ranges.array_windows() {
                out::warning(format_args!(
                    "ordain: warning: numbers {} to {} are missing or damaged",
                    before + 1,
                    after - 1
                ));
                status = Status::No;
            }
        }
        Ok(status)
    }

    /// Continues what the other sources hold, to a point or to the end. Returns whether that has added anything.
    pub(super) fn continue_to(&mut self, remains: &mut Remains, to: Option<Point>) -> Result<bool, Error> {
        let (instance, ledger) = (remains.instance(), remains.ledger());
        let (start, ancestry) = (ledger.last_order().get(), *ledger.ancestry());
        let last = ledger.record(ledger.last_order()).map(|it| (it.ts(), it.tx()));
        if let Some((ts, _)) = last.filter(|(ts, _)| to.is_some_and(|to| to.is_before(start, *ts))) {
            let at = format!("number {start} ({}Z)", utc(ts));
            return Err(refused(format!(
                "--to lies before {at}, where the newest other source ends; give an older backup"
            )));
        }
        let (mut is_same, mut has_reached) = (true, matches!(to, Some(Point::Number(last)) if last == start));
        self.follow((instance, false), start, &mut |it| {
            (is_same = last.is_none_or(|own| own == (it.ts, it.tx)), false).1
        })?;
        let (next, later) = self.follow((instance, false), start + 1, &mut |it| {
            has_reached |= to.is_some_and(|to| to.is_before(it.order.get(), it.ts));
            is_same = is_same && (has_reached || remains.replay(it));
            is_same && !has_reached
        })?;
        let (end, time) = (next - 1, remains.ledger().time());
        let newer = self.newer_than(time, &|name| name.instance != instance && !ancestry.has(name.instance));
        let is_cut_short = |name: &&Name| name.instance == instance && name.kind == Kind::Closed && name.last > end;
        let later = later.or_else(|| self.names().filter(is_cut_short).map(|name| name.last + 1).min());
        if !self.is_empty() && !self.names().any(|name| name.instance == instance || ancestry.has(name.instance)) {
            return Err(refused(format!(
                "the archive has no file of instance {instance}, or of an ancestor; is it another cluster's, or a successor's?"
            )));
        }
        Err(refused(match (later, to) {
            _ if !is_same => format!(
                "the archive and the other sources differ at or before number {next}, so the instance was rolled back between them; give a backup of the history that you want"
            ),
            _ if has_reached || matches!(to, Some(Point::Number(last)) if last == end) => return Ok(end > start),
            (Some(later), _) => format!(
                "the archive lacks numbers {next} to {}, or they are damaged. Give another server's archive too, or a newer backup; or restore with --to {end}",
                later - 1
            ),
            _ if let Some(name) = newer => format!(
                "the archive has newer files of instance {}. If that is a successor of {instance}, give a backup of it, or \
                 its successor's file. To leave all that it has ordered behind, give --to with a number up to {end}",
                name.instance
            ),
            (None, Some(Point::Number(last))) => {
                format!("--to {last}: the sources end at number {end}; give a newer copy of the archive")
            }
            (None, Some(Point::Time(_))) => {
                out::warning(format_args!("ordain: warning: the sources end before --to, at {}Z", utc(time)));
                return Ok(end > start);
            }
            _ => return Ok(end > start),
        }))
    }

    /// One of these files that has a transaction after `time`. An open one has no time in its name.
    fn newer_than(&mut self, time: Timestamp, is_meant: &dyn Fn(&Name) -> bool) -> Option<Name> {
        self.0.iter_mut().find_map(|(_, copy)| {
            copy.names.clone().into_iter().filter(is_meant).find(|name| {
                let mut is_newer = name.ts > time;
                if name.kind == Kind::Open {
                    let _as_far_as_it_is_sound = copy.read(*name, &mut |it| {
                        is_newer |= it.ts > time;
                        !is_newer
                    });
                }
                is_newer
            })
        })
    }

    /// Gives a server's archive the files that it lacks.
    pub(super) fn copy_into(&self, dir: &Path) -> io::Result<()> {
        permissions::make_dir(dir)?;
        for (path, copy) in &self.0 {
            let from = if path.is_dir() { path } else { path.parent().unwrap_or(path) };
            for name in copy.names.iter().map(ToString::to_string).filter(|name| !dir.join(name).exists()) {
                let from = from.join(&name);
                if from.metadata()?.uid() != dir.metadata()?.uid() || fs::hard_link(&from, dir.join(&name)).is_err() {
                    copy::file(&from, dir, &name)?;
                }
            }
        }
        fs::File::open(dir)?.sync_all()
    }
}

fn refused(why: String) -> Error {
    unchanged(Status::No, why)
}

fn failed(path: &Path, fault: Fault) -> Error {
    match fault {
        Fault::Io(cause) => Error::io(path.display(), &cause),
        damaged => Error::no(format!("{}: {damaged}", path.display())),
    }
}
