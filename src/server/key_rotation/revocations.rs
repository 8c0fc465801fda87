//! The file `revoked` in the state directory, with which revocations outlive a restart with an older key file.
//!
//! ```text
//! ordain revocations, version 1
//! revoked KEY NAME TIMES      under the cluster key with this public id
//! old KEY                     or `ended KEY`, once `ordain key end` has removed it
//! end
//! ```
//!
//! **Why the server starts all the same.** It knows what is missing, and a refusal would stop every server that got the
//! file. **Invariants**: the file holds no secret. A damaged one is never taken for an empty one. A full or frozen disk
//! delays no revocation. **Not here**: what a server with an empty disk learns from its peers (`check`).
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use ordain_keys::digest::RingDigest;
use ordain_keys::keyring::{KeyId, KeySlot, Keyring};
use ordain_keys::{FILE_BYTES_MAX, KeyError, regular};
use ordain_types::{LocalTime, ServerId, Span};

use crate::config::Config;
use crate::startup::permissions;

const NAME: &str = "revoked";
const HEAD: &str = "ordain revocations, version 1\n";
const TAIL: &str = "end\n";
/// How often a missing file is looked for, and a failed write is repeated.
const EVERY: Span = Span::millis(500);

/// What a server remembers of its keys.
#[derive(Default)]
pub(crate) struct Revocations {
    path: PathBuf,
    /// The key that was old last, and whether it has been removed.
    old: Option<(KeyId, bool)>,
    /// The lines that the file should have, and that it has.
    wanted: String,
    saved: String,
    writer: Option<JoinHandle<io::Result<String>>>,
    due: LocalTime,
    is_failing: bool,
}

impl Revocations {
    /// Reads the file, and adds to `ring` what it lacks. Also returns the warning if it lacked anything.
    pub(crate) fn recall(
        config: &Config,
        id: ServerId,
        ring: &mut Keyring,
    ) -> Result<(Self, Option<String>), KeyError> {
        let mut this = Self { path: config.state_dir(id).join(NAME), ..Self::default() };
        let lacks =
            read(&this.path).and_then(|lines| this.apply(&lines, ring).ok_or_else(|| ErrorKind::InvalidData.into()));
        let lacks = lacks.map_err(|cause| unusable(&this.path, &cause))?;
        this.follow(ring);
        let warning = (!lacks.is_empty()).then(|| {
            format!(
                "{}: out of date, since it lacks {}. This server remembers that, and keeps those keys revoked; copy the \
                 newest key file here, and reload. `ordain key reload --force` lets them in again",
                config.key_path().display(),
                lacks.join(", and ")
            )
        });
        Ok((this, warning))
    }

    fn apply(&mut self, lines: &str, ring: &mut Keyring) -> Option<Vec<String>> {
        let mut lacks = Vec::new();
        for line in lines.lines() {
            let words: Vec<&str> = line.split(' ').collect();
            let key = KeyId(u64::from_str_radix(words.get(1)?, 16).ok()?);
            match words[..] {
                ["revoked", _, name, times] => {
                    let is_new = ring.revoke_at_least(key, name, times.parse().ok()?).ok()?;
                    lacks.extend(is_new.then(|| format!("a revocation of {name} (`revoked = {name} {times}`)")));
                }
                ["old", _] => self.old = Some((key, false)),
                ["ended", _] => {
                    self.old = Some((key, true));
                    lacks.extend(ring.remove_key(key).then(|| format!("the end of the old cluster key {key}")));
                }
                _ => return None,
            }
        }
        lines.clone_into(&mut self.saved);
        Some(lacks)
    }

    /// The cluster key that must not come back.
    pub(super) fn ended(&self) -> Option<KeyId> {
        self.old.and_then(|(key, is_ended)| is_ended.then_some(key))
    }

    /// These keys are now in force.
    pub(super) fn follow(&mut self, ring: &Keyring) {
        let ended = self.old.filter(|(key, _)| !RingDigest::of(ring).accepts(*key)).map(|(key, _)| (key, true));
        self.old = ring.id(KeySlot::Old).map(|key| (key, false)).or(ended);
        let revoked = ring.revoked_by_key().map(|(key, name, times)| format!("revoked {key} {name} {times}\n"));
        let old = self.old.map(|(key, is_ended)| format!("{} {key}\n", if is_ended { "ended" } else { "old" }));
        (self.wanted, self.due) = (revoked.chain(old).collect(), LocalTime::default());
    }

    pub(super) fn is_saved(&self) -> bool {
        self.wanted == self.saved && self.writer.is_none()
    }

