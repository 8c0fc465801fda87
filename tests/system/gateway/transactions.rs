//! Sends and calls: each is ordered once, whichever gateway takes it, and each error has its status.
use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ordain::{Call, Failure, Identity};
use ordain_types::LONG_DATA_MAX;
use serde_json::json;

use super::harness::{Gateway, PATIENT, Request, SECRET, run, start_cluster};
use crate::support::data::data_of;
use crate::support::replica::{self, Account, Disk, ONE, TWO, deposit, lacks_table, pass_retention};
use crate::support::{Cluster, STEADY, wait_for};

#[test]
fn a_send_gets_one_place_and_is_read_back_with_the_same_fields() {
    let cluster = start_cluster(&[]);
    let gateway = Gateway::start(&cluster);
    let token = gateway.token();
    let data = data_of(1, 1_024);
    let send = Request::send("7,9", "00010203-0405-0607-0809-0a0b0c0d0e0f", &token).with_body(data.clone());
    let mut repeats: Vec<_> = (0..20).map(|_| gateway.begin(&send)).collect();
    let place = gateway.insist(&send).json();
    for repeat in &mut repeats {
        assert_eq!(repeat.answer().json(), place, "concurrent repeats get the same answer");
    }
    assert_eq!((&place["order"], &place["tx"]), (&json!(1), &json!("000102030405060708090a0b0c0d0e0f")));
    assert_eq!(place["parts"], json!([{"id": 7, "seq": 1}, {"id": 9, "seq": 1}]));

    let sender = Identity::derive(&cluster.key(), "shop").unwrap().principal().to_string();
    let expected = json!({
        "order": 1, "ts": place["ts"].as_str().unwrap(), "tx": place["tx"], "parts": place["parts"],
        "sender": sender, "data": STANDARD.encode(&data),
    });
    assert_eq!(gateway.insist(&Request::read_after("")).json()["transactions"], json!([expected]));

    gateway.insist(&send.with_body("other data")).expect(422, "tx_differs");
    assert_eq!(gateway.insist(&Request::send("7", "next", &token)).order(), 2, "a token serves many requests");
}

#[test]
fn a_new_id_is_all_that_a_late_retry_needs() {
    let cluster = Cluster::start_with(1, &[STEADY, "ledger.retain_entries=1000", "ledger.retain_parts=2000"]);
    let gateway = Gateway::start(&cluster);
    let answer = gateway.insist(&Request::get("/v1/new-id"));
    assert_eq!(answer.header("cache-control"), Some("no-store"));
    let id = answer.text();
    let send = |id: &str| Request::send("7", id, "").without("Ordain-Retry-Token").with_body("pay");
    assert_eq!(gateway.insist(&send(&id)).order(), 1);
    pass_retention(&cluster);
    assert_eq!(Gateway::start(&cluster).insist(&send(&id)).order(), 1);

    gateway.insist(&send(&id[..id.len() - 1])).expect(400, "invalid_argument");
    gateway.insist(&send(&id).with_token(&gateway.token())).expect(400, "invalid_argument");
    assert!(gateway.insist(&send(&gateway.insist(&Request::get("/v1/new-id")).text())).order() > 1);
}

#[test]
fn long_data_is_ordered_and_read_back_in_bounded_answers() {
    let cluster = start_cluster(&["write.data_max=64000"]);
    let gateway = Gateway::start(&cluster);
    let token = gateway.token();
    let send =
        |number: u64| Request::send("7", &format!("key-{number}"), &token).with_body(data_of(number, LONG_DATA_MAX));
    let mut concurrent: Vec<_> = (0..40).map(|number| gateway.begin(&send(number))).collect();
    let mut sent = BTreeMap::new();
    for (number, connection) in (0..).zip(&mut concurrent) {
        let first = connection.answer();
        let order = gateway.insist(&send(number)).order();
        assert!(first.status == 429 || first.order() == order, "{first:?}");
        sent.insert(order, STANDARD.encode(data_of(number, LONG_DATA_MAX)));
    }

    let mut read = BTreeMap::new();
    let mut bookmark = json!("");
    while read.len() < sent.len() {
        let answer = gateway.insist(&Request::read(&json!({"participant": 7, "after": bookmark})));
        assert!(answer.body.len() < 1 << 20, "{} bytes", answer.body.len());
        let batch = answer.json();
        for transaction in batch["transactions"].as_array().unwrap() {
            read.insert(transaction["order"].as_u64().unwrap(), transaction["data"].as_str().unwrap().to_owned());
        }
        bookmark = batch["bookmark"].clone();
    }
    assert!(read.len() == 40 && read == sent);

    let measure = |_: &mut Account, call: &mut Call<'_>| Ok(call.data.len().to_string().into());
    let _replica = replica::run(replica::open(&cluster, ONE, "a", &Disk::default()), measure);
    assert_eq!(gateway.insist(&Request::call("1", "long", &"x".repeat(LONG_DATA_MAX))).text(), "64000");
}

