//! Decides whether a cluster orders and whether it could lose a server; if not, says why and what to do. The result is
//! one line and an exit status for a monitor, and a short description of each server.
//!
//! **Why from all servers.** One server cannot know why another one is silent, and a server that was just killed still looks
//! well in the others' figures for a moment.
//! **Invariants**: "orders" needs a live member that is in touch, both ways, with a majority.
//! **Not here**: collecting the reports (`status/look.rs`).
use std::fmt::Write as _;

use super::super::Status;
use super::report::{Peer, Report};
use super::slow::SlowServer;

/// The message when no server replies. It mentions the key because servers ignore a client with the wrong one.
pub(super) const UNREACHED: &str = "no server answers; look whether this host reaches their client ports (UDP), and whether the \
                                    cluster key here is theirs";

/// The health of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// Done: it orders, and may lose any one server. No: it orders, but something is wrong. Unreachable: it does not
    /// order.
    pub status: Status,
    /// Why, in one line.
    pub line: String,
}

impl Verdict {
    /// Judges the reports of all servers of a cluster, given in the order of their ids.
    #[must_use]
    pub fn of(servers: &[Report]) -> Self {
        let orders = servers.iter().any(|server| is_member(server) && of_order(server, "unready") != Some(1));
        // A member notices only after a while that too few are left.
        let is_out = |server: &&Report| server.running == Some(false) || is_copying(server);
        let orders = orders && servers.iter().filter(is_out).count() <= servers.len() / 2;
        if !orders && servers.iter().all(|server| Absence::of(server) == Absence::Silent) {
            return Self { status: Status::Unreachable, line: format!("not known whether it orders: {UNREACHED}") };
        }
        let older = servers.iter().filter(|server| is_older(server)).count();
        if !orders && older > servers.len() / 2 {
            let line = "not known whether it orders: most servers run an older version, which does not report its status; \
                        run `ordain status` on their own hosts";
            return Self { status: Status::Unreachable, line: line.to_owned() };
        }
        if !orders {
            return Self { status: Status::Unreachable, line: format!("does not order: {}", why_not(servers)) };
        }
        let troubles: Vec<String> = servers.iter().filter_map(|server| trouble(server, servers)).collect();
        if !troubles.is_empty() {
            return Self { status: Status::No, line: format!("orders, but {}", troubles.join("; ")) };
        }
        if let [only] = servers {
            let id = only.id.unwrap_or(1);
            return Self {
                status: Status::Done,
                line: format!("orders; server {id} is the only one: keep it running"),
            };
        }
        let slow = |server: &Report| SlowServer::among(server.id?, servers);
        // What a slow server knows of the others is out of date.
        let is_judge = |server: &Report| !is_older(server) && !slow(server).is_some_and(|slow| slow.set_aside);
        if let Some(careful) = servers.iter().find(|server| is_judge(server) && server.safe_to_stop != Some(true)) {
            let id = careful.id.unwrap_or(0);
            let line = format!(
                "orders, but no server may be stopped now: server {id} has not heard enough of the others yet; wait a moment"
            );
            return Self { status: Status::No, line };
        }
        let narrow = narrow_path(servers).unwrap_or_default();
        let upgrade = if older > 0 { "; upgrade those of an older version" } else { "" };
        let slow: String = servers.iter().filter_map(slow).map(|slow| format!("; {}", slow.words())).collect();
        Self { status: Status::Done, line: format!("orders; any one server may be stopped{upgrade}{narrow}{slow}") }
    }
}

/// Whether a server is running and not frozen.
pub(in crate::cli) fn is_live(server: &Report) -> bool {
    server.running == Some(true) && server.frozen == Some(false)
}

fn is_member(server: &Report) -> bool {
    is_live(server) && matches!(server.state, Some("member" | "fenced"))
}

/// Whether a server copies the order from another, after a start or because it is far behind.
fn is_copying(server: &Report) -> bool {
    is_live(server) && (server.state == Some("learner") || of_order(server, "catching_up") == Some(1))
}

