//! Publishes the state of the `order` role and its replica as metrics.
//!
//! **Not here**: counters updated where the event happens, and what the metrics mean
//! ([`metrics`](ordain_stats::metrics)).
use ordain_engine::stop::Stop;
use ordain_engine::worker::Now as EngineNow;
use ordain_flow::shares::Asker;
use ordain_protocol::replica::{Event, Outbox as _};
use ordain_stats::backlogs;
use ordain_stats::backlogs::standstills::Standstills;
use ordain_stats::metrics::{NAME_WORDS, SHARES, State};
use ordain_stats::outage::Outage;
use ordain_stats::warnings::RETENTION_LEAST;
use ordain_types::{Instance, LocalTime, ServerId, ServerSet, Span, Timestamp};
use ordain_wire::archive::ArchiveRedundancy;
use ordain_wire::ping::Slow;

use super::{Now, Replica, Waiter, wide};
use crate::order::Out;
use crate::order::archive::Archive;
use crate::order::archive::cache::Cache;
use crate::order::backlogs::WaitingReads;
use crate::order::queries::Readers;
use crate::order::readiness::Readiness;
use crate::time::Timekeeper;

/// How often the shares of the busiest principals are published.
const SHARES_EVERY: Span = Span::millis(250);
/// How often the use of the ledger's limits is, which takes a pass over the sessions in use.
const USAGE_EVERY: Span = Span::secs(1);
/// How often a healthy server publishes the other metrics. Doing it in every turn would delay each request at light
/// load.
const PUBLISH_EVERY: Span = Span::millis(25);
/// How old they get at most. The default heartbeat comes sooner, so this causes no wake-up.
const STALE_MAX: Span = Span::millis(50);

/// How many dropped cursors are logged at a time.
const DROPPED_AT_ONCE: usize = 32;

/// What was last published, and when.
#[derive(Debug, Default)]
pub(super) struct Published {
    /// The shares of the busiest principals.
    shares: LocalTime,
    /// The use of the ledger's limits.
    usage: LocalTime,
    /// The other metrics.
    metrics: LocalTime,
    /// They say that the order can spare any one server.
    is_safe: bool,
    standstills: Standstills,
}

impl Published {
    /// Why this server orders nothing. `None` if it orders, or would if it were asked; and for a process that is not in
    /// the configuration.
    fn outage(replica: &Replica<Waiter>, readiness: Readiness<'_>, now: Now) -> Option<Outage> {
        if !replica.is_in_configuration() {
            None
        } else if !replica.reaches_majority(now) {
            Some(Outage::NoMajority)
        } else if !replica.is_member() || replica.is_catching_up() {
            Some(Outage::CatchingUp)
        } else if !readiness.may_number(replica) {
            Some(Outage::Unready)
        } else if !replica.has_quorum(now) {
            Some(Outage::NoVotes(replica.blocked_by_disk()))
        } else {
            replica.overdue_change(now.local).map(Outage::Changing)
        }
    }

    /// `None` if the metrics must be published now: they are old, the order cannot spare any one server, or a stop is
    /// requested. Otherwise, when to ask again.
    #[inline]
    pub(super) fn postponed_until(
        &self,
        replica: &Replica<Waiter>,
        out: &Out,
        stop: &Stop,
        now: LocalTime,
    ) -> Option<LocalTime> {
        let is_steady = self.is_safe && replica.is_safe_to_stop() && !stop.is_requested();
        // A simulated server, which has a tap, keeps to the interval even if it is not steady: nobody waits for its
        // metrics.
        let may_wait = (is_steady || out.tap.is_some()) && now.since(self.metrics) < PUBLISH_EVERY;
        // Any turn after `PUBLISH_EVERY` publishes, but only the longer `STALE_MAX` is worth a wake-up.
        may_wait.then(|| self.metrics.plus(STALE_MAX))
    }

