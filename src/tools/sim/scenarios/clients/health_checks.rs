//! Scenarios in which a client must keep its requests from a server that cannot order them (R-HEALTH-CHECK).
use std::collections::VecDeque;

use ordain_client::{Choice, Options, Registry};
use ordain_os::poll::pause;
use ordain_types::Span;
use ordain_wire::client::{ToClient, ToServer, parse_to_server};

use crate::check::{Broken, hold};
use crate::cluster::{MS, Transit};
use crate::scenarios::archives::passes;
use crate::scenarios::testbed::users::{DATA, PARTICIPANT, Task};
use crate::scenarios::testbed::{OFF, SECOND, Setup, Testbed, id};
use crate::script::{A, B};
use crate::world::datagrams::Endpoint;

const RULE: &str = "R-HEALTH-CHECK";
const THREE: Setup = Setup::of(&[OFF; 3]);

/// Has a client send 50 transactions per second for so many seconds.
fn begin_steady_sender(cluster: &mut Testbed, choice: Choice, seconds: usize) -> Task<()> {
    let ids: Vec<_> = (0..50 * seconds).map(|_| cluster.new_tx()).collect();
    cluster.spawn(move |connector| {
        let mut client = connector.connect(Options { choice, ..Options::default() }).unwrap();
        for tx in ids {
            client.send(tx, &[PARTICIPANT], DATA).unwrap();
            pause(Span::millis(20)).unwrap();
        }
    })
}

/// What the clients have sent to A during a part of a script.
#[derive(Debug, Default)]
struct SentToA {
    requests: usize,
    opens: usize,
}

fn watch_a(cluster: &mut Testbed, span_ns: u64) -> SentToA {
    cluster.arrived.clear();
    cluster.run(span_ns);
    sent_to_a(&cluster.arrived)
}

fn sent_to_a(datagrams: &[Transit]) -> SentToA {
    let mut sent = SentToA::default();
    for datagram in datagrams.iter().filter(|datagram| datagram.to == Endpoint::ForClients(A)) {
        for (_, message) in parse_to_server(datagram.body(), Default::default()).into_iter().flatten() {
            match message {
                ToServer::Request(_) | ToServer::Send(_) => sent.requests += 1,
                ToServer::Open(_) => sent.opens += 1,
                _ => {}
            }
        }
    }
    sent
}

fn is_between_a_and_peer(datagram: &Transit) -> bool {
    matches!(datagram.to, Endpoint::ForPeers(..)) && datagram.is_of_server(A)
}

/// A fails under a steady sender, and is repaired six seconds later.
fn outage_of_a(
    cluster: &mut Testbed,
    choice: Choice,
    fail: fn(&mut Testbed),
    repair: fn(&mut Testbed),
) -> Result<(), Broken> {
    let sender = begin_steady_sender(cluster, choice, 12);
    assert!(watch_a(cluster, 500 * MS).requests > 0);
    fail(cluster);
    cluster.run(2 * SECOND);
    let during = watch_a(cluster, 4 * SECOND);
    repair(cluster);
    cluster.run(3 * SECOND);
    let after = watch_a(cluster, SECOND);
    assert!(!sender.is_done());
    cluster.join(&sender);
    hold!(during.requests == 0, RULE, "requests go to A while it is out: {during:?}");
    hold!(after.requests > 0, RULE, "A stays unused after its return: {after:?}");
    hold!((3..=5).contains(&during.opens), RULE, "A is not checked once per second: {during:?}");
    Ok(())
}

fn crash_of_a(cluster: &mut Testbed, choice: Choice) -> Result<(), Broken> {
    outage_of_a(cluster, choice, |cluster| cluster.kill(A), |cluster| cluster.rejoin(A))
}

#[test]
fn a_dead_server_gets_no_request_and_is_used_again_when_it_is_back() {
    passes(THREE, |cluster| crash_of_a(cluster, Choice::Spread));
}

#[test]
fn a_dead_server_gets_no_request_although_the_program_prefers_it() {
    passes(THREE, |cluster| crash_of_a(cluster, Choice::Server(id(A))));
}