/// Whether the server replies, but is too old a version to report its status.
fn is_older(server: &Report) -> bool {
    server.not_told == Some("older_version")
}

/// Why a server is not [live](is_live).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cli) enum Absence {
    Frozen,
    Stopped,
    Defect,
    Killed,
    Down,
    Older,
    NotAsked,
    Silent,
}

impl Absence {
    /// Classifies a server that is not live.
    pub(in crate::cli) fn of(server: &Report) -> Self {
        match (server.running, server.ended, server.not_told) {
            (Some(true), ..) => Self::Frozen,
            (Some(false), Some("drained" | "cut"), _) => Self::Stopped,
            (Some(false), Some(_), _) => Self::Defect,
            (Some(false), None, _) => Self::Killed,
            (None, _, Some("port_closed")) => Self::Down,
            (None, _, Some("older_version")) => Self::Older,
            (None, _, Some("no_key")) => Self::NotAsked,
            (None, ..) => Self::Silent,
        }
    }

    /// In a word, for a column.
    pub(in crate::cli) const fn word(self) -> &'static str {
        match self {
            Self::Frozen => "frozen",
            Self::Stopped => "stopped",
            Self::Defect => "defect",
            Self::Killed => "killed",
            Self::Down => "down",
            Self::Older => "older",
            Self::NotAsked => "not asked",
            Self::Silent => "silent",
        }
    }

    /// In a few words, after the server's name.
    pub(in crate::cli) const fn words(self) -> &'static str {
        match self {
            Self::Frozen => "stands still: its process is stopped, or its host is overloaded",
            Self::Stopped => "was stopped",
            Self::Defect => "ended by a defect",
            Self::Killed => "was killed",
            Self::Down => "is down: nobody listens at its client port",
            Self::Older => "runs an older version, which does not report its status",
            Self::NotAsked => "was not asked, for want of the cluster key",
            Self::Silent => "does not answer, since it is not reached or has another cluster key",
        }
    }
}

/// A short description of why a server is not live.
fn absence(server: &Report) -> &'static str {
    Absence::of(server).words()
}

/// What to look at on this host when a server does not answer here, and others hear it.
pub(in crate::cli) const LOOK_HERE: &str = "look whether its address in the configuration here is an old one, then at the network \
                                            from this host, at the firewall of its client port, and whether the cluster key \
                                            here is that server's";

/// The id of a server that hears this one, although this one does not answer here.
pub(in crate::cli) fn heard_by(server: &Report, all: &[Report]) -> Option<u64> {
    let id = server.id.filter(|_| server.running.is_none())?;
    let heard = |by: &&Report| {
        let it = by.peers.iter().find(|peer| peer.id == id);
        is_live(by) && it.is_some_and(|it| it.heard.is_some_and(|ms| ms < 1_000.0) && it.one_way_fault == Some(false))
    };
    all.iter().find(heard)?.id
}

/// What is wrong with a server of a cluster that orders, and what to do.
fn trouble(server: &Report, all: &[Report]) -> Option<String> {
    let id = server.id?;
    if is_older(server) {
        // A server is safe to stop only while all are members, so the newer ones vouch for it.
        let is_member = all.iter().filter(|other| is_live(other)).all(|other| other.safe_to_stop == Some(true));
        return (!is_member).then(|| format!("server {id} runs an older version and may not be a member: stop no other, and read the logs if this lasts"));
    }
    if !is_live(server) {
        if let Some(by) = heard_by(server, all) {
            return Some(format!("server {id} does not answer here, though server {by} hears it: {LOOK_HERE}"));
        }
        let mend = match Absence::of(server) {
            Absence::Frozen => "continue it, or end it and start it again",
            Absence::Silent => "look at its host and at the network, and start it again if it has died",
            Absence::NotAsked => "look at it on its own host, or bring the key here",
            _ => "start it again",
        };
        return Some(format!("server {id} {}: {mend}", absence(server)));
    }
    if let Some(slow) = SlowServer::among(id, all).filter(|slow| slow.is_behind()) {
        return Some(slow.words());
    }
    match server.state {
        Some("learner") => return Some(format!("server {id} catches up: it counts again in a moment")),
        Some("draining") => return Some(format!("server {id} is being stopped")),
        Some("lost") => return Some(format!("server {id} belongs to another instance: its log says what to do")),
        Some("no_quorum") => {
            return Some(format!("server {id} is in touch with too few others: look at the network between them"));
        }
        _ if is_copying(server) => {
            return Some(format!("server {id} is far behind, and copies the order: stop no other until it is done"));
        }
        _ => {}
    }
    let deaf = server.peers.iter().find(|peer| peer.one_way_fault == Some(true))?;
    Some(format!("server {} does not hear server {id}, which hears it: look at the network between them", deaf.id))
}

