//! The programs of the released commits, which `tests/releases.txt` lists, oldest first.
//!
//! `ORDAIN_TEST_RELEASES` names a directory that has each program under the name of its commit; `.ci/releases` fills
//! it.
use std::path::PathBuf;
use std::process::Command;

use crate::untested::not_tested;

const COMMITS: &str = include_str!("../../releases.txt");
/// The first release.
pub(crate) const FIRST: &str = "713c5e6";
/// The first release with the journal, data and registered participants.
pub(crate) const THIRD: &str = "84588e9";
/// The first release with runs, named cursors, a sender's order, outcomes, encryption and backups.
pub(crate) const FOURTH: &str = "8ceff1d";
/// The first release with the archive and services.
pub(crate) const FIFTH: &str = "0f955e9";

/// Runs `test` for `first` and every later release. It gets a function that makes a command of that release.
#[track_caller]
pub(crate) fn each_since(first: &str, test: impl Fn(&dyn Fn() -> Command)) {
    each_of(COMMITS.lines().skip_while(|commit| *commit != first).collect(), test);
}

/// The same for the releases from `first` on that came before `end`.
#[track_caller]
pub(crate) fn each_between(first: &str, end: &str, test: impl Fn(&dyn Fn() -> Command)) {
    each_of(COMMITS.lines().skip_while(|commit| *commit != first).take_while(|commit| *commit != end).collect(), test);
}

/// The same for one release.
#[track_caller]
pub(crate) fn only(commit: &str, test: impl Fn(&dyn Fn() -> Command)) {
    each_of(vec![commit], test);
}

#[track_caller]
fn each_of(commits: Vec<&str>, test: impl Fn(&dyn Fn() -> Command)) {
    assert!(!commits.is_empty(), "no such release is in tests/releases.txt");
    let Some(dir) = std::env::var_os("ORDAIN_TEST_RELEASES").map(PathBuf::from) else {
        let fix = "run .ci/releases, and set ORDAIN_TEST_RELEASES=target/releases";
        return not_tested(&format!("there is no program of {}: {fix}", commits.join(" and ")));
    };
    for commit in commits {
        let path = dir.join(commit);
        let program = path.canonicalize().unwrap_or_else(|cause| panic!("{}: {cause}", path.display()));
        println!("with release {commit}");
        test(&|| Command::new(&program));
    }
}
