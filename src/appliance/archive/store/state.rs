//! The state of one archive, and what follows from it without a change.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use ordain_types::{LocalTime, NodeId, Span, Timestamp};

use super::hints::Hints;
use super::in_use::{FilesInUse, Index};
use super::inquiries::Inquiries;
use super::peers::{Peers, Question};
use super::roster::Roster;
use super::spares::{Doubts, Failure, Spares};
use crate::chain::{Mark, Origin};
use crate::files::{FailedRead, Fault, Files};
use crate::filter::FILTERS_BYTES;
use crate::holdings::{Extent, Survey};
use crate::jobs::{Asker, Counters, View, Wanted};
use crate::name::Name;
use crate::numbers::Numbers;
use crate::rules::gone::{SILENCE_TIMEOUT, gone};
use crate::rules::held;
use crate::rules::holes::SharedHoles;
use crate::segment::Segment;
use crate::space::Space;
use crate::writer::Writer;

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The most bytes of all files.
    pub size: u64,
    /// Older files are deleted, unless a cursor needs them.
    pub age: Option<Span>,
}

/// Why some work has stopped.
#[derive(Debug)]
pub(super) enum Trouble {
    Damaged(Name),
    Unreadable(Name, io::Error),
    /// The directory could not be listed or changed.
    Disk(io::Error),
}

impl Trouble {
    pub(super) fn of_read(name: Name, fault: Fault) -> Self {
        match fault {
            Fault::Damaged(damaged) => Self::Damaged(damaged),
            // Work on several files names the one that has failed, which need not be `name`.
            Fault::Io(cause) => match cause.downcast::<FailedRead>() {
                Ok(of_other) => Self::Unreadable(of_other.name, of_other.cause),
                Err(cause) => Self::Unreadable(name, cause),
            },
        }
    }
}

impl From<io::Error> for Trouble {
    fn from(cause: io::Error) -> Self {
        Self::Disk(cause)
    }
}

/// Whether new transactions are stored. Reads go on in every state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Writing {
    #[default]
    Working,
    Full,
    Failed {
        retry_at: LocalTime,
    },
}

/// Where transactions come from. Each source has its own open file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// Its file, the *head*, is in use while it is open. The others come into use once they are closed.
    Feed,
    Peer,
    Backlog,
    Spare,
}

impl Source {
    pub(super) const ALL: [Self; 4] = [Self::Feed, Self::Peer, Self::Backlog, Self::Spare];
}

#[derive(Debug)]
pub(super) struct OpenFile {
    pub(super) writer: Writer,
    /// The transaction before its first, if that is known.
    pub(super) before: Option<Mark>,
    pub(super) first_ts: Timestamp,
    pub(super) opened_at: LocalTime,
    /// It is closed at this size, also if the disk has less room by then.
    pub(super) size_max: u64,
}

/// What is written from one source.
#[derive(Debug, Default)]
pub(super) struct Output {
    pub(super) file: Option<OpenFile>,
    /// That of a file which would begin after the source's last transaction.
    pub(super) origin: Origin,
}

/// How far the ledger has passed its transactions on.
#[derive(Debug, Default)]
pub(super) struct Feed {
    /// The id in the first status. Batches that were sent before that have none, and count as its own.
    pub(super) first_id: u64,
    /// The number at which it was last told to begin.
    pub(super) resume: u64,
    /// It stores no number before this one: those have expired, would not fit, or were stored already. If one of them
    /// is missing later, the peers are asked for it, even while the ledger retains it.
    pub(super) stores_from: u64,
    /// The last number that it has passed on. Files are not read beyond it, since a rollback may have taken that back.
    pub(super) through: u64,
    /// The first number that is ordered after the load, until the feed has passed it.
    pub(super) start: Option<u64>,
    /// The last transaction that has found no room.
    pub(super) unstored: Vec<u8>,
    /// The ledger's transactions that have contradicted a file, the latest first.
    pub(super) contradictions: Vec<Mark>,
}

/// The ledger has skipped the newest of the files that were here before. They are not read until the peers were asked
/// whether they are of this history.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unconfirmed {
    pub(super) through: u64,
    pub(super) since: LocalTime,
}

/// What becomes of the transactions that a peer sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Store,
    /// They are only shown to the inquiries.
    Search,
}

/// A question that a peer is answering.
#[derive(Debug)]
pub(super) struct Fetch {
    pub(super) purpose: Purpose,
    pub(super) question: Question,
    pub(super) wanted: Wanted,
    pub(super) received: Numbers,
    /// When it began, some peer had yet to be asked for a missing number for the first time.
    pub(super) expects_files: bool,
}