/// Describes a path that drops large datagrams, if there is one. It costs processor time, but holds nothing up.
fn narrow_path(servers: &[Report]) -> Option<String> {
    let narrow = |peer: &&Peer| peer.path_narrow == Some(true);
    let (from, to) = servers.iter().find_map(|server| Some((server.id?, server.peers.iter().find(narrow)?)))?;
    let (id, bytes) = (to.id, to.path_bytes?);
    Some(format!(
        "; the path from server {from} to server {id} carries {bytes} bytes, less than wire.payload: see its log"
    ))
}

/// A metric of the role `order`.
fn of_order(server: &Report, name: &str) -> Option<u64> {
    server.metrics.get("order")?.get(name)?.as_u64()
}

/// The servers that are not running yet, if another waits for them to form a first instance.
fn missing_at_the_start(servers: &[Report]) -> Option<String> {
    let waits = |server: &&Report| is_live(server) && of_order(server, "remembered") == Some(0);
    let awaited = servers.iter().filter(waits).filter_map(|server| of_order(server, "awaited")).reduce(|a, b| a | b)?;
    let is_missing = |id: &u64| awaited & (1 << (id - 1)) != 0;
    let missing = servers.iter().filter(|server| !is_live(server)).filter_map(|server| server.id).filter(is_missing);
    let names: Vec<String> = missing.map(|id| format!("server {id}")).collect();
    (!names.is_empty()).then(|| names.join(" and "))
}

