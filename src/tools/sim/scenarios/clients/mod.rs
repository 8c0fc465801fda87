//! Scenarios in which the library's clients and readers call whole servers (S277, S278).
mod behind;
mod cursors;
mod health_checks;
mod slow_progress;
mod uploads;

use ordain_client::QueryError;
use ordain_protocol::ledger::DataLimits;
use ordain_protocol::mutations::Mutation;
use ordain_types::{OrderNo, Span};
use ordain_wire::PAYLOAD_MIN;
use ordain_wire::answer::AnswerHead;
use ordain_wire::client::ToClient;
use ordain_wire::records::Lookup;

use super::testbed::users::DATA;
use super::testbed::{AMPLE, Setup, Testbed};
use crate::cluster::Transit;
use crate::script::A;
use crate::world::datagrams::Endpoint;

/// So many transactions push all earlier records out of the ledger, but not all ids.
const PAST_RECORDS: usize = 20;
/// So many push the ids out too.
const PAST_IDS: usize = 40;

/// The answers among these datagrams.
fn answers_in(datagrams: &[Transit]) -> Vec<AnswerHead> {
    let mut answers = Vec::new();
    for message in datagrams.iter().flat_map(Transit::for_user) {
        match message {
            ToClient::Answer(answer) => answers.push(answer.head()),
            ToClient::Answers(mut run) => {
                answers.extend(std::iter::from_fn(|| run.next_answer()).map(|answer| answer.head()));
            }
            _ => {}
        }
    }
    answers
}

/// A transaction is repeated without its token, when the ledger has only its id. The answer to its lookup is lost.
/// Before the client asks again, the id is forgotten, and gets a second place. Returns the places that the client is
/// told.
fn s277() -> Vec<u64> {
    let mut cluster = Testbed::formed(Setup::of(&[AMPLE]), 1, Mutation::NONE);
    let tx = cluster.new_tx();
    assert_eq!(cluster.attempt(tx, DATA, None).result.unwrap(), 1);
    cluster.send(PAST_RECORDS);
    let ledger = cluster.roles(A).ledger();
    assert!(ledger.has_id(tx) && ledger.by_tx(tx).is_none());

    let repeat = cluster.begin_attempt(tx, DATA, None);
    let user = repeat.user;
    cluster.lose(|datagram| datagram.tells(|message| matches!(message, ToClient::Answer(_))));
    cluster.run_until("the first answer", |it| !answers_in(&it.lost).is_empty());
    let mut answers = answers_in(&cluster.lost);
    let request = answers[0].request;

    cluster.lose(move |datagram| datagram.is_of_user(user));
    cluster.send(PAST_IDS);
    assert!(!cluster.roles(A).ledger().has_id(tx));
    assert_eq!(cluster.attempt(tx, DATA, None).result.unwrap(), 62);
    cluster.send(PAST_RECORDS);

    cluster.arrived.clear();
    cluster.heal();
    assert_eq!(cluster.join(&repeat).result.unwrap(), 1);
    answers.extend(answers_in(&cluster.arrived));
    answers.retain(|answer| answer.request == request);
    let mut places: Vec<_> = answers.iter().map(|answer| answer.order.get()).collect();
    places.dedup();
    places
}

#[test]
fn s277_the_copies_of_a_repeat_get_one_place_if_its_id_has_two() {
    assert_eq!(s277(), [1]);
}

/// A reader's path carries only the shortest pages, and only one of three servers answers it. Returns whether it gets
/// records within 3 s.
fn s278(answering: usize) -> bool {
    let setup = Setup { retain_entries: 256, data: DataLimits::new(256 << 10, 1 << 20), ..Setup::of(&[AMPLE; 3]) };
    let mut cluster = Testbed::formed(setup, 1, Mutation::NONE);
    cluster.send(64);
    cluster.lose(move |datagram| {
        let gets_through = datagram.is_of_server(answering) && datagram.bytes.len() <= PAYLOAD_MIN;
        matches!(datagram.to, Endpoint::User(..)) && !gets_through
    });
    // A reader that knows the instance needs no majority to learn it.
    let instance = cluster.settings.remembered;
    let read = cluster.call(move |connector| {
        let mut records = Vec::new();
        let mut reader = connector.clone().with_instance(instance).reader(Span::secs(3))?;
        reader.page(Lookup::Order(OrderNo::new(1)), 64, &mut records)?;
        Ok(records)
    });
    match read {
        Ok(records) => records.first().is_some_and(|record| record.order == OrderNo::new(1)),
        Err(QueryError::Unreachable) => false,
        Err(other) => panic!("{other:?}"),
    }
}

#[test]
fn s278_a_reader_on_a_narrow_path_tries_every_server_with_small_pages() {
    assert_eq!([0, 1, 2].map(s278), [true; 3]);
}
