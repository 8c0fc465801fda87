//! Requests past a limit are refused, those that wait hold up no others, and memory stays bounded.
//!
//! The requests that fill a limit would wait for a minute, or 25 s. So a refusal that comes while they are still in
//! flight has not waited for them.
use std::process::Command;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use ordain_types::LONG_DATA_MAX;
use serde_json::json;

use super::harness::{Connection, Gateway, PATIENT, Request, SECRET, metric, start_cluster};
use crate::support::data::{connect, send};
use crate::support::replica::{self, Disk, ONE, deposit};
use crate::support::{ordain, wait_for, wait_until};

/// Lets this process open more connections than a gateway takes.
fn allow_many_files() {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).unwrap();
}

fn begin_many(gateway: &Gateway, count: u32, request: impl Fn(u32) -> Request) -> Vec<Connection> {
    allow_many_files();
    (0..count).map(|number| gateway.begin(&request(number))).collect()
}

#[test]
fn calls_to_a_dead_service_take_a_quarter_of_the_slots_even_if_their_callers_leave() {
    let cluster = start_cluster(&[]);
    let _replica = replica::run(replica::open(&cluster, ONE, "a", &Disk::default()), deposit);
    let gateway = Gateway::start(&cluster);
    let waiting = begin_many(&gateway, 256, |number| Request::call("2", &format!("dead-{number}"), "1"));
    gateway.wait_in_flight(256);
    drop(waiting);
    wait_until("the callers to be gone", || gateway.metric("connections") < 10);

    let problem = gateway.ask(&Request::call("2", "one more", "1")).expect(429, "full");
    assert!(problem["detail"].as_str().unwrap().contains("waiting for participant 2"), "{problem}");
    assert_eq!(gateway.insist(&Request::call("1", "healthy", "5")).text(), "5");
    gateway.order("2", "a send waits for no service");
    assert_eq!(gateway.metric("requests_in_flight"), 256);
}

#[test]
fn calls_that_also_wait_for_a_dead_service_do_not_lock_out_their_first_participant() {
    let cluster = start_cluster(&[]);
    let _replica = replica::run(replica::open(&cluster, ONE, "a", &Disk::default()), deposit);
    let gateway = Gateway::start(&cluster);
    let token = gateway.token();
    let both = |number: u32| Request::call("1,2&results=all", &format!("both-{number}"), "0").with_token(&token);
    let _waiting = begin_many(&gateway, 256, both);
    gateway.wait_in_flight(256);
    gateway.ask(&both(256)).expect(429, "full");
    assert_eq!(gateway.ask(&Request::call("1", "healthy", "5")).text(), "5");
}

