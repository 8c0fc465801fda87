//! The copies of archives that a command reads, and where they are.
//!
//! **Invariant**: it changes no source. **Not here**: which files are of one history ([`ordain_archive::chain`]).

use std::fmt::Display;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use ordain_archive::chain::{Mark, Piece};
use ordain_archive::offline::{Copies, Copy, Depth, FILE_MAX, File, Lineage};
use ordain_archive::{Fault, Files, Loose, Name};
use ordain_disk::paths::{entries, is_dir};
use ordain_keys::regular;
use ordain_protocol::ledger::Ledger;
use ordain_protocol::restore::RecoveredState;
use ordain_types::{Instance, OrderNo, mutate};
use ordain_wire::data::cursor::CursorId;

use crate::backup::enclosed::Enclosed;
use crate::error::Error;
use crate::notices::Notices;
use crate::paths::{dirs_under, is_same_path};

/// So many files are named in a message.
const NAMED_MAX: usize = 4;

/// A copy of the archive, whether its files are in a directory or in a backup.
type AnyCopy = Copy<Box<dyn Files>>;

/// Why a command reads an archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The operator has named it.
    Given,
    /// The command has come across it by itself.
    Found,
}

#[derive(Debug)]
struct Source {
    /// A directory, one archive file, or a backup.
    path: PathBuf,
    /// What has the files: that directory, the archive file's directory, or the backup.
    dir: PathBuf,
    origin: Origin,
    /// The files, if they are within a backup.
    enclosed: Option<Enclosed>,
}

impl Source {
    /// `None` if there is no file of an archive at the path.
    fn open(path: &Path, origin: Origin) -> Result<Option<(Self, AnyCopy)>, Error> {
        let failed = |cause| Error::io(path.display(), cause);
        let Some(copy) = Copy::open(path).map_err(failed)? else { return Ok(None) };
        let dir = if is_dir(path).map_err(failed)? { path.to_owned() } else { path.with_file_name(".") };
        Ok(Some((Self { path: path.to_owned(), dir, origin, enclosed: None }, copy.boxed())))
    }
}

/// Some directories and files, read as one archive.
#[derive(Debug)]
pub struct Archives<F = Box<dyn Files>> {
    copies: Copies<F>,
    /// In the order of [`Piece::source`].
    sources: Vec<Source>,
    /// What cursors or retries need, and only the ledger had before a replay.
    pub(crate) unarchived: Loose,
    /// The cursors of the standbys whose directories are among the sources.
    standby_cursors: Vec<CursorId>,
}

impl<F> Default for Archives<F> {
    fn default() -> Self {
        Self {
            copies: Copies::default(),
            sources: Vec::new(),
            unarchived: Loose::default(),
            standby_cursors: Vec::new(),
        }
    }
}

impl Archives {
    /// The archives among some sources, and the other sources.
    pub fn among(paths: &[PathBuf], depth: Depth, notices: Notices) -> Result<(Self, Vec<PathBuf>), Error> {
        let mut archives = Self::default();
        let mut others = Vec::new();
        for path in paths {
            archives.add_given(path, depth, notices)?;
            if archives.source_at(path).is_none() {
                others.push(path.clone());
            }
        }
        Ok((archives, others))
    }

    /// Adds the files of an archive at a path, if there are any.
    pub(crate) fn add_given(&mut self, path: &Path, depth: Depth, notices: Notices) -> Result<(), Error> {
        if self.source_at(path).is_some() {
            return Ok(());
        }
        warn_of_renamed(path, notices)?;
        self.open(path, Origin::Given, depth)
    }

    /// Adds a directory that the operator has not named, and so could not leave out if it failed.
    pub(crate) fn add_found(&mut self, dir: &Path, notices: Notices) {
        if self.source_at(dir).is_none()
            && let Err(error) = self.open(dir, Origin::Found, Depth::Ends)
        {
            notices.warn(format_args!("skipping an archive: {error}"));
        }
    }

