//! Verdicts on made-up reports.
use ordain_stats::backlogs::Lag;
use ordain_stats::outage::{FIX_DISK, FIX_JOURNAL, Outage};
use ordain_stats::warnings::LateRetries;
use ordain_types::{NodeId, ServerSet};
use ordain_wire::data::cursor::CursorId;

use super::*;
use crate::status::fields::backlogs::Backlogs;
use crate::status::fields::journal::Journal;
use crate::status::fields::retention::Retention;
use crate::status::fields::slow::SlowServer;

fn up(id: u8, state: &'static str) -> Report {
    let unavailable = Report::unavailable(id, 3, "no_answer");
    let heard = Some(3.0);
    let one_way_fault = Some(false);
    let peer = |id| Peer {
        id,
        delay_us: None,
        recent_delay_us: None,
        eps_ns: None,
        loss: None,
        heard,
        one_way_fault,
        path_bytes: None,
        path_narrow: None,
    };
    let peers = (1..=3).filter(|other| *other != u64::from(id)).map(peer).collect();
    Report {
        running: Some(true),
        frozen: Some(false),
        state: Some(state),
        safe_to_stop: Some(true),
        why_unavailable: None,
        peers,
        ..unavailable
    }
}

/// A stats file of a killed server, and what came of asking it.
fn ended(id: u8, why: &'static str) -> Report {
    Report { running: Some(false), frozen: None, why_unavailable: Some(why), ..up(id, "member") }
}

/// A stats file that is out of date, of a process that is there.
fn stale(id: u8, why: &'static str) -> Report {
    Report { frozen: Some(true), safe_to_stop: Some(false), why_unavailable: Some(why), ..up(id, "member") }
}

fn said(servers: &[Report]) -> (Status, String) {
    let ClusterHealth { status, line } = ClusterHealth::of(servers);
    (status, line)
}

#[test]
fn a_healthy_cluster_may_lose_any_one() {
    let all: Vec<Report> = (1..=3).map(|id| up(id, "member")).collect();
    assert_eq!(
        said(&all),
        (Status::Done, "orders transactions normally: 3 of 3 servers up; any one server may be stopped".to_owned())
    );
    assert_eq!(said(&all[..1]).0, Status::Done);
}

#[test]
fn members_that_all_refuse_requests_do_not_order() {
    let unready = |id| {
        let mut report = up(id, "member");
        report.metrics.insert("order".to_owned(), serde_json::json!({ "unready": 1 }));
        report
    };
    let (status, line) = said(&[1, 2, 3].map(unready));
    assert!(
        status == Status::Unreachable && line.starts_with("does not order transactions: no server is ready yet"),
        "{line}"
    );
}

#[test]
fn a_cluster_time_that_is_ahead_is_reported_with_the_way_back() {
    let ahead = |id| {
        let gauges = serde_json::json!({ "clock_majority_offset_ns": -7_200_000_000_000_i64, "timestamp_lead_ns": 0 });
        let mut report = up(id, "member");
        report.metrics.insert("order".to_owned(), gauges);
        report
    };
    let (status, line) = said(&[1, 2, 3].map(ahead));
    let end = "4.0 hours, until they match the wall clocks";
    assert!(status == Status::Done && line.ends_with(end), "{line}");
}

#[test]
fn without_failure_handling_no_server_is_said_to_be_behind() {
    let off = |id| Report { insurance: Some("off"), safe_to_stop: Some(false), ..up(id, "member") };
    let (status, line) = said(&[1, 2, 3].map(off));
    assert!(status == Status::No && line.contains("insurance.mode is off on servers 1, 2, 3"), "{line}");
}

#[test]
fn a_slow_server_is_named_and_fails_the_check_only_if_its_vote_is_given_up() {
    use ordain_protocol::slow_servers::GivenUp;
    use ordain_wire::ping::Slow;
    let with = |given_up| {
        let slow = vec![SlowServer::new(3, true, Slow::Network, given_up, Some(40_200.0))];
        said(&[
            Report { slow, ..up(1, "member") },
            up(2, "member"),
            Report { safe_to_stop: Some(false), ..up(3, "member") },
        ])
    };
    let (status, line) = with(None);
    let start = "orders transactions normally: 3 of 3 servers up; any one server may be stopped; server 3 is \
         excluded as slow: its network is slow";
    assert!(status == Status::Done && line.starts_with(start) && line.contains("40.2 ms"), "{line}");
    let (status, line) = with(Some(GivenUp::Speed));
    assert!(status == Status::Done && line.contains("the cluster is slowing down"), "{line}");
    let (status, line) = with(Some(GivenUp::SpareVote));
    assert!(status == Status::No && line.contains("cannot tolerate another failure. Do not stop any"), "{line}");
}

