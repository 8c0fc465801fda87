//! Puts new keys, revocations and rights in force while a server runs: on SIGHUP, or on `ordain key reload`.
//!
//! - `check` decides whether the new keys are safe to use; [`socket`] receives them from `ordain key reload`.
//! - `links` notices a mounted secret that was replaced; `revocations` keeps revocations across restarts.
//! - `usage` publishes which keys are in force, and who still uses an old one.
//!
//! **How.** A thread of its own reads and checks the keys, because a disk or a peer may keep it waiting. The supervisor
//! then derives what each role needs, and passes that through a ring. A role swaps it in, and neither allocates nor
//! frees.
//! **Invariants**: a file that is refused changes nothing, and is logged once. The instance file names a key before the
//! server uses it, so a restart works after every step.
//! **Limits**: one read at a time, for at most `TIMEOUT`; `STUCK_MAX` threads that never came back.
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError, channel};

use nix::unistd::{getegid, geteuid, getgroups};
use ordain_engine::link::{Outlet, link};
use ordain_engine::ring::Consumer;
use ordain_engine::waker::Sleeper;
use ordain_keys::accepted::{ClientKeys, PeerKeys};
use ordain_keys::digest::RingDigest;
use ordain_keys::keyring::{KeyId, KeySlot, Keyring};
use ordain_keys::{KeyError, regular};
use ordain_os::clock;
use ordain_types::{LocalTime, ServerId, Span};
use tracing::{error, info, warn};

use self::check::AskPeers;
use self::revocations::Revocations;
use self::socket::Listener;
use crate::config::Config;
use crate::config::schema::Auth;
use crate::host::instance_file::{InstanceFile, Remembered};
use crate::host::lineage_file::LineageFile;
use crate::host::sighup::{self, Hangups};
use crate::reporting::metrics_view::RoleMetrics;
use crate::reporting::stats_file::StatsFile;
use crate::rights;
use crate::rights::denials::DenialLog;
use crate::rights::guard::Guard;
use crate::rights::reload::RightsReload;

pub(crate) mod check;
mod links;
pub mod revocations;
pub mod socket;
pub(crate) mod usage;

/// How long reading and checking may take.
const TIMEOUT: Span = Span::secs(8);
/// How long a command waits for the revocations to be on disk.
const SAVE_TIMEOUT: Span = Span::secs(5);
/// The most characters of an answer, which must fit the buffer of the socket.
const ANSWER_MAX: usize = 8_000;
/// The most threads that may hang in a read. Further reloads are refused until one returns.
const STUCK_MAX: usize = 4;
/// How often a refused file is read again, to notice that it was fixed.
const READ_AGAIN: Span = Span::millis(500);

/// A role's end of the ring that brings it new keys. It leaves in the slot what it no longer needs.
pub(super) type NewKeys<K> = Consumer<Option<K>>;

/// What a reading thread found.
struct Files {
    keys: Found,
    /// The configuration, if a reload was asked for.
    config: Option<Result<Config, String>>,
}

/// A key file that is not in force.
struct Refused {
    why: String,
    /// What it held, if it could be read.
    keys: Option<Box<Keyring>>,
}

/// What became of the keys in a reload.
struct KeysAnswer {
    result: Result<String, String>,
    /// Until then, the answer waits for the revocations to be on disk.
    send_by: LocalTime,
}

enum Found {
    NoKeys,
    /// Keys that may be put in force.
    Good(Box<Keyring>),
    /// Why not, and the keys if they could be read.
    Bad(String, Option<Box<Keyring>>),
    /// The peers have shown nothing that the key file lacks.
    UpToDate,
    /// What a peer showed to be missing from the key file, and the keys with what could be learnt of it.
    Behind(String, Box<Keyring>),
    /// The service manager handed the keys over at the start, and the server may not read the file itself.
    RootOnly,
    /// What the refused file holds now. Nobody has asked to put it in force.
    RefusedFileReread(Option<Box<Keyring>>),
}

enum Stage {
    Idle,
    /// Until when a thread may read.
    Reading(Receiver<Files>, LocalTime),
    /// The roles have yet to take the keys.
    Passing,
}

