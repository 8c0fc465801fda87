//! Addresses as hosts have them: several on a host or for a name, the loopback for a host's own name, zones, families.
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use crate::support::routed::{CLIENT, HOSTS, Routed, on_routed, router};
use crate::support::status::wait_status;
use crate::support::{Cluster, ordain, printed};

fn name(n: u8) -> String {
    format!("ord-{n}")
}

/// Checks that a client gets the metrics of server `id` at an address.
fn assert_metrics(net: &Routed, cluster: &Cluster, id: u8, address: &str) {
    cluster.wait_log(id, "metrics: http://");
    let get = format!("exec 3<>/dev/tcp/{address}/9100; printf 'GET /metrics HTTP/1.0\\r\\n\\r\\n' >&3; cat <&3");
    let page = printed(&mut net.on(CLIENT, Command::new("bash").args(["-ec", &get])));
    assert!(page.contains("ordain_"), "{page}");
}

const METRICS: [&str; 2] = ["metrics.port=9100", "metrics.listen=host"];

/// The names lead to each host's second address, but to 127.0.1.1 on the host itself.
fn answers_from_the_address_that_was_asked(second: fn(u8) -> String) {
    on_routed(|net| {
        for host in HOSTS {
            net.name(host, |n| if n == host { "127.0.1.1".to_owned() } else { second(n) });
        }
        // A firewall passes only what comes from the cluster's addresses. Only server 1 knows which is its own.
        net.name(1, second);
        router(
            "nft add rule inet router forward ip saddr { 10.8.1.2, 10.8.2.2, 10.8.3.2 } drop
             nft add rule inet router forward ip6 saddr { fd08:1::2, fd08:2::2, fd08:3::2 } drop",
        );
        let cluster = net.start(name, &METRICS);
        net.wait_well(CLIENT);
        for id in cluster.ids() {
            // The clocks' own datagrams pass too.
            wait_status(&cluster, id, |server| server["metrics"]["order"]["clock_distrust"] == 0);
            assert_metrics(net, &cluster, id, &second(id));
        }
        net.assert_serves(CLIENT, &ordain);
        net.load(ordain());
        router("nft flush chain inet router forward");
        net.assert_serves(2, &ordain);
        printed(&mut net.client(CLIENT, ordain(), "stop --all"));
        for id in cluster.ids() {
            cluster.wait_log(id, "stopped gracefully");
        }
    });
}

#[ignore = "long"]
#[test]
fn server_on_all_addresses_answers_from_the_one_that_was_asked() {
    answers_from_the_address_that_was_asked(|n| format!("10.8.{n}.3"));
}

#[ignore = "long"]
#[test]
fn server_on_all_addresses_answers_from_the_one_that_was_asked_in_ipv6() {
    answers_from_the_address_that_was_asked(|n| format!("fd08:{n}::3"));
}

#[test]
fn single_server_whose_own_name_leads_to_the_loopback_is_reached_from_outside() {
    on_routed(|net| {
        net.name(1, |_| "127.0.1.1".to_owned());
        let mut cluster =
            Cluster::prepare(1, &["server.1.host=ord-1", "engine.map=order | ingress+ingress"]).made_open();
        cluster.spawn_by(net.on(1, &ordain()), 1, &[]);
        cluster.wait_log(1, "ready: instance");
        for address in ["10.8.1.2", "10.8.1.3", "[fd08:1::2]", "[fd08:1::3]", "[fe80::1%lan0]"] {
            let server = format!("{address}:{}", cluster.client_address(1).port());
            let mut order = net.on(CLIENT, &ordain());
            order.args(["order", "--participants", "1", "--timeout", "30s", "--servers", &server, "--key"]);
            printed(order.arg(cluster.key_file("billing")));
        }
    });
}

