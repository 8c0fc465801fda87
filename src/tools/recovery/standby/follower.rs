//! [`Follower`]: carries out the decisions of `machine`, on a subscription and a disk.
//!
//! A turn takes the results of tasks, makes room, begins new tasks, and then writes, syncs and acknowledges what has
//! arrived. It waits only for the subscription and the disk.
//! **Invariant**: the directory changes only in a turn, and can be restored after each single change.

use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use ordain_archive::chain::Mark;
use ordain_archive::{End, Files, Lane, Name, Recorder};
use ordain_client::{Connector, QueryError, RegistryError, Subscription, SubscriptionError};
use ordain_journal::backup::{BackupError, Header};
use ordain_os::{clock, poll};
use ordain_protocol::restore::RecoveredState;
use ordain_types::{Instance, LocalTime, Span, mutate};

use super::base::{Base, Tip};
use super::folder::Folder;
use super::machine::{Break, Holdings, Inquiry, Listing, Machine, Settings};
use super::marker::{self, Marker};
use super::report::{Event, Occasion, Stop};
use super::tasks::{DRAFT, Done, NoBackup, TaskContext};
use super::verifier::{Subject, Verification, Verifier};
use crate::backup::folder as backups;

/// Transactions gather in the socket for this long between two syncs. That saves wake-ups too.
const SYNC_EVERY: Span = Span::millis(5);
/// The longest wait for transactions, and so for the result of a task to be noticed.
const WAIT_MAX: Span = Span::millis(20);
/// How long the last acknowledgement is repeated at a clean stop.
const CLOSE_WAIT: Span = Span::secs(1);

/// What a follower needs of its process.
pub trait Host {
    /// The header of a backup that begins now.
    fn header(&self, instance: Instance) -> Header;
    /// Whether the configuration has the cluster key with this id, as its current or a former one.
    fn has_key(&self, id: u64) -> bool;
    /// Runs a task beside the follower.
    fn spawn(&mut self, task: Box<dyn FnOnce() + Send>) -> io::Result<()>;
    /// The same for the reading of a file.
    fn verify(&mut self, verification: Verification) -> io::Result<()>;
    fn report(&mut self, event: &Event);
}

/// A subscription to older numbers, which cursors need.
struct Older {
    feed: Feed,
    /// What is still to come, and the transaction before that.
    missing: RangeInclusive<u64>,
    before: Option<Mark>,
}

/// A subscription that does not wait for its last acknowledgement when it is dropped.
struct Feed(Subscription);

impl Drop for Feed {
    fn drop(&mut self) {
        self.0.abandon();
    }
}

/// A backup that is synced, and has yet to get its name.
struct Draft {
    base: Base,
    recovered: RecoveredState,
    occasion: Occasion,
    /// The directory's last number when the backup began.
    last_before: u64,
}

pub struct Follower<H> {
    host: H,
    machine: Machine,
    recorder: Recorder,
    tasks: TaskContext,
    verifier: Verifier,
    /// There is none until the servers have answered for the first time.
    marker: Option<Marker>,
    /// This process has found the directory empty, and the standby has not been ready yet.
    is_first_start: bool,
    /// Backups that are older than the base, or damaged. They go once a restore can do without them.
    outdated: Vec<String>,
    /// The instance in the last listing, and whether there has been one.
    listed: Option<Instance>,
    /// The servers have answered a listing. Until then the files stay as they were found: they tell how far this
    /// directory may have moved the cursor, and the next process must come to the same verdict (R-STANDBY-ACK).
    has_answer: bool,
    newest: Option<Feed>,
    older: Option<Older>,
    /// Why the backup that is in flight is taken, and the directory's last number when it began.
    fetching: Option<(Occasion, u64)>,
    draft: Option<Draft>,
    /// The index of the server that is asked first for the next backup.
    next_server: usize,
    results: Receiver<Done>,
    to_results: Sender<Done>,
    sync_at: LocalTime,
}

