//! What a release has stored opens whole in this build. These tests need no program of a release.
//!
//! `tests/cases/releases/COMMIT/NAME.tar.gz` is a *sample*: a cluster's directory as that release left it, with the
//! release's own output in `expected.json`. A [`Kind`] says how its samples are written, and how they are checked.
//!
//! | since | samples | files |
//! |---|---|---|
//! | 713c5e6 | `basics` | configuration, keys, instance file, stats file, trace, interval log of a load |
//! | 13f2b22 | `keys` | key file with two keys or a revocation, `cluster.principals` |
//! | 13f2b22 | `latencies`, `tune` | a server's interval log, the record of `ordain tune` |
//! | 84588e9 | `journal`, `saved` | journal and saved state, with data and backlogs |
//! | 8ceff1d | the same | runs and named cursors in them, `lineage`, marker |
//! | 8ceff1d | `backup`, `successor`, `revoked` | backup, a restored cluster, `revoked` |
//! | 0f955e9 | `archive` | whole and open archive files; since 80dc09f with rosters |
//! | 80dc09f | `chain`, `service` | archives' chains and markers; votes, and all that a replica commits |
//! | 332ea33 | `losses` | the interval log of a load with refused and unanswered requests |
//! | 332ea33 | `partners` | votes with declines and verdicts, of shards that commit together |
//! | 4dee3dd9 | `long-data` | long data in a journal, a backlog, a backup and archive files of format 2 |
//! | 4dee3dd9 | `standby`, `retired` | a standby's directory; the mark and the journal of a retired server |
//!
//! **A new release** gets its samples by this command, while `src` is still that of the release. A sample is never
//! written again.
//!
//! ```sh
//! ORDAIN_UPDATE_CASES=1 ORDAIN_TEST_RELEASES=target/releases cargo test --test system -- --ignored stored::
//! ```
//!
//! It also needs samples of a service's SQL tables. Only the release's Python package can write those, as
//! `src/bindings/python/tests/stored/` says. `tests/cases/releases/README.md` describes the samples that were written in
//! other ways.
mod archives;
mod history;
mod host_files;
mod journals;
mod keys;
mod long_data;
mod replay;
mod sample;
mod service;

use std::fs;
use std::process::Command;

use history::{FIRST, since};
use sample::Kind;

use crate::support::ordain;
use crate::support::releases::{latest, with_latest};

const KINDS: [&Kind; 17] = [
    &host_files::BASICS,
    &host_files::LATENCIES,
    &host_files::LOSSES,
    &host_files::TUNE,
    &keys::KEYS,
    &keys::REVOKED,
    &journals::JOURNALS,
    &journals::SAVED,
    &journals::BACKUP,
    &journals::SUCCESSOR,
    &journals::RETIRED,
    &long_data::LONG_DATA,
    &long_data::STANDBY,
    &archives::ARCHIVE,
    &archives::CHAIN,
    &service::SERVICE,
    &service::PARTNERS,
];

fn kinds_of(commit: &str) -> impl Iterator<Item = &'static Kind> {
    KINDS.into_iter().filter(move |kind| since(kind.since).contains(&commit))
}

#[test]
fn every_release_has_its_samples() {
    for commit in since(FIRST) {
        for kind in kinds_of(commit) {
            let path = sample::path(commit, kind.name);
            assert!(path.exists(), "{} is missing: the head of {} says how to write it", path.display(), file!());
        }
    }
}

/// Writes each sample anew, and checks it. With `ORDAIN_UPDATE_CASES`, it keeps those that the repository lacks.
#[ignore = "long"]
#[test]
fn the_latest_release_writes_samples_that_open() {
    let is_updating = std::env::var_os("ORDAIN_UPDATE_CASES").is_some();
    let commit = latest();
    with_latest(|program| {
        for kind in kinds_of(commit) {
            let kept = sample::path(commit, kind.name);
            if is_updating && kept.exists() {
                continue;
            }
            let packed = tempfile::NamedTempFile::new().unwrap();
            // The library that this test is linked with writes votes and records, and needs servers of its own build.
            let is_by_library = [service::SERVICE.name, service::PARTNERS.name].contains(&kind.name);
            kind.write_sample(commit, if is_by_library { &ordain } else { program }, packed.path());
            kind.check_sample(commit, packed.path());
            if is_updating {
                if is_by_library {
                    assert_library_is_of(commit);
                }
                fs::create_dir_all(kept.parent().unwrap()).unwrap();
                fs::write(kept, fs::read(&packed).unwrap()).unwrap();
            }
        }
    });
}

fn assert_library_is_of(commit: &str) {
    let mut diff = Command::new("git");
    diff.args(["diff", "--quiet", commit, "--", "src"]).current_dir(env!("CARGO_MANIFEST_DIR"));
    assert!(
        diff.status().unwrap().success(),
        "`src` has changed since {commit}: write its samples in its own checkout"
    );
}
