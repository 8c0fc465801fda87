//! The file of a backup. `docs/reference/backup-format.md` specifies it.
//!
//! **Why it is no journal.** It holds a ledger, and neither a configuration nor a vote, so no server can start from it.
//! **Invariants**: no byte is used before its checksum is verified.
//! **Old files.** Version 3 is written, and versions 1 and 2 are read as well. They end after their rows, and the
//! header of version 1 ends after the servers' addresses.

use std::io::{self, Read, Write};
use std::net::SocketAddr;

use ordain_protocol::replica::recovery::RecoveryError;
use ordain_protocol::restore::{LedgerLoader, RecoveredState};
use ordain_types::{Instance, SERVERS_MAX, Timestamp};
use xxhash_rust::xxh3::xxh3_64_with_seed;

const MAGIC: [u8; 8] = *b"ORDAINBK";
const VERSION: u64 = 3;
/// From this version on, archive files follow the rows.
const VERSION_WITH_FILES: u64 = 3;
const BLOCK_MAX: usize = 64 << 10;
/// An archive file is one block, of at most this size.
const FILE_MAX: usize = 33 << 20;
/// A block begins with its length and its checksum.
const BLOCK_HEAD_LEN: u64 = 16;
/// The header's numbers precede its text.
const HEADER_WORDS: usize = 5;

/// What the file says of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Header {
    pub instance: Instance,
    /// If there is one, this is no backup, but the first state of its successor `instance`.
    pub parent: Instance,
    pub written: Timestamp,
    /// The id of the cluster key.
    pub cluster: u64,
    /// The client address of each server of `instance`. The address is unspecified if a name had none.
    pub servers: Vec<SocketAddr>,
    /// The host of each as it is configured, or none at all.
    pub hosts: Vec<String>,
    /// The revocations, as lines of a server's file `revoked`.
    pub revoked: String,
}

/// An archive file within a backup. Its checksum has been verified.
pub struct EnclosedFile<'a> {
    pub name: &'a str,
    /// Where its bytes begin in the backup.
    pub offset: u64,
    pub bytes: &'a [u8],
}

/// Why a file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the source is not a backup; give either a file written by `ordain backup` or a journal directory")]
    NoBackup,
    #[error(
        "the backup has format version {0}, but this release reads up to version {VERSION}; use the release that wrote \
         it"
    )]
    Version(u64),
    #[error("the backup is damaged or incomplete, starting at byte {0}; copy it again, or use another backup")]
    Damaged(u64),
    #[error(transparent)]
    Ledger(#[from] RecoveryError),
}

impl Header {
    fn encode(&self) -> Vec<u8> {
        let servers: Vec<String> = self.servers.iter().map(ToString::to_string).collect();
        let servers = servers.join(",");
        let text = format!("{servers}\n{}\n{}", self.hosts.join(","), self.revoked);
        let words = [VERSION, self.instance.get(), self.parent.get(), self.written.get(), self.cluster];
        [words.map(u64::to_le_bytes).as_flattened(), text.as_bytes()].concat()
    }

    /// Parses a header: five words, then the servers, hosts and revocations as text. `None` if it is invalid.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let words: &[_; HEADER_WORDS] = bytes.as_chunks().0.first_chunk()?;
        let [_version, instance, parent, written, cluster] = words.map(u64::from_le_bytes);
        let text = str::from_utf8(&bytes[size_of_val(words)..]).ok()?;
        let mut parts = text.splitn(3, '\n');
        let servers: Vec<SocketAddr> =
            parts.next()?.split(',').map(|address| address.parse().ok()).collect::<Option<_>>()?;
        if servers.len() > SERVERS_MAX || instance == 0 {
            return None;
        }
        // Version 1 ends here.
        let hosts = parts.next().unwrap_or_default().split_terminator(',').map(str::to_owned).collect();
        let revoked = parts.next().unwrap_or_default().to_owned();
        Some(Self {
            instance: Instance::new(instance),
            parent: Instance::new(parent),
            written: Timestamp::new(written),
            cluster,
            servers,
            hosts,
            revoked,
        })
    }
}