impl<H: Host> Follower<H> {
    /// Reads a directory that the caller has locked, and repairs what a crash has left. It waits for no server.
    /// `folder` and `files` are that same directory.
    pub fn open(
        settings: Settings,
        connector: Connector,
        folder: Arc<dyn Folder>,
        files: Box<dyn Files>,
        host: H,
    ) -> Result<Self, Stop> {
        let marker = Marker::read(&*folder)?;
        if let Some(marker) = marker {
            check_marker(marker, &settings)?;
            folder.sync(marker::NAME)?;
        }
        let now = clock::monotonic();
        let (to_results, results) = channel();
        let mut follower = Self {
            host,
            machine: Machine::new(settings, now),
            recorder: Recorder::open(files, settings.file_size(), ordain_client::seed())?,
            tasks: TaskContext { connector, folder, settings },
            verifier: Verifier::new(now, settings.verify_every),
            marker,
            is_first_start: marker.is_none(),
            outdated: Vec::new(),
            listed: None,
            has_answer: false,
            newest: None,
            older: None,
            fetching: None,
            draft: None,
            next_server: 0,
            results,
            to_results,
            sync_at: now,
        };
        follower.find_base()?;
        if let Some(marker) = marker {
            // A file that was cut short still says in its name how far it went.
            let newest = follower.recorder.extents().map(|extent| extent.last).fold(follower.last_number(), u64::max);
            follower.machine.resume(marker, newest);
        }
        follower.tasks.folder.remove(DRAFT)?;
        // After a full disk, a lower --size must free space before the repair needs some.
        follower.recorder.shrink_to(follower.machine.room_for_files(), follower.machine.keep_from())?;
        follower.recorder.repair()?;
        Ok(follower)
    }

    /// Loads the backups, and takes the one that a restore would. Fails if any file is not of its history.
    fn find_base(&mut self) -> Result<(), Stop> {
        let TaskContext { folder, settings, .. } = &self.tasks;
        let mut names = folder.list()?;
        names.retain(|name| backups::is_name(name));
        let any_file = names.first().cloned().or(self.recorder.names().next().map(|name| name.to_string()));
        if let (None, Some(name)) = (self.marker, any_file) {
            return Err(Stop::ForeignFile(name));
        }
        let mut sound: Vec<Base> = Vec::new();
        for name in &names {
            match Base::load(&**folder, name, settings.cursor) {
                Ok((base, _)) => sound.push(base),
                Err(error @ (BackupError::Damaged(_) | BackupError::NoBackup)) => {
                    self.host.report(&Event::DamagedBackup(format!("{name}: {error}")));
                }
                Err(BackupError::Io(cause)) => return Err(cause.into()),
                Err(error) => return Err(Stop::Disk(io::Error::other(format!("{name}: {error}")))),
            }
        }
        let newest = sound.iter().reduce(|best, other| if other.supersedes(best) { other } else { best }).cloned();
        names.retain(|name| newest.as_ref().is_none_or(|base| base.name != *name));
        self.outdated = names;
        let Some(base) = newest else { return Ok(()) };

        if let Some(other) = sound.iter().find(|other| !base.continues(other.tip.instance)) {
            return Err(Stop::ForeignFile(other.name.clone()));
        }
        if let Some(other) = self.recorder.names().find(|name| !base.continues(name.instance)) {
            return Err(Stop::ForeignFile(other.to_string()));
        }
        folder.sync(&base.name)?;
        // The backup tells a drill and the watch which key the first site has. A second one is a leftover of a crash.
        if base.header.cluster != self.host.header(base.tip.instance).cluster {
            self.machine.want_backup(Occasion::Key);
        } else if !self.outdated.is_empty() && self.marker.is_some_and(|marker| marker.through.is_none()) {
            self.machine.want_backup(Occasion::Age);
        }
        let age = clock::realtime().since(base.header.written);
        self.machine.set_base(clock::monotonic(), base, age);
        Ok(())
    }

    pub const fn host(&mut self) -> &mut H {
        &mut self.host
    }

    /// The newest transaction in the directory. The instance is the base's, of which the files' may be an ancestor.
    fn tip(&self) -> Option<Tip> {
        let of_base = self.machine.base().map(|base| base.tip);
        let Some((of_file, end)) = self.recorder.newest() else { return of_base };
        let instance = of_base.map_or(of_file, |base| base.instance);
        let in_files = Tip { instance, order: end.mark.order, end: Some(end) };
        Some(of_base.filter(|base| base.order > in_files.order).unwrap_or(in_files))
    }

