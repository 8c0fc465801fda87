//! The programs of the released commits, which `tests/releases.txt` lists, oldest first.
//!
//! `ORDAIN_TEST_RELEASES` names a directory that has each program under the name of its commit; `.ci/releases` fills
//! it. `ORDAIN_TEST_RELEASE=COMMIT,COMMIT` limits a run to those releases.
//!
//! **Names.** A script selects the tests that need such a program by the end of their names, which is asserted here:
//!
//! | ending | the test |
//! |---|---|
//! | `_with_each_release` | runs with every release since some commit, and so with the newest |
//! | `_with_past_release` | runs only with certain releases; it is ignored by default |
//!
//! **Invariants**: a missing program fails the test. A test that is left with no release is [`not_tested`].
//!
//! A test's name ends in `_with_each_release`, or in `_with_past_release` if it needs a certain one.
use std::path::PathBuf;
use std::process::Command;

use crate::untested::not_tested;

const COMMITS: &str = include_str!("../../releases.txt");
/// The first release.
pub(crate) const FIRST: &str = "713c5e6";
/// The first release with changes of keys, servers' interval logs and `ordain tune`.
pub(crate) const SECOND: &str = "13f2b22";
/// The first release with the journal, data and registered participants.
pub(crate) const THIRD: &str = "84588e9";
/// The first release with runs, named cursors, a sender's order, outcomes, encryption and backups.
pub(crate) const FOURTH: &str = "8ceff1d";
/// The first release with the archive and services.
pub(crate) const FIFTH: &str = "0f955e9";
/// The first release with votes, and with the archives' chains, rosters and markers.
pub(crate) const SIXTH: &str = "80dc09f";
/// The first release with declines, services' notes, losses in interval logs, and servers that time requests.
pub(crate) const SEVENTH: &str = "332ea33";

const WITH_EACH: &str = "_with_each_release";
const WITH_PAST: &str = "_with_past_release";

/// Makes a command of one release.
pub(crate) type Program<'a> = &'a dyn Fn() -> Command;

/// The commits of `first` and of every later release.
#[track_caller]
pub(crate) fn since(first: &str) -> Vec<&'static str> {
    let commits: Vec<_> = COMMITS.lines().skip_while(|commit| *commit != first).collect();
    assert!(!commits.is_empty(), "{first} is not in tests/releases.txt");
    commits
}

/// Runs `test` for `first` and every later release.
#[track_caller]
pub(crate) fn each_since(first: &str, test: impl Fn(Program<'_>)) {
    each_commit_since(first, |_, program| test(program));
}

/// The same, for a test that also takes the release's commit.
#[track_caller]
pub(crate) fn each_commit_since(first: &str, test: impl Fn(&'static str, Program<'_>)) {
    assert!(name_ends_with(WITH_EACH), "the name of this test must end in {WITH_EACH}");
    run_with(&since(first), test);
}

/// Runs `test` for the releases from `first` on that came before `end`.
#[track_caller]
pub(crate) fn each_between(first: &str, end: &str, test: impl Fn(Program<'_>)) {
    let later = since(end);
    let mut commits = since(first);
    commits.retain(|commit| !later.contains(commit));
    each_past(&commits, test);
}

/// Runs `test` for one release.
#[track_caller]
pub(crate) fn only(commit: &str, test: impl Fn(Program<'_>)) {
    each_past(&since(commit)[..1], test);
}

#[track_caller]
fn each_past(commits: &[&'static str], test: impl Fn(Program<'_>)) {
    assert!(!commits.is_empty(), "the range has no release");
    if !name_ends_with(WITH_EACH) {
        assert!(name_ends_with(WITH_PAST), "the name of this test must end in {WITH_PAST}");
    } else if selected(commits).is_empty() {
        // This is the older part of a test that also calls `each_since`, which sees to it that some release is run.
        return;
    }
    run_with(commits, |_, program| test(program));
}

/// The test harness names a thread after its test.
fn name_ends_with(ending: &str) -> bool {
    std::thread::current().name().is_some_and(|test| test.ends_with(ending))
}

/// Those of `commits` that this run uses.
#[track_caller]
fn selected(commits: &[&'static str]) -> Vec<&'static str> {
    let Ok(list) = std::env::var("ORDAIN_TEST_RELEASE") else { return commits.to_vec() };
    let wanted: Vec<&str> = list.split(',').collect();
    for commit in &wanted {
        assert!(since(FIRST).contains(commit), "ORDAIN_TEST_RELEASE: `{commit}` is not in tests/releases.txt");
    }
    commits.iter().copied().filter(|commit| wanted.contains(commit)).collect()
}

#[track_caller]
fn run_with(commits: &[&'static str], test: impl Fn(&'static str, Program<'_>)) {
    let selected = selected(commits);
    if selected.is_empty() {
        return not_tested(&format!("ORDAIN_TEST_RELEASE names none of {}", commits.join(", ")));
    }
    let Some(dir) = std::env::var_os("ORDAIN_TEST_RELEASES").map(PathBuf::from) else {
        let fix = "run .ci/releases, and set ORDAIN_TEST_RELEASES=target/releases";
        return not_tested(&format!("there is no program of {}: {fix}", selected.join(" and ")));
    };
    for commit in selected {
        let path = dir.join(commit);
        let program = path.canonicalize().unwrap_or_else(|cause| panic!("{}: {cause}", path.display()));
        println!("with release {commit}");
        test(commit, &|| Command::new(&program));
    }
}
