//! Says why a period was slow, from the activities in the servers' logs.
//!
//! | file | job |
//! |---|---|
//! | `signals` | what was measured in a stretch of time, and what is usual |
//! | `causes`, `clients` | what was unusual, and who is responsible |
//! | [`words`] | numbers as text |
//!
//! **Limits.** A period is compared with the [`AROUND`] before and after it, or with its own length if that is more.
//! A fault that lasts for most of that time passes for usual.
//! **Not here**: printing (`cli::hist::explain`).

mod causes;
mod clients;
mod signals;
#[cfg(test)]
mod tests;
pub mod words;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ordain_types::{SERVERS_MAX, Span, Timestamp};
use serde::Serialize;

use self::causes::{Case, MS, NO_WEIGHT};
use self::signals::{OfClient, OfServer, Signal, Signals};
use crate::activity::{Activity, PARTS};
use crate::events::{self, Change};
use crate::series::Log;

/// How much time on each side of a period shows what is usual.
pub const AROUND: Span = Span::secs(15 * 60);
/// Servers end their intervals at multiples of this.
const SLOT: Span = Span::secs(5);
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
    /// The servers whose logs were not given.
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
    severity: f64,
}

/// The activities and events of a cluster.
#[derive(Debug)]
pub struct History<'a> {
    /// By server, in the order of time.
    logs: BTreeMap<u8, Vec<&'a Activity>>,
    servers: Vec<u8>,
    events: Vec<(Timestamp, String)>,
    /// Where each [`SLOT`] begins that has the middle of an interval.
    slots: BTreeSet<Timestamp>,
}

fn earlier(at: Timestamp, by: Span) -> Timestamp {
    Timestamp::new(at.get().saturating_sub(by.get()))
}

fn later(at: Timestamp, by: Span) -> Timestamp {
    Timestamp::new(at.get().saturating_add(by.get()))
}

impl<'a> History<'a> {
    /// `None` if no log has an activity, as those of load tests and of earlier releases.
    pub fn of(logs: impl Iterator<Item = &'a Log>) -> Option<Self> {
        let mut history =
            Self { logs: BTreeMap::new(), servers: Vec::new(), events: Vec::new(), slots: BTreeSet::new() };
        let mut count = 0;
        for log in logs {
            history.events.extend_from_slice(&log.events);
            for activity in &log.activities {
                history.logs.entry(activity.server).or_default().push(activity);
                let middle = activity.at.get().midpoint(activity.end().get());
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
        (!history.logs.is_empty()).then_some(history)
    }

    /// From the beginning of the first interval to the end of the last.
    #[must_use]
    pub fn extent(&self) -> Range<Timestamp> {
        let all = || self.logs.values().flatten();
        let start = all().map(|activity| activity.at).min().unwrap_or_default();
        start..all().map(|activity| activity.end()).max().unwrap_or(start)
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
        let case = Case {
            now: &now,
            usual,
            before: &before,
            servers: &self.servers,
            given: self.logs.keys().copied().collect(),
            restarted: self.logs.iter().filter(was_restarted).map(|(id, _)| *id).collect(),
        };
        case.explanation()
    }

    /// The `most` worst incidents of all the time, in the order of time, and how many there are.
    #[must_use]
    pub fn incidents(&self, most: usize) -> (Vec<Incident>, usize) {
        let slots: Vec<Timestamp> = self.slots.iter().copied().collect();
        let usual = self.usual(&slots);
        // Five seconds have few samples, so only a clear difference counts.
        let notable = (2.0 * usual.get(&Signal::Latency)).max(2.0 * MS);
        let mut incidents: Vec<Incident> = Vec::new();
        for start in slots {
            let time = start..later(start, SLOT);
            let Explanation { verdict, cause, total_us, .. } = self.explain_beside(&time, &usual);
            let slowdown = total_us.period.zip(total_us.usual).map_or(0.0, |(period, usual)| period - usual);
            let is_slow = verdict == Verdict::Slower && slowdown >= notable;
            let severity = cause.as_ref().map_or(slowdown, |finding| finding.weight.max(slowdown));
            if !is_slow && !cause.as_ref().is_some_and(|finding| finding.weight >= notable) {
                continue;
            }
            let key = |cause: &Option<Finding>| cause.as_ref().map(|it| (it.cause, it.culprit.clone()));
            match incidents.last_mut() {
                Some(last) if start.since(last.time.end) <= SLOT && key(&last.cause) == key(&cause) => {
                    last.time.end = time.end;
                    last.severity += severity;
                }
                _ => incidents.push(Incident { time, cause, severity }),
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
        if !self.now.has(&Signal::Latency) {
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
            missing_logs: self.servers.iter().copied().filter(|id| !self.given.contains(id)).collect(),
            clients: self.clients(),
        }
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