    fn last_number(&self) -> u64 {
        self.tip().map_or(0, |tip| tip.order)
    }

    /// Does all that is due, and waits for a few milliseconds at most.
    pub fn turn(&mut self) -> Result<(), Stop> {
        while let Ok(done) = self.results.try_recv() {
            self.on_done(done)?;
        }
        if self.machine.older_to_fetch(self.recorder.held()).is_none()
            && let Some(draft) = self.draft.take()
        {
            self.publish(draft)?;
        }
        if self.machine.end_fallback(self.recorder.held()) {
            self.change_marker(|marker| marker.through = None)?;
            self.remove_outdated()?;
        }
        let has_room = self.make_room()?;
        self.begin_verification()?;
        self.begin_tasks()?;
        let now = clock::monotonic();
        if now < self.sync_at {
            poll::pause(self.sync_at.since(now)).map_err(Stop::Host)?;
        }
        // The next backup is what makes room, so what it waits for is fetched in any case.
        if self.has_answer && (has_room || self.machine.next_needs_from().is_some()) {
            self.fetch_older()?;
        }
        let wait = if self.older.is_some() { SYNC_EVERY } else { WAIT_MAX };
        let may_write = self.has_answer;
        mutate!(ListBeforeFollowing => let may_write = true);
        match self.tip() {
            Some(tip) if may_write && has_room && self.machine.broken().is_none() => self.follow(tip, wait),
            _ => poll::pause(wait).map_err(Stop::Host),
        }
    }

    /// Closes the files, and waits a moment for the last acknowledgement to be in force.
    pub fn close(mut self) -> Result<(), Stop> {
        if let Some(Feed(subscription)) = &mut self.newest {
            // If it is not, the cursor shows a little more lag than there is.
            drop(subscription.wait_acked(CLOSE_WAIT));
        }
        self.recorder.close(Lane::Newest)?;
        self.recorder.close(Lane::Older)?;
        Ok(self.tasks.folder.remove(DRAFT)?)
    }

    /// Deletes the oldest files that nothing needs, as far as the size asks for it. Returns whether more fit.
    fn make_room(&mut self) -> Result<bool, Stop> {
        let room = self.machine.room_for_files();
        self.recorder.delete_replaced(self.machine.keep_from())?;
        self.recorder.shrink_to(room, self.machine.keep_from())?;
        if self.recorder.bytes_from(0) > room {
            // Only closed files can go.
            self.recorder.close(Lane::Newest)?;
            self.recorder.close(Lane::Older)?;
            self.recorder.shrink_to(room, self.machine.keep_from())?;
        }
        self.machine.has_room(holdings(&self.recorder, &self.machine))
    }

    fn write(&mut self, lane: Lane, instance: Instance, before: Option<Mark>, transactions: &[u8]) -> Result<(), Stop> {
        // A failover needs space too, for the marker and the successor's file. So the disk is never filled to its end.
        if self.recorder.room()? < transactions.len() as u64 {
            return Err(Stop::DiskFull);
        }
        self.sync_at = clock::monotonic().plus(SYNC_EVERY);
        Ok(self.recorder.write(lane, instance, before, transactions)?)
    }

    fn subscribe(&self, after: Tip, lane: Lane) -> Result<Feed, Stop> {
        let TaskContext { connector, settings, .. } = &self.tasks;
        let subscribed = match lane {
            Lane::Newest => connector.subscribe_at(settings.cursor, after.bookmark()),
            Lane::Older => connector.subscribe(None, after.bookmark()),
        };
        let mut subscription = subscribed.map_err(Stop::Subscription)?;
        // The directory has room for one file's size beyond its files.
        subscription.limit_window(settings.file_size().try_into().unwrap_or(usize::MAX));
        Ok(Feed(subscription))
    }

