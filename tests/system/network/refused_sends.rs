//! A host that refuses its own sends is named, with the fix, for as long as that lasts.
use std::sync::mpsc;

use ordain::{Connector, NodeId, Options, Span};

use crate::support::lan::{Addressing, Lan};
use crate::support::network::in_own_network;
use crate::support::routed::router;
use crate::support::status::text;
use crate::support::{TIMEOUT, ordain, tx_id, wait_until};

const FIREWALL: &str = "(Operation not permitted): allow outgoing UDP in the sending host's firewall";
const OPEN_FIREWALL: &str = "nft delete table inet own";

fn firewall(matching: &str) -> String {
    format!(
        "nft 'add table inet own; add chain inet own out {{ type filter hook output priority 0; }}
              add rule inet own out {matching} drop'"
    )
}

/// All that a command prints. It gets a copy of the configuration, so it finds no server's files and uses the network.
fn printed_elsewhere(lan: &Lan, args: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    for name in ["ordain.toml", "cluster.key"] {
        std::fs::copy(lan.cluster.file(name), dir.path().join(name)).unwrap();
    }
    let output = ordain().args(args.split(' ')).arg("--config").arg(dir.path().join("ordain.toml")).output().unwrap();
    text(&[output.stdout, output.stderr].concat())
}

fn local_status(lan: &Lan) -> String {
    lan.cluster.run("status").out
}

/// The script `fault` on the host of server 1 is reported in these words, once, until `repair` has run.
fn assert_named(lan: &Lan, fault: &str, words: &str, repair: &str, status: impl Fn(&Lan) -> String) {
    let earlier = lan.cluster.log(1).len();
    let log = || lan.cluster.log(1).split_off(earlier);
    lan.sh(1, fault);
    wait_until("the status to name the refusal", || {
        let status = status(lan);
        status.contains("the host of server 1 refuses to send datagrams to") && status.contains(words)
    });
    lan.sh(1, repair);
    wait_until("the log to say that it has ended", || log().contains("server 1 can send to"));
    wait_until("the status to be clear", || !status(lan).contains("refuses to send"));
    assert_eq!(log().matches(words).count(), 1, "{}", log());
    lan.wait_well();
}

fn firewall_between_servers_is_named(addressing: Addressing, settings: &[&str]) {
    in_own_network(|_| {
        let lan = Lan::start(3, addressing, settings);
        let fault = firewall(&format!("udp sport {}", lan.cluster.peer_address(1).port()));
        assert_named(&lan, &fault, FIREWALL, OPEN_FIREWALL, |lan| printed_elsewhere(lan, "status"));
        assert!(!lan.cluster.log(2).contains("refuses to send"), "{}", lan.cluster.log(2));
    });
}

#[ignore = "long"]
#[test]
fn a_firewall_is_named_by_default() {
    firewall_between_servers_is_named(Addressing::Ipv4, &[]);
}

#[ignore = "long"]
#[test]
fn a_firewall_is_named_with_plain_sockets_egress_and_ipv6() {
    firewall_between_servers_is_named(Addressing::Ipv6, &["engine.path=plain", "engine.map=order | ingress | egress"]);
}

/// Most datagrams pass the firewall then, but not those that take the network stack.
#[ignore = "long"]
#[test]
fn a_firewall_is_named_with_af_xdp() {
    firewall_between_servers_is_named(Addressing::Ipv4, &["engine.path=af_xdp"]);
}

#[ignore = "long"]
#[test]
fn a_missing_route_a_lost_address_and_a_rule_for_the_clock_are_named() {
    in_own_network(|_| {
        let lan = Lan::start(3, Addressing::Ipv4, &[]);
        let no_route = "there is no route; bring the link up or add a route (see `ip route get 10.8.2.2`)";
        assert_named(&lan, "ip route add blackhole 10.8.2.2", no_route, "ip route del 10.8.2.2", local_status);

        let restore = "ip addr add 10.8.1.2/24 dev eth0; ip route add 10.8.0.0/16 dev eth0";
        assert_named(&lan, "ip addr del 10.8.1.2/24 dev eth0", "the source address is missing", restore, local_status);

        let ports = [lan.cluster.peer_address(1), lan.cluster.client_address(1)].map(|address| address.port());
        let other_ports = firewall(&format!("udp sport != {}-{}", ports[0], ports[1]));
        assert_named(&lan, &other_ports, FIREWALL, OPEN_FIREWALL, local_status);
    });
}