/// The part of a reload that runs in the supervisor.
pub struct Reload {
    /// `None` in a cluster without keys.
    path: Option<PathBuf>,
    ring: Keyring,
    revocations: Revocations,
    rights: RightsReload,
    pub(super) denials: DenialLog,
    /// The two parts of the answer.
    keys_answer: Option<KeysAnswer>,
    rights_answer: Result<String, String>,
    /// Whether the server began without ever having voted here, and has yet to compare its keys.
    is_new: bool,
    /// Since when these keys are in force, and since when the old one among them is old.
    since: LocalTime,
    old_since: LocalTime,
    to_order: Vec<Outlet<Option<PeerKeys>>>,
    to_ingresses: Vec<Outlet<Option<Box<ClientKeys>>>>,
    hangups: Hangups,
    listener: Option<Listener>,
    ask_peers: Arc<AskPeers>,
    stage: Stage,
    /// The command that waits for the result.
    command_socket: Option<UnixStream>,
    stuck: Vec<Receiver<Files>>,
    /// It stays until the file is fixed.
    refused: Option<Refused>,
    read_again: LocalTime,
    is_file_root_only: bool,
}

impl Reload {
    /// Reads the keys for a start: those of the key file, with the revocations that the server remembers.
    pub(super) fn open(config: &Config, id: ServerId) -> Result<(Self, Keyring), KeyError> {
        let file = config.keyring()?;
        let mut reload = Self::new(config, &file);
        if let Some(path) = &reload.path {
            check_group(path)?;
            let (revocations, warning) = Revocations::recall(config, id, &mut reload.ring)?;
            reload.revocations = revocations;
            if let Some(why) = warning {
                warn!("{why}");
                reload.refused = Some(Refused { why, keys: Some(Box::new(file)) });
            }
        }
        reload.is_new = LineageFile::read(&config.state_dir(id), id).lineage().is_none();
        let ring = reload.ring.clone();
        Ok((reload, ring))
    }

    fn new(config: &Config, ring: &Keyring) -> Self {
        Self {
            path: (config.settings().cluster.auth == Auth::Keyed).then(|| config.key_path()),
            ring: ring.clone(),
            revocations: Revocations::default(),
            rights: RightsReload::new(config),
            denials: DenialLog::default(),
            keys_answer: None,
            rights_answer: Ok(String::new()),
            is_new: false,
            since: LocalTime::NEVER,
            old_since: LocalTime::default(),
            to_order: Vec::new(),
            to_ingresses: Vec::new(),
            hangups: Hangups::default(),
            listener: None,
            ask_peers: Arc::new(|_| Vec::new()),
            stage: Stage::Idle,
            command_socket: None,
            stuck: Vec::new(),
            refused: None,
            read_again: LocalTime::default(),
            is_file_root_only: false,
        }
    }

    /// The ring to `order`, whose worker has this sleeper.
    pub(super) fn link_order(&mut self, sleeper: &Sleeper) -> NewKeys<PeerKeys> {
        let (outlet, end) = link(1, sleeper.waker());
        self.to_order.push(outlet);
        end
    }

    /// The rights for `order`.
    pub(super) fn guard(&mut self, sleeper: &Sleeper) -> Guard {
        self.rights.link(sleeper, self.denials.link())
    }

    /// The name of a principal, or its id if this server does not know the name.
    pub(crate) fn name_of(&mut self, principal: ordain_types::Principal) -> String {
        self.denials.name_of(principal, &self.rights.config, &self.ring)
    }

    /// The ring to one more ingress.
    pub(super) fn link_ingress(&mut self, sleeper: &Sleeper) -> NewKeys<Box<ClientKeys>> {
        let (outlet, end) = link(1, sleeper.waker());
        self.to_ingresses.push(outlet);
        end
    }

    /// Accepts `ordain key reload` from now on, and checks new keys against those of the peers.
    pub fn listen(&mut self, ask: Arc<AskPeers>) {
        self.ask_peers = ask;
        links::watch(self.path.iter().cloned().chain([self.rights.config.path().to_owned()]));
        self.listener = Listener::bind()
            .inspect_err(|cause| {
                warn!("cannot open the socket for `ordain key reload`: {cause}; use SIGHUP to reload this server")
            })
            .ok();
    }

