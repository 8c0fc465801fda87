//! Reads a whole stats file, of a running or a dead server, into values by name.
//!
//! **How torn reads are avoided.** The file is mapped and every cell is loaded as one atomic word, so it is old or new
//! but never mixed, which `read(2)` does not guarantee. Each error is guarded by a version (`errors`). Two cells may be
//! from different moments.
//! **Truncation.** The length is checked before and after reading. If the file is truncated in between, the missing
//! page reads as zeros (`sigbus`) and the second check detects it. **Replacement.** A restarting server renames its new
//! file over the old one. If the path names a different file after reading, it is read again.
//! **Limits**: [`super::FILE_MAX`] bytes. **Not here**: what the names mean (`metrics`), printing (`cli`).
use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use super::cells::{Distribution, Kind};
use super::directory::{BlockEntry, Directory, Front, FrontError, MetricEntry};
use super::errors::{CHANGES, Errors, Noted, PanicMessage, SLOT_WORDS, SLOTS};
use super::file::{Mirror, Region, Word};
use super::metrics::{Block, NAME_WORDS, SHARES};
use super::process::Process;
use super::{FILE_MAX, HEADER_LEN};

/// Maximum number of attempts to read a file that is being replaced.
const TRIES: usize = 5;

/// Why a stats file could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// It cannot be opened or read.
    #[error("{path}: {cause}", path = path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The system's answer.
        #[source]
        cause: io::Error,
    },
    /// It is not a stats file, or not intact.
    #[error("{path}: {what}; {fix}", path = path.display(), fix = fix(what))]
    Front {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        #[source]
        what: FrontError,
    },
    /// It was replaced again and again while it was read.
    #[error("{path}: the file was replaced {TRIES} times while being read, which means that \
        its server keeps restarting. Check the server's log, then try again", path = path.display())]
    Replaced {
        /// The file.
        path: PathBuf,
    },
}

fn fix(what: &FrontError) -> &'static str {
    match what {
        FrontError::Foreign => {
            "pass the file that `ordain serve` keeps in its `state_dir`, such as \
             /var/lib/ordain/state-1/server-1.stats"
        }
        FrontError::Version { .. } => "read it with the version of `ordain` that wrote it",
        FrontError::Truncated { .. } => {
            "the rest of the file cannot be recovered. The server itself may be healthy, so query it with `ordain \
             status --config FILE`"
        }
        FrontError::Damaged(_) => {
            "something has modified the file. The server itself may be healthy, so query it with `ordain status \
             --config FILE`"
        }
    }
}

/// A metric of one block, as read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Read {
    /// How it was declared.
    pub entry: MetricEntry,
    words: Vec<u64>,
}

impl Read {
    /// Builds a metric that did not come from a file, from the words of its known elements.
    #[must_use]
    pub const fn new(entry: MetricEntry, words: Vec<u64>) -> Self {
        Self { entry, words }
    }

    /// One element's value, if it is a counter or a gauge.
    #[must_use]
    pub fn value(&self, element: usize) -> Option<u64> {
        if self.entry.kind == Kind::Histogram { None } else { self.words.get(element).copied() }
    }

    /// Elements and their values, if it is a counter or a gauge.
    pub fn values(&self) -> impl Iterator<Item = (&str, u64)> {
        let names = self.entry.elements.iter().map(String::as_str);
        names.enumerate().filter_map(|(at, name)| Some((name, self.value(at)?)))
    }

    /// One element, if it is a histogram.
    #[must_use]
    pub fn distribution(&self, element: usize) -> Option<Distribution> {
        if self.entry.kind != Kind::Histogram {
            return None;
        }
        let words = self.entry.kind.words();
        Distribution::from_words(self.words.get(element * words..(element + 1) * words)?)
    }
}

/// One block, as read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadBlock {
    /// Its kind.
    pub name: String,
    /// Distinguishes several blocks of the same kind.
    pub instance: String,
    /// Its metrics.
    pub metrics: Vec<Read>,
}

/// One of the busiest principals, according to flow control.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Share {
    /// Its name.
    pub principal: String,
    /// Its requests in flight.
    pub under_way: u64,
    /// Its part of the window.
    pub part: u64,
}

impl Share {
    /// Builds a share from the values in a server's metrics; `None` if the name is empty.
    #[must_use]
    pub fn of(name: [u64; NAME_WORDS], under_way: u64, part: u64) -> Option<Self> {
        Some(Self { principal: principal_name(name)?, under_way, part })
    }
}

/// A name that is stored in words and padded with zeros; `None` if it is empty.
pub(crate) fn principal_name(words: [u64; NAME_WORDS]) -> Option<String> {
    let bytes: Vec<u8> = words.into_iter().flat_map(u64::to_le_bytes).take_while(|byte| *byte != 0).collect();
    String::from_utf8(bytes).ok().filter(|name| !name.is_empty())
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({} in flight, fair share {})", self.principal, self.under_way, self.part)
    }
}

