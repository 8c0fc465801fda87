//! What Ordain needs from a host, and gives it: io_uring, locked memory, isolated processors, man pages, one program.
use std::fs;
use std::process::Command;

use crate::support::data::{assert_holds, connect, send};
use crate::support::seccomp::{refuse_direct_writes, refusing};
use crate::support::{Cluster, ordain, printed};
use crate::untested::not_tested;

#[test]
fn without_io_uring_the_cause_and_the_fix_are_reported() {
    for errno in [libc::EPERM, libc::ENOSYS] {
        let mut cluster = Cluster::prepare(1, &["ledger.profile=laptop"]);
        cluster.spawn_by(refusing(libc::SYS_io_uring_setup, errno), 1, &["engine.path=io_uring"]);
        assert!(!cluster.ended(1).success());
        assert!(cluster.log(1).contains("a seccomp filter is active; allow io_uring_setup"), "{}", cluster.log(1));
    }
}

#[test]
fn what_a_sandbox_refuses_is_done_without_and_logged_once() {
    for (call, errno, words) in [
        (libc::SYS_setsockopt, libc::EOPNOTSUPP, "does not allow IP_MTU_DISCOVER"),
        (libc::SYS_getsockopt, libc::ENOPROTOOPT, "does not allow SO_RCVBUF"),
        (libc::SYS_fallocate, libc::EPERM, "does not allow fallocate"),
        (libc::SYS_statfs, libc::ENOSYS, "does not allow statfs"),
        (libc::SYS_fchmod, libc::EPERM, "ready: instance"),
    ] {
        let mut cluster = Cluster::prepare(1, &["ledger.profile=laptop", "journal.on=true"]);
        cluster.spawn_by(refusing(call, errno), 1, &[]);
        cluster.wait_log(1, "ready: instance");
        cluster.wait_log(1, words);
        let mut order = refusing(call, errno);
        order.args(["order", "--participants", "4200000001", "--timeout", "60s", "--config"]).arg(cluster.config());
        printed(&mut order);
        assert_eq!(cluster.log(1).matches(words).count(), 1, "{}", cluster.log(1));
    }
}

#[test]
fn without_direct_writes_the_journal_goes_through_the_page_cache() {
    let mut cluster = Cluster::prepare(1, &["ledger.profile=laptop", "journal.on=true"]);
    let mut server = ordain();
    refuse_direct_writes(&mut server);
    cluster.spawn_by(server, 1, &[]);
    cluster.wait_log(1, "ready: instance");
    send(&mut connect(&cluster, "local"), 1, 2, 500).unwrap();
    cluster.wait_log(1, "does not allow O_DIRECT");
    cluster.kill_all();
    cluster.spawn(1, &[]);
    cluster.wait_log(1, "ready: instance");
    assert_holds(&cluster, 1, &[500]);
}

#[test]
fn a_limit_on_the_size_of_files_is_reported() {
    let mut cluster = Cluster::prepare(1, &["ledger.profile=laptop", "journal.on=true"]);
    let mut limited = Command::new("prlimit");
    limited.arg("--fsize=2000000").arg(ordain().get_program());
    cluster.spawn_by(limited, 1, &[]);
    assert!(cluster.ended(1).code().is_some_and(|code| code != 0));
    assert!(cluster.log(1).contains("File too large"), "{}", cluster.log(1));
}

#[ignore = "long"]
#[test]
fn without_io_uring_auto_falls_back_and_says_so() {
    let mut cluster = Cluster::prepare(3, &["ledger.profile=laptop"]);
    cluster.spawn_by(refusing(libc::SYS_io_uring_setup, libc::ENOSYS), 1, &[]);
    cluster.spawn_by(refusing(libc::SYS_io_uring_enter, libc::EPERM), 2, &[]);
    cluster.spawn_by(refusing(libc::SYS_io_uring_register, libc::EPERM), 3, &[]);
    for id in cluster.ids() {
        for words in ["ready: instance", "falling back to plain sockets. They need", "allow io_uring_setup"] {
            cluster.wait_log(id, words);
        }
    }
    drop(cluster);
    let mut demo = refusing(libc::SYS_io_uring_setup, libc::EPERM);
    let demo = demo.args(["demo", "--rate", "200", "--duration", "1s"]).output().unwrap();
    let reported = String::from_utf8([demo.stdout, demo.stderr].concat()).unwrap();
    assert!(
        demo.status.success() && reported.contains("order verified") && reported.contains("plain sockets"),
        "{reported}"
    );
}

