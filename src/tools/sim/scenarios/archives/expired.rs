//! R-RESUME: a sender that keeps its order learns of all its expired retries at once, and of no others.
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use ordain_client::{Ask, Connector, Options, OrderError, RetryToken, SendError};
use ordain_protocol::mutations::Mutation;
use ordain_types::{RequestNo, Span, TxId};
use ordain_wire::PAYLOAD_MIN;
use ordain_wire::client::ToClient;

use super::passes;
use crate::check::{Broken, hold};
use crate::cluster::Transit;
use crate::scenarios::testbed::users::{DATA, PARTICIPANT};
use crate::scenarios::testbed::{OFF, SHORT, Setup, Testbed};
use crate::world::datagrams::Endpoint;

const WITHOUT_ARCHIVES: Setup = Setup::of(&[OFF; 3]);
const SHORT_ARCHIVES: Setup = Setup::of(&[SHORT; 3]);

/// What a program has made of its outbox.
#[derive(Debug)]
struct Recovery {
    /// For each transaction its order number, or `None` if it has expired.
    places: Vec<Option<u64>>,
    /// How often the program has sent what was left.
    rounds: usize,
}

/// Sends an outbox as the manual says: after a failure, it goes on with all that has neither a place nor expired.
fn recover(connector: &Connector, outbox: &[(TxId, RetryToken)], data: &[u8]) -> Recovery {
    let options = Options { timeout: Span::secs(20), ..Options::default() };
    let mut client = connector.clone().in_order().connect(options).unwrap();
    let mut recovery = Recovery { places: vec![None; outbox.len()], rounds: 0 };
    let mut left: Vec<usize> = (0..outbox.len()).collect();
    while !left.is_empty() {
        for index in &left {
            let (tx, token) = outbox[*index];
            let ask = Ask { tx, participants: &[PARTICIPANT], depth: 0, user: *index as u64 };
            if client.try_send_with(token, &ask, data).is_err() {
                break;
            }
        }
        if client.in_flight() == 0 {
            // The servers have asked for a pause.
            client.poll(Span::millis(1)).unwrap();
            continue;
        }
        recovery.rounds += 1;
        for sent in client.drain(Span::secs(20)) {
            let index = usize::try_from(sent.user).unwrap();
            match sent.result {
                Ok(place) => recovery.places[index] = Some(place.order.get()),
                Err(SendError::Order(OrderError::WindowExceeded)) => {}
                Err(_) => continue,
            }
            left.retain(|other| *other != index);
        }
        client.resume();
    }
    recovery
}

/// The outbox has transactions whose places are forgotten, three whose places the servers still know, some that were
/// never ordered, and a new one. `disturb` is called before the program starts.
fn recover_from_outage(cluster: &mut Testbed, data: &'static [u8], disturb: fn(&mut Testbed)) -> Result<(), Broken> {
    let token = cluster.token();
    let order = |cluster: &mut Testbed| {
        let tx = cluster.new_tx();
        (tx, cluster.attempt(tx, data, None).result.unwrap())
    };
    let forgotten: Vec<_> = (0..20).map(|_| order(cluster).0).collect();
    cluster.send(150);
    let without_records: Vec<_> = (0..8).map(|_| order(cluster).0).collect();
    cluster.send(16);
    let known: Vec<_> = (0..3).map(|_| order(cluster)).collect();
    let ledger = cluster.roles(0).ledger();
    assert!(without_records.iter().all(|tx| ledger.has_id(*tx) && ledger.by_tx(*tx).is_none()));
    let last = ledger.last_order().get();

    let mut ids = [forgotten, without_records].concat();
    let mut expected = vec![None; ids.len()];
    ids.extend(known.iter().map(|(tx, _)| *tx));
    expected.extend(known.iter().map(|(_, place)| Some(*place)));
    ids.extend((0..30).map(|_| cluster.new_tx()));
    expected.resize(ids.len(), None);
    let mut outbox: Vec<_> = ids.into_iter().map(|tx| (tx, token)).collect();
    outbox.push((cluster.new_tx(), cluster.token()));
    expected.push(Some(last + 1));

    disturb(cluster);
    let Recovery { places, rounds } = cluster.call(move |connector| recover(connector, &outbox, data));
    assert_eq!(places, expected);
    assert_eq!(cluster.send(1), last + 2, "no lookup has got a number");
    // The first round has only as many as the credit allows, and the last those that have not expired.
    hold!(rounds <= 4, "R-RESUME", "the program needs {rounds} rounds");
    Ok(())
}