#[test]
fn a_missing_server_is_named_with_the_remedy() {
    let killed = |id| Report { running: Some(false), frozen: None, ..up(id, "member") };
    let (status, line) = said(&[up(1, "member"), up(2, "member"), killed(3)]);
    assert!(status == Status::No && line.contains("server 3 was killed: start it again"), "{line}");
    let (status, line) = said(&[up(1, "no_quorum"), killed(2), killed(3)]);
    assert!(
        status == Status::Unreachable && line.contains("server 2 was killed, server 3 was killed. At least 2 of 3"),
        "{line}"
    );
}

#[test]
fn nothing_is_ordered_while_the_majority_needs_a_server_that_copies() {
    let order = serde_json::json!({ "catching_up": 1 });
    let behind = || Report { metrics: [("order".to_owned(), order.clone())].into_iter().collect(), ..up(3, "member") };
    let (status, line) = said(&[up(1, "member"), up(2, "member"), behind()]);
    assert!(status == Status::No && line.starts_with("orders transactions, but server 3 is far behind"), "{line}");
    let killed = Report { running: Some(false), frozen: None, ..up(1, "member") };
    let (status, line) = said(&[killed, up(2, "fenced"), behind()]);
    assert!(status == Status::Unreachable && line.contains("was killed; server 3 is still receiving"), "{line}");
}

#[test]
fn a_first_start_names_the_servers_that_do_not_run_yet() {
    let starting = |id, awaited: u64, remembered: u64| {
        let order = serde_json::json!({ "awaited": awaited, "remembered": remembered });
        Report { metrics: [("order".to_owned(), order)].into_iter().collect(), ..up(id, "no_quorum") }
    };
    let down = |id| Report::unavailable(id, 3, "port_closed");
    let (status, line) = said(&[starting(1, 0b110, 0), down(2), down(3)]);
    assert!(status == Status::Unreachable && line.contains("needs all servers: start server 2 and server 3"), "{line}");
    let (_, line) = said(&[starting(1, 0b100, 0), starting(2, 0b100, 0), down(3)]);
    assert!(line.contains("needs all servers: start server 3"), "{line}");
    let (_, line) = said(&[starting(1, 0b110, 7), down(2), down(3)]);
    assert!(line.contains("2 of 3 servers are needed"), "{line}");
}

/// A user with the wrong key sees this, because servers do not reply.
#[test]
fn nobody_is_called_dead_where_all_are_silent() {
    let (status, line) = said(&[1, 2, 3].map(|id| Report::unavailable(id, 3, "no_answer")));
    assert!(status == Status::Unreachable && line.contains("cannot tell") && line.contains("cluster key"), "{line}");
    let (_, line) = said(&[1, 2, 3].map(|id| Report::unavailable(id, 3, "port_closed")));
    assert!(line.contains("does not order") && !line.contains("cluster key"), "{line}");
}

#[test]
fn a_server_that_others_hear_is_not_called_dead() {
    let silent = Report::unavailable(3, 3, "no_answer");
    let (status, line) = said(&[up(1, "member"), up(2, "member"), silent]);
    assert_eq!(status, Status::No, "{line}");
    assert!(line.contains("does not answer this host, although server 1 can reach it"), "{line}");
    let moved = line.find("current address");
    let firewall = line.find("firewall");
    assert!(moved.is_some() && moved < firewall, "{line}");
}

/// Started without `new-instance`, they would all be `lost`.
#[test]
fn a_cluster_that_is_down_as_a_whole_needs_a_new_instance_first() {
    let (_, line) = said(&[1, 2, 3].map(|id| ended(id, "port_closed")));
    let begun = line.find("`ordain new-instance`");
    let started = line.find("Then start the servers");
    assert!(begun.is_some() && begun < started, "{line}");
    let (_, line) =
        said(&[up(1, "no_quorum"), Report::unavailable(2, 3, "port_closed"), Report::unavailable(3, 3, "port_closed")]);
    assert!(
        line.contains("start the servers that are down") && line.contains("too few servers still have their state"),
        "{line}"
    );
}

