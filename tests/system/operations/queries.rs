//! Reading the order at running servers: by transaction, by participant, as a stream, and as it grows.
use ordain_os::clock;
use ordain_session::trace;
use std::net::UdpSocket;
use std::path::Path;
use std::process::{Child, Output, Stdio};
use std::time::Duration;

use ordain::{Lookup, NodeId, OrderNo, ParticipantSeq, Refusal, Span};
use ordain_client::query::Record as Read;
use ordain_session::trace::{Line, Outcome};
use ordain_wire::client::ToClient;
use ordain_wire::data::read::{Cursor, Subscribe};
use ordain_wire::records::{Page, Query};
use serde_json::Value;

use crate::support::status::text;
use crate::support::{
    Cluster, NO_ARCHIVE, RawClient, Reply, STEADY, TIMEOUT, UNLIMITED, ordain, signal, tx_id, wait_for, wait_until,
};

/// Order number and parts of a record.
type Record = (u64, Vec<(u32, u64)>);

/// What one page says.
#[derive(Debug, PartialEq, Eq)]
struct Told {
    page: Page,
    records: Vec<Record>,
}

/// The next page with this id, if a datagram brings one.
fn page(client: &mut RawClient, id: u32) -> Option<Told> {
    let mut reported = None;
    client.receive(|_, message| {
        if let ToClient::Records(view) = message
            && view.id() == id
        {
            let parts = |record: ordain_wire::records::RecordView<'_>| {
                record.parts().map(|(id, seq)| (id.get(), seq.get())).collect()
            };
            let records = view.records().map(|record| (record.order.get(), parts(record))).collect();
            reported = Some(Told { page: view.page(), records });
        }
    });
    reported
}

fn ask(cluster: &Cluster, client: &mut RawClient, server: u8, lookup: Lookup) -> Told {
    let id = fastrand::u32(..);
    let datagram = client.seal(|body| Query { id, limit: 100, lookup }.put(body).unwrap());
    wait_for("a page", || {
        client.send(cluster.client_address(server), &datagram);
        page(client, id)
    })
}

fn order(from: u64) -> Lookup {
    Lookup::Order(OrderNo::new(from))
}

fn participant(id: u32, from: u64) -> Lookup {
    Lookup::Participant(NodeId::new(id), ParticipantSeq::new(from))
}

/// Twenty transactions of participant 5, every second one also of 6.
fn order_twenty(cluster: &Cluster) -> (RawClient, Vec<Record>) {
    let mut client = RawClient::connect(cluster, "local", cluster.client_address(1));
    let mut records = Vec::new();
    for number in 1..=20 {
        let ids: &[u32] = if number % 2 == 0 { &[5, 6] } else { &[5] };
        let said = client.order(cluster.client_address(1), number, number, ids, 0);
        let Reply::Ordered { order, parts } = said else { panic!("{said:?}") };
        records.push((order.get(), parts.iter().map(|part| (part.0.get(), part.1.get())).collect()));
    }
    (client, records)
}

#[test]
fn queries_tell_at_every_server_what_was_answered() {
    let mut cluster = Cluster::start(3);
    let (mut client, records) = order_twenty(&cluster);
    for server in 1..=3 {
        // A server tells what it has delivered: the others may be behind the one that answered.
        wait_until("the order to be delivered", || ask(&cluster, &mut client, server, order(1)).records.len() == 20);
        let all = ask(&cluster, &mut client, server, order(1));
        assert_eq!(all.records, records);
        assert_eq!(all.page, Page { more: false, gone_below: false, from: 1, next: 21 });
        assert_eq!(ask(&cluster, &mut client, server, order(18)).records, records[17..]);
        assert_eq!(ask(&cluster, &mut client, server, participant(5, 3)).records, records[2..]);
        let even: Vec<Record> = records.iter().filter(|record| record.1.len() == 2).cloned().collect();
        assert_eq!(ask(&cluster, &mut client, server, participant(6, 4)).records, even[3..]);
        assert_eq!(ask(&cluster, &mut client, server, Lookup::Tx(tx_id(7))).records, records[6..7]);
        // Unknown, and past the end.
        assert!(ask(&cluster, &mut client, server, Lookup::Tx(tx_id(99))).records.is_empty());
        let past = ask(&cluster, &mut client, server, participant(6, 40));
        assert_eq!(past, Told { page: Page { more: false, gone_below: false, from: 40, next: 11 }, records: vec![] });
        let unknown = ask(&cluster, &mut client, server, participant(99, 1));
        assert_eq!(unknown, Told { page: Page { more: false, gone_below: false, from: 1, next: 1 }, records: vec![] });
    }
    assert_eq!(cluster.terminate(2).code(), Some(0));
    assert!(cluster.counted(2, "queries") >= 8 && cluster.counted(2, "query_refused") == 0, "{}", cluster.log(2));
}