/// All that is forgotten when the ledger is replaced, since its history may be another.
#[derive(Debug, Default)]
pub(super) struct History {
    /// The directory has been listed.
    pub(super) is_listed: bool,
    /// The length of the longest record that was to begin a file.
    pub(super) longest_first_record: u64,
    pub(super) in_use: FilesInUse,
    pub(super) spares: Spares,
    pub(super) doubts: Doubts,
    /// The files that were found while the disk took no sync. They are read, but nothing relies on them.
    pub(super) unsynced: BTreeSet<Name>,
    /// By [`Source`].
    pub(super) outputs: [Output; Source::ALL.len()],
    pub(super) writing: Writing,
    pub(super) feed: Feed,
    pub(super) unconfirmed: Option<Unconfirmed>,
    pub(super) peers: Peers,
    pub(super) fetch: Option<Fetch>,
    /// The last fetches have ended because files could not be read here.
    pub(super) failed_fetches: Option<Failure>,
    /// That of the fetch which has begun last.
    pub(super) last_purpose: Option<Purpose>,
    /// The settings have asked to delete all up to this number.
    pub(super) expired_through: u64,
    /// The files that look older than `archive.age`, and since when they have done so.
    pub(super) old_since: BTreeMap<Name, LocalTime>,
    /// The file that was deleted last. Its timestamp shows that cursors need nothing before it.
    pub(super) deleted: Option<Extent>,
    /// The numbers of each participant that cursors need, and that were found in the files in use.
    pub(super) sequences: BTreeMap<NodeId, Numbers>,
    /// What was deleted unasked.
    pub(super) lost: Numbers,
    pub(super) shared_holes: SharedHoles,
    pub(super) hints: Hints,
    pub(super) roster: Roster,
    pub(super) inquiries: Inquiries,
    /// The numbers that peers were told this archive lacks. They rely on that until the revision changes.
    pub(super) denied: Numbers,
    pub(super) list_at: LocalTime,
}

/// What an operator should know.
#[derive(Debug, Default)]
pub(super) struct Log {
    pub(super) notes: Vec<String>,
    /// The disk was compared with `archive.size`, which is done once.
    pub(super) has_checked_disk: bool,
    /// The error of the disk that was noted last, until the feed is stored again.
    pub(super) failure: Option<String>,
    /// When a file that cannot be read, and one deleted for the disk's sake, may be noted again.
    pub(super) unreadable_at: LocalTime,
    pub(super) next_shortened_note_at: LocalTime,
    /// When a cursor's loss may be noted again.
    pub(super) loss_at: LocalTime,
    /// When a sequence that may have begun in a hole may be noted again.
    pub(super) next_undecided_note_at: LocalTime,
}

pub(crate) struct Store<F> {
    pub(super) files: F,
    pub(super) limits: Limits,
    pub(crate) silence_timeout: Span,
    /// The most memory of all filters.
    pub(crate) filters_bytes: usize,
    pub(super) random: fastrand::Rng,
    pub(super) view: View,
    pub(super) history: History,
    /// It changes whenever the ledger has to pass its transactions on anew, and so whenever a file is withdrawn.
    pub(super) feed_id: u64,
    /// It changes whenever transactions become readable that have not come from the ledger.
    pub(super) revision: u64,
    /// The most bytes that setting and disk allow, when that was last measured.
    pub(super) limit_bytes: u64,
    pub(super) space: Space,
    /// When the next file is checked in full, and a count that says which.
    pub(super) check_at: Option<LocalTime>,
    pub(super) checks: usize,
    pub(super) counters: Counters,
    pub(super) log: Log,
    buffer: Vec<u8>,
}

/// What it holds and waits for, in two lines.
impl<F> std::fmt::Debug for Store<F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let History { in_use, writing, feed, unconfirmed, expired_through, spares, peers, fetch, inquiries, .. } =
            &self.history;
        let View { retained_from, last, need, .. } = self.view;
        writeln!(
            f,
            "holds {}; ledger {retained_from} to {last}; {writing:?}, {feed:?}, {unconfirmed:?}, expired {expired_through}, {need:?}",
            in_use.numbers()
        )?;
        write!(f, "{peers:?}, {fetch:?}, {spares:?}, {inquiries:?}")
    }
}