impl ReadBlock {
    /// The busiest principals, as far as their names are known.
    pub fn shares(&self) -> impl Iterator<Item = Share> + '_ {
        let value = |name: &str, at: usize| self.metric(name).and_then(|metric| metric.value(at)).unwrap_or(0);
        (0..SHARES).filter_map(move |at| {
            let name = std::array::from_fn(|word| value("share_name", at * NAME_WORDS + word));
            Share::of(name, value("share_under_way", at), value("share_part", at))
        })
    }

    /// A metric by name.
    #[must_use]
    pub fn metric(&self, name: &str) -> Option<&Read> {
        self.metrics.iter().find(|metric| metric.entry.name == name)
    }

    /// The value of a metric of one element.
    #[must_use]
    pub fn value(&self, name: &str) -> Option<u64> {
        self.metric(name)?.value(0)
    }

    /// The histogram of a metric of one element.
    #[must_use]
    pub fn distribution(&self, name: &str) -> Option<Distribution> {
        self.metric(name)?.distribution(0)
    }
}

/// A whole file, as read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// The process that wrote it.
    pub process: Process,
    /// When that process started (wall clock).
    pub started_ns: u64,
    /// Constant labels, by name.
    pub labels: serde_json::Map<String, serde_json::Value>,
    /// The blocks.
    pub blocks: Vec<ReadBlock>,
    /// Distinct errors.
    pub errors: Vec<Noted>,
    /// The last epoch changes, in the order they were entered ([`super::errors::CHANGES`]).
    pub changes: Vec<Noted>,
    /// The number of errors whose text is lost because the server died while writing them.
    pub errors_torn: usize,
    /// The reason for the panic, if one ended the server.
    pub panic_message: Option<Noted>,
}

impl Snapshot {
    /// Reads a file.
    ///
    /// # Errors
    /// [`ReadError`].
    pub fn read(path: &Path) -> Result<Self, ReadError> {
        let fail = |cause| ReadError::Io { path: path.to_owned(), cause };
        for _ in 0..TRIES {
            // Open without blocking, in case the path names a pipe.
            let file = OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(path).map_err(fail)?;
            let held = file.metadata().map_err(fail)?;
            if held.is_dir() {
                return Err(fail(io::ErrorKind::IsADirectory.into()));
            }
            if !held.is_file() {
                return Err(ReadError::Front { path: path.to_owned(), what: FrontError::Foreign });
            }
            let read = Self::of_file(&file, held.len());
            // The result counts only if no restarting server has replaced the file meanwhile.
            let now = fs::metadata(path).map_err(fail)?;
            if (now.dev(), now.ino()) == (held.dev(), held.ino()) {
                return read.map_err(|unread| unread.at(path));
            }
        }
        Err(ReadError::Replaced { path: path.to_owned() })
    }

    fn of_file(file: &File, len_before: u64) -> Result<Self, Unread> {
        let front = read_front(file, len_before)?;
        let region = Region::to_read(file, front.header.file_len)?;

        let errors = ErrorTable::read(&front.directory, &region, "");
        let mut changes = ErrorTable::read(&front.directory, &region, CHANGES);
        changes.entries.sort_by_key(|change| change.first_ns);
        let panic_block = front.directory.blocks.iter().find(|block| block.name == PanicMessage::NAME);
        let panic = panic_block.and_then(|block| region.block::<PanicMessage>(block.at));
        let panic_message = panic.and_then(|panic| panic.slot.read().ok().flatten());
        let snapshot = Self {
            process: front.header.process,
            started_ns: front.header.started_ns,
            labels: front.labels.clone(),
            blocks: blocks(&front.directory, &region),
            errors: errors.entries,
            changes: changes.entries,
            errors_torn: errors.torn + changes.torn,
            panic_message,
        };
        // A file that was truncated meanwhile has read as zeros.
        let len_after = file.metadata()?.len();
        let wants = front.header.file_len as u64;
        if len_after != wants || region.has_lost_page() {
            return Err(FrontError::Truncated { has: len_after.min(wants), wants }.into());
        }
        Ok(snapshot)
    }

    /// The blocks of a kind.
    pub fn of_kind(&self, name: &str) -> impl Iterator<Item = &ReadBlock> {
        self.blocks.iter().filter(move |block| block.name == name)
    }

    /// The first block of a kind.
    #[must_use]
    pub fn block(&self, name: &str) -> Option<&ReadBlock> {
        self.of_kind(name).next()
    }

    /// The sum of a metric over all blocks of a kind; `None` if none has it.
    #[must_use]
    pub fn sum(&self, block: &str, metric: &str) -> Option<u64> {
        self.of_kind(block).filter_map(|block| block.value(metric)).reduce(u64::saturating_add)
    }

    /// A histogram of all blocks of a kind together; `None` if none has it.
    #[must_use]
    pub fn distribution(&self, block: &str, metric: &str) -> Option<Distribution> {
        let found = self.of_kind(block).filter_map(|block| block.distribution(metric));
        found.reduce(|sum, other| sum.plus(&other))
    }
}

/// A table of errors or of epoch changes, as read.
#[derive(Default)]
struct ErrorTable {
    entries: Vec<Noted>,
    /// How many slots were left in the middle of a write.
    torn: usize,
}