/// A hears its peers, so it knows the latest order number. They do not hear A.
#[test]
fn a_server_that_follows_the_order_but_cannot_add_to_it_gets_no_request() {
    passes(THREE, |cluster| {
        let mute_a = |cluster: &mut Testbed| {
            cluster.lose(|datagram| is_between_a_and_peer(datagram) && datagram.from.server() == Some(A));
        };
        outage_of_a(cluster, Choice::Spread, mute_a, Testbed::heal)
    });
}

/// A's checks get through, as on a path that loses only long datagrams.
#[test]
fn a_server_that_passes_checks_but_loses_requests_is_kept_out_ever_longer() {
    passes(THREE, |cluster| {
        let sender = begin_steady_sender(cluster, Choice::Spread, 20);
        assert!(watch_a(cluster, 500 * MS).requests > 0);
        cluster.lose(|datagram| sent_to_a(std::slice::from_ref(datagram)).requests > 0);
        cluster.run(6 * SECOND);
        cluster.lost.clear();
        cluster.run(5 * SECOND);
        let lost = sent_to_a(&cluster.lost);
        cluster.heal();
        let after = watch_a(cluster, 8 * SECOND);
        cluster.join(&sender);
        // A is readmitted after about 1, 2, 4, 8 and 16 s.
        hold!(lost.requests <= 1, RULE, "requests go to A again and again: {lost:?}");
        hold!(after.requests > 0, RULE, "A stays unused after its return: {after:?}");
        Ok(())
    });
}

/// A reply to a check arrives just after the next check but one has left, so only its nonce shows its age.
#[test]
fn a_server_whose_replies_come_late_gets_no_request() {
    const DELAY_NS: u64 = 2_100 * MS;

    passes(THREE, |cluster| {
        let sender = begin_steady_sender(cluster, Choice::Server(id(A)), 15);
        assert!(watch_a(cluster, 500 * MS).requests > 0);
        cluster.lose(|datagram| matches!(datagram.to, Endpoint::User(..)) && datagram.is_of_server(A));
        let mut held: VecDeque<(u64, Transit)> = VecDeque::new();
        let mut requests_during = |cluster: &mut Testbed, milliseconds: u64| {
            let mut requests = 0;
            for _ in 0..milliseconds {
                requests += watch_a(cluster, MS).requests;
                let now = cluster.now;
                held.extend(cluster.lost.drain(..).map(|datagram| (now + DELAY_NS, datagram)));
                let due = held.iter().take_while(|(at, _)| *at <= now).count();
                for (_, datagram) in held.drain(..due) {
                    cluster.deliver_late(&datagram);
                }
            }
            requests
        };
        requests_during(cluster, 4_500);
        let during = requests_during(cluster, 6_000);
        cluster.heal();
        let after = watch_a(cluster, 3 * SECOND);
        cluster.join(&sender);
        hold!(during == 0, RULE, "{during} requests go to A while it is late");
        hold!(after.requests > 0, RULE, "A stays unused after its return: {after:?}");
        Ok(())
    });
}

/// A server holds a query back during an epoch change. Here, the first replies are lost instead.
#[test]
fn a_late_first_answer_does_not_make_a_reader_wait_long_for_dead_servers() {
    passes(Setup::of(&[OFF; 5]), |cluster| {
        cluster.lose(|datagram| datagram.tells(|message| matches!(message, ToClient::Backlogs(_))));
        let operator = cluster.spawn(|connector| {
            let mut registry = Registry::from(connector.reader(Span::secs(60)).unwrap());
            registry.list().unwrap();
            registry.list().unwrap();
            pause(Span::secs(1)).unwrap();
            registry.list().unwrap();
        });
        cluster.run(200 * MS);
        cluster.heal();
        cluster.run(300 * MS);
        cluster.kill(A);
        cluster.kill(B);
        cluster.run(2 * SECOND);
        let is_in_time = operator.is_done();
        cluster.join(&operator);
        hold!(is_in_time, "stuck", "the reader still waits for a dead server");
        Ok(())
    });
}
