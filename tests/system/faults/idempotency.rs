//! A retry gets the first place or a refusal, never a second place: after wide transactions, after many, through other
//! servers and clients, and when the first attempt comes last.
use std::net::{SocketAddr, UdpSocket};
use std::pin::pin;
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Waker};
use std::time::Duration;

use ordain::{
    Ask, AsyncClient, Client, Cluster as Target, Identity, Instance, NodeId, Options, OrderError, OrderNo, RetryToken,
    SendError, Span, TxId,
};
use ordain_wire::client::{ToClient, parse_to_client};
use ordain_wire::{ENVELOPE_LEN, OVERHEAD};

use crate::support::status::{fresh, is_safe, metric, wait_status};
use crate::support::{
    Cluster, NO_ARCHIVE, RawClient, Reply, Run, ordain, printed, replace, tx_id, wait_for, wait_until,
};

const SMALL: [&str; 2] = ["ledger.retain_entries=1000", "ledger.retain_parts=1000"];
/// A session that is first used after a pause must not have expired, however long a slow host makes the pause.
const LONG_SESSIONS: &str = "ledger.session_ttl=1h";
const MINE: [NodeId; 1] = [NodeId::new(5_001)];

fn start(settings: &[&str]) -> Cluster {
    let cluster = Cluster::start_with(3, &[settings, &[NO_ARCHIVE, LONG_SESSIONS]].concat());
    for id in 1..=3 {
        drop(wait_status(&cluster, id, |server| server["retention"]["retries_checked"] == true));
    }
    cluster
}

fn target(cluster: &Cluster, servers: Vec<SocketAddr>) -> Target {
    Target::new(servers, &Identity::derive(&cluster.key(), "bank").unwrap())
}

fn client(cluster: &Cluster, server: u8) -> Client {
    let options = Options { timeout: Span::secs(120), ..Options::default() };
    Client::connect(target(cluster, vec![cluster.client_address(server)]), options).unwrap()
}

/// Orders `count` other transactions of `width` participants each.
fn others(cluster: &Cluster, server: u8, count: usize, width: u32) {
    let options = Options { timeout: Span::secs(120), insist: true, ..Options::default() };
    let mut client = Client::connect(target(cluster, vec![cluster.client_address(server)]), options).unwrap();
    let ids = (1..=width).map(NodeId::new).collect::<Vec<_>>();
    let ask = || Ask { tx: TxId::new(fastrand::u128(..).to_le_bytes()), participants: &ids, depth: 0, user: 0 };
    let mut submitted = 0;
    while submitted < count || client.in_flight() > 0 {
        // In batches, so that none of these is pushed past retention itself.
        let batch_end = if client.in_flight() == 0 { count.min(submitted + 32) } else { submitted };
        while submitted < batch_end && client.try_send(&ask(), b"").is_ok() {
            submitted += 1;
        }
        client.poll(Span::millis(20)).unwrap();
        while let Some(done) = client.next_sent() {
            done.result.unwrap();
        }
    }
}

/// How many places the transactions of [`MINE`] have got so far. It takes one more to find out.
fn places(cluster: &Cluster) -> u64 {
    client(cluster, 1).send(tx_id(u64::MAX), &MINE, b"").unwrap().parts().next().unwrap().seq.get() - 1
}

#[track_caller]
fn cannot_tell<T: std::fmt::Debug>(result: Result<T, SendError>) {
    let error = result.unwrap_err().into_latest();
    assert!(matches!(error, SendError::Order(OrderError::WindowExceeded)), "{error}");
}

/// A proxy that drops a server's answers until it is healed.
struct Lossy {
    address: SocketAddr,
    is_healed: Arc<AtomicBool>,
}

impl Lossy {
    fn before(cluster: &Cluster, id: u8) -> Self {
        let socket = UdpSocket::bind((cluster.client_host(), 0)).unwrap();
        let server = cluster.client_address(id);
        socket.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        let lossy = Self { address: socket.local_addr().unwrap(), is_healed: Arc::default() };
        let shared = Arc::downgrade(&lossy.is_healed);
        let mut client = server;
        let mut buf = [0; 2_048];
        let relay = move || {
            while let Some(is_healed) = shared.upgrade() {
                let Ok((len, from)) = socket.recv_from(&mut buf) else { continue };
                let body = &buf[ENVELOPE_LEN..ENVELOPE_LEN + len - OVERHEAD];
                let is_answer = parse_to_client(body, Default::default()).is_ok_and(|mut messages| {
                    messages.any(|(_, message)| matches!(message, ToClient::Answer(_) | ToClient::Answers(_)))
                });
                client = if from == server { client } else { from };
                // Relaxed: a flag alone.
                if !is_answer || is_healed.load(Ordering::Relaxed) {
                    socket.send_to(&buf[..len], if from == server { client } else { server }).unwrap();
                }
            }
        };
        std::thread::Builder::new().spawn(relay).unwrap();
        lossy
    }

