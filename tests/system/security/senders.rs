//! A writer learns nothing about other senders: not their ids, their payloads or their results (R-SENDER).
use ordain::{Ask, Connector, NodeId, Options, OrderError, OutcomeError, RetryId, SendError, Span};

use crate::support::data::{connect, send, servers};
use crate::support::replica::{ONE, TWO, pass_retention};
use crate::support::{Cluster, STEADY, tx_id};

const LONG: Span = Span::secs(60);

/// Ann and Bob may only write. The clerk may also read participant 1, and the former voter may do nothing.
fn polling_station() -> Cluster {
    let lists = ["write.allowed=ann=1+2, bob=1+2, clerk=1+2, others=99", "read.allowed=clerk=1", "act.allowed=clerk=1"];
    let sizes = [STEADY, "ledger.retain_entries=1000", "ledger.retain_parts=2000"];
    Cluster::start_with(3, &[&sizes[..], &lists].concat())
}

#[test]
fn a_history_is_shown_only_for_the_participants_that_the_sender_may_read() {
    let cluster = polling_station();
    send(&mut connect(&cluster, "ann"), 1, 2, 9).unwrap();
    for (first, name, depths) in [(10, "bob", [0, 0]), (20, "clerk", [1, 0]), (30, "local", [1, 1])] {
        let mut client = connect(&cluster, name);
        // Requests that are sent together are answered together, which is another path in the server.
        for count in [1, 5] {
            for number in first + count..first + 2 * count {
                client.try_send(&Ask { tx: tx_id(number), participants: &[ONE, TWO], depth: 1, user: 0 }, b"").unwrap();
            }
            let places: Vec<_> = client.drain(LONG).into_iter().map(|sent| sent.result.unwrap()).collect();
            assert_eq!(places.len() as u64, count);
            for place in places {
                assert!(place.parts().map(|part| part.history.len()).eq(depths), "{name}: {place:?}");
            }
        }
    }
}

#[test]
fn a_right_and_a_wrong_guess_end_alike_in_memory_and_in_the_archive() {
    let cluster = polling_station();
    let mut ann = connect(&cluster, "ann");
    let id = ann.new_id().unwrap();
    let place = ann.send(id, &[ONE], b"yes").unwrap();
    let stored = id.to_string();
    let retry = |name, data: &[u8]| connect(&cluster, name).send(stored.parse::<RetryId>().unwrap(), &[ONE], data);
    let differs = |result| matches!(result, Err(SendError::Order(OrderError::TxDiffers)));
    let check = || {
        assert!(differs(retry("bob", b"yes")) && differs(retry("bob", b"no")) && differs(retry("clerk", b"no")));
        let in_order = Connector::from(servers(&cluster, "bob")).in_order();
        assert!(differs(in_order.connect(Options { timeout: LONG, ..Options::default() }).unwrap().send(
            id,
            &[ONE],
            b"yes"
        )));
        let [right, wrong] = [&b"yes"[..], b"no"].map(|guess| retry("former", guess).unwrap_err().to_string());
        assert_eq!(right, wrong);
        for name in ["ann", "clerk", "local"] {
            assert_eq!(retry(name, b"yes").unwrap().order, place.order, "{name}");
        }
    };
    check();
    pass_retention(&cluster);
    check();
}

#[test]
fn an_outcome_whose_ticket_names_no_sender_is_only_for_readers() {
    let cluster = polling_station();
    let ticket = connect(&cluster, "ann").send(tx_id(1), &[ONE], b"").unwrap().ticket();
    let open = |name, id: Option<NodeId>| Connector::from(servers(&cluster, name)).outcomes(id).unwrap();
    let responder = open("clerk", Some(ONE)).into_async().unwrap();
    responder.give(&ticket, 0, b"balance 4711").unwrap();
    assert_eq!(open("clerk", None).wait(&ticket, ONE, 0, LONG).unwrap(), b"balance 4711");
    assert!(matches!(open("bob", None).wait(&ticket, ONE, 0, LONG), Err(OutcomeError::Forbidden)));
}