    /// Publishes the state of ordering, the ledger and the archive, and restarts the interval.
    #[inline]
    pub(super) fn publish_order(
        &mut self,
        replica: &mut Replica<Waiter>,
        out: &mut Out,
        cache: &mut Cache,
        archive: &Archive,
        readiness: Readiness<'_>,
        now: Now,
    ) {
        self.metrics = now.local;
        // The gauge `insurance` says how a silent server is handled at the moment.
        out.metrics.insurance.set(replica.in_force(now) as u64);
        out.metrics.outage.set(Self::outage(replica, readiness, now).map_or(0, Outage::number));
        let lead = replica.timestamp_lead(now);
        out.metrics.timestamp_lead_ns.set(lead.get());
        // Ages are measured in the time of the timestamps.
        let now = Now { clock: now.clock.plus(lead), ..now };
        Self::publish_retention(replica, out, now.clock);
        archive.publish_archive(replica, out, cache, now);
        Self::publish_dropped_cursors(replica, out);
        if now.local.since(self.usage) >= USAGE_EVERY {
            self.usage = now.local;
            Self::publish_usage(replica, out, now);
            Self::publish_backlogs(replica, out, now.clock);
            self.publish_standstills(replica, out, readiness, now);
        }
    }

    /// Publishes this server's role in the cluster, and whether it may be stopped.
    pub(super) fn publish_membership(
        &mut self,
        replica: &Replica<Waiter>,
        out: &Out,
        archive: &Archive,
        stop: &Stop,
        readiness: Readiness<'_>,
    ) {
        let metrics = &out.metrics;
        metrics.state.set(state(replica, stop.is_requested()).number());
        metrics.ordered.set(replica.ledger().last_order().get());
        metrics.instance.set(replica.instance().get());
        metrics.epoch.set(replica.configuration().map_or(0, |held| u64::from(held.epoch.get())));
        metrics.under_way.set(wide(replica.requests_in_flight()));
        metrics.catching_up.set(u64::from(replica.is_catching_up()));
        metrics.member.set(u64::from(replica.is_member()));
        metrics.not_named.set(replica.instance_to_join().map_or(0, Instance::get));
        metrics.remembered.set(replica.remembered().get());
        self.is_safe = replica.is_safe_to_stop() && readiness.may_number(replica);
        metrics.unready.set(u64::from(!readiness.may_number(replica)));
        let redundancy = archive.archive_redundancy(replica, out);
        metrics.safe_to_stop.set(u64::from(self.is_safe && redundancy == ArchiveRedundancy::Safe));
        metrics.all_caught_up.set(u64::from(self.is_safe && redundancy != ArchiveRedundancy::Fetching));
        metrics.publish_counters(replica.counters());
    }

    /// Publishes the delay bound with its parts, and the state of the clock.
    pub(super) fn publish_timing(replica: &Replica<Waiter>, out: &Out, clock: &Timekeeper, now: EngineNow) {
        let metrics = &out.metrics;
        let parts = replica.bound_parts();
        metrics.d_ns.set(replica.bound().unwrap_or(parts.d).get());
        metrics.d_hops_ns.set(parts.hops.unwrap_or_default().get());
        metrics.eta_ns.set(parts.eta.get());
        metrics.omega_ns.set(parts.omega.get());
        metrics.relay_ns.set(parts.put_off.get());
        metrics.own_d_ns.set(u64::from(replica.own_delay()));
        metrics.eps_ns.set(replica.eps().get());
        clock.publish(now, metrics);
        metrics.clock_known.set(u64::from(clock.is_known()));
    }

    pub(super) fn publish_readers(out: &mut Out, readers: &Readers, backlogs: &WaitingReads) {
        out.relays.sweep(out.now);
        let metrics = &out.metrics;
        let read = readers.counters();
        metrics.followers.set(wide(readers.subscribers()));
        metrics.responders.set(wide(out.relays.responders()));
        metrics.queries.set(read.queries);
        metrics.query_refused.set(read.refused + backlogs.refused());
        metrics.long_reads_refused.set(readers.long_reads_refused());
        metrics.pages_followed.set(read.pages_followed);
        metrics.subscription_restarts.set(read.restarts);
        metrics.follower_silent.set(read.silent);
    }

