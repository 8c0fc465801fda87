//! Uploads over links that are slow, lossy or narrow (R-UPLOAD, R-CONGESTION).
use std::cell::RefCell;
use std::collections::BTreeSet;

use ordain_types::OrderNo;

use super::*;
use crate::net::{Bandwidth, OUTSIDE};

/// 8 Mbit/s, with a queue of 30 ms.
const SLOW: Bandwidth = Bandwidth { mbits: 8, queue_bytes: 30_000 };

impl Transit {
    fn data_len(&self) -> usize {
        self.sends().map(|(_, piece)| piece.bytes.len()).sum()
    }
}

impl Testbed {
    /// From now on, loses these datagrams, and counts the bytes of data that users send.
    fn count_data(&mut self, is_lost: impl Fn(&Transit) -> bool + 'static) -> Rc<Cell<usize>> {
        let sent = Rc::new(Cell::new(0));
        let counter = Rc::clone(&sent);
        self.lose(move |datagram| {
            counter.update(|bytes| bytes + datagram.data_len());
            is_lost(datagram)
        });
        sent
    }

    fn join_all(&mut self, uploads: &[Task<Results>]) {
        for upload in uploads {
            assert!(self.join(upload).iter().all(Result::is_ok));
        }
    }
}

/// Chooses the first datagram with each piece that `is_chosen`.
fn once(is_chosen: impl Fn(&SendView<'_>) -> bool) -> impl Fn(&Transit) -> bool {
    let seen = RefCell::new(BTreeSet::new());
    move |datagram| {
        datagram.has_piece(|piece| is_chosen(piece) && seen.borrow_mut().insert((piece.request.tx, piece.offset)))
    }
}

#[test]
fn only_the_lost_pieces_are_sent_again() {
    const LEN: usize = 20 * DATA_MAX;
    passes(ONE_SERVER, |cluster| {
        cluster.turn_long_data_on();
        let sent = cluster.count_data(once(|piece| [1, 7, 19].map(|index| index * DATA_MAX).contains(&piece.offset)));
        let tx = cluster.new_tx();
        cluster.call(move |connector| send_together(&mut connect(connector), &[tx], LEN).remove(0).unwrap());
        assert_eq!(cluster.lost.len(), 3);
        // A probe has one byte.
        let repeated = (sent.get() - LEN) / DATA_MAX;
        hold!(repeated == 3, "R-UPLOAD", "{repeated} pieces were sent again");
        assert!(cluster.read_data(tx) == data_of(tx, LEN));
        Ok(())
    });
}

#[test]
fn a_retry_does_not_bring_the_data_again() {
    const LEN: usize = 20 * DATA_MAX;
    passes(ONE_SERVER, |cluster| {
        cluster.turn_long_data_on();
        let was_lost = Cell::new(false);
        let is_answer = |message: &ToClient<'_>| matches!(message, ToClient::Answer(_) | ToClient::Answers(_));
        let sent = cluster.count_data(move |datagram| datagram.tells(is_answer) && !was_lost.replace(true));
        let upload = cluster.begin_uploads(1, LEN);
        cluster.join_all(&[upload]);
        assert_eq!(cluster.lost.len(), 1);
        hold!(sent.get() < LEN + 10, "R-UPLOAD", "{} bytes were sent", sent.get());
        Ok(())
    });
}

/// The second case has more senders than the server has buffers.
#[test]
fn senders_share_a_slow_link() {
    const LEN: usize = 32 * DATA_MAX;
    for (senders, copies_max) in [(16, 2), (40, 3)] {
        let mut cluster = Testbed::formed(THREE_SERVERS, 0, Default::default());
        cluster.turn_long_data_on();
        cluster.network.limit_clients(SLOW);
        let sent = cluster.count_data(|_| false);
        let began = cluster.now;
        let uploads: Vec<_> = (0..senders).map(|_| cluster.begin_uploads(1, LEN)).collect();
        cluster.join_all(&uploads);
        let needed = senders * LEN;
        let took_us = (cluster.now - began) / 1_000;
        // The smallest windows of 40 senders overflow the link's queue, so much is dropped before it takes any time.
        assert!(sent.get() < copies_max * needed, "{senders} senders have sent {} bytes", sent.get());
        // The link carries a byte in each microsecond.
        assert!(took_us < 2 * needed as u64, "{senders} senders have taken {took_us} us");
    }
}

#[test]
fn a_flood_of_long_data_harms_only_its_sender() {
    const FAST_ETHERNET: Bandwidth = Bandwidth { mbits: 100, queue_bytes: 300_000 };
    let mut cluster = Testbed::formed(THREE_SERVERS, 0, Default::default());
    cluster.turn_long_data_on();
    cluster.network.limit_clients(FAST_ETHERNET);
    cluster.network.limit_servers(FAST_ETHERNET);
    let epochs = |cluster: &mut Testbed| [0, 1, 2].map(|server| cluster.roles(server).metrics().epoch.get());
    let epochs_before = epochs(&mut cluster);
    let flood: Vec<_> = (0..12).map(|_| cluster.begin_uploads(40, 48 * DATA_MAX)).collect();
    cluster.run(50 * MS);

    cluster.client_name = "light";
    let ids = cluster.new_ids(40);
    let sent = cluster.call(move |connector| {
        let mut client = connector.connect(Options { insist: false, ..Options::default() }).unwrap();
        for tx in ids {
            client.try_send(&Ask { tx, participants: &[PARTICIPANT], depth: 0, user: 0 }, b"short").unwrap();
            ordain_os::poll::pause(Span::millis(5)).unwrap();
            client.poll(Span::default()).unwrap();
        }
        client.drain(Span::secs(5))
    });
    assert!(flood.iter().any(|upload| !upload.is_done()), "the flood has lasted");
    assert!(sent.len() == 40 && sent.iter().all(|sent| sent.result.is_ok()), "{sent:?}");
    cluster.join_all(&flood);
    assert_eq!(epochs(&mut cluster), epochs_before, "no server was excluded");
}

#[test]
fn a_sender_fills_a_long_and_lossy_link() {
    const COUNT: usize = 30;
    passes(ONE_SERVER, |cluster| {
        cluster.turn_long_data_on();
        cluster.network.limit_clients(SLOW);
        cluster.network.lengthen(A, OUTSIDE, 60 * MS);
        cluster.network.leak(OUTSIDE, A, 20_000, u64::MAX);
        let sent = cluster.count_data(|_| false);
        let began = cluster.now;
        let uploads = cluster.begin_uploads(COUNT, LONG_DATA_MAX);
        cluster.join_all(&[uploads]);
        let needed = COUNT * LONG_DATA_MAX;
        let took_us = (cluster.now - began) / 1_000;
        hold!(sent.get() < needed + needed / 8, "R-CONGESTION", "{} bytes were sent", sent.get());
        hold!(took_us < 2 * needed as u64, "R-CONGESTION", "it took {took_us} us");
        Ok(())
    });
}

/// Each loss lets the next upload overtake, which is then refused as out of turn.
#[test]
fn a_sender_in_order_fills_a_lossy_link() {
    const COUNT: usize = 30;
    passes(ONE_SERVER, |cluster| {
        cluster.turn_long_data_on();
        cluster.network.limit_clients(SLOW);
        cluster.network.lengthen(A, OUTSIDE, 60 * MS);
        cluster.network.leak(OUTSIDE, A, 20_000, u64::MAX);
        let sent = cluster.count_data(|_| false);
        let ids = cluster.new_ids(COUNT);
        let began = cluster.now;
        let results = cluster.call(move |connector| {
            let options = Options { timeout: Span::secs(30), ..Options::default() };
            send_together(&mut connector.clone().in_order().connect(options).unwrap(), &ids, LONG_DATA_MAX)
        });
        assert!(results.into_iter().map(Result::unwrap).is_sorted());
        let needed = COUNT * LONG_DATA_MAX;
        let took_us = (cluster.now - began) / 1_000;
        hold!(sent.get() < needed + needed / 8, "R-TURN", "{} bytes were sent", sent.get());
        hold!(took_us < 2 * needed as u64, "R-TURN", "it took {took_us} us");
        Ok(())
    });
}

/// The rings keep their frames for the server that does not hear, until somebody wants the room.
#[test]
fn a_deaf_server_causes_no_second_upload() {
    const COUNT: usize = 100;
    passes(THREE_SERVERS, |cluster| {
        cluster.turn_long_data_on();
        cluster.network.limit_clients(Bandwidth { mbits: 100, queue_bytes: 300_000 });
        cluster.lose(|datagram| matches!(datagram.to, Endpoint::ForPeers(C, _)));
        cluster.run(SECOND);
        cluster.arrived.clear();
        let ids = cluster.new_ids(COUNT);
        cluster.call(move |connector| {
            let mut client = connect(connector);
            for tx in ids {
                client.send(tx, &[PARTICIPANT], &data_of(tx, 48 * DATA_MAX)).unwrap();
            }
        });
        let is_overload =
            |reply: &ToClient<'_>| matches!(reply, ToClient::Refused(it) if it.reason == Refusal::Overloaded);
        let refusals = cluster.arrived.iter().filter(|datagram| datagram.tells(is_overload)).count();
        hold!(refusals == 0, "R-UPLOAD-EARLY", "{refusals} uploads were refused");
        Ok(())
    });
}

/// Requests that the server has admitted just before it went deaf keep its window full for good.
#[test]
fn a_server_without_a_quorum_sends_an_upload_away() {
    passes(THREE_SERVERS, |cluster| {
        cluster.turn_long_data_on();
        cluster.lose(|datagram| matches!(datagram.to, Endpoint::ForPeers(A, _)));
        let admitted = cluster.begin_burst(4, 48 * DATA_MAX);
        cluster.run(5 * SECOND);
        cluster.arrived.clear();
        let late = cluster.begin_uploads(1, 48 * DATA_MAX);
        cluster.run(200 * MS);
        let is_told = |reason| {
            let is_refusal = |reply: &ToClient<'_>| matches!(reply, ToClient::Refused(it) if it.reason == reason);
            cluster.arrived.iter().any(|datagram| datagram.tells(is_refusal))
        };
        let told = [Refusal::NoQuorum, Refusal::Overloaded].map(is_told);
        cluster.heal();
        cluster.finish([&admitted, &late]);
        hold!(told == [true, false], "R-UPLOAD-EARLY", "refused as no_quorum and as overloaded: {told:?}");
        Ok(())
    });
}

/// One piece at a time would take 45 round trips.
#[test]
fn a_long_transaction_is_read_in_batches_of_pieces() {
    const DISTANCE: u64 = 20 * MS;
    for (loss_ppm, round_trips_max) in [(0, 15), (50_000, 40)] {
        let mut cluster = Testbed::formed(ONE_SERVER, 0, Default::default());
        cluster.turn_long_data_on();
        let tx = cluster.new_tx();
        let place = cluster.call(move |connector| send_together(&mut connect(connector), &[tx], LONG_DATA_MAX));
        let lookup = Lookup::Order(OrderNo::new(*place[0].as_ref().unwrap()));
        cluster.network.lengthen(A, OUTSIDE, DISTANCE);
        cluster.network.leak(A, OUTSIDE, loss_ppm, u64::MAX);
        let began = cluster.now;
        let data: Vec<u8> = cluster.call(move |connector| {
            let (batch, _) = connector.reader(Span::secs(20)).unwrap().read(lookup, 1).unwrap();
            batch.iter().flat_map(|transaction| transaction.data).copied().collect()
        });
        assert!(data == data_of(tx, LONG_DATA_MAX));
        let round_trips = (cluster.now - began) / DISTANCE;
        assert!(round_trips <= round_trips_max, "{round_trips} round trips with {loss_ppm} ppm of loss");
    }
}

#[test]
fn a_long_transaction_behind_what_is_gone_is_read_despite_a_lost_piece() {
    let mut cluster = Testbed::formed(Setup { retain_entries: 128, ..ONE_SERVER }, 0, Default::default());
    cluster.turn_long_data_on();
    let tx = cluster.new_tx();
    let place = cluster.call(move |connector| send_together(&mut connect(connector), &[tx], 9 * DATA_MAX));
    let place = *place[0].as_ref().unwrap();
    while cluster.roles(A).ledger().retained_from().get() < place {
        cluster.send(1);
    }
    let was_lost = Cell::new(false);
    let is_later_piece =
        |message: &ToClient<'_>| matches!(message, ToClient::Transactions(page) if page.from.offset > 0);
    cluster.lose(move |datagram| datagram.tells(is_later_piece) && !was_lost.replace(true));
    let data: Vec<u8> = cluster.call(move |connector| {
        let (batch, _) = connector.reader(Span::secs(5)).unwrap().read(Lookup::Order(OrderNo::new(1)), 1).unwrap();
        batch.iter().flat_map(|transaction| transaction.data).copied().collect()
    });
    assert!(place > 1 && cluster.lost.len() == 1 && data == data_of(tx, 9 * DATA_MAX));
}

#[test]
fn a_sender_keeps_its_order_on_a_lossy_link() {
    passes(THREE_SERVERS, |cluster| {
        cluster.turn_long_data_on();
        cluster.network.limit_clients(SLOW);
        let sent = cluster.count_data(once(|piece| piece.offset == 9 * DATA_MAX));
        let ids = cluster.new_ids(8);
        let results = cluster.call(move |connector| {
            let options = Options { timeout: Span::secs(60), ..Options::default() };
            send_together(&mut connector.clone().in_order().connect(options).unwrap(), &ids, 10 * DATA_MAX)
        });
        assert!(results.into_iter().map(Result::unwrap).eq(2..10));
        hold!(sent.get() < 120 * DATA_MAX, "R-UPLOAD", "{} bytes were sent", sent.get());
        Ok(())
    });
}

#[test]
fn a_short_request_passes_an_upload() {
    passes(ONE_SERVER, |cluster| {
        cluster.turn_long_data_on();
        cluster.network.limit_clients(SLOW);
        let [long, short] = [cluster.new_tx(), cluster.new_tx()];
        let order = cluster.call(move |connector| {
            let mut client = connect(connector);
            let ask = Ask { tx: long, participants: &[PARTICIPANT], depth: 0, user: 0 };
            client.try_send(&ask, &data_of(long, LONG_DATA_MAX)).unwrap();
            client.send(short, &[PARTICIPANT], b"short").unwrap().order.get()
        });
        hold!(order == 2, "R-UPLOAD", "the short request has waited");
        Ok(())
    });
}

#[test]
fn a_dead_path_gets_one_window_and_then_only_probes() {
    passes(ONE_SERVER, |cluster| {
        cluster.turn_long_data_on();
        let flood = cluster.begin_burst(12, LONG_DATA_MAX);
        let sent = cluster.count_data(|datagram| datagram.has_piece(|_| true));
        cluster.run_until("the flood", |it| !it.lost.is_empty());
        cluster.run(50 * MS);
        let pieces = sent.get() / DATA_MAX;
        cluster.finish([&flood]);
        hold!(pieces == 10, "R-CONGESTION", "{pieces} pieces were sent");
        Ok(())
    });
}

#[test]
fn probes_find_a_narrow_path_within_one_attempt() {
    passes(THREE_SERVERS, |cluster| {
        cluster.turn_long_data_on();
        cluster.lose(is_too_long_for_narrow_path);
        let ids = cluster.new_ids(2);
        let second = ids[1];
        let retries = cluster.call(move |connector| {
            let mut client = connect(connector);
            for tx in ids {
                client.send(tx, &[PARTICIPANT], &data_of(tx, 4 * DATA_MAX)).unwrap();
            }
            client.counters().machine.retries
        });
        let has_lost_again = cluster.lost.iter().any(|lost| lost.has_piece(|piece| piece.request.tx == second));
        hold!(retries == 0 && !has_lost_again, "R-UPLOAD", "{retries} retries; lost again: {has_lost_again}");
        Ok(())
    });
}

/// S358. Only a probe arrives, and is refused.
#[test]
fn long_data_is_refused_over_a_narrow_path() {
    passes(ONE_SERVER, |cluster| {
        cluster.roles(A).allow_data(3_000);
        cluster.lose(is_too_long_for_narrow_path);
        let upload = cluster.begin_uploads(1, 4 * DATA_MAX);
        let results = cluster.join(&upload);
        hold!(matches!(results[..], [Err(SendError::DataTooLong { .. })]), "R-TOO-LONG", "{results:?}");
        Ok(())
    });
}

/// A piece is refused, but the refusal is slow. Meanwhile the piece is sent again, and completes the data.
#[test]
fn the_refusal_of_a_piece_that_was_sent_again_proves_nothing() {
    needs_fix(Fix::CountRepeatedPieces, "was told", ONE_SERVER, |cluster| {
        cluster.turn_long_data_on();
        let ids = cluster.new_ids(1);
        let upload = cluster.spawn(move |connector| {
            let options = Options { insist: false, ..Options::default() };
            let mut client = connector.connect(options).unwrap();
            for _ in 0..10 {
                client.poll(Span::millis(1)).unwrap();
            }
            send_together(&mut client, &ids, TWO_PIECES)
        });
        let is_answer = |message: &ToClient<'_>| matches!(message, ToClient::Answer(_) | ToClient::Answers(_));
        let is_first_piece = once(|piece| piece.offset == 0);
        cluster.lose(move |datagram| is_first_piece(datagram) || datagram.tells(is_answer));
        cluster.run_until("the place", |it| it.roles(A).ledger().last_order().get() == 2);
        let piece = std::mem::take(&mut cluster.lost).remove(0);
        refuse(cluster, &piece, |request| Refused {
            request,
            retry_after_us: 5_000,
            reason: Refusal::Overloaded,
            is_final: false,
            detail: 0,
        });
        cluster.run(MS);
        cluster.heal();
        let results = cluster.join(&upload);
        hold!(matches!(results[..], [Ok(2)]), "R-REFUSAL", "it has a place, but its sender was told {results:?}");
        Ok(())
    });
}
