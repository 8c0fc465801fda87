//! Publishes the state of the `order` role and its core as metrics.
//!
//! **Not here**: counters updated where the event happens, and what the metrics mean
//! ([`metrics`](crate::stats::metrics)).
use super::{Now, Order, Replica, Waiter, wide};
use crate::engine::worker::Now as EngineNow;
use crate::flow::shares::Asker;
use crate::stats::metrics::{NAME_WORDS, SHARES, State};
use crate::stats::warnings::RETENTION_LEAST;
use crate::types::{Instance, LocalTime, ServerId, Span, Timestamp};
use crate::wire::ping::Slow;

/// How often the shares of the busiest principals are published.
const SHARES_EVERY: Span = Span::millis(250);
/// How often the use of the ledger's limits is, which takes a pass over the sessions in use.
const USAGE_EVERY: Span = Span::secs(1);
/// How often a healthy server publishes the other metrics. Doing it in every turn would delay each request at light load.
const PUBLISH_EVERY: Span = Span::millis(25);
/// How old they get at most. The default heartbeat comes sooner, so this causes no wake-up.
const STALE_MAX: Span = Span::millis(50);

/// What was last published, and when.
#[derive(Debug, Default)]
pub(super) struct Shown {
    /// The shares of the busiest principals.
    shares: LocalTime,
    /// The use of the ledger's limits.
    usage: LocalTime,
    /// The other metrics.
    metrics: LocalTime,
    /// They say that this server is safe to stop.
    is_safe: bool,
}

impl Order {
    /// Publishes the metrics, unless they are recent and the server's standing is the same. Returns when to call again.
    #[inline]
    pub(super) fn publish_when_due(&mut self, engine: EngineNow, now: Now) -> LocalTime {
        let is_steady = self.shown.is_safe && self.core.is_safe_to_stop() && !self.stop.is_requested();
        if is_steady && now.local.since(self.shown.metrics) < PUBLISH_EVERY {
            return self.shown.metrics.plus(STALE_MAX);
        }
        self.shown.metrics = now.local;
        self.out.counts.insurance.set(self.core.in_force(now) as u64);
        self.publish_retention(now.clock);
        if now.local.since(self.shown.usage) >= USAGE_EVERY {
            self.shown.usage = now.local;
            self.publish_usage(now);
        }
        self.publish(engine);
        LocalTime::NEVER
    }

    #[inline(never)]
    fn publish(&mut self, now: EngineNow) {
        self.publish_flow(now.local);
        let (core, counts) = (&self.core, &self.out.counts);
        counts.state.set(state(core, self.stop.is_requested()).number());
        counts.ordered.set(core.ledger().last_order().get());
        counts.instance.set(core.instance().get());
        counts.epoch.set(core.configuration().map_or(0, |held| u64::from(held.epoch.get())));
        counts.under_way.set(wide(core.under_way()));
        counts.catching_up.set(u64::from(core.is_catching_up()));
        counts.member.set(u64::from(core.is_member()));
        counts.not_named.set(core.not_named().map_or(0, Instance::get));
        counts.remembered.set(core.remembered().get());
        self.shown.is_safe = core.is_safe_to_stop() && self.may_number();
        counts.unready.set(u64::from(!self.may_number()));
        counts.safe_to_stop.set(u64::from(self.shown.is_safe));
        counts.publish_counters(core.counters());
        let parts = core.bound_parts();
        counts.d_ns.set(core.bound().unwrap_or(parts.d).get());
        counts.d_hops_ns.set(parts.hops.unwrap_or_default().get());
        counts.eta_ns.set(parts.eta.get());
        counts.omega_ns.set(parts.omega.get());
        counts.relay_ns.set(parts.put_off.get());
        counts.own_d_ns.set(u64::from(core.own_delay()));
        counts.eps_ns.set(core.eps().get());
        self.clock.publish(now, counts);
        counts.clock_known.set(u64::from(self.clock.is_known()));
        let read = self.readers.tally();
        counts.followers.set(wide(self.readers.followers()));
        counts.queries.set(read.queries);
        counts.query_refused.set(read.refused);
        counts.pages_followed.set(read.pages_followed);
        counts.follower_silent.set(read.silent);
        let mut known_until = None;
        for stream in core.streams().iter().filter(|stream| stream.fin().is_none()) {
            let (at, promise) = (stream.id.server.index(), stream.promise());
            counts.stream_frames[at].set(stream.len().get());
            counts.stream_promise_ns[at].set(promise.get());
            known_until = Some(known_until.map_or(promise, |least: Timestamp| least.min(promise)));
        }
        counts.known_until_ns.set(known_until.map_or(0, Timestamp::get));
        for (at, cell) in counts.path_bytes.iter().enumerate() {
            let server = ServerId::from_index(at).unwrap_or_default();
            cell.set(wide(core.carried_to(server)));
            counts.set_aside[at].set(Slow::code(core.why_set_aside(server)).into());
            counts.given_up_for[at].set(core.given_up_for(server).map_or(0, |what| what as u64));
            counts.response_ns[at].set(core.response_of(server).get());
        }
        let awaited = core.awaited().fold(0, |bits, server| bits | (1 << server.index()));
        counts.awaited.set(if core.configuration().is_some() { 0 } else { awaited });
    }

