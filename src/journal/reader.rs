//! Reads a journal up to its first invalid block, and tells a torn tail from damage (R-READ).
//!
//! **Why it can tell.** Each block says how many blocks were synced when it was written. A power cut spoils only blocks
//! that were not synced, so no block that it leaves can count more than are readable. If one does, synced data is lost.
//! **Limits**: loss that takes all later blocks with it looks like a torn tail. R-ONE-MORE guards against that.

use std::io;
use std::path::PathBuf;

use nix::errno::Errno;
use ordain_protocol::journal::record::{Kind, Record};
use ordain_types::ServerId;

use super::contents::Contents;
use super::error::{Damage, JournalError};
use super::format::{
    BLOCK_HEADER_LEN, BlockHeader, FILE_HEADER_LEN, FIRST_FILE, FileHeader, Position, VERSION, block_len, verify,
};
use super::lineage::Mark;
use super::storage::Storage;
use super::writer::{Files, Space, Tail, Writer};

/// The most bytes that are read at once.
pub(super) const WINDOW: usize = 1 << 20;

/// What a journal holds. Of a damaged one: what precedes the damage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// The id of the server that wrote it.
    pub server: Option<u32>,
    /// The last complete checkpoint. Without one there is nothing to recover.
    pub checkpoint: Option<Contents>,
    pub files: u64,
    /// The length of all files.
    pub allocated_bytes: u64,
    /// The length of all valid blocks.
    pub bytes: u64,
    pub blocks: u64,
    pub records: u64,
    /// The length of the later blocks that were begun but never synced, as far as their headers show.
    pub torn_tail_bytes: u64,
    pub damage: Option<Damage>,
    /// Damage that [`Journal::salvage`] has got past, since a whole checkpoint follows it.
    pub old_damage: Option<Damage>,
}

/// A journal that was verified, and not yet written to.
pub struct Journal<S> {
    pub(super) files: Files<S>,
    pub(super) tail: Tail,
    pub(super) found: Found,
}

impl<S: Storage> Journal<S> {
    /// Verifies the journal of server `me`, and writes nothing. No files are an empty journal. `progress` is given the
    /// bytes read so far, and an upper bound of their total.
    pub fn open(storage: S, me: ServerId, progress: impl FnMut(u64, u64)) -> Result<Self, JournalError> {
        Self::open_while(storage, me, to_the_end(progress))
    }

    /// Like [`Self::open`], but gives up with an error once `goes_on` returns false.
    pub fn open_while(storage: S, me: ServerId, goes_on: impl FnMut(u64, u64) -> bool) -> Result<Self, JournalError> {
        Self::scan(storage, goes_on)?.of(me)
    }

    /// Fails if the journal is another server's.
    pub(super) fn of(mut self, me: ServerId) -> Result<Self, JournalError> {
        self.files.server = me.id().into();
        match self.found.server.filter(|&found| found != self.files.server) {
            Some(found) => Err(JournalError::OtherServer { dir: self.path(), found, me }),
            None => Ok(self),
        }
    }

    /// Like [`Self::open`], for any server's journal.
    pub fn inspect(storage: S, progress: impl FnMut(u64, u64)) -> Result<Self, JournalError> {
        Self::scan(storage, to_the_end(progress))
    }

    fn scan(storage: S, goes_on: impl FnMut(u64, u64) -> bool) -> Result<Self, JournalError> {
        let mut journal = Self { files: Files::new(storage), tail: Tail::default(), found: Found::default() };
        match journal.read_headers().and_then(|()| journal.read_blocks(goes_on)) {
            Ok(()) => {}
            Err(Stop::Damage(damage)) => journal.found.damage = Some(damage),
            Err(stop) => return Err(journal.explain(stop)),
        }
        Ok(journal)
    }

    pub fn found(&self) -> &Found {
        &self.found
    }

    pub fn mark(&self) -> Mark {
        self.tail.mark(self.files.journal)
    }

    pub fn path(&self) -> PathBuf {
        self.files.storage.path().to_owned()
    }

    pub fn storage(&mut self) -> &mut S {
        &mut self.files.storage
    }

    pub fn into_storage(self) -> S {
        self.files.storage
    }