#[ignore = "long"]
#[test]
fn names_may_have_several_addresses_in_any_order_and_not_the_same_everywhere() {
    on_routed(|net| {
        net.name(1, |n| format!("10.8.{n}.2 10.8.{n}.3 fd08:{n}::3"));
        net.name(2, |n| format!("fd08:{n}::3 10.8.{n}.3 10.8.{n}.2"));
        // Nobody has the first of these.
        net.name(3, |n| format!("10.8.{n}.9 10.8.{n}.3 10.8.{n}.2 fd08:{n}::3"));
        let cluster = net.start(name, &METRICS);
        cluster.wait_log(3, "this host does not have 10.8.3.9");
        for address in ["10.8.N.2", "10.8.N.3", "fd08:N::3"] {
            net.name(CLIENT, |n| address.replace('N', &n.to_string()));
            net.wait_well(CLIENT);
            net.assert_serves(CLIENT, &ordain);
            assert_metrics(net, &cluster, 2, &address.replace('N', "2"));
        }
        net.sh(3, "ip addr add 10.8.3.9/24 dev eth0");
        net.name(CLIENT, |n| if n == 3 { "10.8.3.9".to_owned() } else { format!("10.8.{n}.2") });
        net.wait_well(CLIENT);
    });
}

#[ignore = "long"]
#[test]
fn servers_try_the_next_address_of_a_name_that_stays_silent() {
    on_routed(|net| {
        for host in HOSTS {
            net.name(host, |n| format!("10.8.{n}.2 10.8.{n}.3"));
        }
        router("nft add rule inet router forward ip daddr { 10.8.1.2, 10.8.2.2, 10.8.3.2 } drop");
        net.name(CLIENT, |n| format!("10.8.{n}.3"));
        let _cluster = net.start(name, &[]);
        net.wait_well(CLIENT);
    });
}

#[test]
fn commands_try_all_addresses_of_a_name_and_follow_it() {
    on_routed(|net| {
        for host in HOSTS {
            net.name(host, |n| format!("10.8.{n}.2 10.8.{n}.3"));
        }
        net.name(CLIENT, |n| format!("10.8.{n}.2"));
        let _cluster = net.start(name, &[]);
        net.wait_well(CLIENT);
        let order = || printed(&mut net.client(CLIENT, ordain(), "order --participants 7 --timeout 30s"));
        let mut follow = net.client(CLIENT, ordain(), "query participant 7 --follow --limit 2 --timeout 30s --json");
        let mut follow = follow.stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(follow.stdout.take().unwrap()).lines();
        order();
        lines.next().unwrap().unwrap();
        let first = "{ 10.8.1.2, 10.8.2.2, 10.8.3.2 }";
        router(&format!("nft add rule inet router forward ip saddr 10.8.{CLIENT}.0/24 ip daddr {first} drop"));
        router(&format!("nft add rule inet router forward ip daddr 10.8.{CLIENT}.0/24 ip saddr {first} drop"));
        net.name(CLIENT, |n| format!("10.8.{n}.2 10.8.{n}.3"));
        order();
        assert!(follow.wait().unwrap().success() && lines.count() == 1);
        net.wait_well(CLIENT);
    });
}

#[test]
fn all_use_ipv6_if_one_name_has_nothing_else() {
    on_routed(|net| {
        for host in HOSTS {
            net.name(host, |n| if n == 3 { "fd08:3::2".to_owned() } else { format!("10.8.{n}.2 fd08:{n}::2") });
        }
        let _cluster = net.start(name, &[]);
        net.wait_well(CLIENT);
        net.assert_serves(CLIENT, &ordain);
    });
}

#[ignore = "long"]
#[test]
fn link_local_addresses_work_with_their_zone() {
    on_routed(|net| {
        let cluster = net.start(|n| format!("fe80::{n}%lan0"), &METRICS);
        net.wait_well(CLIENT);
        net.assert_serves(CLIENT, &ordain);
        net.load(ordain());
        assert_metrics(net, &cluster, 1, "fe80::1%lan0");
    });
}

