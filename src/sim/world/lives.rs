//! Crashes or gracefully stops simulated servers, and restarts them without state.
//!
//! **Invariants**: a server is stopped only if a majority that holds the order remains.
//! **Not here**: when that happens (`world`), and other faults.
use super::{Happening, World};
use crate::protocol::machine::{Core, Settings};
use crate::protocol::plant::RemovedRule;
use crate::protocol::stream::Stream;
use crate::sim::Faults;
use crate::types::ServerId;

impl World {
    /// Kills a server for good, if a majority is left and all of it has entered; sometimes only sets its clock back.
    pub(super) fn crash(&mut self, server: usize) {
        if self.rng.u32(0..3) == 0 {
            self.servers[server].clock.step_back(&mut self.rng);
            self.tally.clock_jumps += 1;
            return;
        }
        let dead = self.servers.iter().filter(|server| server.dead).count();
        let entered = (0..self.servers.len()).all(|at| self.servers[at].dead || self.checks.is_living(at));
        if entered && !self.servers[server].dead && (dead + 1) * 2 < self.servers.len() {
            self.servers[server].dead = true;
            self.servers[server].inbox.clear();
            self.checks.died(server);
            self.tally.crashes += 1;
        }
    }

    /// Kills a server, which later restarts without state, if at most f would then be down. A server counts as down
    /// until it is a member again.
    pub(super) fn kill(&mut self, server: usize) {
        if !self.can_spare(server) {
            return;
        }
        self.tally.crashes += 1;
        self.end(server);
    }

    /// Kills as many at once as can be spared.
    pub(super) fn kill_many(&mut self) {
        let first = self.rng.usize(0..self.servers.len());
        for at in 0..self.servers.len() {
            self.kill((first + at) % self.servers.len());
        }
    }

    /// Asks a server to leave in good order; some time later it ends, whether or not it had finished by then.
    pub(super) fn ask_to_leave(&mut self, server: usize) {
        if !self.can_spare(server) {
            return;
        }
        self.servers[server].core.drain();
        self.wake(server, self.now + 1_000);
        let at = self.now + self.rng.u64(1_000_000..40_000_000);
        self.put(at, Happening::Leave { server });
    }

    /// Stops a draining server once it can be spared. It admits no requests meanwhile.
    pub(super) fn leave(&mut self, server: usize) {
        if self.servers[server].dead || !self.servers[server].core.is_draining() {
            // It was killed meanwhile, and may have been started again.
            return;
        }
        if !self.can_spare(server) {
            self.put(self.now + 5_000_000, Happening::Leave { server });
            return;
        }
        let core = &self.servers[server].core;
        let me = core.sender().server;
        let closed = core.configuration().is_some_and(|held| held.open_row(me).is_none());
        if core.is_drained() && closed {
            self.tally.drains += 1
        } else {
            self.tally.crashes += 1
        }
        self.end(server);
    }

    /// Whether a majority is up, and has entered the configuration, without this server. If memory is short, that
    /// majority must also hold all frames that this server holds: frames held by a majority may then be discarded, so a
    /// server that lacks them counts as down.
    pub(super) fn can_spare(&self, server: usize) -> bool {
        let all = self.servers[server].core.streams();
        let lacks = |core: &Core<u32>| {
            let lacks = |held: &Stream| all.iter().any(|stream| stream.id == held.id && stream.len() > held.len());
            self.schedule.faults == Faults::Long && core.streams().iter().any(lacks)
        };
        let is_up = |at: &usize| {
            let server = &self.servers[*at];
            !server.dead && server.core.is_member() && self.checks.is_up_to_date(*at) && !lacks(&server.core)
        };
        let left = (0..self.servers.len()).filter(|at| *at != server).filter(is_up).count();
        left * 2 > self.servers.len() && !self.servers[server].dead && self.checks.is_living(server)
    }

    pub(super) fn end(&mut self, server: usize) {
        self.servers[server].dead = true;
        self.servers[server].inbox.clear();
        self.count_life(server);
        self.checks.died(server);
        let at = self.now + self.rng.u64(100_000..40_000_000);
        self.put(at, Happening::Restart { server });
    }

    /// Adds a process's counters to the tally.
    pub(super) fn count_life(&mut self, server: usize) {
        let counters = self.servers[server].core.counters();
        self.tally.snapshots += counters.snapshots_taken;
        self.tally.given_up += counters.given_up;
    }

    pub(super) fn restart(&mut self, server: usize) {
        let Some(me) = ServerId::from_place(server) else { return };
        let seed = self.rng.u64(..);
        let mut settings = Settings { me, seed, table_seed: seed, ..self.settings.clone() };
        // All servers need the same settings to form an instance.
        if self.checks.ordered() > 0 {
            self.burden.configure(&mut settings);
        }
        self.servers[server].core = Core::new(settings);
        self.servers[server].dead = false;
        self.servers[server].inbox.clear();
        self.checks.died(server);
        self.tally.restarts += 1;
        if let Some(replays) = &mut self.replays {
            // Only servers that check freshness learn addresses here.
            let all_check = !self.burden.is_upgrade() && !self.schedule.plant.is(RemovedRule::TakeReplays);
            let may_move = self.healed_at.is_none() && all_check;
            self.tally.moves += u64::from(replays.restart(server, self.now, may_move));
        }
        self.wake(server, self.now + 1_000);
    }
}
