//! `ordain backup DIR --follow NAME`: the process of a standby, with its lock, threads, signals and log.
//!
//! **Not here**: what it does with the directory ([`ordain_recovery::standby`]).

use std::fs::DirBuilder;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::sync::Arc;
use std::thread;

use ordain_archive::{Dir, Files as _};
use ordain_client::cluster::Cluster;
use ordain_client::{Connector, QueryError, RegistryError, SubscriptionError};
use ordain_journal::backup::Header;
use ordain_keys::{Identity, LOCAL};
use ordain_os::resolver::resolve_all;
use ordain_os::{clock, poll};
use ordain_recovery::Level;
use ordain_recovery::site::Site;
use ordain_recovery::standby::{
    Directory, Event, Follower, Host, Marker, Settings, Stop, Verification, check_can_watch, watch,
};
use ordain_server::key_rotation::revocations::Revoked;
use ordain_types::{Instance, LocalTime, Span};
use sd_notify::NotifyState;

use crate::error::{Error, Status};
use crate::flags::{Target, Unresolved};
use crate::serve;
use crate::signals::Interrupt;

/// How long one address of the first site is waited for, and the pause before the next is asked.
const WATCH_WAIT: Span = Span::millis(500);
const WATCH_PAUSE: Span = Span::millis(250);
const WATCHDOG_EVERY: Span = Span::millis(250);

/// One call of the command.
pub(super) struct Follow<'a> {
    pub(super) dir: &'a Path,
    pub(super) settings: Settings,
    /// The first site.
    pub(super) site: &'a Site,
    pub(super) target: Target,
}

/// Why the process no longer follows, or no longer watches.
enum Next {
    Exit,
    /// The marker has changed, so the process must look at it again.
    Reconsider,
}

impl Follow<'_> {
    pub(super) fn run(&self) -> Result<(), Error> {
        let stop = Interrupt::catch()?;
        let log = serve::log().map_err(|cause| Error::io("cannot start the logging thread", &cause))?;
        let ended = self.follow_or_watch(&stop);
        notify(&[NotifyState::Stopping]);
        log.finish();
        ended
    }

    fn follow_or_watch(&self, stop: &Interrupt) -> Result<(), Error> {
        match DirBuilder::new().mode(0o700).create(self.dir) {
            Err(cause) if cause.kind() != io::ErrorKind::AlreadyExists => {
                use io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
                let is_mistake = matches!(cause.kind(), NotFound | NotADirectory | PermissionDenied);
                return Err(if is_mistake { Error::file("DIR", self.dir, &cause) } else { self.stopped(cause.into()) });
            }
            _ if !self.dir.is_dir() => return Err(Error::file("DIR", self.dir, &io::ErrorKind::NotADirectory.into())),
            _ => {}
        }
        let folder = Directory(self.dir.to_owned());
        loop {
            let marker = Marker::read(&folder).map_err(|cause| match cause.raw_os_error() {
                Some(_) => self.stopped(cause.into()),
                // The file is damaged, which no restart changes.
                None => Error::io(self.dir.display(), &cause),
            })?;
            let next = match marker.and_then(|marker| marker.ended_by) {
                Some(successor) => self.watch(&folder, successor, stop)?,
                None => self.follow(&folder, stop)?,
            };
            match next {
                Next::Exit => return Ok(()),
                Next::Reconsider => {}
            }
        }
    }

    fn follow(&self, folder: &Directory, stop: &Interrupt) -> Result<Next, Error> {
        let files = self.lock(folder)?;
        let mut follower =
            match Follower::open(self.settings, self.connector()?, Arc::new(folder.clone()), files, self.process()) {
                Err(Stop::Ended(_)) => return Ok(Next::Reconsider),
                opened => opened.map_err(|why| self.stopped(why))?,
            };
        notify(&[NotifyState::Ready]);
        while !stop.is_set() {
            follower.turn().map_err(|why| self.stopped(why))?;
            follower.host().feed_watchdog();
        }
        follower.close().map_err(|why| self.stopped(why))?;
        Ok(Next::Exit)
    }

    /// The directory's archive files. It stays locked for as long as the result lives.
    fn lock(&self, folder: &Directory) -> Result<Box<Dir>, Error> {
        let mut files = Dir::new(self.dir);
        // Its first listing takes the lock.
        let Err(cause) = files.list() else { return Ok(Box::new(files)) };
        if matches!(folder.lock(), Ok(None)) {
            let dir = self.dir.display();
            return Err(Error::unreachable(format!("{dir} is in use by another follower, a restore or a server")));
        }
        Err(self.stopped(cause.into()))
    }

    fn connector(&self) -> Result<Connector, Error> {
        let (connector, _) = self.target.connector().map_err(|error| {
            // A host may start before its name service does.
            if error.cause::<Unresolved>().is_some() { Error::unreachable(error) } else { error }
        })?;
        // The follower's own reports say when the first site is silent.
        Ok(connector.on_warning(|warning| tracing::debug!("{warning}")))
    }

    fn process(&self) -> Process<'_> {
        let has_watchdog = sd_notify::watchdog_enabled().is_some();
        Process {
            dir: self.dir,
            site: self.site,
            watchdog_at: if has_watchdog { LocalTime::default() } else { LocalTime::NEVER },
        }
    }

    /// Asks each address of the first site with each key. It holds no lock, so the restore can be repeated meanwhile.
    fn watch(&self, folder: &Directory, successor: Instance, stop: &Interrupt) -> Result<Next, Error> {
        check_can_watch(folder, &self.site.key_ids()).map_err(|why| self.stopped(why))?;
        // The successor may have changed the key since, and the first site has not heard of that.
        let payload_max = self.site.config.settings().wire.payload;
        let mut by_key = Vec::new();
        for key in self.site.ring.keys() {
            by_key.push(Cluster { payload_max, ..Cluster::new(Vec::new(), &Identity::derive(key, LOCAL)?) });
        }
        let status = format!(
            "copying has stopped, because {} was used to restore the cluster (as instance {successor}). This process \
             now only watches the original cluster, and will report an error if that cluster comes back",
            self.dir.display()
        );
        tracing::info!("{status}");
        notify(&[NotifyState::Ready, NotifyState::Status(&status)]);
        let mut process = self.process();
        let mut questions = Vec::new();
        while !stop.is_set() {
            if questions.is_empty() {
                for at in self.addresses() {
                    questions.extend(by_key.iter().map(|first_site| (first_site, at)));
                }
            }
            if let Some((first_site, at)) = questions.pop()
                && watch(folder, first_site, at, WATCH_WAIT).map_err(|why| self.stopped(why))?.is_none()
            {
                return Ok(Next::Reconsider);
            }
            process.feed_watchdog();
            poll::pause(WATCH_PAUSE).map_err(|cause| Error::io("waiting", &cause))?;
        }
        Ok(Next::Exit)
    }

    /// All addresses that the first site's names have now. A name may lead to both sites, or to none while one is lost.
    fn addresses(&self) -> Vec<SocketAddr> {
        let servers = self.site.config.servers().iter();
        servers.flat_map(|server| resolve_all(&server.host, server.client_port).unwrap_or_default()).collect()
    }

    /// The unit restarts the follower only after status 69, so every fault that may pass by itself must have that.
    fn stopped(&self, why: Stop) -> Error {
        let line = format!("{}: {why}", self.dir.display());
        let status = match why {
            Stop::Disk(cause) if cause.kind() == io::ErrorKind::PermissionDenied => Status::Permission,
            Stop::Disk(_) | Stop::DiskFull | Stop::Vanished(_) | Stop::Host(_) => Status::Unreachable,
            // The key may have been changed during an outage. Backlogs that are too large may drain, and cursors may go.
            Stop::OtherKey
            | Stop::BackupTooLarge { .. }
            | Stop::CursorsNeedMore { .. }
            | Stop::Cursor(RegistryError::TooMany) => Status::Unreachable,
            // The host may be short of sockets or memory, or have no route yet.
            Stop::Subscription(SubscriptionError::Io(_))
            | Stop::Unreachable(RegistryError::Query(QueryError::Io(_))) => Status::Unreachable,
            Stop::OtherName(_)
            | Stop::ForeignFile(_)
            | Stop::CannotWatch
            | Stop::Cursor(RegistryError::NoMemory { .. }) => Status::Usage,
            Stop::Unreachable(error) | Stop::Cursor(error) => Error::from(error).status(),
            Stop::Subscription(error) => Error::from(error).status(),
            Stop::Query(error) => Error::from(error).status(),
            Stop::Ended(_)
            | Stop::TwoClusters { .. }
            | Stop::OtherInstance { .. }
            | Stop::BeyondCut { .. }
            | Stop::RolledBack(_)
            | Stop::ForeignCursor(_)
            | Stop::SharedCursor(_)
            | Stop::CursorAhead { .. } => Status::No,
        };
        Error::new(status, line)
    }
}

