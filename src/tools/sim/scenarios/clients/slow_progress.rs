//! Clients whose own waiting must not be the reason for their next wait (S360, S361, S365).
use std::cell::Cell;
use std::collections::BTreeSet;

use ordain_client::{Ask, Options, Reader, Registry};
use ordain_os::{clock, poll};
use ordain_protocol::mutations::Mutation;
use ordain_types::{SERVERS_MAX, Span};
use ordain_wire::client::ToClient;
use ordain_wire::data::backlog::Backlog;

use crate::check::{Broken, hold};
use crate::cluster::MS;
use crate::scenarios::archives::passes;
use crate::scenarios::testbed::users::{DATA, PARTICIPANT};
use crate::scenarios::testbed::{AMPLE, SECOND, Setup, Testbed, id};
use crate::script::A;
use crate::world::datagrams::Endpoint;

/// Repeats old transactions one by one, while another sender moves the order on. That takes about a third of a second,
/// and no answer has a new number.
fn repeat_an_outbox(cluster: &mut Testbed) -> Result<(), Broken> {
    let token = cluster.token();
    let outbox = [(); 30].map(|()| cluster.new_tx());
    for tx in outbox {
        cluster.attempt(tx, DATA, Some(token)).result.unwrap();
    }
    let newest = cluster.new_tx();
    for machine in &mut cluster.machines {
        machine.distance_ns = 4 * MS;
    }

    let other = cluster.begin_send(30);
    let retries = cluster.call(move |connector| {
        let wait = Span::millis(100);
        let options = Options { timeout: Span::secs(60), notice: (wait, wait), ..Options::default() };
        let mut client = connector.connect(options).unwrap();
        client.send(newest, &[PARTICIPANT], DATA).unwrap();
        for (tx, order) in outbox.into_iter().zip(1..) {
            assert_eq!(client.send_with(token, tx, &[PARTICIPANT], DATA).unwrap().order.get(), order);
        }
        client.counters().machine.retries
    });
    cluster.join(&other);
    hold!(retries == 0, "stuck", "the repeats have taken {retries} retries");
    Ok(())
}

#[test]
fn s360_an_outbox_is_sent_again_without_a_timeout() {
    passes(Setup::of(&[AMPLE; 3]), repeat_an_outbox);
}

/// Half of the outbox has places, which have left the ledger. On a busy cluster, a refusal for each request would take
/// as much capacity as the requests themselves.
#[test]
fn an_old_outbox_is_refused_only_once() {
    passes(Setup::of(&[AMPLE; 3]), |cluster| {
        let token = cluster.token();
        let outbox = [(); 20].map(|()| cluster.new_tx());
        for tx in &outbox[..10] {
            cluster.attempt(*tx, DATA, Some(token)).result.unwrap();
        }
        cluster.send(100);
        cluster.arrived.clear();
        cluster.call(move |connector| {
            let mut client = connector.connect(Options::default()).unwrap();
            for (tx, order) in outbox.into_iter().zip((1..=10).chain(111..)) {
                assert_eq!(client.send_with(token, tx, &[PARTICIPANT], DATA).unwrap().order.get(), order);
            }
        });
        let is_refusal = |reply: &ToClient<'_>| matches!(reply, ToClient::Refused(_));
        let refusals = cluster.arrived.iter().filter(|datagram| datagram.tells(is_refusal)).count();
        hold!(refusals == 1, "R-LATE", "there were {refusals} refusals");
        Ok(())
    });
}

