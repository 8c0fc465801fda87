//! Hosts that are off. What is sent to them waits in the sender's kernel, and must cost the other hosts nothing.
use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsFd as _, BorrowedFd};

use ordain::{Ask, Bookmark, Client, Connector, NodeId, Options, SendError, Span, SubmitError};
use ordain_engine::tx_timestamps::TxTimestampSocket;
use ordain_os::net::gather::Gather;
use ordain_os::net::portable::Udp;
use ordain_os::net::spare::ServerSpare;

use crate::support::lan::{Addressing, Lan, make_segment};
use crate::support::network::in_own_network;
use crate::support::routed::router;
use crate::support::status::{fresh, metric, of};
use crate::support::{TIMEOUT, UNLIMITED, tx_id, wait_until};

/// One dead host fills this buffer.
const SMALL: &str = "engine.socket_buffer=64KiB";
const PARTICIPANT: NodeId = NodeId::new(7);
const BURST: usize = 64;
/// The servers keep twice as many of these transactions, so a subscriber that has missed them all can still catch up.
const RETAINED: u64 = 3_000;

struct Sender {
    client: Client,
    submitted: u64,
}

impl Sender {
    fn new(lan: &Lan) -> Self {
        let timeout = Span::secs(TIMEOUT.as_secs());
        let options = Options { timeout, insist: true, in_flight_max: BURST, ..Options::default() };
        Self { client: Client::connect(lan.cluster.addresses(), options).unwrap(), submitted: 0 }
    }

    /// Has a burst of long transactions ordered.
    #[track_caller]
    fn burst(&mut self) {
        let end = self.submitted + BURST as u64;
        wait_until("a burst to be ordered", || {
            while self.submitted < end {
                let ask = Ask { tx: tx_id(self.submitted + 1), participants: &[PARTICIPANT], depth: 0, user: 0 };
                match self.client.try_send(&ask, &[7; 1_000]) {
                    Ok(_) => self.submitted += 1,
                    Err(SendError::Submit(SubmitError::Full | SubmitError::NoSession)) => break,
                    Err(error) => panic!("{error}"),
                }
            }
            self.client.poll(Span::millis(10)).unwrap();
            while let Some(sent) = self.client.next_sent() {
                sent.result.unwrap();
            }
            self.submitted == end && self.client.in_flight() == 0
        });
    }
}

/// The sum of a counter of a server's workers.
fn io_count(server: &serde_json::Value, name: &str) -> u64 {
    server["metrics"].as_object().unwrap().values().filter_map(|block| block[name].as_u64()).sum()
}

/// How many datagrams of a server have found their socket full.
fn overflowed(lan: &Lan, id: u8) -> u64 {
    let server = of(&lan.cluster, id);
    io_count(&server, "sent_by_spare") + io_count(&server, "send_failed_full")
}

/// The servers above `live` lose power. The others go on, and take those back when they return.
fn peers_go_on(servers: u8, live: u8, addressing: Addressing, settings: &[&str]) {
    in_own_network(|_| {
        let mut lan = Lan::start(servers, addressing, &[settings, &[UNLIMITED]].concat());
        let mut sender = Sender::new(&lan);
        for id in live + 1..=servers {
            lan.power_off(id);
        }
        wait_until("each server's buffer to be full", || {
            sender.burst();
            (1..=live).all(|id| overflowed(&lan, id) > 0)
        });
        for _ in 0..8 {
            sender.burst();
        }
        for id in 1..=live {
            let server = fresh(&lan.cluster, id);
            assert_eq!(io_count(&server, "send_failed_full"), 0, "{server}");
            assert_eq!(server["metrics"]["order"]["peer_out_full"], 0, "{server}");
            assert!(!lan.cluster.log(id).contains("refuses to send"));
        }
        if settings.iter().any(|setting| setting.contains("egress")) {
            assert!((1..=live).any(|id| metric(&lan.cluster, id, "peer_handed_over") > 0));
        }
        if addressing == Addressing::Wildcard {
            assert!(lan.cluster.log(1).contains("udp 0.0.0.0:"), "{}", lan.cluster.log(1));
        }
        for id in live + 1..=servers {
            lan.power_on(id);
        }
        for id in live + 1..=servers {
            lan.cluster.wait_log(id, &format!("server {id} ready"));
        }
        lan.wait_well();
        sender.burst();
    });
}