    /// Calls `add_found` for each directory directly under `parent`. A failure is only a warning.
    pub(crate) fn add_found_under(&mut self, parent: &Path, notices: Notices) {
        match dirs_under(parent) {
            Ok(dirs) => {
                for dir in dirs {
                    self.add_found(&dir, notices);
                }
            }
            Err(cause) => notices.warn(format_args!("{}: {cause}; any archive in it is skipped", parent.display())),
        }
    }

    /// Adds the archive files within some backups. They count as found, since they never continue a ledger.
    pub fn add_enclosed(&mut self, backups: impl IntoIterator<Item = Enclosed>) -> Result<(), Error> {
        for enclosed in backups {
            let path = enclosed.backup().to_owned();
            let files: Box<dyn Files> = Box::new(enclosed.clone());
            let copy = Copy::of(files).map_err(|cause| Error::io(path.display(), cause))?;
            let source = Source { dir: path.clone(), path, origin: Origin::Found, enclosed: Some(enclosed) };
            self.add(source, copy, Depth::Ends)?;
        }
        Ok(())
    }

    /// All bytes of a piece's file.
    pub(crate) fn bytes_of(&self, piece: &Piece) -> io::Result<Vec<u8>> {
        let source = &self.sources[piece.source];
        if let Some(enclosed) = &source.enclosed {
            return enclosed.bytes_of(&piece.name);
        }
        let mut bytes = Vec::new();
        // Whatever lies beyond the greatest size of an archive's file is junk.
        regular::open(&source.dir.join(piece.name.to_string()))?.take(FILE_MAX.into()).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn open(&mut self, path: &Path, origin: Origin, depth: Depth) -> Result<(), Error> {
        let Some((source, copy)) = Source::open(path, origin)? else { return Ok(()) };
        self.add(source, copy, depth)
    }

    /// Adds those files at a path that can be read. Returns the error of the first that cannot.
    pub(crate) fn add_readable(&mut self, path: &Path, notices: Notices) -> Result<Option<Error>, Error> {
        warn_of_renamed(path, notices)?;
        let Some((source, copy)) = Source::open(path, Origin::Given)? else { return Ok(None) };
        self.sources.push(source);
        let unread = self.copies.add_readable(copy, Depth::Ends);
        Ok(unread.map(|fault| failed(&path.display(), fault)))
    }

    pub(crate) fn source_at(&self, path: &Path) -> Option<usize> {
        self.sources.iter().position(|source| source.path == path || is_same_path(&source.path, path))
    }
}

impl<F: Files> Archives<F> {
    /// Adds the files of a simulated disk. Those that the operator gives come first.
    pub fn add_disk(&mut self, name: &Path, files: F, origin: Origin) -> Result<(), Error> {
        let copy = Copy::of(files).map_err(|cause| Error::io(name.display(), cause))?;
        self.add(Source { path: name.to_owned(), dir: name.to_owned(), origin, enclosed: None }, copy, Depth::Ends)
    }

    fn add(&mut self, source: Source, copy: Copy<F>, depth: Depth) -> Result<(), Error> {
        self.copies.add(copy, depth).map_err(|fault| failed(&source.path.display(), fault))?;
        self.sources.push(source);
        Ok(())
    }

    /// Notes that `dir` is the directory of the standby with this cursor, and lets its open files end where they are
    /// torn (R-STANDBY-ACK). The follower has acknowledged nothing from there on, so that is no gap in the order.
    pub fn note_standby(&mut self, dir: &Path, cursor: CursorId, notices: Notices) -> Result<(), Error> {
        self.standby_cursors.push(cursor);
        mutate!(EndAtTear => return Ok(()));
        for index in 0..self.sources.len() {
            let found_in = &self.sources[index].dir;
            if found_in != dir && !is_same_path(found_in, dir) {
                continue;
            }
            let left_out = self.read(|copies| copies.end_at_tears(index))?;
            if !left_out.is_empty() {
                notices.warn(format_args!(
                    "{}: skipping order numbers {left_out}, because an unfinished archive file has a gap before them. \
                     A power cut can leave such a gap, but only in data that the standby had not yet acknowledged. \
                     If there was no power cut, the disk is damaged",
                    dir.display()
                ));
            }
        }
        Ok(())
    }