    /// Takes a reload one stage further, and publishes the keys and their use.
    pub(super) fn poll(
        &mut self,
        metrics: &RoleMetrics,
        instance_file: &mut InstanceFile,
        saved: Remembered,
        stats: &mut StatsFile,
        now: LocalTime,
    ) {
        // `since` begins as `NEVER`, so the age of the first keys counts from the first poll.
        self.since = self.since.min(now);
        self.compare_if_new(metrics, now);
        match &self.stage {
            // A reload begins only when the last one is answered, and its rights are in force.
            Stage::Idle if self.keys_answer.is_some() => {}
            Stage::Idle => {
                let are_rights_in_force = self.rights.poll(stats.block());
                if are_rights_in_force {
                    self.begin(now);
                }
            }
            Stage::Reading(..) => {
                if let Some(Files { keys, config }) = self.finish_reading(now) {
                    self.take(keys, instance_file, saved, stats);
                    if let Some(config) = config {
                        self.take_rights(config, stats);
                        self.denials.on_reload();
                    }
                }
            }
            Stage::Passing => self.end(stats, now),
        }
        if let Some(text) = self.revocations.poll(now) {
            stats.error("revocations", &text);
        }
        let supervisor = stats.block();
        for line in self.denials.poll(&self.rights.config, &self.ring, supervisor, now) {
            warn!("{line}");
        }
        usage::merge(&metrics.ingresses, self.old_since, now, supervisor);
        supervisor.key_age_ms.set(now.since(self.since).get() / 1_000_000);
        supervisor.key_file_refused.set(self.refused.is_some().into());
        let are_rights_in_force = self.rights.poll(supervisor);
        if are_rights_in_force {
            self.send_answer(now);
        }
    }

    /// What the reading thread has found, once it is done or out of time. The stage is then idle again.
    fn finish_reading(&mut self, now: LocalTime) -> Option<Files> {
        let Stage::Reading(thread, until) = &self.stage else { return None };
        match thread.try_recv() {
            Ok(files) => {
                self.stage = Stage::Idle;
                Some(files)
            }
            Err(TryRecvError::Empty) if now < *until => None,
            // The thread is overdue or gone. Its channel is kept, to limit how many threads can hang on a disk.
            Err(_) => {
                let given_up = std::mem::replace(&mut self.stage, Stage::Idle);
                if let Stage::Reading(thread, _) = given_up {
                    self.stuck.push(thread);
                }
                Some(Files { keys: bad(&"reading the file timed out; check its disk"), config: None })
            }
        }
    }

    /// Starts a read if a reload was asked for, or a refused file is due to be read again.
    fn begin(&mut self, now: LocalTime) {
        self.command_socket = self.listener.as_ref().and_then(Listener::accept);
        // A command counts as a SIGHUP, so that both ask for a reload in the same way.
        if self.command_socket.is_some() {
            sighup::raise();
        }
        let is_reload = self.hangups.take();
        // Forget the threads that hung in a read and have come back since.
        self.stuck.retain(|thread| matches!(thread.try_recv(), Err(TryRecvError::Empty)));
        // A refused file is read again to notice that it was fixed, which is futile if only root may read it.
        let is_due =
            self.refused.is_some() && !self.is_file_root_only && self.stuck.is_empty() && now >= self.read_again;
        if is_reload || is_due {
            self.read_files(now, is_reload);
        }
    }

    /// Has a thread read the keys. For a reload, the thread also judges them, and reads the rights.
    fn read_files(&mut self, now: LocalTime, is_reload: bool) {
        self.read_again = now.plus(READ_AGAIN);
        let path = self.path.clone();
        let config = Arc::clone(&self.rights.config);
        let ended = self.revocations.ended();
        let ring = self.ring.clone();
        let ask_peers = Arc::clone(&self.ask_peers);
        let command_socket = self.command_socket.as_ref().map(UnixStream::try_clone);
        self.run_in_background(now, move || {
            let keys = match read_offer(path, command_socket) {
                // This is reported even without a reload, so that the periodic reads of a refused file end.
                Err(Found::RootOnly) => Found::RootOnly,
                // Nobody has asked for a reload, so this read only shows whether the refused file was fixed.
                offer if !is_reload => Found::RefusedFileReread(offer.ok().map(|offer| Box::new(offer.keys))),
                Ok(offer) => judge(offer, &ring, ended, &*ask_peers),
                Err(found) => found,
            };
            let config = is_reload.then(|| rights::reload::read(&config));
            Files { keys, config }
        });
    }