    /// Becomes an empty journal. The caller must get the files out of the way.
    pub(super) fn forget(&mut self) -> &mut S {
        self.tail = Tail { at: Position { file: FIRST_FILE, offset: S::SECTOR }, ..Tail::default() };
        (self.found, self.files.first, self.files.journal) = (Found::default(), FIRST_FILE, 0);
        self.files.lens.clear();
        self.storage()
    }

    /// Passes the records from the last complete checkpoint on to `visit`, until it returns false. After an error,
    /// whatever was built from them must be thrown away.
    pub fn read(&mut self, visit: &mut dyn FnMut(Record<'_>) -> bool) -> Result<(), JournalError> {
        self.replay(visit).map_err(|stop| self.explain(stop))
    }

    /// Syncs what was read, and allocates the files that `space` asks for. Refuses a damaged journal. `rng` must not
    /// repeat what it gave an earlier process.
    pub fn into_writer(self, space: Space, rng: &mut fastrand::Rng) -> Result<Writer<S>, JournalError> {
        if let Some(damage) = self.found.damage.or(self.found.old_damage) {
            return Err(self.explain(damage.into()));
        }
        let padding = self.found.checkpoint.map_or(0, |contents| contents.padding);
        Writer::start(self.files, self.tail, padding, space, rng)
    }

    pub(super) fn explain(&self, stop: Stop) -> JournalError {
        let dir = self.path();
        match stop {
            Stop::Io(cause) => JournalError::Io { dir, action: "read", cause },
            Stop::Version(version) => JournalError::Version { dir, version },
            Stop::Damage(damage) => JournalError::Damaged { dir, damage },
        }
    }

    fn read_headers(&mut self) -> Result<(), Stop> {
        let (files, found) = (&mut self.files, &mut self.found);
        let mut listed = files.storage.list()?;
        listed.sort_unstable();
        files.first = listed.first().map_or(FIRST_FILE, |&(file, _)| file);
        (found.files, found.allocated_bytes) = (listed.len() as u64, listed.iter().map(|&(_, len)| len).sum());
        for (file, len) in listed {
            let mut bytes = [0; FILE_HEADER_LEN];
            if len >= FILE_HEADER_LEN as u64 {
                read(&mut files.storage, file, 0, &mut bytes)?;
            }
            let header = FileHeader::decode(&bytes).ok_or(Damage::Header { file })?;
            if header.version != VERSION {
                return Err(Stop::Version(header.version));
            }
            if found.server.is_none() {
                (found.server, files.server, files.journal) = (Some(header.server), header.server, header.journal);
            }
            if file != files.end() {
                return Err(Damage::MissingFile { file: files.end() }.into());
            } else if header.journal != files.journal {
                return Err(Damage::ForeignFile { file }.into());
            } else if header.len != len {
                return Err(Damage::Length { file, found: len, allocated: header.len }.into());
            }
            let len = u32::try_from(len).ok().filter(|&len| len > S::SECTOR && len.is_multiple_of(S::SECTOR));
            files.lens.push_back(len.ok_or(Damage::Header { file })?);
        }
        Ok(())
    }

    fn read_blocks(&mut self, goes_on: impl FnMut(u64, u64) -> bool) -> Result<(), Stop> {
        let first = self.files.first;
        let has_checkpoint = self.read_chain(Position { file: first, offset: S::SECTOR }, goes_on)?;
        // Files are released only once a later one holds the beginning of a complete checkpoint.
        if has_checkpoint || first == FIRST_FILE { Ok(()) } else { Err(Damage::MissingFile { file: first - 1 }.into()) }
    }

    /// Follows the blocks from `from` on. Returns whether they have had a complete checkpoint.
    pub(super) fn read_chain(
        &mut self,
        from: Position,
        mut goes_on: impl FnMut(u64, u64) -> bool,
    ) -> Result<bool, Stop> {
        let Self { files, tail, found } = self;
        let (mut cursor, mut begun, mut has_checkpoint) = (Cursor::new(files, from), None, false);
        tail.at = from;
        while let Some((header, mut rest)) = cursor.next()? {
            let (Position { file, offset }, len) = (header.at, u64::from(block_len(rest.len(), S::SECTOR)));
            while !rest.is_empty() {
                let (record, after) = Record::split(rest).ok_or(Damage::Record { file, offset })?;
                tail.note(record, (header.at, header.len as usize - rest.len()));
                match record.kind {
                    Kind::Checkpoint | Kind::CheckpointAfterGap => begun = Some(Contents::default()),
                    Kind::CheckpointEnd => found.checkpoint = begun.take().or(found.checkpoint),
                    Kind::Discard => (begun, found.checkpoint) = (None, None),
                    _ => {}
                }
                begun.iter_mut().chain(&mut found.checkpoint).for_each(|contents| contents.note(record));
                has_checkpoint |= found.checkpoint.is_some();
                (rest, found.records) = (after, found.records + 1);
            }
            for contents in begun.iter_mut().chain(&mut found.checkpoint) {
                contents.padding += len - u64::from(header.len);
            }
            let Link { previous, sequence } = cursor.chain.unwrap_or_default();
            (tail.at, tail.previous, tail.sequence, tail.writer) = (cursor.at, previous, sequence, header.nonce);
            (found.blocks, found.bytes) = (found.blocks + 1, found.bytes + len);
            if !goes_on(found.bytes, found.allocated_bytes) {
                return Err(Stop::Io(io::ErrorKind::Interrupted.into()));
            }
        }
        found.torn_tail_bytes = cursor.search_beyond()?;
        Ok(has_checkpoint)
    }

    fn replay(&mut self, visit: &mut dyn FnMut(Record<'_>) -> bool) -> Result<(), Stop> {
        self.found.damage.map_or(Ok(()), Err)?;
        let Some((start, mut skip)) = self.tail.checkpoint.position() else { return Ok(()) };
        let mut cursor = Cursor::new(&mut self.files, start);
        while cursor.chain != Some(Link { previous: self.tail.previous, sequence: self.tail.sequence }) {
            let Position { file, offset } = cursor.at;
            let (_, records) = cursor.next()?.ok_or(Damage::LostBlock { file, offset })?;
            let mut rest = records.get(std::mem::take(&mut skip)..).unwrap_or_default();
            while !rest.is_empty() {
                let (record, after) = Record::split(rest).ok_or(Damage::Record { file, offset })?;
                if !visit(record) {
                    return Ok(());
                }
                rest = after;
            }
        }
        Ok(())
    }
}

fn to_the_end(mut progress: impl FnMut(u64, u64)) -> impl FnMut(u64, u64) -> bool {
    move |done, most| {
        progress(done, most);
        true
    }
}

/// Reads from a file. A bad sector, or a checksum of the file system that does not match, fails each time: that is damage.
pub(super) fn read(storage: &mut impl Storage, file: u64, offset: u32, bytes: &mut [u8]) -> Result<(), Stop> {
    storage.read(file, offset, bytes).or_else(|_| storage.read(file, offset, bytes)).map_err(|error| {
        match error.raw_os_error().map(Errno::from_raw) {
            Some(cause @ (Errno::EIO | Errno::EBADMSG | Errno::EUCLEAN | Errno::ENODATA)) => {
                Damage::Unreadable { file, cause }.into()
            }
            _ => error.into(),
        }
    })
}

/// Why reading ends early.
#[derive(Debug, thiserror::Error)]
pub(super) enum Stop {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Damage(#[from] Damage),
    #[error("format version {0}")]
    Version(u32),
}

/// What the header of the next block must say.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Link {
    previous: u64,
    sequence: u64,
}

/// Follows the chain of blocks.
pub(super) struct Cursor<'a, S> {
    files: &'a mut Files<S>,
    /// Where the last block ended.
    at: Position,
    /// The first block that is read may have any.
    chain: Option<Link>,
    window: Vec<u8>,
    window_at: Position,
}

impl<'a, S: Storage> Cursor<'a, S> {
    pub(super) fn new(files: &'a mut Files<S>, at: Position) -> Self {
        Self { files, at, chain: None, window: Vec::new(), window_at: Position::default() }
    }