    fn publish_retention(&self, clock: Timestamp) {
        let (ledger, counts) = (self.core.ledger(), &self.out.counts);
        let now = clock.max(ledger.time());
        let [records, ids] = ledger.oldest().map(|oldest| oldest.map_or(0, |ts| now.since(ts).get().max(1)));
        counts.retention_ns.set(records);
        counts.id_retention_ns.set(ids);
        counts.retries_checked.set(u64::from(ledger.checks_retries()));
    }

    #[inline(never)]
    fn publish_usage(&self, now: Now) {
        let (ledger, counts) = (self.core.ledger(), &self.out.counts);
        let (limits, (sessions, of_one)) = (ledger.limits(), ledger.sessions_in_use(now.clock));
        let (ids, ids_limit) = ledger.largest_quota(self.core.id_share(now));
        for (gauge, value) in [
            (&counts.records_used, ledger.records_len()),
            (&counts.records_limit, limits.retain_entries),
            (&counts.participant_ids_used, ledger.participants_len()),
            (&counts.participant_ids_limit, limits.participants),
            (&counts.principal_ids_used, ids),
            (&counts.principal_ids_limit, ids_limit),
            (&counts.sessions_used, sessions),
            (&counts.sessions_limit, limits.sessions),
            (&counts.principal_sessions_used, of_one),
            (&counts.principal_sessions_limit, limits.sessions_per_key),
        ] {
            gauge.set(wide(value));
        }
        counts.retention_least_ns.set(RETENTION_LEAST.get());
    }

    fn publish_flow(&mut self, now: LocalTime) {
        let limits = self.core.ledger().limits().words();
        let (flow, counts) = (self.core.flow(), &self.out.counts);
        let view = flow.view();
        counts.flow_window.set(if flow.is_on() { u64::from(view.window) } else { u64::MAX });
        counts.flow_target_ns.set(view.target.get());
        counts.flow_lag_ns.set(view.lag.get());
        counts.flow_governing_ns.set(view.governing.get());
        counts.flow_slowest.set(u64::from(view.slowest) + 1);
        counts.flow_principals.set(u64::from(view.principals));
        // Update these every time: a new member must not show its file's values as the limits in force.
        counts.settings_in_force.iter().zip(limits).for_each(|(to, limit)| to.set(limit));
        if now.since(self.shown.shares) < SHARES_EVERY {
            return;
        }
        self.shown.shares = now;
        let mut askers = [Asker::default(); SHARES];
        flow.largest(&mut askers);
        for (at, asker) in askers.iter().enumerate() {
            counts.share_under_way[at].set(u64::from(asker.under_way));
            counts.share_part[at].set(u64::from(asker.part));
            for (part, word) in asker.name.as_chunks::<8>().0.iter().enumerate() {
                counts.share_name[at * NAME_WORDS + part].set(u64::from_le_bytes(*word));
            }
        }
    }
}

/// This server's state, as far as it knows.
fn state(core: &Replica<Waiter>, is_stopping: bool) -> State {
    match (core.not_named(), core.is_member()) {
        _ if core.is_lost() => State::Lost,
        (Some(_), _) => State::Learner,
        (None, true) if is_stopping => State::Draining,
        (None, true) if core.fence() != 0 => State::Fenced,
        (None, true) => State::Member,
        (None, false) if core.has_place() => State::Fenced,
        (None, false) => State::NoQuorum,
    }
}
