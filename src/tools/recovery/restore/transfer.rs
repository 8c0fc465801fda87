//! Copies inherited archive files: all that cursors need, and as many more as there is room for.
//!
//! **Invariant**: what is needed is in the directory or the file, whole and synced, or the command fails.
//! **Why only some archives give more.** Clients wait during a restore, so history that no cursor needs is copied only
//! from the archives that the operator has given, and from within a successor's file.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use ordain_archive::chain::Piece;
use ordain_archive::offline::{cover, numbers_in};
use ordain_archive::{Dir, Files as _, Memory};
use ordain_server::config::Config;
use ordain_server::startup::permissions;
use ordain_stats::backlogs::size;
use ordain_types::{ServerId, ServerSet};

use crate::backup::enclosed::store_closed_files;
use crate::backup::file::{self, Draft};
use crate::error::Error;
use crate::notices::Notices;
use crate::paths::{sync_dir, sync_found};
use crate::rules::inherited::InheritedArchives;

impl InheritedArchives {
    fn pieces_in(&self, dir: &Path) -> Vec<&Piece> {
        let source = self.archives.source_at(dir);
        self.pieces.iter().filter(|piece| Some(piece.source) == source).collect()
    }

    /// The needed pieces that a directory lacked when it was read.
    fn needed_in(&self, dir: &Path) -> Vec<&Piece> {
        cover(&self.pieces, &self.needed().without(&numbers_in(self.pieces_in(dir))))
    }

    /// Puts the needed files into a successor's file, which is then enough to install it on any host. Its servers'
    /// archives have `archive_size` bytes.
    pub(crate) fn enclose(&self, draft: &mut Draft<'_>, archive_size: u64) -> io::Result<()> {
        let mut memory = Memory::default();
        self.archives.unarchived.write(&mut memory, self.instance, ordain_client::seed())?;
        store_closed_files(&mut memory, &mut |name, bytes| draft.enclose(name, bytes))?;
        for piece in self.pieces_to_enclose(archive_size) {
            draft.enclose(piece.name, &self.archives.bytes_of(piece)?)?;
        }
        Ok(())
    }

    /// Gives a directory the needed files that it lacks.
    pub(crate) fn copy_needed(&self, dir: &Path) -> Result<(), Error> {
        self.write_unarchived(dir).map_err(|cause| {
            Error::io(format!("writing to {} (transactions that registered readers still need)", dir.display()), cause)
        })?;
        self.sync_needed_in(dir).map_err(|cause| Error::io(format!("syncing {}", dir.display()), cause))?;
        let pieces = self.needed_in(dir);
        self.copy(&pieces, dir).map_err(|cause| {
            let bytes = size(bytes_of(&pieces));
            Error::io(
                format!("copying {bytes} to {} (archive files that registered readers still need)", dir.display()),
                cause,
            )
        })
    }

    /// Syncs the files that cursors need and that `dir` has already. The operator or an interrupted command may have
    /// copied them there without a sync, and the originals may be wiped next.
    fn sync_needed_in(&self, dir: &Path) -> io::Result<()> {
        let mut present = self.pieces_in(dir);
        present.retain(|piece| !self.needed().shared_with(&numbers_in([*piece])).is_empty());
        for piece in &present {
            sync_found(&dir.join(piece.name.to_string()))?;
        }
        if present.is_empty() { Ok(()) } else { sync_dir(dir) }
    }

    fn write_unarchived(&self, dir: &Path) -> io::Result<()> {
        let unarchived = &self.archives.unarchived;
        if unarchived.numbers().is_empty() {
            return Ok(());
        }
        permissions::make_dir(dir)?;
        unarchived.write(&mut Dir::new(dir), self.instance, ordain_client::seed())?;
        sync_dir(dir)
    }

    /// Fills the archives of some servers of the successor, and says what they do not get.
    pub(crate) fn give_to(&mut self, config: &Config, servers: ServerSet, notices: Notices) -> Result<(), Error> {
        // They may share a disk, so each gets what it needs before any gets more.
        for id in servers {
            self.copy_needed(&config.archive_dir(id))?;
        }
        for id in servers {
            self.give_history(config, id, notices)?;
        }
        Ok(())
    }