    /// Has a thread write the file if it is out of date or gone. Returns the error that begins a run of failures.
    pub(super) fn poll(&mut self, now: LocalTime) -> Option<String> {
        match self.writer.take_if(|writer| writer.is_finished()).and_then(|writer| writer.join().ok()) {
            Some(Ok(lines)) => (self.saved, self.is_failing) = (lines, false),
            Some(Err(cause)) if !std::mem::replace(&mut self.is_failing, true) => {
                let path = self.path.display();
                return Some(format!("{path}: {cause}; until it is written, a restart relies on the key file alone"));
            }
            _ => {}
        }
        if self.writer.is_none() && now >= self.due {
            self.due = now.plus(EVERY);
            if self.wanted != self.saved || !(self.wanted.is_empty() || self.path.exists()) {
                let (path, lines) = (self.path.clone(), self.wanted.clone());
                let thread = std::thread::Builder::new().name("revocations".to_owned());
                self.writer = thread.spawn(move || write(&path, &lines).map(|()| lines)).ok();
            }
        }
        None
    }
}

/// The revocations that a restore carries from the parent's hosts and backups to the successor's hosts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Revoked {
    /// How often a name is revoked under a key.
    names: BTreeMap<(u64, String), u32>,
    /// The cluster keys that have been removed.
    ended: BTreeSet<u64>,
}

impl Revoked {
    /// Those of a key file.
    #[must_use]
    pub fn of_keys(ring: &Keyring) -> Self {
        let names = ring.revoked_by_key().map(|(key, name, times)| ((key.0, name.to_owned()), times));
        Self { names: names.collect(), ended: BTreeSet::new() }
    }

    /// Adds what [`Self::lines`] or a server has written.
    ///
    /// # Errors
    /// If a line is invalid.
    pub fn add(&mut self, lines: &str) -> io::Result<()> {
        let mut add = |line: &str| {
            let words: Vec<&str> = line.split(' ').collect();
            let key = u64::from_str_radix(words.get(1)?, 16).ok()?;
            match words[..] {
                ["revoked", _, name, times] => {
                    let (times, known) = (times.parse().ok()?, self.names.entry((key, name.to_owned())).or_default());
                    *known = (*known).max(times);
                }
                ["ended", _] => self.ended.extend([key]),
                ["old", _] => {}
                _ => return None,
            }
            Some(())
        };
        lines.lines().try_for_each(|line| add(line).ok_or_else(|| ErrorKind::InvalidData.into()))
    }

    /// Adds what the server with this state directory remembers.
    ///
    /// # Errors
    /// If its file is damaged, or cannot be read.
    pub fn add_remembered(&mut self, state_dir: &Path) -> Result<(), KeyError> {
        let path = state_dir.join(NAME);
        read(&path).and_then(|lines| self.add(&lines)).map_err(|cause| unusable(&path, &cause))
    }

    /// Makes a stopped server remember these too.
    ///
    /// # Errors
    /// If its file is damaged, or cannot be written.
    pub fn leave_in(&self, state_dir: &Path) -> Result<(), KeyError> {
        let (path, mut own) = (state_dir.join(NAME), Self::default());
        own.add_remembered(state_dir)?;
        let mut all = own.clone();
        let written =
            all.add(&self.lines()).and_then(|()| if all == own { Ok(()) } else { write(&path, &all.lines()) });
        written.map_err(|source| KeyError::Io { path, source })
    }

    /// The names that are revoked here more often than in a key file that has their cluster key.
    #[must_use]
    pub fn lacking_in(&self, ring: &Keyring) -> BTreeSet<&str> {
        let lacks = |key, name, times| ring.clone().revoke_at_least(KeyId(key), name, times).unwrap_or(true);
        self.names
            .iter()
            .filter(|((key, name), times)| lacks(*key, name, **times))
            .map(|((_, name), _)| &**name)
            .collect()
    }

    /// As in the file, without its first and last line.
    #[must_use]
    pub fn lines(&self) -> String {
        let names = self.names.iter().map(|((key, name), times)| format!("revoked {} {name} {times}\n", KeyId(*key)));
        names.chain(self.ended.iter().map(|key| format!("ended {}\n", KeyId(*key)))).collect()
    }
}

/// The lines between the first and the last; none if there is no file.
fn read(path: &Path) -> io::Result<String> {
    match regular::open(path).and_then(|file| io::read_to_string(file.take(2 * FILE_BYTES_MAX))) {
        // A state directory that cannot be used has an error of its own.
        Err(_) if path.symlink_metadata().is_err() => Ok(String::new()),
        text => {
            Ok(text?.strip_prefix(HEAD).and_then(|it| it.strip_suffix(TAIL)).ok_or(ErrorKind::InvalidData)?.to_owned())
        }
    }
}

fn unusable(path: &Path, cause: &io::Error) -> KeyError {
    let fix = "copy it from another server, or remove it once the key file here has every revocation";
    KeyError::Io { path: path.to_owned(), source: io::Error::new(cause.kind(), format!("{cause}; {fix}")) }
}

fn write(path: &Path, lines: &str) -> io::Result<()> {
    let new = path.with_extension("new");
    let _usually_absent = fs::remove_file(&new);
    let mut file = File::create_new(&new)?;
    permissions::hand_over(&new, 0o644, 0);
    file.write_all(format!("{HEAD}{lines}{TAIL}").as_bytes())?;
    file.sync_all()?;
    fs::rename(&new, path)?;
    File::open(permissions::parent(path))?.sync_all()
}