    /// Runs `files` on a new thread, whose result `finish_reading` collects.
    fn run_in_background(&mut self, now: LocalTime, files: impl FnOnce() -> Files + Send + 'static) {
        let (found, thread) = channel();
        let supervisor = std::thread::current();
        let read = move || {
            // The receiver is gone if the server has ended meanwhile.
            let _ = found.send(files());
            supervisor.unpark();
        };
        // Without a thread the channel closes, and that counts as a read that hangs.
        if self.stuck.len() < STUCK_MAX {
            drop(std::thread::Builder::new().name("reload".to_owned()).spawn(read));
        }
        self.stage = Stage::Reading(thread, now.plus(TIMEOUT));
    }

    /// Acts on what a reading thread has found out about the keys.
    fn take(&mut self, found: Found, instance_file: &mut InstanceFile, saved: Remembered, stats: &mut StatsFile) {
        match found {
            Found::Good(ring) => self.put_in_force(ring, instance_file, saved, stats),
            Found::UpToDate => {}
            Found::Behind(why, ring) => {
                // What was learnt comes into force, but the file counts as refused until it has that too. The keys that
                // were in force so far stand for the file's contents.
                let in_file = Box::new(self.ring.clone());
                let why = format!("{why}. Copy the other server's key file here, and run `ordain key reload`");
                self.put_in_force(ring, instance_file, saved, stats);
                stats.error("key_reload", &why);
                self.refused = Some(Refused { why, keys: Some(in_file) });
            }
            Found::NoKeys => self.answer(Ok("this cluster has no keys")),
            Found::Bad(why, ring) => self.refuse(&why, ring, stats),
            Found::RootOnly => {
                if !self.is_file_root_only && self.refused.is_none() {
                    info!(
                        "SIGHUP alone does not reload the keys, because only root can read them; use `systemctl \
                         reload` instead"
                    );
                }
                self.is_file_root_only = true;
            }
            Found::RefusedFileReread(ring) => {
                let follows =
                    ring.as_ref().is_some_and(|ring| RingDigest::of(&self.ring).leads_to(&RingDigest::of(ring)));
                // Keys that follow those in force can be refused too, as when a peer lags. So the file must also differ
                // from what was refused.
                let has_changed = self.refused.as_ref().is_some_and(|refused| refused.keys != ring);
                // The file was fixed: it now has the keys in force or their next step, and lacks no revocation.
                if follows && has_changed {
                    self.refused = None;
                }
            }
        }
    }

    /// Begins to use valid keys, unless they are in force already or the instance file cannot name them.
    fn put_in_force(
        &mut self,
        ring: Box<Keyring>,
        instance_file: &mut InstanceFile,
        saved: Remembered,
        stats: &mut StatsFile,
    ) {
        if *ring == self.ring {
            self.refused = None;
            self.answer(Ok("keys are unchanged"));
            return;
        }
        match instance_file.follow_keys(&ring, &saved) {
            Ok(()) => self.hand_to_roles(*ring),
            Err(cause) => self.refuse(
                &format!("the new key could not be recorded in state_dir (file `instance`): {cause}"),
                Some(ring),
                stats,
            ),
        }
    }

    /// Hands new keys to every role.
    fn hand_to_roles(&mut self, keyring: Keyring) {
        // No push can fail: the queues are empty, since a reload ends only once every role has taken its keys.
        for outlet in &mut self.to_order {
            drop(outlet.push(Some(PeerKeys::new(&keyring))));
            outlet.flush();
        }
        for outlet in &mut self.to_ingresses {
            drop(outlet.push(Some(Box::new(ClientKeys::new(&keyring)))));
            outlet.flush();
        }
        if keyring.id(KeySlot::Old) != self.ring.id(KeySlot::Old) {
            self.old_since = clock::monotonic();
        }
        self.revocations.follow(&keyring);
        self.ring = keyring;
        self.refused = None;
        self.stage = Stage::Passing;
    }

    /// Ends the stage `Passing` once every role has taken the new keys.
    fn end(&mut self, stats: &StatsFile, now: LocalTime) {
        if self.to_order.iter().any(|to| !to.ring().is_empty())
            || self.to_ingresses.iter().any(|to| !to.ring().is_empty())
        {
            return;
        }
        self.stage = Stage::Idle;
        self.since = now;
        stats.block().key_age_ms.set(0);
        usage::show_keys(&self.ring, stats.block());
        let text = format!("keys reloaded: {}", RingDigest::of(&self.ring));
        self.answer(Ok(&text));
    }

