//! All back ends on an Ethernet device: all that a UDP socket gives, and that AF_XDP shares the device.
//!
//! The back end runs on host 1. The other end is an ordinary socket, so the kernel checks every frame that is sent.
//! **Limits**: needs root; without it the tests say that they were left out.
use ordain_os::clock;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use ordain::{Span, Timestamp};
use ordain_engine::backend::{Backend, Io, SocketId};
use ordain_engine::path::{Backends, Path, XdpError};
use ordain_engine::uring::UringConfig;
use ordain_engine::waker::{Sleeper, Waker};
use ordain_os::net::{Coalesce, Drops, Socket, SocketOptions};
use ordain_support::hosts::Host;
use ordain_support::network::in_own_network;
use ordain_support::network_namespace::{Links, run};

const V4: &str = "10.8.1.2:700";
const V6: &str = "[fd08:1::2]:700";
const FIRST: SocketId = SocketId::new(0);
const CONFIG: UringConfig = UringConfig { receive_buffers: 64, send_buffers: 64, payload_max: 4_000 };

struct Got {
    socket: SocketId,
    from: SocketAddr,
    stamp: Option<Timestamp>,
    data: Vec<u8>,
}

struct Worker {
    backend: Box<dyn Backend>,
    waker: Waker,
    path: Path,
}

fn address(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

/// Runs a test with host 1, in a thread of its own.
fn on_host(queues: u8, test: impl FnOnce(&Links, &Host) + Send) {
    in_own_network(|network| test(&network.0, &Host::make(&network.0, 1, queues).unwrap()));
}

fn on_all_paths(test: impl Fn(&Links, &Host, Path) + Sync) {
    for path in [Path::IoUring, Path::Plain, Path::AfXdp] {
        println!("{}", path.name());
        on_host(1, |links, host| test(links, host, path));
    }
}

/// Workers on the host, each with sockets at these addresses. They run in the calling thread.
fn try_open(host: &Host, path: Path, coalesce: Coalesce, workers: &[&[&str]]) -> Result<Vec<Worker>, XdpError> {
    let options = SocketOptions { shared_port: true, coalesce, receive_bytes: Some(256 << 10), send_bytes: None };
    let mut made: Vec<Worker> = host.within(|| {
        let bind = |own: &[&str]| own.iter().map(|own| Socket::bind(address(own), options).unwrap()).collect();
        let sockets: Vec<Vec<Socket>> = workers.iter().map(|own| bind(own)).collect();
        let borrowed: Vec<Vec<&Socket>> = sockets.iter().map(|own| own.iter().collect()).collect();
        let mut backends = Backends::open(path, &borrowed, Some((Host::address(2), 9).into()))?;
        let worker = |sockets| {
            let sleeper = Sleeper::new().unwrap();
            Worker { waker: sleeper.waker(), backend: backends.make(CONFIG, sockets, sleeper).unwrap(), path }
        };
        Ok(sockets.into_iter().map(worker).collect())
    })?;
    for worker in made.iter_mut() {
        worker.backend.start().unwrap();
    }
    Ok(made)
}

fn open(host: &Host, path: Path, own: &[&str]) -> Worker {
    try_open(host, path, Coalesce::Both, &[own]).unwrap().remove(0)
}

/// An ordinary socket in this thread's network, which talks to `to` alone.
fn peer(to: &str) -> UdpSocket {
    let socket = Socket::bind(
        address(if address(to).is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }),
        SocketOptions { receive_bytes: Some(8 << 20), coalesce: Coalesce::Off, ..SocketOptions::default() },
    );
    let socket = socket.unwrap().plain().try_clone().unwrap();
    socket.set_nonblocking(false).and_then(|()| socket.connect(to)).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    socket
}

fn read(peer: &UdpSocket) -> Vec<u8> {
    let mut buffer = vec![0; 5_000];
    let len = peer.recv(&mut buffer).expect("a datagram");
    buffer[..len].to_vec()
}

/// Repeats `attempt` until it returns true.
#[track_caller]
fn eventually(what: &str, mut attempt: impl FnMut() -> bool) {
    let end = clock::monotonic().plus(Span::secs(30));
    while !attempt() {
        assert!(clock::monotonic() < end, "waited in vain for {what}");
    }
}