    /// Publishes what this server knows of each server and its stream.
    pub(super) fn publish_peers(replica: &Replica<Waiter>, out: &Out) {
        let metrics = &out.metrics;
        let mut known_until = None;
        for stream in replica.streams().iter().filter(|stream| stream.final_cut().is_none()) {
            let index = stream.id.server.index();
            let promise = stream.promise();
            metrics.stream_frames[index].set(stream.len().get());
            metrics.stream_promise_ns[index].set(promise.get());
            known_until = Some(known_until.map_or(promise, |least: Timestamp| least.min(promise)));
        }
        metrics.known_until_ns.set(known_until.map_or(0, Timestamp::get));
        for (index, cell) in metrics.path_bytes.iter().enumerate().take(out.others.len() + 1) {
            let server = ServerId::from_index(index).unwrap_or_default();
            cell.set(wide(replica.carried_to(server)));
            metrics.set_aside[index].set(Slow::code(replica.why_set_aside(server)).into());
            metrics.given_up_for[index].set(replica.given_up_for(server).map_or(0, |what| what as u64));
            metrics.response_ns[index].set(replica.response_of(server).get());
        }
        let awaited: ServerSet = replica.awaited().collect();
        metrics.awaited.set(if replica.configuration().is_some() { 0 } else { awaited.bits().into() });
    }

    fn publish_retention(replica: &Replica<Waiter>, out: &Out, clock: Timestamp) {
        let ledger = replica.ledger();
        let metrics = &out.metrics;
        let now = clock.max(ledger.time());
        // 0 means that nothing was dropped yet, so a real age is at least 1 ns.
        let [records, ids] = ledger.oldest().map(|oldest| oldest.map_or(0, |ts| now.since(ts).get().max(1)));
        metrics.retention_ns.set(records);
        metrics.id_retention_ns.set(ids);
        metrics.retries_checked.set(1);
    }

    /// Publishes how full the ledger's tables are, each with its limit.
    #[inline(never)]
    fn publish_usage(replica: &Replica<Waiter>, out: &Out, now: Now) {
        let ledger = replica.ledger();
        let metrics = &out.metrics;
        let limits = ledger.limits();
        let (sessions, principal_sessions) = ledger.sessions_in_use(now.clock);
        let (ids, ids_limit) = ledger.largest_quota(replica.id_share());
        for (gauge, value) in [
            (&metrics.records_used, ledger.records_len()),
            (&metrics.records_limit, limits.retain_entries),
            (&metrics.participant_ids_used, ledger.participants_len()),
            (&metrics.participant_ids_limit, limits.participants),
            (&metrics.principal_ids_used, ids),
            (&metrics.principal_ids_limit, ids_limit),
            (&metrics.sessions_used, sessions),
            (&metrics.sessions_limit, limits.sessions),
            (&metrics.principal_sessions_used, principal_sessions),
            (&metrics.principal_sessions_limit, limits.sessions_per_key),
        ] {
            gauge.set(wide(value));
        }
        metrics.retention_least_ns.set(RETENTION_LEAST.get());
    }

    #[inline(never)]
    fn publish_backlogs(replica: &Replica<Waiter>, out: &Out, clock: Timestamp) {
        let ledger = replica.ledger();
        let metrics = &out.metrics;
        let limits = ledger.data_limits();
        metrics.data_in_force.set(u64::from(limits.is_some()));
        metrics.data_retained_bytes.set(wide(ledger.data_retained()));
        metrics.data_limit_bytes.set(limits.map_or(0, |limits| wide(limits.retain_data)));
        metrics.backlog_limit_bytes.set(limits.map_or(0, |limits| wide(limits.backlog)));
        metrics.memory_lacking_bytes.set(wide(replica.memory_lacking()));
        if let Some(offers) = replica.data_offers() {
            for server in offers.members {
                let [retain_data, backlog] = offers.of(server).map_or([0; 2], |offer| offer.words());
                metrics.data_offer_bytes[server.index()].set(retain_data);
                metrics.backlog_offer_bytes[server.index()].set(backlog);
            }
        }
        backlogs::publish(ledger.backlogs(), |report| ledger.overruler_of(report), clock.max(ledger.time()), metrics);
        backlogs::publish_dropped_standby(ledger.missing_cursors_of_order(), metrics);
    }