    /// Refuses the key file, and logs each new reason once. `ring` has the file's keys, if they could be read.
    fn refuse(&mut self, why: &str, ring: Option<Box<Keyring>>, stats: &mut StatsFile) {
        let path = self.path.as_deref().unwrap_or(Path::new("")).display();
        let why = why.strip_prefix(&format!("{path}: ")).unwrap_or(why);
        let text = format!("keys were not reloaded, so the current keys stay in effect: {path}: {why}");
        if self.refused.as_ref().is_none_or(|refused| refused.why != text) {
            error!("{text}");
            stats.note("key_reload", &text);
        }
        self.answer(Err(&text));
        self.refused = Some(Refused { why: text, keys: ring });
    }

    /// Passes on the rights that were read, logs the result, and keeps it for the answer to the command.
    fn take_rights(&mut self, read: Result<Config, String>, stats: &mut StatsFile) {
        let result = match read {
            Ok(config) => Ok(self.rights.take(config)),
            Err(why) => Err(format!("rights were not reloaded, so the current rights stay in effect: {why}")),
        };
        match &result {
            Ok(remarks) if remarks.is_empty() => {}
            // Each remark begins with "; ", to follow the answer on the keys. A line of the log must not begin so.
            Ok(remarks) => info!("{}", remarks.trim_start_matches("; ")),
            Err(text) if result != self.rights_answer => stats.error("rights_reload", text),
            Err(_) => {}
        }
        self.rights_answer = result;
    }

    /// Keeps the result for the keys until `send_answer` sends it, and logs a success.
    fn answer(&mut self, result: Result<&str, &str>) {
        if let Ok(text) = result {
            info!("{text}");
        }
        let result = result.map(str::to_owned).map_err(str::to_owned);
        self.keys_answer = Some(KeysAnswer { result, send_by: clock::monotonic().plus(SAVE_TIMEOUT) });
    }

    /// Tells the waiting command, if any, what became of the keys and of the rights. The answer waits until the
    /// revocations are on disk, but no longer than `SAVE_TIMEOUT`, and then says that they are not.
    fn send_answer(&mut self, now: LocalTime) {
        let is_saved = self.revocations.is_saved();
        let due = self.keys_answer.take_if(|answer| is_saved || now >= answer.send_by);
        let Some(KeysAnswer { result: keys, .. }) = due else { return };
        let (Ok(keys_text) | Err(keys_text)) = &keys;
        // The remarks on rights that were reloaded already begin with "; ", or are empty.
        let rights = self.rights_answer.clone().unwrap_or_else(|why| format!("; {why}"));
        let unsaved = if is_saved {
            ""
        } else {
            "; the server has not yet saved its list of revoked keys, so check the disk that holds state_dir"
        };
        let text: String = format!("{keys_text}{rights}{unsaved}").chars().take(ANSWER_MAX).collect();
        if let Some(stream) = self.command_socket.take() {
            socket::answer(&stream, if keys.is_ok() && self.rights_answer.is_ok() { Ok(&text) } else { Err(&text) });
        }
    }

    /// A server that joins with an empty disk, or with a successor, may not remember every revocation. So it compares
    /// its keys with the peers'.
    fn compare_if_new(&mut self, metrics: &RoleMetrics, now: LocalTime) {
        let order = &metrics.order;
        let is_idle = matches!(self.stage, Stage::Idle) && self.keys_answer.is_none();
        let has_received_snapshot = order.snapshots_taken.get() > 0;
        // The servers of a restored instance need no snapshot. They have met once they are past the first epoch.
        let has_joined = has_received_snapshot || (order.parent.get() != 0 && order.epoch.get() > 0);
        if self.is_new && is_idle && has_joined {
            self.is_new = false;
            let ring = self.ring.clone();
            let ask_peers = Arc::clone(&self.ask_peers);
            let config = Arc::clone(&self.rights.config);
            self.run_in_background(now, move || {
                let keys = match check::catch_up(&ring, &rights::known_names(&config), &*ask_peers) {
                    Some((why, learnt)) => Found::Behind(why, Box::new(learnt)),
                    None => Found::UpToDate,
                };
                Files { keys, config: None }
            });
        }
    }
}

