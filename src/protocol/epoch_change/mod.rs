//! Epoch change: every change to a cluster is one step from configuration e to e + 1. The table in `protocol` states
//! the rules.
//!
//! **Why one step.** The open streams, the cuts of closed ones and the incarnation at each place form one value. The
//! members of e agree on it by single-decree Paxos (Lamport, "The Part-Time Parliament"). A member that has promised a
//! ballot stops acknowledging in e, so a majority's reports cover everything decided in e.
//! **Phases**: `suspect` (detects silent servers), `fence` (R-FENCE: ballots, reports), `choose` (R-CHOOSE), `agree`
//! (R-PROPOSE, R-AGREE, R-LEARN), `enter` (R-ENTER), `reopen` (when a server gets a new stream), `leave` (R-LEAVE).
//! Incoming messages only change state, and [`Replica::turn`] sends the resulting messages, so a report is always built
//! after its fence.
//! **Invariants**: a ballot has one owner; a fence never falls within an epoch; a server accepts, proposes or enters a
//! value only if it holds the value's bases.
//! **Limits**: one value and one report per place. The last [`CHAIN`] configurations are kept for lagging servers.
//! **Not here**: a server that lags by more than [`CHAIN`] epochs, or needs frames that all have discarded, installs a
//! snapshot (`join`).
use super::configuration::Configuration;
use super::replica::Replica;
use super::replica::events::Event;
use super::replica::io::{Now, Outbox, Sender};
use super::replica::mutations::RemovedRule;
use crate::types::{Epoch, FrameNo, LocalTime, ROWS_MAX, ServerId, Span, Timestamp};
use alloc::string::String;

pub(crate) mod accept;
pub(crate) mod catch_up;
pub mod choose;
pub(crate) mod drain;
pub(crate) mod install;
pub(crate) mod paxos;
pub(crate) mod prepare;
pub(crate) mod reopen;

pub(super) use catch_up::{Behind, Chain};
pub(super) use drain::Leaving;
pub use drain::Stays;
pub(super) use paxos::Change;
pub(super) use reopen::Reopening;

/// Configurations kept for servers that lag.
pub const CHAIN: usize = 16;

/// What a place reported for a ballot.
#[derive(Clone, Copy, Debug)]
pub struct Reported {
    /// Frames held, by row.
    pub lens: [FrameNo; ROWS_MAX],
    /// The largest time stamp it ever accepted.
    pub max_ts: Timestamp,
    /// Whom it suspects; bit k: place k.
    pub suspects: u8,
    /// What it has accepted, under which ballot.
    pub accepted: Option<(u32, Configuration)>,
}

impl<W: Copy> Replica<W> {
    /// The highest ballot promised in the configuration entered; 0: none.
    #[must_use]
    pub fn fence(&self) -> u32 {
        self.state.change.fence()
    }

    /// A human-readable description of the change in progress.
    #[must_use]
    pub fn changing(&self) -> String {
        alloc::format!(
            "epoch {} suspects {:#b} {} behind {:?} seek {:?} joiners {:?}",
            self.epoch(),
            self.suspects(),
            self.state.change,
            self.state.behind.of(),
            self.state.receiving,
            self.state.promotion,
        )
    }

    /// How long to wait for a peer's reply during a change. A majority may need a server that D does not cover.
    fn pair(&self) -> Span {
        self.bound().unwrap_or(Span::millis(100)).max(Span::new(2 * self.majority_round_trip().get()))
    }

    /// The retry interval for unanswered messages.
    fn again(&self) -> Span {
        // Most of a distant peer's eta is its round trip, which does not vary.
        let trip = self.majority_round_trip().get();
        let wait = 4 * self.eta().get().saturating_sub(trip) + trip + trip / 8;
        Span::new(wait).min(self.pair()).max(Span::millis(1))
    }

    /// Whether the current configuration names the sender's incarnation at its place (I9).
    pub(super) fn is_named(&self, from: Sender) -> bool {
        self.state.configuration.as_ref().and_then(|held| held.incarnation(from.server)) == Some(from.incarnation)
    }

    /// Whether this process has a say in a change: a learner has none (S17).
    pub(crate) fn votes(&self) -> bool {
        let is_learner = self.state.configuration.is_some() && !self.is_taking();
        self.is_member() || (is_learner && self.settings.plant.is(RemovedRule::LearnerVotes))
    }

    /// The number of the configuration entered.
    pub(super) fn epoch(&self) -> Epoch {
        self.state.configuration.as_ref().map(|held| held.epoch).unwrap_or_default()
    }

