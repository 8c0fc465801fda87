//! Interval logs as they reach `ordain hist`: in parts, in old encodings, after logrotate, and input that is no log.
use std::fs;
use std::io::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flate2::Compression;
use flate2::write::{GzEncoder, ZlibEncoder};
use hdrhistogram::serialization::{Serializer as _, V2Serializer};
use ordain::{Span, Timestamp};
use ordain_hist::write::Writer;
use serde_json::Value;

use crate::support::{Run, ordain};

/// 2024-02-29T23:59:55 UTC.
pub(super) const BASE_S: u64 = 1_709_251_195;

/// A directory in which commands run.
pub(super) struct Folder(tempfile::TempDir);

impl Folder {
    pub(super) fn with(files: &[(&str, &[u8])]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        for (name, bytes) in files.iter() {
            fs::write(dir.path().join(name), bytes).unwrap();
        }
        Self(dir)
    }

    /// The exit status, stdout and stderr of a command that has `input` in a pipe.
    pub(super) fn piped(&self, command: &str, input: &[u8]) -> (i32, String, String) {
        let run = Run::with_input(ordain().current_dir(&self.0).args(command.split(' ')), input);
        (run.status.unwrap(), run.out, run.err)
    }

    #[track_caller]
    pub(super) fn done(&self, command: &str) -> String {
        let (status, out, reported) = self.piped(command, b"");
        assert_eq!(status, 0, "{command}: {reported}");
        out
    }

    /// A field of every log and tag that `hist show` prints.
    #[track_caller]
    pub(super) fn shown(&self, args: &str, field: &str) -> Vec<Value> {
        let json: Value = serde_json::from_str(&self.done(&format!("hist show --json --rows {args}"))).unwrap();
        json["logs"].as_array().unwrap().iter().map(|log| log.pointer(field).unwrap().clone()).collect()
    }

    #[track_caller]
    pub(super) fn refused(&self, command: &str, words: &[&str]) {
        let (status, _, reported) = self.piped(command, b"");
        assert!(status == 2 && words.iter().all(|word| reported.contains(word)), "{command}: {status}, {reported}");
    }
}

/// Ten seconds from `base_s` on. Second k has 2^k values for each tag, so a count tells which rows were taken.
fn log(base_s: u64, tags: &[Option<&str>], events: &[(u64, String)]) -> Vec<u8> {
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut writer = Writer::begin(file.reopen().unwrap(), Timestamp::new(base_s * 1_000_000_000)).unwrap();
    for second in 0..10 {
        let mut recorded = ordain_hist::histogram();
        recorded.record_n(100_000 * (second + 1), 1 << second).unwrap();
        for tag in tags.iter() {
            writer.row(*tag, Span::secs(second), Span::secs(1), &recorded).unwrap();
        }
    }
    for (ms, text) in events.iter() {
        writer.event(Span::millis(*ms), text).unwrap();
    }
    fs::read(file.path()).unwrap()
}

/// The horizontal position of the last such text in a picture.
fn x_of(picture: &str, text: &str) -> u32 {
    let (before, _) = picture.rsplit_once(&format!("\n{text}\n")).unwrap();
    let (_, attributes) = before.rsplit_once("<text x=\"").unwrap();
    attributes.split('"').next().unwrap().parse().unwrap()
}

fn load_and_server() -> Folder {
    let events = [(1_500, "early".to_owned()), (7_500, "late".to_owned())];
    let server = log(BASE_S, &[Some("ring"), Some("order")], &events);
    Folder::with(&[("load", &log(BASE_S + 2, &[None], &[])), ("server", &server)])
}

