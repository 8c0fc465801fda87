//! All files of one archive.
//!
//! - `load` finds out what the directory holds. It is also the one way out of every fault.
//! - `write` appends, and notices a history that the cluster has lost.
//! - `room` deletes. `holes` decides what to fetch. `read` answers lookups.
//!
//! **Invariants**: the files in use are sorted and disjoint, and all belong to the history of the view. A status
//! claims only what is synced, and what the ledger of the view has delivered.
//! **Limits**: [`Limits::size`], and about a hundred bytes of memory for each file.

mod holes;
mod load;
mod read;
mod room;
mod write;

use std::io;

use ordain_types::{LocalTime, OrderNo, Span, Timestamp};
use ordain_wire::archive::Health;

use self::holes::Round;
use self::read::Hints;
pub(crate) use self::read::Walk;
use crate::files::{Fault, Files};
use crate::jobs::{Batch, Chunk, Status, View};
use crate::name::{Kind, Name};
use crate::scan;
use crate::segment::Segment;
use crate::writer::Writer;

/// After an error, the disk is tried again this much later.
const RETRY_AFTER: Span = Span::secs(1);
/// How often the directory is compared with what it should hold, and how much longer that gets with each file.
const LOOK_EVERY: Span = Span::millis(500);
const LOOK_PER_FILE: Span = Span::micros(500);
/// Every file is checked once in this time, but no more than one in a second.
const CHECK_ALL_WITHIN: Span = Span::secs(86_400);
/// A file is closed after this time at the latest, so that a copy of the closed ones is no older.
const OPEN_MAX: Span = Span::secs(600);

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The most bytes of all files.
    pub size: u64,
    /// Older files are deleted, unless a cursor needs them.
    pub age: Option<Span>,
}

/// A file. While it is open, its name lacks `last` and `ts`.
#[derive(Clone, Copy, Debug)]
struct Entry {
    name: Name,
    last: u64,
    ts: Timestamp,
    size: u64,
}

/// The two files that can be open: at the end of the order, and in a hole.
const HEAD: usize = 0;
const PATCH: usize = 1;

/// What a load begins anew.
#[derive(Debug, Default)]
struct Loaded {
    used: Vec<Entry>,
    /// The other files: of other histories, damaged, or covered by those in use. They are deleted first.
    surplus: Vec<Entry>,
    writers: [Option<Writer>; 2],
    opened_at: LocalTime,
    /// The size of the closed files; where the newest files without a hole begin; the numbers in holes.
    closed_size: u64,
    from: u64,
    missing: u64,
    /// The last number that the ledger has passed on, and the last of those that was found here already.
    fed: u64,
    verified: u64,
    /// The files before the newest hole are known to be of this history, or nothing can tell.
    is_trusted: bool,
    is_full: bool,
    needs_older: bool,
    round: Round,
    hints: Hints,
    look_at: LocalTime,
}

pub(crate) struct Store<F> {
    files: F,
    limits: Limits,
    random: fastrand::Rng,
    view: View,
    is_loaded: bool,
    held: Loaded,
    /// The last error, and when to try again.
    failure: Option<(String, LocalTime)>,
    /// All up to this number was deleted on purpose.
    floor: u64,
    check_at: Option<LocalTime>,
    checked: u64,
    /// The first number that the ledger has passed on was different here, so it passes on all that it retains.
    is_in_doubt: bool,
    status: Status,
    buf: Vec<u8>,
    pub(crate) notes: Vec<String>,
}

impl<F: Files> Store<F> {
    pub(crate) fn new(files: F, limits: Limits, seed: u64) -> Self {
        let mut random = fastrand::Rng::with_seed(seed);
        let (view, is_loaded, held, failure, floor, check_at, is_in_doubt, status, buf, notes) = Default::default();
        let checked = random.u32(..).into();
        Self {
            files,
            limits,
            random,
            view,
            is_loaded,
            held,
            failure,
            floor,
            check_at,
            checked,
            is_in_doubt,
            status,
            buf,
            notes,
        }
    }

    pub(crate) fn append(&mut self, batch: &mut Batch) {
        if batch.id == self.status.feed {
            self.attempt(|store| store.append_new(batch));
        }
    }