struct Process<'a> {
    dir: &'a Path,
    site: &'a Site,
    watchdog_at: LocalTime,
}

impl Process<'_> {
    fn feed_watchdog(&mut self) {
        let now = clock::monotonic();
        if now >= self.watchdog_at {
            self.watchdog_at = now.plus(WATCHDOG_EVERY);
            notify(&[NotifyState::Watchdog]);
        }
    }
}

impl Host for Process<'_> {
    fn header(&self, instance: Instance) -> Header {
        let revoked = self.site.revoked(&[], &[]).unwrap_or_else(|problem| {
            tracing::warn!(
                "backups may be missing some key revocations, so a restored cluster might accept a revoked key. Only \
                 the revocations in the key file are included, because of this error: {problem}"
            );
            Revoked::of_keys(&self.site.ring)
        });
        self.site.header(instance, Instance::NONE, &revoked)
    }

    fn has_key(&self, id: u64) -> bool {
        self.site.key_ids().contains(&id)
    }

    fn spawn(&mut self, task: Box<dyn FnOnce() + Send>) -> io::Result<()> {
        // Nothing joins the thread: it sends its result, and a stop need not wait for that.
        thread::Builder::new().name("task".to_owned()).spawn(task).map(drop)
    }

    fn verify(&mut self, verification: Verification) -> io::Result<()> {
        let dir = self.dir.to_owned();
        self.spawn(Box::new(move || verification(Box::new(Dir::read_only(&dir)))))
    }

    fn report(&mut self, event: &Event) {
        match event.level() {
            Level::Note => tracing::info!("{event}"),
            Level::Warning => tracing::warn!("{event}"),
        }
        if matches!(event, Event::Lag { .. } | Event::Ready { .. }) {
            notify(&[NotifyState::Status(&event.to_string())]);
        }
    }
}

fn notify(states: &[NotifyState<'_>]) {
    if let Err(cause) = sd_notify::notify(states) {
        tracing::warn!("cannot notify systemd: {cause}");
    }
}