/// Writes a backup: first all rows, and then any archive files.
pub struct Writer<W> {
    to: W,
    block: Vec<u8>,
    checksum: u64,
    has_ended_rows: bool,
}

impl<W: Write> Writer<W> {
    pub fn new(mut to: W, header: &Header) -> io::Result<Self> {
        let block = header.encode();
        if block.len() > BLOCK_MAX {
            return Err(io::Error::other(
                "the list of revoked keys is too long for a backup file's header; if you gave several backups as \
                 sources, leave out the oldest one to shorten the list",
            ));
        }
        to.write_all(&MAGIC)?;
        let mut writer = Self { to, block, checksum: 0, has_ended_rows: false };
        writer.end_block()?;
        Ok(writer)
    }

    /// Appends whole rows, at most a block of them.
    pub fn rows(&mut self, rows: &[u8]) -> io::Result<()> {
        if self.block.len() + rows.len() > BLOCK_MAX {
            self.end_block()?;
        }
        self.block.extend_from_slice(rows);
        Ok(())
    }

    /// Appends an archive file. No rows may follow it.
    pub fn enclose(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        if bytes.len() > FILE_MAX {
            return Err(io::Error::other(format!("{name} is too large for an archive file")));
        }
        self.end_rows()?;
        self.write_block(name.as_bytes())?;
        self.write_block(bytes)
    }

    /// Writes all that is left, and the empty block that ends the file.
    pub fn finish(mut self) -> io::Result<()> {
        self.end_rows()?;
        self.write_block(&[])
    }

    /// Writes the last rows and the empty block after them, unless that has been done.
    fn end_rows(&mut self) -> io::Result<()> {
        if self.has_ended_rows {
            return Ok(());
        }
        self.has_ended_rows = true;
        if !self.block.is_empty() {
            self.end_block()?;
        }
        self.write_block(&[])
    }

    fn end_block(&mut self) -> io::Result<()> {
        let block = std::mem::take(&mut self.block);
        self.write_block(&block)
    }

    fn write_block(&mut self, body: &[u8]) -> io::Result<()> {
        self.checksum = xxh3_64_with_seed(body, self.checksum);
        self.to.write_all([body.len() as u64, self.checksum].map(u64::to_le_bytes).as_flattened())?;
        self.to.write_all(body)
    }
}

