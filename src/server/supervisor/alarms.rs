//! Logs conditions that keep a server from working: once with the remedy when they begin, and once when they end.
//!
//! **Why alarms use the metrics.** The metrics are published anyway, so the roles do no extra work and no request
//! writes a log line. Otherwise a lasting condition would fill the log with the same line. A brief condition alerts
//! nobody.
//! **Invariants**: one line when a condition begins and one when it ends, however long it lasts; no line if it ends
//! within the grace period given to [`Lasting`].
//! **Not here**: single events, such as a server that falls silent or an instance that is lost (`run`).
use tracing::{error, info, warn};

use super::metrics_view::Counts;
use super::stats_file::House;
use crate::clock::Reason;
use crate::stats::metrics::{Block as _, NAME_WORDS, Order, State};
use crate::stats::read::Share;
use crate::stats::warnings::{DISK_STALL, LIMITS, RETENTION_LEAST};
use crate::types::{LocalTime, Refusal, SERVERS_MAX, ServerId, Span};

/// A peer is out of touch if this server has not heard it, or it has not heard this server, for this long.
const SILENCE: Span = Span::secs(1);
/// How long cluster time may be untrusted before that is logged. A clock that starts or steps recovers sooner.
const CLOCK_PATIENCE: Span = Span::secs(5);
/// This many refusals in a second are a burst, if they are also at least one in [`BURST_SHARE`] requests.
const BURST: u64 = 100;
const BURST_SHARE: u64 = 100;
/// A burst ends when refusals have stayed below the threshold for this long.
const BURST_OVER: Span = Span::secs(10);

/// A gap this long between two checks means that the process stalled, and will find old requests queued.
const STANDSTILL: Span = Span::millis(500);
/// How long after a stall refusals of late requests are ignored.
const STALE: Span = Span::secs(3);
/// How long a limit must be near, or the figures overdue, before that is logged. After a pause they are overdue briefly.
const WARNING_PATIENCE: Span = Span::secs(1);
/// A short retention is over when it is longer by a tenth, so that a rate near the limit does not fill the log.
const RETENTION_OVER: Span = Span::secs(11);
/// How long retries may go unchecked before that is logged. Servers that start together hear each other sooner.
const UNCHECKED_PATIENCE: Span = Span::secs(5);
/// Maximum number of principals named in a log line.
const NAMED_MAX: usize = 3;

/// Tracks a condition that is reported only after it has lasted for a while.
#[derive(Debug, Default)]
struct Lasting {
    since: Option<LocalTime>,
    told: bool,
}

/// What to log now.
#[derive(Debug, PartialEq, Eq)]
enum Say {
    Nothing,
    /// The condition has lasted long enough to be reported.
    Begun,
    /// A reported condition has ended, after this duration.
    Over(Span),
}

impl Lasting {
    /// `is_there` is `None` if the condition cannot be evaluated now. That resets it without reporting an end.
    fn look(&mut self, is_there: Option<bool>, now: LocalTime, patience: Span) -> Say {
        if is_there != Some(true) {
            let (since, told) = (self.since.take(), std::mem::take(&mut self.told));
            let ended = since.filter(|_| told && is_there.is_some());
            return ended.map_or(Say::Nothing, |since| Say::Over(now.since(since)));
        }
        let since = *self.since.get_or_insert(now);
        if self.told || now.since(since) < patience {
            return Say::Nothing;
        }
        self.told = true;
        Say::Begun
    }
}

/// The alarm conditions of one server.
#[derive(Debug)]
pub(crate) struct Alarms {
    id: ServerId,
    servers: usize,
    quorum: Lasting,
    /// When this server began to order with the others; `None` if it does not.
    counting: Option<LocalTime>,
    clock: Lasting,
    retention: Lasting,
    unchecked: Lasting,
    refusals: Lasting,
    disk: Lasting,
    limits: [Lasting; LIMITS.len()],
    /// The last sample: its time, the refusals by reason, and the number of stamped requests.
    counted: (LocalTime, [u64; Refusal::ALL.len()], u64),
    /// When a burst was last seen, and the number of refusals since it began.
    burst: (LocalTime, u64),
    /// When the last check ran, and when this process last resumed after a stall.
    looked: LocalTime,
    resumed: LocalTime,
}

