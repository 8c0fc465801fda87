//! The emulated network that other tests rely on: its delay and loss.
use std::net::UdpSocket;

use ordain::engine::clock;
use ordain::types::Span;

use crate::support::network::on_wan;
use crate::support::{TIMEOUT, wait_until};
use crate::wan::{CLIENTS, Wan};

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
