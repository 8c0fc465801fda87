//! R-BEGIN: tells a first start from a state directory whose disk is missing.
//!
//! **How.** With `bootstrap = "manual"`, only the instance file of `ordain new-instance` permits one. That command and
//! the server also leave a *marker* beside the configuration, if they may write there. It identifies the state
//! directory and each directory above it. If the nearest of these that exists is still the same, the state was deleted,
//! as scripts do to start over. If it is another, the disk has changed.
use std::fs;
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use ordain_disk::paths::may_exist;
use ordain_keys::regular;
use ordain_stats::findings::Finding;
use ordain_types::ServerId;

use crate::config::Config;
use crate::config::schema::Bootstrap;
use crate::host::permissions;

const TITLE: &str = "ordain marker, version 1\n";
/// The format has this line after the title. Old files have the id of a key in it, which every reader ignores.
const CLUSTER_LINE: &str = "cluster any";
const MARKER_BYTES_MAX: u64 = 64 << 10;

/// The marker of one server.
#[derive(Debug)]
pub struct Marker {
    path: PathBuf,
    state_dir: PathBuf,
    bootstrap: Bootstrap,
}

impl Marker {
    /// For server `id`.
    #[must_use]
    pub fn new(config: &Config, id: ServerId) -> Self {
        let state_dir = std::path::absolute(config.state_dir(id)).unwrap_or_default();
        let path = config.path().with_file_name(format!(".ordain-{id}.marker"));
        // Without a marker, nothing would tell a missing disk from a first start. So that takes the operator's word.
        let is_unguarded = config.is_unset("bootstrap") && !path.exists() && !may_create(&path);
        let bootstrap = if is_unguarded { Bootstrap::Manual } else { config.settings().cluster.bootstrap };
        Self { path, state_dir, bootstrap }
    }

    fn text(&self) -> Option<String> {
        let mut text = String::new();
        regular::open(&self.path).ok()?.take(MARKER_BYTES_MAX).read_to_string(&mut text).ok()?;
        Some(text)
    }

    /// The state directory that the marker describes, and the identities of it and its ancestors, one a line.
    fn contents(&self) -> Option<(PathBuf, String)> {
        let text = self.text()?;
        let (_cluster, rest) = text.strip_prefix(TITLE)?.split_once("\nstate_dir ")?;
        let (dir, identities) = rest.split_once('\n')?;
        Some((dir.into(), identities.to_owned()))
    }

    /// The identities that the marker records; `None` if there is no marker, or it is of another state directory.
    fn read(&self) -> Option<String> {
        self.contents().filter(|(dir, _)| *dir == self.state_dir).map(|(_, dirs)| dirs)
    }

    /// Why the state directory may not be the one that the server uses, if it lacks an instance file.
    #[must_use]
    pub fn doubt(&self) -> Option<String> {
        // `last` is the state directory that the marker describes. Without a marker, there is nothing to compare.
        let (last, _) = self.contents()?;
        if self.state_dir.join("instance").exists() {
            return None;
        }
        if last != self.state_dir && last.join("instance").exists() {
            return Some(format!(
                "the server last ran with state_dir {}, but this command uses a different directory. If the server's \
                 systemd unit sets state_dir, pass the same --set option to this command",
                last.display()
            ));
        }
        (self.objection() == Some(Finding::StateMissing)).then(|| {
            format!(
                "the server's earlier state is missing from {}. If a disk should be mounted there, mount it and run \
                 this command again. If you have replaced the disk or the directory, you can ignore this warning",
                self.state_dir.display()
            )
        })
    }

    /// Why the server must not help to form an instance, if it belongs to none. Call this before its state
    /// directory is created.
    #[must_use]
    pub fn objection(&self) -> Option<Finding> {
        // The marker has one line for the state directory, and then one for each directory above it.
        let recorded_identities = self.read().unwrap_or_default();
        let mut pairs = self.state_dir.ancestors().zip(recorded_identities.lines());
        // The nearest directory that still exists decides.
        let has_disk_changed = pairs.find_map(|(dir, recorded)| Some(identity(dir)? != recorded)).unwrap_or(false);
        if has_disk_changed {
            return Some(Finding::StateMissing);
        }
        if self.bootstrap == Bootstrap::Manual && !self.state_dir.join("instance").exists() {
            return Some(Finding::NotPermitted);
        }
        None
    }

    /// Writes the marker, now that the state directory holds an instance file. It identifies each directory above too:
    /// should the state directory vanish, the nearest one that is left shows whether the disk is still the same.
    pub fn leave(&self) {
        let dirs: String = self.state_dir.ancestors().map(|dir| identity(dir).unwrap_or_default() + "\n").collect();
        let text = format!("{TITLE}{CLUSTER_LINE}\nstate_dir {}\n{dirs}", self.state_dir.display());
        if self.text().as_ref() != Some(&text) {
            // There is usually no old marker.
            let _ = fs::remove_file(&self.path);
            // The directory of the configuration is often read-only.
            if ordain_os::durable::create_new(&self.path, &text, 0o644).is_ok() {
                let extra_mode_for_group = 0;
                permissions::hand_over(&self.path, 0o644, extra_mode_for_group);
            }
        }
    }

    /// Like [`Self::objection`], and removes the marker of a state directory that was deleted.
    pub(super) fn at_start(&self) -> Option<Finding> {
        let objection = self.objection();
        if objection != Some(Finding::StateMissing) && !may_exist(&self.state_dir) && self.read().is_some() {
            // The directory of the configuration may be read-only.
            let _ = fs::remove_file(&self.path);
        }
        objection
    }

    /// The file, for messages.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}

fn may_create(file: &Path) -> bool {
    nix::unistd::access(&file.with_file_name("."), nix::unistd::AccessFlags::W_OK).is_ok()
}

/// The inode and its time of birth, which a reboot keeps, unlike the number of the device.
fn identity(dir: &Path) -> Option<String> {
    let found = fs::metadata(dir).ok()?;
    let born = found.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
    Some(format!("{} {}", found.ino(), born.as_nanos()))
}
