//! The process of `ordain backup --follow`. It stands in only for the command's threads, signals and log.
use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use ordain_archive::Memory;
use ordain_client::Connector;
use ordain_journal::backup::Header;
use ordain_os::{clock, poll};
use ordain_recovery::standby::{Event, Follower, Host, Settings, Stop, Verification, watch};
use ordain_types::{Instance, Span};
use ordain_wire::data::cursor::CursorId;

use super::disk::Disk;
use super::plan::Plan;

pub(crate) const NAME: &str = "site-b";
/// The id of the cluster key.
pub(super) const KEY: u64 = 7;
const TIMEOUT: Span = Span::secs(1);
const WATCH_WAIT: Span = Span::millis(100);

pub(super) fn cursor() -> CursorId {
    CursorId::new(None, NAME).expect("the name is valid")
}

/// Its timers are short, so that a schedule sees each of them often.
pub(super) fn settings(plan: &Plan, size: u64) -> Settings {
    let mut settings = Settings::new(cursor(), size, plan.quota, TIMEOUT);
    settings.list_every = Span::millis(400);
    settings.verify_every = Span::secs(4);
    settings.retry_pause = Span::millis(100);
    settings.back_up_every = plan.back_up_every;
    settings
}

/// What passes between the process and the simulator.
#[derive(Default)]
pub(super) struct Mailbox {
    /// The threads that it wants started.
    pub(super) tasks: Vec<Box<dyn FnOnce() + Send>>,
    pub(super) events: Vec<Event>,
    pub(super) has_sigterm: bool,
}

struct Process {
    files: Memory,
    servers: Vec<SocketAddr>,
    mailbox: Rc<RefCell<Mailbox>>,
}

impl Host for Process {
    fn header(&self, instance: Instance) -> Header {
        Header {
            instance,
            written: clock::realtime(),
            cluster: KEY,
            servers: self.servers.clone(),
            ..Header::default()
        }
    }

    fn has_key(&self, id: u64) -> bool {
        id == KEY
    }

    fn spawn(&mut self, task: Box<dyn FnOnce() + Send>) -> io::Result<()> {
        self.mailbox.borrow_mut().tasks.push(task);
        Ok(())
    }

    fn verify(&mut self, verification: Verification) -> io::Result<()> {
        // The simulated disk never blocks.
        verification(Box::new(self.files.clone()));
        Ok(())
    }

    fn report(&mut self, event: &Event) {
        self.mailbox.borrow_mut().events.push(event.clone());
    }
}

/// Follows, or watches if the directory has ended, until there is a signal.
pub(super) fn run(
    settings: Settings,
    connector: &Connector,
    disk: &Disk,
    mailbox: &Rc<RefCell<Mailbox>>,
) -> Result<(), Stop> {
    let first_site = connector.cluster();
    let process =
        Process { files: disk.files.clone(), servers: first_site.servers.clone(), mailbox: Rc::clone(mailbox) };
    let folder = Arc::new(disk.folder.clone());
    let mut follower = match Follower::open(settings, connector.clone(), folder, Box::new(disk.files.clone()), process)
    {
        Err(Stop::Ended(_)) => {
            for at in first_site.servers.iter().cycle().take_while(|_| !mailbox.borrow().has_sigterm) {
                watch(&disk.folder, first_site, *at, WATCH_WAIT)?;
                poll::pause(WATCH_WAIT).map_err(Stop::Host)?;
            }
            return Ok(());
        }
        opened => opened?,
    };
    while !mailbox.borrow().has_sigterm {
        follower.turn()?;
    }
    follower.close()
}