    pub(crate) fn patch(&mut self, batch: &mut Batch) {
        if self.status.wanted.is_some_and(|wanted| wanted.id == batch.id) {
            self.attempt(|store| store.append_fetched(batch));
        }
    }

    pub(crate) fn backfill(&mut self, batch: &mut Batch) {
        let is_free = batch.id == self.status.feed && self.status.wanted.is_none();
        if !is_free || self.attempt(|store| store.append_missing(batch)) != Some(true) {
            batch.id = 0;
        }
    }

    /// Returns false if the read needs another slice.
    pub(crate) fn read(&mut self, chunk: &mut Chunk) -> bool {
        let is_done = self.attempt(|store| store.read_slice(chunk));
        if is_done.is_none() {
            (chunk.found, chunk.walk) = (None, None);
        }
        is_done.unwrap_or(true)
    }

    pub(crate) fn close(&mut self) {
        self.attempt(|store| store.close_file(PATCH).and_then(|()| store.close_file(HEAD)));
    }

    pub(crate) fn exchange(&mut self, view: &View) -> Status {
        if (view.instance, view.generation) != (self.view.instance, self.view.generation) {
            self.close();
            (self.is_loaded, self.floor) = (false, 0);
        }
        let reaches_further = view.peers_reach.iter().zip(self.view.peers_reach).any(|(now, before)| *now < before);
        let has_news = reaches_further || !(view.peers - self.view.peers).is_empty();
        self.view = *view;
        self.attempt(|store| store.look_after(has_news));
        if !self.is_loaded && self.failure.as_ref().is_none_or(|(_, retry_at)| view.now >= *retry_at) {
            self.is_loaded = true;
            self.attempt(Self::load);
        }
        self.status.health = match (self.is_loaded, &self.failure) {
            (false, Some(_)) => Health::Failed,
            (false, None) => Health::Waiting,
            _ if self.held.is_full => Health::Full,
            _ => Health::Working,
        };
        let synced = self.held.writers[HEAD].as_ref().map_or(self.end(), |head| head.synced);
        let claimed = if self.is_loaded { synced.min(self.held.fed).min(view.last.get()) } else { 0 };
        (self.status.from, self.status.synced) = (OrderNo::new(self.held.from), OrderNo::new(claimed));
        (self.status.seen, self.status.missing) = (view.delivered, self.held.missing);
        self.status.bytes = self.bytes();
        self.status
    }

    /// All that is due by the view's clock.
    fn look_after(&mut self, has_news: bool) -> Result<(), Fault> {
        let View { now, syncs, .. } = self.view;
        if now.since(self.held.opened_at)
            >= self.limits.age.map_or(OPEN_MAX, |age| OPEN_MAX.min(Span::new(age.get() / 4)))
        {
            self.close_file(HEAD)?;
        }
        if let Some(head) = self.held.writers[HEAD].as_mut().filter(|_| syncs) {
            head.sync(&mut self.files)?;
        }
        if now >= self.held.look_at {
            let files = self.held.used.len() as u64;
            self.held.look_at = now.plus(LOOK_EVERY).plus(Span::new(files * LOOK_PER_FILE.get()));
            self.compare_directory()?;
            if !self.is_loaded {
                return Ok(());
            }
            self.expire()?;
            self.measure()?;
            self.check_one()?;
        }
        if self.held.is_full && self.make_room(u64::MAX)? {
            (self.held.is_full, self.held.fed) = (false, self.held.fed.min(self.end()));
            self.restart_feed(self.end());
        }
        self.note_oldest()?;
        let needs_older = self.needs_older();
        if !std::mem::replace(&mut self.held.needs_older, needs_older) && needs_older && self.held.fed > 0 {
            self.floor = 0;
            self.begin_round();
        }
        self.poll_round(has_news)?;
        self.note_oldest()
    }

    fn check_one(&mut self) -> Result<(), Fault> {
        let files = self.held.used.len() as u64;
        let pause = Span::new(CHECK_ALL_WITHIN.get() / files.max(64)).max(Span::secs(1));
        if self.view.now < *self.check_at.get_or_insert(self.view.now.plus(pause)) {
            return Ok(());
        }
        (self.check_at, self.checked) = (None, self.checked + 1);
        let entry = self.held.used.get(usize::try_from(self.checked % files.max(1)).unwrap_or(0));
        entry.filter(|it| it.name.kind == Kind::Closed).map_or(Ok(()), |it| scan::check(&mut self.files, it.name))
    }

