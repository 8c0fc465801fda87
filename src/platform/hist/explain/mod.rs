//! Says why a period was slow, from the activities in the servers' logs.
//!
//! | file | job |
//! |---|---|
//! | `signals` | what was measured in a stretch of time, and what is usual |
//! | `downtime` | when servers were down |
//! | `causes`, `clients` | what was unusual, and who is responsible |
//! | [`words`] | numbers as text |
//!
//! **Limits.** A period is compared with the [`AROUND`] before and after it, or with its own length if that is more.
//! A fault that lasts for most of that time passes for usual.
//! **Not here**: printing (`cli::hist::explain`).

mod causes;
mod clients;
mod downtime;
mod signals;
#[cfg(test)]
mod tests;
pub mod words;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ordain_types::{SERVERS_MAX, Span, Timestamp};
use serde::Serialize;

use self::causes::{Case, MS, NO_WEIGHT};
use self::downtime::{Downtimes, last_heard, length};
use self::signals::{OfClient, OfServer, Signal, Signals};
use crate::activity::{Activity, PARTS};
use crate::events::{self, Change};
use crate::plot::float;
use crate::series::Log;

/// How much time on each side of a period shows what is usual.
pub const AROUND: Span = Span::secs(15 * 60);
/// Servers end their intervals at multiples of this.
const SLOT: Span = Span::secs(5);
/// Logs of the same time may differ by this much: a server that is killed loses an interval, and so may a copy.
const SLACK: Span = Span::new(2 * SLOT.get());
/// The most slots from which the usual values are taken.
const USUAL_SLOTS_MAX: usize = 400;
/// A finding explains a slowdown if it weighs this share of it. Queues make a delay several times as long.
const EXPLAINS: f64 = 0.15;

/// A kind of trouble.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "`name` says what each means")]
pub enum Cause {
    Down,
    Partition,
    Pauses,
    Disk,
    LinkDelay,
    LinkLoss,
    Clock,
    SlowServer,
    ClientDelay,
    ClientLoss,
    Refusals,
    Requests,
    Bytes,
}

impl Cause {
    /// Its name in a report, and in the manual.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Down => "server down",
            Self::Partition => "network partition",
            Self::Pauses => "host pauses",
            Self::Disk => "slow disk",
            Self::LinkDelay => "slow link",
            Self::LinkLoss => "packet loss",
            Self::Clock => "wrong clock",
            Self::SlowServer => "slow server",
            Self::ClientDelay => "slow client link",
            Self::ClientLoss => "lossy client link",
            Self::Refusals => "refusals",
            Self::Requests => "too many requests",
            Self::Bytes => "too many bytes",
        }
    }
}

/// Something that was unusual.
#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    /// Its kind.
    pub cause: Cause,
    /// Who is responsible, in words.
    pub culprit: String,
    /// The servers that `culprit` blames.
    pub servers: Vec<u8>,
    /// The principals that it concerns.
    pub clients: Vec<String>,
    /// What was measured.
    pub evidence: String,
    /// About how many microseconds of each request it can explain.
    #[serde(skip)]
    weight: f64,
}

impl Finding {
    const fn new(cause: Cause, culprit: String, evidence: String, weight: f64) -> Self {
        Self { cause, culprit, servers: Vec::new(), clients: Vec::new(), evidence, weight }
    }

    fn at(self, servers: &[u8]) -> Self {
        Self { servers: servers.to_vec(), ..self }
    }

    fn of_clients(self, names: &[&str]) -> Self {
        Self { clients: names.iter().map(|name| (*name).to_owned()).collect(), ..self }
    }
}

/// A value in the period, and usually. `None` if it was not measured.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Compared {
    /// In the period.
    pub period: Option<f64>,
    /// In the time around it.
    pub usual: Option<f64>,
}

/// What one server has measured.
#[derive(Clone, Debug, Serialize)]
#[expect(missing_docs, reason = "the names say it")]
pub struct Server {
    pub id: u8,
    pub answers_per_s: Compared,
    pub mean_us: Compared,
    pub paused_share: Compared,
    pub sync_us: Compared,
}

/// What one principal has sent.
#[derive(Clone, Debug, Serialize)]
#[expect(missing_docs, reason = "the names say it")]
pub struct Client {
    pub name: String,
    pub requests_per_s: Compared,
    pub bytes_per_s: Compared,
    pub round_trip_us: Compared,
}

/// How the latency inside the cluster compares with the time around the period.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// All servers were down at once, for some or all of the period.
    Outage,
    /// The mean was clearly higher.
    Slower,
    /// The mean was not, but some requests took far longer.
    SomeSlower,
    /// Neither.
    Usual,
    /// No request was timed in the period.
    NoRequests,
    /// None was timed around it.
    NothingToCompare,
}

