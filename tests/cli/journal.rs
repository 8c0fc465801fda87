//! `ordain journal check`, on copies of the recorded journal.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::config::{ordain, refused};

/// A state directory `s` with the recorded journal, and that journal's files in order.
fn state_dir() -> (tempfile::TempDir, Vec<PathBuf>) {
    let top = tempfile::tempdir().unwrap();
    let segments = top.path().join("s/journal/segments");
    fs::create_dir_all(&segments).unwrap();
    let mut files = Vec::new();
    for entry in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cases/journal-v1")).unwrap() {
        let entry = entry.unwrap();
        files.push(segments.join(entry.file_name()));
        fs::copy(entry.path(), segments.join(entry.file_name())).unwrap();
    }
    files.sort();
    (top, files)
}

fn check(top: &Path, dir: &str) -> (i32, Value) {
    let run = ordain(top, &["journal", "check", dir, "--json"]);
    (run.status, serde_json::from_str(&run.out).unwrap())
}

#[test]
fn a_whole_journal_is_described_and_left_as_it_is() {
    let (top, files) = state_dir();
    let contents = || files.iter().map(|file| fs::read(file).unwrap()).collect::<Vec<_>>();
    let before = contents();
    for (given, dir) in [("s", "s/journal"), ("s/journal", "s/journal"), ("s/journal/segments", "s/journal/segments")] {
        let expected = json!({
            "dir": dir, "whole": true, "in_use": false, "server": 1, "instance": "88dc97e5aab5fe3d", "epoch": 4,
            "checkpoint": { "last_order": 4, "frames_after": 8, "entries_after": 8 },
            "files": 4, "allocated_bytes": 65536, "bytes": 24576, "blocks": 6, "records": 51,
            "torn_tail_bytes": 4096, "damage": null, "outdated": false,
        });
        assert_eq!(check(top.path(), given), (0, expected));
    }
    let run = ordain(top.path(), &["journal", "check", "s"]);
    assert!(run.status == 0 && run.out.contains("torn tail   4096 bytes") && run.out.ends_with("result      intact\n"));
    assert!(contents() == before);
}

#[test]
fn a_flipped_bit_a_cut_file_and_a_missing_file_are_damage() {
    type Harm = fn(&Path);
    let harms: [(Harm, &str); 3] = [
        (
            |file| {
                let mut bytes = fs::read(file).unwrap();
                bytes[4096 + 60] ^= 1;
                fs::write(file, bytes).unwrap();
            },
            "was corrupted or lost after it was synced",
        ),
        (|file| File::options().write(true).open(file).unwrap().set_len(5000).unwrap(), "has 5000 bytes"),
        (|file| fs::remove_file(file).unwrap(), "is missing"),
    ];
    for (harm, text) in harms {
        let (top, files) = state_dir();
        harm(&files[1]);
        let (status, report) = check(top.path(), "s");
        assert_eq!((status, &report["whole"]), (1, &json!(false)));
        assert!(report["damage"].as_str().unwrap().contains(text), "{report}");
        let run = ordain(top.path(), &["journal", "check", "s"]);
        assert!(run.status == 1 && run.out.contains("DAMAGED") && run.out.contains(text), "{}", run.out);
    }
}

#[test]
fn an_absent_journal_is_an_answer_and_a_file_is_wrong_usage() {
    let (top, files) = state_dir();
    for dir in [".", "nowhere"] {
        refused(top.path(), &["journal", "check", dir], 1, &["there is no journal or archive in", "journal.dir"]);
        let (status, report) = check(top.path(), dir);
        assert_eq!((status, &report["whole"], &report["files"]), (1, &json!(false), &json!(0)));
    }
    refused(top.path(), &["journal", "check", "nowhere"], 1, &["that path does not exist"]);
    refused(
        top.path(),
        &["journal", "check", files[0].to_str().unwrap()],
        2,
        &["not a backup; give either", "a journal directory"],
    );
}

#[test]
fn a_journal_that_a_server_has_open_is_said_to_be_in_use() {
    let (top, _) = state_dir();
    let lock = File::open(top.path().join("s/journal")).unwrap();
    lock.lock().unwrap();
    assert_eq!(check(top.path(), "s").1["in_use"], true);
    assert!(ordain(top.path(), &["journal", "check", "s"]).out.contains("a server has the journal open"));
}