    /// Writes the next transactions of the order, and acknowledges them once they are synced.
    fn follow(&mut self, tip: Tip, wait: Span) -> Result<(), Stop> {
        let mut feed = match self.newest.take() {
            Some(feed) if feed.0.position().seq.get() == tip.order => feed,
            // A new backup may have overtaken the subscription.
            Some(_) | None => self.subscribe(tip, Lane::Newest)?,
        };
        let batch = match feed.0.next_batch(usize::MAX, wait) {
            Ok(batch) => batch,
            Err(SubscriptionError::NoCursor(_)) => {
                self.machine.on_refused_ack(clock::monotonic());
                self.newest = Some(feed);
                return Ok(());
            }
            // R-STANDBY-ACK: another follower acknowledges on the cursor.
            Err(SubscriptionError::SharedCursor(cursor)) if self.machine.has_own_cursor() => {
                return Err(Stop::SharedCursor(cursor.name().to_owned()));
            }
            // This follower may have moved the cursor itself, by adding it again.
            Err(SubscriptionError::SharedCursor(_)) => return Ok(()),
            Err(SubscriptionError::Gone { .. }) => {
                // The subscription may have moved to a successor on its way, and only that can give a backup.
                let running = feed.0.position().instance;
                self.machine.on_break(if running == tip.instance { Break::Gone } else { Break::Successor(running) });
                return Ok(());
            }
            Err(error) => return Err(why_unfollowable(error)),
        };
        let instance = batch.position().instance;
        let is_successor = instance != tip.instance;
        mutate!(BackUpInSuccessor => let is_successor = false);
        if is_successor {
            self.machine.on_break(Break::Successor(instance));
            return Ok(());
        }
        // It may have been on its way since before a rollback, while the base is from after that.
        if let (Some(base), Some(first)) = (self.machine.base(), batch.iter().next())
            && base.has_passed_over(first.order.get(), first.ts)
        {
            self.machine.on_break(Break::Gone);
            return Ok(());
        }
        if !batch.is_empty() {
            self.write(Lane::Newest, instance, tip.mark(), batch.encoded())?;
        }
        if feed.0.is_at_end() {
            self.machine.on_end_of_order();
        }
        if self.machine.begin_ack(batch.position().seq.get(), self.recorder.held()) {
            feed.0.acknowledge(batch.bookmark()).map_err(why_unfollowable)?;
        }
        self.newest = Some(feed);
        Ok(())
    }

    /// Writes what has arrived of the older numbers that cursors need.
    fn fetch_older(&mut self) -> Result<(), Stop> {
        let (Some(missing), Some(base)) = (self.machine.older_to_fetch(self.recorder.held()), self.machine.base())
        else {
            self.older = None;
            return Ok(self.recorder.close(Lane::Older)?);
        };
        let base = base.tip;
        let mut older = match self.older.take() {
            Some(older) if older.missing == missing => older,
            Some(_) | None => {
                let after = Tip { instance: base.instance, order: missing.start() - 1, end: None };
                Older { feed: self.subscribe(after, Lane::Older)?, missing: missing.clone(), before: None }
            }
        };
        let count = usize::try_from(missing.end() + 1 - missing.start()).unwrap_or(usize::MAX);
        let batch = match older.feed.0.next_batch(count, Span::default()) {
            Ok(batch) => batch,
            Err(SubscriptionError::Gone { next, oldest }) => {
                let gone = next.get()..=(oldest.get() - 1).min(*missing.end());
                self.host.report(&Event::Unavailable(gone.clone().into()));
                self.machine.on_unavailable(gone);
                return Ok(());
            }
            Err(error) => return self.give_up_draft(error.to_string()),
        };
        if let Some(End { mark, .. }) = End::of(batch.encoded()) {
            // R-STANDBY-HISTORY: this subscription began at a bare number, so a rollback or a restore may have given
            // that number anew. It would then be newer than the base.
            let instance = batch.position().instance;
            let is_known =
                instance == base.instance || self.draft.as_ref().is_some_and(|it| it.base.continues(instance));
            if !is_known || base.mark().is_some_and(|last| last.contradicts(mark)) {
                return self.give_up_draft("the first site was restored or rolled back during the backup".to_owned());
            }
            self.write(Lane::Older, base.instance, older.before, batch.encoded())?;
            older.missing = mark.order + 1..=*missing.end();
            older.before = Some(mark);
        }
        self.older = Some(older);
        Ok(())
    }