/// A period, compared with the time around it.
#[derive(Clone, Debug, Serialize)]
pub struct Explanation {
    /// Whether it was slow.
    pub verdict: Verdict,
    /// The part that has grown most, if it was slow.
    pub part: Option<&'static str>,
    /// What is responsible. `None` if nothing was wrong, or if the logs cannot tell.
    pub cause: Option<Finding>,
    /// What else was unusual.
    pub also: Vec<Finding>,
    /// The mean of each of [`PARTS`].
    pub parts_us: BTreeMap<&'static str, Compared>,
    /// The mean of the parts together.
    pub total_us: Compared,
    /// The slowest request; usually, that of an interval.
    pub slowest_us: Compared,
    /// The requests that clients sent, retries included.
    pub requests_per_s: Compared,
    /// The refusals, of any reason.
    pub refused_per_s: Compared,
    /// The servers whose logs cover any of the period.
    pub servers: Vec<Server>,
    /// The servers whose logs do not cover the period, although they are not known to have been down.
    pub missing_logs: Vec<u8>,
    /// The principals that the logs name in the period, the busiest first.
    pub clients: Vec<Client>,
}

/// A time in which something was wrong.
#[derive(Clone, Debug)]
pub struct Incident {
    /// When.
    pub time: Range<Timestamp>,
    /// `None` if it was slow for no known reason.
    pub cause: Option<Finding>,
    /// The servers whose logs lack some of it, as in an [`Explanation`].
    pub missing_logs: BTreeSet<u8>,
    severity: f64,
}

/// The activities and events of a cluster.
#[derive(Debug, Default)]
pub struct History<'a> {
    /// By server, in the order of time.
    logs: BTreeMap<u8, Vec<&'a Activity>>,
    servers: Vec<u8>,
    events: Vec<(Timestamp, String)>,
    /// Where each [`SLOT`] begins that has the middle of an interval.
    slots: BTreeSet<Timestamp>,
    downtimes: BTreeMap<u8, Downtimes>,
    /// When all servers were down at once.
    outages: Downtimes,
}

fn earlier(at: Timestamp, by: Span) -> Timestamp {
    Timestamp::new(at.get().saturating_sub(by.get()))
}

fn later(at: Timestamp, by: Span) -> Timestamp {
    Timestamp::new(at.get().saturating_add(by.get()))
}

impl<'a> History<'a> {
    /// `None` if no log has an activity with a time of day, as those of load tests and of earlier releases.
    pub fn of(logs: impl Iterator<Item = &'a Log>) -> Option<Self> {
        let mut history = Self::default();
        let mut count = 0;
        for log in logs {
            history.events.extend_from_slice(&log.events);
            for activity in log.dated_activities() {
                history.logs.entry(activity.server).or_default().push(activity);
                let middle = activity.middle().get();
                history.slots.insert(Timestamp::new(middle - middle % SLOT.get()));
                count = count.max(activity.servers.min(SERVERS_MAX));
            }
        }
        for activities in history.logs.values_mut() {
            activities.sort_by_key(|activity| activity.at);
            // A log may be given beside a copy of it, or a merge.
            activities.dedup_by_key(|activity| activity.at.get() / 100_000_000);
        }
        history.servers = (1..=u8::MAX).take(count).collect();
        history.events = events::once(history.events);
        let of_server = |id: &u8| (*id, Downtimes::of(*id, &history.logs, &history.events));
        history.downtimes = history.servers.iter().map(of_server).collect();
        let outages = history.downtimes.values().cloned().reduce(|all, one| all.shared_with(&one));
        history.outages = outages.unwrap_or_default();
        (!history.logs.is_empty()).then_some(history)
    }

    /// From the beginning of the first interval to the end of the last, or to a restart after that.
    #[must_use]
    pub fn extent(&self) -> Range<Timestamp> {
        let all = || self.logs.values().flatten();
        let start = all().map(|activity| activity.at).min().unwrap_or_default();
        let restarts = self.downtimes.values().filter_map(Downtimes::end);
        start..all().map(|activity| activity.end()).chain(restarts).max().unwrap_or(start)
    }

    /// The events of a period, each once.
    pub fn events(&self, time: &Range<Timestamp>) -> impl Iterator<Item = &(Timestamp, String)> {
        let first = self.events.partition_point(|(at, _)| *at < time.start);
        self.events[first..].iter().take_while(|(at, _)| *at < time.end)
    }

    /// The usual signals among these slots.
    fn usual(&self, slots: &[Timestamp]) -> Signals {
        let spread = slots.iter().step_by(slots.len().div_ceil(USUAL_SLOTS_MAX).max(1));
        Signals::usual(spread.map(|start| Signals::of(&self.logs, &(*start..later(*start, SLOT)))).collect())
    }

