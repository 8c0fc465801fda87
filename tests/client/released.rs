//! Names of release 713c5e6 that later releases renamed still work, and texts that programs have stored are read.

use ordain::client::load::Files;
use ordain::client::stats::{LATENCY_NS_MAX, histogram};
use ordain::client::verify::{Options, Trace, check};
use ordain::client::{interval_log, trace};
use ordain::{Bookmark, Instance, ParticipantSeq, Position, Record, RetryToken, Span, Ticket, Timestamp};

const fn is_sync<T: Sync>() {}
const _: () = is_sync::<ordain::Client>();

#[test]
fn an_interval_log_is_written_and_read_back() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log");
    let mut recorded = histogram();
    recorded.record_n(250_000, 7).unwrap();
    recorded.record(LATENCY_NS_MAX).unwrap();
    let second = Span::new(1_000_000_000);
    let mut writer = interval_log::Writer::create(&path, Timestamp::new(1_700_000_000 * second.get())).unwrap();
    writer.row(second, second, &recorded).unwrap();
    writer.flush().unwrap();

    let rows = interval_log::read(&path).unwrap();
    let [row] = &rows[..] else { panic!("{rows:?}") };
    assert_eq!((&row.tag, row.start, row.length, &row.histogram), (&None, second, second, &recorded));
    std::fs::write(&path, "not a log\n").unwrap();
    assert!(matches!(interval_log::read(&path), Err(interval_log::ReadError::Line { offset: 0, .. })));
}

#[test]
fn lines_that_a_program_puts_into_a_trace_are_written_and_verified() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("trace");
    let mut files = Files::default();
    let writer = files.trace.insert(trace::Writer::create(&path).unwrap());
    let line = trace::Line { server: 1, outcome: trace::Outcome::Unanswered, ..Default::default() };
    writer.push(&line).unwrap();
    writer.flush().unwrap();

    let mut trace = Trace::of("mine", []);
    trace.lines = trace::read(&path).unwrap();
    assert_eq!((trace.name.as_str(), &trace.lines[..]), ("mine", &[line][..]));
    assert_eq!(check(&[trace], Options::default()).unwrap().lines, 1);
}

/// As 8ceff1d wrote them, for transaction 1,500.
#[test]
fn stored_bookmarks_tickets_and_retry_tokens_are_read_whole() {
    let text = "b1-79a438a57ffd58d2-any-41-000000000005dc18f3c7794a27333b-5dd533d3";
    let bookmark = text.parse::<Bookmark>().unwrap();
    let instance = Instance::new(0x79a4_38a5_7ffd_58d2);
    assert_eq!(bookmark.position(), Position::new(instance, ParticipantSeq::new(41)));
    assert_eq!(bookmark.to_string(), text);

    let text = "t1-12.30-abc-000000000005dc18f3c7794a27333b";
    let ticket: Ticket = text.parse().unwrap();
    assert_eq!((ticket.order().get(), ticket.to_string().as_str()), (1_500, text));

    let text = "79a438a57ffd58d2-1500-000000000005dc18f3c7794a27333b";
    let token: RetryToken = text.parse().unwrap();
    assert_eq!((token.instance(), token.order().get(), token.to_string().as_str()), (instance, 1_500, text));
}

/// As the library of 0f955e9 wrote them, for three calls of service 7.
#[test]
fn stored_records_of_a_service_are_read_whole_with_their_bookmark_and_token() {
    let records = [
        ("r1 t1-7.8-c9ff4d97d7dad9e0-0000000000000118f6dd28c4320ae4 +70616964", Ok(&b"paid"[..])),
        ("r1 t1-7.8-c9ff4d97d7dad9e0-0000000000000218f6dd28c45aa6a8 !6e6f206170706c6573", Err("no apples")),
        ("r1 t1-7.8-c9ff4d97d7dad9e0-0000000000000318f6dd28c4773e64 +73656e74 +796573", Ok(b"sent")),
    ];
    for (order, (text, result)) in (1..).zip(records) {
        let record: Record = text.parse().unwrap();
        assert_eq!((record.order().get(), record.result(), record.to_string().as_str()), (order, result, text));
    }

    let instance = Instance::new(0x54fa_af20_6fce_c9de);
    let text = "b1-54faaf206fcec9de-p7-3-0000000000000318f6dd28c4773e64-5c65f883";
    let bookmark: Bookmark = text.parse().unwrap();
    assert_eq!(bookmark.position(), Position::new(instance, ParticipantSeq::new(3)));
    assert_eq!(bookmark.to_string(), text);

    let text = "54faaf206fcec9de-3-0000000000000318f6dd28c4773e64";
    let token: RetryToken = text.parse().unwrap();
    assert_eq!((token.instance(), token.order().get(), token.to_string().as_str()), (instance, 3, text));
}
