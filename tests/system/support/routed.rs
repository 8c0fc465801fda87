//! Hosts with their own addresses, names and MTU, joined by a router: three for servers and one for clients.
//!
//! Host N has 10.7.N.2 and fd07:N::2 as its first addresses, and .3 and ::3 beside them. The router is the test's own
//! network. All hosts also share a link, `lan0`, where host N is fe80::N.
use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use serde_json::Value;

use super::network::{in_own_network, run};
use super::{Cluster, ordain, wait_until};

/// The host of the clients.
pub(crate) const CLIENT: u8 = 4;
pub(crate) const HOSTS: [u8; 4] = [1, 2, 3, CLIENT];

pub(crate) struct Routed {
    dir: tempfile::TempDir,
    /// For each host, a process that holds its namespaces until its input is closed.
    holders: Vec<Child>,
}

pub(crate) fn on_routed(test: impl FnOnce(&Routed) + Send) {
    in_own_network(|_| test(&Routed::make()));
}

/// Runs a script on the router.
#[track_caller]
pub(crate) fn router(script: &str) {
    run("sh", &["-ec", script]).unwrap();
}

/// What a command that must succeed prints.
#[track_caller]
pub(crate) fn printed(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let [out, err] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    assert!(output.status.success(), "{command:?}: {out}{err}");
    out
}

impl Routed {
    fn make() -> Self {
        let mut made = Self { dir: tempfile::tempdir().unwrap(), holders: Vec::new() };
        let no_dad = "echo 0 > /proc/sys/net/ipv6/conf/default/accept_dad";
        router(&format!(
            "{no_dad}; echo 1 > /proc/sys/net/ipv4/ip_forward; echo 1 > /proc/sys/net/ipv6/conf/all/forwarding
             ip link add lan up type bridge mcast_snooping 0; nft add table inet router
             nft 'add chain inet router forward {{ type filter hook forward priority 0 ; }}'
             nft 'add chain inet router output {{ type filter hook output priority 0 ; }}'"
        ));
        for n in HOSTS {
            let holder = Command::new("unshare").args(["-n", "-m", "cat"]).stdin(Stdio::piped()).spawn().unwrap();
            let pid = holder.id();
            made.holders.push(holder);
            wait_until("a host", || fs::read_to_string(format!("/proc/{pid}/comm")).unwrap() == "cat\n");
            made.name(n, |_| String::new());
            made.sh(n, &format!("{no_dad}; mount --bind {} /etc/hosts", made.names_of(n).display()));
            made.sh(n, "mount --bind /dev/null /etc/resolv.conf");
            router(&format!(
                "ip link add v{n} up type veth peer name eth0 netns {pid}
                 ip link add l{n} up master lan type veth peer name lan0 netns {pid}
                 ip addr add 10.7.{n}.1/24 dev v{n}; ip addr add fd07:{n}::1/64 dev v{n}"
            ));
            let script = format!(
                "for link in lo eth0 lan0; do ip link set $link up; done; ip addr add fe80::{n}/64 dev lan0
                 ip addr add 10.7.{n}.2/24 dev eth0; ip addr add 10.7.{n}.3/24 dev eth0
                 ip addr add fd07:{n}::2/64 dev eth0; ip addr add fd07:{n}::3/64 dev eth0 preferred_lft 0
                 ip route add default via 10.7.{n}.1; ip route add default via fd07:{n}::1"
            );
            made.sh(n, &script);
        }
        made
    }

    fn names_of(&self, host: u8) -> PathBuf {
        self.dir.path().join(format!("hosts-{host}"))
    }

    /// Says which addresses the name `ord-N` of each server has on a host.
    pub(crate) fn name(&self, host: u8, addresses: impl Fn(u8) -> String) {
        let lines = |n| addresses(n).split_whitespace().map(|ip| format!("{ip} ord-{n}\n")).collect::<String>();
        fs::write(self.names_of(host), (1..=3).map(lines).collect::<String>()).unwrap();
    }

    /// The same command, on a host.
    pub(crate) fn on(&self, host: u8, command: &Command) -> Command {
        let mut entered = Command::new("nsenter");
        entered.args(["-n", "-m", "-t", &self.holders[usize::from(host) - 1].id().to_string()]);
        entered.arg(command.get_program()).args(command.get_args()).env("RESOLV_MULTI", "on");
        entered
    }