    /// Compares a period with the time around it.
    #[must_use]
    pub fn explain(&self, time: &Range<Timestamp>) -> Explanation {
        let reach = AROUND.max(time.end.since(time.start));
        let around = self.slots.range(earlier(time.start, reach)..=later(time.end.max(time.start), reach));
        let is_outside = |start: &Timestamp| later(*start, SLOT) <= time.start || *start >= time.end;
        let slots: Vec<Timestamp> = around.copied().filter(is_outside).collect();
        self.explain_beside(time, &self.usual(&slots))
    }

    fn explain_beside(&self, time: &Range<Timestamp>, usual: &Signals) -> Explanation {
        let now = Signals::of(&self.logs, time);
        let before =
            Signals::of(&self.logs, &(earlier(time.start, Span::new(2 * SLOT.get()))..earlier(time.start, SLOT)));
        let was_restarted = |(id, activities): &(&u8, &Vec<&Activity>)| {
            let started = Change::Started.of(**id);
            self.events(time).any(|(at, text)| *text == started && activities[0].end() <= *at)
        };
        let is_accounted_for = |id: &u8| now.logged.contains(id) || self.has_broken_off(*id, time.start);
        let case = Case {
            time,
            now: &now,
            usual,
            before: &before,
            servers: &self.servers,
            given: self.logs.keys().copied().filter(is_accounted_for).collect(),
            down: self.downtimes.iter().filter_map(|(id, all)| Some((*id, all.during(time)?))).collect(),
            outage: self.outages.during(time),
            restarted: self.logs.iter().filter(was_restarted).map(|(id, _)| *id).collect(),
        };
        case.explanation()
    }

    /// Whether the server's last interval before `at` was also the last that the others heard of it. If they went on
    /// hearing it, the rest of its log was not given.
    fn has_broken_off(&self, id: u8, at: Timestamp) -> bool {
        let own = &self.logs[&id];
        own[..own.partition_point(|activity| activity.at <= at)].last().is_some_and(|last| {
            let after_lost_interval = later(last.end(), SLACK);
            last_heard(id, &self.logs, &(after_lost_interval..later(after_lost_interval, SLACK))).is_none()
        })
    }

    /// Each slot, and each time without slots in which a server was down, in their order.
    fn stretches(&self) -> Vec<Range<Timestamp>> {
        let next_starts = self.slots.iter().copied().skip(1).chain([self.extent().end]);
        let mut stretches = Vec::new();
        for (start, next) in self.slots.iter().zip(next_starts) {
            let hole = later(*start, SLOT)..next;
            stretches.push(*start..hole.start);
            if !hole.is_empty() && self.downtimes.values().any(|all| all.during(&hole).is_some()) {
                stretches.push(hole);
            }
        }
        stretches
    }

    /// The `most` worst incidents of all the time, in the order of time, and how many there are.
    #[must_use]
    pub fn incidents(&self, most: usize) -> (Vec<Incident>, usize) {
        let slots: Vec<Timestamp> = self.slots.iter().copied().collect();
        let usual = self.usual(&slots);
        // Five seconds have few samples, so only a clear difference counts.
        let notable = (2.0 * usual.get(&Signal::Latency)).max(2.0 * MS);
        let mut incidents: Vec<Incident> = Vec::new();
        for time in self.stretches() {
            let Explanation { verdict, cause, total_us, missing_logs, .. } = self.explain_beside(&time, &usual);
            let slowdown = total_us.period.zip(total_us.usual).map_or(0.0, |(period, usual)| period - usual);
            let is_slow = verdict == Verdict::Slower && slowdown >= notable;
            let weight = cause.as_ref().map_or(slowdown, |finding| finding.weight.max(slowdown));
            let severity = weight * float(length(&time).get());
            if !is_slow && !cause.as_ref().is_some_and(|finding| finding.weight >= notable) {
                continue;
            }
            let key = |cause: &Option<Finding>| cause.as_ref().map(|it| (it.cause, it.culprit.clone()));
            match incidents.last_mut() {
                Some(last) if time.start.since(last.time.end) <= SLOT && key(&last.cause) == key(&cause) => {
                    last.time.end = time.end;
                    last.severity += severity;
                    last.missing_logs.extend(missing_logs);
                }
                _ => {
                    incidents.push(Incident { time, cause, missing_logs: missing_logs.into_iter().collect(), severity })
                }
            }
        }
        let count = incidents.len();
        incidents.sort_by(|one, other| other.severity.total_cmp(&one.severity));
        incidents.truncate(most);
        incidents.sort_by_key(|incident| incident.time.start);
        (incidents, count)
    }
}