impl ErrorTable {
    /// It is empty if the file has no such table.
    fn read(directory: &Directory, region: &Region, instance: &str) -> Self {
        let mut table = Self::default();
        let is_wanted = |block: &&BlockEntry| block.name == Errors::NAME && block.instance == instance;
        let entry = directory.blocks.iter().find(is_wanted);
        let Some(block) = entry.and_then(|entry| region.block::<Errors>(entry.at)) else { return table };
        for slot in &block.slots {
            match slot.read() {
                Ok(Some(noted)) => table.entries.push(noted),
                Ok(None) => {}
                Err(_) => table.torn += 1,
            }
        }
        table
    }
}

/// The blocks that have metrics.
fn blocks(directory: &Directory, region: &Region) -> Vec<ReadBlock> {
    let load = |at: usize| region.block::<Word>(at).map_or(0, Word::get);
    let blocks = directory.blocks.iter().map(|block| {
        let metrics = directory.metrics.get(&block.name).map_or(&[][..], Vec::as_slice);
        let read = |entry: &MetricEntry| {
            let words = (0..entry.words()).map(|word| load(block.at + entry.at + word * 8)).collect();
            Read { entry: entry.clone(), words }
        };
        let metrics = metrics.iter().map(read).collect();
        ReadBlock { name: block.name.clone(), instance: block.instance.clone(), metrics }
    });
    blocks.filter(|block| !block.metrics.is_empty()).collect()
}

/// Reads this process's own metrics where their owners write them, so that no disk is involved.
#[derive(Clone, Debug)]
pub struct InMemory {
    region: Arc<Region>,
    directory: Arc<Directory>,
    constant: Snapshot,
}

impl InMemory {
    /// Reads the live metrics of this process, which started at `started_ns`.
    #[must_use]
    pub fn new(mirror: &Mirror, directory: Directory, started_ns: u64) -> Self {
        let constant = Snapshot { started_ns, ..Snapshot::default() };
        Self { region: mirror.live(), directory: Arc::new(directory), constant }
    }

    /// Sets the labels that every snapshot carries.
    pub fn label(&mut self, labels: &serde_json::Value) {
        self.constant.labels = labels.as_object().cloned().unwrap_or_default();
    }

    /// The metrics now, without the tables of errors.
    #[must_use]
    pub fn read(&self) -> Snapshot {
        Snapshot { blocks: blocks(&self.directory, &self.region), ..self.constant.clone() }
    }
}

const _: () = assert!(size_of::<Errors>() == SLOTS * SLOT_WORDS * 8);

/// A mapped block, for repeated reads while its server writes it. Each word is read atomically.
pub struct Live {
    region: Region,
    at: usize,
    metrics: Vec<MetricEntry>,
}

impl Live {
    /// The first block of a kind.
    ///
    /// # Errors
    /// [`ReadError`].
    pub fn open(path: &Path, block: &str) -> Result<Self, ReadError> {
        let fail = |cause| ReadError::Io { path: path.to_owned(), cause };
        let file = File::open(path).map_err(fail)?;
        let has = file.metadata().map_err(fail)?.len();
        let front = read_front(&file, has).map_err(|unread| unread.at(path))?;
        let region = Region::to_read(&file, front.header.file_len).map_err(fail)?;
        let at = front.directory.blocks.iter().find(|found| found.name == block).map(|found| found.at);
        let at = at.ok_or_else(|| fail(io::ErrorKind::NotFound.into()))?;
        let metrics = front.directory.metrics.get(block).cloned().unwrap_or_default();
        Ok(Self { region, at, metrics })
    }

    /// The value of a metric of one element now; 0 if there is none.
    #[must_use]
    pub fn value(&self, name: &str) -> u64 {
        let metric = self.metrics.iter().find(|metric| metric.name == name);
        let word = metric.and_then(|metric| self.region.block::<Word>(self.at + metric.at));
        word.map_or(0, Word::get)
    }
}

enum Unread {
    Io(io::Error),
    Front(FrontError),
}

ordain_types::error_from!(Unread: Io(io::Error), Front(FrontError));

impl Unread {
    fn at(self, path: &Path) -> ReadError {
        match self {
            Self::Io(cause) => ReadError::Io { path: path.to_owned(), cause },
            Self::Front(what) => ReadError::Front { path: path.to_owned(), what },
        }
    }
}

/// Reads the front of a file that `has` so many bytes. Plain reads do, since a published front never changes.
fn read_front(file: &File, has: u64) -> Result<Front, Unread> {
    let head_len = usize::try_from(has).unwrap_or(usize::MAX).min(HEADER_LEN);
    let mut bytes = vec![0; head_len];
    file.read_exact_at(&mut bytes, 0)?;
    if has > FILE_MAX {
        return Err(FrontError::Foreign.into());
    }
    bytes.resize(Front::len(&bytes, has)?, 0);
    file.read_exact_at(&mut bytes, 0)?;
    Ok(Front::decode(&bytes)?)
}
