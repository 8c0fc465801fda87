//! `ordain stop --all --standby DIR`: the part of a planned move that comes before the stop.
//!
//! **Not here**: what it waits for ([`ordain_recovery::standby::Move`]).

use std::io;
use std::path::Path;

use ordain_client::Connector;
use ordain_recovery::standby::{Directory, Move, MoveError};
use ordain_wire::data::cursor::CursorId;

use crate::error::{Error, Status};
use crate::out;

/// Ends the order, and returns once the standby has all of it.
pub(super) fn hand_over(connector: &Connector, dir: &Path) -> Result<(), Error> {
    let folder = Directory(dir.to_owned());
    let prepared = prepare(connector, &folder).map_err(|error| failed(dir, "nothing was stopped", error))?;
    out::note(format_args!(
        "ordain: the cluster now refuses new transactions, and waits for the standby's last backup. If this command \
         fails or is interrupted, repeat it. To resume ordering instead, run `ordain participant remove all --cursor \
         {}` at the first site",
        CursorId::MOVING.name()
    ));
    let last = prepared.finish().map_err(|error| failed(dir, "the move is not finished", error))?;
    Ok(out::line(format_args!("the standby has everything, up to order number {last}"))?)
}

fn prepare<'a>(connector: &Connector, folder: &'a Directory) -> Result<Move<'a>, MoveError> {
    let prepared = Move::prepare(connector, folder)?;
    // On a quiet cluster a dead follower has caught up too, but it would never take the last backup.
    let is_locked = folder.lock()?.is_none();
    if is_locked { Ok(prepared) } else { Err(MoveError::NoFollower) }
}

fn failed(dir: &Path, outcome: &str, error: MoveError) -> Error {
    let line = format!("{outcome}: {}: {error}", dir.display());
    let status = match error {
        MoveError::Io(cause) if cause.kind() == io::ErrorKind::PermissionDenied => Status::Permission,
        MoveError::NoStandby => Status::Usage,
        MoveError::Ended(_) | MoveError::OtherInstance(_) | MoveError::NoCursor(_) | MoveError::TooOld => Status::No,
        MoveError::CalledOff => Status::No,
        MoveError::Behind | MoveError::NoFollower | MoveError::Io(_) => Status::Unreachable,
        MoveError::Registry(error) => Error::from(error).status(),
    };
    Error::new(status, line)
}