    /// R-STANDBY-SUCCESSOR: removes the standbys' cursors, for which nobody would acknowledge in the successor. This
    /// gives up the entries that journals hold beyond the ledger.
    pub(crate) fn remove_standby_cursors(&self, recovered: &mut RecoveredState) {
        mutate!(RemoveStandbyCursor => return);
        for cursor in &self.standby_cursors {
            recovered.settle_backlogs();
            recovered.remove_cursor(*cursor);
        }
    }

    pub(crate) const fn has_standby(&self) -> bool {
        !self.standby_cursors.is_empty()
    }

    /// Forgets the files of some instances.
    pub(crate) fn leave_out(&mut self, instances: &[Instance]) {
        self.copies.files.retain(|file| !instances.contains(&file.name.instance));
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.copies.files.is_empty()
    }

    pub(crate) fn is_given(&self, piece: &Piece) -> bool {
        self.sources[piece.source].origin == Origin::Given
    }

    /// Whether a piece is within a backup or a successor's file.
    pub(crate) fn is_enclosed(&self, piece: &Piece) -> bool {
        self.sources[piece.source].enclosed.is_some()
    }

    /// The directory that has a file, unless the operator has given that file.
    pub(crate) fn found_in(&self, name: &Name) -> Option<&Path> {
        // The given sources come first.
        let source = &self.sources[self.files().iter().find(|file| file.name == *name)?.source];
        (source.origin == Origin::Found).then_some(&source.path)
    }

    pub(crate) fn dir_of(&self, piece: &Piece) -> &Path {
        &self.sources[piece.source].dir
    }

    #[must_use]
    pub fn files(&self) -> &[File] {
        &self.copies.files
    }

    /// Reads the files, and names the sources if that fails.
    pub(crate) fn read<T>(&mut self, read: impl FnOnce(&mut Copies<F>) -> Result<T, Fault>) -> Result<T, Error> {
        read(&mut self.copies).map_err(|fault| {
            let paths: Vec<_> = self.sources.iter().map(|source| source.path.to_string_lossy()).collect();
            failed(&paths.join(" or "), fault)
        })
    }
}

/// Warns of archive files that are there only with a further extension, such as `.gz`. They are not read, and their
/// absence would look like the end of the order.
fn warn_of_renamed(dir: &Path, notices: Notices) -> Result<(), Error> {
    let mut renamed = entries(dir).map_err(|cause| Error::io(dir.display(), cause))?;
    let is_renamed = |path: &PathBuf| {
        path.file_stem().and_then(|stem| Name::parse(stem.to_str()?)).is_some() && !path.with_extension("").exists()
    };
    renamed.retain(is_renamed);
    if let Some(first) = renamed.first() {
        notices.warn(format_args!(
            "skipping archive files that appear to be compressed or renamed ({} in total, such as {}); decompress \
             them, or restore their original names",
            renamed.len(),
            first.display()
        ));
    }
    Ok(())
}

fn failed(path: &impl Display, fault: Fault) -> Error {
    match fault {
        Fault::Io(cause) => Error::Archive { what: path.to_string(), cause },
        damaged => Error::no(format!("{path}: {damaged}")),
    }
}

/// Names some files in a message.
pub(crate) fn list_of(names: impl IntoIterator<Item = Name>) -> String {
    let mut names: Vec<String> = names.into_iter().map(|name| name.to_string()).collect();
    names.sort();
    names.dedup();
    if names.len() <= NAMED_MAX {
        return names.join(", ");
    }
    format!(
        "{} and {} more (see the file list of `ordain journal check`)",
        names[..NAMED_MAX].join(", "),
        names.len() - NAMED_MAX
    )
}

#[must_use]
pub fn mark_at(ledger: &Ledger, order: OrderNo) -> Option<Mark> {
    ledger.record(order)?.with_encoded(Mark::of)
}

pub(crate) fn lineage_of(recovered: &RecoveredState) -> Lineage {
    let ledger = recovered.ledger();
    let ends = [ledger.retained_from(), ledger.last_order()];
    let anchors = ends.into_iter().filter_map(|order| mark_at(ledger, order)).collect();
    Lineage { instance: recovered.instance(), ancestry: *ledger.ancestry(), anchors }
}