#[test]
fn a_lost_order_and_a_broken_network_are_told_apart() {
    let (_, line) = said(&[up(1, "lost"), up(2, "lost"), up(3, "lost")]);
    assert!(line.contains("new-instance"), "{line}");
    let (_, line) = said(&[up(1, "no_quorum"), up(2, "no_quorum"), up(3, "no_quorum")]);
    assert!(line.contains("UDP"), "{line}");
}

#[test]
fn a_half_done_restore_and_a_rollback_are_not_blamed_on_disks_or_the_network() {
    let mut restored = up(1, "lost");
    restored.metrics.insert("order".into(), serde_json::json!({"parent": 7}));
    let (_, line) = said(&[restored, up(2, "lost"), up(3, "lost")]);
    assert!(line.contains("install-successor"), "{line}");
    let built = |id, state, commit: &str| Report { commit: Some(commit.into()), ..up(id, state) };
    let (_, line) = said(&[built(1, "member", "new"), built(2, "no_quorum", "old"), built(3, "member", "new")]);
    assert!(line.contains("server 2 runs a different build"), "{line}");
}

/// Every mix of servers about which nothing is certain, with at most one that has ended or is lost.
#[test]
fn nothing_is_to_be_stopped_or_given_up_without_evidence() {
    let kinds: [fn(u8) -> Report; 8] = [
        |id| up(id, "member"),
        |id| up(id, "no_quorum"),
        |id| stale(id, "no_answer"),
        |id| stale(id, "no_key"),
        |id| ended(id, "no_answer"),
        |id| Report::unavailable(id, 3, "no_key"),
        |id| Report::unavailable(id, 3, "no_answer"),
        |id| Report::unavailable(id, 3, "port_closed"),
    ];
    let sure: [fn(u8) -> Report; 2] = [|id| up(id, "lost"), |id| ended(id, "port_closed")];
    for (first, second) in kinds.iter().chain(&sure).flat_map(|first| kinds.map(|second| (first, second))) {
        for third in kinds {
            let (_, line) = said(&[first(1), second(2), third(3)]);
            assert!(
                !["new-instance", "stop all", "restart", "end it"].iter().any(|words| line.contains(words)),
                "{line}"
            );
        }
    }
}

#[test]
fn a_majority_that_is_not_seen_may_well_order() {
    for why in ["no_answer", "no_key"] {
        for others in [stale as fn(u8, _) -> Report, |id, why| Report::unavailable(id, 3, why)] {
            let verdict = ClusterHealth::of(&[up(1, "no_quorum"), others(2, why), others(3, why)]);
            assert_eq!((verdict.status, verdict.orders()), (Status::Unreachable, None), "{}", verdict.line);
        }
    }
    let paused = |id| Report { paused: true, ..stale(id, "no_answer") };
    assert_eq!(ClusterHealth::of(&[up(1, "no_quorum"), paused(2), paused(3)]).orders(), Some(false));
}

#[test]
fn a_missing_permission_is_named_and_has_its_own_status() {
    let barred = |id| Report { denied: Some("k.key".to_owned()), ..Report::unavailable(id, 3, "no_key") };
    for (first, orders) in [(barred(1), None), (up(1, "member"), Some(true))] {
        let verdict = ClusterHealth::of(&[first, barred(2), barred(3)]);
        assert_eq!((verdict.status, verdict.orders()), (Status::Permission, orders));
        assert_eq!(verdict.line.matches("permission denied for k.key.").count(), 1, "{}", verdict.line);
    }
}

