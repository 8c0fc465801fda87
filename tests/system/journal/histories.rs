//! What clients are told when the cluster is restored, or rolled back behind its back.
use std::process::Command;

use ordain::{Bookmark, Client, Connector, NodeId, RetryToken, SendError, Span, Subscription, SubscriptionError};

use crate::support::data::{connect, registry_at, send, servers};
use crate::support::outage::JOURNAL;
use crate::support::{Cluster, ordain, printed, tx_id, wait_for, wait_until};

const ME: NodeId = NodeId::new(1);
const LONG: Span = Span::secs(60);
const SAVE: &str = "mkdir saved; cp -a state-? saved";
const PUT_BACK: &str = "rm -r state-?; cp -a saved/* .";

/// The exit status of a command, and all that it prints.
fn run(cluster: &Cluster, words: &str) -> (Option<i32>, String) {
    let run = cluster.run(words);
    (run.status, run.said())
}

/// Stops all servers, runs a script in their directory with the program as `$0`, and starts them.
fn while_stopped(cluster: &mut Cluster, script: &str) {
    wait_until("all to be members", || run(cluster, "status --check").0 == Some(0));
    assert_eq!(run(cluster, "stop --all").0, Some(0));
    cluster.assert_all_end();
    let mut shell = Command::new("sh");
    printed(shell.args(["-ec", script]).arg(ordain().get_program()).current_dir(cluster.dir()));
    cluster.spawn_all();
}

fn subscribe(cluster: &Cluster, after: Bookmark) -> Subscription {
    Connector::from(servers(cluster, "app")).subscribe(Some(ME), after.to_string().parse().unwrap()).unwrap()
}

#[track_caller]
fn expect(feed: &mut Subscription, number: u64) -> Bookmark {
    let batch = feed.next_batch(1, LONG).unwrap();
    let read: Vec<_> = batch.iter().map(|it| (it.tx, it.bookmark())).collect();
    assert_eq!(read, [(tx_id(number), batch.bookmark())]);
    batch.bookmark()
}

fn retry(client: &mut Client, token: RetryToken, number: u64) -> Result<u64, SendError> {
    Ok(client.send_with(token.to_string().parse().unwrap(), tx_id(number), &[ME], b"")?.order.get())
}

fn retry_by_command(cluster: &Cluster, token: RetryToken, number: u64) -> (Option<i32>, String) {
    cluster.wait_ready();
    run(cluster, &format!("order --participants 1 --timeout 60s --retry-token {token} --tx {}", tx_id(number)))
}

/// Transaction 1 is in the saved state directories. Transactions 2 and 3 came later, and `feed` has taken them.
struct Past {
    client: Client,
    feed: Subscription,
    /// From before each transaction, and after it.
    tokens: [RetryToken; 3],
    bookmarks: [Bookmark; 3],
}

fn past() -> (Cluster, Past) {
    let mut cluster = Cluster::start_with(3, &[JOURNAL]);
    assert_eq!(run(&cluster, "participant add 1 --timeout 60s").0, Some(0));
    let mut client = connect(&cluster, "app");
    let mut feed = subscribe(&cluster, Bookmark::START);
    let all = [1, 2, 3].map(|number| {
        if number == 2 {
            while_stopped(&mut cluster, SAVE);
        }
        let token = client.retry_token().unwrap();
        assert_eq!(retry(&mut client, token, number).unwrap(), number);
        (token, expect(&mut feed, number))
    });
    (cluster, Past { client, feed, tokens: all.map(|it| it.0), bookmarks: all.map(|it| it.1) })
}

fn acked(cluster: &Cluster) -> u64 {
    registry_at(cluster, None).list().unwrap()[0].acked.get()
}

#[test]
fn a_rollback_is_noticed_before_and_after_it_is_overtaken() {
    let (mut cluster, Past { mut client, mut feed, tokens, bookmarks }) = past();
    while_stopped(&mut cluster, PUT_BACK);
    let assert_told = |feed: &mut Subscription| {
        let error = feed.next_batch(1, LONG).unwrap_err();
        assert!(matches!(error, SubscriptionError::RolledBack { seen, .. } if seen.get() == 3), "{error}");
    };
    assert_told(&mut subscribe(&cluster, bookmarks[2]));
    let line = wait_for("the alarm", || {
        let (code, line) = run(&cluster, "status --check");
        (code == Some(1) && line.contains("was rolled back")).then_some(line)
    });
    assert!(line.contains("order number 3"), "{line}");

    let mut unaware = connect(&cluster, "other");
    for number in 11..=15 {
        drop(send(&mut unaware, number, 1, 9).unwrap());
    }
    feed.acknowledge(bookmarks[2]).unwrap();
    assert_told(&mut feed);
    assert!(matches!(feed.close(LONG), Err(SubscriptionError::RolledBack { .. })));
    let mut restarted = subscribe(&cluster, bookmarks[2]);
    restarted.acknowledge(bookmarks[2]).unwrap();
    assert_told(&mut restarted);
    expect(&mut subscribe(&cluster, bookmarks[0]), 11);

    assert!(matches!(retry(&mut unaware, tokens[2], 3), Err(SendError::RolledBack { .. })));
    let (code, said) = retry_by_command(&cluster, tokens[2], 3);
    assert!(code == Some(1) && said.contains("was rolled back"), "{said}");
    for number in [4, 5] {
        assert!(matches!(send(&mut client, number, 1, 0), Err(SendError::RolledBack { seen, .. }) if seen.get() == 3));
    }
    assert!(client.accept_instance(client.instance()));
    assert_eq!(send(&mut client, 4, 1, 0).unwrap().order.get(), 7);
    assert_eq!(send(&mut unaware, 16, 1, 0).unwrap().order.get(), 8);
    assert_eq!(acked(&cluster), 0);
}