impl Alarms {
    pub(crate) fn new(id: ServerId, servers: usize) -> Self {
        let (quorum, clock, retention, unchecked, refusals) = Default::default();
        let (counting, counted, burst, looked, resumed) = Default::default();
        let (disk, limits) = Default::default();
        Self {
            id,
            servers,
            quorum,
            counting,
            clock,
            retention,
            unchecked,
            refusals,
            disk,
            limits,
            counted,
            burst,
            looked,
            resumed,
        }
    }

    /// Checks the metrics, and logs alarms that began or ended.
    pub(crate) fn look(&mut self, counts: &Counts, figures: &mut House, now: LocalTime) {
        if now.since(std::mem::replace(&mut self.looked, now)) >= STANDSTILL {
            self.resumed = now;
        }
        let is_alone = self.look_at_quorum(counts, figures, now);
        self.look_at_clock(counts, figures, now, is_alone);
        self.look_at_retention(counts, figures, now, is_alone == Some(false));
        if now.since(self.counted.0) >= Span::secs(1) {
            self.look_at_limits(counts, figures, now);
            self.look_at_refusals(counts, figures, now);
        }
        self.look_at_disk(figures, now);
    }

    fn look_at_disk(&mut self, figures: &mut House, now: LocalTime) {
        let stored = LocalTime::new(figures.view().get().stored_local_ns.get());
        match self.disk.look(Some(now.since(stored) >= DISK_STALL), now, WARNING_PATIENCE) {
            Say::Nothing => {}
            Say::Begun => {
                let text = "the disk of state_dir takes no writes, so the stats file is out of date. The order does not need \
                            it: keep this server running, and look at the disk";
                figures.note("disk_stall", text);
                warn!("{text}");
            }
            Say::Over(after) => {
                info!("the disk takes writes again after {} s", seconds(Span::new(after.get() + DISK_STALL.get())))
            }
        }
    }

    fn look_at_limits(&mut self, counts: &Counts, figures: &mut House, now: LocalTime) {
        let gauge = |name: &str| {
            let metric = Order::METRICS.iter().find(|metric| metric.name == name)?;
            counts.order.glimpse(metric, 0).map(|word| word.get())
        };
        for (limit, near) in LIMITS.iter().zip(&mut self.limits) {
            let warning = limit.read(gauge).and_then(|usage| limit.warning(usage));
            match (near.look(Some(warning.is_some()), now, WARNING_PATIENCE), warning) {
                (Say::Begun, Some(text)) => {
                    figures.note(limit.name, &text);
                    warn!("{text} on all servers, before requests are refused");
                }
                (Say::Over(_), _) => info!("{} are well below their limit again", limit.what),
                _ => {}
            }
        }
    }

    /// Returns whether too few peers are in touch to order; `None` if this server could not order even with them.
    fn look_at_quorum(&mut self, counts: &Counts, figures: &mut House, now: LocalTime) -> Option<bool> {
        let state = counts.order.look(|order| order.state.get());
        let counts_on_others = state == State::Member.number() || state == State::Fenced.number();
        // When a server has just begun to take part, its peers have not yet confirmed that they hear it.
        self.counting = counts_on_others.then(|| self.counting.unwrap_or(now));
        let silent = self.counting.map(|since| counts.order.look(|order| self.silent(order, since, now)));
        // Of n servers, (n-1)/2 may be silent.
        let is_alone = silent.as_ref().map(|silent| silent.len() > (self.servers - 1) / 2);
        match self.quorum.look(is_alone, now, Span::default()) {
            Say::Nothing => {}
            Say::Begun => {
                let text = alone_words(self.id, self.servers, &silent.unwrap_or_default());
                figures.note("no_quorum", &text);
                error!("{text}");
            }
            Say::Over(after) => info!(
                "server {} is in touch with a majority again after {} s: it takes requests",
                self.id,
                seconds(after)
            ),
        }
        is_alone
    }

