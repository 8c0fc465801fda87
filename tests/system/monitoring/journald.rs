//! What systemd learns from a server besides notifications: the priority of each line, and whether a restart can help.
use std::fs;
use std::process::Command;

use crate::support::{Cluster, ordain};
use crate::untested::not_tested;

/// The program, told that its stderr is the journal.
fn on_journal() -> Command {
    let mut command = Command::new("sh");
    let script = "JOURNAL_STREAM=$(stat -Lc %d:%i /proc/$$/fd/2) exec \"$0\" \"$@\"";
    command.args(["-c", script, env!("CARGO_BIN_EXE_ordain")]);
    command
}

#[test]
fn lines_have_their_priority_in_the_journal_and_nowhere_else() {
    let mut cluster = Cluster::prepare(1, &["auth=none"]);
    cluster.spawn_by(on_journal(), 1, &[]);
    cluster.wait_log(1, "<6> INFO server 1 ready");
    // A file in the way keeps the state from being saved, so the instance is lost.
    fs::write(cluster.file("state-1/journal"), "").unwrap();
    assert_eq!(cluster.terminate(1).code(), Some(69));
    let log = cluster.log(1);
    assert!(log.starts_with("<4>ordain: warning") && log.contains("\n<4> WARN all servers are stopping"), "{log}");
    assert!(log.lines().all(|line| line.starts_with('<')), "{log}");
    cluster.spawn_by(on_journal(), 1, &[]);
    cluster.wait_log(1, "\n<3>ERROR instance ");
    cluster.kill(1);

    cluster.spawn_by(on_journal(), 1, &["no.such=1"]);
    assert_eq!(cluster.ended(1).code(), Some(2));
    assert!(cluster.log(1).starts_with("<3>ordain: "), "{}", cluster.log(1));

    let mut inherited = ordain();
    inherited.env("JOURNAL_STREAM", "8:12345");
    cluster.spawn_by(inherited, 1, &[]);
    cluster.wait_log(1, "is lost");
    assert!(!cluster.log(1).lines().any(|line| line.starts_with('<')), "{}", cluster.log(1));
}

#[ignore = "long"]
#[test]
fn memory_that_others_use_ends_with_69_and_memory_that_the_host_lacks_with_2() {
    if !Command::new("unshare").args(["--mount", "true"]).status().is_ok_and(|status| status.success()) {
        return not_tested("no mount namespace can be made (run as root)");
    }
    let mut cluster = Cluster::prepare(1, &[]);
    let meminfo = cluster.file("meminfo");
    for (total_kib, status) in [(64 << 20, 69), (2_000, 2)] {
        fs::write(&meminfo, format!("MemTotal: {total_kib} kB\nMemAvailable: 1000 kB\n")).unwrap();
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", "mount --bind \"$0\" /proc/meminfo && exec \"$@\""]);
        command.arg(&meminfo).arg(env!("CARGO_BIN_EXE_ordain"));
        cluster.spawn_by(command, 1, &[]);
        assert_eq!(cluster.ended(1).code(), Some(status), "{}", cluster.log(1));
        assert!(cluster.log(1).contains("MiB are free (MemAvailable"), "{}", cluster.log(1));
    }
}