    /// The subscription to the newest numbers names a transaction, so it finds out what has happened to the first site.
    fn give_up_draft(&mut self, why: String) -> Result<(), Stop> {
        match self.draft.take() {
            Some(_) => self.on_no_backup(clock::monotonic(), why),
            None => Ok(()),
        }
    }

    fn spawn(&mut self, task: impl FnOnce(&TaskContext) -> Done + Send + 'static) -> Result<(), Stop> {
        let tasks = self.tasks.clone();
        let to_results = self.to_results.clone();
        // Nobody takes the result if the follower has stopped meanwhile.
        let run = move || drop(to_results.send(task(&tasks)));
        self.host.spawn(Box::new(run)).map_err(Stop::Host)
    }

    fn begin_tasks(&mut self) -> Result<(), Stop> {
        let now = clock::monotonic();
        let tip = self.tip();
        let followed = tip.map_or(Instance::NONE, |tip| tip.instance);
        let is_served = self.newest.as_ref().is_some_and(|feed| feed.0.server().is_some());
        match self.machine.begin_inquiry(now, self.recorder.held(), is_served) {
            Some(Inquiry::List(scope)) => {
                self.check_files()?;
                self.spawn(move |tasks| Done::Listed(tasks.list(tip, scope)))?;
            }
            Some(Inquiry::Add(options)) => {
                // The marker comes first: after a crash, the next process must know the cursor as its own.
                let has_quota = self.tasks.settings.quota.is_some();
                self.change_marker(|marker| {
                    marker.has_added = true;
                    marker.has_quota |= has_quota;
                })?;
                let tip = tip.expect("a cursor is added only once there is a base");
                self.spawn(move |tasks| tasks.add(tip, options))?;
            }
            Some(Inquiry::Locate(needs)) => self.spawn(move |tasks| Done::Located(tasks.locate(followed, &needs)))?,
            None => {}
        }

        let holdings = holdings(&self.recorder, &self.machine);
        let Some(occasion) = self.machine.begin_backup(now, holdings) else { return Ok(()) };
        let instance = match self.machine.broken() {
            Some(Break::Successor(successor)) => successor,
            _ if followed != Instance::NONE => followed,
            _ => self.listed.expect("a first backup waits for a listing"),
        };
        let header = self.host.header(instance);
        let first_server = self.next_server;
        self.next_server += 1;
        self.fetching = Some((occasion, self.last_number()));
        self.spawn(move |tasks| Done::Fetched(tasks.back_up(&header, first_server)))
    }

    /// R-STANDBY-VERIFY: finds the files that somebody has deleted or cut short.
    fn check_files(&mut self) -> Result<(), Stop> {
        let folder = &self.tasks.folder;
        let listed = folder.list()?;
        if self.marker.is_some() && !listed.iter().any(|name| name == marker::NAME) {
            return Err(Stop::Vanished(marker::NAME.to_owned()));
        }
        mutate!(CheckFileSizes => return Ok(()));
        if let Some(base) = self.machine.base()
            && (!listed.contains(&base.name) || folder.size(&base.name)? != base.bytes)
        {
            self.on_damaged_backup(base.name.clone());
        }
        for name in self.recorder.find_shrunk()? {
            self.on_damaged_file(name);
        }
        Ok(())
    }

    /// R-STANDBY-VERIFY: has the next of the files read that a restore needs.
    fn begin_verification(&mut self) -> Result<(), Stop> {
        let needed = || {
            mutate!(VerifyFiles => return Vec::new());
            let keep_from = self.machine.keep_from();
            let files = self.recorder.extents().filter(|extent| extent.last >= keep_from).map(Subject::File);
            files.chain(self.machine.base().map(|base| Subject::Backup(base.name.clone()))).collect()
        };
        let Some(subject) = self.verifier.begin(clock::monotonic(), needed) else {
            if self.verifier.is_between_passes() {
                self.machine.on_verified();
            }
            return Ok(());
        };
        let folder = Arc::clone(&self.tasks.folder);
        let to_results = self.to_results.clone();
        let verification = move |files| {
            let is_damaged = subject.is_damaged(&*folder, files);
            drop(to_results.send(Done::Verified(subject, is_damaged)));
        };
        self.host.verify(Box::new(verification)).map_err(Stop::Host)
    }