    #[inline(never)]
    fn publish_standstills(&mut self, replica: &Replica<Waiter>, out: &Out, readiness: Readiness<'_>, now: Now) {
        let orders = Self::outage(replica, readiness, now).is_none();
        let standstills = &mut self.standstills;
        if orders {
            let waiting = replica.ledger().waiting_services();
            standstills.observe(now.local, waiting.map(|it| (it.service, it.progress)));
        } else {
            // The replicas cannot move their cursors, or this server does not see it.
            standstills.clear();
        }
        standstills.publish(|service| out.relays.responders_of(service) > 0, &out.metrics);
    }

    /// Names each dropped cursor in the log, a few at a time, since the ring to the log is short.
    fn publish_dropped_cursors(replica: &Replica<Waiter>, out: &mut Out) {
        let ledger = replica.ledger();
        let (total, _) = ledger.dropped_cursors();
        // The metric advances only as far as the log has come, so it also says where to go on.
        let logged_before = out.metrics.cursors_dropped.get();
        let mut last_logged = None;
        for (count, last) in ledger.dropped_after(logged_before).take(DROPPED_AT_ONCE) {
            out.event(Event::CursorsDropped { last });
            last_logged = Some(count);
        }
        out.metrics.cursors_dropped.set(last_logged.unwrap_or(total));
    }

    /// Publishes the state of flow control and the ledger's limits, and less often the largest principals' shares.
    pub(super) fn publish_flow(&mut self, replica: &mut Replica<Waiter>, out: &Out, now: LocalTime) {
        let limits = replica.ledger().limits().words();
        let flow = replica.flow();
        let metrics = &out.metrics;
        let view = flow.view();
        metrics.flow_window.set(if flow.is_on() { u64::from(view.window) } else { u64::MAX });
        metrics.flow_target_ns.set(view.target.get());
        metrics.flow_lag_ns.set(view.lag.get());
        metrics.flow_governing_ns.set(view.governing.get());
        metrics.flow_slowest.set(u64::from(view.slowest) + 1);
        metrics.flow_principals.set(u64::from(view.principals));
        // Update these every time: a new member must not show its file's values as the limits in force.
        metrics.settings_in_force.iter().zip(limits).for_each(|(to, limit)| to.set(limit));
        if now.since(self.shares) < SHARES_EVERY {
            return;
        }
        self.shares = now;
        let mut askers = [Asker::default(); SHARES];
        flow.busiest(&mut askers);
        for (index, asker) in askers.iter().enumerate() {
            metrics.share_under_way[index].set(u64::from(asker.under_way));
            metrics.share_part[index].set(u64::from(asker.part));
            for (part, word) in asker.name.as_chunks::<8>().0.iter().enumerate() {
                metrics.share_name[index * NAME_WORDS + part].set(u64::from_le_bytes(*word));
            }
        }
    }
}

/// This server's state, as far as it knows.
fn state(replica: &Replica<Waiter>, is_stopping: bool) -> State {
    if replica.is_lost() {
        State::Lost
    } else if replica.instance_to_join().is_some() || replica.is_heir() {
        State::Learner
    } else if !replica.is_member() {
        // A process that is named and yet no member still lacks the bases of its configuration.
        if replica.is_in_configuration() { State::Fenced } else { State::NoQuorum }
    } else if is_stopping {
        State::Draining
    } else if replica.fence() != 0 {
        State::Fenced
    } else {
        State::Member
    }
}
