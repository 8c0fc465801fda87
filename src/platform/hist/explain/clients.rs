//! Finds the causes that lie with clients: their links, their refused requests, and too much traffic.

use std::collections::BTreeSet;

use super::causes::{Case, Found, LOSS_MIN, MS, NO_WEIGHT, SECOND, WEIGHT_OF_LOSS, plural, worst};
use super::signals::{OfClient, Signal};
use super::words::{self, number, percent, time};
use super::{Cause, Finding};

/// Refusals for these reasons follow from another trouble.
const CONSEQUENCES: [&str; 3] = ["overloaded", "no_quorum", "not_member"];
/// One client is responsible for an increase if it has this share of it.
const MAIN_SHARE: f64 = 0.6;

fn clients(names: &[&str]) -> String {
    format!("client{} {}", plural(names.len()), words::list(names.iter().map(|name| format!("`{name}`"))))
}

impl Case<'_> {
    pub(super) fn find_client_links(&self, found: &mut Found) {
        let mut delays = Vec::new();
        let mut losses = Vec::new();
        for (signal, _) in self.now.iter() {
            match signal {
                Signal::Client(name, OfClient::RoundTrip(id)) if !found.absent.contains(id) => {
                    delays.push(((name.as_str(), *id, signal), self.excess(signal, 3.0, 2.0 * MS)));
                }
                Signal::Client(name, OfClient::Loss(id)) if !found.absent.contains(id) => {
                    losses.push(((name.as_str(), *id, signal), self.excess(signal, 2.0, 2.0 * LOSS_MIN)));
                }
                _ => {}
            }
        }
        let signals = |paths: &[Path<'_>]| paths.iter().map(|(.., signal)| (*signal).clone()).collect::<Vec<_>>();
        if let Some((paths, weight)) = worst(delays.into_iter()) {
            let evidence = format!("the round trip took {}", self.compared(signals(&paths), time));
            found.findings.push(self.of_paths(Cause::ClientDelay, &paths, evidence, weight));
        }
        if let Some((paths, share)) = worst(losses.into_iter()) {
            let evidence =
                format!("{} of its datagrams were lost or overtaken", self.compared(signals(&paths), percent));
            // Only these clients suffer, so it weighs less than a link between servers that loses as much.
            found.findings.push(self.of_paths(Cause::ClientLoss, &paths, evidence, share * WEIGHT_OF_LOSS / 2.0));
        }
    }

    fn of_paths(&self, cause: Cause, paths: &[Path<'_>], evidence: String, weight: f64) -> Finding {
        let names: Vec<&str> = paths.iter().map(|(name, ..)| *name).collect::<BTreeSet<_>>().into_iter().collect();
        let ids: Vec<u8> = paths.iter().map(|(_, id, _)| *id).collect::<BTreeSet<_>>().into_iter().collect();
        let hosts: BTreeSet<&String> = names.iter().filter_map(|name| self.now.hosts.get(*name)).collect();
        let place = if hosts.is_empty() { String::new() } else { format!(" at {}", words::list(hosts)) };
        let culprit = format!("the network between {}{place} and {}", clients(&names), self.named(&ids));
        Finding::new(cause, culprit, evidence, weight).of_clients(&names)
    }

    /// The principals whose `measure` has risen most, with the largest increase.
    fn risen(&self, measure: OfClient) -> Option<(Vec<&str>, f64)> {
        let increase = |name: &str, now: f64| now - self.usual.get(&Signal::Client(name.to_owned(), measure));
        worst(self.now.clients(measure).map(|(name, now)| (name, increase(name, now))))
    }

    pub(super) fn find_refusals(&self, found: &mut Found) {
        for (signal, rate) in self.now.iter() {
            let Signal::Refused(reason) = signal else { continue };
            let share = self.excess(signal, 3.0, 0.5) / self.now.get(&Signal::Requests).max(rate);
            if share <= 0.0 {
                continue;
            }
            let names = self.risen(OfClient::Refused).map(|(names, _)| names).unwrap_or_default();
            let victims = if names.is_empty() { "several clients".to_owned() } else { clients(&names) };
            let mut evidence =
                format!("{} requests per second were refused as `{reason}`", self.compared([signal.clone()], number));
            let culprit = match self.now.fullest_backlog.as_deref().filter(|_| reason == "backlogged") {
                Some(participant) => {
                    evidence += &format!(", mostly those of {victims}");
                    match participant {
                        "all" => "the full backlog of a reader of the whole order".to_owned(),
                        id => format!("the full backlog of participant {id}"),
                    }
                }
                None => victims,
            };
            // To its sender, a refused request is worse than one that takes a second.
            let weight =
                if CONSEQUENCES.contains(&reason.as_str()) { NO_WEIGHT } else { (share * SECOND).max(10.0 * MS) };
            found.findings.push(Finding::new(Cause::Refusals, culprit, evidence, weight).of_clients(&names));
        }
    }

    pub(super) fn find_floods(&self, found: &mut Found) {
        if !self.usual.has(&Signal::Latency) {
            return;
        }
        // Any fault makes clients retry, which adds requests and bytes. It adds few answers, and no bytes to a request.
        let is_overloaded = self.now.has(&Signal::Refused("overloaded".to_owned()));
        let has_more_work = is_overloaded || self.excess(&Signal::Answers, 1.5, 0.0) > 0.0;
        let growth = |signal| self.now.get(&signal) / self.usual.get(&signal).max(1.0);
        let more_requests = self.excess(&Signal::Requests, 2.0, 200.0);
        let more_bytes = self.excess(&Signal::Bytes, 3.0, 100e3);
        let (cause, measure, total, increase) =
            if more_bytes > 0.0 && growth(Signal::Bytes) >= 3.0 * growth(Signal::Requests) {
                (Cause::Bytes, OfClient::Bytes, Signal::Bytes, more_bytes)
            } else if more_requests > 0.0 && has_more_work {
                (Cause::Requests, OfClient::Requests, Signal::Requests, more_requests)
            } else {
                return;
            };
        let unit = if cause == Cause::Bytes { "bytes" } else { "requests" };
        let of_all = format!("all clients together sent {} {unit} per second", self.compared([total], number));
        // A flood slows the disks, the links and the hosts. A host that stands still by itself is another matter.
        let may_follow = |it: &&Finding| {
            it.weight < 10.0 * SECOND && !(it.cause == Cause::Pauses && it.servers.len() == 1 && it.weight > 50.0 * MS)
        };
        let effects = found.findings.iter().filter(may_follow).map(|finding| finding.weight);
        let weight =
            1.01 * effects.fold(self.slowdown().max(2.0 * MS).max(self.usual.get(&Signal::Latency) / 4.0), f64::max);

        let rise_of = |name: &&str| self.excess(&Signal::Client((*name).to_owned(), measure), 1.0, 0.0);
        let names = self.risen(measure).map(|(names, _)| names).unwrap_or_default();
        let is_few = names.iter().map(rise_of).sum::<f64>() >= MAIN_SHARE * increase;
        found.findings.push(if is_few {
            let rate = self.compared(names.iter().map(|name| Signal::Client((*name).to_owned(), measure)), number);
            let who = if names.len() == 1 { "it" } else { "the busiest" };
            let evidence = format!("{who} sent {rate} {unit} per second, and {of_all}");
            Finding::new(cause, clients(&names), evidence, weight).of_clients(&names)
        } else {
            Finding::new(cause, "many clients".to_owned(), of_all, weight)
        });
    }
}

/// A principal, a server, and a signal of the network between them.
type Path<'a> = (&'a str, u8, &'a Signal);