#[test]
fn expired_retries_in_a_senders_order_fail_together() {
    for setup in [WITHOUT_ARCHIVES, SHORT_ARCHIVES] {
        passes(setup, |cluster| recover_from_outage(cluster, DATA, |_| {}));
    }
}

fn drop_long_datagrams(cluster: &mut Testbed) {
    cluster.lose(|datagram| matches!(datagram.to, Endpoint::ForClients(_)) && datagram.bytes.len() > PAYLOAD_MIN);
}

#[test]
fn s363_expired_retries_fail_together_on_a_path_that_drops_long_datagrams() {
    for setup in [WITHOUT_ARCHIVES, SHORT_ARCHIVES] {
        // Without data, the oldest request gets through alone, and so teaches the client nothing about the path.
        passes(setup, |cluster| recover_from_outage(cluster, &[], drop_long_datagrams));
    }
}

/// Data that does not fit into the smallest datagram.
const IN_PIECES: &[u8] = &[7; PAYLOAD_MIN];

#[test]
fn expired_retries_fail_together_if_their_data_goes_in_pieces() {
    for setup in [WITHOUT_ARCHIVES, SHORT_ARCHIVES] {
        let cluster = &mut Testbed::formed(setup, 0, Mutation::NONE);
        recover_from_outage(cluster, IN_PIECES, drop_long_datagrams).unwrap();
    }
}

#[test]
fn lookups_do_not_shrink_the_datagrams_on_a_sound_path() {
    passes(WITHOUT_ARCHIVES, |cluster| {
        let token = cluster.token();
        cluster.send(150);
        // So many lookups go in several bursts, each of which could pass for a loss.
        let mut outbox: Vec<_> = (0..300).map(|_| (cluster.new_tx(), token)).collect();
        outbox.push((cluster.new_tx(), cluster.token()));
        cluster.call(move |connector| recover(connector, &outbox, IN_PIECES));

        let after_last_refusal = cluster.arrived.iter().rev().take_while(|datagram| refused_in(datagram).is_empty());
        let requests = after_last_refusal.filter(|datagram| matches!(datagram.to, Endpoint::ForClients(_)));
        let longest = requests.map(|datagram| datagram.bytes.len()).max().unwrap();
        hold!(longest > PAYLOAD_MIN, "R-RESUME", "the last request goes in pieces of {longest} bytes");
        Ok(())
    });
}

fn refused_in(datagram: &Transit) -> BTreeSet<RequestNo> {
    let request_of = |message| if let ToClient::Refused(refused) = message { Some(refused.request) } else { None };
    datagram.for_user().filter_map(request_of).collect()
}

#[test]
fn lookups_of_expired_retries_are_repeated_if_their_answers_are_lost() {
    passes(SHORT_ARCHIVES, |cluster| {
        recover_from_outage(cluster, DATA, |cluster| {
            // Every third datagram with refusals is lost, but no request's twice.
            let count = Cell::new(0_u32);
            let lost_before = RefCell::new(BTreeSet::new());
            cluster.lose(move |datagram| {
                let refused = refused_in(datagram);
                if refused.is_empty() || !refused.is_disjoint(&lost_before.borrow()) {
                    return false;
                }
                count.update(|count| count + 1);
                let is_lost = count.get().is_multiple_of(3);
                if is_lost {
                    lost_before.borrow_mut().extend(refused);
                }
                is_lost
            });
        })
    });
}
