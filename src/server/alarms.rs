//! What keeps a server from its work, said once in the log, with the mend; and once more when it is over.
//!
//! **Why from figures.** They are published anyway, so nothing is asked of the roles, and no request writes a line. A trouble
//! that lasts would otherwise fill a log with the same line, and one that passes in a moment wakes nobody.
//! **Invariants**: one line when a trouble begins, one when it ends, whatever its length; none for what heals by itself within
//! its [`Lasting`] time.
//! **Not here**: single events, such as a server that falls silent or an instance that is lost (`run`).
use tracing::{error, info, warn};

use super::counts::Counts;
use super::figures::House;
use crate::clock::Reason;
use crate::stats::metrics::{NAME_WORDS, Order, State};
use crate::stats::read::Share;
use crate::types::{LocalTime, Refusal, SERVERS_MAX, ServerId, Span};

/// Who is not heard for so long, or has not heard this server, is not in touch with it.
const SILENCE: Span = Span::secs(1);
/// How long a clock may be without trust before that is said: one that starts or steps takes less.
const CLOCK_PATIENCE: Span = Span::secs(5);
/// Refusals in a second that are a burst, if they are also more than one of [`BURST_SHARE`] requests.
const BURST: u64 = 100;
const BURST_SHARE: u64 = 100;
/// A burst is over when none came for so long.
const BURST_OVER: Span = Span::secs(10);

/// Who has not looked for so long has stood still, and finds old requests waiting.
const STANDSTILL: Span = Span::millis(500);
/// How long refusals of what came too late say nothing then.
const STALE: Span = Span::secs(3);
/// Most principals that are named.
const NAMED_MAX: usize = 3;

/// A trouble that is told when it has lasted.
#[derive(Debug, Default)]
struct Lasting {
    since: Option<LocalTime>,
    told: bool,
}

/// What is to be said now.
#[derive(Debug, PartialEq, Eq)]
enum Say {
    Nothing,
    /// It has lasted for so long as to be told.
    Begun,
    /// It was told, and is over after so long.
    Over(Span),
}

impl Lasting {
    /// `is_there`: none if that question has no answer now. Then nothing is over, and nothing goes on.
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

/// The troubles of one server.
#[derive(Debug)]
pub(super) struct Alarms {
    id: ServerId,
    servers: usize,
    quorum: Lasting,
    /// Since when it orders with the others, if it does.
    counting: Option<LocalTime>,
    clock: Lasting,
    refusals: Lasting,
    /// When refusals were counted last, and how many there were of each reason, and requests stamped.
    counted: (LocalTime, [u64; Refusal::ALL.len()], u64),
    /// When there was a burst last, and how many were refused since it began.
    burst: (LocalTime, u64),
    /// When it looked last, and when this process last went on after it had stood still.
    looked: LocalTime,
    resumed: LocalTime,
}

impl Alarms {
    pub(super) fn new(id: ServerId, servers: usize) -> Self {
        let (quorum, clock, refusals) = Default::default();
        let (counting, counted, burst, looked, resumed) = Default::default();
        Self { id, servers, quorum, counting, clock, refusals, counted, burst, looked, resumed }
    }

    /// Looks at the figures, and says what there is to say.
    pub(super) fn look(&mut self, counts: &Counts, figures: &mut House, now: LocalTime) {
        if now.since(std::mem::replace(&mut self.looked, now)) >= STANDSTILL {
            self.resumed = now;
        }
        let is_alone = self.look_at_quorum(counts, figures, now);
        self.look_at_clock(counts, figures, now, is_alone);
        self.look_at_refusals(counts, figures, now);
    }

