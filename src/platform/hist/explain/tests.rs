//! Each kind of fault, with the side effects that it has in a real cluster.

use super::*;
use crate::activity::{self, Peer};

const START_S: u64 = 1_800_000_000;
const FAULT: Range<u64> = 60..90;

fn at(second: u64) -> Timestamp {
    Timestamp::new(Span::secs(START_S + second).get())
}

fn client(name: &str, requests: u64, bytes: u64) -> activity::Client {
    activity::Client { name: name.to_owned(), requests, bytes, round_trip_us: 100, ..activity::Client::default() }
}

fn healthy(server: u8, second: u64) -> Activity {
    let peer = |id| Peer { id, delay_us: 40, late_us: 50, sent: 5_000, got: 5_000, ..Peer::default() };
    Activity {
        at: at(second),
        ms: 5_000,
        server,
        servers: 3,
        requests: 1_500,
        bytes: 90_000,
        answered: 1_500,
        samples: 100,
        parts_us: [100, 80, 700 + second % 7 * 20, 100],
        max_us: 4_000,
        sync_us: 600,
        peers: (1..=3).filter(|id| *id != server).map(peer).collect(),
        clients: vec![client("billing", 1_000, 60_000), client("web", 500, 30_000)],
        ..Activity::default()
    }
}

/// Three minutes of three servers. `fault` changes the intervals of [`FAULT`], and removes one by making it empty.
fn log(fault: Fault) -> Log {
    let mut log = Log::default();
    for second in (0..180).step_by(5) {
        for server in 1..=3 {
            let mut activity = healthy(server, second);
            if FAULT.contains(&second) {
                fault(&mut activity);
            }
            log.activities.push(activity);
        }
    }
    log.activities.retain(|activity| activity.ms > 0);
    log
}

type Fault = fn(&mut Activity);

fn explained(log: &Log) -> Explanation {
    History::of([log].into_iter()).unwrap().explain(&(at(FAULT.start)..at(FAULT.end)))
}

/// Changes what a server notes about `to`, if it is one of `from`.
fn on_link(activity: &mut Activity, from: &[u8], to: &[u8], change: fn(&mut Peer)) {
    if from.contains(&activity.server) {
        activity.peers.iter_mut().filter(|peer| to.contains(&peer.id)).for_each(change);
    }
}

fn silent(peer: &mut Peer) {
    peer.silent_ms = 5_000;
    peer.got = 0;
}

fn dead(activity: &mut Activity) {
    on_link(activity, &[1, 2], &[3], silent);
    if activity.server == 3 {
        activity.ms = 0;
    }
}

fn paused(activity: &mut Activity) {
    on_link(activity, &[1, 3], &[2], |peer| peer.silent_ms = 1_400);
    if activity.server == 2 {
        activity.paused_ms = 2_000;
        activity.pause_max_ms = 1_400;
        activity.sync_us = 9_000;
        activity.parts_us[0] = 80_000;
        activity.peers[0].got = 4_000;
    }
    // Retries.
    activity.requests *= 3;
    activity.bytes *= 3;
}

fn starved(activity: &mut Activity) {
    activity.sync_us = 8_000;
    if activity.server == 3 {
        activity.paused_ms = 1_200;
        activity.pause_max_ms = 50;
    }
}

fn slow_disks(activity: &mut Activity) {
    activity.sync_us = 20_000;
    activity.parts_us[2] = 30_000;
}

fn flood(activity: &mut Activity, requests: u64, bytes: u64) {
    slow_disks(activity);
    activity.requests += requests;
    activity.answered += requests;
    activity.bytes += bytes;
    activity.clients.push(client("batch", requests, bytes));
}

fn refusals(activity: &mut Activity, reason: &str) {
    activity.refused.insert(reason.to_owned(), 200);
    activity.clients[1].refused = 200;
    activity.fullest_backlog = "7".to_owned();
}