/// A restarted server refuses queries until it is admitted, rather than reply "unknown"; then it returns all records.
#[test]
fn a_learner_refuses_queries_and_a_member_again_tells_all() {
    let mut cluster = Cluster::start(3);
    let (mut client, records) = order_twenty(&cluster);
    // With one of three stopped, no configuration change can admit a server.
    cluster.stop(2);
    cluster.kill(3);
    cluster.spawn(3, &[]);
    cluster.wait_log(3, "remembers nothing");
    let datagram = client.seal(|body| Query { id: 1, limit: 1, lookup: order(1) }.put(body).unwrap());
    let said = wait_for("a refusal", || {
        client.send(cluster.client_address(3), &datagram);
        client.reply_within(0, Duration::from_millis(500))
    });
    assert_eq!(said, Reply::Refused { why: Refusal::NotMember, is_final: false, detail: 0 });
    cluster.signal(2, "-CONT");
    cluster.wait_log(3, "server 3 ready");
    assert_eq!(ask(&cluster, &mut client, 3, order(1)).records, records);
}

/// Unreadable queries are refused as such, numbers out of range are answered, and a flood of queries only causes
/// refusals.
#[test]
fn hostile_queries_are_refused_or_answered_and_the_order_goes_on() {
    let mut cluster = Cluster::start_with(3, &[STEADY]);
    let (mut client, records) = order_twenty(&cluster);
    let to = cluster.client_address(1);
    let unreadable = Reply::Refused {
        why: Refusal::Malformed,
        is_final: true,
        detail: ordain_wire::client::Fault::Unreadable.code(),
    };
    let good = |what: u8, limit: u8| {
        let mut bytes = [0_u8; 24];
        bytes[0] = 1;
        bytes[4] = what;
        bytes[6] = limit;
        bytes
    };
    let mut reserved = good(3, 1);
    let mut padded = good(2, 1);
    reserved[5] = 1;
    padded[12] = 1;
    let subscribe_short = [0_u8; 31];
    let payloads: [(u8, &[u8]); 8] = [
        (Query::KIND, &good(0, 1)),
        (Query::KIND, &good(4, 1)),
        (Query::KIND, &good(3, 0)),
        (Query::KIND, &reserved),
        (Query::KIND, &padded),
        (Query::KIND, &good(1, 1)[..23]),
        (Subscribe::KIND, &subscribe_short),
        (ordain_wire::records::RECORDS, &good(1, 1)),
    ];
    for (kind, payload) in payloads {
        let datagram = client.seal(|body| body.put_payload(kind, 0, payload).unwrap());
        client.send(to, &datagram);
        let said = client.reply_within(0, TIMEOUT);
        assert_eq!(said.as_ref(), Some(&unreadable), "{kind:#x} {payload:?}");
    }
    // The extreme numbers.
    let end = Page { more: false, gone_below: false, from: u64::MAX, next: 21 };
    assert_eq!(ask(&cluster, &mut client, 1, order(u64::MAX)), Told { page: end, records: vec![] });
    let end = Page { next: 21, ..end };
    assert_eq!(ask(&cluster, &mut client, 1, participant(5, u64::MAX)), Told { page: end, records: vec![] });
    assert_eq!(ask(&cluster, &mut client, 1, order(0)).records, records);
    let subscriber = RawClient::connect(&cluster, "local", to);
    for (id, from, credit) in [(1, u64::MAX, u32::MAX), (2, u64::MAX, 1), (3, 5, 0)] {
        let mut subscribe = Subscribe::default();
        subscribe.id = id;
        subscribe.from = Cursor::new(from, 0);
        subscribe.credit = credit;
        subscriber.send(to, &subscriber.seal(|body| subscribe.put(body).unwrap()));
    }
    // A flood, in datagrams full of queries, while nobody reads the answers.
    let mut flood = RawClient::new(&cluster, "mallory");
    let datagram = flood.seal(|body| {
        let queries = (0..50).map(|id| Query { id, limit: u16::MAX, lookup: participant(5, 1) });
        for query in queries {
            query.put(body).unwrap();
        }
    });
    for number in 21..=60 {
        for _ in 0..40 {
            flood.send(to, &datagram);
        }
        // On a busy host, the flooded server may step aside for a while.
        let said = wait_for("the server to take requests", || {
            let said = client.order(to, number, number, &[5], 0);
            (!matches!(said, Reply::Refused { why: Refusal::NotMember, .. })).then_some(said)
        });
        assert!(matches!(&said, Reply::Ordered { order, .. } if order.get() == number), "{said:?}");
    }
    let refused = wait_for("a refusal of what is too many", || {
        for _ in 0..40 {
            flood.send(to, &datagram);
        }
        flood.reply_within(0, Duration::from_millis(50))
    });
    assert_eq!(refused, Reply::Refused { why: Refusal::Overloaded, is_final: false, detail: 0 });
    assert_eq!(ask(&cluster, &mut client, 1, participant(5, 58)).records.len(), 3);
    assert_eq!(cluster.terminate(1).code(), Some(0));
    assert!(cluster.counted(1, "queries") > 100, "{}", cluster.log(1));
    assert_eq!(cluster.counted(1, "turned_away_malformed"), 8);
}

