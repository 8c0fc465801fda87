//! Finds the older files of a server's log: the one that the server has put aside, and those of logrotate.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The older files of the servers' logs among `given`, except those that are given themselves.
pub(super) fn beside(given: &[PathBuf]) -> Vec<PathBuf> {
    let identity = |path: &Path| path.metadata().ok().filter(fs::Metadata::is_file).map(|it| (it.dev(), it.ino()));
    let mut seen: BTreeSet<_> = given.iter().filter_map(|path| identity(path)).collect();
    let mut found = Vec::new();
    for path in given {
        let Some(name) = path.file_name().and_then(OsStr::to_str) else { continue };
        let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
        // A directory that cannot be listed still lets the given log be read.
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        let names: BTreeSet<String> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
        for older in names.iter().filter(|other| is_rotated(name, other)).map(|other| path.with_file_name(other)) {
            let is_new = identity(&older).is_some_and(|file| seen.insert(file));
            if is_new {
                found.push(older);
            }
        }
    }
    found
}

/// Whether `other` is what the log `name` of a server becomes: `server-1.1.hlog`, `server-1.hlog.2.gz`,
/// `server-1.hlog-20270108` and the like.
fn is_rotated(name: &str, other: &str) -> bool {
    let Some(stem) = name.strip_suffix(".hlog").filter(|stem| stem.starts_with("server-")) else { return false };
    let Some(rest) = other.strip_prefix(stem) else { return false };
    // Only gzip can be read. The others are found so that the user learns to unpack them.
    let rest = [".gz", ".xz", ".zst", ".bz2"].iter().find_map(|ending| rest.strip_suffix(ending)).unwrap_or(rest);
    let Some((before, after)) = rest.split_once(".hlog") else { return false };
    let is_number = |text: &str| {
        text.is_empty()
            || (text.starts_with(['.', '-', '_']) && text.chars().all(|c| c.is_ascii_digit() || ".-_".contains(c)))
    };
    is_number(before) && is_number(after) && !(before.is_empty() && after.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_older_files_of_the_same_server_are_taken() {
        for rest in [
            ".1.hlog",
            ".hlog.1",
            ".hlog.2.gz",
            ".hlog.3.xz",
            ".hlog.4.zst",
            ".hlog.5.bz2",
            ".hlog-20270108",
            "-2027-01-08.hlog.gz",
            ".1.hlog.1",
        ] {
            assert!(is_rotated("server-1.hlog", &format!("server-1{rest}")), "{rest}");
        }
        for other in ["server-1.hlog", "server-12.hlog", "server-2.1.hlog", "server-1.stats", "server-1.hlog.svg"] {
            assert!(!is_rotated("server-1.hlog", other), "{other}");
        }
        assert!(!is_rotated("run.hlog", "run.1.hlog"));
    }
}