    fn heal(&self) {
        // Relaxed: a flag alone.
        self.is_healed.store(true, Ordering::Relaxed);
    }
}

fn ordered(cluster: &Cluster, server: u8, count: u64) {
    wait_status(cluster, server, |server| server["n_ordered"] == count);
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[ignore = "long"]
#[test]
fn the_command_that_order_prints_gets_the_first_place_and_later_a_refusal() {
    let cluster = start(&SMALL);
    let lossy = Lossy::before(&cluster, 1);
    let key = cluster.file("it's a key");
    printed(ordain().args(["keygen", "--client", "bank", "--config"]).arg(cluster.config()).arg(&key));
    let mut order = ordain();
    order.args(["order", "--participants", "5001", "--timeout", "2s", "--servers", &lossy.address.to_string()]);
    let first = Run::of(order.arg("--key").arg(&key)).expect_err(69, "");
    let command = first.split_once("with the same id: ").unwrap().1.to_owned();
    let again = || Command::new("sh").args(["-c", &command]).output().unwrap();
    ordered(&cluster, 1, 1);
    lossy.heal();
    others(&cluster, 2, 999, 1);
    let retry = again();
    assert!(String::from_utf8_lossy(&retry.stdout).contains("number      1\n"), "{command}: {}", stderr(&retry));
    others(&cluster, 2, 1, 1);
    let late = again();
    assert!(late.status.code() == Some(1) && stderr(&late).contains("can no longer tell"), "{}", stderr(&late));
    assert_eq!(places(&cluster), 1);
}

#[ignore = "long"]
#[test]
fn clients_name_the_first_attempt_by_themselves_and_a_restarted_program_by_its_saved_token() {
    let cluster = start(&SMALL);
    let lossy = [1, 2].map(|server| Lossy::before(&cluster, server));
    let options = Options { timeout: Span::secs(2), ..Options::default() };
    let mut blocking = Client::connect(target(&cluster, vec![lossy[0].address]), options).unwrap();
    assert!(matches!(blocking.send(tx_id(1), &MINE, b""), Err(SendError::Order(OrderError::Deadline(_)))));
    let tasks = AsyncClient::open(target(&cluster, vec![lossy[1].address]), options).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    assert!(matches!(
        runtime.block_on(tasks.send(tx_id(2), &MINE, b"")),
        Err(SendError::Order(OrderError::Deadline(_)))
    ));
    // One future is dropped at once, and one when its transaction is ordered. Answers are still lost, since a thread
    // that is preempted could else get one in its first poll.
    assert!(pin!(tasks.send(tx_id(3), &MINE, b"")).poll(&mut Context::from_waker(Waker::noop())).is_pending());
    let mut unread = Box::pin(tasks.send(tx_id(4), &MINE, b""));
    assert!(unread.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    lossy.iter().for_each(Lossy::heal);
    let saved = runtime.block_on(tasks.retry_token()).unwrap().to_string();
    client(&cluster, 3).send_with(saved.parse().unwrap(), tx_id(5), &MINE, b"").unwrap();
    ordered(&cluster, 1, 5);
    drop(unread);
    assert_eq!(blocking.send(tx_id(1), &MINE, b"").unwrap().order.get(), 1);

    others(&cluster, 3, 1_000, 1);
    cannot_tell(blocking.send(tx_id(1), &MINE, b""));
    cannot_tell(client(&cluster, 3).send_with(blocking.retry_token_of(tx_id(1)).unwrap(), tx_id(1), &MINE, b""));
    for number in 2..=4 {
        cannot_tell(runtime.block_on(tasks.send(tx_id(number), &MINE, b"")));
    }
    cannot_tell(runtime.block_on(tasks.send_with(saved.parse().unwrap(), tx_id(5), &MINE, b"")));
    let foreign = RetryToken::new(Instance::new(1), OrderNo::new(1_005));
    let error = blocking.send_with(foreign, tx_id(5), &MINE, b"").unwrap_err();
    assert!(matches!(error, SendError::Order(OrderError::InstanceChanged(_))), "{error}");
    assert_eq!(places(&cluster), 5);
    // A client that was idle meanwhile has its new transactions ordered.
    wait_until("its number to be old", || blocking.try_retry_token().is_none());
    assert_eq!(blocking.send(tx_id(6), &MINE, b"").unwrap().order.get(), 1_007);
}

#[ignore = "long"]
#[test]
fn wide_transactions_leave_the_ids_at_a_rejoined_server_too_and_the_log_says_what_retention_covers() {
    let mut cluster = start(&SMALL);
    let mut silent = RawClient::connect(&cluster, "tokenless", cluster.client_address(1));
    assert!(matches!(silent.order(cluster.client_address(1), 1, 1, &[5_001], 0), Reply::Ordered { .. }));
    let token = client(&cluster, 1).retry_token().unwrap();
    assert!(fresh(&cluster, 1)["retention"]["records_s"].is_null());
    others(&cluster, 1, 900, 64);
    cluster.wait_log(1, "Raise ledger.retain_parts on all servers");
    let retention = &fresh(&cluster, 1)["retention"];
    assert!(retention["records_s"].as_f64().unwrap() > 0.0 && retention["ids_s"].is_null(), "{retention}");
    replace(&mut cluster, 3, ordain(), &[]);
    let said = silent.order(cluster.client_address(3), 2, 1, &[5_001], 0);
    // The detail 5 says that the ledger knows a place for the id.
    assert_eq!(said, Reply::Refused { why: ordain::Refusal::WindowExceeded, is_final: false, detail: 5 });
    assert_eq!(client(&cluster, 3).send_with(token, tx_id(2), &MINE, b"").unwrap().order.get(), 902);
    assert_eq!(places(&cluster), 2);
    others(&cluster, 1, 100, 64);
    wait_status(&cluster, 3, |server| {
        server["retention"]["ids_s"].as_f64() > server["retention"]["records_s"].as_f64()
    });
}

#[test]
fn a_first_attempt_that_waits_at_a_paused_server_is_refused_once_its_retry_is_forgotten() {
    let cluster = start(&SMALL);
    let mut first = client(&cluster, 3);
    let token = first.retry_token().unwrap();
    cluster.stop(3);
    first.try_send_with(token, &Ask { tx: tx_id(1), participants: &MINE, depth: 0, user: 0 }, b"").unwrap();
    first.drive().unwrap();
    assert_eq!(client(&cluster, 1).send(tx_id(1), &MINE, b"").unwrap().order.get(), 1);
    others(&cluster, 1, 1_000, 1);
    cluster.signal(3, "-CONT");
    cannot_tell(
        wait_for("the first attempt's end", || first.poll(Span::millis(20)).map(|_| first.next_sent()).unwrap()).result,
    );
    assert_eq!((places(&cluster), metric(&cluster, 3, "retries_checked")), (1, 1));
}

/// Holds a request up at server 3 while others pass the retention. Returns its client, and how it ends.
fn push_past_retention(cluster: &Cluster) -> (Client, ordain::Sent) {
    let mut late = client(cluster, 3);
    // With a current token, the client sends the request as soon as it is driven.
    late.retry_token().unwrap();
    late.try_send(&Ask { tx: tx_id(1), participants: &MINE, depth: 0, user: 0 }, b"").unwrap();
    cluster.stop(3);
    late.drive().unwrap();
    others(cluster, 1, 1_001, 1);
    cluster.signal(3, "-CONT");
    let done = wait_for("the request's end", || {
        late.poll(Span::millis(20)).unwrap();
        late.next_sent()
    });
    (late, done)
}

/// The servers cannot know that it is a first attempt, so they refuse it rather than risk a second place.
#[test]
fn a_request_that_others_push_past_retention_is_refused_and_gets_no_place() {
    let cluster = start(&SMALL);
    let (mut late, done) = push_past_retention(&cluster);
    let error = done.result.unwrap_err();
    let is_too_late = matches!(error, SendError::Order(OrderError::WindowExceeded));
    assert!(is_too_late && error.is_undecided() && !error.may_mend(), "{error}");
    cannot_tell(late.send(tx_id(1), &MINE, b""));
    assert_eq!(places(&cluster), 0);
    assert_eq!(late.send(tx_id(2), &MINE, b"").unwrap().order.get(), 1_003, "the client goes on");
}

/// The archive shows that it is a first attempt. Status does not say that such a request is refused.
#[test]
fn with_archives_a_request_that_others_push_past_retention_gets_a_place() {
    let cluster = Cluster::start_with(3, &[&SMALL[..], &[LONG_SESSIONS]].concat());
    let (_, done) = push_past_retention(&cluster);
    assert_eq!((done.result.unwrap().order.get(), places(&cluster)), (1_002, 1));

    let details = cluster.run("status --details").out;
    assert!(details.contains("late retries are looked up in the archive"), "{details}");
    assert!(!details.contains("retries are refused"), "{details}");
}

#[ignore = "long"]
#[test]
fn a_retry_after_a_lowered_limit_is_refused() {
    let mut cluster = start(&[]);
    let token = client(&cluster, 1).retry_token().unwrap();
    client(&cluster, 1).send_with(token, tx_id(1), &MINE, b"").unwrap();
    others(&cluster, 1, 1_000, 1);
    for id in 1..=3 {
        replace(&mut cluster, id, ordain(), &SMALL);
    }
    cluster.wait_log(3, "ledger.retain_entries = 1000 is now in effect");
    wait_until("all to be members", || is_safe(&cluster));
    cannot_tell(client(&cluster, 3).send_with(token, tx_id(1), &MINE, b""));
    assert_eq!(places(&cluster), 1);
}
