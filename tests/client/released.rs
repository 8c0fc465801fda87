//! Names of release 713c5e6 that later releases renamed: they compile, and the functions among them still work.

use ordain::client::load::Files;
use ordain::client::stats::{LATENCY_NS_MAX, histogram};
use ordain::client::verify::{Options, Trace, check};
use ordain::client::{interval_log, trace};
use ordain::{Span, Timestamp};

#[expect(unused_imports, reason = "the paths only have to exist")]
mod paths {
    use ordain::cli::status::report::{Fault as _, Parts as _};
    use ordain::client::cluster::Said as _;
    use ordain::clock::beside::Beside as _;
    use ordain::clock::plant::Fault as _;
    use ordain::engine::cores::Core as _;
    use ordain::protocol::bound::Parts as _;
    use ordain::protocol::case2::Came as _;
    use ordain::protocol::inflight::Told as _;
    use ordain::protocol::ledger::Parts as _;
    use ordain::protocol::plant::Fault as _;
    use ordain::server::assembly::Shortage as _;
    use ordain::server::counts::take_over as _;
    use ordain::server::fault::{Fault as _, Place as _};
    use ordain::server::ingress::Parts as _;
    use ordain::server::map::Place as _;
    use ordain::server::order::{Gate as _, Parts as _};
    use ordain::server::readers::Desk as _;
    use ordain::server::run::ALIKE_MAX as _;
    use ordain::server::slots::{Asked as _, Kept as _, Sheet as _, Told as _};
    use ordain::server::stamps::Came as _;
    use ordain::server::timekeeper::Parts as _;
    use ordain::stats::file::Place as _;
    use ordain::stats::metrics::Core as _;

    const fn is_sync<T: Sync>() {}
    const _: () = is_sync::<ordain::Client>();
}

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
