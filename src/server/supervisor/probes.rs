//! What a server answers at `/live` and `/ready`.
//!
//! **Live**: `order` takes turns. A lost majority or a slow disk does not count, because a restart would not help.
//! **Ready**: this server takes requests and votes, and since it began to, it has seen that any one server may be stopped.
//! So a rolling update waits until the next may stop, and the loss of one server leaves the others ready.
//! **Not here**: HTTP (`prometheus`).
use std::sync::{Mutex, PoisonError};

use ordain_os::clock;
use ordain_protocol::replica::InForce;
use ordain_stats::metrics::State;
use ordain_stats::outage::Outage;
use ordain_types::{LocalTime, ServerId, Span};

use super::metrics_view::RoleMetrics;

/// As the unit's `WatchdogSec=`.
const HUNG_AFTER: Span = Span::secs(10);
/// Time for the peers to see what this server sees.
const SETTLED: Span = Span::millis(300);

/// A probe passes, or says why not.
pub(crate) type Answer = Result<(), String>;

/// What the metrics say at one moment.
#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    turns: u64,
    is_stopping: bool,
    /// Why the others cannot count on this server.
    lacks: Option<&'static str>,
    is_safe: bool,
}

#[derive(Debug, Default)]
struct History {
    turns: u64,
    turned_at: Option<LocalTime>,
    safe_since: Option<LocalTime>,
    was_safe: bool,
}

impl History {
    /// Whether it is live, and whether it is ready.
    fn judge(&mut self, sample: Sample, now: LocalTime) -> [Result<(), &'static str>; 2] {
        // A stopping server takes no turns while it saves its state.
        if std::mem::replace(&mut self.turns, sample.turns) != sample.turns || sample.is_stopping {
            self.turned_at = None;
        }
        if now.since(*self.turned_at.get_or_insert(now)) >= HUNG_AFTER {
            return [Err("its ordering thread hangs"); 2];
        }
        let lacks = sample.is_stopping.then_some("it stops").or(sample.lacks);
        self.safe_since = (sample.is_safe && lacks.is_none()).then(|| self.safe_since.unwrap_or(now));
        self.was_safe =
            lacks.is_none() && (self.was_safe || self.safe_since.is_some_and(|at| now.since(at) >= SETTLED));
        let waits = (!self.was_safe).then_some("no other server may be stopped yet; see `ordain status`");
        [Ok(()), lacks.or(waits).map_or(Ok(()), Err)]
    }
}

/// The supervisor polls it, and so does each probe, since the supervisor may wait for a disk.
pub(crate) struct Probes {
    metrics: RoleMetrics,
    id: ServerId,
    servers: usize,
    history: Mutex<History>,
}

impl Probes {
    pub(super) fn new(metrics: &RoleMetrics, id: ServerId, servers: usize) -> Self {
        Self { metrics: metrics.clone(), id, servers, history: Mutex::default() }
    }

    fn sample(&self) -> Sample {
        let order = &self.metrics.order;
        let lacks = [
            (order.state.get() == State::Lost.number(), "its instance is lost; see its log"),
            (order.member.get() == 0, "it is not a member yet; see `ordain status`"),
            (order.catching_up.get() == 1, "it catches up"),
            (order.unready.get() == 1, "it has not saved its instance, or knows no time yet"),
            (order.journal_no_vote.get() & (1 << self.id.index()) != 0, "its disk has cost it its vote"),
        ];
        let is_never_safe = self.servers == 1 || order.insurance.get() == InForce::Off as u64;
        Sample {
            turns: order.turns.get(),
            is_stopping: order.state.get() == State::Draining.number(),
            lacks: lacks.into_iter().find_map(|(is, why)| is.then_some(why)),
            // Archives that are too small or off are mended by a rolling update, so they must not hold one up.
            is_safe: is_never_safe || order.all_caught_up.get() == 1,
        }
    }

    pub(super) fn poll(&self) -> [Result<(), &'static str>; 2] {
        self.history.lock().unwrap_or_else(PoisonError::into_inner).judge(self.sample(), clock::monotonic())
    }

    /// The answer, if this is a probe's path.
    pub(super) fn answer(&self, path: &str) -> Option<Answer> {
        let ([live, ready], order) = (self.poll().map(|it| it.map_err(str::to_owned)), &self.metrics.order);
        let outage = Outage::from_number(order.outage.get());
        match path {
            "/live" => Some(live),
            "/ready" => Some(ready.and(outage.map_or(Ok(()), |it| Err(format!("it orders nothing: {}", it.words()))))),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ready_waits_for_the_whole_cluster_once_and_live_only_for_turns() {
        let (mut history, degraded) = (History::default(), Sample::default());
        let whole = Sample { is_safe: true, ..degraded };
        for (second, turns, sample, passes) in [
            (100, 0, degraded, [true, false]),
            (101, 1, whole, [true, false]),
            (102, 2, whole, [true, true]),
            (103, 3, degraded, [true, true]),
            (104, 4, Sample { lacks: Some("it catches up"), ..whole }, [true, false]),
            (105, 5, degraded, [true, false]),
            (106, 6, whole, [true, false]),
            (115, 6, whole, [true, true]),
            (116, 6, whole, [false, false]),
            (117, 7, whole, [true, true]),
            (200, 7, Sample { is_stopping: true, ..whole }, [true, false]),
        ] {
            let now = LocalTime::default().plus(Span::secs(second));
            assert_eq!(history.judge(Sample { turns, ..sample }, now).map(|it| it.is_ok()), passes, "at {second} s");
        }
    }
}
