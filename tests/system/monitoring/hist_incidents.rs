//! `ordain hist` on servers' logs of an incident: its cause, its time of day, and rotated files.
use std::fs;

use ordain::{Span, Timestamp};
use ordain_hist::activity::Activity;
use ordain_hist::write::Writer;
use serde_json::Value;

use super::hist_inputs::Folder;

/// 2024-03-01T14:00:00 UTC.
const START_S: u64 = 1_709_301_600;

/// The only server's log of these minutes after 14:00. Its disk was slow at 14:02.
fn log(minutes: std::ops::Range<u64>) -> Vec<u8> {
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut writer = Writer::begin(file.reopen().unwrap(), Timestamp::new(Span::secs(START_S).get())).unwrap();
    for second in (60 * minutes.start..60 * minutes.end).step_by(5) {
        let sync_us = if second / 60 == 2 { 40_000 } else { 500 };
        let parts_us = [50, 0, sync_us, 0];
        let only = Activity { server: 1, servers: 1, ..Activity::default() };
        let activity = Activity { ms: 5_000, answered: 100, samples: 100, parts_us, sync_us, ..only };
        writer.activity(Span::secs(second), &activity).unwrap();
        let mut total = ordain_hist::histogram();
        total.record_n(1_000 * (sync_us + 50), 100).unwrap();
        writer.row(Some("total"), Span::secs(second), Span::secs(5), &total).unwrap();
    }
    fs::read(file.path()).unwrap()
}

#[test]
fn a_slow_minute_in_a_rotated_log_is_explained_listed_and_drawn() {
    let files = [("server-1.hlog.2", log(0..2)), ("server-1.1.hlog", log(2..4)), ("server-1.hlog", log(4..6))];
    let folder = Folder::with(&files.each_ref().map(|(name, bytes)| (*name, &bytes[..])));
    let (status, shown, notes) = folder.piped("hist show --rows --from 14:02 --to 14:03 server-1.hlog", b"");
    assert_eq!((status, notes.as_str()), (0, ""));
    for words in ["2024-03-01 14:02:55 UTC", "mostly in the part `disk sync`", "cause  slow disk: the disk of server 1"]
    {
        assert!(shown.contains(words), "{words}: {shown}");
    }
    let json: Value = serde_json::from_str(&folder.done("hist show --json --from 14:04 server-1.hlog")).unwrap();
    assert_eq!((&json["explanation"]["verdict"], &json["explanation"]["cause"]), (&"usual".into(), &Value::Null));

    let listed = folder.done("hist show server-1.hlog");
    assert!(listed.contains("2024-03-01 14:02:00 to 14:03:00 UTC  slow disk: the disk of server 1"), "{listed}");
    let suggested = listed.lines().last().unwrap().trim().strip_prefix("ordain ").unwrap();
    assert!(folder.done(suggested).contains("cause  slow disk"));

    let picture = folder.done("hist plot --from 14:01 --to 14:05 server-1.hlog");
    for words in ["\n14:02:30\n", "from 2024-03-01 14:01:00", "\ndisk sync\n"] {
        assert!(picture.contains(words), "{words}: {picture}");
    }
}

#[test]
fn rotated_logs_are_merged_once_and_those_of_no_use_are_noted() {
    let whole = String::from_utf8(log(0..1)).unwrap();
    let headless: String = whole.split_inclusive('\n').skip(5).collect();
    let folder = Folder::with(&[
        ("server-1.hlog", &log(3..6)),
        ("server-1.hlog.1", &log(1..4)),
        ("server-1.hlog.2", headless.as_bytes()),
        ("server-1.hlog.3.xz", b"\xfd7zXZ\0\0\x04"),
        ("server-1.hlog.4.gz", b"\x1f\x8b\x08"),
    ]);
    let (status, _, notes) = folder.piped("hist merge server-1.hlog -o all.hlog", b"");
    assert_eq!(status, 0, "{notes}");
    for words in ["6,000 latencies from 2 logs", ".2: the file has no header", "`unxz`", "gzip data is damaged"] {
        assert!(notes.contains(words), "{words}: {notes}");
    }
    folder.refused("hist merge server-1.hlog -o server-1.hlog.1", &["one of the logs to be merged"]);
}

#[test]
fn a_file_name_stays_text() {
    let name = "a\n$(b)'<c>\u{ffff}.hlog";
    let folder = Folder::with(&[(name, &log(0..6))]);
    let shown = folder.done(&format!("hist show {name}"));
    assert!(!shown.contains("a\n$"), "{shown}");
    assert!(shown.ends_with(&format!(" {}\n", ordain_types::shell::word(name.as_bytes()))), "{shown}");
    let picture = folder.done(&format!("hist plot {name}"));
    assert!(picture.contains("&lt;c&gt;") && !picture.contains('\u{ffff}'), "{picture}");
}