impl Case<'_> {
    fn verdict(&self) -> Verdict {
        if self.outage.is_some() {
            Verdict::Outage
        } else if !self.now.has(&Signal::Latency) {
            Verdict::NoRequests
        } else if !self.usual.has(&Signal::Latency) {
            Verdict::NothingToCompare
        } else if self.slowdown() > 0.0 {
            Verdict::Slower
        } else if self.excess(&Signal::Slowest, 10.0, 100.0 * MS) > 0.0 {
            Verdict::SomeSlower
        } else {
            Verdict::Usual
        }
    }

    fn pair(&self, signal: &Signal) -> Compared {
        Compared { period: self.now.measured(signal), usual: self.usual.measured(signal) }
    }

    /// The same for what is 0 whenever a log has an interval without it.
    fn pair_of(&self, value: impl Fn(&Signals) -> f64) -> Compared {
        let logged = |signals: &Signals| (!signals.logged.is_empty()).then(|| value(signals));
        Compared { period: logged(self.now), usual: logged(self.usual) }
    }

    fn explanation(&self) -> Explanation {
        let verdict = self.verdict();
        let mut also = self.findings();
        let missing_logs = self.missing_logs(&also);
        let unexplained = if verdict == Verdict::Slower { self.slowdown() } else { 0.0 };
        let explains = |first: &Finding| first.weight > NO_WEIGHT && first.weight >= EXPLAINS * unexplained;
        let cause = if also.first().is_some_and(explains) { Some(also.remove(0)) } else { None };
        let growth = |index: &usize| self.now.get(&Signal::Part(*index)) - self.usual.get(&Signal::Part(*index));
        let grown = (0..PARTS.len()).max_by(|one, other| growth(one).total_cmp(&growth(other)));
        let refused = |signals: &Signals| {
            signals.iter().filter(|(signal, _)| matches!(signal, Signal::Refused(_))).map(|(_, rate)| rate).sum()
        };
        let parts = PARTS.into_iter().enumerate().map(|(index, tag)| (tag, self.pair(&Signal::Part(index))));
        Explanation {
            verdict,
            part: grown.filter(|_| verdict == Verdict::Slower).map(|index| PARTS[index]),
            cause,
            also,
            parts_us: parts.collect(),
            total_us: self.pair(&Signal::Latency),
            slowest_us: self.pair(&Signal::Slowest),
            requests_per_s: self.pair_of(|signals| signals.get(&Signal::Requests)),
            refused_per_s: self.pair_of(refused),
            servers: self.now.logged.iter().map(|id| self.server(*id)).collect(),
            missing_logs,
            clients: self.clients(),
        }
    }

    fn missing_logs(&self, findings: &[Finding]) -> Vec<u8> {
        let unlogged = |id: &u8| self.now.of_server(*id, OfServer::Unlogged);
        // A period may reach beyond all logs, so the one that has most of it is the measure.
        let allowed = self.now.logged.iter().map(unlogged).fold(f64::INFINITY, f64::min) + float(SLACK.get()) / 1e3;
        let is_covered = |id: &u8| self.now.logged.contains(id) && unlogged(id) <= allowed;
        let was_down = |id: &u8| {
            let is_blamed = findings.iter().any(|it| it.cause == Cause::Down && it.servers.contains(id));
            self.down.contains_key(id) || (is_blamed && self.given.contains(id))
        };
        self.servers.iter().copied().filter(|id| !is_covered(id) && !was_down(id)).collect()
    }

    fn server(&self, id: u8) -> Server {
        Server {
            id,
            answers_per_s: self.pair_of(|signals| signals.of_server(id, OfServer::Answers)),
            mean_us: self.pair(&Signal::Server(id, OfServer::Latency)),
            paused_share: self.pair_of(|signals| signals.of_server(id, OfServer::Paused)),
            sync_us: self.pair(&Signal::Server(id, OfServer::Sync)),
        }
    }

    fn clients(&self) -> Vec<Client> {
        let mut senders: Vec<(&str, f64)> = self.now.clients(OfClient::Requests).collect();
        senders.sort_by(|(_, one), (_, other)| other.total_cmp(one));
        let client = |(name, _): (&str, f64)| {
            let own = |measure| Signal::Client(name.to_owned(), measure);
            let longest = |signals: &Signals| {
                self.servers.iter().filter_map(|id| signals.measured(&own(OfClient::RoundTrip(*id)))).reduce(f64::max)
            };
            Client {
                name: name.to_owned(),
                requests_per_s: self.pair_of(|signals| signals.get(&own(OfClient::Requests))),
                bytes_per_s: self.pair_of(|signals| signals.get(&own(OfClient::Bytes))),
                round_trip_us: Compared { period: longest(self.now), usual: longest(self.usual) },
            }
        };
        senders.into_iter().map(client).collect()
    }
}