#[test]
fn a_weak_server_is_named_whatever_it_believes_of_the_network() {
    let with = |server: Report, ordered, busy| {
        let rates = [("busy_ms_per_s".to_owned(), busy)].into();
        Report { n_ordered: Some(ordered), rates, safe_to_stop: Some(false), ..server }
    };
    for state in ["member", "fenced", "no_quorum"] {
        let mut first = with(up(1, "member"), 9_000, 40);
        first.peers[1].one_way_fault = Some(true);
        let (status, line) = said(&[first, with(up(2, "member"), 9_000, 40), with(up(3, state), 300, 990)]);
        assert!(status == Status::No && line.starts_with("orders transactions, but server 3 cannot keep up"), "{line}");
        assert!(line.contains("8,700 transactions behind") && !line.contains("network"), "{line}");
    }
    // It waits for a processor, so it is not even busy.
    let mut starved = with(up(3, "no_quorum"), 300, 5);
    starved.peers[0].one_way_fault = Some(true);
    let mut loaded = with(up(1, "member"), 8_990, 900);
    let mut first = with(up(2, "member"), 9_000, 40);
    for server in [&mut loaded, &mut first] {
        server.rates.insert("ordered_per_s".to_owned(), 1_000);
    }
    let (_, line) = said(&[loaded, first, starved]);
    assert!(
        line.starts_with("orders transactions, but server 3 cannot keep up: its datagrams arrive")
            && !line.contains("network"),
        "{line}"
    );
    let cut_off = with(up(3, "no_quorum"), 300, 5);
    let (_, line) = said(&[with(up(1, "member"), 9_000, 40), with(up(2, "member"), 9_000, 40), cut_off]);
    assert!(line.contains("check the network"), "{line}");
}

#[test]
fn a_short_retention_is_named_and_passes_the_check() {
    let with_archive = |seconds, late_retries| {
        let settings = "ledger.retain_parts and ledger.retain_entries";
        let retention = Retention { records_s: seconds, ids_s: seconds, retries_checked: true, settings, late_retries };
        said(&[Report { retention: Some(retention), ..up(1, "member") }])
    };
    assert!(!with_archive(Some(15.0), LateRetries::Searched).1.contains("retention"));
    assert!(with_archive(Some(15.0), LateRetries::MayBeRefused).1.contains("retention"));
    let with = |seconds| with_archive(seconds, LateRetries::Refused);
    let (status, line) = with(Some(15.0));
    assert!(status == Status::Done && line.contains("; retention covers only 15.0 s: raise"), "{line}");
    assert!([None, Some(50.0)].into_iter().all(|seconds| !with(seconds).1.contains("retention")));
}

/// A member whose journal is in this state, among these durable ones.
fn with_journal(id: u8, state: &'static str, durable: &[u64]) -> Report {
    let survives_power_cut = Some(durable.len() >= 2);
    let durable = durable.to_vec();
    let journal = Some(Journal { state, survives_power_cut, durable, ..Journal::default() });
    Report { journal, epoch: Some(0), ..up(id, "member") }
}

fn heir(id: u8, one_more_wait_ms: Option<f64>, patience_ms: Option<f64>) -> Report {
    let journal = Journal { state: "synced", heir: true, one_more_wait_ms, patience_ms, ..Journal::default() };
    Report { journal: Some(journal), safe_to_stop: Some(false), ..up(id, "learner") }
}

#[test]
fn too_few_journals_are_named_and_pass_the_check() {
    let healthy =
        (Status::Done, "orders transactions normally: 3 of 3 servers up; any one server may be stopped".to_owned());
    assert_eq!(said(&[1, 2, 3].map(|id| with_journal(id, "off", &[]))), healthy);
    let on = [1, 2, 3].map(|id| with_journal(id, "synced", &[1, 2, 3]));
    assert_eq!(said(&on), healthy);
    let lines = journal::lines(&on);
    assert!(lines.ends_with("\nthe order would survive a power cut of all servers\n"), "{lines}");
    assert!(lines.lines().count() == 5 && lines.lines().all(|line| line.len() <= 80), "{lines}");
    let (status, line) = said(&[with_journal(1, "synced", &[1]), with_journal(2, "off", &[1]), up(3, "member")]);
    let why = "would not survive a power cut of all servers. At least 2 of 3 journals are needed, but there is no \
         up-to-date journal on servers 2, 3";
    assert!(status == Status::Done && line.ends_with(why), "{line}");
}