#[test]
fn each_fault_is_named_with_its_culprit_and_not_by_its_side_effects() {
    let cases: [(Fault, Cause, &str); 16] = [
        (dead, Cause::Down, "server 3"),
        (paused, Cause::Pauses, "the host of server 2"),
        (starved, Cause::Pauses, "the host of server 3"),
        (slow_disks, Cause::Disk, "the disks of all servers"),
        (|it| it.sync_us = if it.server == 1 { 30_000 } else { 600 }, Cause::Disk, "the disk of server 1"),
        (
            |it| on_link(it, &[1, 3], &[1, 3], |peer| peer.delay_us = 10_000),
            Cause::LinkDelay,
            "the link between servers 1 and 3",
        ),
        (|it| on_link(it, &[2], &[3], |peer| peer.got = 4_800), Cause::LinkLoss, "the link between servers 2 and 3"),
        (|it| on_link(it, &[1, 3], &[2], |peer| peer.got = 4_500), Cause::LinkLoss, "the links of server 2"),
        (|it| on_link(it, &[1, 2], &[1, 2], silent), Cause::Partition, "the link between servers 1 and 2"),
        (|it| on_link(it, &[2, 3], &[1], silent), Cause::Partition, "server 1"),
        (|it| it.clock.ahead_ms = if it.server == 2 { -90_000 } else { 0 }, Cause::Clock, "the clock of server 2"),
        (|it| flood(it, 50_000, 3_000_000), Cause::Requests, "client `batch`"),
        (|it| flood(it, 300, 20_000_000), Cause::Bytes, "client `batch`"),
        (|it| refusals(it, "forbidden"), Cause::Refusals, "client `web`"),
        (|it| refusals(it, "backlogged"), Cause::Refusals, "the full backlog of participant 7"),
        (
            |it| it.clients[1].round_trip_us = 40_000,
            Cause::ClientDelay,
            "the network between client `web` and all servers",
        ),
    ];
    for (fault, cause, culprit) in cases {
        let log = log(fault);
        let explanation = explained(&log);
        let found = explanation.cause.as_ref().map(|finding| (finding.cause, finding.culprit.as_str()));
        assert_eq!(found, Some((cause, culprit)), "{explanation:#?}");
        let (incidents, count) = History::of([&log].into_iter()).unwrap().incidents(5);
        assert_eq!((count, &incidents[0].time), (1, &(at(FAULT.start)..at(FAULT.end))), "{incidents:#?}");
    }
}

#[test]
fn nobody_is_blamed_without_evidence() {
    let calm = explained(&log(|_| {}));
    assert!(calm.verdict == Verdict::Usual && calm.cause.is_none() && calm.also.is_empty(), "{calm:#?}");
    let slow = explained(&log(|activity| activity.parts_us[3] = 50_000));
    assert_eq!((slow.verdict, slow.part), (Verdict::Slower, Some("slowest_peer")));
    assert!(slow.cause.is_none(), "{slow:#?}");
}

#[test]
fn a_silent_server_without_its_log_is_not_called_dead() {
    let mut log = log(paused);
    log.activities.retain(|activity| activity.server != 2);
    let explanation = explained(&log);
    assert_eq!(explanation.missing_logs, [2]);
    assert!(explanation.cause.unwrap().evidence.contains("down, frozen or cut off"));
}

#[test]
fn an_old_outage_does_not_hide_a_new_fault() {
    let mut log = log(slow_disks);
    log.activities.iter_mut().filter(|activity| activity.at >= at(10)).for_each(dead);
    log.activities.retain(|activity| activity.ms > 0);
    let explanation = explained(&log);
    assert_eq!(explanation.cause.unwrap().culprit, "the disks of servers 1 and 2");
    assert_eq!(explanation.also[0].cause, Cause::Down);
}