#[ignore = "long"]
#[test]
fn four_of_seven_go_on_with_the_buffers_of_an_untuned_host() {
    peers_go_on(7, 4, Addressing::Ipv4, &["engine.socket_buffer=208KiB"]);
}

#[test]
fn peers_go_on_by_default() {
    peers_go_on(3, 2, Addressing::Ipv4, &[SMALL]);
}

#[ignore = "long"]
#[test]
fn peers_go_on_with_plain_sockets_and_ipv6() {
    peers_go_on(3, 2, Addressing::Ipv6, &[SMALL, "engine.path=plain"]);
}

#[ignore = "long"]
#[test]
fn peers_go_on_with_af_xdp() {
    peers_go_on(3, 2, Addressing::Ipv4, &[SMALL, "engine.path=af_xdp"]);
}

#[ignore = "long"]
#[test]
fn peers_go_on_with_egress_and_all_addresses() {
    peers_go_on(3, 2, Addressing::Wildcard, &[SMALL, "engine.map=order | ingress | egress"]);
}

/// Six subscribers' hosts answer no ARP, so together they fill several sockets. They go on asking, so that the server
/// does not give them up, however slow this machine is.
fn clients_are_answered(settings: &[&str]) {
    in_own_network(|_| {
        let lan = Lan::start(1, Addressing::Ipv4, &[settings, &[SMALL, UNLIMITED]].concat());
        let mut sender = Sender::new(&lan);
        let connector = Connector::from(lan.cluster.addresses());
        let hosts: Vec<_> = (11..=16).map(Lan::add_host).collect();
        let subscribe = || connector.subscribe(Some(PARTICIPANT), Bookmark::START).unwrap();
        let mut subscribers: Vec<_> = hosts.iter().map(|host| host.within(subscribe)).collect();
        sender.burst();
        for subscriber in &mut subscribers {
            subscriber.set_silence_limit(None);
            wait_until("a transaction", || !subscriber.next_batch(BURST, Span::millis(10)).unwrap().is_empty());
        }
        for host in &hosts {
            let deaf =
                "echo 8 > /proc/sys/net/ipv4/conf/eth0/arp_ignore; ip neigh change 10.8.1.2 dev eth0 nud permanent";
            host.sh(deaf).unwrap();
        }
        lan.sh(1, "ip neigh flush dev eth0");
        wait_until("more than a spare socket holds to be sent", || {
            if sender.submitted < RETAINED {
                sender.burst();
            }
            for subscriber in &mut subscribers {
                subscriber.next_batch(BURST, Span::default()).unwrap();
            }
            overflowed(&lan, 1) > 500
        });
        sender.burst();
        let server = fresh(&lan.cluster, 1);
        assert_eq!(io_count(&server, "send_failed_full"), 0, "{server}");

        hosts[0].sh("echo 0 > /proc/sys/net/ipv4/conf/eth0/arp_ignore").unwrap();
        wait_until("the host that has returned to get the last transaction", || {
            let batch = subscribers[0].next_batch(1_000, Span::millis(10)).unwrap();
            batch.iter().any(|transaction| transaction.tx == tx_id(sender.submitted))
        });
    });
}

#[test]
fn clients_are_answered_beside_dead_subscribers() {
    clients_are_answered(&[]);
}

#[ignore = "long"]
#[test]
fn clients_are_answered_with_plain_sockets_and_two_ingresses() {
    clients_are_answered(&["engine.path=plain", "engine.map=order | ingress | ingress"]);
}

#[ignore = "long"]
#[test]
fn clients_are_answered_with_af_xdp() {
    clients_are_answered(&["engine.path=af_xdp"]);
}

/// An address on the segment that no host has.
fn dead(number: u8, addressing: Addressing) -> SocketAddr {
    let host =
        if addressing == Addressing::Ipv6 { format!("[fd08:99::{number}]") } else { format!("10.8.99.{number}") };
    format!("{host}:7101").parse().unwrap()
}

/// Fills a client's send buffer, as its retries to dead servers do in time.
fn fill(socket: BorrowedFd<'_>, addressing: Addressing) {
    let socket = UdpSocket::from(socket.try_clone_to_owned().unwrap());
    let mut sends = (0..10_000).zip((1..=6).cycle()).map(|(_, n)| socket.send_to(&[0; 1_000], dead(n, addressing)));
    assert_eq!(sends.find_map(Result::err).unwrap().kind(), ErrorKind::WouldBlock);
}

