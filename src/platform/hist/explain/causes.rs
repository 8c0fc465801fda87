//! Finds what was unusual in a period, and ranks it by how much delay it can explain.
//!
//! **Why not only the parts.** The servers hide most faults: they go on without a slow disk, and exclude a slow peer.
//! And one fault shows in several parts. So each cause is found by a measurement of its own.
//! **Why in this order.** A server that is down or paused also looks like a slow disk and a lossy link, so it is found
//! first, and then left out of those checks. A flood slows everything, so it is found last, and outranks that.
//! **Not here**: the causes among the clients (`clients`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ordain_types::Timestamp;

use super::downtime::{common, length};
use super::signals::{OfServer, Signal, Signals};
use super::words::{self, percent, time};
use super::{Cause, Finding, SLACK};
use crate::time::readable;

/// Times are microseconds.
pub(super) const MS: f64 = 1e3;
pub(super) const SECOND: f64 = 1e6;
/// The weight of a server or disk that is gone.
const OUTAGE: f64 = 3_600.0 * SECOND;
/// A loss of 1 % weighs as much as 2 ms. Repairs take less on average, but they make the tail.
pub(super) const WEIGHT_OF_LOSS: f64 = 200.0 * MS;
pub(super) const LOSS_MIN: f64 = 0.005;
/// A wrong clock need not slow anything, but is never an accident of measuring.
const WEIGHT_OF_CLOCK: f64 = 20.0 * MS;
/// The weight of a finding that is a consequence, or an old state. It is listed, but explains nothing.
pub(super) const NO_WEIGHT: f64 = 0.0;
/// Of several servers or links with the same trouble, those are named that have this share of the worst one's.
const SHARE_OF_WORST: f64 = 0.3;

/// A period, and what it is compared with.
pub(super) struct Case<'a> {
    pub(super) time: &'a Range<Timestamp>,
    pub(super) now: &'a Signals,
    pub(super) usual: &'a Signals,
    /// The moments just before the period.
    pub(super) before: &'a Signals,
    pub(super) servers: &'a [u8],
    /// The servers whose logs say something about the period: they have an interval in it, or broke off before it.
    pub(super) given: BTreeSet<u8>,
    /// Those whose logs have a gap in the period that ends in their start, with the whole gap.
    pub(super) down: BTreeMap<u8, Range<Timestamp>>,
    /// The same for all servers at once.
    pub(super) outage: Option<Range<Timestamp>>,
    /// Those that were started again in the period.
    pub(super) restarted: BTreeSet<u8>,
}

/// The findings so far.
#[derive(Default)]
pub(super) struct Found {
    pub(super) findings: Vec<Finding>,
    /// The servers that were down, cut off or paused for long, whose other measurements mean nothing.
    pub(super) absent: BTreeSet<u8>,
}

/// The items with an excess, if that is near the worst; and the worst excess.
pub(super) fn worst<T>(excesses: impl Iterator<Item = (T, f64)>) -> Option<(Vec<T>, f64)> {
    let all: Vec<(T, f64)> = excesses.filter(|(_, excess)| *excess > 0.0).collect();
    let most = all.iter().map(|(_, excess)| *excess).reduce(f64::max)?;
    let near = all.into_iter().filter(|(_, excess)| *excess >= SHARE_OF_WORST * most);
    Some((near.map(|(item, _)| item).collect(), most))
}