#[test]
fn data_that_is_too_long_for_the_cluster_gets_413() {
    let cluster = start_cluster(&["write.data_max=1024"]);
    let gateway = Gateway::start(&cluster);
    let send = Request::send("7", "long", &gateway.token());
    for len in [1_025, LONG_DATA_MAX] {
        gateway.insist(&send.clone().with_body(vec![1; len])).expect(413, "data_too_long");
    }
    assert_eq!(gateway.order("7", "short"), 1);
}

#[test]
fn a_key_belongs_to_its_principal_and_so_does_a_token() {
    let cluster = start_cluster(&[]);
    let shop = Gateway::start(&cluster);
    let bank = Gateway::start_with(&cluster, "bank", SECRET, &[PATIENT]);
    let send = Request::send("7", "order-981", &shop.token());
    assert_eq!(shop.insist(&send).order(), 1);
    assert_eq!(shop.insist(&send.clone().with("Idempotency-Key", "\"order-981\"")).order(), 1);
    // The other principal would derive another id, and so order the repeat a second time.
    bank.ask(&send).expect(400, "invalid_argument");
    assert_eq!(bank.order("7", "order-981"), 2);
}

#[test]
fn a_wrong_request_gets_its_error_and_orders_nothing() {
    let cluster = start_cluster(&["write.allowed=shop=7..9", "read.allowed=shop=7"]);
    let gateway = Gateway::start(&cluster);
    let token = gateway.token();
    let send = Request::send("7", "key", &token);
    let chunks = format!("8000\r\n{0}\r\n8000\r\n{0}\r\n0\r\n\r\n", "x".repeat(0x8000));
    // All go over one connection, which no error may break.
    let mut connection = gateway.connect();
    for (request, status, code) in [
        (send.clone().without("Idempotency-Key"), 400, "invalid_argument"),
        (send.clone().with("Idempotency-Key", &"k".repeat(256)), 400, "invalid_argument"),
        (send.clone().without("Ordain-Retry-Token"), 400, "invalid_argument"),
        (Request::send("7,7", "key", &token), 400, "invalid_argument"),
        (Request::send("7&depth=1", "key", &token), 400, "invalid_argument"),
        (Request::get("/v1/retry-token?fresh=1"), 400, "invalid_argument"),
        (Request::read(&json!({"participant": 7, "afer": ""})), 400, "invalid_argument"),
        (send.clone().without("Authorization"), 401, "unauthorized"),
        (Request::send("12", "forbidden", &token), 403, "forbidden"),
        (Request::read(&json!({"participant": 9})), 403, "forbidden"),
        (Request::fresh(&json!({"participant": 9, "bookmark": "", "votes": ""})), 403, "forbidden"),
        (Request::get("/v1/order"), 404, "not_found"),
        (Request::get("/v1/send"), 405, "method_not_allowed"),
        (send.clone().with_body(vec![0; LONG_DATA_MAX + 1]), 413, "data_too_long"),
        (send.clone().with_body(vec![0; 1 << 20]), 413, "data_too_long"),
        (send.clone().with("Transfer-Encoding", "chunked").with_body(chunks), 413, "data_too_long"),
    ] {
        connection.ask(&request).expect(status, code);
    }
    assert_eq!(gateway.ask(&Request::get("/v1/send")).header("allow"), Some("POST"));
    let chunked = send.with("Transfer-Encoding", "chunked").with_body("1\r\nk\r\n2\r\ney\r\n0\r\n\r\n");
    assert_eq!(gateway.insist(&chunked).order(), 1);
    assert_eq!(gateway.insist(&Request::read_after("")).batch().0, ["key"]);
}

#[test]
fn a_repeat_that_is_too_late_for_the_servers_is_gone_and_gets_no_second_place() {
    let cluster = start_cluster(&["ledger.retain_entries=1000"]);
    let first = Gateway::start(&cluster);
    let send = Request::send("7", "early", &first.token());
    assert_eq!(first.insist(&send).order(), 1);
    drop(first);
    pass_retention(&cluster);
    let second = Gateway::start(&cluster);
    second.insist(&send).expect(410, "window_exceeded");
    assert_eq!(second.insist(&Request::read_after("")).expect(410, "gone")["oldest"], 2);
    let place = second.insist(&Request::send("7", "late", &second.token())).json();
    assert_eq!(place["parts"][0]["seq"], 2);
}

#[test]
fn a_full_table_of_participants_needs_an_operator() {
    let cluster = start_cluster(&["ledger.participants=64"]);
    let gateway = Gateway::start(&cluster);
    let token = gateway.token();
    let mut answers =
        (1..=65).map(|id: u32| gateway.insist(&Request::send(&id.to_string(), &format!("k{id}"), &token)));
    answers.find(|answer| answer.status != 200).unwrap().expect(500, "participants_full");
}

