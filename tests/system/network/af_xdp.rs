//! Servers on AF_XDP, each on a host of its own. With `ORDAIN_TEST_PATH=af_xdp`, the tests of faults run there too.
use std::os::unix::fs::chown;
use std::process::Command;

use crate::support::load::{Load, assert_served};
use crate::support::network::{in_own_network, run};
use crate::support::status::{fresh, of, wait_all_safe};
use crate::support::{Cluster, assert_verified, ordain, wait_until};

const SETTINGS: [&str; 2] = ["ledger.profile=laptop", "engine.map=order | ingress | ingress"];

fn has_program(cluster: &Cluster, id: u8) -> bool {
    cluster.within(id, || run("sh", &["-c", "ip link show eth0 | grep -q prog/xdp"]).is_ok())
}

/// What the worker of `order` has received and sent past the stack.
fn bypassed(cluster: &Cluster, id: u8) -> [u64; 2] {
    let server = fresh(cluster, id);
    ["bypass_received", "bypass_sent"].map(|name| server["metrics"]["io.order"][name].as_u64().unwrap())
}

#[ignore = "long"]
#[test]
fn load_kill_cut_and_rejoin_keep_the_order() {
    in_own_network(|links| {
        let mut cluster = Cluster::prepare(3, &SETTINGS).on_af_xdp().started();
        assert!(of(&cluster, 1)["engine"].as_str().unwrap().starts_with("af_xdp copy on eth0"));
        let trace = cluster.file("trace");
        let load = [Load::endless(&cluster, 2_000, &trace, &[])];
        assert_served(&load);
        cluster.kill(1);
        assert!(!has_program(&cluster, 1), "a killed server leaves nothing attached");
        assert_served(&load);
        cluster.spawn(1, &[]);
        cluster.wait_log(1, "server 1 ready");
        wait_all_safe(&cluster);
        for (from, to) in [(2, 1), (2, 3), (1, 2), (3, 2)] {
            links.cut(&cluster, from, to);
        }
        wait_until("server 2 to be cut off", || of(&cluster, 2)["state"] == "no_quorum");
        assert_served(&load);
        links.heal();
        wait_all_safe(&cluster);
        assert_served(&load);
        // A server that catches up may take its peers' data for bulk, and then uses the stack for a while.
        for id in cluster.ids() {
            wait_until("traffic past the stack", || {
                has_program(&cluster, id) && bypassed(&cluster, id).iter().all(|count| *count > 100)
            });
        }
        let details = ordain().arg("status").arg(cluster.stats(1)).output().unwrap();
        assert!(String::from_utf8_lossy(&details.stdout).contains("\n  bypassed   "));
        let [load] = load;
        load.assert_nothing_lost();
        assert_verified(&[trace]);
    });
}

/// The program as an ordinary user with these capabilities. The build directory may be closed to that user.
fn as_user(cluster: &Cluster, capabilities: &str) -> Command {
    const NOBODY: u32 = 65_534;
    let dir = cluster.dir();
    let program = cluster.file("ordain");
    if !program.exists() {
        assert!(Command::new("cp").arg(ordain().get_program()).arg(&program).status().unwrap().success());
    }
    for path in [dir.join(".."), dir.join("cluster.key"), cluster.config(), dir] {
        chown(path, Some(NOBODY), Some(NOBODY)).unwrap();
    }
    let mut command = Command::new("setpriv");
    command.args(["--reuid=65534", "--regid=65534", "--clear-groups", "--inh-caps", capabilities]);
    command.args(["--ambient-caps", capabilities]).arg(program);
    command
}

/// The server has given up its capabilities by the time it must attach the program again.
#[ignore = "long"]
#[test]
fn bulk_takes_the_stack_and_small_datagrams_bypass_it_again_afterwards() {
    in_own_network(|_| {
        let mut cluster = Cluster::prepare(1, &SETTINGS).on_af_xdp();
        cluster.spawn_by(as_user(&cluster, "+ipc_lock,+bpf,+net_admin,+net_raw"), 1, &[]);
        cluster.wait_log(1, "ready: instance");
        let total = |counter: &str| -> u64 {
            let blocks = fresh(&cluster, 1)["metrics"].clone();
            blocks.as_object().unwrap().values().filter_map(|worker| worker[counter].as_u64()).sum()
        };
        let trace = cluster.file("trace");
        let small = [Load::endless(&cluster, 200, &trace, &[])];
        assert_served(&small);
        assert!(has_program(&cluster, 1));

        let bulk = Load::start(&cluster, &["--rate", "300", "--data-bytes", "32000", "--duration", "600s"]);
        cluster.wait_log(1, "eth0 is receiving bulk traffic");
        assert!(!has_program(&cluster, 1));
        assert_served(&small);
        let sent = total("bypass_sent");
        assert_served(&small);
        assert_eq!(total("bypass_sent"), sent, "during bulk, the stack also sends the small answers");
        drop(bulk);
        cluster.wait_log(1, "eth0 bypasses the network stack again");
        let received = total("bypass_received");
        wait_until("requests past the stack", || total("bypass_received") > received + 100);
        wait_until("answers past the stack", || total("bypass_sent") > sent + 100);
        let [small] = small;
        small.assert_nothing_lost();
    });
}

#[test]
fn rights_are_needed_at_start_only() {
    in_own_network(|_| {
        let mut cluster = Cluster::prepare(1, &SETTINGS).on_af_xdp();
        cluster.spawn_by(as_user(&cluster, "+ipc_lock"), 1, &[]);
        assert_eq!(cluster.ended(1).code(), Some(77));
        assert!(cluster.log(1).contains("ordain tune apply dedicated --stage af_xdp"), "{}", cluster.log(1));

        let mut cluster = Cluster::prepare(1, &SETTINGS).on_af_xdp();
        cluster.spawn_by(as_user(&cluster, "+ipc_lock,+bpf,+net_admin,+net_raw"), 1, &[]);
        cluster.wait_log(1, "ready: instance");
        for thread in std::fs::read_dir(format!("/proc/{}/task", cluster.pid(1))).unwrap().flatten() {
            // A thread that resolves a name may have ended.
            let Ok(status) = std::fs::read_to_string(thread.path().join("status")) else { continue };
            assert!(status.contains("CapPrm:\t0000000000004000"), "more than CAP_IPC_LOCK is left:\n{status}");
        }
        let _load = Load::start(&cluster, &["--rate", "500", "--duration", "600s"]);
        wait_until("answers past the stack", || {
            let blocks = of(&cluster, 1)["metrics"].clone();
            blocks.as_object().unwrap().values().any(|worker| worker["bypass_sent"].as_u64() > Some(100))
        });
        let policy = |words| cluster.within(1, || run("sh", &["-c", &format!("ip xfrm policy {words}")])).unwrap();
        policy("add dst 10.8.1.2 dir in tmpl proto esp mode transport");
        cluster.wait_log(1, "cannot bypass the kernel: incoming datagrams on ports that have an IPsec policy");
        policy("flush");
        cluster.wait_log(1, "IPsec policies and routing rules no longer prevent kernel bypass");
    });
}