impl Worker {
    /// Sleeps at most `wait`, and returns what has come.
    fn turn(&mut self, wait: Span) -> Vec<Got> {
        self.backend.wait(Some(clock::monotonic().plus(wait)));
        self.backend.fetch();
        let mut got = Vec::new();
        self.backend.receive(64, &mut |it| {
            got.push(Got { socket: it.socket, from: it.from, stamp: it.stamp, data: it.data.to_vec() });
        });
        got
    }

    fn next(&mut self) -> Got {
        let mut got = None;
        eventually("a datagram", || {
            got = self.turn(Span::secs(60)).pop();
            got.is_some()
        });
        got.unwrap()
    }

    /// Echoes `data`, and returns whether it bypassed the stack on the way in and on the way out.
    fn echo(&mut self, peer: &UdpSocket, data: &[u8]) -> [bool; 2] {
        let before = *self.backend.counters();
        peer.send(data).unwrap();
        let got = self.next();
        assert_eq!((got.from, &got.data[..]), (peer.local_addr().unwrap(), data));
        self.backend.send_bytes(got.socket, got.from, data).unwrap();
        self.backend.flush();
        assert_eq!(read(peer), data);
        let after = self.backend.counters();
        [after.bypass_received > before.bypass_received, after.bypass_sent > before.bypass_sent]
    }

    /// Echoes until datagrams take the worker's own path both ways. Some may be lost meanwhile.
    fn settle(&mut self, peer: &UdpSocket) {
        peer.set_nonblocking(true).unwrap();
        let mut number = 0_u32;
        eventually("an echo on this path", || {
            let before = *self.backend.counters();
            let mut buffer = [0; 4];
            number += 1;
            // The link may still be down.
            peer.send(&number.to_le_bytes()).ok();
            for got in self.turn(Span::millis(20)) {
                self.backend.send_bytes(got.socket, got.from, &got.data).unwrap();
            }
            self.turn(Span::millis(2));
            let is_back =
                std::iter::from_fn(|| peer.recv(&mut buffer).ok()).count() > 0 && buffer == number.to_le_bytes();
            let after = self.backend.counters();
            let bypassed = after.bypass_received > before.bypass_received && after.bypass_sent > before.bypass_sent;
            is_back && bypassed == (self.path == Path::AfXdp)
        });
        peer.set_nonblocking(false).unwrap();
    }
}

fn has_program(host: &Host) -> bool {
    host.sh("ip link show eth0 | grep -q prog/xdp").is_ok()
}

#[test]
fn every_length_comes_back_whole_over_ipv4_and_ipv6() {
    on_all_paths(|_, host, path| {
        let mut worker = open(host, path, &[V4, V6]);
        assert!(worker.backend.describe().starts_with(path.name()), "{}", worker.backend.describe());
        for (own, whole) in [(V4, 1_472), (V6, 1_452)] {
            let peer = peer(own);
            let mut random = fastrand::Rng::with_seed(1);
            let mut bypassed = 0;
            worker.settle(&peer);
            for len in (1..=1_480).chain([1_800, 4_000]) {
                let data: Vec<u8> = (0..len).map(|_| random.u8(..)).collect();
                let [came, left] = worker.echo(&peer, &data);
                let may_bypass = path == Path::AfXdp && len <= whole;
                assert!(came == may_bypass && (may_bypass || !left), "{len} bytes to {own}: {came}, {left}");
                bypassed += usize::from(left);
                // On a host that takes half a second for this loop, long datagrams alone would count as bulk.
                for _ in 0..3 {
                    worker.echo(&peer, b"x");
                }
            }
            assert!(path != Path::AfXdp || bypassed > whole / 2, "only {bypassed} bypassed the stack");
        }
        assert_eq!(worker.backend.counters().send_failed, 0);
    });
}