#[test]
fn a_long_poll_ends_when_its_caller_leaves_even_if_bytes_follow_the_request() {
    let cluster = start_cluster(&[]);
    let gateway = Gateway::start(&cluster);
    let mut caller = gateway.connect();
    caller.write(&[&Request::read_after("").bytes(), &b"\r\n"[..]].concat());
    gateway.wait_in_flight(1);
    drop(caller);
    gateway.wait_in_flight(0);
    assert_eq!(gateway.metric(r#"requests_total{route="read",status="200",code="ok"}"#), 0, "it has waited to its end");
    assert_eq!(gateway.metric("subscriptions"), 0);
}

#[test]
fn a_caller_that_closes_its_sending_side_gets_its_answer_even_after_a_long_wait() {
    let cluster = start_cluster(&[]);
    let gateway = Gateway::start(&cluster);
    let send = Request::send("7", "hello", &gateway.token());
    let mut reader = gateway.begin(&Request::read_after(""));
    reader.half_close();
    // These bytes are the gateway's check whether the reader has gone.
    reader.wait_for_bytes();
    let mut sender = gateway.begin(&send);
    sender.half_close();
    assert_eq!(sender.answer().order(), 1);
    assert_eq!(reader.answer().batch().0, ["hello"]);
}

#[test]
fn a_body_that_is_compressed_has_no_length_or_is_not_wanted_is_refused() {
    let cluster = start_cluster(&[]);
    let gateway = Gateway::start(&cluster);
    let send = Request::send("7", "hello", &gateway.token());
    let ask_with_length = |request: &Request, line: &str| {
        let mut connection = gateway.connect();
        let text = String::from_utf8(request.bytes()).unwrap();
        connection.write(text.replace("Content-Length: 5\r\n", line).as_bytes());
        connection.answer()
    };
    ask_with_length(&send, "").expect(400, "invalid_argument");
    gateway.ask(&send.clone().with("Content-Encoding", "gzip")).expect(400, "invalid_argument");
    let chunked = |coding| send.clone().with("Transfer-Encoding", coding).with_body("5\r\nhello\r\n0\r\n\r\n");
    gateway.ask(&chunked("gzip, chunked")).expect(400, "invalid_argument");

    // The first answer is the refusal, and not "100 Continue".
    let expecting = send.clone().with("Expect", "100-continue");
    ask_with_length(&expecting, "Content-Length: 5000000\r\n").expect(413, "data_too_long");
    ask_with_length(&expecting.without("Authorization"), "Content-Length: 50\r\n").expect(401, "unauthorized");
    assert_eq!(gateway.insist(&chunked("chunked")).order(), 1);
}

#[test]
fn a_call_to_a_dead_service_times_out_and_frees_its_slot() {
    let cluster = start_cluster(&[]);
    let gateway = Gateway::start_with(&cluster, "shop", SECRET, &["--timeout=300ms"]);
    gateway.order("7", "first");
    gateway.ask(&Request::call("2", "dead", "1")).expect(503, "timeout");
    assert_eq!(gateway.metric("requests_in_flight"), 0);
}

#[test]
fn long_polls_take_a_quarter_of_the_slots_and_hold_up_no_send() {
    let cluster = start_cluster(&[]);
    let gateway = Gateway::start(&cluster);
    let mut waiting = begin_many(&gateway, 256, |number| Request::read(&json!({"participant": number})));
    gateway.wait_in_flight(256);
    let one_more = Request::read(&json!({"participant": 999, "wait_ms": 0}));
    gateway.ask(&one_more).expect(429, "full");
    gateway.order("7", "wakes one");
    assert_eq!(waiting[7].answer().batch().0, ["wakes one"]);

    // The subscription that is idle now makes way.
    gateway.insist(&one_more).json();
    assert_eq!((gateway.metric("subscriptions"), gateway.metric("requests_in_flight")), (256, 255));
    drop(waiting);
    gateway.wait_in_flight(0);
    assert!(gateway.metric("subscriptions") <= 1);
}

#[test]
fn requests_past_the_limit_are_refused_and_the_others_are_ordered_after_the_outage() {
    let cluster = start_cluster(&[]);
    let gateway = Gateway::start(&cluster);
    let token = gateway.token();
    let send = |number: u32| Request::send("7", &format!("key-{number}"), &token).with_body([1; 1_024]);
    cluster.stop(1);
    let mut waiting = begin_many(&gateway, 1_024, send);
    gateway.wait_in_flight(1_024);
    let mut excess = gateway.connect();
    for number in 2_000..3_000 {
        excess.ask(&send(number).with_body(vec![1; LONG_DATA_MAX])).expect(429, "full");
    }
    excess.ask(&Request::read_after("")).expect(429, "full");
    assert_eq!(gateway.metric(r#"requests_total{route="send",status="429",code="full"}"#), 1_000);
    assert!(gateway.peak_mib() < 100, "{} MiB", gateway.peak_mib());

    cluster.signal(1, "-CONT");
    let mut orders: Vec<u64> = waiting.iter_mut().map(|connection| connection.answer().order()).collect();
    orders.sort_unstable();
    assert_eq!(orders, Vec::from_iter(1..=1_024));
}

#[test]
fn a_connection_past_the_limit_is_refused_while_all_have_work() {
    let cluster = start_cluster(&[]);
    let mut limited = Command::new("sh");
    limited.args(["-c", "ulimit -n 400; exec \"$0\" \"$@\""]).arg(ordain().get_program());
    let gateway = Gateway::start_by(limited, &cluster, "shop", SECRET, &[PATIENT]);
    wait_until("the warning", || gateway.log().contains("400 open files allows only 16 connections"));
    let _waiting = begin_many(&gateway, 15, |number| Request::call("2", &format!("dead-{number}"), "1"));
    let mut last = gateway.connect();
    wait_until("the calls", || metric(&last.ask(&Request::get("/metrics")).text(), "requests_in_flight") == 15);
    last.write(&Request::call("2", "dead-15", "1").bytes());
    gateway.connect().answer().expect(429, "full");
}

#[test]
fn slow_callers_on_every_connection_hold_up_no_other_and_take_bounded_memory() {
    let cluster = start_cluster(&[]);
    let gateway = Gateway::start(&cluster);
    let mut watcher = gateway.connect();
    let token = gateway.token();
    let longest = Request::send("7", "slow", &token).with_body(vec![1; LONG_DATA_MAX]).bytes();
    allow_many_files();
    let mut slow = Vec::new();
    for number in 0..4_095 {
        let mut connection = gateway.connect();
        // Some stop in the headers, and some just before the end of the body.
        connection.write(if number % 16 == 0 { &longest[..longest.len() - 1] } else { &longest[..40] });
        slow.push(connection);
    }
    let page = watcher.ask(&Request::get("/metrics")).text();
    assert_eq!((metric(&page, "connections_max"), metric(&page, "requests_in_flight")), (4_096, 0));

    // A new caller is refused only until one of them has been silent for a second.
    let send = Request::send("7", "healthy", &token);
    let answer = wait_for("a connection", || gateway.begin(&send).answer_or_end().filter(|it| it.status != 429));
    assert_eq!(answer.order(), 1);
    assert!(slow[0].answer_or_end().is_none(), "the slowest has made way");
    assert!(gateway.peak_mib() < 200, "{} MiB", gateway.peak_mib());
}

#[test]
fn headers_may_take_16_kib() {
    let cluster = start_cluster(&[]);
    let gateway = Gateway::start(&cluster);
    let padded = |len: usize| Request::get("/live").with("Padding", &"x".repeat(len));
    assert_eq!(gateway.ask(&padded(16_000)).status, 200);
    assert_eq!(gateway.ask(&padded(16_384)).status, 431);
}

#[ignore = "long"]
#[test]
fn a_caller_has_10_s_to_send_its_request_and_to_take_its_answer() {
    let cluster = start_cluster(&[]);
    let mut client = connect(&cluster, "other");
    for number in 1..=100 {
        send(&mut client, number, 7, 1_024).unwrap();
    }
    let gateway = Gateway::start(&cluster);
    let mut idle = gateway.begin(&Request::get("/live"));
    idle.answer().text();
    let mut waiting = gateway.begin(&Request::read(&json!({"participant": 9})));

    let request = Request::send("7", "never complete", &gateway.token()).bytes();
    let mut slow = [0, 40, request.len() - 1].map(|len| {
        let mut connection = gateway.connect();
        connection.write(&request[..len]);
        connection
    });
    // This one asks for more than the kernel's buffers hold, and reads nothing.
    let mut deaf = gateway.connect();
    deaf.write(&Request::read_after("").bytes().repeat(400));

    wait_until("all four to be closed", || gateway.metric(r#"connections_closed_total{reason="too_slow"}"#) == 4);
    assert!(slow.iter_mut().all(|connection| connection.answer_or_end().is_none()));
    gateway.wait_in_flight(1);
    assert_eq!(idle.ask(&Request::get("/live")).text(), "ok\n");
    assert_eq!(gateway.order("9", "at last"), 101);
    assert_eq!(waiting.answer().batch().0, ["at last"]);
}
