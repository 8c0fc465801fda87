//! The files of a server's log: copies, gaps, older releases and several days.

use super::*;
use crate::activity::{ORDER, TOTAL};
use crate::plot::{Servers, Subjects, zeros_of_files};
use crate::write::Writer;

/// 2024-03-01T14:00:00 UTC.
const START_S: u64 = 1_709_301_600;
const DAY_S: u64 = 86_400;

/// A file with one request in each interval of these seconds. Without [`TOTAL`], it is of 0.1.5.
fn file(name: &str, seconds: Range<u64>, tags: &[&str]) -> Source {
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut writer = Writer::begin(file.reopen().unwrap(), Timestamp::new(Span::secs(START_S).get())).unwrap();
    let mut recorded = crate::histogram();
    recorded.record(1_000_000).unwrap();
    for start in seconds.step_by(5).map(Span::secs) {
        if tags.contains(&TOTAL) {
            writer.activity(start, &Activity { ms: 5_000, server: 1, servers: 1, ..Activity::default() }).unwrap();
        }
        for tag in tags {
            writer.row(Some(tag), start, Span::secs(5), &recorded).unwrap();
        }
    }
    Source { path: name.into(), ..Source::read(file.path(), None).unwrap() }
}

fn choose(sources: &mut [Source], from: &str, to: &str, allows_gap: bool) -> Result<(), String> {
    let selection = Selection { from: Time::of_clock(from), to: Time::of_clock(to), tags: Vec::new(), allows_gap };
    selection.apply(sources, &zeros_of_files(sources))
}

/// The tags and the requests of the one log that a plot shows.
fn drawn(sources: Vec<Source>) -> Vec<(String, u64)> {
    let zeros = zeros_of_files(&sources);
    let subjects = Subjects::of(sources, &zeros, Servers::Merged).unwrap();
    let [(_, log)] = &subjects.logs[..] else { panic!("{subjects:?}") };
    log.series.iter().map(|series| (series.tag.clone().unwrap(), series.total.len())).collect()
}

#[test]
fn overlapping_copies_count_once_but_other_servers_count() {
    for tag in [TOTAL, ORDER] {
        let files = [("server-1.hlog", 20..50), ("server-1.hlog.1", 0..30), ("server-2.hlog", 0..50)];
        let mut sources = Vec::from(files.map(|(name, seconds)| file(name, seconds, &[tag])));
        drop_repeats(&mut sources).unwrap();
        assert_eq!(sources[1].log.activities.len(), if tag == TOTAL { 4 } else { 0 });
        assert_eq!(drawn(sources), [(tag.to_owned(), 20)]);
    }
}

#[test]
fn an_old_file_shares_the_axis_and_changes_only_its_own_stage() {
    let files = || vec![file("server-1.hlog", 3_600..3_650, &[TOTAL, ORDER]), file("server-1.1.hlog", 0..10, &[ORDER])];
    assert_eq!(drawn(files()), [(ORDER.to_owned(), 2), (TOTAL.to_owned(), 10)]);
    let mut recent = files();
    choose(&mut recent, "15:00", "15:01", false).unwrap();
    assert_eq!(drawn(recent), [(TOTAL.to_owned(), 10)]);
}

#[test]
fn a_period_without_rows_is_allowed_only_between_intervals() {
    let mut sources = [file("server-1.hlog", 300..360, &[TOTAL]), file("server-1.1.hlog", 0..60, &[TOTAL])];
    choose(&mut sources, "14:02", "14:03", true).unwrap();
    for (from, to, allows_gap) in [("14:02", "14:03", false), ("13:50", "13:55", true), ("14:07", "14:08", true)] {
        assert!(choose(&mut sources, from, to, allows_gap).unwrap_err().contains("no row falls"), "{from}");
    }
}

#[test]
fn a_period_that_two_days_have_needs_a_date() {
    let mut sources =
        [file("server-1.1.hlog", 20..60, &[TOTAL]), file("server-1.hlog", DAY_S - 600..DAY_S + 60, &[TOTAL])];
    for (from, to) in [("14:00", "14:01"), ("13:55", "14:01"), ("14:00", "")] {
        assert!(choose(&mut sources, from, to, true).unwrap_err().contains("give the date"), "{from} to {to}");
    }
    for (from, to) in [("13:55", "14:00"), ("2024-03-01T14:00", "14:01"), ("14:00", "2024-03-02T14:01")] {
        choose(&mut sources, from, to, true).unwrap();
    }
}
