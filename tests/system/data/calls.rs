//! Calls and services through real servers.
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use ordain::{
    Ask, Bookmark, Call, Client, Commit, Connector, CursorId, Failure, Kept, NodeId, Options, OrderNo, Record,
    SendError, ServeError, Span, Store, StoreError, StoredId,
};

use crate::support::data::failure;
use crate::support::data::{connect, servers};
use crate::support::keys::expect;
use crate::support::status::metric;
use crate::support::{Cluster, STEADY, tx_id, wait_until};

const SMALL: &str = "ledger.profile=laptop";
const ONE: NodeId = NodeId::new(1);
const LONG: Span = Span::secs(60);

/// Counts transactions. It keeps its records as text, as a database would.
#[derive(Clone, Debug, Default)]
struct Counter {
    count: u64,
    before: u64,
    committed_count: u64,
    bookmark: String,
    votes: String,
    records: BTreeMap<OrderNo, String>,
    ids: BTreeMap<i64, StoredId>,
}

impl Store for Counter {
    fn bookmark(&mut self) -> Result<Bookmark, StoreError> {
        Ok(self.bookmark.parse()?)
    }

    fn savepoint(&mut self) -> Result<(), StoreError> {
        self.before = self.count;
        Ok(())
    }

    fn undo(&mut self) -> Result<(), StoreError> {
        self.count = self.before;
        Ok(())
    }

    fn check(&mut self) -> Result<(), Failure> {
        Ok(())
    }

    fn keep(&mut self) -> Result<Kept, Failure> {
        Ok(Kept::Shared)
    }

    fn roll_back(&mut self, _count: usize) -> Result<usize, StoreError> {
        self.count = self.committed_count;
        Ok(0)
    }

    fn test_write(&mut self) -> Result<(), StoreError> {
        Ok(())
    }

    fn votes(&mut self) -> Result<String, StoreError> {
        Ok(self.votes.clone())
    }

    fn find_ids(&mut self, keys: &[i64]) -> Result<Vec<StoredId>, StoreError> {
        Ok(keys.iter().filter_map(|key| self.ids.get(key).copied()).collect())
    }

    fn commit(&mut self, commit: &Commit<'_>) -> Result<(), StoreError> {
        self.committed_count = self.count;
        self.votes = commit.votes.to_owned();
        self.ids.extend(commit.ids.iter().map(|id| (id.key, *id)));
        self.bookmark = commit.bookmark.to_string();
        self.records.extend(commit.records.iter().map(|(_, record)| (record.order(), record.to_string())));
        Ok(())
    }

    fn find(&mut self, order: OrderNo) -> Result<Option<Record>, StoreError> {
        self.records.get(&order).map(|text| text.parse()).transpose()
    }
}

fn count(store: &mut Counter, call: &mut Call<'_>) -> Result<Vec<u8>, Failure> {
    store.count += 1;
    match call.data {
        b"fail" => Err("no apples".into()),
        b"panic" => panic!("out of range"),
        b"longest" => Ok(vec![7; 64_000]),
        b"too long" => Ok(vec![7; 64_001]),
        _ => Ok(store.count.to_string().into()),
    }
}

type Function = fn(&mut Counter, &mut Call<'_>) -> Result<Vec<u8>, Failure>;

/// Runs a replica during `test`, and returns its store.
fn with_replica(cluster: &Cluster, id: NodeId, store: Counter, function: Function, test: impl FnOnce()) -> Counter {
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let cursor = CursorId::new(Some(id), "a").unwrap();
    let mut service = Connector::from(servers(cluster, "local")).service(cursor, store).unwrap();
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = Stop(&is_done);
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                service.poll(Span::millis(20), function).unwrap();
            }
        });
        test();
    });
    service.store().clone()
}

