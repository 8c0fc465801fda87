//! The emulated network that other tests rely on: its delay and loss, and a cluster on it.
use std::net::UdpSocket;

use ordain::engine::clock;
use ordain::types::Span;

use crate::retry::until_undisturbed;
use crate::support::load::{Load, SERVED, has_ordered};
use crate::support::network::on_wan;
use crate::support::{Cluster, STEADY, TIMEOUT, wait_until};
use crate::wan::{CLIENTS, Wan};

/// An answer needs one round trip between the servers, and the client's own.
#[ignore = "long"]
#[test]
fn round_trips_show_in_the_latency() {
    on_wan(|wan| {
        wan.set(&[1, 2, 3], &[1, 2, 3], Span::millis(2), 0.0).unwrap();
        let cluster = Cluster::start_on(wan, 3, &["ledger.profile=laptop", STEADY]);
        for (to_clients_ms, least_us) in [(0, 4_000.0), (3, 10_000.0), (0, 4_000.0)] {
            wan.set(&[CLIENTS], &[1, 2, 3], Span::millis(to_clients_ms), 0.0).unwrap();
            until_undisturbed(|| {
                let report =
                    Load::start(&cluster, &["--rate", "200", "--warmup", "200ms", "--duration", "1s"]).report();
                let median = report["latency_us"]["p50"].as_f64().unwrap();
                assert!(median >= least_us, "{report}");
                (has_ordered(&report, SERVED) && median < least_us + 4_000.0, report)
            });
        }
        assert_eq!(wan.overflows(), 0);
    });
}

/// A socket of a client that is bound to no address, and one of server 1.
fn sockets() -> (UdpSocket, UdpSocket) {
    let server = UdpSocket::bind((Wan::address(1), 0)).unwrap();
    server.set_read_timeout(Some(TIMEOUT)).unwrap();
    (UdpSocket::bind("0.0.0.0:0").unwrap(), server)
}

#[test]
fn the_emulator_delays_by_what_it_is_told() {
    on_wan(|wan| {
        let (client, server) = sockets();
        let delay = Span::millis(2);
        wan.set_one_way(CLIENTS, 1, delay, 0.0).unwrap();
        // A busy host makes datagrams late, but never early. So a wrong delay cannot meet both checks.
        let mut on_time = 0;
        wait_until("51 datagrams that are less than 500 us late", || {
            let sent = clock::monotonic();
            client.send_to(&[0], server.local_addr().unwrap()).unwrap();
            server.recv(&mut [0]).unwrap();
            let taken = clock::monotonic().since(sent);
            assert!(taken >= delay, "{taken}");
            on_time += u32::from(taken.get() - delay.get() < 500_000);
            on_time == 51
        });
    });
}

#[test]
fn the_emulator_loses_the_same_datagrams_with_the_same_seed() {
    on_wan(|wan| {
        let (client, server) = sockets();
        let send = |number: u8| assert_eq!(client.send_to(&[number], server.local_addr().unwrap()).unwrap(), 1);
        // The end is marked on a path without loss. A mark on the tested path could take the next round's first dice.
        let marker = UdpSocket::bind((Wan::address(2), 0)).unwrap();
        wan.set_one_way(2, 1, Span::micros(1), 0.0).unwrap();
        let arrivals = || {
            wan.set_one_way(CLIENTS, 1, Span::default(), 0.25).unwrap();
            (0..200).for_each(send);
            marker.send_to(&[u8::MAX], server.local_addr().unwrap()).unwrap();
            let mut number = [0];
            let numbers = std::iter::repeat_with(|| server.recv(&mut number).map(|_| number[0]).unwrap());
            numbers.take_while(|number| *number != u8::MAX).collect::<Vec<_>>()
        };
        let first = arrivals();
        assert!((130..170).contains(&first.len()) && first.is_sorted(), "{first:?}");
        assert_eq!(arrivals(), first);
    });
}
