//! What a schedule of services consists of, and what goes wrong in it.
//!
//! **Why one trouble each.** Most guarantees have exceptions, such as a faulty replica whose peers are dead. If every
//! schedule had every fault, every outcome would be allowed.
use ordain_types::NodeId;
use ordain_wire::encryption::Encryption;

/// A participant that only listens.
pub(super) const OBSERVER: NodeId = NodeId::new(20);

/// Which replicas have the option `speculate`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Speculation {
    None,
    All,
    /// Each start draws the option.
    Mixed,
}

/// What goes wrong at the replicas, apart from crashes and callers' mistakes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trouble {
    None,
    /// The first replica of each shard raises where a healthy one would not. Of three, the second may too.
    Raises,
    /// The first replica of each shard declines calls to several shards that a healthy one would accept.
    Declines,
    /// The first replica gives one wrong result.
    WrongResult,
    /// The first of a shard's three replicas has other data, which no result shows.
    DamagedData,
    /// No database takes writes.
    Outage,
    /// Some calls kill every replica, until the operator fails them.
    Poison,
    /// The operator fails calls that would have succeeded.
    HastyOperator,
    /// The first replica of each shard starts, and then stays away until all callers have their answers.
    DeadPeer,
    /// All replicas of the last shard die, and the others have `vote_timeout`. The shard returns in the end.
    DeadShard,
    /// The same, but the operator removes its cursors, and it never returns.
    RetiredShard,
    /// Two processes run under one name.
    Namesake,
}

/// What the servers keep of transactions that no cursor needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retention {
    All,
    /// Few in memory, so that a repeated id gets a second place, and the rest in archives.
    Archives,
    /// Few in memory, and nothing else.
    Few,
}

/// How the order loses its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disaster {
    None,
    /// The servers are restored from a backup.
    Restore,
    /// The restore also replays an archive, if possible up to a point between a vote and its decisions.
    RestoreToPoint,
    /// A standby takes over. The last replica of each shard stays behind it.
    Failover,
}

/// What an earlier release has left behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Legacy {
    None,
    /// Stores that have applied different numbers of calls, without votes.
    Stores,
    /// The same, with votes of the first format on some of those calls.
    StoresAndVotes,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub(super) shards: u32,
    pub(super) replicas: usize,
    pub(super) speculation: Speculation,
    pub(super) trouble: Trouble,
    /// The number in a shard's sequence at which the trouble begins.
    pub(super) trouble_from: u64,
    pub(super) retention: Retention,
    pub(super) disaster: Disaster,
    pub(super) legacy: Legacy,
    /// Replicas crash, pause and come late.
    pub(super) has_crashes: bool,
    /// Stores undo more than they must, end batches early, and lose them.
    pub(super) has_awkward_stores: bool,
    /// Servers lose their power, journals fail, clocks are wrong, and the network loses, repeats and delays datagrams.
    pub(super) has_server_faults: bool,
    /// Even without server faults, a datagram is now and then very late, and holds up those behind it. On the fast
    /// clocks of users, that is an outage of up to several seconds.
    pub(super) has_stragglers: bool,
    pub(super) encryption: Encryption,
    pub(super) has_journals: bool,
    /// The servers have archives even if they retain all records.
    pub(super) always_archives: bool,
    /// Some transfers have long data, long verdicts or long results.
    pub(super) has_long_data: bool,
    /// Each backlog has the least quota, so that votes and decisions must wait for room.
    pub(super) has_small_backlogs: bool,
    /// Some calls also name [`OBSERVER`].
    pub(super) has_observer: bool,
    /// The `together` of the first shard lacks the last.
    pub(super) has_guard: bool,
    pub(super) has_vote_timeout: bool,
    /// `keep_results` is so short that results expire.
    pub(super) expires_results: bool,
}

pub(super) fn pick<T: Copy>(rng: &mut fastrand::Rng, choices: &[T]) -> T {
    choices[rng.usize(..choices.len())]
}

pub(super) fn one_in(rng: &mut fastrand::Rng, count: u32) -> bool {
    rng.u32(0..count) == 0
}