impl<F: Files> Store<F> {
    pub(crate) fn new(files: F, limits: Limits, seed: u64) -> Self {
        let mut random = fastrand::Rng::with_seed(seed);
        Self {
            files,
            limits,
            silence_timeout: SILENCE_TIMEOUT,
            filters_bytes: FILTERS_BYTES,
            view: View::default(),
            history: History::default(),
            feed_id: 0,
            // Peers must not take it for that of an earlier process.
            revision: seed >> 1,
            limit_bytes: limits.size,
            space: Space::default(),
            check_at: None,
            // A server that restarts often would otherwise check only its first files.
            checks: random.u32(..) as usize,
            counters: Counters::default(),
            log: Log::default(),
            buffer: Vec::new(),
            random,
        }
    }

    pub(crate) fn take_notes(&mut self) -> Vec<String> {
        std::mem::take(&mut self.log.notes)
    }

    pub(super) const fn output(&mut self, source: Source) -> &mut Output {
        &mut self.history.outputs[source as usize]
    }

    pub(super) const fn head(&self) -> Option<&OpenFile> {
        self.history.outputs[Source::Feed as usize].file.as_ref()
    }

    pub(super) fn open_files(&self) -> impl Iterator<Item = &Writer> {
        self.history.outputs.iter().filter_map(|output| Some(&output.file.as_ref()?.writer))
    }

    pub(super) const fn has_failed(&self) -> bool {
        matches!(self.history.writing, Writing::Failed { .. })
    }

    /// The most bytes of one file.
    pub(super) fn file_size(&self) -> u64 {
        // A file takes its first record whatever its size, and must still fit the room that was made for it. The
        // header, the origin and the index of one record take less than 2 KiB.
        let least = (self.history.longest_first_record + (2 << 10)).max(4 << 10);
        (self.limit_bytes / 32).clamp(least, 32 << 20)
    }

    /// The size of the files that are not being written.
    pub(super) fn settled_bytes(&self) -> u64 {
        let head = self.head().map_or(0, |head| head.writer.len.into());
        let spares = self.history.spares.iter().map(|spare| spare.size);
        spares.fold(self.history.in_use.bytes() - head, u64::saturating_add)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.open_files().map(|writer| writer.len.into()).fold(self.settled_bytes(), u64::saturating_add)
    }

    /// The first number that may be read.
    pub(super) fn readable_from(&self) -> u64 {
        self.history.unconfirmed.map_or(0, |unconfirmed| unconfirmed.through) + 1
    }

    /// The numbers that are neither here nor, as far as this asker is concerned, anywhere else.
    pub(super) fn gone(&self, asker: Asker) -> Numbers {
        let history = &self.history;
        let mut may_be_here = history.in_use.numbers().with(&history.spares.undecided());
        // What the ledger has not fed yet may still be stored here.
        may_be_here.insert(history.feed.through + 1..=u64::MAX);
        for writer in self.open_files() {
            may_be_here.insert(writer.name.first..=writer.last);
        }
        gone(&history.peers.witnesses(), asker, history.expired_through, self.silence_timeout, self.view.now)
            .without(&may_be_here)
    }

    /// Sorts the numbers that cursors need.
    pub(super) fn survey(&self) -> Survey {
        let Some(need) = self.view.need else { return Survey::default() };
        let deleted = self.history.deleted.filter(|extent| extent.last_ts < need.since);
        let extents: Vec<Extent> =
            deleted.into_iter().chain(self.history.in_use.iter().map(|file| file.extent)).collect();
        held::survey(need, &extents, &self.gone(Asker::Cursor))
    }

    /// Opens the file in use that has this index. `look` also gets memory to read into.
    pub(super) fn look_into<T>(
        &mut self,
        index: usize,
        look: impl FnOnce(&mut Segment<'_, F>, &mut Vec<u8>) -> Result<T, Fault>,
    ) -> Result<T, Trouble> {
        let file = &self.history.in_use[index];
        let segment = match &file.index {
            Index::Closed => Segment::open(&mut self.files, file.name, file.size),
            Index::Borrowed(writer) => Ok(Segment::of_writer(&mut self.files, writer)),
            Index::Head => {
                let head = self.history.outputs[Source::Feed as usize].file.as_ref();
                Ok(Segment::of_writer(&mut self.files, &head.expect("the head is withdrawn with its writer").writer))
            }
        };
        let found = segment.and_then(|mut segment| look(&mut segment, &mut self.buffer));
        found.map_err(|fault| Trouble::of_read(file.name, fault))
    }

    /// The transaction with this number, if a file in use has it.
    pub(super) fn mark_at(&mut self, order: u64) -> Result<Option<Mark>, Trouble> {
        if !self.history.in_use.numbers().contains(order) {
            return Ok(None);
        }
        self.look_into(self.history.in_use.seek(order), |segment, _| segment.mark_at(order).map(Some))
    }
}
