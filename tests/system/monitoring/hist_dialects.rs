//! Logs with the habits of HdrHistogram's other libraries, and of their users, say what their writers meant.
use std::io::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flate2::Compression;
use flate2::write::ZlibEncoder;
use hdrhistogram::Histogram;
use hdrhistogram::serialization::{Serializer as _, V2Serializer};
use serde_json::Value;

use super::hist_inputs::{BASE_S, Folder};

/// Ten values of 5,000, uncompressed, in a histogram with this lowest value and so many digits.
fn plain(lowest: u64, digits: u8) -> Vec<u8> {
    let mut recorded = Histogram::<u64>::new_with_bounds(lowest, 1 << 30, digits).unwrap();
    recorded.record_n(5_000, 10).unwrap();
    let mut bytes = Vec::new();
    V2Serializer::new().serialize(&recorded, &mut bytes).unwrap();
    bytes
}

fn zlib(plain: &[u8]) -> Vec<u8> {
    let mut encoder = ZlibEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(plain).unwrap();
    encoder.finish().unwrap()
}

fn field(packed: &[u8]) -> String {
    let len = u32::try_from(packed.len()).unwrap();
    STANDARD.encode([&0x1c84_9314_u32.to_be_bytes()[..], &len.to_be_bytes(), packed].concat())
}

/// A log with this text, in which each `@` stands for a histogram.
fn log_of(text: &str, packed: &[u8]) -> Folder {
    Folder::with(&[("log", text.replace('@', &field(packed)).as_bytes())])
}

fn max_us(folder: &Folder, args: &str) -> f64 {
    folder.shown(args, "/latency_us/max")[0].as_f64().unwrap()
}

#[test]
fn headers_and_compression_that_other_readers_accept_are_read() {
    let with = |offset: usize, number: u64| {
        let mut bytes = plain(1, 3);
        bytes[offset..offset + 8].copy_from_slice(&number.to_be_bytes());
        zlib(&bytes)
    };
    let whole = zlib(&plain(1, 3));
    for (habit, packed) in [
        ("JavaScript's integer ratio", with(32, 1)),
        ("no ratio", with(32, 0)),
        ("a lowest value of 0", with(16, 0)),
        ("a range from before a resize", with(24, 2)),
        (".NET's missing checksum", whole[..whole.len() - 4].to_vec()),
    ] {
        let folder = log_of("0.000,1.000,0.005,@\n", &packed);
        assert_eq!(folder.shown("log", "/count"), [10], "{habit}");
        assert_eq!(folder.shown("log", "/latency_us/max"), [5.003], "{habit}");
    }
    let wrong_checksum = [&whole[..whole.len() - 4], &[0; 4]].concat();
    for damaged in [&wrong_checksum[..], &whole[..whole.len() - 8]] {
        log_of("0.000,1.000,0.005,@\n", damaged).refused("hist show log", &["the histogram is damaged"]);
    }
}

#[test]
fn three_rows_of_five_seconds_are_that_in_every_spelling() {
    let rows = |row: &dyn Fn(u64) -> String| [0, 5, 10].map(|start| row(start) + ",@\n").concat();
    let of_end = "\"StartTimestamp\",\"EndTimestamp\",\"Interval_Max\",\"Interval_Compressed_Histogram\"\n";
    let start_time = format!("#[StartTime: {BASE_S}.000 (seconds since epoch)]\n");
    let lengths = rows(&|start| format!("{start}.000,5.000,0.005"));
    let since_1970 = rows(&|start| format!("{}.000,5.000,0.005", BASE_S + start));
    for text in [
        format!("{start_time}{of_end}{lengths}"),
        format!("{start_time}{}", rows(&|start| format!("{start}.000,{}.000,5003.0", start + 5))),
        format!("{of_end}{}", rows(&|start| format!("{}.000,{}.000,5003.0", BASE_S + start, BASE_S + start + 5))),
        rows(&|start| format!("{}000.000000,{}000.000000,0.005", BASE_S + start, BASE_S + start + 5)),
        format!("#[Basetime: {BASE_S} (seconds since epoch)]\n{lengths}"),
        format!("#[BaseTime: {BASE_S}.000 (seconds since epoch)]\n{since_1970}"),
        format!("#[StartTime: {BASE_S}000 (milliseconds)]\n{lengths}"),
        format!("#[StartTime: {BASE_S},000 (seconds)]\n{}", rows(&|start| format!("{start},000,5,000,0,005"))),
        format!("#Tag=skipped,0.000,5.000,0.005,@\n{since_1970}"),
        since_1970.replace("0.005,@", "NaN,b'@'"),
    ] {
        let folder = log_of(&text, &zlib(&plain(1, 3)));
        folder.done("hist merge log -o merged");
        assert_eq!(folder.shown("log merged", "/seconds"), [15.0; 2], "{text}");
        assert_eq!(folder.shown("--from 2024-03-01T00:00:00 log merged", "/count"), [20; 2], "{text}");
        assert!(!folder.piped("hist show log", b"").2.contains("truncated"), "{text}");
    }
}

#[test]
fn a_header_may_be_in_any_code_page_and_a_table_of_percentiles_is_named() {
    let row = format!("0.000,1.000,0.005,{}\n", field(&zlib(&plain(1, 3))));
    let latin =
        [&b"#[StartTime: 1709251195.000 (seconds since epoch), 29 f\xe9vr. 2024]\n"[..], row.as_bytes()].concat();
    let table = b"       Value     Percentile TotalCount 1/(1-Percentile)\n\n 0.016 0.000000000000 1 1.00\n";
    let folder = Folder::with(&[("latin", &latin), ("table", table)]);
    assert_eq!(folder.shown("latin", "/count"), [10]);
    folder.refused("hist show table", &["table:1: this file is a table of percentiles"]);
}

