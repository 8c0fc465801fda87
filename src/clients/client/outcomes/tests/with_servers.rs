//! Callers and responders, joined by real servers.
use std::sync::atomic::{AtomicBool, Ordering};

use ordain::LocalCluster;
use ordain_session::shared::decline;
use ordain_types::OrderNo;
use ordain_wire::data::relay::RESULT_MAX;

use super::*;
use crate::{Ask, Bookmark, CallError, Client, Cluster, Connector, Options, OrderError, RetryId, SendError};

/// What a service says that has never run under an earlier release.
const SERVICE: Option<OrderNo> = Some(OrderNo::new(0));
const DOWN: NodeId = NodeId::new(77);
const LONG: Span = Span::secs(60);

fn connector(local: &LocalCluster) -> Connector {
    Connector::from(Cluster::new(local.addresses(), &local.identity("shop").unwrap()))
}

fn connect(local: &LocalCluster, timeout: Span) -> Client {
    connector(local).connect(Options { timeout, insist: true, ..Options::default() }).unwrap()
}

fn tx(number: u128) -> TxId {
    TxId::new(number.to_le_bytes())
}

/// Answers the calls of [`ID`] by their payloads until `is_done`: with as many bytes as that says, or with a failure.
fn respond(connector: &Connector, knows_ids_after: Option<OrderNo>, is_done: &AtomicBool) {
    let mut outcomes = connector.outcomes(Some(ID)).unwrap();
    let mut feed = connector.subscribe(Some(ID), Bookmark::START).unwrap();
    if let Some(order) = knows_ids_after {
        outcomes.answer_only(connector.connect(Options { timeout: LONG, ..Options::default() }).unwrap().instance());
        outcomes.know_ids_after(order);
    }
    // Relaxed, like the store in `Stop`: the flag publishes no data.
    while !is_done.load(Ordering::Relaxed) {
        for call in feed.next_batch(100, Span::default()).unwrap().iter() {
            let outcome = match str::from_utf8(call.data).unwrap() {
                "stall" => continue,
                "abandon" => Err(decline::unavailable(DOWN, "it has no replica")),
                len => Ok(random_bytes(0, len.parse().unwrap())),
            };
            let outcome = outcome.as_deref().map_err(String::as_str);
            outcomes.queue_reply(&call.ticket(), 0, Reply { outcome, declined_by: None, is_decided: true }).unwrap();
        }
        while let Some(question) = outcomes.next_question().unwrap() {
            outcomes.tell_waiting(question, "it waits for shard 77");
        }
        outcomes.poll(Span::millis(1)).unwrap();
    }
}

fn with_responder(local: &LocalCluster, knows_ids_after: Option<OrderNo>, test: impl FnOnce()) {
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            // Relaxed, like the load in `respond`.
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let is_done = AtomicBool::new(false);
    let connector = connector(local);
    std::thread::scope(|scope| {
        let _stop = Stop(&is_done);
        scope.spawn(|| respond(&connector, knows_ids_after, &is_done));
        // This waits until the responder listens.
        connect(local, LONG).call(tx(u128::MAX), &[ID], b"0").unwrap();
        test();
    });
}

/// Makes a call to [`ID`] for each id, all at once, and returns their order numbers and results.
fn call_many(client: &mut Client, ids: &[RetryId], data: &[u8]) -> Vec<(u64, Vec<u8>)> {
    let mut ended = Vec::new();
    for (id, user) in ids.iter().zip(0..) {
        let ask = Ask { tx: id.tx(), participants: &[ID], depth: 0, user };
        while let Err(error) = client.try_call_with(id.token(), &ask, data) {
            assert!(error.may_mend(), "{error}");
            client.poll(Span::millis(1)).unwrap();
        }
    }
    while ended.len() < ids.len() {
        client.poll(LONG).unwrap();
        ended.extend(std::iter::from_fn(|| client.next_sent()));
    }
    ended.sort_by_key(|sent| sent.user);
    ended.into_iter().map(|sent| (sent.result.as_ref().unwrap().order.get(), sent.into_result().unwrap())).collect()
}