    fn on_damaged_backup(&mut self, name: String) {
        if self.machine.base().is_some_and(|base| base.name == name && !base.is_damaged) {
            self.machine.on_damaged_base();
            self.host.report(&Event::Damaged(name));
        }
    }

    fn on_damaged_file(&mut self, name: Name) {
        if let Some(extent) = self.recorder.distrust(name) {
            self.machine.on_damaged_file(extent.last);
            self.host.report(&Event::Damaged(name.to_string()));
        }
    }

    /// Writes the marker if this changes it, or if there is none yet.
    fn change_marker(&mut self, change: impl FnOnce(&mut Marker)) -> Result<(), Stop> {
        let mut marker = self.marker.unwrap_or(Marker::new(self.tasks.settings.cursor));
        change(&mut marker);
        if self.marker != Some(marker) {
            marker.write(&*self.tasks.folder)?;
            self.marker = Some(marker);
        }
        Ok(())
    }

    fn on_done(&mut self, done: Done) -> Result<(), Stop> {
        let now = clock::monotonic();
        match done {
            Done::Listed(Ok(listing)) => self.on_listing(now, &listing)?,
            Done::Listed(Err(error)) => self.on_no_listing(now, error)?,
            Done::Added(Ok(cursor)) => {
                let ready = self.machine.on_added(now, &cursor)?;
                let has_quota = self.tasks.settings.quota.is_some();
                self.change_marker(|marker| marker.has_quota = has_quota)?;
                // The subscription would take the cursor's new position for the work of another follower.
                self.newest = None;
                self.is_first_start = false;
                self.host.report(&ready);
            }
            Done::Added(Err(RegistryError::NoArchive)) => {
                self.machine.on_quota_kept(now);
                self.host.report(&Event::QuotaStays(self.tasks.settings.cursor));
            }
            // Later on, the lack of room is more likely to pass than to be a mistake, and the copying must go on.
            Done::Added(Err(error @ (RegistryError::NoMemory { .. } | RegistryError::TooMany)))
                if self.is_first_start =>
            {
                return Err(Stop::Cursor(error));
            }
            Done::Added(Err(error @ RegistryError::OrderForbidden)) => return Err(Stop::Cursor(error)),
            Done::Added(Err(RegistryError::Gone(_) | RegistryError::QuotaTooSmall { .. })) => {
                self.machine.on_not_added(
                    "the standby's --quota is too small for the transactions that it or other readers still need"
                        .into(),
                );
            }
            Done::Added(Err(error)) => {
                self.machine.on_not_added(format!("the standby's cursor could not be added: {error}"));
            }
            Done::Unconfirmed(doubt) => self.machine.on_not_added(doubt.to_string()),
            Done::Located(Ok(lowest)) => self.machine.on_located(lowest),
            // The listings report servers that do not answer.
            Done::Located(Err(_)) => self.machine.on_not_located(now),
            Done::Verified(subject, is_damaged) => {
                self.verifier.on_read();
                match (subject, is_damaged?) {
                    (Subject::Backup(name), true) => self.on_damaged_backup(name),
                    (Subject::File(extent), true) => self.on_damaged_file(extent.name),
                    (_, false) => {}
                }
            }
            Done::Fetched(fetched) => {
                let (occasion, last_before) = self.fetching.take().expect("a backup was begun");
                match fetched.map(|loaded| *loaded) {
                    Ok((base, recovered)) => self.on_draft(now, Draft { base, recovered, occasion, last_before })?,
                    Err(NoBackup::NotNow(why)) => self.on_no_backup(now, why)?,
                    Err(NoBackup::Never(stop)) => {
                        // The reason for the stop matters more, and the next process removes the draft too.
                        drop(self.tasks.folder.remove(DRAFT));
                        return Err(stop);
                    }
                }
            }
        }
        Ok(())
    }

