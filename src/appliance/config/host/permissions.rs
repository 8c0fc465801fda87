//! Who may use a server's files: what root creates stays usable for the service, and a denied access is explained.
//!
//! **Why.** Operators run `init`, `new-instance` and sometimes `serve` as root, often under umask 027 or 077, while the
//! service runs as a user of its own. So what root creates gets the owner of its directory, and a fixed mode.
//! **Invariants**: the umask of every other user is respected. No link is followed to change an owner or a mode.
//! **Not here**: the modes of key files ([`ordain_keys`]).
use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::Path;

use nix::unistd::geteuid;
pub use ordain_os::durable::parent;

/// If this process is root's, gives `path` the owner of its directory, and `mode`. Where the directory is shared by a
/// group, the group also gets `shared`.
pub fn hand_over(path: &Path, mode: u32, shared: u32) {
    let change = || {
        let file = File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path)?;
        let found = file.metadata()?;
        let dir = fs::metadata(parent(path))?;
        // The directory's owner may have put a hard link to somebody else's file here.
        if !found.is_dir() && found.nlink() > 1 {
            return Ok(());
        }
        // The group may write to the directory, and others may not.
        let is_shared = dir.mode() & 0o022 == 0o020;
        file.set_permissions(Permissions::from_mode(if is_shared { mode | shared } else { mode }))?;
        fchown(&file, Some(dir.uid()), Some(dir.gid()))
    };
    if geteuid().is_root() {
        // Some file systems have no owners. If the service is then denied, its error names the fix.
        let _ = change();
    }
}

/// Creates a directory and its missing parents. Syncs the parent of each, because a power failure could otherwise lose
/// the directory, and with it a synced file inside.
pub fn make_dir(dir: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = dir.ancestors().take_while(|at| !at.as_os_str().is_empty() && !at.exists()).collect();
    fs::create_dir_all(dir)?;
    // `..` names a directory that was there before.
    for made in missing.into_iter().rev().filter(|made| made.file_name().is_some()) {
        hand_over(made, 0o755, 0o020);
        match File::open(parent(made)) {
            // A directory may let users create entries without letting them list it.
            Err(cause) if cause.kind() == io::ErrorKind::PermissionDenied => {}
            above => above?.sync_all()?,
        }
    }
    Ok(())
}

/// Adds owner, mode and fix to `error`, if it is a denied access to `path`, which everybody may read.
#[must_use]
pub fn explain_public(error: io::Error, path: &Path) -> io::Error {
    explain(error, path, |at, found, _| {
        format!("chmod {} {}", if found.is_dir() { "a+x" } else { "a+r" }, ordain_os::shell::path(at))
    })
}

/// Adds owner, mode and fix to `error`, if it is a denied access to `path`: the state directory `dir` or a file in it.
#[must_use]
pub fn explain_state(error: io::Error, path: &Path, dir: &Path) -> io::Error {
    let is_hidden = fs::metadata(dir).is_err_and(|cause| cause.kind() == io::ErrorKind::PermissionDenied);
    explain(error, path, |obstacle, found, user| {
        let is_inside = obstacle.starts_with(dir);
        let obstacle = ordain_os::shell::path(obstacle);
        if is_inside && found.uid() == geteuid().as_raw() {
            format!("chmod u+rwX {obstacle}")
        } else if is_inside {
            format!("chown {user} {obstacle}")
        } else if is_hidden {
            // A directory above `dir` may not be entered.
            format!("chmod a+x {obstacle}")
        } else {
            // `dir` is missing, and this user may not create it.
            format!("install -d -o {user} {}", ordain_os::shell::path(dir))
        }
    })
}

/// Adds owner, mode and a command to a denied access. `fix` makes the command from the obstacle, its metadata and this
/// user's name. The obstacle is the file itself, or else the last directory on the way to it that can be seen.
fn explain(error: io::Error, path: &Path, fix: impl FnOnce(&Path, &Metadata, &str) -> String) -> io::Error {
    if error.raw_os_error() != Some(libc::EACCES) {
        return error;
    }
    let mut way = path.ancestors().map(|at| if at.as_os_str().is_empty() { Path::new(".") } else { at });
    let obstacle = way.find_map(|at| Some((at, fs::metadata(at).ok()?)));
    let Some((obstacle, found)) = obstacle else { return error };
    let me = name(geteuid().as_raw());
    let what = if obstacle == path { "it".to_owned() } else { obstacle.display().to_string() };
    let text = format!(
        "permission denied: {what} has owner {} and mode {:04o}, and this process runs as {me}. Use sudo. Or, if {me} \
         should have access, run `{}` as root",
        name(found.uid()),
        found.mode() & 0o7777,
        fix(obstacle, &found, &me)
    );
    io::Error::new(error.kind(), text)
}

/// The name of a local user; else its number, which `chown` takes too.
fn name(uid: u32) -> String {
    let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
    let uid = uid.to_string();
    let line = users.lines().find(|line| line.split(':').nth(2) == Some(&uid));
    line.and_then(|line| line.split(':').next()).map_or(uid, str::to_owned)
}