/// The client has learnt that its token is too old. That must not cost it a place that the ledger still has.
#[test]
fn an_old_token_finds_a_recent_place_while_the_archive_stalls() {
    passes(Setup::of(&[AMPLE]), |cluster| {
        let token = cluster.token();
        let [old, recent] = [(); 2].map(|()| cluster.new_tx());
        cluster.attempt(old, DATA, Some(token)).result.unwrap();
        cluster.send(100);
        cluster.attempt(recent, DATA, None).result.unwrap();
        let sender = cluster.spawn(move |connector| {
            let mut client = connector.connect(Options::default()).unwrap();
            client.send_with(token, old, &[PARTICIPANT], DATA).unwrap();
            poll::pause(Span::millis(500)).unwrap();
            client.send_with(token, recent, &[PARTICIPANT], DATA).map(|place| place.order.get())
        });
        cluster.run(250 * MS);
        cluster.machines[A].is_disk_stalled = true;
        let place = cluster.join(&sender);
        hold!(matches!(place, Ok(102)), "R-LATE", "the retry ends with {place:?}");
        Ok(())
    });
}

/// A server that is cut off refuses both the requests and their lookups. That must not keep the requests there.
#[test]
fn retries_with_an_old_token_leave_a_server_that_is_cut_off() {
    passes(Setup::of(&[AMPLE; 3]), |cluster| {
        let token = cluster.token();
        let old = cluster.new_tx();
        cluster.attempt(old, DATA, Some(token)).result.unwrap();
        cluster.send(100);
        let outbox = [(); 40].map(|()| cluster.new_tx());
        let sender = cluster.spawn(move |connector| {
            let mut client = connector.connect(Options { timeout: Span::secs(3), ..Options::default() }).unwrap();
            client.send_with(token, old, &[PARTICIPANT], DATA).unwrap();
            poll::pause(Span::secs(4)).unwrap();
            for tx in outbox {
                let ask = Ask { tx, participants: &[PARTICIPANT], depth: 0, user: 0 };
                while client.try_send_with(token, &ask, DATA).is_err() {
                    client.poll(Span::millis(1)).unwrap();
                }
            }
            client.drain(Span::secs(10)).iter().filter(|sent| sent.result.is_ok()).count()
        });
        cluster.run(250 * MS);
        cluster.lose(|datagram| matches!(datagram.to, Endpoint::ForPeers(A, _)));
        let ordered = cluster.join(&sender);
        hold!(ordered == outbox.len(), "stuck", "{ordered} retries were ordered");
        Ok(())
    });
}

/// The first attempt is lost, so the client holds all but the oldest request, and lets them go in several rounds. The
/// program has submitted them all by then, so no submission can begin a probe.
#[test]
fn s360_a_client_also_probes_for_the_repeats_that_it_holds() {
    passes(Setup::of(&[AMPLE; 3]), |cluster| {
        let token = cluster.token();
        let outbox = [(); 16].map(|()| cluster.new_tx());
        for tx in outbox {
            cluster.attempt(tx, DATA, Some(token)).result.unwrap();
        }
        let newest = cluster.new_tx();
        for machine in &mut cluster.machines {
            machine.distance_ns = 8 * MS;
        }
        let oldest = outbox[0].bytes();
        let is_first = Cell::new(true);
        cluster.lose(move |datagram| datagram.body().windows(oldest.len()).any(|it| it == oldest) && is_first.take());

        let other = cluster.begin_send(30);
        let retries = cluster.call(move |connector| {
            let wait = Span::millis(200);
            let options = Options { timeout: Span::secs(60), notice: (wait, wait), ..Options::default() };
            let mut client = connector.clone().in_order().connect(options).unwrap();
            client.send(newest, &[PARTICIPANT], DATA).unwrap();
            for tx in outbox {
                let ask = Ask { tx, participants: &[PARTICIPANT], depth: 0, user: 0 };
                client.try_send_with(token, &ask, DATA).unwrap();
            }
            let sent = client.drain(Span::secs(60));
            let orders = BTreeSet::from_iter(sent.into_iter().map(|sent| sent.result.unwrap().order.get()));
            assert!(orders.into_iter().eq(1..=16));
            client.counters().machine.retries
        });
        cluster.join(&other);
        assert_eq!(cluster.lost.len(), 1);
        // The loss costs each request one retry. It is also a silence, which costs some of them another.
        hold!(retries <= 16 + 9, "stuck", "the outbox has taken {retries} retries");
        Ok(())
    });
}

