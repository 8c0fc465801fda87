//! Devices and routers with a small MTU: the path MTU is discovered, and what needs fragments still gets them.
use std::net::SocketAddr;

use ordain::{Ask, Client, Identity, NodeId, Options, Span};
use serde_json::Value;

use crate::support::network::run;
use crate::support::routed::{CLIENT, HOSTS, Routed, on_routed, router};
use crate::support::{Cluster, ordain, printed, tx_id, wait_for, wait_until};

fn ipv4(n: u8) -> String {
    format!("10.8.{n}.2")
}

fn ipv6(n: u8) -> String {
    format!("fd08:{n}::2")
}

fn set_mtu(net: &Routed, hosts: &[u8], mtu: usize) {
    for host in hosts {
        net.sh(*host, &format!("ip link set eth0 mtu {mtu}"));
        router(&format!("ip link set v{host} mtu {mtu}"));
    }
}

/// The router forwards nothing longer than 1300 bytes, and says so by ICMP.
fn lower_router_mtu() {
    for n in HOSTS {
        router(&format!(
            "ip route add 10.8.{n}.2 dev v{n} mtu lock 1300; ip route add fd08:{n}::2 dev v{n} mtu lock 1300"
        ));
    }
}

fn drop_fragments() {
    router(
        "nft add rule inet router forward 'ip frag-off & 0x3fff != 0' drop
         nft add rule inet router forward exthdr frag exists drop",
    );
}

fn drop_icmp() {
    router(
        "nft add rule inet router output icmp type destination-unreachable drop
         nft add rule inet router output icmpv6 type packet-too-big drop",
    );
}

fn assert_found_and_served(net: &Routed, cluster: &Cluster, payload: usize) {
    net.load(ordain());
    for id in cluster.ids() {
        cluster.wait_log(id, &format!("carries datagrams of {payload} bytes at most"));
    }
    net.assert_serves(CLIENT, &ordain);
    net.wait_well(CLIENT);
}

#[ignore = "long"]
#[test]
fn small_mtu_of_the_hosts_is_found_and_nothing_is_fragmented() {
    for (mtu, host, payload) in [(1_460, ipv4 as fn(u8) -> String, 1_432), (1_280, ipv4, 1_252), (1_280, ipv6, 1_232)] {
        on_routed(|net| {
            set_mtu(net, &HOSTS, mtu);
            drop_fragments();
            let cluster = net.start(host, &[]);
            net.load(ordain());
            assert_eq!(HOSTS.map(|host| net.fragmented(host)), [0; 4], "MTU {mtu}");
            assert_found_and_served(net, &cluster, payload);
        });
    }
}

#[ignore = "long"]
#[test]
fn router_with_a_low_mtu_is_found_with_and_without_icmp_where_fragments_are_dropped() {
    for (host, payload) in [(ipv4 as fn(u8) -> String, 1_272), (ipv6, 1_252)] {
        for has_icmp in [true, false] {
            on_routed(|net| {
                lower_router_mtu();
                drop_fragments();
                if !has_icmp {
                    drop_icmp();
                }
                assert_found_and_served(net, &net.start(host, &["wire.payload=1452"]), payload);
            });
        }
    }
}

#[ignore = "long"]
#[test]
fn library_learns_that_its_path_mtu_has_fallen_and_loses_nothing() {
    on_routed(|net| {
        let cluster = net.start(ipv4, &[]);
        let address = |id| SocketAddr::new(ipv4(id).parse().unwrap(), cluster.client_address(id).port());
        let identity = Identity::derive(&cluster.key(), "billing").unwrap();
        let servers = ordain::Cluster::new(cluster.ids().map(address).collect(), &identity);
        // The client runs on the router. Its requests fill datagrams to within a few bytes.
        let mut client = Client::connect(servers, Options { timeout: Span::secs(60), ..Options::default() }).unwrap();
        let mut burst = |first: u64| {
            let mut sent = 0;
            let mut done = 0;
            wait_until("all answers", || {
                let ask = |number| Ask { tx: tx_id(number), participants: &IDS, depth: 0, user: 0 };
                sent +=
                    (first + sent..first + 100).take_while(|n| client.try_send(&ask(*n), b"").is_ok()).count() as u64;
                client.poll(Span::millis(10)).unwrap();
                done += std::iter::from_fn(|| client.next_sent()).inspect(|done| assert!(done.result.is_ok())).count();
                done == 100
            });
            assert_eq!(client.counters().send_failed, 0);
        };
        let has_fragmented = || run("sh", &["-c", "nstat -as IpFragOKs | grep -q Frag"]).is_ok();
        burst(0);
        set_mtu(net, &HOSTS, 1_280);
        let mut firsts = (1..).map(|round| 100 * round);
        wait_for("a datagram that is too long", || firsts.next().map(&mut burst).filter(|()| has_fragmented()));
        let count = || {
            let counted = std::process::Command::new("nstat").args(["-as", "IpFragOKs"]).output().unwrap().stdout;
            String::from_utf8(counted).unwrap().split_whitespace().find_map(|word| word.parse::<u32>().ok()).unwrap()
        };
        // A batch is written before the kernel can refuse it. A burst fills five datagrams at most.
        let of_first_batch = count();
        firsts.take(3).for_each(burst);
        assert!(of_first_batch <= 5 && count() == of_first_batch, "{of_first_batch}, then {}", count());
    });
}

const IDS: [NodeId; 2] = [NodeId::new(1), NodeId::new(2)];

#[ignore = "long"]
#[test]
fn payload_beyond_the_mtu_works() {
    on_routed(|net| assert_found_and_served(net, &net.start(ipv4, &["wire.payload=8972"]), 1_472));
}

#[ignore = "long"]
#[test]
fn clients_whose_path_carries_less_than_the_least_payload_get_fragments() {
    on_routed(|net| {
        set_mtu(net, &[CLIENT], 576);
        let _cluster = net.start(ipv4, &[]);
        net.load(ordain());
        net.assert_serves(CLIENT, &ordain);
        net.wait_well(CLIENT);
    });
}

/// The hosts' kernels record no path MTU below 1,280 bytes, so they refuse nothing, and the router must fragment.
#[ignore = "long"]
#[test]
fn a_path_narrower_than_the_kernel_believes_gets_fragments_in_both_directions() {
    for settings in [&[][..], &["engine.path=af_xdp"]] {
        on_routed(|net| {
            for n in HOSTS {
                net.sh(n, "echo 1280 >/proc/sys/net/ipv4/route/min_pmtu");
                router(&format!("ip route add 10.8.{n}.2 dev v{n} mtu lock 576"));
            }
            let _cluster = net.start(ipv4, settings);
            let data = "x".repeat(1_000);
            printed(&mut net.client(CLIENT, ordain(), &format!("order --participants 1 --timeout 30s --data {data}")));
            let load = "load --json --rate 20 --duration 1s --warmup 0s --timeout 30s --data-bytes 1000";
            let report: Value = serde_json::from_str(&printed(&mut net.client(CLIENT, ordain(), load))).unwrap();
            assert!(report["unanswered"] == 0 && report["ordered"].as_u64() > Some(0), "{report}");
            net.assert_serves(CLIENT, &ordain);
        });
    }
}