#[ignore = "long"]
#[test]
fn a_firewall_that_drops_answers_to_clients_is_named() {
    in_own_network(|_| {
        let lan = Lan::start(1, Addressing::Ipv4, &[]);
        let fault = firewall(&format!("udp sport {}", lan.cluster.client_address(1).port()));
        let while_asked = |lan: &Lan| {
            printed_elsewhere(lan, "status");
            local_status(lan)
        };
        assert_named(&lan, &fault, FIREWALL, OPEN_FIREWALL, while_asked);
        assert!(lan.cluster.log(1).contains("cannot send to clients"));
    });
}

#[test]
fn clients_name_the_firewall_of_their_own_host() {
    in_own_network(|_| {
        let lan = Lan::start(1, Addressing::Ipv4, &[]);
        router(&firewall("udp dport > 0"));
        let refusal = format!("this host refuses to send datagrams to {} {FIREWALL}", lan.cluster.client_address(1));
        for args in ["order --participants 7 --timeout 500ms", "query stream --timeout 500ms", "status"] {
            let printed = printed_elsewhere(&lan, args);
            assert!(printed.contains(&refusal), "{args}: {printed}");
        }

        let (tell, warnings) = mpsc::channel();
        let connector =
            Connector::from(lan.cluster.addresses()).on_warning(move |text| drop(tell.send(text.to_owned())));
        let mut client =
            connector.client(Options { timeout: Span::secs(TIMEOUT.as_secs()), ..Options::default() }).unwrap();
        wait_until("several refusals", || {
            client.poll(Span::millis(10)).unwrap();
            client.counters().send_failed >= 3
        });
        router(OPEN_FIREWALL);
        client.send(tx_id(1), &[NodeId::new(7)], b"").unwrap();
        let warnings: Vec<_> = warnings.try_iter().filter(|text| text.contains("this host")).collect();
        let [begun, ended] = &warnings[..] else { panic!("{warnings:?}") };
        assert!(begun.contains(&refusal), "{begun}");
        assert_eq!(ended, "this host can send datagrams to server 1 again");
    });
}

#[ignore = "long"]
#[test]
fn stop_names_the_firewall_of_its_own_host() {
    in_own_network(|_| {
        let lan = Lan::start(3, Addressing::Ipv4, &[]);
        // The last rule passes the questions for the status, which are long, and refuses only the requests to stop.
        for (matching, id) in [("udp dport > 0", 1), ("ip daddr 10.8.3.2", 3), ("udp length < 300", 1)] {
            router(&firewall(matching));
            let address = lan.cluster.client_address(id);
            let refusal =
                format!("server {id} is unreachable, because this host refuses to send datagrams to {address}");
            // If a server is late with its status, that is named first.
            wait_until(&refusal, || {
                let printed = printed_elsewhere(&lan, "stop --all");
                assert!(!printed.contains("has stopped"), "{matching}: {printed}");
                printed.contains(&refusal)
            });
            router(OPEN_FIREWALL);
        }
        lan.wait_well();
    });
}

#[ignore = "long"]
#[test]
fn load_names_the_missing_route_of_its_own_host() {
    in_own_network(|_| {
        let lan = Lan::start(3, Addressing::Ipv4, &[]);
        let load = "load --test-ids --rate 100 --duration 500ms --warmup 0s";
        // It runs without one server, and does not begin without any.
        for route in ["10.8.3.2", "10.8.0.0/22"] {
            router(&format!("ip route add unreachable {route}"));
            let printed = printed_elsewhere(&lan, load);
            assert!(printed.contains("this host refuses to send"), "{printed}");
            assert!(printed.contains("there is no route"), "{printed}");
        }
    });
}