#[test]
fn a_datagram_is_dated_when_it_arrives_and_not_when_it_is_read() {
    on_all_paths(|_, host, path| {
        let mut worker = open(host, path, &[V4]);
        let peer = peer(V4);
        worker.settle(&peer);
        // The kernel begins to stamp a moment after it was asked to, and may hand a frame to another thread.
        eventually("a timestamp within the call that sent its datagram", || {
            let before = clock::realtime();
            peer.send(b"now").unwrap();
            let after = clock::realtime();
            let stamp = worker.next().stamp;
            assert!(stamp.is_none_or(|stamp| stamp >= before && stamp <= clock::realtime()), "{stamp:?}, {before}");
            stamp.is_some_and(|stamp| stamp <= after)
        });
    });
}

#[test]
fn a_flood_at_one_socket_is_counted_and_costs_another_nothing() {
    on_all_paths(|_, host, path| {
        let mut worker = open(host, path, &[V4, "10.8.1.2:701"]);
        let mut drops = Drops::default();
        let flood = peer(V4);
        let quiet = peer("10.8.1.2:701");
        worker.backend.watch_drops(&mut drops).unwrap();
        worker.settle(&flood);
        let before = worker.backend.counters().received;
        for _ in 0..5_000 {
            assert_eq!(flood.send(&[7; 1_000]).unwrap(), 1_000);
        }
        quiet.send(b"quiet").unwrap();
        let mut turns = 0;
        let mut is_heard = false;
        eventually("all to be received or dropped", || {
            let got = worker.turn(Span::millis(10));
            turns += usize::from(!is_heard && !got.is_empty());
            is_heard |= got.iter().any(|got| got.socket != FIRST && got.data == b"quiet");
            worker.backend.counters().received - before + drops.total() == 5_001
        });
        assert!(is_heard && turns <= 3 && drops.total() > 0, "{turns} turns, {} drops", drops.total());
        worker.settle(&flood);
        assert_eq!(worker.backend.counters().kernel_drops, drops.total());
    });
}

#[test]
fn datagrams_leave_in_order_whether_alone_in_bulk_or_too_long() {
    on_all_paths(|_, host, path| {
        let mut worker = open(host, path, &[V4]);
        let peer = peer(V4);
        worker.settle(&peer);
        let mut random = fastrand::Rng::with_seed(2);
        let mut lens = Vec::new();
        while lens.len() < 2_000 {
            let len = if random.u8(..30) == 0 { 3_000 } else { random.usize(2..1_400) };
            lens.extend(std::iter::repeat_n(len, if random.u8(..30) == 0 && len < 3_000 { 9 } else { 1 }));
        }
        let datagram = |(number, len): (u16, &usize)| [&number.to_le_bytes()[..], &vec![0; len - 2]].concat();
        for data in (0..).zip(&lens).map(datagram) {
            let to = peer.local_addr().unwrap();
            let mut fill = |room: &mut [u8]| {
                room[..data.len()].copy_from_slice(&data);
                data.len()
            };
            let send = if data.len() < 1_400 { Io::send } else { Io::send_alone };
            send(&mut *worker.backend, FIRST, to, &mut fill).unwrap();
        }
        worker.backend.flush();
        for data in (0..).zip(&lens).map(datagram) {
            assert!(read(&peer) == data, "{:?}", &data[..2]);
        }
        let counters = worker.backend.counters();
        assert!(counters.batches > 0 && (counters.bypass_sent > 100) == (path == Path::AfXdp), "{counters:?}");
    });
}

#[test]
fn sleep_ends_at_a_wake_up_and_at_its_deadline_and_not_before() {
    on_all_paths(|_, host, path| {
        let mut worker = open(host, path, &[V4]);
        worker.settle(&peer(V4));
        let begun = clock::monotonic();
        let waker = worker.waker.clone();
        std::thread::scope(|scope| {
            scope.spawn(move || waker.wake());
            assert!(worker.turn(Span::secs(60)).is_empty());
        });
        assert!(clock::monotonic().since(begun) < Span::secs(60), "the wake-up was lost");
        let until = clock::monotonic().plus(Span::millis(50));
        let waits = worker.backend.counters().waits;
        while clock::monotonic() < until {
            worker.turn(until.since(clock::monotonic()));
        }
        assert!(worker.backend.counters().waits - waits <= 4, "{:?}", worker.backend.counters());
    });
}