#[test]
fn time_and_tags_choose_the_rows_of_every_command() {
    let folder = load_and_server();
    for (args, counts) in [
        ("--from 2s --to 4s load", &[12][..]),
        ("--from 2 --to 3999ms load", &[12]),
        ("--to 1 load server", &[1, 1, 1]),
        ("--tag order --from 9 load server", &[512]),
        ("--tag=-,ring --to 2 load server", &[3, 3]),
        ("--tag order --from 23:59:59 --to 00:00:01 server", &[48]),
        ("--from 00:00 --to 00:05 load server", &[1_016, 992, 992]),
        ("--from 23:00 --to 2024-03-01T00:00:00Z load", &[7]),
        ("--from 1709251206 load", &[512]),
    ] {
        assert_eq!(folder.shown(args, "/count"), counts, "{args}");
    }
    let (_, piped, reported) = folder.piped("hist show --from 8 /dev/stdin", &log(BASE_S, &[None], &[]));
    assert!(piped.contains(" 768 "), "{piped}{reported}");
    folder.done("hist merge --from 3 --to 5 --tag=order,- load server -o both");
    assert_eq!(folder.shown("both", "/count"), [6, 24]);
    let late = Folder::with(&[("a", &log(BASE_S, &[None], &[])), ("b", &log(BASE_S + 60, &[None], &[]))]);
    let diff: Value = serde_json::from_str(&late.done("hist diff --json --from 6 --to 7 a b")).unwrap();
    let medians = ["before_us", "after_us"].map(|side| diff["measures"][0][side][0].as_f64().unwrap());
    assert!(medians.iter().all(|us| (700.0..701.0).contains(us)), "{diff}");
    let picture = folder.done("hist plot --from 6 --tag order load server");
    assert!(picture.contains("server: order") && picture.contains("\nlate\n"), "{picture}");
    // The event is at 7.5 s, and its text stands a few pixels beside its mark.
    let [seven, eight, late] = ["00:00:02", "00:00:03", "late"].map(|text| x_of(&picture, text));
    assert!(late.abs_diff(seven.midpoint(eight)) <= 6, "{picture}");
    assert!(!["server: ring", "early", "\n23:59:57\n"].iter().any(|word| picture.contains(word)), "{picture}");
}

#[test]
fn empty_choice_is_refused_with_what_there_is() {
    let folder = load_and_server();
    let there = "server has rows from 0.000s to 10.000s (2024-02-29T23:59:55 to 2024-03-01T00:00:05 UTC), with the \
        tags ring, order";
    for command in ["show", "plot", "merge -o out"] {
        folder.refused(&format!("hist {command} --tag order,oder server"), &["--tag oder: no row has this tag", there]);
        folder.refused(&format!("hist {command} --from 1m server"), &["no row falls between --from and", there]);
    }
    folder.refused("hist show --from 5 --to 5 server", &["--from is not before --to"]);
    folder.refused("hist show --from 12:00 server", &["no row", there]);
    folder.refused("hist show --tag order load", &["load has rows", "no tags"]);
    for wrong in ["24:00", "2023-02-29T10:00", "soon", "nan"] {
        folder.refused(&format!("hist show --from {wrong} load"), &["such as 90s or 2m"]);
    }
    let days = Folder::with(&[("days", &[log(BASE_S, &[None], &[]), log(BASE_S + 86_400, &[None], &[])].concat())]);
    days.refused("hist show --from 00:00 days", &["several days in these logs; give the date"]);
}

#[test]
fn a_cluster_is_one_curve_with_each_event_once() {
    let of_server = |server: u64| {
        let events = [
            (server, "server started".to_owned()),
            (4_000 + server, "epoch 2: suspected".to_owned()),
            (4_000 + server * 700, "epoch 2: server 4 fell silent".to_owned()),
        ];
        log(BASE_S, &[Some("ring"), Some("order"), Some("answer")], &events)
    };
    let [one, two, three] = [1, 2, 3].map(of_server);
    let folder = Folder::with(&[("server-1.hlog", &one), ("server-2.hlog", &two), ("server-3.hlog", &three)]);
    let plot = |flags: &str| folder.done(&format!("hist plot {flags}server-1.hlog server-2.hlog server-3.hlog"));
    for (flags, requests, curves) in [("", "3,069", 1), ("--tag ring,answer ", "3,069", 2), ("--separate ", "1,023", 3)]
    {
        let picture = plot(flags);
        let count = |words: &str| picture.matches(words).count();
        assert_eq!([count(" requests, p50"), count(&format!("\n{requests} requests"))], [curves; 2], "{flags}");
        let events = ["servers 1, 2 and 3 started", "epoch 2: server 4 fell silent", "epoch"];
        assert_eq!(events.map(count), [1; 3], "{flags}");
    }
}

