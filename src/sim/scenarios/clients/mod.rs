//! Scenarios in which the library's clients and readers call whole servers (S277, S278). `cluster` is their harness.
mod cluster;

use corosensei::CoroutineResult;
use ordain_client::QueryError;
use ordain_protocol::ledger::Limits;
use ordain_protocol::mutations::RemovedRule;
use ordain_types::{Fix, Mutated, OrderNo, Span, TxId};
use ordain_wire::PAYLOAD_MIN;
use ordain_wire::records::Lookup;

use self::cluster::{Cluster, PARTICIPANTS, places_in};
use crate::coroutine::{Running, suspend};
use crate::script::LIMITS;

/// The ledger has the last 4 transactions, and the last 16 ids.
const FEW: Limits = Limits { retain_entries: 16, retain_parts: 4 * PARTICIPANTS, ..LIMITS };
const REPEATED: TxId = TxId::new([0xff; 16]);

/// A transaction is repeated without its token, when the ledger has only its id. The answer to that is lost. Before the
/// client retransmits, the id is forgotten, and gets a second place. Returns the places that the copies are told.
fn s277(removed: Option<RemovedRule>) -> Vec<u64> {
    let mut cluster = Cluster::formed(1, FEW, removed);
    assert_eq!(cluster.order([REPEATED]), 1);
    cluster.order_new(6);
    assert!(cluster.ledger().has_id(REPEATED) && cluster.ledger().by_tx(REPEATED).is_none());

    let mut repeater = cluster.sender();
    repeater.submit(REPEATED);
    let mut places = Vec::new();
    cluster.run_until("the first answer", |cluster| {
        repeater.drive(cluster);
        places.extend(places_in(&cluster.take_replies(repeater.id)));
        !places.is_empty()
    });

    cluster.order_new(16);
    assert!(!cluster.ledger().has_id(REPEATED));
    assert_eq!(cluster.order([REPEATED]), 24);
    cluster.order_new(6);

    cluster.run_until("the end of the call", |cluster| {
        let replies = cluster.take_replies(repeater.id);
        places.extend(places_in(&replies));
        repeater.host.received.extend(replies);
        repeater.drive(cluster);
        let Some(sent) = repeater.result() else { return false };
        if let Err(error) = sent.result {
            assert!(error.is_undecided(), "it is told that it has no place: {error}");
        }
        true
    });
    places.dedup();
    places
}

#[test]
fn s277_the_copies_of_a_repeat_get_one_place_if_its_id_has_two() {
    assert_eq!(s277(None), [1]);
    assert_eq!(s277(Some(RemovedRule::PlaceAfterRefusal)), [1, 24]);
}

/// A reader's path carries only the shortest pages, and only one of three servers answers it. Returns whether it gets
/// records within 3 s.
fn s278(answering: usize) -> bool {
    let mut cluster = Cluster::formed(3, Limits { retain_parts: 64 * PARTICIPANTS, ..LIMITS }, None);
    cluster.order_new(32);
    let (id, mut host) = cluster.new_host();
    host.suspend = Some(suspend);
    let connector = cluster.connector();
    let mut call = Running::new(move || {
        let mut records = Vec::new();
        connector.reader(Span::secs(3))?.page(Lookup::Order(OrderNo::new(1)), 32, &mut records)?;
        Ok::<_, QueryError>(records)
    });
    let mut result = None;
    cluster.run_until("the end of the call", |cluster| {
        let mut replies = cluster.take_replies(id);
        replies.retain(|(from, bytes)| *from == Cluster::address(answering) && bytes.len() <= PAYLOAD_MIN);
        host.received.extend(replies);
        if let CoroutineResult::Return(returned) = cluster.run_on(id, &mut host, || call.resume()) {
            result = Some(returned);
        }
        result.is_some()
    });
    match result {
        Some(Ok(records)) => records.first().is_some_and(|record| record.order == OrderNo::new(1)),
        Some(Err(QueryError::Unreachable)) => false,
        other => panic!("{other:?}"),
    }
}

#[test]
fn s278_a_reader_on_a_narrow_path_tries_every_server_with_small_pages() {
    assert_eq!([0, 1, 2].map(s278), [true; 3]);
    Fix::undo(Mutated::new(Fix::VaryPageSizes));
    let without_fix = [0, 1, 2].map(s278);
    Fix::undo(Mutated::NONE);
    assert_eq!(without_fix, [false, false, true], "each server is always asked for the same size");
}
