//! R-MOVE: ends the order at the first site, and waits until a standby's directory has all of it.
//!
//! The follower is told nothing. It takes a backup whenever a cursor is added, and one that has the cursor
//! [`CursorId::MOVING`] is the first site's last state.
//! **Invariant**: nothing here writes to the directory. **Not here**: stopping the servers (`cli::stop`).

use std::io;

use ordain_client::{Connector, CursorOptions, Registry, RegistryError};
use ordain_os::{clock, poll};
use ordain_types::{Instance, Span};
use ordain_wire::command::BacklogState;
use ordain_wire::data::cursor::CursorId;

use super::base::Base;
use super::folder::Folder;
use super::marker::Marker;
use crate::backup::folder as backups;

const CALL_TIMEOUT: Span = Span::secs(10);
const CHECK_EVERY: Span = Span::millis(100);
/// How long the standby may take to reach what was ordered before the move. The cluster still orders meanwhile.
const CATCH_UP_MAX: Span = Span::secs(60);
/// How long it may take to fetch its last backup.
const BACKUP_MAX: Span = Span::secs(600);

/// Why a standby is not known to have everything.
#[derive(Debug, thiserror::Error)]
pub enum MoveError {
    #[error(
        "this is not a standby's directory; run this command on the standby's host, and name its follower's directory"
    )]
    NoStandby,
    #[error("this standby has already been restored, as instance {0}")]
    Ended(Instance),
    #[error("this standby has no backup of instance {0}, which the servers run; check the follower's log")]
    OtherInstance(Instance),
    #[error("the cluster has no cursor {0}, so the standby is not ready; start its follower, and check its log")]
    NoCursor(String),
    #[error("the standby has not caught up in time; check that its follower runs, and read its log")]
    Behind,
    #[error("the standby's follower is not running; start it, and repeat this command")]
    NoFollower,
    #[error("the move was called off, and the cluster is ordering again; repeat this command to move after all")]
    CalledOff,
    #[error("a move needs this release on all servers; upgrade them first. The cluster keeps ordering")]
    TooOld,
    #[error(transparent)]
    Registry(#[from] RegistryError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A move to the standby in one directory.
pub struct Move<'a> {
    folder: &'a dyn Folder,
    registry: Registry,
    cursor: CursorId,
    /// The backup that was loaded last.
    newest: Option<Newest>,
}

struct Newest {
    base: Base,
    has_cursor_of_move: bool,
    is_last_state: bool,
}

impl<'a> Move<'a> {
    /// Waits until the standby has what is ordered by now, so that the senders' pause is short. Changes nothing.
    pub fn prepare(connector: &Connector, folder: &'a dyn Folder) -> Result<Self, MoveError> {
        let marker = Marker::read(folder)?.ok_or(MoveError::NoStandby)?;
        if let Some(successor) = marker.ended_by {
            return Err(MoveError::Ended(successor));
        }
        let registry = Registry::from(connector.reader(CALL_TIMEOUT).map_err(RegistryError::from)?);
        let mut this = Self { folder, registry, cursor: marker.cursor, newest: None };
        let last = this.standby_cursor()?.last;
        let running = this.registry.instance();
        this.wait(CATCH_UP_MAX, |this| {
            this.load_newest_backup()?;
            // Without this check, the wrong directory would stop a cluster whose own standby has the same name.
            if this.newest.as_ref().is_some_and(|newest| newest.base.tip.instance != running) {
                return Err(MoveError::OtherInstance(running));
            }
            Ok(this.newest.is_some() && this.standby_cursor()?.acked >= last)
        })?;
        Ok(this)
    }

    /// Ends the order, and waits until a restore of the directory would lose nothing. Returns the last order number.
    /// It is safe to repeat.
    pub fn finish(mut self) -> Result<u64, MoveError> {
        self.registry.add_cursor(CursorId::MOVING, CursorOptions::default())?;
        self.wait(BACKUP_MAX, Self::has_everything)?;
        Ok(self.standby_cursor()?.last.get())
    }

    fn has_everything(&mut self) -> Result<bool, MoveError> {
        let state = self.standby_cursor()?;
        self.load_newest_backup()?;
        if self.registry.cursor(CursorId::MOVING)?.is_none() {
            // A backup from before that would pass for the last state until the next transaction is ordered.
            return Err(MoveError::CalledOff);
        }
        let Some(newest) = &self.newest else { return Ok(false) };
        if newest.has_cursor_of_move && !newest.is_last_state {
            // The cursor would end the order as soon as the last server is upgraded.
            self.registry.remove_cursor(CursorId::MOVING)?;
            return Err(MoveError::TooOld);
        }
        // A backup from a move that was called off has an earlier number.
        let has_last_state = newest.is_last_state && newest.base.tip.order == state.last.get();
        // R-STANDBY-KEEP: until the files have what the backup's cursors need, either the follower does not
        // acknowledge, or the marker names a fallback. The marker is written before the backup gets its name.
        let has_fallback = Marker::read(self.folder)?.is_none_or(|marker| marker.through.is_some());
        Ok(has_last_state && state.acked == state.last && !has_fallback)
    }

    fn standby_cursor(&mut self) -> Result<BacklogState, MoveError> {
        self.registry.cursor(self.cursor)?.ok_or_else(|| MoveError::NoCursor(self.cursor.name().to_owned()))
    }

    /// Loads the directory's backup, unless that was done before. There are two only while the follower replaces one.
    fn load_newest_backup(&mut self) -> io::Result<()> {
        let mut names = self.folder.list()?;
        names.retain(|name| backups::is_name(name));
        let [name] = &names[..] else {
            self.newest = None;
            return Ok(());
        };
        if self.newest.as_ref().is_some_and(|newest| newest.base.name == *name) {
            return Ok(());
        }
        // The follower may have just deleted the file, and it replaces one that is damaged.
        self.newest = Base::load(self.folder, name, self.cursor).ok().map(|(base, recovered)| Newest {
            base,
            has_cursor_of_move: recovered.ledger().backlog(CursorId::MOVING).is_some(),
            is_last_state: recovered.is_moved(),
        });
        Ok(())
    }

    fn wait(&mut self, most: Span, is_done: impl Fn(&mut Self) -> Result<bool, MoveError>) -> Result<(), MoveError> {
        let until = clock::monotonic().plus(most);
        while !is_done(self)? {
            if clock::monotonic() >= until {
                return Err(MoveError::Behind);
            }
            poll::pause(CHECK_EVERY)?;
        }
        Ok(())
    }
}