    /// The next block and its records. It follows the last one directly, or begins the next file.
    fn next(&mut self) -> Result<Option<(BlockHeader, &[u8])>, Stop> {
        let next_file = self.chain.map(|_| Position { file: self.at.file + 1, offset: S::SECTOR });
        for at in [self.at].into_iter().chain(next_file) {
            if let Some((header, Some(checksum))) = self.block(at)?
                && self.chain.is_none_or(|chain| chain == Link { previous: header.previous, sequence: header.sequence })
            {
                self.chain = Some(Link { previous: checksum, sequence: header.sequence.wrapping_add(1) });
                self.at = Position { offset: at.offset + block_len(header.len as usize, S::SECTOR), ..at };
                let block = self.bytes(at, BLOCK_HEADER_LEN + header.len as usize)?;
                return Ok(block.map(|block| (header, &block[BLOCK_HEADER_LEN..])));
            }
        }
        Ok(None)
    }

    /// The first valid block from here on, of any chain. What cannot be read is passed over.
    pub(super) fn seek(&mut self) -> Result<Option<BlockHeader>, Stop> {
        for file in self.at.file..self.files.end() {
            let mut offset = if file == self.at.file { self.at.offset } else { S::SECTOR };
            while offset < self.files.len_of(file) {
                let step = match self.block(Position { file, offset }) {
                    Ok(Some((header, Some(_)))) => return Ok(Some(header)),
                    Ok(_) => S::SECTOR,
                    // A disk may take seconds for each failure.
                    Err(Stop::Damage(_)) => u32::try_from(WINDOW).unwrap_or(u32::MAX),
                    Err(stop) => return Err(stop),
                };
                offset = offset.saturating_add(step);
            }
        }
        Ok(None)
    }

