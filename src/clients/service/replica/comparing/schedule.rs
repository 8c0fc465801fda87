//! When a replica asks for the next comparison.
//!
//! **Why it rests.** Each comparison adds messages to the order, and to the backlog of any replica that is down. So an
//! idle service hashes its data again by itself, and sends nothing until a hash changes.
use ordain_types::{LocalTime, Span};

/// The pause after a round is this many times its cost at the slowest replica, which keeps that cost below 3 %.
const PAUSE_FACTOR: u64 = 35;
/// The shortest pauses within a pass over the data and after one, and the longest.
const PAUSE_MIN: Span = Span::millis(100);
const PASS_PAUSE_MIN: Span = Span::secs(1);
const PAUSE_MAX: Span = Span::secs(600);
/// While no call comes, passes begin this far apart.
const REST: Span = Span::secs(300);
/// While calls come, a replica asks silent peers again after this long.
const SILENT_PAUSE: Span = Span::secs(60);

/// What a replica should do between two batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Due {
    Nothing,
    Request,
    /// It hashes a slice again that was compared at the present position.
    Recheck,
}

/// A position among the calls, and a time at which the replica was there.
#[derive(Clone, Copy, Debug)]
struct Moment {
    position: u64,
    at: LocalTime,
}

#[derive(Debug, Default)]
pub(super) struct Schedule {
    /// When the replica last had to do with a round, and what that has cost the slowest replica.
    active_at: Option<LocalTime>,
    cost: Span,
    has_ended_pass: bool,
    /// The beginning of the latest pass.
    pass: Option<Moment>,
    /// That pass has compared all data at one position.
    is_pass_complete: bool,
    /// This replica's last request, until a peer is heard.
    unanswered: Option<Moment>,
}

impl Schedule {
    /// The pause begins now.
    pub(super) const fn on_activity(&mut self, now: LocalTime) {
        self.active_at = Some(now);
    }

    pub(super) const fn on_request(&mut self, ends_pass: bool, now: LocalTime) {
        self.active_at = Some(now);
        self.cost = Span::new(0);
        self.has_ended_pass = ends_pass;
    }

    pub(super) fn on_cost(&mut self, cost: Span) {
        self.cost = self.cost.max(cost);
    }

    pub(super) const fn on_own_request(&mut self, position: u64, now: LocalTime) {
        self.unanswered = Some(Moment { position, at: now });
    }

    pub(super) const fn on_peer_heard(&mut self) {
        self.unanswered = None;
    }

    /// A slice was compared with a peer at this position.
    pub(super) fn on_compared(&mut self, position: u64, begins_pass: bool, ends_pass: bool, now: LocalTime) {
        if begins_pass {
            self.pass = Some(Moment { position, at: now });
        }
        self.is_pass_complete = ends_pass && self.pass.is_some_and(|pass| pass.position == position);
    }

    /// The last pass no longer speaks for all replicas.
    pub(super) const fn end_rest(&mut self) {
        self.pass = None;
        self.is_pass_complete = false;
    }

    /// What is due at this position. A replica that `wants_turn` to choose a slice asks a little before its peers.
    pub(super) fn due(&self, position: u64, wants_turn: bool, now: LocalTime) -> Due {
        let is_resting = |pass: Moment| pass.position == position && now.since(pass.at) < REST;
        let rests = !wants_turn && self.is_pass_complete && self.pass.is_some_and(is_resting);
        let pause_min = if self.has_ended_pass { PASS_PAUSE_MIN } else { PAUSE_MIN };
        let (factor, pause_min) =
            if wants_turn { (PAUSE_FACTOR - 2, Span::new(pause_min.get() / 2)) } else { (PAUSE_FACTOR, pause_min) };
        let pause = Span::new(self.cost.get().saturating_mul(factor)).clamp(pause_min, PAUSE_MAX);
        let is_in_vain = |asked: Moment| asked.position == position || now.since(asked.at) < SILENT_PAUSE;
        if self.active_at.is_some_and(|at| now.since(at) < pause) || self.unanswered.is_some_and(is_in_vain) {
            Due::Nothing
        } else if rests {
            Due::Recheck
        } else {
            Due::Request
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> LocalTime {
        LocalTime::default().plus(Span::millis(millis))
    }

    #[test]
    fn comparisons_take_less_than_three_percent_of_the_slowest_replicas_time() {
        let mut schedule = Schedule::default();
        schedule.on_request(false, at(0));
        schedule.on_cost(Span::millis(30));
        schedule.on_cost(Span::millis(2));
        assert_eq!(schedule.due(1, false, at(1_000)), Due::Nothing);
        assert_eq!(schedule.due(1, false, at(1_100)), Due::Request);
    }

    #[test]
    fn an_idle_service_rests_after_a_pass_until_a_call_comes_or_minutes_have_passed() {
        let mut schedule = Schedule::default();
        schedule.on_request(true, at(0));
        schedule.on_compared(5, true, true, at(0));
        assert_eq!(schedule.due(5, false, at(2_000)), Due::Recheck);
        assert_eq!(schedule.due(5, true, at(2_000)), Due::Request);
        assert_eq!(schedule.due(6, false, at(2_000)), Due::Request);
        assert_eq!(schedule.due(5, false, at(300_000)), Due::Request);
    }

    #[test]
    fn silent_peers_are_asked_again_only_after_further_calls() {
        let mut schedule = Schedule::default();
        schedule.on_own_request(5, at(0));
        assert_eq!(schedule.due(5, false, at(999_000)), Due::Nothing);
        assert_eq!(schedule.due(6, false, at(59_000)), Due::Nothing);
        assert_eq!(schedule.due(6, false, at(60_000)), Due::Request);
        schedule.on_peer_heard();
        assert_eq!(schedule.due(5, false, at(1)), Due::Request);
    }
}