/// Removes these seconds from a server's log.
fn cut(log: &mut Log, server: u8, seconds: Range<u64>) {
    log.activities.retain(|it| it.server != server || !(at(seconds.start)..at(seconds.end)).contains(&it.at));
}

fn restart(log: &mut Log, server: u8, down: Range<u64>) {
    log.events.push((at(down.end), Change::Started.of(server)));
    cut(log, server, down);
}

#[test]
fn an_outage_of_all_servers_is_one_finding_and_needs_no_witness() {
    for (count, culprit) in [(3, "all servers"), (1, "server 1")] {
        let mut log = log(|_| {});
        log.activities.retain(|activity| activity.server <= count);
        for activity in &mut log.activities {
            activity.servers = count.into();
        }
        for server in 1..=count {
            restart(&mut log, server, FAULT);
        }
        let history = History::of([&log].into_iter()).unwrap();
        for period in [50..70, 65..80, 0..180] {
            let found = history.explain(&(at(period.start)..at(period.end)));
            assert!(found.verdict == Verdict::Outage && found.also.is_empty(), "{found:#?}");
            assert!(found.missing_logs.is_empty(), "{found:#?}");
            assert_eq!(found.cause.unwrap().culprit, culprit);
        }
        assert!(history.explain(&(at(30)..at(60))).cause.is_none());
        let (incidents, count) = history.incidents(5);
        assert_eq!((count, &incidents[0].time), (1, &(at(60)..at(95))), "{incidents:#?}");
    }
}

#[test]
fn restarts_in_turn_are_no_outage() {
    let mut log = log(|_| {});
    for (server, down) in [(1, 60..65), (2, 70..75), (3, 80..85)] {
        restart(&mut log, server, down);
    }
    let found = explained(&log);
    assert_eq!((found.verdict, found.also.len()), (Verdict::Usual, 2), "{found:#?}");
}

#[test]
fn a_log_that_does_not_cover_the_period_is_missing_unless_its_server_was_down() {
    for lacking in [0..120, 30..180, 30..120, 70..120] {
        let mut log = log(slow_disks);
        cut(&mut log, 2, lacking.clone());
        assert_eq!(explained(&log).missing_logs, [2], "{lacking:?}");
        assert_eq!(History::of([&log].into_iter()).unwrap().incidents(5).0.last().unwrap().missing_logs, [2].into());
    }
    assert!(explained(&log(dead)).missing_logs.is_empty());

    // The others heard it during the gap, so a file is missing, although the next one begins with a start.
    let mut heard = log(|_| {});
    restart(&mut heard, 2, 30..120);
    let found = explained(&heard);
    assert!(found.cause.is_none() && found.missing_logs == [2], "{found:#?}");

    let mut frozen = log(paused);
    cut(&mut frozen, 2, 30..120);
    assert!(explained(&frozen).cause.unwrap().evidence.contains("down, frozen or cut off"));
}

#[test]
fn a_log_without_a_time_of_day_is_missing() {
    let mut log = log(paused);
    for activity in log.activities.iter_mut().filter(|activity| activity.server == 2) {
        activity.at = Timestamp::new(activity.at.since(at(0)).get());
    }
    assert_eq!(History::of([&log].into_iter()).unwrap().extent(), at(0)..at(180));
    assert_eq!(explained(&log).missing_logs, [2]);
}

#[test]
fn absurd_values_cause_no_panic() {
    let mut log = log(|activity| {
        activity.ms = u64::MAX;
        activity.parts_us = [u64::MAX; 4];
        activity.servers = usize::MAX;
        activity.clock.ahead_ms = i64::MIN;
        on_link(activity, &[1, 2], &[1, 2], |peer| (peer.sent, peer.delay_us) = (u64::MAX, u64::MAX));
    });
    log.activities[0].server = 0;
    assert_eq!(explained(&log).missing_logs, [4, 5, 6, 7]);
    assert!(History::of([&log].into_iter()).unwrap().incidents(5).0.len() <= 5);
}
