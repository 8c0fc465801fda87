//! A second site without faults of its own, for the schedules of services.
use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;

use ordain_archive::Memory;
use ordain_client::{Connector, QueryError, RegistryError};
use ordain_recovery::Error;
use ordain_recovery::standby::{Event, Marker, Stop};

use super::disk::Disk;
use super::follower::{self, Mailbox};
use super::plan::Plan;
use super::restore;
use crate::operator::Restored;

/// It holds all that a schedule orders.
const SIZE: u64 = 32 << 20;

/// Its clones are the same site.
#[derive(Clone, Default)]
pub(crate) struct Site {
    disk: Disk,
    mailbox: Rc<RefCell<Mailbox>>,
}

impl Site {
    /// The follower's program.
    pub(crate) fn follow(&self, connector: &Connector) -> Result<(), Stop> {
        loop {
            let ended = follower::run(follower::settings(&Plan::CALM, SIZE), connector, &self.disk, &self.mailbox);
            // A follower's first start fails if no server answers, since a mistake is the likelier cause. The operator
            // then starts it again.
            let had_no_answer = matches!(ended, Err(Stop::Unreachable(RegistryError::Query(QueryError::Unreachable))));
            let is_first_start = Marker::read(&self.disk.folder).is_ok_and(|marker| marker.is_none());
            if !(had_no_answer && is_first_start) {
                return ended;
            }
        }
    }

    /// The threads that the follower wants started.
    pub(crate) fn take_tasks(&self) -> Vec<Box<dyn FnOnce() + Send>> {
        std::mem::take(&mut self.mailbox.borrow_mut().tasks)
    }

    pub(crate) fn has_backup(&self) -> bool {
        self.mailbox.borrow().events.iter().any(|event| matches!(event, Event::BackedUp { .. }))
    }

    /// `kill` ends the follower and its threads. They still run to their ends, and must change nothing on the way.
    pub(crate) fn crash(&self, kill: impl FnOnce()) {
        self.disk.fail_after(Some(0));
        kill();
        self.disk.fail_after(None);
    }

    /// Restores the directory, for a successor at these addresses.
    pub(crate) fn take_over(&self, servers: &[SocketAddr], rng: &mut fastrand::Rng) -> Result<Restored, Error> {
        restore::execute(&self.disk, restore::plan(&self.disk, servers, rng)?)
    }

    /// Replaces a server's archive with the directory's files.
    pub(crate) fn copy_files_to(&self, archive: &Memory) {
        archive.wipe();
        archive.copy_from(&self.disk.files);
    }
}