#[test]
fn a_socket_at_all_addresses_answers_from_the_one_that_was_asked() {
    on_all_paths(|_, host, path| {
        host.sh("ip addr add 10.8.1.3/24 dev eth0; ip addr add fd08:1::3/64 dev eth0; ip addr add fe80::2/64 dev eth0")
            .unwrap();
        let mut worker = open(host, path, &["0.0.0.0:700", "[::]:700"]);
        let link_local = format!("[fe80::2%{}]:700", nix::net::if_::if_nametoindex("v1").unwrap());
        // Each peer is connected, so it ignores other sources.
        for own in [V4, "10.8.1.3:700", V6, "[fd08:1::3]:700", &link_local].iter() {
            worker.settle(&peer(own));
        }
        host.sh("ip addr add 10.8.1.4/24 dev eth0").unwrap();
        assert!(!worker.echo(&peer("10.8.1.4:700"), b"an address that came later")[0]);
    });
}

#[test]
fn a_path_behind_a_router_is_found_and_so_is_its_size() {
    on_all_paths(|links, host, path| {
        let far = Host::make(links, 2, 1).unwrap();
        run("ip", &["link", "set", "v2", "mtu", "1280"]).unwrap();
        let mut worker = open(host, path, &[V4, V6]);
        for (socket, own) in (0..).map(SocketId::new).zip([V4, V6]) {
            let peer = far.within(|| peer(own));
            worker.settle(&peer);
            peer.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
            // The router reports the size by ICMP, and from then on the datagram goes in fragments.
            eventually("a long datagram to get through", || {
                worker.backend.send_bytes(socket, peer.local_addr().unwrap(), &[5; 1_400]).unwrap();
                worker.backend.flush();
                let is_through = || peer.recv(&mut [0; 1_400]).is_ok_and(|len| len == 1_400);
                is_through() && {
                    worker.backend.send_bytes(socket, peer.local_addr().unwrap(), &[5; 1_400]).unwrap();
                    worker.backend.flush();
                    is_through()
                }
            });
        }
    });
}

#[test]
fn a_neighbour_with_a_new_mac_address_is_followed() {
    on_all_paths(|_, host, path| {
        let mut worker = open(host, path, &[V4]);
        let peer = peer(V4);
        worker.settle(&peer);
        run("ip", &["link", "set", "v1", "address", "02:00:00:00:00:77"]).unwrap();
        worker.settle(&peer);
    });
}

#[test]
fn a_device_that_goes_down_or_away_is_survived() {
    on_all_paths(|_, host, path| {
        let mut worker = open(host, path, &[V4]);
        let lose = |worker: &mut Worker, script: &str| {
            let to = peer(V4);
            worker.settle(&to);
            host.sh(script).unwrap();
            let failed = worker.backend.counters().send_failed;
            for _ in 0..2_000 {
                worker.backend.send_bytes(FIRST, to.local_addr().unwrap(), b"lost").unwrap();
                worker.turn(Span::default());
            }
            assert!(worker.backend.counters().send_failed >= failed + 2_000, "{:?}", worker.backend.counters());
            let waits = worker.backend.counters().waits;
            let until = clock::monotonic().plus(Span::millis(50));
            eventually("a sleep", || worker.turn(Span::millis(50)).is_empty() && clock::monotonic() >= until);
            assert!(worker.backend.counters().waits - waits <= 4, "it spins: {:?}", worker.backend.counters());
        };
        lose(&mut worker, "ip link set eth0 down");
        host.sh("ip link set eth0 up").unwrap();
        lose(&mut worker, "ip link del eth0");
        let router = std::fs::File::open("/proc/thread-self/ns/net").unwrap();
        let router = format!("/proc/{}/fd/{}", std::process::id(), std::os::fd::AsRawFd::as_raw_fd(&router));
        host.sh(&format!(
            "ip link add eth0 up type veth peer name v1 netns {router}; ip addr add 10.8.1.2/24 dev eth0"
        ))
        .unwrap();
        run("sh", &["-ec", "ip link set v1 up; ip addr add 10.8.1.1/24 dev v1"]).unwrap();

        worker.path = Path::IoUring;
        worker.settle(&peer(V4));
    });
}

