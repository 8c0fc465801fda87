//! Subscriptions that begin at their cursors (R-FROM-CURSOR), or have none, or share one (R-SOLE).
use std::cell::Cell;

use ordain_client::{Bookmark, Connector, Registry, Subscription, SubscriptionError};
use ordain_os::clock;
use ordain_protocol::mutations::Mutation;
use ordain_types::Span;
use ordain_wire::data::cursor::CursorId;

use crate::cluster::MS;
use crate::scenarios::testbed::users::{PARTICIPANT, subscribe};
use crate::scenarios::testbed::{AMPLE, Setup, Testbed, id};
use crate::script::{A, B};
use crate::world::datagrams::Endpoint;

const PATIENCE: Span = Span::secs(20);

fn three_servers(seed: u64) -> Testbed {
    Testbed::formed(Setup::of(&[AMPLE; 3]), seed, Mutation::NONE)
}

fn registered(seed: u64) -> Testbed {
    let mut cluster = three_servers(seed);
    cluster.call(|connector| Registry::from(connector.reader(PATIENCE).unwrap()).add(PARTICIPANT, None).unwrap());
    cluster
}

/// Takes so many transactions, acknowledges them, and closes. Returns their numbers.
fn apply(mut feed: Subscription, count: usize) -> Result<Vec<u64>, SubscriptionError> {
    let mut applied = Vec::new();
    while applied.len() < count {
        let batch = feed.next_batch(count - applied.len(), PATIENCE)?;
        assert!(!batch.is_empty(), "nothing came after {applied:?}");
        applied.extend(batch.iter().map(|tx| tx.seq.get()));
        feed.acknowledge(batch.bookmark())?;
    }
    feed.close(PATIENCE).map(|()| applied)
}

/// Runs a participant's main loop for so long.
fn follow(mut feed: Subscription, long: Span, acknowledges: bool) -> Result<(), SubscriptionError> {
    let until = clock::monotonic().plus(long);
    while clock::monotonic() < until {
        let batch = feed.next_batch(100, Span::millis(100))?;
        if acknowledges {
            feed.acknowledge(batch.bookmark())?;
        }
    }
    Ok(())
}

const fn is_user(end: &Endpoint) -> bool {
    matches!(end, Endpoint::User(..))
}

fn from_cursor(connector: &Connector) -> Subscription {
    connector.subscribe_from_cursor(PARTICIPANT).unwrap()
}

#[test]
fn s366_each_run_of_a_program_goes_on_where_the_last_has_acknowledged_whatever_is_lost() {
    for seed in 1..=6 {
        let mut cluster = registered(seed);
        // More than the ledger retains, so that the start of the sequence is no longer in memory.
        cluster.send(60);
        let dice = Cell::new(seed);
        cluster.lose(move |_| {
            let mut rng = fastrand::Rng::with_seed(dice.get());
            dice.set(rng.u64(..));
            rng.u8(..10) == 0
        });
        let runs = (0..12).flat_map(|run| {
            cluster.call(move |connector| {
                let mut feed = from_cursor(connector);
                if run % 2 == 1 {
                    // This run stores its bookmark before a server has said where the cursor is, and starts again.
                    let stored = feed.bookmark().to_string();
                    feed = connector.subscribe(Some(PARTICIPANT), stored.parse().unwrap()).unwrap();
                }
                apply(feed, 5).unwrap()
            })
        });
        assert!(runs.eq(1..=60), "seed {seed}");
    }
}

#[test]
fn s367_a_server_that_has_missed_an_acknowledgement_does_not_say_where_to_begin() {
    let mut cluster = registered(1);
    cluster.send(6);
    // The server still has the transactions, and its clients reach it, but it learns nothing from its peers.
    cluster.lose(|datagram| datagram.is_of_server(B) && ![datagram.from, datagram.to].iter().any(is_user));
    assert_eq!(cluster.call(|connector| apply(subscribe(connector, A, Bookmark::START), 3)).unwrap(), [1, 2, 3]);
    let second_run = cluster.call(|connector| {
        let mut feed = from_cursor(connector);
        feed.begin_at(id(B));
        apply(feed, 3)
    });
    assert_eq!(second_run.unwrap(), [4, 5, 6]);
}

#[test]
fn s368_a_missing_cursor_is_an_error_for_whoever_relies_on_it() {
    let mut cluster = three_servers(1);
    cluster.send(2);
    let unregistered = cluster.call(|connector| apply(from_cursor(connector), 2));
    assert!(matches!(unregistered, Err(SubscriptionError::NoCursor(_))), "{unregistered:?}");
    let misspelt = cluster.call(|connector| {
        connector.subscribe_from_cursor(CursorId::new(Some(PARTICIPANT), "b").unwrap())?.next_batch(1, PATIENCE)
    });
    assert!(matches!(misspelt, Err(SubscriptionError::NoCursor(_))), "{misspelt:?}");
    let whole_order = cluster.call(|connector| apply(connector.subscribe(None, Bookmark::START)?, 1));
    assert!(matches!(whole_order, Err(SubscriptionError::CursorNameNeeded(_))), "{whole_order:?}");
    let first = cluster.call(|connector| from_cursor(connector).next_batch(1, PATIENCE).unwrap());
    assert_eq!(first.position().seq.get(), 1, "a reader that does not acknowledge needs no cursor");
}

#[test]
fn s369_two_subscribers_that_keep_in_step_at_different_servers_are_told_that_they_share_a_cursor() {
    let mut cluster = registered(1);
    cluster.send(1);
    let mut start = |server, acknowledges| {
        cluster
            .spawn(move |connector| follow(subscribe(connector, server, Bookmark::START), Span::secs(4), acknowledges))
    };
    let tasks = [start(A, true), start(B, true), start(A, false)];
    let [one, other, onlooker] = tasks.map(|task| cluster.join(&task));
    let is_told = |result| matches!(result, &Err(SubscriptionError::SharedCursor(_)));
    assert!((is_told(&one) || is_told(&other)) && onlooker.is_ok(), "{one:?}, {other:?}, {onlooker:?}");
}

#[test]
fn s370_a_subscriber_is_told_of_a_rival_that_has_come_and_gone_but_not_of_its_predecessors() {
    let mut cluster = registered(1);
    for _ in 0..4 {
        cluster.send(2);
        // Each begins before the cursor on purpose, and finds the claims of the one before.
        cluster.call(|connector| follow(subscribe(connector, A, Bookmark::START), Span::secs(2), true)).unwrap();
    }
    cluster.send(2);
    let owner = cluster.spawn(|connector| {
        let mut feed = from_cursor(connector);
        let batch = feed.next_batch(1, PATIENCE)?;
        feed.acknowledge(batch.bookmark())?;
        follow(feed, PATIENCE, false)
    });
    cluster.run(300 * MS);
    assert_eq!(cluster.call(|connector| apply(from_cursor(connector), 1)).unwrap(), [10]);
    assert!(matches!(cluster.join(&owner), Err(SubscriptionError::SharedCursor(_))));
}

#[test]
fn s371_a_late_registration_skips_nothing_that_was_not_acknowledged() {
    let mut cluster = three_servers(1);
    cluster.send(60);
    let added = cluster.call(|connector| Registry::from(connector.reader(PATIENCE).unwrap()).add(PARTICIPANT, None));
    assert!(added.unwrap().acked.get() > 10, "the cursor keeps only the latest transactions");
    assert!(cluster.call(|connector| apply(from_cursor(connector), 59)).unwrap().into_iter().eq(1..=59));
    assert_eq!(cluster.call(|connector| apply(from_cursor(connector), 1)).unwrap(), [60]);
}