    /// The ids of the servers without two-way contact. Silence counts from `since` at the earliest.
    fn silent(&self, order: &Order, since: LocalTime, now: LocalTime) -> Vec<usize> {
        let is_late = |at: u64| now.since(LocalTime::new(at).max(since)) >= SILENCE;
        let others = (0..self.servers.min(SERVERS_MAX)).filter(|place| *place != self.id.index());
        others
            .filter(|place| is_late(order.heard_ns[*place].get()) || is_late(order.hears_ns[*place].get()))
            .map(|place| place + 1)
            .collect()
    }

    fn look_at_clock(&mut self, counts: &Counts, figures: &mut House, now: LocalTime, is_alone: Option<bool>) {
        let (why, is_known) = counts.order.look(|order| (order.clock_distrust.get(), order.clock_known.get() == 1));
        // An isolated server cannot read other clocks, and has its own alarm. A server that does not order needs no
        // clock.
        let is_distrusted = (is_known && is_alone == Some(false)).then_some(why != 0);
        match self.clock.look(is_distrusted, now, CLOCK_PATIENCE) {
            Say::Nothing => {}
            Say::Begun => {
                let text = clock_words(Reason::from_number(why));
                figures.note("clock_not_trusted", &text);
                warn!("{text}");
            }
            Say::Over(after) => info!("cluster time is trusted again after {} s", seconds(after)),
        }
    }

    fn look_at_retention(&mut self, counts: &Counts, figures: &mut House, now: LocalTime, orders: bool) {
        let [records, ids, checked] = counts
            .order
            .look(|of| [&of.retention_ns, &of.id_retention_ns, &of.retries_checked].map(|gauge| gauge.get()));
        let least = if self.retention.told { RETENTION_OVER } else { RETENTION_LEAST };
        match self.retention.look(orders.then_some((1..least.get()).contains(&records)), now, Span::default()) {
            Say::Nothing => {}
            Say::Begun => {
                let text = retention_words(Span::new(records), records != ids);
                figures.note("short_retention", &text);
                warn!("{text}");
            }
            Say::Over(after) => info!("retention covers two default timeouts again after {} s", seconds(after)),
        }
        match self.unchecked.look(orders.then_some(checked == 0), now, UNCHECKED_PATIENCE) {
            Say::Nothing => {}
            Say::Begun => {
                let text = "retries are not checked: one that comes after its record is gone gets a second place. A server \
                            has an older version, or has not been heard yet: upgrade it, or start it";
                figures.note("retries_unchecked", text);
                warn!("{text}");
            }
            Say::Over(after) => {
                info!("retries are checked after {} s: all servers are of a version that does", seconds(after))
            }
        }
    }

    fn look_at_refusals(&mut self, counts: &Counts, figures: &mut House, now: LocalTime) {
        let (at, then, stamped_then) = self.counted;
        let (by_core, stamped) =
            counts.order.look(|order| (order.refused.each_ref().map(|of| of.get()), order.stamped.get()));
        let mut refused = by_core;
        for (at, sum) in refused.iter_mut().enumerate() {
            *sum = sum.saturating_add(counts.of_ingresses(|ingress| ingress.turned_away[at].get()));
        }
        self.counted = (now, refused, stamped);
        if at == LocalTime::default() {
            return;
        }
        let is_lost = counts.order.look(|order| order.state.get() == State::Lost.number());
        let is_stale = now.since(self.resumed) < STALE;
        let more: Vec<(Refusal, u64)> = Refusal::ALL
            .into_iter()
            .zip(refused.iter().zip(then))
            .map(|(why, (now, then))| (why, now.saturating_sub(then)))
            .filter(|(why, more)| {
                *more > 0
                    && match why {
                        // A missing majority gets its own log line a moment later, and so does a lost instance.
                        Refusal::NoQuorum => false,
                        Refusal::NotMember => !is_lost,
                        Refusal::WindowExceeded => !is_stale,
                        _ => true,
                    }
            })
            .collect();
        let all: u64 = more.iter().map(|(_, more)| more).sum();
        let asked = all.saturating_add(stamped.saturating_sub(stamped_then));
        if all >= BURST && all >= asked / BURST_SHARE {
            self.burst.0 = now;
        }
        let goes_on = self.burst.0 != LocalTime::default() && now.since(self.burst.0) < BURST_OVER;
        self.burst.1 = if goes_on { self.burst.1.saturating_add(all) } else { self.burst.1 };
        match self.refusals.look(Some(goes_on), now, Span::default()) {
            Say::Nothing => {}
            Say::Begun => {
                let text = refused_words(all, &more, &shares(counts));
                figures.note("refusals", &text);
                warn!("{text}");
            }
            Say::Over(after) => {
                let (all, long) = (std::mem::take(&mut self.burst.1), after.get().saturating_sub(BURST_OVER.get()));
                info!("the burst of refusals is over: {all} requests were refused in {} s", seconds(Span::new(long)));
            }
        }
    }
}