#[test]
fn workers_share_a_port_and_all_queues() {
    on_host(4, |_, host| {
        let mut workers = try_open(host, Path::AfXdp, Coalesce::Both, &[&["10.8.1.2:701", V4], &[V4]]).unwrap();
        assert!(workers[0].backend.describe().contains("4 of 4 queues"), "{}", workers[0].backend.describe());
        let peers: Vec<UdpSocket> = (0..64).map(|_| peer(V4)).collect();
        let mut round = 0;
        eventually("each worker to bypass the kernel in both directions", || {
            round += 1;
            for peer in peers.iter() {
                assert_eq!(peer.send(b"hello").unwrap(), 5);
            }
            eventually("all to arrive", || {
                for worker in &mut workers {
                    for got in worker.turn(Span::millis(1)) {
                        worker.backend.send_bytes(got.socket, got.from, &got.data).unwrap();
                    }
                    worker.backend.flush();
                }
                workers.iter().map(|worker| worker.backend.counters().bypass_received).sum::<u64>() == 64 * round
            });
            for peer in peers.iter() {
                assert_eq!(read(peer), b"hello");
            }
            let mut counters = workers.iter().map(|worker| worker.backend.counters());
            // These rounds are more than the pool has frames, so all are given back.
            round >= 100 && counters.all(|it| it.bypass_received > 0 && it.bypass_sent > 0)
        });
    });
}

#[test]
fn a_datagram_at_any_socket_and_queue_ends_a_sleep() {
    on_host(4, |_, host| {
        let own = [V4, "10.8.1.2:701", "10.8.1.2:702"];
        let mut worker = open(host, Path::AfXdp, &own);
        // The sender's port chooses the queue, so each of the twelve AF_XDP sockets gets many of these.
        for to in own.iter().cycle().take(200) {
            let peer = peer(to);
            let begun = clock::monotonic();
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    // A datagram that comes before the sleep is found without a wake-up.
                    std::thread::park_timeout(Duration::from_millis(2));
                    peer.send(b"wake").unwrap();
                });
                assert_eq!(worker.next().data, b"wake");
            });
            assert!(clock::monotonic().since(begun) < Span::secs(60), "it slept through a datagram to {to}");
        }
        let counters = worker.backend.counters();
        assert!(counters.bypass_received == 200 && counters.waits > 0, "{counters:?}");
    });
}

#[test]
fn one_senders_burst_has_the_whole_buffer_however_many_queues_there_are() {
    on_host(8, |_, host| {
        let options = SocketOptions { receive_bytes: Some(4 << 20), ..SocketOptions::default() };
        let socket = host.within(|| Socket::bind(address(V4), options).unwrap());
        let mut backends = host.within(|| Backends::open(Path::AfXdp, &[vec![&socket]], None).unwrap());
        let sleeper = Sleeper::new().unwrap();
        let waker = sleeper.waker();
        let backend = backends.make(CONFIG, vec![socket], sleeper).unwrap();
        let mut worker = Worker { backend, waker, path: Path::AfXdp };
        let peer = peer(V4);
        worker.backend.start().unwrap();
        worker.settle(&peer);
        for _ in 0..2_000 {
            assert_eq!(peer.send(&[7; 1_400]).unwrap(), 1_400);
        }
        let mut received = 0;
        eventually("the whole burst", || {
            received += worker.turn(Span::millis(10)).iter().filter(|got| got.data.len() == 1_400).count();
            received == 2_000
        });
    });
}