#[test]
fn a_backlogged_participant_is_named_and_the_same_request_succeeds_later() {
    let cluster = start_cluster(&[]);
    assert_eq!(run(&cluster, "participant add 7 --quota 128KiB --timeout 60s").0, Some(0));
    let gateway = Gateway::start(&cluster);
    let token = gateway.token();
    // No wait would help this one, since it exceeds half of the quota.
    let oversized = Request::send("7", "oversized", &token).with_body(vec![0; LONG_DATA_MAX]);
    assert_eq!(gateway.insist(&oversized).expect(413, "data_too_long")["participant"], 7);
    let mut sends = (0..).map(|number| Request::send("7", &format!("k{number}"), &token).with_body([0; 1_024]));
    let (refused, answer) = wait_for("the backlog to fill", || {
        let send = sends.next().unwrap();
        Some((send.clone(), gateway.ask(&send))).filter(|(_, answer)| answer.status != 200)
    });
    assert_eq!(answer.expect(429, "backlogged")["participant"], 7);
    let (_, bookmark) = gateway.insist(&Request::read_after("")).batch();
    gateway.insist(&Request::read(&json!({"participant": 7, "after": bookmark, "ack": bookmark, "wait_ms": 0}))).json();
    assert!(gateway.insist(&refused).order() > 1);
}

#[test]
fn a_call_returns_its_result_or_the_services_refusal() {
    let cluster = start_cluster(&[]);
    let disks = [Disk::default(), Disk::default()];
    let _one = replica::run(replica::open(&cluster, ONE, "a", &disks[0]), |account, call| match call.data {
        b"decline" => Err(Failure::Declined("sold out".into())),
        b"fail" => lacks_table(account, call),
        b"long" => Ok(vec![b'x'; LONG_DATA_MAX]),
        _ => deposit(account, call),
    });
    let _two = replica::run(replica::open(&cluster, TWO, "a", &disks[1]), deposit);
    let gateways = [Gateway::start(&cluster), Gateway::start(&cluster)];
    for gateway in &gateways {
        let answer = gateway.insist(&Request::call("1", "first", "5"));
        assert_eq!((answer.text().as_str(), answer.header("content-type")), ("5", Some("application/octet-stream")));
        assert_eq!(gateway.insist(&Request::call("1", "no", "decline")).expect(422, "declined")["detail"], "sold out");
        gateway.insist(&Request::call("1", "bug", "fail")).expect(422, "failed");
        assert!(gateway.insist(&Request::call("1", "long", "long")).text() == "x".repeat(LONG_DATA_MAX));
    }
    let both = Request::call("1,2&results=all", "both", "10");
    for gateway in &gateways {
        let expected = json!({"results": {"1": STANDARD.encode("15"), "2": STANDARD.encode("10")}});
        assert_eq!(gateway.insist(&both).json(), expected);
    }
}

#[test]
fn a_request_whose_outcome_is_unknown_is_repeated_and_gets_one_place() {
    let cluster = start_cluster(&[]);
    let gateway = Gateway::start_with(&cluster, "shop", SECRET, &["--timeout=300ms"]);
    assert_eq!(gateway.order("7", "first"), 1);
    let send = Request::send("7", "second", &gateway.token());
    cluster.stop(1);
    gateway.ask(&send).expect(503, "timeout");
    gateway.ask(&Request::get("/v1/retry-token")).expect(503, "unreachable");
    gateway.ask(&Request::read(&json!({"participant": 9, "wait_ms": 0}))).expect(503, "unreachable");
    gateway.ask(&Request::fresh(&json!({"participant": 9, "bookmark": "", "votes": ""}))).expect(503, "timeout");
    cluster.signal(1, "-CONT");
    assert_eq!(gateway.insist(&send).order(), 2);
    assert_eq!(gateway.order("7", "third"), 3);
}

#[test]
fn gateways_that_crash_and_take_turns_lose_nothing_and_repeat_nothing() {
    let mut cluster = Cluster::start(3);
    assert_eq!(run(&cluster, "participant add 7 --cursor a --timeout 60s").0, Some(0));
    let mut gateways = [Gateway::start(&cluster), Gateway::start(&cluster)];
    let keys: Vec<String> = (0..40).map(|number| format!("key-{number}")).collect();
    let mut applied = Vec::new();
    let mut bookmark = String::new();
    for (number, key) in keys.iter().enumerate() {
        let (this, other) = (number % 2, (number + 1) % 2);
        let send = Request::send("7", key, &gateways[other].token());
        let read = Request::read(&json!({"participant": 7, "cursor": "a", "after": bookmark, "ack": bookmark}));
        if number == 20 {
            cluster.kill(2);
        }
        if number % 5 == 4 {
            // The gateway dies with a send and a read in flight. Every second time, the send is already ordered.
            let _broken = [gateways[other].begin(&send), gateways[other].begin(&read)];
            if number % 2 == 0 {
                gateways[this].insist(&read).json();
            }
            gateways[other].signal("-KILL");
            gateways[other] = Gateway::start(&cluster);
        }
        assert_eq!(gateways[this].insist(&send).order(), number as u64 + 1);
        let (data, next) = gateways[other].insist(&read).batch();
        applied.extend(data);
        bookmark = next;
    }
    assert_eq!(applied, keys);
}
