//! Bootstrap (R-BOOTSTRAP): stateless processes form the first configuration, `C_0`, of a new instance.
//!
//! **Why all n.** Only all n servers together can know that none of them has state. A stateless server votes (PLEDGE)
//! for the first incarnation of the coordinator (the lowest server) that asks, and never for another. With all votes,
//! the coordinator forms `C_0`. So two first configurations never share an incarnation, and the second forms only when
//! every incarnation of the first is gone.
//! **Refinement**: every HELLO from the coordinator's incarnation renews the vote, so the last host can start minutes
//! later without any server changing its incarnation. If a vote is not renewed for [`PLEDGE_TTL`], and another process
//! of the coordinator asks for it, the voter picks a new incarnation. To the others, that looks like a crash. Silence
//! alone is no reason: the coordinator may have formed `C_0`, which would then lose its majority (S272).
//! **Why the votes must overlap.** A voter may still hear of a running instance, and join it. Votes that were given in
//! turn, as during a rolling restart, therefore do not show that all servers are stateless at once (S378).
//! **Why every server sends HELLO.** HELLO carries the settings that must match (`settings_exchange`). So a server that
//! restarts with an edited file learns of the difference before it takes anything from a member.
//! **Limits**: one HELLO every [`ASK_EVERY`]. **Not here**: joining a running instance (`rejoin`).
use ordain_types::{Incarnation, LocalTime, SERVERS_MAX, ServerId, ServerSet, Span, mutate};

use crate::mutations::Mutation;
use crate::quorum::Quorum;

/// How often a process without a configuration sends HELLO.
pub const ASK_EVERY: Span = Span::millis(50);
/// If the coordinator does not renew a vote within this time, a successor of it may have one.
pub const PLEDGE_TTL: Span = Span::secs(5);
/// A vote counts only if it was renewed at most this long before the last voter's first vote, or since.
const OVERLAP: Span = Span::new(2 * ASK_EVERY.get());

/// The server that forms the instance. `founders` are all servers but those that the settings leave vacant.
pub(crate) fn coordinator(founders: ServerSet) -> ServerId {
    founders.into_iter().next().unwrap_or_default()
}

/// A vote, as either side remembers it: the process at the other side, and when that was last heard.
#[derive(Clone, Copy, Debug, Default)]
struct Pledge {
    incarnation: Incarnation,
    renewed: LocalTime,
}

/// The state of a process that has no configuration yet.
#[derive(Clone, Copy, Debug, Default)]
pub struct Bootstrap {
    /// The coordinator's incarnation that this process voted for, and when that last asked.
    voted_for: Option<Pledge>,
    /// Since then, [`PLEDGE_TTL`] has passed, and another incarnation has asked.
    has_lapsed: bool,
    has_rival: bool,
    /// At the coordinator, by server: the incarnation that voted, and when it last did.
    votes: [Option<Pledge>; SERVERS_MAX],
    /// When a process last voted that had not voted before.
    last_voter_at: LocalTime,
    hello_at: LocalTime,
}

impl Bootstrap {
    /// The peers whose votes are missing; elsewhere than at the coordinator, the coordinator until it is heard.
    pub(crate) fn awaited(&self, me: ServerId, founders: ServerSet) -> ServerSet {
        if me == coordinator(founders) {
            let is_outdated = |vote: Pledge| self.last_voter_at.since(vote.renewed) > OVERLAP;
            founders.without(me).filter(|peer| self.votes[peer.index()].is_none_or(is_outdated))
        } else if self.voted_for.is_none() || self.has_lapsed {
            founders & ServerSet::of(coordinator(founders))
        } else {
            ServerSet::EMPTY
        }
    }

    pub(crate) fn hello_due(&self) -> LocalTime {
        self.hello_at
    }

    pub(crate) fn send_hello_at(&mut self, at: LocalTime) {
        self.hello_at = at;
    }

    /// Handles the coordinator's HELLO. Returns whether this process votes for it.
    pub(crate) fn on_hello(&mut self, now: LocalTime, coordinator: Incarnation, mutation: Mutation) -> bool {
        let votes = self.voted_for.is_none_or(|vote| vote.incarnation == coordinator);
        mutate!(PledgeToAnyone in mutation => let votes = true);
        if votes {
            self.voted_for = Some(Pledge { incarnation: coordinator, renewed: now });
        }
        self.has_rival = !votes;
        votes
    }

    /// Abandons this process's vote if it has lapsed and is asked for. Returns true if so: it needs a new incarnation.
    pub(crate) fn expire_own_vote(&mut self, now: LocalTime) -> bool {
        self.has_lapsed = self.voted_for.is_some_and(|vote| now.since(vote.renewed) >= PLEDGE_TTL);
        let is_abandoned = self.has_lapsed && self.has_rival;
        if is_abandoned {
            self.voted_for = None;
        }
        is_abandoned
    }

    pub(crate) fn on_vote(&mut self, now: LocalTime, from: ServerId, incarnation: Incarnation) {
        let earlier = self.votes[from.index()].replace(Pledge { incarnation, renewed: now });
        if earlier.is_none_or(|vote| vote.incarnation != incarnation) {
            self.last_voter_at = now;
        }
    }

    /// Forgets votes that were not repeated recently, and so may have been abandoned.
    pub(crate) fn expire_votes(&mut self, now: LocalTime) {
        for vote in &mut self.votes {
            // A voter keeps to its vote for `PLEDGE_TTL`. Counting it for only half as long leaves a margin for delays.
            if vote.is_some_and(|vote| now.since(vote.renewed).get() * 2 > PLEDGE_TTL.get()) {
                *vote = None;
            }
        }
    }

    /// The incarnations of `C_0`, once all founders have voted. `own` is the coordinator's.
    pub(crate) fn members(
        &self,
        own: Incarnation,
        founders: ServerSet,
        quorum: Quorum,
        mutation: Mutation,
    ) -> Option<[Incarnation; SERVERS_MAX]> {
        let mut members = [Incarnation::default(); SERVERS_MAX];
        for server in founders {
            let voter = self.votes[server.index()].unwrap_or_default().incarnation;
            members[server.index()] = if server == quorum.me() { own } else { voter };
        }
        let has_enough_votes = self.awaited(quorum.me(), founders).is_empty();
        mutate!(FormByMajority in mutation, if self.votes.iter().flatten().count() + 1 >= quorum.majority() => let has_enough_votes = true);
        has_enough_votes.then_some(members)
    }
}