/// `ordain query ARGS --config ..`.
fn query(cluster: &Cluster, args: &[&str]) -> Output {
    ordain().arg("query").args(args).arg("--config").arg(cluster.config()).output().unwrap()
}

/// What it printed, one object a line.
fn lines(output: &Output) -> Vec<Value> {
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
    objects(&output.stdout)
}

fn objects(bytes: &[u8]) -> Vec<Value> {
    text(bytes).lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Runs a query that must fail with `status`, and returns its message.
fn refused(cluster: &Cluster, args: &[&str], status: i32) -> String {
    let output = query(cluster, args);
    let said = text(&output.stderr);
    let printed = text(&output.stdout);
    assert_eq!((output.status.code(), printed.as_str()), (Some(status), ""), "{args:?}: {said}");
    assert_eq!(said.lines().count(), 1, "{said}");
    said
}

/// Starts `ordain query stream --follow`, its output in a file.
fn following(cluster: &Cluster, out: &Path, args: &[&str]) -> Child {
    let mut command = ordain();
    command.args(["query", "stream", "--follow", "--json", "--config"]).arg(cluster.config()).args(args);
    let stdout = std::fs::File::create(out).unwrap();
    let stderr = std::fs::File::create(out.with_extension("err")).unwrap();
    command.stdin(Stdio::null()).stdout(stdout).stderr(stderr).spawn().unwrap()
}

/// A load of 3,000 a second, of which only a full server refuses anything: what was ordered, by order number.
fn load(cluster: &Cluster, trace: &Path, duration: &str) -> Vec<Line> {
    let load = ordain()
        .args(["load", "--rate", "3000", "--participants", "1..64", "--participant-space", "100", "--skew", "zipf:1"])
        .args(["--set", "load.test_ids=false"])
        .args(["--history", "0", "--warmup", "0s", "--duration", duration, "--json", "--trace"])
        .arg(trace)
        .arg("--config")
        .arg(cluster.config())
        .output()
        .unwrap();
    assert!(load.status.success(), "{}", text(&load.stderr));
    let mut lines = trace::read(trace).unwrap();
    lines.retain(|line| line.outcome != Outcome::Refused(Refusal::Overloaded));
    assert!(lines.iter().all(|line| line.outcome == Outcome::Ordered));
    lines.sort_by_key(|line| line.order);
    lines
}

/// A trace line in the form that a query prints.
fn reported(line: &Line) -> Value {
    let parts = line.parts.iter().map(|part| (part.id, part.seq)).collect();
    let mut text = Vec::new();
    Read { order: line.order, ts: line.ts, tx: line.tx, parts }.write_to(&mut text);
    let value: Value = serde_json::from_slice(&text).unwrap();
    // The names that scripts rely on.
    assert_eq!(value["order"], line.order.get());
    assert_eq!((&value["ts"], &value["tx"]), (&Value::from(line.ts.get()), &Value::from(line.tx.to_string())));
    assert_eq!(value["parts"][0]["id"], line.parts[0].id.get());
    assert_eq!(value["parts"][0]["seq"], line.parts[0].seq.get());
    value
}

/// At every server, the stream, the participants' sequences and the transactions match the load's answers; so does the
/// stream that was followed meanwhile.
#[ignore = "long"]
#[test]
fn commands_agree_with_a_loads_trace_at_every_server() {
    let cluster = Cluster::start_with(3, &[STEADY, UNLIMITED]);
    let dir = tempfile::tempdir().unwrap();
    let followed = dir.path().join("followed");
    let mut subscriber = following(&cluster, &followed, &["--server", "2"]);
    let trace = load(&cluster, &dir.path().join("trace"), "2s");
    let all: Vec<Value> = trace.iter().map(reported).collect();
    let last = all.len() as u64;
    assert!(last > 3_000 && trace[0].order.get() == 1 && trace.last().unwrap().order.get() == last);
    wait_until("the subscriber to have all", || {
        std::fs::read(&followed).unwrap().split(|byte| *byte == b'\n').count() as u64 > last
    });
    assert_eq!(objects(&std::fs::read(&followed).unwrap()), all);
    signal("-INT", [subscriber.id()]);
    assert_eq!(wait_for("the subscriber to end", || subscriber.try_wait().unwrap()).code(), Some(0));
    for server in ["1", "2", "3"] {
        let stream = wait_for("the order to be delivered", || {
            let stream = lines(&query(&cluster, &["stream", "--json", "--server", server]));
            (stream.len() as u64 == last).then_some(stream)
        });
        assert_eq!(stream, all, "server {server}");
        let cut = lines(&query(&cluster, &["stream", "--json", "--server", server, "--from", "900", "--limit", "700"]));
        assert_eq!(cut, all[899..1_599]);
        for id in [1_u64, 2, 7, 100] {
            let has = |value: &&Value| value["parts"].as_array().unwrap().iter().any(|part| part["id"] == id);
            let whole: Vec<Value> = all.iter().filter(has).cloned().collect();
            let id = id.to_string();
            let args = ["participant", &id, "--json", "--server", server];
            assert_eq!(lines(&query(&cluster, &args)), whole, "participant {id} at server {server}");
            let args = ["participant", &id, "--from", "30", "--limit", "5", "--json", "--server", server];
            assert_eq!(lines(&query(&cluster, &args)), whole[29..34]);
        }
        for line in trace.iter().step_by(1_500) {
            let args = ["tx", &line.tx.to_string(), "--json", "--server", server];
            assert_eq!(lines(&query(&cluster, &args)), [reported(line)]);
        }
    }
    // Text output, from any server.
    let page = text(&query(&cluster, &["stream", "--limit", "2"]).stdout);
    assert!(page.lines().count() == 2 && page.contains(&trace[1].tx.to_string()), "{page}");
}

#[test]
fn what_can_not_be_answered_is_reported_in_a_line() {
    let mut cluster = Cluster::start(1);
    let says = |cluster: &Cluster, args: &[&str], status, words: &[&str]| {
        let said = refused(cluster, args, status);
        assert!(words.iter().all(|word| said.contains(word)), "{said}");
    };
    // Nothing was ordered yet: the stream is empty, and that is no fault.
    assert!(lines(&query(&cluster, &["stream", "--json"])).is_empty());
    let mut client = RawClient::connect(&cluster, "local", cluster.client_address(1));
    for number in 1..=4 {
        drop(client.order(cluster.client_address(1), number, number, &[5], 0));
    }
    assert_eq!(lines(&query(&cluster, &["participant", "5", "--from", "5", "--json"])), Vec::<Value>::new());
    let unknown = "00".repeat(16);
    says(&cluster, &["tx", &unknown], 1, &[&unknown, "no record"]);
    says(&cluster, &["participant", "77"], 1, &["participant 77 is unknown"]);
    says(&cluster, &["participant", "5", "--from", "9"], 1, &["--from 9", "has only reached sequence number 4"]);
    says(&cluster, &["stream", "--from", "6"], 1, &["--from 6", "has only reached order number 4", "--from 5 or"]);
    for (args, words) in [
        (&["stream", "--from", "0"][..], "allowed: a whole number from 1"),
        (&["stream", "--limit", "0"], "allowed: a whole number from 1 to"),
        (&["stream", "--limit", "18446744073709551616"], "allowed: a whole number from 1 to"),
        (&["stream", "--from", "-3"], "-3"),
        (&["tx", "12"], "32 hexadecimal digits"),
        (&["participant", "4294967296"], "allowed: a whole number from 0 to 4294967295"),
        (&["stream", "--server", "2"], "--server 2: no such server; the highest id is 1"),
        (&["stream", "--server", "0"], "a server id from 1"),
        (&["tx", &unknown, "--follow"], "--follow"),
    ] {
        says(&cluster, args, 2, &[words]);
    }
    cluster.kill(1);
    says(&cluster, &["stream", "--timeout", "300ms"], 69, &["no server answered"]);
    says(&cluster, &["stream", "--follow", "--timeout", "300ms"], 69, &["no server answered"]);
}

/// Time during which the client itself was paused does not count as the servers' silence, so it keeps asking.
#[test]
fn a_reader_that_was_stopped_for_longer_than_its_timeout_retries() {
    let mut cluster = Cluster::prepare(1, &[]);
    let silent = UdpSocket::bind(cluster.client_address(1)).unwrap();
    let mut command = ordain();
    command.args(["query", "stream", "--timeout", "1s", "--config"]).arg(cluster.config());
    let asker = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    silent.recv(&mut [0; 2_000]).unwrap();
    signal("-STOP", [asker.id()]);
    let stopped = clock::monotonic();
    drop(silent);
    cluster.spawn(1, &[]);
    cluster.wait_log(1, "ready: instance");
    wait_until("its timeout to pass", || clock::monotonic().since(stopped) > Span::millis(1_500));
    signal("-CONT", [asker.id()]);
    let output = asker.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
}

/// A query past retention gets the first available number, and so does a subscriber that was paused too long. A silent
/// subscriber is dropped.
#[ignore = "long"]
#[test]
fn retention_and_silence_end_a_subscription_with_a_reason() {
    let cluster = Cluster::start_with(1, &["ledger.retain_entries=1000", UNLIMITED, NO_ARCHIVE]);
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("followed");
    let mut behind = following(&cluster, &out, &[]);
    let all: Vec<Value> = load(&cluster, &dir.path().join("a"), "200ms").iter().map(reported).collect();
    let has = |count: usize| std::fs::read(&out).unwrap().split(|byte| *byte == b'\n').count() > count;
    wait_until("the subscriber to be up to date", || has(all.len()));
    signal("-STOP", [behind.id()]);
    let more = load(&cluster, &dir.path().join("b"), "3s");
    let metric = |name: &str| {
        let status = ordain().args(["status", "--json", "--config"]).arg(cluster.config()).output().unwrap();
        objects(&status.stdout)[0]["metrics"]["order"][name].clone()
    };
    // If the machine stalled, the subscriber may have been dropped earlier and subscribed again.
    wait_until("the silent subscriber to be dropped", || {
        metric("follower_silent").as_u64() >= Some(1) && metric("followers") == 0
    });
    signal("-CONT", [behind.id()]);
    assert_eq!(wait_for("the subscriber to end", || behind.try_wait().unwrap()).code(), Some(1));
    let last = more.last().unwrap().order.get();
    let oldest = last - 999;
    let said = std::fs::read_to_string(out.with_extension("err")).unwrap();
    assert!(said.contains(&format!("past retention; continue with --from {oldest}")), "{said}");
    // What it printed before is a beginning of the order, without a gap.
    let printed = objects(&std::fs::read(&out).unwrap());
    let whole: Vec<Value> = all.into_iter().chain(more.iter().map(reported)).collect();
    assert_eq!(printed, whole[..printed.len()]);
    let said = refused(&cluster, &["stream", "--from", "7"], 1);
    assert!(said.contains(&format!("oldest retained order number of the cluster, use --from {oldest}\n")), "{said}");
    let output = query(&cluster, &["stream", "--json"]);
    assert_eq!(lines(&output), whole[whole.len() - 1_000..]);
    assert!(text(&output.stderr).contains(&format!("order numbers below {oldest} are past retention")));
    let early = more[0].tx.to_string();
    assert!(refused(&cluster, &["tx", &early], 1).contains("past retention"));
    // A subscriber that starts there gets all retained records.
    let limit = "1000";
    let output = query(&cluster, &["stream", "--follow", "--json", "--limit", limit]);
    assert_eq!(lines(&output), whole[whole.len() - 1_000..]);
}