#[test]
fn other_traffic_passes_even_while_nobody_reads_the_frames() {
    on_host(1, |_, host| {
        host.sh("ip addr add 10.8.1.3/24 dev eth0").unwrap();
        let _worker = open(host, Path::AfXdp, &[V4, V6]);
        let flood = peer(V4);
        for _ in 0..5_000 {
            assert_eq!(flood.send(b"flood").unwrap(), 5);
        }
        for own in ["10.8.1.2:701", "10.8.1.3:700", "[fd08:1::2]:701"] {
            let other = host.within(|| UdpSocket::bind(own).unwrap());
            other.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
            peer(own).send(b"not ours").unwrap();
            assert_eq!(read(&other), b"not ours");
        }
        for own in [V4, V6] {
            let listener = host.within(|| TcpListener::bind(own).unwrap());
            let sent: Vec<u8> = (0..=250).cycle().take(40_000).collect();
            let mut received = Vec::new();
            TcpStream::connect(own).unwrap().write_all(&sent).unwrap();
            listener.accept().unwrap().0.read_to_end(&mut received).unwrap();
            assert!(received == sent, "TCP at the same port of {own}");
        }
    });
}

#[test]
fn another_program_is_named_and_left_alone() {
    on_host(1, |_, host| {
        let mut first = open(host, Path::AfXdp, &[V4]);
        let refused = try_open(host, Path::AfXdp, Coalesce::Off, &[&["10.8.1.2:701"]]).err().unwrap().to_string();
        assert!(refused.contains("eth0 already has the XDP program `ordain` with id"), "{refused}");
        first.settle(&peer(V4));
        assert!(has_program(host));
        drop(first);
        // A child that another test has just forked holds the link until it executes its program.
        eventually("the program to go", || !has_program(host));
        open(host, Path::AfXdp, &[V4]).settle(&peer(V4));
    });
}

#[test]
fn af_xdp_is_taken_only_by_name_and_says_why_not() {
    on_host(1, |_, host| {
        let auto = try_open(host, Path::Auto, Coalesce::Off, &[&[V4]]).unwrap();
        assert!(auto[0].backend.describe().starts_with("io_uring") && !has_program(host));
        let declines = |own, why: &str| {
            let said = try_open(host, Path::AfXdp, Coalesce::Off, &[&[own]]).err().unwrap().to_string();
            assert!(said.contains(why) && !has_program(host), "{said}");
        };
        declines("127.0.0.1:700", "127.0.0.1 is not the address of a network device");
        host.sh("ip link add switch up type bridge; ip addr add 10.8.9.2/24 dev switch").unwrap();
        declines("10.8.9.2:700", "the driver of switch does not support native XDP");

        host.sh("ip link set eth0 mtu 9000").and_then(|()| run("ip", &["link", "set", "v1", "mtu", "9000"])).unwrap();
        declines(V4, "the driver of eth0 does not support native XDP at its MTU of 9000");
    });
}

#[test]
fn plain_sockets_batch_both_ways_and_survive_a_failed_send() {
    on_host(1, |_, host| {
        let mut worker = open(host, Path::Plain, &[V4]);
        let own = address(V4);
        // Lengths that rise share no batch. The kernel refuses the broadcast address, and the receiver the last length.
        let lens = || (1..=20).chain([500; 20]);
        for len in lens() {
            let to = if len == 10 { address("10.8.1.255:700") } else { own };
            worker.backend.send_bytes(FIRST, to, &vec![7; len]).unwrap();
        }
        worker.backend.flush();
        let sent = *worker.backend.counters();
        assert_eq!((sent.enters, sent.batched, sent.send_failed_forbidden), (3, 20, 1));
        host.within(|| peer(V4)).send(&[7; 4_001]).unwrap();
        eventually("the kernel to have more", || worker.backend.more());
        let mut got = Vec::new();
        eventually("all to arrive", || {
            got.extend(worker.turn(Span::millis(10)).iter().map(|got| got.data.len()));
            got.len() == 39 && worker.backend.counters().truncated == 1
        });
        assert!(got.into_iter().eq(lens().filter(|len| *len != 10)));
        assert_eq!(worker.backend.counters().merged, 20);
    });
}