    /// Copies as much of the given archives to a server as its archive and its disk have room for.
    fn give_history(&mut self, config: &Config, id: ServerId, notices: Notices) -> Result<(), Error> {
        let dir = config.archive_dir(id);
        let failed = |cause| Error::file("archive.dir", &dir, cause);
        let limit = config.settings().archive.size;
        let is_given = |piece: &&Piece| self.archives.is_given(piece) || self.archives.is_enclosed(piece);
        let given: Vec<Piece> = self.pieces.iter().filter(is_given).cloned().collect();
        if given.is_empty() && self.needed().is_empty() {
            return Ok(());
        }
        self.warn_if_archive_too_small(id, limit, notices);

        let present = [self.pieces_in(&dir), self.needed_in(&dir)].concat();
        // A server keeps a sixteenth free for its open files.
        let allowed_bytes = (limit - limit / 16).saturating_sub(bytes_of(&present));
        let mut room_bytes = allowed_bytes.min(spare_room(&dir, &config.journal_dir(id)).map_err(failed)?);
        let mut left_out = numbers_in(&given).within(0..=self.cut).without(&numbers_in(present));
        let mut chosen = Vec::new();
        // The newest come first, so a lack of room costs the oldest history.
        for piece in cover(&given, &left_out) {
            if piece.size > room_bytes {
                break;
            }
            room_bytes -= piece.size;
            let sound = self.archives.read(|copies| copies.verify(piece))?;
            if sound.as_ref() != Some(piece) {
                notices.warn(format_args!("{} is damaged", piece.name));
            }
            left_out = left_out.without(&numbers_in(&sound));
            chosen.push(piece);
        }
        self.copy(&chosen, &dir).map_err(failed)?;
        if !left_out.is_empty() {
            notices.note(format_args!(
                "transactions {left_out} are not copied to server {id}, because their archive files are damaged or the \
                 server's archive is out of space (check archive.size and the disk). Continuing without those \
                 transactions, since no registered reader needs them"
            ));
        }
        Ok(())
    }

    /// Warns if a server has no archive, or if cursors need more than its `limit` of bytes.
    fn warn_if_archive_too_small(&self, id: ServerId, limit: u64, notices: Notices) {
        let needed_bytes = bytes_of(&cover(&self.pieces, self.needed()));
        if limit == 0 && needed_bytes > 0 {
            notices.warn(format_args!(
                "server {id} has no archive (archive.size is 0), but registered readers still need {} of archive \
                 files. The files are kept in archive.dir, and those readers wait until you set archive.size",
                size(needed_bytes)
            ));
        } else if limit == 0 {
            notices.warn(format_args!(
                "server {id} has no archive (archive.size is 0), so it keeps only the transactions that fit in memory"
            ));
        } else if needed_bytes > limit {
            notices.warn(format_args!(
                "registered readers still need {} of archive files, which is more than archive.size. The archive of \
                 server {id} will stay full until those readers catch up; raise archive.size",
                size(needed_bytes)
            ));
        }
    }

    fn copy(&self, pieces: &[&Piece], dir: &Path) -> io::Result<()> {
        if pieces.is_empty() {
            return Ok(());
        }
        permissions::make_dir(dir)?;
        for piece in pieces {
            file::write_into(&self.archives.bytes_of(piece)?[..], dir, &piece.name.to_string())?;
        }
        sync_dir(dir)
    }
}

fn bytes_of(pieces: &[&Piece]) -> u64 {
    pieces.iter().fold(0, |sum, piece| sum.saturating_add(piece.size))
}

/// How much of its disk an archive may take for history that nobody needs. Neither directory need exist yet.
fn spare_room(archive_dir: &Path, journal_dir: &Path) -> io::Result<u64> {
    let existing = |dir: &Path| dir.ancestors().find(|above| above.exists()).unwrap_or(Path::new(".")).to_owned();
    let archive_disk = existing(archive_dir);
    let room = Dir::read_only(&archive_disk).room()?;
    // The journal is written afterwards, and matters more.
    let is_shared = archive_disk.metadata()?.dev() == existing(journal_dir).metadata()?.dev();
    Ok(if is_shared { room / 2 } else { room - room / 16 })
}