    fn on_listing(&mut self, now: LocalTime, listing: &Listing) -> Result<(), Stop> {
        if self.tip().is_some_and(|tip| tip.instance != listing.instance) {
            return self.on_no_listing(now, QueryError::InstanceChanged(listing.instance).into());
        }
        let has_added = self.marker.is_some_and(|marker| marker.has_added);
        for event in self.machine.on_listing(now, listing, has_added)? {
            self.host.report(&event);
        }
        self.listed = Some(listing.instance);
        self.has_answer = true;
        self.change_marker(|_| {})
    }

    /// A standby waits for the first site for as long as it takes, unless a mistake is the likelier cause.
    fn on_no_listing(&mut self, now: LocalTime, error: RegistryError) -> Result<(), Stop> {
        if self.marker.is_none() || matches!(error, RegistryError::OrderForbidden | RegistryError::Forbidden(_)) {
            return Err(Stop::Unreachable(error));
        }
        // Only a subscription finds out whether another instance continues the directory.
        self.has_answer |= matches!(error, RegistryError::Query(QueryError::InstanceChanged(_)));
        let why = match error {
            RegistryError::Query(error @ QueryError::Version { .. }) => return Err(Stop::Query(error)),
            RegistryError::Query(QueryError::Unreachable) if self.listed.is_none() && self.has_other_key() => {
                return Err(Stop::OtherKey);
            }
            RegistryError::Query(error @ QueryError::InstanceChanged(running)) => {
                // A follower without room reads nothing, so no subscription would tell it. The backup is checked
                // instead.
                let is_full = self.recorder.bytes_from(0) > self.machine.room_for_files();
                if is_full && self.tip().is_some_and(|tip| tip.instance != running) {
                    self.machine.on_break(Break::Successor(running));
                }
                error.to_string()
            }
            RegistryError::Query(QueryError::Unreachable) => {
                "the first site is not responding, or now uses another cluster key".to_owned()
            }
            other => other.to_string(),
        };
        if let Some(event) = self.machine.on_no_listing(now, why) {
            self.host.report(&event);
        }
        Ok(())
    }

    fn has_other_key(&self) -> bool {
        self.machine.base().is_some_and(|base| !self.host.has_key(base.header.cluster))
    }

    fn on_draft(&mut self, now: LocalTime, draft: Draft) -> Result<(), Stop> {
        let Some(draft) = self.check_draft(draft)? else { return Ok(()) };
        if draft.base.tip.order < draft.last_before {
            return self.on_no_backup(now, "the server that sent the backup is behind this standby".to_owned());
        }
        self.machine.on_draft(&draft.base);
        self.draft = Some(draft);
        Ok(())
    }

    fn on_no_backup(&mut self, now: LocalTime, why: String) -> Result<(), Stop> {
        self.machine.on_no_backup(now);
        self.host.report(&Event::BackupFailed(why));
        Ok(self.tasks.folder.remove(DRAFT)?)
    }

    /// R-STANDBY-KEEP: gives a synced draft its name, and only then deletes the backups before it, except a fallback.
    fn publish(&mut self, draft: Draft) -> Result<(), Stop> {
        // The subscription has gone on while the draft has waited.
        let Some(Draft { mut base, occasion, .. }) = self.check_draft(draft)? else { return Ok(()) };
        let folder = Arc::clone(&self.tasks.folder);
        let mut taken = folder.list()?;
        // Somebody may have deleted the base, and its name is about to be removed.
        taken.extend(self.machine.base().map(|old| old.name.clone()));
        base.name = backups::next_name(|name| taken.iter().any(|other| other == name));
        self.machine.fall_back_for(&base, self.recorder.held());
        let through = self.machine.fallback_reach();
        self.change_marker(|marker| marker.through = through)?;
        folder.rename(DRAFT, &base.name)?;
        match self.machine.base() {
            // It was still waiting to take over from the fallback.
            Some(old) if through.is_some_and(|through| old.tip.order > through) => folder.remove(&old.name)?,
            old => self.outdated.extend(old.map(|old| old.name.clone())),
        }
        if through.is_none() {
            self.remove_outdated()?;
        }
        self.host.report(&Event::BackedUp { path: folder.path().join(&base.name), last: base.tip.order, occasion });
        self.machine.on_backup(clock::monotonic(), base);
        Ok(())
    }