#[test]
fn servers_behind_address_translation_need_one_line_in_the_shared_file() {
    on_routed(|net| {
        router(
            "nft add table ip cloud
             nft 'add chain ip cloud inbound { type nat hook prerouting priority -100 ; }'
             nft 'add chain ip cloud outbound { type nat hook postrouting priority 100 ; }'
             for n in 1 2 3; do
               nft add rule ip cloud inbound ip daddr 198.51.100.$n dnat to 10.8.$n.2
               nft add rule ip cloud outbound ip saddr 10.8.$n.2 snat to 198.51.100.$n
             done",
        );
        let cluster = net.start(|n| format!("198.51.100.{n}"), &[&METRICS[..], &["listen=all"]].concat());
        net.wait_well(CLIENT);
        net.assert_serves(CLIENT, &ordain);
        for id in cluster.ids() {
            wait_status(&cluster, id, |server| server["metrics"]["order"]["clock_distrust"] == 0);
        }
        assert_metrics(net, &cluster, 2, "198.51.100.2");

        let without_line = std::fs::read_to_string(cluster.config()).unwrap();
        std::fs::write(cluster.config(), format!("listen = \"all\"\n{without_line}")).unwrap();
        let run = |args: &str| {
            let mut command = ordain();
            command.args(args.split(' ')).arg("--config").arg(cluster.config());
            let output = net.on(2, &command).output().unwrap();
            (output.status.code(), String::from_utf8(output.stderr).unwrap())
        };
        let (code, said) = run("config check");
        assert_eq!(code, Some(0), "{said}");
        for (args, words) in [
            ("config check --set listen=host", "put the line `listen = \"all\"`"),
            ("serve --id 2 --set listen=host", "put the line `listen = \"all\"`"),
            ("serve", "pass --id N and also set listen"),
            ("serve --id 2 --set server.3.host=10.8.2.2", "this is the host of server 3"),
        ] {
            let (code, said) = run(args);
            assert!(code == Some(2) && said.contains(words), "{args}: {code:?}: {said}");
        }
    });
}

#[test]
fn hosts_that_cannot_work_are_refused_with_cause_and_fix() {
    on_routed(|net| {
        net.name(1, |n| if n == 3 { "fd08:3::2".to_owned() } else { format!("10.8.{n}.2") });
        let dir = tempfile::tempdir().unwrap();
        let run = |args: &str| {
            let args = args.replace("DIR", dir.path().to_str().unwrap());
            let output = net.on(1, ordain().args(args.split(' '))).output().unwrap();
            (output.status.code(), String::from_utf8(output.stderr).unwrap())
        };
        assert_eq!(run("init DIR/d --development --hosts fe80::1%lan0,[fe80::2%lan0],fe80::3%lan0").0, Some(0));
        assert!(std::fs::read_to_string(dir.path().join("d/ordain.toml")).unwrap().contains("\npayload = 1452"));
        // The disk of this host may be too small for the default archive, which would be warned of.
        assert_eq!(run("config check DIR/d/ordain.toml --set archive.size=1MiB"), (Some(0), String::new()));
        let check = "config check DIR/d/ordain.toml --set";
        let serve = "serve --id 1 --config DIR/d/ordain.toml --set";
        for (args, cause) in [
            ("init DIR/e --hosts fe80::1,fe80::2,fe80::3", "as a zone, like fe80::1%eth0"),
            ("init DIR/e --hosts 10.8.1.2,fd08:2::2,10.8.3.2", "give every host an IPv4 address"),
            ("init DIR/e --hosts ord-1,ord-2,ord-3", "server 3 (ord-3) has only fd08:3::2"),
            (&format!("{check} server.2.host=fe80::2"), "as a zone"),
            (&format!("{check} server.2.host=fe80::2%eth7"), "eth7 is not an interface of this host"),
            (&format!("{check} server.2.host=ord-2"), "server 2 (ord-2) has only 10.8.2.2"),
            (&format!("{serve} server.1.host=fe80::1%eth7"), "eth7 is not an interface of this host"),
            (&format!("{serve} server.2.host=10.8.2.2"), "IPv4 and IPv6 are mixed"),
            ("order --participants 1 --servers [fe80::1]:7101 --key DIR/k", "as a zone"),
        ] {
            run("keygen --client k --config DIR/d/ordain.toml DIR/k");
            let (code, reported) = run(args);
            assert!(code == Some(2) && reported.contains(cause), "{args}: {code:?}: {reported}");
        }
    });
}