type OnFile<'a> = &'a mut dyn FnMut(EnclosedFile<'_>) -> Result<(), BackupError>;

struct Blocks<R> {
    from: R,
    block: Vec<u8>,
    checksum: u64,
    offset: u64,
    version: u64,
}

impl<R: Read> Blocks<R> {
    /// The next `len` bytes, or fewer at the end of the file.
    fn bytes(&mut self, len: u64) -> io::Result<&[u8]> {
        self.block.clear();
        let read = (&mut self.from).take(len).read_to_end(&mut self.block)?;
        self.offset += read as u64;
        Ok(&self.block)
    }

    fn next(&mut self) -> Result<&[u8], BackupError> {
        self.next_within(BLOCK_MAX)
    }

    fn next_within(&mut self, len_max: usize) -> Result<&[u8], BackupError> {
        let damaged = BackupError::Damaged(self.offset);
        let Some(head) = self.bytes(BLOCK_HEAD_LEN)?.as_chunks().0.first_chunk() else { return Err(damaged) };
        let [len, checksum] = head.map(u64::from_le_bytes);
        // Each checksum seeds the next, so a block that is left out or moved is noticed.
        let seed = std::mem::replace(&mut self.checksum, checksum);
        let block = self.bytes(len.min(len_max as u64))?;
        if block.len() as u64 == len && xxh3_64_with_seed(block, seed) == checksum { Ok(block) } else { Err(damaged) }
    }

    /// Reads the archive files, which follow the rows, and the empty block after them.
    fn files(&mut self, on_file: OnFile<'_>) -> Result<(), BackupError> {
        if self.version < VERSION_WITH_FILES {
            return Ok(());
        }
        loop {
            let start = self.offset;
            let name = String::from_utf8(self.next()?.to_vec()).map_err(|_| BackupError::Damaged(start))?;
            if name.is_empty() {
                return Ok(());
            }
            let offset = self.offset + BLOCK_HEAD_LEN;
            on_file(EnclosedFile { name: &name, offset, bytes: self.next_within(FILE_MAX)? })?;
        }
    }

    /// Verifies all blocks after the header.
    fn skip_to_end(&mut self) -> Result<(), BackupError> {
        while !self.next()?.is_empty() {}
        self.files(&mut |_| Ok(()))
    }
}

/// Reads the header, and returns the blocks that follow it.
fn open<R: Read>(from: R) -> Result<(Header, Blocks<R>), BackupError> {
    let mut blocks = Blocks { from, block: Vec::new(), checksum: 0, offset: 0, version: 0 };
    if blocks.bytes(MAGIC.len() as u64)? != MAGIC {
        return Err(BackupError::NoBackup);
    }
    let first = blocks.next()?;
    let version = u64::from_le_bytes(*first.first_chunk().ok_or(BackupError::NoBackup)?);
    if !(1..=VERSION).contains(&version) {
        return Err(BackupError::Version(version));
    }
    let header = Header::decode(first).ok_or(BackupError::NoBackup)?;
    blocks.version = version;
    Ok((header, blocks))
}

/// Reads a backup's header, and whether all its other checksums are right. It loads no ledger.
pub fn skim(from: impl Read) -> Result<(Header, bool), BackupError> {
    let (header, mut blocks) = open(from)?;
    match blocks.skip_to_end() {
        Ok(()) => Ok((header, true)),
        Err(BackupError::Damaged(_)) => Ok((header, false)),
        Err(error) => Err(error),
    }
}

/// Verifies a backup, and loads its ledger. `seed` lays out the hash tables.
pub fn read(
    from: impl Read,
    seed: u64,
    has_memory: impl FnMut(usize) -> bool,
) -> Result<(Header, RecoveredState), BackupError> {
    read_with_files(from, seed, has_memory, &mut |_| Ok(()))
}

/// Like [`read`], and passes each archive file to `on_file`.
pub fn read_with_files(
    from: impl Read,
    seed: u64,
    mut has_memory: impl FnMut(usize) -> bool,
    on_file: OnFile<'_>,
) -> Result<(Header, RecoveredState), BackupError> {
    let (header, mut blocks) = open(from)?;
    let mut loader = LedgerLoader::new(seed);
    loop {
        let rows = blocks.next()?;
        // An empty block ends the rows, so a file that was cut between two blocks is noticed too.
        if rows.is_empty() {
            break;
        }
        loader.load(rows, &mut has_memory)?;
    }
    blocks.files(on_file)?;
    let end = blocks.offset;
    let trailing = blocks.bytes(1)?;
    if !trailing.is_empty() {
        return Err(BackupError::Damaged(end));
    }
    let recovered = RecoveredState::of_ledger(header.instance, header.servers.len(), loader.finish()?);
    Ok((header, recovered))
}

#[cfg(test)]
mod tests {
    use ordain_types::{NodeId, OrderNo};

    use super::*;

    /// Every release must read it. Never record it again: add another beside it.
    const RECORDED: &[u8] = include_bytes!("../../../tests/cases/backup-v1");

    #[test]
    fn the_recorded_backup_is_read() {
        let (header, recovered) = read(RECORDED, 1, |_| true).unwrap();
        assert_eq!(
            (header.instance.get(), header.parent, header.servers.len()),
            (0x333d_0d3e_fee7_4f84, Instance::NONE, 5)
        );
        let ledger = recovered.ledger();
        let cut = ledger.ancestry().parent().unwrap();
        let backlog = ledger.backlog(NodeId::new(7)).unwrap();
        assert_eq!((cut.parent.get(), cut.order.get(), cut.is_lossless), (0x5a89_8195_0d3b_60a8, 7, true));
        assert_eq!((ledger.retained_from().get(), backlog.acked.get(), backlog.last.get()), (5, 1, 7));
        assert_eq!(ledger.record(OrderNo::new(9)).unwrap().data(), b"after");
        assert!(matches!(read(RECORDED, 1, |_| false), Err(BackupError::Ledger(RecoveryError::NoMemory { .. }))));
    }

    #[test]
    fn the_recorded_successor_of_version_2_is_read() {
        let (header, recovered) = read(&include_bytes!("../../../tests/cases/backup-v2")[..], 1, |_| true).unwrap();
        assert_eq!((&header.hosts[..], header.servers[0].port()), (&["one.invalid".to_owned()][..], 7_101));
        assert!(header.revoked.starts_with("revoked ") && header.revoked.ends_with(" billing 1\n"), "{header:?}");
        assert_eq!(
            recovered.ledger().ancestry().parent().map(|cut| (cut.parent, cut.order.get())),
            Some((header.parent, 9))
        );
    }

    #[test]
    fn a_changed_shortened_or_lengthened_file_is_refused() {
        let is_refused =
            |bytes: &[u8]| matches!(read(bytes, 1, |_| true), Err(BackupError::Damaged(_) | BackupError::NoBackup));
        let len = RECORDED.len();
        for at in (0..200).chain((200..len - 16).step_by(97)).chain([len - 16, len - 1]) {
            let mut changed = RECORDED.to_vec();
            changed[at] ^= 1;
            assert!(is_refused(&changed) && is_refused(&RECORDED[..at]), "byte {at}");
        }
        assert!(is_refused(&[RECORDED, &[0]].concat()));
    }

    #[test]
    fn archive_files_are_found_again_and_no_change_among_them_goes_unnoticed() {
        let (header, mut blocks) = open(RECORDED).unwrap();
        let mut backup = Vec::new();
        let mut writer = Writer::new(&mut backup, &header).unwrap();
        while let rows @ [_, ..] = blocks.next().unwrap() {
            writer.rows(rows).unwrap();
        }
        writer.enclose("one", b"first").unwrap();
        writer.enclose("two", b"second").unwrap();
        writer.finish().unwrap();

        let mut found = Vec::new();
        let mut on_file = |file: EnclosedFile<'_>| {
            assert!(backup[usize::try_from(file.offset).unwrap()..].starts_with(file.bytes));
            found.push(format!("{}={}", file.name, file.bytes.escape_ascii()));
            Ok(())
        };
        read_with_files(&backup[..], 1, |_| true, &mut on_file).unwrap();
        assert_eq!(found, ["one=first", "two=second"]);

        // This reaches back into the last rows.
        for at in backup.len() - 130..backup.len() {
            let mut changed = backup.clone();
            changed[at] ^= 1;
            for spoilt in [&changed[..], &backup[..at]] {
                assert!(matches!(skim(spoilt), Ok((_, false))), "byte {at}");
            }
        }
        // A backup that fails for a gap leaves this on standard output.
        let without_end = &backup[..backup.len() - 16];
        assert!(matches!(read(without_end, 1, |_| true), Err(BackupError::Damaged(_))));
    }

    #[test]
    fn a_later_version_is_named() {
        let mut bytes = MAGIC.to_vec();
        Writer { to: &mut bytes, block: 4_u64.to_le_bytes().into(), checksum: 0, has_ended_rows: false }
            .finish()
            .unwrap();
        assert!(matches!(read(&bytes[..], 1, |_| true), Err(BackupError::Version(4))));
    }

    #[test]
    fn every_header_is_written_in_version_3() {
        let plain = read(RECORDED, 1, |_| true).unwrap().0;
        let named = Header { hosts: vec!["a".to_owned(), "b.example".to_owned()], ..plain.clone() };
        let revoked = Header { revoked: "revoked 00000000000000aa billing 1\n".to_owned(), ..plain.clone() };
        for header in [plain, named, revoked] {
            assert_eq!((header.encode()[0], Header::decode(&header.encode())), (3, Some(header)));
        }
    }
}