#[ignore = "long"]
#[test]
fn a_restore_lets_on_what_is_within_its_cut_and_names_the_cut_to_the_rest() {
    let (mut cluster, Past { mut client, mut feed, tokens, bookmarks }) = past();
    // It has received what will be lost, but has not handed it out.
    let mut slow = subscribe(&cluster, Bookmark::START);
    expect(&mut slow, 1);
    let parent = client.instance();
    while_stopped(&mut cluster, &format!("{PUT_BACK}; \"$0\" restore state-? --config ordain.toml --yes {parent}"));
    let mut new = connect(&cluster, "other");
    for number in 11..=15 {
        drop(send(&mut new, number, 1, 9).unwrap());
    }

    let bare = bookmarks.map(|it| Bookmark::from(it.position()));
    feed.acknowledge(bookmarks[2]).unwrap();
    for feed in [&mut feed, &mut subscribe(&cluster, bookmarks[1]), &mut subscribe(&cluster, bare[1])] {
        let Err(SubscriptionError::BeyondCut { cut, .. }) = feed.next_batch(1, LONG) else { panic!("not told") };
        assert_eq!((cut.parent, cut.order.get(), cut.is_lossless), (parent, 1, false));
    }
    slow.acknowledge(bookmarks[0]).unwrap();
    assert!(slow.wait_acked(LONG).unwrap());
    for feed in [&mut slow, &mut subscribe(&cluster, bookmarks[0]), &mut subscribe(&cluster, bare[0])] {
        assert_eq!(expect(feed, 11).position().instance, new.instance());
    }
    assert_eq!(acked(&cluster), 1);

    for client in [&mut client, &mut new] {
        assert_eq!(retry(client, tokens[0], 1).unwrap(), 1);
        assert!(matches!(retry(client, tokens[1], 2), Err(SendError::BeyondCut { cut, .. }) if cut.order.get() == 1));
    }
    assert!(matches!(send(&mut client, 4, 1, 0), Err(SendError::BeyondCut { .. })));
    assert!(client.accept_instance(new.instance()));
    assert_eq!(send(&mut client, 2, 1, 0).unwrap().order.get(), 7);
    assert_eq!(retry_by_command(&cluster, tokens[0], 1).0, Some(0));
    let (code, said) = retry_by_command(&cluster, tokens[1], 2);
    assert!(code == Some(1) && said.contains(&format!("order number 1 of instance {parent}")), "{said}");

    // The parent comes back. That this waits for a healthy cluster also shows that no alarm was raised.
    let options = ordain::Options { timeout: Span::secs(2), ..Default::default() };
    let mut late = wait_for("a session", || Client::connect(servers(&cluster, "late"), options).ok());
    while_stopped(&mut cluster, PUT_BACK);
    assert_eq!(send(&mut connect(&cluster, "unaware"), 20, 1, 0).unwrap().instance, parent);
    assert!(send(&mut late, 21, 1, 0).is_err() && late.instance() == new.instance());
    // R-SUPERSEDED: the subscription takes nothing from the parent, and waits for the successor to come back.
    slow.set_silence_limit(Some(Span::secs(1)));
    let error = wait_for("the parent to be named", || match slow.next_batch(9, LONG) {
        Ok(_) | Err(SubscriptionError::Silent { superseded: None, .. }) => None,
        Err(error) => Some(error),
    });
    assert_eq!(slow.position().instance, new.instance());
    assert!(matches!(error, SubscriptionError::Silent { superseded, .. } if superseded == Some(parent)), "{error}");
    assert!(error.to_string().contains(&format!("instance {parent}, which a restore has replaced")), "{error}");
    assert!(matches!(feed.next_batch(1, LONG), Err(SubscriptionError::BeyondCut { .. })));
}

#[ignore = "long"]
#[test]
fn every_client_goes_on_after_two_restores_without_a_loss() {
    let (mut cluster, Past { mut client, mut feed, tokens, bookmarks }) = past();
    let mut registry = registry_at(&cluster, None);
    registry.list().unwrap();
    for number in [4, 5] {
        let parent = client.instance();
        while_stopped(&mut cluster, &format!("\"$0\" restore state-? --config ordain.toml --lossless --yes {parent}"));
        assert_eq!(retry(&mut client, tokens[0], number).unwrap(), number);
        assert_ne!(client.instance(), parent);
        expect(&mut feed, number);
    }
    assert_eq!(retry(&mut client, tokens[2], 3).unwrap(), 3);
    assert_eq!(send(&mut client, 6, 1, 9).unwrap().order.get(), 6);
    expect(&mut subscribe(&cluster, bookmarks[2]), 4);
    feed.acknowledge(bookmarks[2]).unwrap();
    assert!(feed.wait_acked(LONG).unwrap());
    assert_eq!(registry.list().unwrap()[0].acked.get(), 3);
}