/// A length of time in seconds, with one decimal.
fn seconds(span: Span) -> String {
    let tenths = span.get() / 100_000_000;
    format!("{}.{}", tenths / 10, tenths % 10)
}

/// The log message of a server that hears too few peers.
fn alone_words(id: ServerId, servers: usize, silent: &[usize]) -> String {
    let names: Vec<String> = silent.iter().map(ToString::to_string).collect();
    let (plural, verb) = if silent.len() > 1 { ("s", "are") } else { ("", "is") };
    format!(
        "server {id} orders nothing and refuses all requests: server{plural} {} {verb} not in touch with it, and {} of {servers} \
         servers are needed. If they still run, repair the network between the hosts: the order then goes on by itself. If they \
         have died, start them again; if too many died and the order is lost, their logs say how to begin a new one. \
         Keep this server running until then",
        names.join(", "),
        servers / 2 + 1
    )
}

/// The log message for an untrusted clock.
fn clock_words(why: Option<Reason>) -> String {
    let mend = match why {
        Some(Reason::Jumped | Reason::Backwards) => {
            "move this server to another host if that happens again, or set clock.drift_ppm higher on all"
        }
        Some(Reason::Uncertain) => {
            "look at the round trips between the servers (`ordain status --details`), or set clock.trust_limit higher"
        }
        _ => "check whether the other servers run, and whether UDP gets through from any port of theirs",
    };
    format!(
        "cluster time is not trusted here: {}. The order is right all the same, but a silent server is waited for twice as \
         long: {mend}",
        why.map_or("the reason is not known", Reason::words)
    )
}

/// The log message for a short retention. `is_wide`: records go before their ids.
fn retention_words(covers: Span, is_wide: bool) -> String {
    format!(
        "retention covers only {} s, less than two default timeouts of a client ({} s): a later retry is refused as \
         window_exceeded, and one without a retry token may get a second place. Raise {} on all servers",
        seconds(covers),
        RETENTION_LEAST.get() / Span::secs(1).get(),
        if is_wide { "ledger.retain_parts" } else { "ledger.retain_entries and ledger.retain_parts" }
    )
}

/// The principals that send the most requests, according to flow control.
fn shares(counts: &Counts) -> Vec<Share> {
    counts.order.look(|order| {
        let names = order.share_name.as_chunks::<NAME_WORDS>().0;
        let of = names.iter().zip(&order.share_under_way).zip(&order.share_part);
        of.filter_map(|((name, under_way), part)| {
            Share::of(name.each_ref().map(|word| word.get()), under_way.get(), part.get())
        })
        .collect()
    })
}

/// The log message for a burst of refusals. `shares` lists the principals that send the most requests.
fn refused_words(all: u64, more: &[(Refusal, u64)], shares: &[Share]) -> String {
    let words: Vec<String> = more.iter().map(|(why, count)| format!("{} {count}", why.name())).collect();
    let most = more.iter().max_by_key(|(_, count)| *count).map(|(why, _)| *why);
    let mut text = format!("refused {all} requests within a second ({}): {}", words.join(", "), most.map_or("", mend));
    if most == Some(Refusal::Overloaded) && !shares.is_empty() {
        let names: Vec<String> = shares.iter().take(NAMED_MAX).map(ToString::to_string).collect();
        text.push_str(". Most is asked by ");
        text.push_str(&names.join(", "));
    }
    text
}