    fn remove_outdated(&mut self) -> Result<(), Stop> {
        for name in std::mem::take(&mut self.outdated) {
            self.tasks.folder.remove(&name)?;
        }
        Ok(())
    }

    /// Returns a draft if it continues the directory, and otherwise removes it.
    fn check_draft(&mut self, draft: Draft) -> Result<Option<Draft>, Stop> {
        // The files may then be from after a rollback, and the draft from before it. The subscription or the next
        // backup finds out which of them the first site has lost.
        let may_be_stale = self.last_number() > draft.last_before;
        mutate!(DiscardStaleBackup => let may_be_stale = false);
        match self.check_history(&draft.base, &draft.recovered) {
            Ok(()) => Ok(Some(draft)),
            Err(Stop::RolledBack(_)) if may_be_stale => {
                self.on_no_backup(clock::monotonic(), "the first site was rolled back during the backup".to_owned())?;
                Ok(None)
            }
            Err(stop) => {
                self.tasks.folder.remove(DRAFT)?;
                Err(stop)
            }
        }
    }

    /// R-STANDBY-HISTORY: fails unless a new backup continues the directory. The first site may have been rolled back
    /// or restored since the subscription last heard of it.
    fn check_history(&mut self, base: &Base, recovered: &RecoveredState) -> Result<(), Stop> {
        mutate!(CheckBackupHistory => return Ok(()));
        let Some(tip) = self.tip() else { return Ok(()) };
        let running = base.tip.instance;
        if !base.continues(tip.instance) {
            return Err(Stop::OtherInstance { own: tip.instance, running });
        }
        let cut = base.ancestry.cut_of(tip.instance).map_or(u64::MAX, |cut| cut.order.get());
        if cut < tip.order {
            return Err(Stop::BeyondCut { running, cut, newest: tip.order });
        }
        // The subscription has usually passed the backup by now, and then a file has the backup's last transaction.
        let in_file = self.recorder.mark_at(base.tip.order)?;
        let differs_in_file = in_file.zip(base.tip.mark()).is_some_and(|(ours, theirs)| ours != theirs);
        let next = self.recorder.mark_at(base.tip.order + 1)?.or(tip.mark());
        let has_passed_over = next.is_some_and(|next| base.has_passed_over(next.order, next.ts));
        if differs_in_file || has_passed_over || tip.is_ruled_out_by(recovered.ledger()) {
            return Err(Stop::RolledBack(tip.order));
        }
        Ok(())
    }
}

fn holdings<'a>(recorder: &'a Recorder, machine: &Machine) -> Holdings<'a> {
    let after_base = machine.base().map_or(0, |base| base.tip.order + 1);
    Holdings {
        held: recorder.held(),
        bytes: recorder.bytes_from(0),
        bytes_after_base: recorder.bytes_from(after_base),
        bytes_for_next: machine.next_needs_from().map_or(0, |first| recorder.bytes_from(first)),
    }
}

fn check_marker(marker: Marker, settings: &Settings) -> Result<(), Stop> {
    if marker.cursor != settings.cursor {
        return Err(Stop::OtherName(marker.cursor.name().to_owned()));
    }
    // R-STANDBY-END: an acknowledgement would free the parent's quota, and let it order beside its successor.
    mutate!(StayEnded => return Ok(()));
    marker.ended_by.map_or(Ok(()), |successor| Err(Stop::Ended(successor)))
}

/// R-STANDBY-HISTORY: a first site that lacks what the directory has is not followed.
fn why_unfollowable(error: SubscriptionError) -> Stop {
    match error {
        SubscriptionError::OtherInstance { expected, running } => Stop::OtherInstance { own: expected, running },
        SubscriptionError::BeyondCut { position, cut, running, .. } => {
            Stop::BeyondCut { running, cut: cut.order.get(), newest: position.get() }
        }
        SubscriptionError::RolledBack { position, .. } | SubscriptionError::PastTheEnd { position, .. } => {
            Stop::RolledBack(position.get())
        }
        other => Stop::Subscription(other),
    }
}