    /// Whether too few others are in touch for anything to be ordered; none if this server could order nothing with them either.
    fn look_at_quorum(&mut self, counts: &Counts, figures: &mut House, now: LocalTime) -> Option<bool> {
        let state = counts.order.look(|order| order.state.get());
        let counts_on_others = state == State::Member.number() || state == State::Fenced.number();
        // Who has just begun to count on the others was not told by them yet that they hear it.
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

    /// The ids of the servers that are not in touch, both ways; they had time to be since `since`.
    fn silent(&self, order: &Order, since: LocalTime, now: LocalTime) -> Vec<usize> {
        let is_late = |at: u64| now.since(LocalTime::new(at).max(since)) >= SILENCE;
        let others = (0..self.servers.min(SERVERS_MAX)).filter(|place| *place != self.id.place());
        others
            .filter(|place| is_late(order.heard_ns[*place].get()) || is_late(order.hears_ns[*place].get()))
            .map(|place| place + 1)
            .collect()
    }

    fn look_at_clock(&mut self, counts: &Counts, figures: &mut House, now: LocalTime, is_alone: Option<bool>) {
        let (why, is_known) = counts.order.look(|order| (order.clock_distrust.get(), order.clock_known.get() == 1));
        // Who hears nobody reads nobody's clock: that is said already. And who orders nothing needs none.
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

    fn look_at_refusals(&mut self, counts: &Counts, figures: &mut House, now: LocalTime) {
        let (at, then, stamped_then) = self.counted;
        if now.since(at) < Span::secs(1) {
            return;
        }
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
                        // What is refused for want of a majority has a line of its own, a moment later; so has a lost instance.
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

/// What a server says that hears too few others.
fn alone_words(id: ServerId, servers: usize, silent: &[usize]) -> String {
    let names: Vec<String> = silent.iter().map(ToString::to_string).collect();
    let (plural, verb) = if silent.len() > 1 { ("s", "are") } else { ("", "is") };
    format!(
        "server {id} orders nothing and refuses all requests: server{plural} {} {verb} not in touch with it, and {} of {servers} \
         servers are needed. If they still run, mend the network between the hosts: the order then goes on by itself. If they \
         have died, start them again; should that be too many to remember the order, their logs say how to begin a new one. \
         Keep this server running until then",
        names.join(", "),
        servers / 2 + 1
    )
}

/// What is said of a clock that is not trusted.
fn clock_words(why: Option<Reason>) -> String {
    let mend = match why {
        Some(Reason::Jumped | Reason::Backwards) => {
            "move this server to another host if that happens again, or set clock.drift_ppm higher on all"
        }
        Some(Reason::Uncertain) => {
            "look at the round trips between the servers (`ordain status --details`), or set clock.trust_limit higher"
        }
        _ => "look whether the other servers run, and whether UDP gets through from any port of theirs",
    };
    format!(
        "cluster time is not trusted here: {}. The order is right all the same, but a silent server is waited for twice as \
         long: {mend}",
        why.map_or("the reason is not known", Reason::words)
    )
}

/// The principals that ask most, as flow control sees them.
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

/// What is said of many refusals; `shares` are those of the principals that ask most.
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

/// What is to be done about refusals of a kind.
const fn mend(why: Refusal) -> &'static str {
    match why {
        Refusal::Overloaded => {
            "clients ask for more than this server can order; spread them over all servers, or slow them down"
        }
        Refusal::NotMember => "this server does not count yet; clients turn to the others until it has caught up",
        Refusal::SessionsFull => {
            "clients open too many sessions; have them keep theirs, or raise the limit they reached: ledger.sessions_per_key for \
             one principal, ledger.sessions for all"
        }
        Refusal::ParticipantsFull => {
            "there are too many distinct participants; raise ledger.participants on all servers, or \
             ledger.participants_share if one principal needs nearly all of them"
        }
        Refusal::WrongInstance => "clients still believe in an earlier order; they must accept the new instance",
        Refusal::Version => "clients speak another version; use the client of this release",
        Refusal::WindowExceeded => {
            "requests came so late that their sessions had gone on without them; look for a slow network, or for clients with too \
             many requests under way"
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

    /// Their words take a moment; after that only silence counts.
    #[test]
    fn servers_that_have_just_begun_are_not_called_silent() {
        let (order, alarms) = (Owner::<Order>::in_memory(), Alarms::new(ServerId::from_place(0).unwrap(), 3));
        let at = |ms| LocalTime::new(1 << 40).plus(Span::millis(ms));
        order.heard_ns[1].set(at(900).get());
        assert_eq!(alarms.silent(&order, at(0), at(999)), Vec::<usize>::new());
        order.hears_ns[1].set(at(950).get());
        assert_eq!(alarms.silent(&order, at(0), at(1_000)), [3]);
        assert_eq!(alarms.silent(&order, at(0), at(1_900)), [2, 3]);
    }

    #[test]
    fn every_line_names_who_and_the_mend() {
        let id = ServerId::from_place(0).unwrap();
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