#[test]
fn a_server_locks_what_it_uses_and_takes_no_more_for_that() {
    let [mut locked, mut refused] = [(); 2].map(|()| Cluster::prepare(1, &["ledger.profile=laptop"]));
    refused.spawn_by(refusing(libc::SYS_mlockall, libc::ENOMEM), 1, &[]);
    refused.wait_log(1, "memory is not locked");
    assert!(refused.log(1).contains("LimitMEMLOCK=infinity"), "{}", refused.log(1));
    locked.spawn(1, &[]);
    for cluster in [&locked, &refused].iter() {
        cluster.wait_log(1, "ready: instance");
    }
    if locked.log(1).contains("memory is not locked") {
        return not_tested("memory cannot be locked: `ulimit -l unlimited`, or run as root");
    }
    let maps = fs::read_to_string(format!("/proc/{}/smaps", locked.pid(1))).unwrap();
    let heap = maps.split_once("[heap]").unwrap().1.lines().find(|line| line.starts_with("VmFlags:")).unwrap();
    assert!(heap.contains(" lo ") && heap.contains(" lf "), "{heap}");
    let with = locked.own_kib(1);
    let without = refused.own_kib(1);
    assert!(with <= without + 2_048, "{with} KiB locked, {without} KiB not");
}

/// `isolcpus` takes processors out of the mask that a process starts with. `taskset` does the same.
#[test]
fn a_worker_on_an_isolated_processor_spins_before_it_sleeps() {
    let [first, second, ..] = ordain_engine::affinity::allowed_cpus().unwrap()[..] else {
        return not_tested("it needs two processors");
    };
    for (map, waiting) in [
        (format!("order+ingress@{second}"), "hybrid"),
        (format!("order+ingress@{first}"), "park"),
        (format!("order@{second}|ingress@{second}"), "park"),
        ("order+ingress@1000".to_owned(), "park"),
    ] {
        let mut cluster = Cluster::prepare(1, &["ledger.profile=laptop"]);
        let mut command = Command::new("taskset");
        command.args(["-c", &first.to_string(), env!("CARGO_BIN_EXE_ordain")]);
        cluster.spawn_by(command, 1, &[&format!("engine.map={map}")]);
        cluster.wait_log(1, "tables, rings and buffers");
        assert!(cluster.log(1).contains(&format!(", {waiting}")), "{map}: {}", cluster.log(1));
    }
}

#[ignore = "long"]
#[test]
fn man_pages_read_well_at_80_columns() {
    let dir = tempfile::tempdir().unwrap();
    assert!(ordain().arg("manual").arg(dir.path()).output().unwrap().status.success());
    let pages: Vec<_> = fs::read_dir(dir.path().join("man/man1")).unwrap().map(|page| page.unwrap().path()).collect();
    assert!(pages.len() > 30, "{pages:?}");
    for page in pages {
        let mut man = Command::new("man");
        man.args(["--warnings", "-l"]).arg(&page).env("MANWIDTH", "80").env("LC_ALL", "C.UTF-8");
        let Ok(shown) = man.output() else { return not_tested("there is no man: apt-get install man-db") };
        let text = String::from_utf8(shown.stdout).unwrap();
        assert_eq!(String::from_utf8_lossy(&shown.stderr), "", "{page:?}");
        assert!(text.lines().all(|line| line.chars().count() <= 80 && !line.ends_with('\u{2010}')), "{text}");
        // A shell must read the examples as the commands of --help.
        let name = page.file_stem().unwrap().to_str().unwrap().replace('-', " ").replace("new inst", "new-inst");
        let name = name.replace("install succ", "install-succ");
        let help = ordain().args(name.split(' ').skip(1)).arg("--help").output().unwrap().stdout;
        let words = |text: &str| text.replace("\\\n", " ").split_whitespace().collect::<Vec<_>>().join(" ");
        let help = words(&String::from_utf8(help).unwrap());
        let examples = text.split_once("\nEXAMPLES\n").unwrap().1.replace("\\\n", " ");
        let lines = examples.lines().take_while(|line| !line.starts_with(char::is_uppercase)).map(words);
        let commands: Vec<_> = lines.filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
        assert!(!commands.is_empty(), "{text}");
        assert!(commands.iter().all(|line| line.contains("ordain ") && help.contains(line)), "{text}");
        assert!(name != "ordain load" || text.contains("ordain load [OPTIONS] --rate R[,R...]|max"), "{text}");
    }
}

/// With a second one, `cargo install --git URL` asks for the name of a package.
#[test]
fn only_one_package_has_a_program() {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["metadata", "--no-deps", "--offline", "--format-version=1"]).current_dir(env!("CARGO_MANIFEST_DIR"));
    let all: serde_json::Value = serde_json::from_slice(&cargo.output().unwrap().stdout).unwrap();
    let targets = all["packages"].as_array().unwrap().iter().flat_map(|package| package["targets"].as_array().unwrap());
    let programs: Vec<_> = targets.filter(|target| target["kind"][0] == "bin").map(|target| &target["name"]).collect();
    assert_eq!(programs, ["ordain"]);
}