/// The remedy for one kind of refusal.
const fn mend(why: Refusal) -> &'static str {
    match why {
        Refusal::Overloaded => {
            "clients ask for more than this server can order; spread them over all servers, or slow them down"
        }
        Refusal::NotMember => {
            "this server is not a member yet, far behind or set aside; clients turn to the others meanwhile"
        }
        Refusal::SessionsFull => {
            "clients open too many sessions; have them keep theirs, or raise the limit they reached: ledger.sessions_per_key for \
             one principal, ledger.sessions for all"
        }
        Refusal::ParticipantsFull => {
            "there are too many distinct participants; raise ledger.participants on all servers, or \
             ledger.participants_share if one principal needs nearly all of them"
        }
        Refusal::WrongInstance => "clients still expect an earlier order; they must accept the new instance",
        Refusal::Version => "clients speak another version; use the client of this release",
        Refusal::WindowExceeded => {
            "requests came so late that their sessions had gone on without them, or that retention had; look for a slow \
             network or for clients with too many requests under way, or raise ledger.retain_entries"
        }
        _ => "a client breaks the rules of its session; its own log names the request",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::file::Owner;

    #[test]
    fn a_trouble_is_told_once_when_it_lasts_and_once_when_it_is_over() {
        let (mut trouble, patience) = (Lasting::default(), Span::secs(5));
        let mut look = |is_there, s: u64| trouble.look(Some(is_there), LocalTime::new(s * 1_000_000_000), patience);
        assert_eq!(look(true, 1), Say::Nothing);
        assert_eq!(look(false, 2), Say::Nothing, "it passed before it was told");
        assert_eq!([look(true, 10), look(true, 14)], [Say::Nothing, Say::Nothing]);
        assert_eq!([look(true, 15), look(true, 16)], [Say::Begun, Say::Nothing]);
        assert_eq!(look(false, 20), Say::Over(Span::secs(10)));
        assert_eq!(look(false, 21), Say::Nothing);
    }

    /// The peers' first messages take a moment to arrive; only silence after that counts.
    #[test]
    fn servers_that_have_just_begun_are_not_called_silent() {
        let (order, alarms) = (Owner::<Order>::in_memory(), Alarms::new(ServerId::from_index(0).unwrap(), 3));
        let at = |ms| LocalTime::new(1 << 40).plus(Span::millis(ms));
        order.heard_ns[1].set(at(900).get());
        assert_eq!(alarms.silent(&order, at(0), at(999)), Vec::<usize>::new());
        order.hears_ns[1].set(at(950).get());
        assert_eq!(alarms.silent(&order, at(0), at(1_000)), [3]);
        assert_eq!(alarms.silent(&order, at(0), at(1_900)), [2, 3]);
    }

    #[test]
    fn every_line_names_who_and_the_mend() {
        let id = ServerId::from_index(0).unwrap();
        let text = alone_words(id, 3, &[2, 3]);
        assert!(text.contains("servers 2, 3 are not in touch") && text.contains("2 of 3 servers are needed"), "{text}");
        let shares = [Share { principal: "billing-7".to_owned(), under_way: 90, part: 12 }];
        let text = refused_words(700, &[(Refusal::Overloaded, 600), (Refusal::Malformed, 100)], &shares);
        assert!(text.contains("overloaded 600, malformed 100") && text.contains("spread them"), "{text}");
        assert!(text.ends_with("Most is asked by billing-7 (90 under way, its share is 12)"), "{text}");
        let text = refused_words(700, &[(Refusal::SessionsFull, 700)], &[]);
        assert!(text.contains("ledger.sessions_per_key for one principal, ledger.sessions for all"), "{text}");
        assert_eq!(seconds(Span::millis(12_345)), "12.3");
    }
}