    /// Runs every round, and advances the change as far as possible: suspects, fences, reports, proposes, accepts,
    /// learns and enters. Returns when to call again.
    pub(super) fn poll_epoch_change(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        let watch_at = self.poll_failure_detector(now, out);
        self.ask_configuration(now, out);
        if self.votes() {
            self.consider_fence(now);
            self.consider_reopening(now);
            self.try_choose(now);
            self.try_propose(now);
            self.try_accept(now);
            self.learn(now, out);
            self.consider_handover(now);
            if self.state.change.fence() != 0 && self.state.change.is_repeat_due(now.local) {
                self.say_again(now, out);
            }
        }
        while self.try_enter(now, out) {}
        if self.is_changing() {
            self.want_bases(now);
        }
        let room_at = self.watch_room(now, self.pair(), out);
        let ask_at = if self.state.change.next().is_none() { self.state.behind.due() } else { LocalTime::NEVER };
        watch_at.min(self.state.change.due()).min(ask_at).min(room_at).min(self.reopening_due(now))
    }

    /// Notes that a peer is in a later epoch, so that the next configuration will be requested.
    pub(super) fn note_later_epoch(&mut self, of: ServerId) {
        self.state.behind.note(of);
    }

    /// Whether others are in a later epoch, which this server cannot enter yet.
    pub(super) fn is_behind(&self) -> bool {
        self.state.behind.of().is_some() || self.state.change.next().is_some()
    }

    /// Whether this server takes part in a change, or has yet to complete one.
    pub(super) fn is_changing(&self) -> bool {
        self.state.change.is_under_way() || self.join.lacks_bases
    }

    /// Whether a change needs frames or streams for which there is no room here.
    pub(super) fn lacks_room(&self) -> bool {
        self.is_changing()
            && ((0..self.streams.live().len()).any(|row| self.is_too_full(row))
                || self.state.change.next().is_some_and(|next| !self.streams.has_room_for(next)))
    }

    /// Whether frames of a stream are [needed](Self::required_len), and its store is full of undelivered ones.
    pub(super) fn is_too_full(&self, row: usize) -> bool {
        self.streams[row].len() < self.required_len(row) && !self.streams.has_room(row)
    }

    /// The length of a stream that the current configuration, or a value for the next, requires.
    pub(super) fn required_len(&self, row: usize) -> FrameNo {
        let base = self.state.configuration.as_ref().and_then(|held| held.rows().get(row)).map(|row| row.base);
        self.wanted_base(row).max(self.streams[row].fin().or(base).unwrap_or_default())
    }

    /// Schedules an immediate pull of all that is [needed](Self::required_len). These frames exist, and would have arrived by
    /// now if they had been sent.
    fn want_bases(&mut self, now: Now) {
        for row in 0..self.streams.live().len() {
            let needed = self.required_len(row);
            self.streams[row].note_known(needed, now.local, Span::default());
        }
    }

    /// Begins a change although nothing asks for one, which any member may do. For simulations.
    #[doc(hidden)]
    pub fn change_for_nothing(&mut self, now: Now) {
        if self.is_member() && !self.state.change.is_under_way() {
            self.fast_turn.invalidate();
            self.fence_under(now, self.own_ballot(), crate::wire::peer::Reason::Reopen);
        }
    }

    /// The base of the open stream `row` in the decided next configuration; zero if there is none.
    pub(super) fn next_base(&self, row: usize) -> FrameNo {
        let next = self.state.change.next().zip(self.streams.open().get(row));
        let listed = next.and_then(|(next, stream)| next.rows().get(next.row_of(stream.id)?));
        listed.map_or(FrameNo::default(), |row| row.base)
    }

    /// The servers that may hold frame `s` of `row`, judging by the change: those that reported it and, if it is within
    /// a base, those that proposed, accepted or entered that configuration.
    pub(super) fn base_holders(&self, row: usize, s: FrameNo) -> u8 {
        let mut places = self.state.change.reporters_of(row, s);
        if s <= self.wanted_base(row) {
            places |= self.state.change.holders();
            for (place, peer) in self.state.peers.iter().enumerate() {
                places |= u8::from(peer.later.is_some_and(|later| later.epoch > self.epoch())) << place;
            }
        }
        places
    }

    /// Reports a peer that violates the protocol, for example with an invalid next configuration.
    fn defect(&mut self, of: ServerId, out: &mut impl Outbox<W>) {
        self.counters.messages_refused += 1;
        out.event(Event::PeerDefect { server: of });
    }
}