/// Whether the offered keys may replace those in force. `ended` is the cluster key that must not come back.
fn judge(offer: socket::Offer, in_force: &Keyring, ended: Option<KeyId>, ask: &AskPeers) -> Found {
    let keys = Box::new(offer.keys);
    if offer.is_forced {
        return Found::Good(keys);
    }
    if ended.is_some_and(|key| RingDigest::of(&keys).accepts(key)) {
        return Found::Bad(check::ReloadError::Ended.to_string(), Some(keys));
    }
    match check::check(in_force, &keys, ask) {
        Ok(()) => Found::Good(keys),
        Err(why) => Found::Bad(why.to_string(), Some(keys)),
    }
}

/// Fails if this server runs as root, and a group that it is not in may read the key file. Root's commands accept a key
/// of any group, but for a server this means that the key is shared with somebody else.
fn check_group(path: &Path) -> Result<(), KeyError> {
    let is_own = |group| getegid() == group || getgroups().is_ok_and(|all| all.contains(&group));
    match path.metadata() {
        Ok(file) if geteuid().is_root() && file.mode() & 0o040 != 0 && !is_own(file.gid().into()) => {
            Err(KeyError::Exposed { path: path.to_owned(), mode: file.mode() & 0o7777 })
        }
        _ => Ok(()),
    }
}

fn bad(cause: &impl ToString) -> Found {
    Found::Bad(cause.to_string(), None)
}

/// The keys that a command hands over through its socket, or else those in the key file. A cluster without keys has no
/// `path`.
fn read_offer(
    path: Option<PathBuf>,
    command_socket: Option<std::io::Result<UnixStream>>,
) -> Result<socket::Offer, Found> {
    let path = path.ok_or(Found::NoKeys)?;
    match command_socket {
        Some(cloned) => cloned.and_then(|stream| socket::handed(&stream, &path)).map_err(|cause| bad(&cause)),
        None => read_file(&path).map(|keys| socket::Offer { keys, is_forced: false }),
    }
}

/// Reads the key file. It never falls back on the service manager's copy, which dates from the start and would bring
/// revoked keys back.
fn read_file(path: &Path) -> Result<Keyring, Found> {
    match regular::open(path) {
        Err(cause) if cause.kind() == ErrorKind::PermissionDenied => match std::env::var_os("CREDENTIALS_DIRECTORY") {
            Some(_) => Err(Found::RootOnly),
            None => Err(bad(&format!(
                "{cause}; chown the file to the user that runs this server, or run `ordain key reload` as the file's \
                 owner"
            ))),
        },
        _ => Keyring::read(path).map_err(|cause| bad(&cause)),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::RwLock;

    use ordain_keys::{create_cluster, generate};

    use super::*;
    use crate::reporting::stats_file::{Planned, views};

    #[test]
    fn readings_that_hang_are_given_up_and_never_take_effect() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cluster.key");
        let key = generate().unwrap();
        create_cluster(&path, &key).unwrap();
        let ring = Keyring::new(generate().unwrap()).add_key(key).unwrap().switch().unwrap();
        let mut blocks = Planned::new(&["order".to_owned()], 1).make(dir.path(), 1).unwrap();
        let metrics = views(&blocks.order, &blocks.ingresses);
        let mut instance_file = InstanceFile::open(dir.path(), ServerId::default(), &ring).unwrap();
        let one = "[[server]]\nid = 1\nhost = \"127.0.0.1\"\npeer_port = 7100\nclient_port = 7101\n";
        let mut reload = Reload::new(&Config::parse(&dir.path().join("ordain.toml"), one, &[]).unwrap(), &ring);
        let lock = Arc::new(RwLock::new(()));
        let waits = Arc::clone(&lock);
        let shut = lock.write().unwrap();
        reload.ask_peers = Arc::new(move |_| waits.read().map(|_| Vec::new()).unwrap());
        let mut now = LocalTime::default();
        let mut poll = |reload: &mut Reload| {
            now = now.plus(TIMEOUT);
            reload.poll(&metrics, &mut instance_file, Remembered::default(), &mut blocks.file, now);
        };
        for _ in 0..2 * STUCK_MAX {
            sighup::raise();
            poll(&mut reload);
            poll(&mut reload);
            assert!(reload.refused.as_ref().unwrap().why.contains("timed out") && reload.stuck.len() <= STUCK_MAX + 1);
        }
        drop(shut);
        while !reload.stuck.is_empty() {
            std::thread::yield_now();
            poll(&mut reload);
        }
        assert_eq!(reload.ring, ring);
    }
}