impl Plan {
    pub(super) fn draw(rng: &mut fastrand::Rng) -> Self {
        let trouble = match rng.u32(0..30) {
            0..10 => Trouble::None,
            10 => Trouble::DamagedData,
            11..15 => Trouble::Raises,
            15..17 => Trouble::Declines,
            17..20 => Trouble::HastyOperator,
            20..22 => Trouble::Poison,
            22..24 => Trouble::WrongResult,
            24 => Trouble::Outage,
            25 => Trouble::DeadPeer,
            26..28 => Trouble::DeadShard,
            28 => Trouble::RetiredShard,
            _ => Trouble::Namesake,
        };
        // Idle replicas take most of the steps, so large clusters are rare.
        let shards = if one_in(rng, 8) { rng.u32(5..=8) } else { pick(rng, &[2, 2, 3, 3, 4]) };
        let mut plan = Self {
            shards,
            replicas: if shards > 4 { pick(rng, &[1, 1, 1, 1, 1, 2, 2, 3]) } else { pick(rng, &[1, 1, 2, 2, 3]) },
            speculation: pick(rng, &[Speculation::None, Speculation::Mixed, Speculation::All, Speculation::All]),
            trouble,
            trouble_from: rng.u64(1..6),
            retention: pick(rng, &[Retention::All, Retention::All, Retention::Archives]),
            disaster: Disaster::None,
            legacy: Legacy::None,
            has_crashes: !one_in(rng, 3),
            has_awkward_stores: rng.bool(),
            has_server_faults: rng.bool(),
            has_stragglers: true,
            encryption: pick(rng, &[Encryption::Off, Encryption::Off, Encryption::On, Encryption::Required]),
            has_journals: true,
            always_archives: one_in(rng, 4),
            has_long_data: one_in(rng, 4),
            has_small_backlogs: one_in(rng, 4),
            has_observer: one_in(rng, 3),
            has_guard: one_in(rng, 8),
            has_vote_timeout: one_in(rng, 8),
            expires_results: one_in(rng, 5),
        };
        plan.adapt_to_trouble(rng);
        plan.draw_history(rng);
        // A backup is a copy of a journal.
        plan.has_journals = plan.disaster != Disaster::None || !one_in(rng, 4);
        plan
    }

    fn adapt_to_trouble(&mut self, rng: &mut fastrand::Rng) {
        match self.trouble {
            // Here no replica needs an old copy of its database.
            Trouble::None if one_in(rng, 4) => self.retention = Retention::Few,
            Trouble::Namesake => {
                self.shards = 2;
                self.replicas = 2;
                self.retention = Retention::All;
                self.has_crashes = false;
                self.has_server_faults = false;
            }
            Trouble::WrongResult | Trouble::Declines => self.replicas = self.replicas.max(2),
            Trouble::DamagedData => {
                self.shards = self.shards.min(3);
                self.replicas = 3;
            }
            Trouble::DeadPeer => {
                self.retention = pick(rng, &[self.retention, Retention::Few]);
                self.replicas = 2;
                self.has_crashes = false;
            }
            _ => {}
        }
        if self.loses_shard() {
            self.has_vote_timeout = true;
        }
        // A replica that is away would hold up the others, as soon as its backlog is full.
        if self.loses_shard() || self.trouble == Trouble::DeadPeer {
            self.has_small_backlogs = false;
            self.has_long_data = false;
        }
    }

    fn draw_history(&mut self, rng: &mut fastrand::Rng) {
        if self.retention == Retention::Few {
            self.always_archives = false;
            return;
        }
        // R-LANDMARK promises less about records that are no longer retained.
        if self.retention == Retention::All && !self.is_calm() && !self.loses_shard() && !one_in(rng, 3) {
            self.disaster = pick(rng, &[Disaster::Restore, Disaster::RestoreToPoint, Disaster::Failover]);
        }
        if self.trouble != Trouble::Namesake && !self.loses_shard() && one_in(rng, 4) {
            self.legacy = pick(rng, &[Legacy::Stores, Legacy::StoresAndVotes]);
            // Neither may fail a call that another shard has applied under the earlier release.
            self.has_guard = false;
            self.has_vote_timeout = false;
        }
    }

    pub(super) fn has_archives(&self) -> bool {
        let is_replayed = matches!(self.disaster, Disaster::RestoreToPoint | Disaster::Failover);
        self.always_archives || is_replayed || self.retention == Retention::Archives
    }

    /// Whether every healthy replica answers in time.
    pub(super) const fn is_calm(&self) -> bool {
        !self.has_crashes && !self.has_server_faults
    }

    pub(super) const fn loses_shard(&self) -> bool {
        matches!(self.trouble, Trouble::DeadShard | Trouble::RetiredShard)
    }

    /// Whether replicas with empty databases find all calls and decisions, and come to the decided results.
    pub(super) fn can_be_replayed(&self) -> bool {
        self.trouble == Trouble::None && self.retention != Retention::Few
    }

    pub(super) fn shard_ids(&self) -> Vec<NodeId> {
        (1..=self.shards).map(NodeId::new).collect()
    }

    pub(super) const fn last_shard(&self) -> NodeId {
        NodeId::new(self.shards)
    }

    /// The `together` of a shard, if it has one.
    pub(super) fn guard_of(&self, shard: NodeId) -> Option<Vec<NodeId>> {
        (self.has_guard && shard.get() == 1).then(|| (1..self.shards).map(NodeId::new).collect())
    }
}