/// Each of these makes the kernel refuse to send, so a refusal shows that the kernel has had the datagram.
#[test]
fn the_kernel_sends_what_a_later_policy_or_rule_covers() {
    let check = |own: &str, table: &str, what: &str, action: &str| {
        on_host(1, |_, host| {
            // None of these covers it.
            host.sh("ip xfrm policy add dst 10.8.9.0/24 dir out tmpl proto esp; ip rule add dport 53 prohibit
                     ip xfrm policy add dst ::/0 proto tcp dir out action block; ip -6 rule add ipproto tcp prohibit")
                .unwrap();
            let mut worker = open(host, Path::AfXdp, &[own]);
            let peer = peer(own);
            worker.settle(&peer);
            host.sh(&format!("ip {table} add {what} {action}")).unwrap();
            let mut is_refused = || {
                let before = *worker.backend.counters();
                worker.backend.send_bytes(FIRST, peer.local_addr().unwrap(), b"lost").unwrap();
                worker.turn(Span::millis(5));
                worker.turn(Span::millis(5));
                let after = worker.backend.counters();
                after.bypass_sent == before.bypass_sent && after.send_failed_forbidden > before.send_failed_forbidden
            };
            // One datagram a second takes the stack anyway. For longer than that, so that the hop is read again.
            eventually(what, || (0..300).all(|_| is_refused()));
            host.sh(&format!("ip {table} del {what}")).unwrap();
            worker.settle(&peer);
        });
    };
    std::thread::scope(|scope| {
        for (own, table, what, action) in [
            (V4, "xfrm policy", "src 10.8.1.2 dst 10.8.0.0/16 dir out", "action block"),
            (V6, "xfrm policy", "dst fd08:1::1 proto udp sport 700 dir out", "action block"),
            (V4, "rule", "ipproto udp sport 700", "prohibit"),
            (V6, "-6 rule", "to fd08:1::/64 dport 1024-65534", "prohibit"),
            (V6, "-6 rule", "from fd08:1::2", "prohibit"),
        ] {
            let thread = std::thread::Builder::new().name(what.to_owned());
            thread.spawn_scoped(scope, move || check(own, table, what, action)).unwrap();
        }
    });
}

#[test]
fn nothing_arrives_in_clear_past_a_policy() {
    on_host(2, |_, host| {
        host.sh("ip xfrm policy add dst 10.8.1.2 proto udp dport 700 dir in tmpl proto esp").unwrap();
        let mut worker = open(host, Path::AfXdp, &[V4, "10.8.1.2:701"]);
        let covered = peer(V4);
        covered.send(b"in clear").unwrap();
        eventually("the kernel to drop it", || host.sh("grep -q 'InTmplMismatch.*1' /proc/net/xfrm_stat").is_ok());
        assert!(worker.turn(Span::millis(1)).is_empty());
        worker.settle(&peer("10.8.1.2:701"));
        host.sh("ip xfrm policy flush").unwrap();
        worker.settle(&covered);
    });
}

/// A device that leaves its namespace and returns keeps its XDP program, but loses its AF_XDP sockets. Like a driver
/// that cannot redirect, it then drops whatever the program redirects.
#[test]
fn af_xdp_is_given_up_if_redirected_datagrams_do_not_arrive() {
    on_host(1, |links, host| {
        let mut worker = open(host, Path::AfXdp, &[V4]);
        worker.settle(&peer(V4));
        let elsewhere = Host::make(links, 2, 1).unwrap();
        // The device must keep its index, or the program would pass all its frames.
        elsewhere.sh("ip link del eth0").unwrap();
        host.sh(&format!("ip link set eth0 netns {}", elsewhere.path())).unwrap();
        elsewhere.sh(&format!("ip link set eth0 netns {}", host.path())).unwrap();
        host.sh("ip link set eth0 up; ip addr add 10.8.1.2/24 dev eth0").unwrap();
        assert!(has_program(host));

        worker.path = Path::IoUring;
        worker.settle(&peer(V4));
        assert!(!has_program(host) && worker.backend.counters().bypass_failed == 1, "{:?}", worker.backend.counters());
        assert!(worker.backend.describe().contains("redirects do not arrive"), "{}", worker.backend.describe());
    });
}

#[test]
fn zero_copy_is_ruled_out_if_a_frame_may_exceed_a_buffer() {
    on_host(1, |_, host| {
        host.sh("ip link set eth0 mtu 3000").unwrap();
        let mut worker = open(host, Path::AfXdp, &[V4]);
        worker.settle(&peer(V4));
        assert!(worker.backend.describe().contains("zero copy needs an MTU of at most 1766"));
    });
}