    /// Looks for blocks after the end of the chain. Returns the length of the torn tail, unless they prove damage.
    fn search_beyond(&mut self) -> Result<u64, Stop> {
        let (end, readable, mut torn) = (self.at, self.chain.map_or(0, |link| link.sequence), 0);
        for file in end.file..self.files.end() {
            let from = if file == end.file { end.offset } else { S::SECTOR };
            for offset in (from..self.files.len_of(file)).step_by(S::SECTOR as usize) {
                // The other files are spares, unless they begin with a block. Reading them all would delay the start.
                let may_be_spare = file > end.file + 1 && offset == from;
                if may_be_spare && !self.begins_with_block(file)? {
                    break;
                }
                match self.block(Position { file, offset })? {
                    Some((header, Some(_))) if header.synced > readable => {
                        return Err(Damage::LostBlock { file: end.file, offset: end.offset }.into());
                    }
                    Some((header, _)) if header.sequence >= readable => {
                        torn += u64::from(block_len(header.len as usize, S::SECTOR));
                    }
                    _ => {}
                }
            }
        }
        Ok(torn)
    }

    fn begins_with_block(&mut self, file: u64) -> Result<bool, Stop> {
        let mut bytes = [0; BLOCK_HEADER_LEN];
        read(&mut self.files.storage, file, S::SECTOR, &mut bytes)?;
        Ok(BlockHeader::decode(&bytes, Position { file, offset: S::SECTOR }).is_some())
    }

    /// The header at `at`, if there is one, and the block's checksum, if that is right.
    fn block(&mut self, at: Position) -> Result<Option<(BlockHeader, Option<u64>)>, Stop> {
        let header = self.bytes(at, BLOCK_HEADER_LEN)?.and_then(|bytes| BlockHeader::decode(bytes, at));
        let (Some(header), journal) = (header, self.files.journal) else { return Ok(None) };
        let block = self.bytes(at, BLOCK_HEADER_LEN + header.len as usize)?;
        Ok(Some((header, block.and_then(|block| verify(journal, block)))))
    }

    /// `len` bytes at `at`; `None` if the file ends before.
    fn bytes(&mut self, at: Position, len: usize) -> Result<Option<&[u8]>, Stop> {
        let left = self.files.len_of(at.file).saturating_sub(at.offset) as usize;
        if len > left {
            return Ok(None);
        }
        let is_in_window = at.file == self.window_at.file
            && at
                .offset
                .checked_sub(self.window_at.offset)
                .is_some_and(|skip| skip as usize + len <= self.window.len());
        if !is_in_window {
            if self.window.len() < left.min(WINDOW) {
                self.window = vec![0; left.min(WINDOW)];
            }
            self.window.truncate(left);
            // After a failure the window holds nothing of any file.
            self.window_at = Position::default();
            read(&mut self.files.storage, at.file, at.offset, &mut self.window)?;
            self.window_at = at;
        }
        Ok(Some(&self.window[(at.offset - self.window_at.offset) as usize..][..len]))
    }
}