#[test]
fn failures_are_undone_and_results_outlast_caller_and_replica() {
    let cluster = Cluster::start_with(3, &[SMALL, STEADY, "encryption=required"]);
    let mut client = connect(&cluster, "alice");
    let token = client.retry_token().unwrap();
    let all = |client: &mut Client| {
        let mut call = |number, data: &[u8]| client.call_with(token, tx_id(number), &[ONE], data);
        assert_eq!(call(1, b"").unwrap(), b"1");
        assert_eq!(failure(call(2, b"fail")), "no apples");
        let reason = failure(call(3, b"panic"));
        assert!(reason.contains("panic") && !reason.contains("out of range"), "{reason}");
        assert!(failure(call(4, b"too long")).contains("64001 bytes"));
        assert_eq!(call(5, b"longest").unwrap(), vec![7; 64_000]);
        assert_eq!(call(6, b"x").unwrap(), b"3");
    };
    let store = with_replica(&cluster, ONE, Counter::default(), count, || all(&mut client));
    let store = with_replica(&cluster, ONE, store, count, || {
        all(&mut connect(&cluster, "alice"));
        let call = |number| format!("call --participants 1 --tx {} --timeout 60s --data", tx_id(number));
        expect(&cluster, &format!("{} x", call(7)), 0, "4\n");
        expect(&cluster, &format!("{} x --json", call(7)), 0, r#""hex":"34""#);
        expect(&cluster, &format!("{} fail", call(8)), 1, "no apples");
    });
    assert_eq!(store.count, 4);
    expect(&cluster, &format!("call --participants 2 --tx {} --timeout 1s", tx_id(9)), 69, "--retry-token");
}

#[test]
fn a_replica_gets_long_data_and_gives_results_as_long() {
    let cluster = Cluster::start_with(3, &[STEADY, "write.data_max=64000"]);
    let mut client = connect(&cluster, "alice");
    let last_kib: Function = |_, call| Ok(call.data[call.data.len() - 1_024..].to_vec());
    let store = with_replica(&cluster, ONE, Counter::default(), last_kib, || {
        for (number, len) in [(1, 1_025), (2, 64_000)] {
            let data = crate::support::data::data_of(number, len);
            assert_eq!(client.call(tx_id(number), &[ONE], &data).unwrap(), data[len - 1_024..]);
        }
    });
    let echo: Function = |_, call| Ok(call.data.to_vec());
    with_replica(&cluster, ONE, store, echo, || {
        let longest = "x".repeat(64_000);
        assert!(client.call(tx_id(3), &[ONE], longest.as_bytes()).unwrap() == longest.as_bytes());
        expect(&cluster, &format!("call --participants 1 --timeout 60s --data {longest}"), 0, &longest);
    });
}

#[test]
fn pipelined_calls_get_their_own_results_and_few_need_a_question() {
    let cluster = Cluster::start_with(1, &[SMALL, STEADY]);
    let options = Options { timeout: LONG, in_flight_max: 64, ..Options::default() };
    let mut client = Connector::from(servers(&cluster, "alice")).in_order().connect(options).unwrap();
    with_replica(&cluster, ONE, Counter::default(), count, || {
        let mut number = 0;
        wait_until("most results to come unasked", || {
            let asked = metric(&cluster, 1, "outcomes_asked");
            let first = number;
            while number < first + 5_000 || client.in_flight() > 0 {
                let ask = |user| Ask { tx: tx_id(user), participants: &[ONE], depth: 0, user };
                while number < first + 5_000 && client.try_call(&ask(number + 1), b"x").is_ok() {
                    number += 1;
                }
                client.poll(Span::millis(100)).unwrap();
                while let Some(sent) = client.next_sent() {
                    assert_eq!(sent.user.to_string().into_bytes(), sent.into_result().unwrap());
                }
            }
            wait_until("the count", || metric(&cluster, 1, "outcomes_relayed") >= number);
            metric(&cluster, 1, "outcomes_asked") - asked < 2_500
        });
        let client = Connector::from(servers(&cluster, "bob")).async_client(options).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        assert_eq!(runtime.block_on(client.call(tx_id(0), &[ONE], b"x")).unwrap(), (number + 1).to_string().as_bytes());
    });
}

#[test]
fn a_failure_that_does_not_repeat_is_not_the_result() {
    let cluster = Cluster::start_with(1, &[SMALL, STEADY]);
    connect(&cluster, "alice").send(tx_id(1), &[ONE], b"x").unwrap();
    let cursor = CursorId::new(Some(ONE), "a").unwrap();
    let mut service = Connector::from(servers(&cluster, "local")).service(cursor, Counter::default()).unwrap();
    let mut results = [Err("by chance".into()), Ok(b"done".to_vec())].into_iter();
    assert_eq!(service.poll(LONG, |_, _| results.next().unwrap()).unwrap(), 1);
    let record: Record = service.store().records.values().next().unwrap().parse().unwrap();
    assert_eq!(record.result(), Ok(&b"done"[..]));
}

#[test]
fn a_fault_of_the_store_stops_the_replica_and_is_not_the_result() {
    let cluster = Cluster::start_with(1, &[SMALL, STEADY]);
    connect(&cluster, "alice").send(tx_id(1), &[ONE], b"x").unwrap();
    let cursor = CursorId::new(Some(ONE), "a").unwrap();
    let mut service = Connector::from(servers(&cluster, "local")).service(cursor, Counter::default()).unwrap();
    let Err(stopped) = service.serve(|_, _| Err(Failure::Store("by chance".into())));
    assert!(matches!(&stopped, ServeError::Store(error) if error.to_string().contains("by chance")), "{stopped}");
    assert!(service.poll(LONG, count).is_err() && service.store().records.is_empty());
}

#[test]
fn every_one_of_many_responders_gets_questions() {
    let cluster = Cluster::start_with(1, &[SMALL, STEADY]);
    let mut client = connect(&cluster, "alice");
    let connector = Connector::from(servers(&cluster, "local"));
    let workers = [(); 40].map(|()| connector.outcomes(Some(ONE)).unwrap().into_async().unwrap());
    wait_until("all to listen", || metric(&cluster, 1, "responders") == 40);
    let tickets = Vec::from_iter((0..40).map(|number| client.send(tx_id(number), &[ONE], b"").unwrap().ticket()));
    for (worker, ticket) in workers.iter().zip(&tickets) {
        worker.give(ticket, 0, b"done").unwrap();
    }
    let mut asker = connector.outcomes(None).unwrap();
    for ticket in tickets.iter() {
        assert_eq!(asker.wait(ticket, ONE, 0, LONG).unwrap(), b"done");
    }
}

#[test]
fn a_key_without_rights_is_told_the_same_of_a_used_id_and_a_new_one() {
    let cluster = Cluster::start_with(1, &[SMALL, STEADY, "write.allowed=alice=1"]);
    connect(&cluster, "alice").send(tx_id(1), &[ONE], b"secret").unwrap();
    let mut stranger = connect(&cluster, "mallory");
    for number in [1, 2] {
        assert!(matches!(stranger.send(tx_id(number), &[ONE], b"guess"), Err(SendError::Forbidden)), "{number}");
    }
}