#[test]
fn more_runs_than_colours_share_one_by_their_names() {
    let names: Vec<String> = (1..=5).flat_map(|run| [format!("old-{run}.hlog"), format!("new-{run}.hlog")]).collect();
    let run = log(BASE_S, &[None], &[]);
    let folder = Folder::with(&names.iter().map(|name| (name.as_str(), &run[..])).collect::<Vec<_>>());
    let picture = folder.done(&format!("hist plot {}", names.join(" ")));
    assert!(picture.contains("old-*.hlog (5 runs)") && picture.contains("new-*.hlog (5 runs)"), "{picture}");
}

/// The position and the words of each text of a picture.
fn texts(picture: &str) -> Vec<(usize, usize, &str)> {
    let number = |text: &str, name: &str| text.split_once(name).unwrap().1.split('"').next().unwrap().parse().unwrap();
    let text = |text| (number(text, " x=\""), number(text, " y=\""), text.lines().nth(1).unwrap());
    picture.split("<text").skip(1).map(text).collect()
}

#[test]
fn every_mark_is_named_and_no_name_covers_another() {
    let times = [0, 1, 150, 9_800, 9_990, 10_000].into_iter().chain((0..60).map(|at| 4_000 + at * 15));
    let times = times.chain((0..12).map(|at| 6_000 + at * 210));
    let events: Vec<_> = times.map(|ms| (ms, format!("change {ms} {}", "W".repeat(300)))).collect();
    let picture = Folder::with(&[("log", &log(BASE_S, &[None], &events))]).done("hist plot log");
    let texts = texts(&picture);
    let row = texts.iter().find(|(.., words)| words.starts_with("1–")).unwrap().1;
    let mut free_from = 0;
    let mut next = 1;
    for (x, _, words) in texts.iter().filter(|(_, y, _)| *y == row) {
        let (first, last) = words.split_once('–').unwrap_or((words, words));
        assert!(*x >= free_from && first == next.to_string(), "{words} at {x}");
        free_from = x + 7 * words.chars().count();
        next = last.parse::<usize>().unwrap() + 1;
    }
    assert!(free_from <= 1_000 && next == events.len() + 1);
    let second = texts.iter().find(|(.., words)| words.starts_with("2: 0.001 s, change 1 W")).unwrap().2;
    assert!(second.ends_with('…') && second.matches('W').count() < 80, "{second}");
    assert!(picture.contains("and 38 more, starting at 4.555 s"));
}

/// 70 values of 1,000 and 7 of 5,000 as words of `bytes`, in a histogram of three digits.
fn counts(bytes: usize) -> Vec<u8> {
    let count = |bucket| [(1_000, 70_u64), (3_298, 7)].iter().find(|(at, _)| *at == bucket).map_or(0, |found| found.1);
    (0..4_096).flat_map(|bucket| count(bucket).to_be_bytes()[8 - bytes..].to_vec()).collect()
}

fn compressed(cookie: u32, plain: &[u8]) -> Vec<u8> {
    let mut encoder = ZlibEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(plain).unwrap();
    let packed = encoder.finish().unwrap();
    [&cookie.to_be_bytes()[..], &u32::try_from(packed.len()).unwrap().to_be_bytes(), &packed].concat()
}

fn one_row(histogram: &[u8]) -> Folder {
    let text = format!("#[Histogram log format version 1.1]\n0.000,1.000,0.005,{}\n", STANDARD.encode(histogram));
    Folder::with(&[("log", text.as_bytes())])
}

