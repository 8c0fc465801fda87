//! What was changed on a host and what was there before: `/var/lib/ordain-tune/applied.json`, version 1.
//!
//! **Invariants**: a change and the value it replaces are saved before the change is made, and removed from the file
//! once the old value is restored. So a revert finds every change, even after a power failure.
//! **Not here**: what should be changed ([`super::stages`]).
use std::collections::BTreeSet;
use std::io;

use serde::{Deserialize, Serialize};

use super::host::{Host, Knob};

/// The path of the file. Only root may write there, because root writes to the paths that the file names.
pub const PATH: &str = "/var/lib/ordain-tune/applied.json";
const VERSION: u32 = 1;

/// One change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The stage that wanted it.
    pub stage: String,
    /// What was set.
    pub knob: Knob,
    /// The previous value; `None` if the file did not exist.
    pub before: Option<String>,
    /// The new value, as read back.
    pub set: Option<String>,
}

impl Change {
    /// Restores the old value, unless somebody else has set another one since.
    fn undo(&mut self, host: &Host) -> io::Result<Undone> {
        if host.has_lost(&self.knob) {
            return Ok(Undone::Foreign(None));
        }
        let now = host.get(&self.knob)?;
        if now == self.before {
            // A reboot has restored it, or the change was saved and never made.
            return Ok(Undone::Restored);
        }
        if now != self.set {
            return Ok(Undone::Foreign(now));
        }
        let answer = host.set(&self.knob, self.before.as_deref());
        // Whatever a failed attempt leaves behind is still our change, which the next revert must not take for foreign.
        self.set = host.get(&self.knob)?;
        answer?;
        if self.set != self.before {
            let now = self.set.as_deref().unwrap_or("absent");
            return Err(io::Error::other(format!("the system accepted the old value, but now reports {now}")));
        }
        Ok(Undone::Restored)
    }
}

/// All changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    version: u32,
    /// The profile's name or path.
    pub profile: String,
    /// The stages that were asked for: after a boot, these are applied again.
    pub stages: BTreeSet<String>,
    /// In the order they were made.
    pub changes: Vec<Change>,
    /// The files of the interrupts that the kernel refused to move when they were last tried.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub managed: BTreeSet<String>,
}

/// Why the file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// The system refuses.
    #[error("{PATH}: {0}")]
    System(#[from] io::Error),
    /// The file is damaged, or has another version.
    #[error(
        "{PATH}: the file is damaged, or was written by a newer Ordain ({0}). Restore the file from a backup, or undo \
         by hand the changes that it lists and then remove it"
    )]
    Damaged(String),
}

/// The result of reverting one change.
#[derive(Debug)]
pub enum Undone {
    /// The old value is restored.
    Restored,
    /// Somebody else has set another value since, which is kept. `None` if the setting no longer exists.
    Foreign(Option<String>),
    /// The system refuses; it is tried again by the next revert.
    Refused(io::Error),
}

impl Record {
    /// No changes yet.
    #[must_use]
    pub fn new(profile: &str) -> Self {
        Self {
            version: VERSION,
            profile: profile.to_owned(),
            stages: BTreeSet::new(),
            changes: Vec::new(),
            managed: BTreeSet::new(),
        }
    }

    /// Reads the file; `None`: there is none, so nothing was changed.
    ///
    /// # Errors
    /// [`RecordError`].
    pub fn load(host: &Host) -> Result<Option<Self>, RecordError> {
        let Some(text) = host.get(&Knob::File(PATH.to_owned()))? else { return Ok(None) };
        let read: Self = serde_json::from_str(&text).map_err(|error| RecordError::Damaged(error.to_string()))?;
        if read.version == VERSION {
            Ok(Some(read))
        } else {
            Err(RecordError::Damaged(format!("version {}", read.version)))
        }
    }

    /// Saves the record, or removes the file if nothing is left to undo.
    ///
    /// # Errors
    /// If the system refuses.
    pub fn save(&self, host: &Host) -> Result<(), RecordError> {
        let file = Knob::File(PATH.to_owned());
        if self.changes.is_empty() && self.managed.is_empty() {
            if host.get(&file)?.is_some() {
                host.set(&file, None)?;
            }
            return Ok(());
        }
        let text = serde_json::to_string_pretty(self).map_err(|error| RecordError::Damaged(error.to_string()))?;
        Ok(host.set(&file, Some(&text))?)
    }

    /// Saves a knob's old value, then sets it. The inner result says whether that worked; a failed change is
    /// recorded only if it has had some effect.
    ///
    /// # Errors
    /// If the record cannot be saved. The knob is set only after its old value was saved.
    pub fn change(&mut self, host: &Host, stage: &str, knob: &Knob, to: &str) -> Result<io::Result<()>, RecordError> {
        let now = match host.get(knob) {
            Ok(now) => now,
            Err(error) => return Ok(Err(error)),
        };
        let as_it_was = self.changes.clone();
        let earlier = self.changes.iter().position(|change| change.knob == *knob);
        let index = earlier.unwrap_or(self.changes.len());
        // A knob that is set again keeps the value from before its first change.
        if earlier.is_none() {
            self.changes.push(Change { stage: stage.to_owned(), knob: knob.clone(), before: now.clone(), set: None });
        }
        self.changes[index].set = Some(to.to_owned());
        self.save(host)?;
        let answer = host.set(knob, Some(to));
        // Read the value back: the kernel may format it differently, choose a nearby one, or fail halfway.
        match host.get(knob) {
            Ok(read) if answer.is_ok() || read != now => self.changes[index].set = read,
            Err(_) if answer.is_ok() => {}
            _ => self.changes = as_it_was,
        }
        self.save(host)?;
        Ok(answer)
    }

    /// Reverts the changes of the stages that `wanted` selects, latest first, and reports each to `report`.
    ///
    /// # Errors
    /// If the remaining changes cannot be saved.
    pub fn revert(
        &mut self,
        host: &Host,
        wanted: impl Fn(&str) -> bool,
        mut report: impl FnMut(&Change, &Undone),
    ) -> Result<(), RecordError> {
        self.stages.retain(|stage| !wanted(stage));
        if wanted("interrupts") {
            self.managed.clear();
        }
        for index in (0..self.changes.len()).rev() {
            let change = &mut self.changes[index];
            if !wanted(&change.stage) {
                continue;
            }
            let undone = change.undo(host).unwrap_or_else(Undone::Refused);
            report(change, &undone);
            if !matches!(undone, Undone::Refused(_)) {
                self.changes.remove(index);
                self.save(host)?;
            }
        }
        self.save(host)
    }
}