#[test]
fn journals_in_memory_do_not_count() {
    for count in 0..=3 {
        let mut servers = [1, 2, 3].map(|id| with_journal(id, "synced", &[1, 2, 3]));
        for server in servers[..count].iter_mut() {
            server.journal.as_mut().unwrap().in_memory = true;
        }
        journal::discount_memory(&mut servers);
        assert!(servers.iter().all(|server| server.journal.as_ref().unwrap().survives_power_cut == Some(count < 2)));
        assert_eq!(journal::lines(&servers).contains("would survive"), count < 2);
        assert_eq!(
            said(&servers)
                .1
                .contains("not survive a power cut of all servers: journal.dir is in memory on servers 1, 2"),
            count >= 2
        );
    }
}

#[test]
fn a_disk_that_costs_a_vote_fails_the_check_and_two_stop_the_order() {
    let with =
        |states: [&'static str; 3]| said(&[1, 2, 3].map(|id| with_journal(id, states[usize::from(id) - 1], &[1, 2])));
    let (status, line) = with(["synced", "synced", "failed"]);
    assert!(
        status == Status::No && line.starts_with("orders transactions, but server 3 cannot vote because of its disk"),
        "{line}"
    );
    assert!(line.contains(FIX_JOURNAL), "{line}");
    assert_eq!(with(["synced", "synced", "rewriting"]).0, Status::No);
    let (status, line) = with(["synced", "stalled", "failed"]);
    assert!(
        status == Status::Unreachable && line.starts_with("does not order transactions: server 2 cannot vote"),
        "{line}"
    );
    assert_eq!([FIX_DISK, FIX_JOURNAL].map(|fix| line.matches(fix).count()), [1, 1], "{line}");
    assert!(!with(["synced", "stalled", "stalled"]).1.contains("restart"));
}

#[test]
fn steadily_slow_disks_order_and_fail_the_check() {
    let mut servers = [1, 2, 3].map(|id| with_journal(id, "synced", &[]));
    for server in servers.iter_mut() {
        server.journal.as_mut().unwrap().unsynced_ms = 2_500.0;
    }
    let (status, line) = said(&servers);
    assert!(status == Status::No && line.starts_with("orders transactions, but server 1 votes late"), "{line}");
    assert!(line.ends_with(FIX_DISK), "{line}");
}

#[test]
fn the_members_own_verdict_decides() {
    let second = ServerSet::from_bits(0b010);
    for outage in [Outage::Changing(second), Outage::Changing(ServerSet::EMPTY), Outage::NoVotes(second)] {
        let with = |id, number: u64| {
            let order = serde_json::json!({ "outage": number });
            Report { metrics: [("order".to_owned(), order)].into_iter().collect(), ..up(id, "fenced") }
        };
        let (status, line) = said(&[with(1, outage.number()), with(2, outage.number()), ended(3, "port_closed")]);
        assert!(status == Status::Unreachable && line.contains(&outage.words()), "{line}");
        assert!(said(&[with(1, outage.number()), with(2, 0), with(3, 0)]).1.starts_with("orders"));
    }
}

#[test]
fn a_journal_that_is_not_begun_yet_is_no_fault_of_the_disk() {
    let starting = |id, state, epoch| Report { state: Some(state), epoch, ..with_journal(id, "rewriting", &[]) };
    let (_, line) = said(&[1, 2, 3].map(|id| starting(id, "no_quorum", None)));
    assert!(!line.contains("disk"), "{line}");
    let (_, line) = said(&[up(1, "member"), up(2, "member"), starting(3, "learner", Some(4))]);
    assert!(line.contains("server 3 is catching up"), "{line}");
}

#[test]
fn heirs_say_whom_they_wait_for_and_how_long() {
    let down = |id| Report::unavailable(id, 3, "port_closed");
    let limit = Some(30_000.0);
    for (servers, words) in [
        (
            vec![heir(1, None, limit), down(2), down(3)],
            "waiting for servers 2, 3. Ordering cannot continue until 2 of 3 servers have recovered",
        ),
        (
            vec![heir(1, None, limit), heir(2, Some(12e3), limit), down(3)],
            "server 3. If no other server joins, the running servers will resume ordering in 18.0 s",
        ),
        (
            vec![heir(1, Some(1.0), None), heir(2, Some(1.0), None), down(3)],
            "server 3. The running servers will never stop waiting, because journal.patience = never",
        ),
        (
            (1..=3).map(|id| heir(id, None, limit)).collect(),
            "servers 1, 2, 3 recovered the state from disk, and the cluster is waiting for the others",
        ),
        (
            vec![heir(1, None, limit), Report::unavailable(2, 3, "no_answer"), Report::unavailable(3, 3, "no_answer")],
            "servers 2, 3.",
        ),
    ] {
        let (status, line) = said(&servers);
        assert!(status == Status::Unreachable && line.contains(words), "{line}");
        let is_majority = servers.iter().filter(|server| is_heir(server)).count() >= 2;
        assert_eq!(line.contains("journal.patience"), is_majority, "{line}");
        assert!(!line.contains("lost") && !line.contains("new-instance"), "{line}");
    }
    let (status, line) = said(&[up(1, "member"), up(2, "member"), heir(3, None, limit)]);
    assert!(status == Status::No && line.starts_with("orders transactions, but server 3 has restarted from"), "{line}");
}

#[test]
fn a_cluster_that_may_have_its_state_on_disk_is_started_first() {
    let stopped = |id| Report { journal: with_journal(id, "off", &[]).journal, ..ended(id, "port_closed") };
    let (_, line) = said(&[1, 2, 3].map(stopped));
    assert!(line.contains("start the servers. After a clean stop") && !line.contains("new-instance"), "{line}");
}

#[test]
fn a_silent_server_gets_only_a_cause_that_its_peers_have_seen() {
    let line = |heard: f64, block: &str, metric: &str| {
        let mut servers = [up(1, "member"), up(2, "member"), Report::unavailable(3, 3, "no_answer")];
        for server in &mut servers[..2] {
            server.peers[1].heard = Some(heard);
            server.peers[1].one_way_fault = (heard < 1_000.0).then_some(true);
            server.metrics.insert(block.to_owned(), serde_json::json!({ metric: { "2": 0, "3": 1 } }));
        }
        absence::mark_departed(&mut servers);
        said(&servers).1
    };
    for (line, words, names_key) in [
        (line(5e3, "house", "peer_left"), "server 3 was stopped, and has not rejoined: start it again", false),
        (line(5e3, "house", "other"), "server 3 does not answer: its peers receive nothing from it either", false),
        (line(5e3, "order", "peer_unverified"), "server 1 could not authenticate", true),
        (line(3.0, "house", "peer_left"), "server 3 does not answer: a peer still receives its traffic, so", false),
    ] {
        assert!(line.contains(words) && line.contains("cluster key") == names_key, "{line}");
    }
}

#[test]
fn a_standby_that_is_behind_fails_the_check_and_another_reader_gets_a_warning() {
    let judged = |participant: Option<u32>, name: &str, age_s, trouble| {
        let mut padded = name.as_bytes().to_vec();
        padded.resize(CursorId::default().padded().len(), 0);
        let lag = Lag {
            participant,
            cursor: CursorId::from_padded(participant.map(NodeId::new), &padded).unwrap(),
            acked: 1,
            transactions: 7_000,
            bytes: 1,
            quota_bytes: 1 << 30,
            share: 0.0,
            full: false,
            age_s: Some(age_s),
            archived: false,
            overruled_by: None,
        };
        let backlogs = Backlogs {
            registered: 0,
            cursors: 1,
            cursors_dropped: 0,
            dropped_standby: None,
            quotas_bytes: 0,
            limit_bytes: None,
            fullest: vec![lag],
            standstills: Vec::new(),
        };
        let servers = [Report { backlogs: Some(backlogs), ..up(1, "member") }, up(2, "member"), up(3, "member")];
        let ClusterHealth { status, line } = ClusterHealth::judge(&servers, trouble);
        (status, line.contains("behind (7,000 transactions)") && line.contains(name))
    };
    assert_eq!(judged(None, "site-b", 9.0, ServiceTrouble::Fails), (Status::Done, false));
    assert_eq!(judged(None, "site-b", 35.0, ServiceTrouble::Fails), (Status::No, true));
    assert_eq!(judged(None, "site-b", 35.0, ServiceTrouble::Warns), (Status::Done, true));
    assert_eq!(judged(None, "audit", 35.0, ServiceTrouble::Fails), (Status::Done, true));
    assert_eq!(judged(Some(7), "site-b", 35.0, ServiceTrouble::Fails), (Status::Done, false));
    assert_eq!(judged(Some(7), "blue", 301.0, ServiceTrouble::Fails), (Status::Done, true));
}