#[test]
fn old_encodings_are_read_or_refused_by_name() {
    let range = [&3_u32.to_be_bytes()[..], &1_u64.to_be_bytes(), &1_000_000_u64.to_be_bytes()].concat();
    let mut recorded = ordain_hist::histogram();
    let mut v2 = Vec::new();
    for (value, count) in [(1_000, 70), (5_000, 7)] {
        recorded.record_n(value, count).unwrap();
    }
    V2Serializer::new().serialize(&recorded, &mut v2).unwrap();
    let mut all = vec![v2.clone()];
    for bytes in [2_u8, 4, 8] {
        let size = u32::from(bytes) << 4;
        let counts = counts(bytes.into());
        let v0 = [&(0x1c84_9308 | size).to_be_bytes()[..], &range, &77_u64.to_be_bytes(), &counts].concat();
        let head = [0x1c84_9301 | size, u32::try_from(counts.len()).unwrap(), 0].map(u32::to_be_bytes).concat();
        let v1 = [&head[..], &range, &1_f64.to_be_bytes(), &counts].concat();
        all.extend([compressed(0x1c84_9309 | size, &v0), compressed(0x1c84_9302 | size, &v1), v0, v1]);
    }
    for histogram in all {
        let folder = one_row(&histogram);
        assert_eq!(folder.shown("log", "/count"), [77]);
        assert_eq!(folder.shown("log", "/latency_us"), one_row(&v2).shown("log", "/latency_us"));
    }
    let whole = compressed(0x1c84_9314, &v2);
    let double = [&0x0c72_124f_u32.to_be_bytes()[..], &[0; 12], &whole].concat();
    one_row(&double).refused("hist show log", &["log:2: a DoubleHistogram"]);
    one_row(&compressed(0x1c84_9316, &v2)).refused("hist show log", &["not version V0, V1 or V2"]);
    let damaged = [&whole[..12], &vec![0xff; whole.len() - 12]].concat();
    one_row(&damaged).refused("hist show log", &["log:2: the histogram is damaged"]);
}

#[test]
fn logs_that_logrotate_touched_are_read() {
    let first = log(BASE_S, &[None], &[]);
    let second = log(BASE_S + 100, &[None], &[]);
    let without = |log: &[u8], word: &str| {
        let lines = str::from_utf8(log).unwrap().split_inclusive('\n');
        lines.filter(|line| !line.contains(word)).collect::<String>().into_bytes()
    };
    let bare = without(&without(&first, "#["), "StartTimestamp");
    let mut gzip = GzEncoder::new(Vec::new(), Compression::default());
    gzip.write_all(&first).unwrap();
    let gzip = gzip.finish().unwrap();
    let folder = Folder::with(&[
        ("bare", &bare),
        ("zeros", &[&vec![0; 70 << 20][..], &bare].concat()),
        ("restarted", &[&[0; 999][..], &bare, &second].concat()),
        ("joined", &[&second[..], &first].concat()),
        ("no-base", &[without(&first, "BaseTime"), without(&second, "BaseTime")].concat()),
        ("log.gz", &gzip),
        ("cut.gz", &gzip[..gzip.len() / 2]),
        ("log.xz", b"\xfd7zXZ\0\0\x04"),
        ("blank", &[0; 999]),
    ]);
    assert_eq!(folder.shown("--from 9 bare zeros log.gz", "/count"), [512; 3]);
    assert_eq!(folder.shown("restarted joined no-base", "/rows/10/offset_s"), [10.0, 100.0, 100.0]);
    let reported = folder.piped("hist plot restarted", b"").2;
    assert!(reported.contains("skipped 999 NUL bytes") && reported.contains("no header gives"), "{reported}");
    folder.refused(
        "hist show --from 14:03 bare",
        &["--from cannot be a time of day, because the log does not record when"],
    );
    folder.refused("hist show cut.gz", &["gzip data is damaged or truncated"]);
    folder.refused("hist show log.xz", &["compressed with xz"]);
    folder.refused("hist show blank", &["NUL bytes"]);
}

#[test]
fn endless_input_is_refused_by_every_command() {
    let folder = Folder::with(&[]);
    fs::File::create(folder.0.path().join("huge")).unwrap().set_len(1 << 40).unwrap();
    for file in ["/dev/zero", "./huge"] {
        folder.refused(&format!("verify {file}"), &[file, ":1: the line is too long (4 MiB or more)"]);
        for command in ["hist show", "hist plot", "hist merge -o out"] {
            folder.refused(&format!("{command} {file}"), &[file, ":1: found NUL bytes and no line break"]);
        }
        for command in ["status", "top", "config check", "tune check"] {
            folder.refused(&format!("{command} {file}"), &[file]);
        }
    }
    for command in ["verify", "hist show"] {
        folder.refused(&format!("{command} /dev/urandom"), &["/dev/urandom:"]);
    }
}