/// Why nothing is ordered, and what to do.
fn why_not(servers: &[Report]) -> String {
    if let Some(lost) = servers.iter().find(|server| is_live(server) && server.state == Some("lost")) {
        let instance = lost.instance.as_deref().unwrap_or("unknown");
        return format!(
            "the memory of instance {instance} is lost; stop all servers, then see `ordain new-instance --help`"
        );
    }
    if let Some(missing) = missing_at_the_start(servers) {
        return format!("no cluster has formed yet: it takes all its servers; start {missing}, too");
    }
    let (live, needed) = (servers.iter().filter(|server| is_live(server)).count(), servers.len() / 2 + 1);
    let mut text = String::new();
    for server in servers.iter().filter(|server| !is_live(server)) {
        let comma = if text.is_empty() { "" } else { ", " };
        let written = write!(text, "{comma}server {} {}", server.id.unwrap_or(0), absence(server));
        debug_assert!(written.is_ok(), "text takes text");
    }
    if live < needed {
        let forgot = |server: &&Report| {
            use Absence::{Defect, Down, Killed, Stopped};
            !is_live(server) && matches!(Absence::of(server), Killed | Stopped | Defect | Down)
        };
        let forgotten = servers.iter().filter(forgot).count();
        let mend = if forgotten == servers.len() {
            // A server that never ran, and one that is down on another host, do not tell whether there was an order.
            "if they have run before, the order ended with them: first run `ordain new-instance` for each (its --help says how); \
             then start them"
        } else if forgotten >= needed {
            "start them; too few remember the order without them, so their logs will say how to begin a new one"
        } else {
            "look at their hosts and at the network, and start those that have died"
        };
        return format!("{text}; {needed} of {} are needed, and {live} runs: {mend}", servers.len());
    }
    if servers.iter().filter(|server| is_live(server)).all(|server| server.state == Some("draining")) {
        return "the servers are being stopped".to_owned();
    }
    if let Some(id) = servers.iter().find(|server| is_copying(server)).and_then(|server| server.id) {
        let others = if text.is_empty() { String::new() } else { format!("{text}; ") };
        return format!(
            "{others}server {id} still copies the order: stop no server, and look at the network between them if this lasts"
        );
    }
    if servers.iter().any(is_member) {
        return "no server has saved its instance and learnt the time yet: read their logs if this lasts".to_owned();
    }
    if text.is_empty() {
        return format!(
            "{live} servers run, and too few are in touch with each other: look whether UDP gets through between them"
        );
    }
    format!(
        "{text}; the {live} that run do not order alone: start the others, too; if all run, look whether UDP gets through"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn up(id: u8, state: &'static str) -> Report {
        let untold = Report::untold(id, 3, "no_answer");
        let (heard, one_way_fault) = (Some(3.0), Some(false));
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
            not_told: None,
            peers,
            ..untold
        }
    }

    fn said(servers: &[Report]) -> (Status, String) {
        let Verdict { status, line } = Verdict::of(servers);
        (status, line)
    }

    #[test]
    fn a_healthy_cluster_may_lose_any_one() {
        let all: Vec<Report> = (1..=3).map(|id| up(id, "member")).collect();
        assert_eq!(said(&all), (Status::Done, "orders; any one server may be stopped".to_owned()));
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
        assert!(status == Status::Unreachable && line.starts_with("does not order: no server has saved"), "{line}");
    }

    #[test]
    fn a_slow_server_is_named_and_fails_the_check_only_if_its_vote_is_given_up() {
        use crate::{protocol::slow::GivenUp, wire::ping::Slow};
        let with = |given_up| {
            let slow = vec![SlowServer::new(3, true, (Slow::Network, given_up), Some(40_200.0))];
            said(&[
                Report { slow, ..up(1, "member") },
                up(2, "member"),
                Report { safe_to_stop: Some(false), ..up(3, "member") },
            ])
        };
        let (status, line) = with(None);
        let start = "orders; any one server may be stopped; server 3 is set aside: its network is slow";
        assert!(status == Status::Done && line.starts_with(start) && line.contains("40.2 ms"), "{line}");
        let (status, line) = with(Some(GivenUp::Speed));
        assert!(status == Status::Done && line.contains("speed is given up"), "{line}");
        let (status, line) = with(Some(GivenUp::SpareVote));
        assert!(status == Status::No && line.contains("the spare vote is given up: stop no other"), "{line}");
    }

    #[test]
    fn who_is_missing_is_named_with_the_mend() {
        let killed = |id| Report { running: Some(false), frozen: None, ..up(id, "member") };
        let (status, line) = said(&[up(1, "member"), up(2, "member"), killed(3)]);
        assert!(status == Status::No && line.contains("server 3 was killed: start it again"), "{line}");
        let (status, line) = said(&[up(1, "no_quorum"), killed(2), killed(3)]);
        assert!(
            status == Status::Unreachable && line.contains("server 2 was killed, server 3 was killed; 2 of 3"),
            "{line}"
        );
    }

    #[test]
    fn nothing_is_ordered_while_the_majority_needs_a_server_that_copies() {
        let order = serde_json::json!({ "catching_up": 1 });
        let behind =
            || Report { metrics: [("order".to_owned(), order.clone())].into_iter().collect(), ..up(3, "member") };
        let (status, line) = said(&[up(1, "member"), up(2, "member"), behind()]);
        assert!(status == Status::No && line.starts_with("orders, but server 3 is far behind"), "{line}");
        let killed = Report { running: Some(false), frozen: None, ..up(1, "member") };
        let (status, line) = said(&[killed, up(2, "fenced"), behind()]);
        assert!(status == Status::Unreachable && line.contains("was killed; server 3 still copies"), "{line}");
    }

    #[test]
    fn a_first_start_names_the_servers_that_do_not_run_yet() {
        let starting = |id, awaited: u64, remembered: u64| {
            let order = serde_json::json!({ "awaited": awaited, "remembered": remembered });
            Report { metrics: [("order".to_owned(), order)].into_iter().collect(), ..up(id, "no_quorum") }
        };
        let down = |id| Report::untold(id, 3, "port_closed");
        let (status, line) = said(&[starting(1, 0b110, 0), down(2), down(3)]);
        assert!(status == Status::Unreachable && line.contains("start server 2 and server 3, too"), "{line}");
        let (_, line) = said(&[starting(1, 0b100, 0), starting(2, 0b100, 0), down(3)]);
        assert!(line.contains("start server 3, too"), "{line}");
        let (_, line) = said(&[starting(1, 0b110, 7), down(2), down(3)]);
        assert!(line.contains("2 of 3 are needed"), "{line}");
    }

    /// A user with the wrong key sees this, because servers do not reply.
    #[test]
    fn nobody_is_called_dead_where_all_are_silent() {
        let (status, line) = said(&[1, 2, 3].map(|id| Report::untold(id, 3, "no_answer")));
        assert!(status == Status::Unreachable && line.contains("not known") && line.contains("cluster key"), "{line}");
        let (_, line) = said(&[1, 2, 3].map(|id| Report::untold(id, 3, "port_closed")));
        assert!(line.contains("does not order") && !line.contains("cluster key"), "{line}");
    }

    #[test]
    fn a_server_that_others_hear_is_not_called_dead() {
        let silent = Report::untold(3, 3, "no_answer");
        let (status, line) = said(&[up(1, "member"), up(2, "member"), silent]);
        assert!(status == Status::No && line.contains("does not answer here, though server 1 hears it"), "{line}");
        let (moved, firewall) = (line.find("is an old one"), line.find("firewall"));
        assert!(moved.is_some() && moved < firewall, "{line}");
    }

    /// Started without `new-instance`, they would all be `lost`.
    #[test]
    fn a_cluster_that_is_down_as_a_whole_needs_a_new_instance_first() {
        let (_, line) = said(&[1, 2, 3].map(|id| Report::untold(id, 3, "port_closed")));
        let (begun, started) = (line.find("`ordain new-instance`"), line.find("then start them"));
        assert!(begun.is_some() && begun < started, "{line}");
        let (_, line) =
            said(&[up(1, "no_quorum"), Report::untold(2, 3, "port_closed"), Report::untold(3, 3, "port_closed")]);
        assert!(line.contains("start them; too few remember"), "{line}");
    }

    #[test]
    fn older_servers_are_told_from_dead_ones() {
        let older = |id| Report::untold(id, 3, "older_version");
        let (status, line) = said(&[up(1, "member"), older(2), older(3)]);
        assert!(status == Status::Done && line.contains("may be stopped; upgrade"), "{line}");
        let (status, line) = said(&[Report { safe_to_stop: Some(false), ..up(1, "member") }, older(2), older(3)]);
        assert!(status == Status::No && line.contains("server 2 runs an older version"), "{line}");
        let (_, line) = said(&[older(1), older(2), older(3)]);
        assert!(line.contains("not known"), "{line}");
    }

    #[test]
    fn a_lost_order_and_a_broken_network_are_told_apart() {
        let (_, line) = said(&[up(1, "lost"), up(2, "lost"), up(3, "lost")]);
        assert!(line.contains("new-instance"), "{line}");
        let (_, line) = said(&[up(1, "no_quorum"), up(2, "no_quorum"), up(3, "no_quorum")]);
        assert!(line.contains("UDP"), "{line}");
    }
}