/// Sends until the servers have forgotten all earlier ids.
fn pass_retention(local: &LocalCluster) {
    let mut client = connect(local, LONG);
    let (mut sent, mut ordered) = (0, 0);
    while ordered <= 2 * LocalCluster::RETAINED {
        while client.try_send(&Ask { tx: tx(1 << 64 | sent), participants: &[DOWN], depth: 0, user: 0 }, b"").is_ok() {
            sent += 1;
        }
        client.poll(Span::millis(10)).unwrap();
        while let Some(sent) = client.next_sent() {
            ordered += usize::from(sent.result.is_ok());
        }
    }
    drop(client.drain(LONG));
}

#[test]
fn results_as_long_as_payloads_pass_the_servers() {
    let local = LocalCluster::start(3).unwrap();
    with_responder(&local, SERVICE, || {
        let mut client = connect(&local, LONG);
        for (number, len) in (1..).zip([1_024, 1_025, 8_193, RESULT_MAX]) {
            assert!(client.call(tx(number), &[ID], len.to_string().as_bytes()).unwrap() == random_bytes(0, len));
        }
        let longest = random_bytes(0, RESULT_MAX);
        assert!(client.call_all(tx(4), &[ID], b"64000").unwrap()[&ID] == longest);
        let ids: Vec<_> = (0..200).map(|_| client.new_id().unwrap()).collect();
        assert!(call_many(&mut client, &ids, b"64000").iter().all(|(_, result)| *result == longest));
    });
}

#[test]
fn a_caller_learns_which_shard_is_down() {
    let local = LocalCluster::start(1).unwrap();
    with_responder(&local, SERVICE, || {
        let stalled = connect(&local, Span::secs(2)).call(tx(1), &[ID], b"stall").unwrap_err();
        assert!(matches!(&stalled, CallError::Outcome(OutcomeError::Stalled(why)) if why.ends_with("77")), "{stalled}");
        let abandoned = connect(&local, LONG).call(tx(2), &[DOWN, ID], b"abandon").unwrap_err();
        assert!(matches!(abandoned, CallError::Outcome(OutcomeError::Unavailable { shard: DOWN, .. })), "{abandoned}");
    });
}

#[test]
fn a_call_with_a_forgotten_id_goes_on_only_if_all_of_its_participants_are_services() {
    let local = LocalCluster::start(1).unwrap();
    let mut client = connect(&local, LONG);
    let ids: Vec<_> = (0..100).map(|_| client.new_id().unwrap()).collect();
    pass_retention(&local);
    let is_refused = |error| matches!(error, CallError::Send(SendError::Order(OrderError::WindowExceeded)));
    with_responder(&local, None, || assert!(is_refused(client.call(ids[0], &[ID], b"5").unwrap_err())));
    // An earlier release may have applied the call, and then deleted its id.
    let upgraded = Some(OrderNo::new(ids[0].token().order().get() + 1));
    with_responder(&local, upgraded, || assert!(is_refused(client.call(ids[0], &[ID], b"5").unwrap_err())));
    with_responder(&local, SERVICE, || {
        assert!(is_refused(client.call(ids[0], &[ID, DOWN], b"5").unwrap_err()));
        assert!(is_refused(client.send(ids[0], &[ID], b"5").unwrap_err().into()));
        assert_eq!(client.call(ids[0], &[ID], b"5").unwrap(), random_bytes(0, 5));
        assert_eq!(call_many(&mut connect(&local, LONG), &ids[1..50], b"5").len(), 49);
        let mut in_order =
            connector(&local).in_order().connect(Options { timeout: LONG, ..Options::default() }).unwrap();
        assert!(call_many(&mut in_order, &ids[50..], b"5").is_sorted_by_key(|(order, _)| *order));
    });
}
