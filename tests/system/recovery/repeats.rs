//! Each step of a restore may be interrupted and repeated, and none gives a number twice.
use super::site::{Site, unreadable};
use crate::support::outage::JOURNAL;
use crate::support::wait_until;
use crate::untested::not_tested;

/// A cluster of one that was restored from `early`, has ordered number 2 since, and is stopped.
fn restored() -> Site {
    let mut site = Site::start(1, &[JOURNAL]);
    site.send(1..=1);
    site.expect("ordain backup early --timeout 60s", 0, "");
    site.cluster.kill_all();
    site.expect("ordain restore early --yes $ID --out next && ordain install-successor next", 0, "server 1 is ready");
    site.start_all();
    assert_eq!(site.send(2..=2), [2]);
    site.stop_all();
    site
}

#[test]
fn any_one_trace_of_an_install_keeps_it_from_being_made_again() {
    let mut site = restored();
    site.expect("ordain install-successor early", 2, "this is a backup, which must be restored");
    site.expect("rm state-1/instance && ordain new-instance", 2, &format!("--yes {}", site.instance));
    site.expect("ordain install-successor next && test -f state-1/instance", 0, "server 1 is ready");
    let traces = ["next.installed", ".ordain.installed", "state-1/installed", "state-1/lineage", "state-1/instance"];
    site.expect("mkdir all && cp -a next.installed .ordain.installed state-1 all", 0, "");
    for trace in traces.into_iter().chain(["state-1/journal/aside-x"]) {
        let only =
            format!("rm -rf state-1 next.installed .ordain.installed && mkdir -p state-1/journal && cp -a all/{trace}");
        let only = format!("{} {trace}", only.replace("aside-x", "segments"));
        site.expect(&format!("{only} && ordain restore next"), 1, "restore again");
    }
    site.expect("rm -r state-1 && cp -a all/state-1 . && ordain install-successor next", 0, "left as it is");
    site.start_all();
    assert_eq!(site.send(3..=3), [3]);
}

#[test]
fn a_receipt_that_cannot_be_read_is_not_taken_for_none() {
    let site = restored();
    if !site.has("strace") {
        return not_tested("strace is not installed");
    }
    site.expect("rm -r state-1 .ordain.installed", 0, "");
    site.expect(&unreadable("next.installed", "ordain install-successor next"), 1, "next.installed cannot be read");
}

#[test]
fn a_server_whose_install_has_failed_does_not_start_until_that_is_repeated() {
    let mut site = Site::start(1, &[JOURNAL]);
    site.send(1..=1);
    site.expect("ordain backup file --timeout 60s", 0, "");
    site.lose(&[1]);
    site.expect("ordain restore file --yes $ID --out 'the next'", 0, "install-successor 'the next' --config");
    site.expect("ordain restore file --yes $ID --out 'the next'", 2, "nothing left to write, so continue with");
    site.expect("ordain install-successor 'the next' --set journal.dir=/proc/none", 2, "the journal in /proc/none");
    site.expect("ordain serve", 2, "was interrupted; repeat");
    site.expect("ordain install-successor 'the next' && ! ls state-1/successor-*", 0, "server 1 is ready");
    site.start_all();
    assert_eq!(site.send(2..=2), [2]);
}

#[test]
fn a_successor_is_installed_only_at_its_own_addresses() {
    let site = restored();
    let elsewhere =
        "mkdir other && cp -p cluster.key ordain.toml next other && cd other && ordain install-successor next";
    site.expect(&format!("{elsewhere} --config ordain.toml --set server.1.host=127.0.0.2"), 1, "in two places");
    site.expect("ls other", 0, "cluster.key\nnext\nordain.toml\n");
}

#[ignore = "long"]
#[test]
fn a_restore_that_is_killed_at_any_sync_is_finished_by_repeating_it() {
    let mut site = Site::start(1, &[JOURNAL]);
    if !site.has("strace") {
        return not_tested("strace is not installed");
    }
    let restore = "ordain restore state-1 --lossless --yes $ID";
    let mut kills = 0;
    // strace counts each thread's calls apart, and the file is written by another thread than the server's state.
    for (tx, call) in (1..).zip((1..=12).map(|count| format!("fsync:signal=KILL:when={count}"))) {
        assert_eq!(site.send(tx..=tx), [tx]);
        site.stop_all();
        if site
            .expect(&format!("strace -f -o /dev/null -e inject={call} {restore}; echo status $?"), 0, "")
            .contains("status 137")
        {
            kills += 1;
            site.expect(restore, 0, "nothing is lost");
        }
        site.expect(&format!("{restore}; ls state-1 | grep -c successor"), 1, "that restore is done");
        site.start_all();
    }
    assert!(kills >= 6, "{kills}");
}

#[ignore = "long"]
#[test]
fn servers_of_different_restores_say_so_and_can_be_given_one() {
    let mut site = Site::start(3, &[JOURNAL]);
    site.send(1..=1);
    site.expect("ordain stop --all", 0, "");
    let said =
        site.expect("for n in 1 2 3; do ordain restore state-* --yes $ID --out next-$n; done 2> /dev/null", 0, "");
    site.expect("for n in 1 2 3; do ordain install-successor next-$n --id $n; done", 0, "");
    for id in 1..=3 {
        site.cluster.spawn(id, &[]);
    }
    wait_until("the log to say so", || site.cluster.log(1).contains("different restores"));
    site.repeat("ordain status | grep 'different restores'");
    site.stop_all();
    let others: Vec<_> = said.lines().filter_map(|line| line.strip_prefix("instance ")?.get(..16)).skip(1).collect();
    site.expect("ordain install-successor next-1", 2, &format!("add --yes {}", others[0]));
    site.expect(&format!("ordain install-successor next-1 --yes {}", others.join(",")), 0, "server 3 is ready");
    site.start_all();
    assert_eq!(site.send(2..=2), [2]);
}