    #[track_caller]
    pub(crate) fn sh(&self, host: u8, script: &str) -> String {
        printed(&mut self.on(host, Command::new("sh").args(["-ec", script])))
    }

    /// How many datagrams a host has cut into fragments.
    pub(crate) fn fragmented(&self, host: u8) -> u64 {
        let counted = self.sh(host, "nstat -asz IpFragOKs Ip6FragOKs");
        counted.lines().filter_map(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok()).sum()
    }

    /// Starts a server of `program(N)` on each host N, which the file calls `host(N)`.
    pub(crate) fn start_by(
        &self,
        program: impl Fn(u8) -> Command,
        host: impl Fn(u8) -> String,
        set: &[&str],
    ) -> Cluster {
        let mut cluster = Cluster::prepare_by(program(1), 3, set);
        let mut text = fs::read_to_string(cluster.config()).unwrap();
        for id in cluster.ids() {
            text = text.replacen("host = \"127.0.0.1\"", &format!("host = \"{}\"", host(id)), 1);
        }
        let keys = ["[[server]]", "id =", "host =", "peer_port =", "client_port ="];
        let servers = text.lines().filter(|line| keys.iter().any(|key| line.starts_with(key)));
        let servers = servers.collect::<Vec<_>>().join("\n");
        fs::write(cluster.config(), text).unwrap();
        // Clients get a copy, so that they find no server's files and must ask over the network.
        // It names only the servers, which every release can read.
        fs::write(self.dir.path().join("ordain.toml"), servers).unwrap();
        fs::copy(cluster.config().with_file_name("cluster.key"), self.dir.path().join("cluster.key")).unwrap();
        for id in cluster.ids() {
            cluster.spawn_by(self.on(id, &program(id)), id, &[]);
        }
        for id in cluster.ids() {
            cluster.wait_log(id, "ready: instance");
        }
        cluster
    }

    pub(crate) fn start(&self, host: impl Fn(u8) -> String, set: &[&str]) -> Cluster {
        self.start_by(|_| ordain(), host, set)
    }

    /// A command of `program` on a host, with the cluster's configuration.
    pub(crate) fn client(&self, host: u8, mut program: Command, args: &str) -> Command {
        self.on(host, program.args(args.split(' ')).arg("--config").arg(self.dir.path().join("ordain.toml")))
    }

    /// Checks that the cluster orders, and that the order can be read and followed at each server, in long datagrams.
    pub(crate) fn assert_serves(&self, host: u8, program: &dyn Fn() -> Command) {
        let lines = |args: &str| printed(&mut self.client(host, program(), &format!("{args} --timeout 30s --json")));
        let ids = (1..=64).map(|id| id.to_string()).collect::<Vec<_>>().join(",");
        for _ in 0..6 {
            lines(&format!("order --history 16 --participants {ids}"));
        }
        for server in 1..=3 {
            assert_eq!(lines(&format!("query stream --limit 6 --server {server}")).lines().count(), 6);
            assert_eq!(lines(&format!("query stream --limit 6 --server {server} --follow")).lines().count(), 6);
        }
    }

    /// Waits until `status` on a host hears all three servers and finds them well.
    pub(crate) fn wait_well(&self, host: u8) {
        let is_well = || self.client(host, ordain(), "status --check").output().unwrap().status.success();
        wait_until("status to find the cluster well", is_well);
    }

    /// The report of a short load, whose requests, frames and answers are long.
    pub(crate) fn load(&self, program: Command) -> Value {
        let args = "load --json --rate 40 --duration 2s --warmup 0s --timeout 30s --participants 50..60 --history 4";
        let report: Value = serde_json::from_str(&printed(&mut self.client(CLIENT, program, args))).unwrap();
        assert!(report["unanswered"] == 0 && report["ordered"].as_u64() > Some(0), "{report}");
        report
    }
}

impl Drop for Routed {
    fn drop(&mut self) {
        // Waiting closes the input first.
        for holder in self.holders.iter_mut() {
            drop(holder.wait());
        }
    }
}