/// How many old transactions [`mix_old_and_new`] repeats.
const REPEATS: usize = 8;

/// A client that keeps its order is idle for a while. It then sends new transactions and repeats old ones, in turn and
/// all with one token. Checks every answer, and returns how many of the calls have had to wait for a timeout.
fn mix_old_and_new(seed: u64, idle: Span) -> usize {
    let mut cluster = Testbed::formed(Setup { retain_entries: 256, ..Setup::of(&[AMPLE; 3]) }, seed, Mutation::NONE);
    let token = cluster.token();
    let old = [(); REPEATS].map(|()| cluster.new_tx());
    for tx in old {
        cluster.attempt(tx, DATA, Some(token)).result.unwrap();
    }
    let first = cluster.new_tx();
    let new = [(); REPEATS].map(|()| cluster.new_tx());

    let (places, slow_calls) = cluster.call(move |connector| {
        let timeout = Span::millis(200);
        let options = Options { timeout: Span::secs(60), notice: (timeout, timeout), ..Options::default() };
        let mut client = connector.clone().in_order().connect(options).unwrap();
        let mut places = vec![(first, client.send(first, &[PARTICIPANT], DATA).unwrap().order)];
        poll::pause(idle).unwrap();
        let mut slow_calls = 0;
        for tx in new.into_iter().zip(old).flat_map(<[_; 2]>::from) {
            let began = clock::monotonic();
            places.push((tx, client.send_with(token, tx, &[PARTICIPANT], DATA).unwrap().order));
            slow_calls += usize::from(clock::monotonic().since(began) >= timeout);
        }
        (places, slow_calls)
    });

    let order: Vec<_> = cluster.order.iter().map(|ordered| ordered.tx).collect();
    assert_eq!(order, [&old[..], &[first], &new].concat(), "each transaction is ordered once, and in its turn");
    for (tx, told) in places {
        assert!(cluster.order.iter().any(|ordered| (ordered.tx, ordered.order) == (tx, told)), "{tx} is not at {told}");
    }
    slow_calls
}

/// After a silence the client doubts the answer to an old transaction (`takes_answer`). If it waited for a timeout
/// before it asked again, that wait would be the next silence.
#[test]
fn s365_no_repeat_waits_for_a_timeout_after_a_silence() {
    for seed in 0..3 {
        assert_eq!(mix_old_and_new(seed, Span::millis(1)), 0, "without a silence, no call waits");
        assert_eq!(mix_old_and_new(seed, Span::millis(150)), 0);
    }
}

/// The client misses the late reply, and is then away for as long as its longest round of the servers takes. If it had
/// to wait for a new barrier each time, it would never be answered while barriers take longer than its timeout.
#[test]
fn s361_a_client_that_comes_back_late_needs_no_new_barrier() {
    passes(Setup::of(&[AMPLE; 3]), |cluster| {
        cluster.add_cursor(None);
        for machine in &mut cluster.machines {
            machine.distance_ns = 30 * MS;
        }
        cluster.run(2 * SECOND);

        cluster.lose(|datagram| datagram.tells(|message| matches!(message, ToClient::Backlogs(_))));
        let list = cluster.spawn(|connector| {
            let reader = Reader::open_with(connector, Some(id(A)), Span::secs(60)).unwrap();
            Registry::from(reader).cursors().unwrap()
        });
        cluster.run_until("the late reply", |it| !it.lost.is_empty());
        let delivered = cluster.roles(A).ledger().delivered();
        cluster.run_without_user(list.user, Backlog::TIMEOUT_MAX.get() * SERVERS_MAX as u64);

        assert_eq!(cluster.join(&list).len(), 1);
        hold!(cluster.roles(A).ledger().delivered() == delivered, "stuck", "the read has waited for another barrier");
        Ok(())
    });
}