#[test]
fn a_client_and_a_subscriber_with_full_buffers_reach_a_live_server() {
    for addressing in [Addressing::Ipv4, Addressing::Ipv6] {
        in_own_network(|_| {
            let lan = Lan::start(1, addressing, &[UNLIMITED]);
            let mut sender = Sender::new(&lan);
            fill(sender.client.as_fd(), addressing);
            sender.burst();
            assert_eq!(sender.client.counters().send_failed, 0);

            let mut subscriber =
                Connector::from(lan.cluster.addresses()).subscribe(Some(PARTICIPANT), Bookmark::START).unwrap();
            fill(subscriber.as_fd(), addressing);
            wait_until("a transaction", || !subscriber.next_batch(BURST, Span::millis(10)).unwrap().is_empty());
        });
    }
}

/// With a longer queue for each host, one dead server fills a client's spare socket too.
#[test]
fn a_client_gives_up_what_is_for_a_dead_server_but_waits_for_a_slow_link() {
    in_own_network(|_| {
        make_segment();
        router("echo 100000000 > /proc/sys/net/ipv4/neigh/lan/unres_qlen_bytes");
        let (socket, _) = Udp::bind("0.0.0.0:0".parse().unwrap(), 1 << 16).unwrap();
        fill(socket.as_fd(), Addressing::Ipv4);
        let server = dead(7, Addressing::Ipv4);
        let live = UdpSocket::bind("10.8.0.1:0").unwrap();
        live.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut out = Gather::new(&socket, 1_000);
        let mut lost = Vec::new();
        let mut send = |to| {
            out.push(to, false, |buffer| buffer.len());
            wait_until("the send to end", || out.send(&socket, |_, to, _| lost.push(to)));
        };
        for _ in 0..2_000 {
            send(server);
        }
        send(live.local_addr().unwrap());
        assert_eq!(live.recv(&mut [0; 2_000]).unwrap(), 1_000);
        assert!(!lost.is_empty() && lost.iter().all(|to| *to == server), "{lost:?}");

        // A slow link empties the socket before its spare, whose datagrams are behind in the device's queue.
        router(&format!("ip neigh del {} dev lan", dead(1, Addressing::Ipv4).ip()));
        wait_until("the socket to have room", || socket.send_to(&[0; 1_000], server).is_ok());
        let error = (0..10_000).find_map(|_| socket.send_to(&[0; 1_000], server).err());
        assert_eq!(error.unwrap().kind(), ErrorKind::WouldBlock);
    });
}

#[test]
fn a_server_sends_past_many_dead_hosts_but_queues_only_so_much_for_one_host() {
    in_own_network(|_| {
        make_segment();
        let socket = UdpSocket::bind("10.8.0.1:0").unwrap();
        let mut spare = ServerSpare::default();
        let mut send = |host| spare.send_batch(&socket, None, dead(host, Addressing::Ipv4), &[0; 1_000], 1_000);
        for (_, host) in (0..6_000).zip((1..=20).cycle()) {
            send(host).unwrap();
        }

        // This stands for an overloaded link, whose device has a long queue.
        router("echo 100000000 > /proc/sys/net/ipv4/neigh/lan/unres_qlen_bytes");
        let mut spare = ServerSpare::default();
        let mut send = |host| spare.send_batch(&socket, None, dead(host, Addressing::Ipv4), &[0; 1_000], 1_000);
        let error = (0..10_000).find_map(|_| send(21).err());
        assert_eq!(error.unwrap().kind(), ErrorKind::WouldBlock);
        send(22).unwrap();
    });
}

#[test]
fn the_socket_of_the_clock_goes_on_with_its_timestamps() {
    in_own_network(|_| {
        make_segment();
        let live = UdpSocket::bind("10.8.0.1:0").unwrap();
        let to = live.local_addr().unwrap();
        let mut socket = TxTimestampSocket::bind(to.ip()).unwrap();
        for (_, host) in (0..2_000).zip((1..=3).cycle()) {
            assert!(socket.send(dead(host, Addressing::Ipv4), &[0; 100]).is_some());
        }
        let number = socket.send(to, &[0; 100]).unwrap();
        assert_eq!(socket.next_timestamp().map(|(stamped, _)| stamped), Some(number));
    });
}