#[test]
fn a_merge_keeps_the_times_of_rows_that_are_out_of_order() {
    let folder = log_of("Tag=a,7.000,1.000,0.005,@\nTag=b,2.000,1.000,0.005,@\n", &zlib(&plain(1, 3)));
    folder.done("hist merge log -o merged");
    let mut offsets: Vec<Value> = folder.shown("merged", "/rows/0/offset_s");
    offsets.sort_by_key(Value::to_string);
    assert_eq!(offsets, [0.0, 5.0]);
}

#[test]
fn a_row_without_a_time_stays_beside_the_one_before() {
    let rows = format!("{BASE_S}.000,1.000,0.005,@\n9007199254740.990,-9007199254740.990,0.005,@\n");
    let folder = log_of(&rows, &zlib(&plain(1, 3)));
    assert_eq!(folder.shown("--to 1s log", "/count"), [20]);
}

#[test]
fn wide_buckets_count_at_their_upper_end_as_in_other_readers() {
    for (lowest, digits, upper_end_us) in [(20_000, 2, 16.383), (1, 1, 5.119)] {
        let folder = log_of("0.000,1.000,0.005,@\n", &zlib(&plain(lowest, digits)));
        folder.done("hist merge log -o merged");
        assert_eq!(folder.shown("log merged", "/offered_latency_us/p50"), [upper_end_us; 2]);
    }
}

#[test]
fn a_unit_is_never_assumed_in_silence_and_never_applied_to_a_log_that_has_its_own() {
    let folder = log_of("0.000,1.000,5.003,@\n", &zlib(&plain(1, 3)));
    for command in ["show log", "show --json log", "plot log", "merge log -o out"] {
        let (_, out, reported) = folder.piped(&format!("hist {command}"), b"");
        assert!((out + &reported).contains("log: no unit is stated, so nanoseconds are assumed"), "{command}");
    }
    assert!((5_003.0..5_010.0).contains(&max_us(&folder, "--unit us log")));
    assert!((5_003e3..5_010e3).contains(&max_us(&folder, "--unit ms log")));
    folder.refused("hist show --unit h log", &["allowed: ns, us, ms"]);
    folder.done("hist merge --unit us log -o ours");
    assert!((5_003.0..5_010.0).contains(&max_us(&folder, "--unit us ours")));
    assert!(!folder.done("hist show ours").contains("unit"));
    assert!(folder.done("hist show --unit us ours").contains("--unit is ignored"));
}

/// A log with so many rows of this length, for each tag. A tag is written with its comma.
fn steady(rows: u64, length: u64, tags: &[&str]) -> Vec<u8> {
    let histogram = field(&zlib(&plain(1, 3)));
    let mut lines = Vec::new();
    for start in (0..rows).map(|row| BASE_S + row * length) {
        lines.extend(tags.iter().map(|tag| format!("{tag}{start}.000,{length}.000,0.005,{histogram}\n")));
    }
    lines.concat().into_bytes()
}

#[test]
fn a_merge_counts_no_second_and_no_file_twice() {
    let folder = Folder::with(&[("long", &steady(3, 10, &[""])), ("short", &steady(30, 1, &[""]))]);
    folder.done("hist merge long short -o both");
    assert_eq!(folder.shown("both", "/seconds"), [30.0]);
    assert_eq!(folder.shown("both", "/count"), [330]);
    folder.refused("hist merge short ./short -o twice", &["given twice"]);
}

#[test]
fn a_merge_keeps_an_assumed_unit_open_or_says_that_it_could_not() {
    let folder = log_of("0.000,1.000,5.003,@\n", &zlib(&plain(1, 3)));
    folder.done("hist merge log -o once");
    folder.done("hist merge once -o again");
    assert!(folder.done("hist show again").contains("nanoseconds are assumed"));
    assert!((5_003.0..5_010.0).contains(&max_us(&folder, "--unit us again")));
    folder.done("hist merge --unit ns log -o known");
    folder.done("hist merge known log -o mixed");
    assert!(folder.done("hist show mixed").contains("the merge assumed nanoseconds for log"));
}

#[test]
fn diff_fails_if_the_requests_of_a_tag_have_vanished() {
    let both = steady(3, 1, &["Tag=read,", "Tag=write,"]);
    let folder = Folder::with(&[("both", &both), ("reads", &steady(3, 1, &["Tag=read,"]))]);
    let (status, said, _) = folder.piped("hist diff both reads", b"");
    assert!(status == 1 && said.contains("failed: a later run has too few requests with the tag `write`"), "{said}");
    folder.done("hist diff --tag read both reads");
    folder.done("hist diff reads both");
}

#[test]
fn seconds_count_from_the_start_time_if_the_base_is_earlier() {
    let header = format!("#[StartTime: {BASE_S}.000 (seconds)]\n#[BaseTime: {}.000 (seconds)]\n", BASE_S - 100);
    let folder = log_of(&format!("{header}101.000,1.000,0.005,@\n105.000,1.000,0.005,@\n"), &zlib(&plain(1, 3)));
    assert_eq!(folder.shown("--from 5s --to 6s log", "/rows/0/offset_s"), [5.0]);
}