impl Case<'_> {
    /// The findings, the most likely cause first.
    pub(super) fn findings(&self) -> Vec<Finding> {
        let mut found = Found::default();
        self.find_pauses(&mut found);
        self.find_outages(&mut found);
        self.find_disks(&mut found);
        self.find_links(&mut found);
        self.find_clocks(&mut found);
        self.find_client_links(&mut found);
        self.find_refusals(&mut found);
        self.find_slow_servers(&mut found);
        self.find_floods(&mut found);
        let mut findings = found.findings;
        findings.sort_by(|one, other| other.weight.total_cmp(&one.weight));
        // Something is always a little worse than usual, and more so beside a real fault.
        let top = findings.first().map_or(0.0, |first| first.weight.min(100.0 * MS));
        let least = (top / 5.0).max(self.usual.get(&Signal::Latency) / 4.0).max(MS / 2.0);
        findings.retain(|finding| finding.weight >= least || finding.weight <= NO_WEIGHT);
        findings
    }

    /// By how much a signal exceeds its usual value, if it is `factor` times that and `margin` more; otherwise 0.
    pub(super) fn excess(&self, signal: &Signal, factor: f64, margin: f64) -> f64 {
        let (now, usual) = (self.now.get(signal), self.usual.get(signal));
        if now >= factor * usual && now >= usual + margin { now - usual } else { 0.0 }
    }

    /// By how much the mean latency has risen.
    pub(super) fn slowdown(&self) -> f64 {
        self.excess(&Signal::Latency, 1.5, 0.3 * MS)
    }

    /// The largest value of these signals, and its usual one: `12 ms (usually 1 ms)`.
    pub(super) fn compared(&self, signals: impl IntoIterator<Item = Signal>, words: fn(f64) -> String) -> String {
        let largest = signals.into_iter().max_by(|one, other| self.now.get(one).total_cmp(&self.now.get(other)));
        let Some(signal) = largest else { return String::new() };
        let now = words(self.now.get(&signal));
        if self.usual.logged.is_empty() { now } else { format!("{now} (usually {})", words(self.usual.get(&signal))) }
    }

    fn compared_at(&self, ids: &[u8], measure: OfServer, words: fn(f64) -> String) -> String {
        self.compared(ids.iter().map(|id| Signal::Server(*id, measure)), words)
    }

    pub(super) fn named(&self, ids: &[u8]) -> String {
        if ids.len() > 1 && ids.len() == self.servers.len() { "all servers".to_owned() } else { words::servers(ids) }
    }

    /// What all servers suffer at once is more often the noise of a shared machine than what one suffers alone.
    fn less_if_shared(&self, weight: f64, ids: &[u8]) -> f64 {
        if ids.len() > 1 && ids.len() == self.servers.len() { weight / 2.0 } else { weight }
    }

    /// `weight`, unless the state that `holds` describes is usual, and had begun before the period.
    fn unless_standing(&self, weight: f64, holds: impl Fn(&Signals) -> bool) -> f64 {
        if holds(self.usual) && holds(self.before) { NO_WEIGHT } else { weight }
    }

    fn present<'a>(&'a self, found: &'a Found) -> impl Iterator<Item = u8> + 'a {
        self.servers.iter().copied().filter(|id| !found.absent.contains(id))
    }

    fn find_pauses(&self, found: &mut Found) {
        let rise = |id: u8| self.now.of_server(id, OfServer::Paused) - self.usual.of_server(id, OfServer::Paused);
        let delay = |id: u8| {
            let longest = Signal::Server(id, OfServer::LongestPause);
            let is_frequent = self.excess(&Signal::Server(id, OfServer::Paused), 2.0, 0.03) > 0.0;
            let is_long = self.excess(&longest, 4.0, 100.0 * MS) > 0.0;
            // On hosts that are always short of CPU time, only the other servers show what is usual just now.
            let others = self.now.logged.iter().filter(|other| **other != id).map(|other| rise(*other));
            let lead = others.reduce(f64::max).map_or(0.0, |most| rise(id) - most);
            let stands_out = rise(id) > 0.0 && lead >= 0.12;
            // That share of the requests arrives during a pause, and waits for half of it.
            if is_frequent || is_long || stands_out { rise(id).max(lead) * self.now.get(&longest) / 2.0 } else { 0.0 }
        };
        let Some((ids, weight)) = worst(self.servers.iter().map(|id| (*id, delay(*id)))) else { return };
        let is_severe = |id: &&u8| {
            self.now.of_server(**id, OfServer::LongestPause) >= 300.0 * MS
                || self.now.of_server(**id, OfServer::Paused) >= 0.3
        };
        found.absent.extend(ids.iter().filter(is_severe));
        let share = self.compared_at(&ids, OfServer::Paused, percent);
        let longest = self.compared_at(&ids, OfServer::LongestPause, time);
        let evidence = format!("paused or starved of CPU time for {share} of the time, for up to {longest} at once");
        let culprit = format!("the host{} of {}", plural(ids.len()), self.named(&ids));
        let weight = self.less_if_shared(weight, &ids);
        found.findings.push(Finding::new(Cause::Pauses, culprit, evidence, weight).at(&ids));
    }

    fn find_outages(&self, found: &mut Found) {
        if let Some(outage) = &self.outage {
            found.absent.extend(self.servers);
            let evidence = format!("no server ran {}", until_restart(outage));
            found.findings.push(Finding::new(Cause::Down, self.named(self.servers), evidence, OUTAGE).at(self.servers));
            return;
        }
        let silence = |signals: &Signals, id: u8| {
            self.servers.iter().map(|observer| signals.get(&Signal::Silence(id, *observer))).fold(0.0, f64::max)
        };
        for &id in self.servers {
            let silent = silence(self.now, id);
            let has_gap = self.given.contains(&id) && self.now.of_server(id, OfServer::Unlogged) >= SECOND;
            let was_paused = self.now.of_server(id, OfServer::LongestPause) >= silent / 2.0;
            let down = self.down.get(&id);
            let evidence = if let Some(down) = down {
                format!("it was down {}", until_restart(down))
            } else if self.restarted.contains(&id) {
                "it was down, and was started again".to_owned()
            } else if silent >= SECOND && has_gap && !was_paused {
                "it was down: its log breaks off, and the others did not hear it".to_owned()
            } else {
                continue;
            };
            // After a quick restart, what the server came back with may matter more, such as a wrong clock.
            let is_short = down.is_none_or(|down| length(&common(down, self.time)) < SLACK);
            let is_quick = self.restarted.contains(&id) && silent < 4.0 * SECOND && is_short;
            let weight = if is_quick { (0.9 * WEIGHT_OF_CLOCK).max(self.slowdown() / 4.0) } else { OUTAGE };
            let weight = self.unless_standing(weight, |signals| silence(signals, id) >= SECOND);
            found.absent.insert(id);
            found.findings.push(Finding::new(Cause::Down, words::servers(&[id]), evidence, weight).at(&[id]));
        }

        // The rest were running, or their logs are not here.
        let observers: Vec<u8> = self.present(found).filter(|id| self.now.logged.contains(id)).collect();
        let suspects: Vec<u8> = self.present(found).collect();
        for id in suspects {
            let others: Vec<u8> = observers.iter().copied().filter(|other| *other != id).collect();
            let is_silent = |from: u8, to: u8| self.now.get(&Signal::Silence(from, to)) >= SECOND;
            let is_unheard = !others.is_empty() && others.iter().all(|other| is_silent(id, *other));
            let is_deaf = others.len() > 1 && others.iter().all(|other| is_silent(*other, id));
            let (cause, evidence) = if is_unheard && !self.given.contains(&id) {
                (Cause::Down, "it was down, frozen or cut off; its own log would tell which")
            } else if is_unheard || is_deaf {
                (Cause::Partition, "it was running, but the network had cut it off from the other servers")
            } else {
                continue;
            };
            let weight = self.unless_standing(OUTAGE, |signals| silence(signals, id) >= SECOND);
            found.absent.insert(id);
            found.findings.push(Finding::new(cause, words::servers(&[id]), evidence.to_owned(), weight).at(&[id]));
        }
    }

    fn find_disks(&self, found: &mut Found) {
        let disks = |ids: &[u8]| format!("the disk{} of {}", plural(ids.len()), self.named(ids));
        let has_failed = |signals: &Signals, id: u8| signals.of_server(id, OfServer::DiskFailed) > 0.0;
        for &id in self.servers.iter().filter(|id| has_failed(self.now, **id)) {
            let weight = self.unless_standing(OUTAGE, |signals| has_failed(signals, id));
            let evidence = "the journal could not be written".to_owned();
            found.findings.push(Finding::new(Cause::Disk, disks(&[id]), evidence, weight).at(&[id]));
        }
        let excess = |id: u8| {
            let excess = self.excess(&Signal::Server(id, OfServer::Sync), 2.0, MS);
            // A pause stretches the syncs that it interrupts.
            let is_paused = found.absent.contains(&id) && excess <= self.now.of_server(id, OfServer::LongestPause);
            if is_paused { 0.0 } else { excess }
        };
        let Some((ids, weight)) = worst(self.servers.iter().map(|id| (*id, excess(*id)))) else { return };
        let evidence = format!("a sync of the journal took {}", self.compared_at(&ids, OfServer::Sync, time));
        let weight = self.less_if_shared(weight, &ids);
        found.findings.push(Finding::new(Cause::Disk, disks(&ids), evidence, weight).at(&ids));
    }

    fn find_links(&self, found: &mut Found) {
        let present: Vec<u8> = self.present(found).collect();
        let links_of = |one: u8| present.iter().filter(move |other| one < **other).map(move |other| (one, *other));
        let links: Vec<(u8, u8)> = present.iter().copied().flat_map(links_of).collect();
        let both_ways = |signal: fn(u8, u8) -> Signal, (one, other): (u8, u8)| [signal(one, other), signal(other, one)];

        let is_cut =
            |signals: &Signals, link| both_ways(Signal::Silence, link).iter().any(|it| signals.get(it) >= SECOND);
        let (cut, working): (Vec<_>, Vec<_>) = links.iter().partition(|link| is_cut(self.now, **link));
        if let Some(first) = cut.first() {
            let weight = self.unless_standing(OUTAGE, |signals| is_cut(signals, *first));
            let silence = self.compared(cut.iter().flat_map(|link| both_ways(Signal::Silence, *link)), time);
            found.findings.push(self.of_links(
                Cause::Partition,
                &cut,
                format!("nothing passed for {silence} or more"),
                weight,
            ));
        }

        let round_trip = |&(one, other): &(u8, u8)| Signal::RoundTrip(one, other);
        let delays = working.iter().map(|link| (*link, self.excess(&round_trip(link), 2.0, MS)));
        if let Some((slow, weight)) = worst(delays) {
            let evidence = format!("the round trip took {}", self.compared(slow.iter().map(round_trip), time));
            found.findings.push(self.of_links(Cause::LinkDelay, &slow, evidence, weight));
        }

        let loss =
            |link| both_ways(Signal::Loss, link).iter().map(|it| self.excess(it, 2.0, LOSS_MIN)).fold(0.0, f64::max);
        if let Some((lossy, share)) = worst(working.iter().map(|link| (*link, loss(*link)))) {
            let lost = self.compared(lossy.iter().flat_map(|link| both_ways(Signal::Loss, *link)), percent);
            let mut finding = self.of_links(Cause::LinkLoss, &lossy, String::new(), share * WEIGHT_OF_LOSS);
            finding.evidence = format!("{lost} of the datagrams were lost");
            let has_drops = |id: &u8| self.now.of_server(*id, OfServer::KernelDrops) > 0.0;
            let full: Vec<u8> = finding.servers.iter().copied().filter(has_drops).collect();
            if !full.is_empty() {
                finding.evidence += &format!(", and the sockets of {} overflowed", self.named(&full));
            }
            found.findings.push(finding);
        }
    }

    /// A finding about some links. If they are all links of one server, it names that server.
    fn of_links(&self, cause: Cause, links: &[(u8, u8)], evidence: String, weight: f64) -> Finding {
        let count = self.servers.len();
        let has_all = |id: &u8| links.len() + 1 == count && links.iter().all(|link| [link.0, link.1].contains(id));
        let ends: BTreeSet<u8> = links.iter().flat_map(|link| [link.0, link.1]).collect();
        let mut ids: Vec<u8> = ends.into_iter().collect();
        let culprit = if let [(one, other)] = links {
            format!("the link between servers {one} and {other}")
        } else if links.len() == count * (count - 1) / 2 {
            "the links between all servers".to_owned()
        } else if let Some(id) = self.servers.iter().copied().find(has_all) {
            ids = vec![id];
            format!("the links of server {id}")
        } else {
            format!("the links {}", words::list(links.iter().map(|(one, other)| format!("{one}-{other}"))))
        };
        Finding::new(cause, culprit, evidence, weight).at(&ids)
    }

    fn find_clocks(&self, found: &mut Found) {
        let mut untrusted = Vec::new();
        for &id in self.servers {
            let ahead = self.now.of_server(id, OfServer::ClockAhead);
            let is_alike = |signals: &Signals| (signals.of_server(id, OfServer::ClockAhead) - ahead).abs() < SECOND;
            let (evidence, weight) = if ahead.abs() >= SECOND {
                let side = if ahead > 0.0 { "ahead of" } else { "behind" };
                let evidence = format!("its time of day was {} {side} the other servers'", time(ahead.abs()));
                (evidence, self.unless_standing(WEIGHT_OF_CLOCK, is_alike))
            } else if self.now.of_server(id, OfServer::ClockSteps) > 0.0 && !found.absent.contains(&id) {
                ("its time of day was set".to_owned(), WEIGHT_OF_CLOCK / 4.0)
            } else {
                if self.now.of_server(id, OfServer::ClockUntrusted) > 0.0 {
                    untrusted.push(id);
                }
                continue;
            };
            found
                .findings
                .push(Finding::new(Cause::Clock, format!("the clock of server {id}"), evidence, weight).at(&[id]));
        }
        // Any trouble with a server or its links disturbs the exchange of clock readings too.
        if !untrusted.is_empty() && !found.findings.iter().any(|finding| finding.weight >= 2.0 * MS) {
            let culprit = format!("the clock{} of {}", plural(untrusted.len()), self.named(&untrusted));
            let evidence = "it could not be kept in step with cluster time".to_owned();
            found.findings.push(Finding::new(Cause::Clock, culprit, evidence, 2.0 * MS).at(&untrusted));
        }
    }

    /// Finds the servers that were slow for none of the reasons so far.
    fn find_slow_servers(&self, found: &mut Found) {
        let explained = found.findings.iter().map(|finding| finding.weight).fold(0.0, f64::max);
        let is_blamed = |id: u8| found.findings.iter().any(|it| it.servers.contains(&id) && it.weight >= MS);
        let mut findings = Vec::new();
        for id in self.present(found).filter(|id| !is_blamed(*id)) {
            let queues = self.excess(&Signal::Server(id, OfServer::Queues), 3.0, 2.0 * MS);
            let late = self.excess(&Signal::Server(id, OfServer::Late), 3.0, 2.0 * MS);
            let others_late = self.servers.iter().filter(|other| **other != id);
            let others_late = others_late.map(|other| self.now.of_server(*other, OfServer::Late)).fold(0.0, f64::max);
            let (evidence, weight) = if queues > 2.0 * explained {
                (format!("requests waited {} for its threads", self.compared_at(&[id], OfServer::Queues, time)), queues)
            } else if late > 2.0 * explained.max(others_late) {
                (format!("the others waited {} for its replies", self.compared_at(&[id], OfServer::Late, time)), late)
            } else if explained < 2.0 * MS && self.excess(&Signal::Server(id, OfServer::Excluded), 1.0, 1.0) > 0.0 {
                ("the others excluded it as slow".to_owned(), 2.0 * MS)
            } else {
                continue;
            };
            findings.push(Finding::new(Cause::SlowServer, words::servers(&[id]), evidence, weight).at(&[id]));
        }
        found.findings.extend(findings);
    }
}

fn until_restart(down: &Range<Timestamp>) -> String {
    format!("from about {} until a restart at {} UTC", readable(down.start), readable(down.end))
}

pub(super) const fn plural(count: usize) -> &'static str {
    if count == 1 { "" } else { "s" }
}