    fn note_oldest(&mut self) -> Result<(), Fault> {
        let first = self.held.used.first().map_or(0, |it| it.name.first);
        if first != self.status.oldest.get() {
            let ts = self.transaction(first)?.as_deref().and_then(crate::format::view).map(|it| it.ts);
            (self.status.oldest, self.status.oldest_ts) = (OrderNo::new(first), ts.unwrap_or_default());
        }
        Ok(())
    }

    /// Does something with a loaded archive. After a fault, it has to be loaded again.
    fn attempt<T>(&mut self, work: impl FnOnce(&mut Self) -> Result<T, Fault>) -> Option<T> {
        let fault = match self.is_loaded.then(|| work(self))? {
            Ok(result) => return Some(result),
            Err(fault) => fault,
        };
        (self.is_loaded, self.status.wanted) = (false, None);
        let cause = match fault {
            Fault::Damaged(name) => self.set_aside_damaged(name).err()?,
            Fault::Io(cause) => cause,
        };
        if cause.kind() == io::ErrorKind::NotFound && self.held.look_at != LocalTime::default() {
            self.notes.push(load::CHANGED.to_owned());
            return None;
        }
        let text = cause.to_string();
        if self.failure.as_ref().is_none_or(|(known, _)| *known != text) {
            self.notes.push(format!("{text}. This server archives nothing until that is fixed; it tries every second"));
        }
        self.failure = Some((text, self.view.now.plus(RETRY_AFTER)));
        None
    }

    /// The most bytes of one file.
    fn file_size(&self) -> u64 {
        (self.status.limit_bytes / 32).clamp(4 << 10, 32 << 20)
    }

    fn bytes(&self) -> u64 {
        self.held.closed_size + self.held.writers.iter().flatten().map(|it| u64::from(it.len)).sum::<u64>()
    }

    /// The last number in the files.
    fn end(&self) -> u64 {
        self.held.used.last().map_or(self.floor, |it| it.last)
    }

    /// The place of the file that has this number, or else of the first after it.
    fn place_of(&self, order: u64) -> usize {
        self.held.used.partition_point(|it| it.last < order)
    }

    fn has(&self, order: u64) -> bool {
        self.held.used.get(self.place_of(order)).is_some_and(|it| it.name.first <= order)
    }

    /// Opens the file at a place. Also returns memory to read into.
    fn segment(&mut self, at: usize) -> Result<(Segment<'_, F>, &mut Vec<u8>), Fault> {
        let Entry { name, size, .. } = self.held.used[at];
        let segment = match self.held.writers.iter().flatten().find(|it| it.name == name) {
            Some(writer) => Segment::of_writer(&mut self.files, writer),
            None => Segment::open(&mut self.files, name, size)?,
        };
        Ok((segment, &mut self.buf))
    }

    fn transaction(&mut self, order: u64) -> Result<Option<Vec<u8>>, Fault> {
        let mut found = None;
        if self.has(order) {
            let (mut segment, buf) = self.segment(self.place_of(order))?;
            segment.by_order((order, 16 << 10), buf, &mut |bytes, _| found.replace(bytes.to_vec()).is_some())?;
        }
        Ok(found)
    }

    /// Must follow every change of which files there are.
    fn recount(&mut self) {
        let Loaded { used, surplus, writers, closed_size, missing, from, .. } = &mut self.held;
        let is_closed = |it: &&Entry| writers.iter().flatten().all(|open| open.name != it.name);
        *closed_size = used.iter().chain(&*surplus).filter(is_closed).map(|it| it.size).sum();
        *missing = used.windows(2).map(|two| two[1].name.first - two[0].last - 1).sum();
        // A patch counts only once it is closed, and so synced.
        let is_patch = |it: &Entry| writers[PATCH].as_ref().is_some_and(|open| open.name == it.name);
        let after_hole = used.windows(2).rev().find(|two| two[0].last + 1 < two[1].name.first || is_patch(&two[0]));
        *from = after_hole.map(|two| &two[1]).or(used.first()).map_or(self.floor + 1, |it| it.name.first);
    }

    fn restart_feed(&mut self, resume: u64) {
        (self.status.feed, self.status.resume) = (self.status.feed + 1, OrderNo::new(resume));
    }
}
