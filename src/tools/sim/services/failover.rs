//! A standby beside the services, and the failover to it.
use super::coverage::Tried;
use super::servers::Restore;
use super::world::{SPEED, World};
use crate::check::Broken;
use crate::cluster::{Process, needless};
use crate::standby::Site;

impl World {
    /// Starts the follower, and waits until a restore would accept its directory.
    pub(super) fn start_standby(&mut self) -> Result<(), Broken> {
        let site = Site::default();
        let connector = self.cluster.connector("local");
        let follower = site.clone();
        let mut process = Process::new(self.next_user(), self.rng.u64(..), SPEED);
        process.start(move |_| Err(format!("the standby ends: {:?}", follower.follow(&connector)).into()));
        self.standby = Some((site, self.programs.len()));
        self.programs.push(process);
        self.run_until("the standby", |world| world.standby.as_ref().is_some_and(|(site, _)| site.has_backup()))
    }

    /// Starts the threads that the follower has asked for.
    pub(super) fn start_standby_tasks(&mut self) {
        for task in self.standby.as_ref().map(|(site, _)| site.take_tasks()).unwrap_or_default() {
            self.standby_tasks.push(self.programs.len());
            self.add_program(move || {
                task();
                Ok(())
            });
        }
    }

    /// Whether a program is the follower or one of its threads.
    pub(super) fn is_of_standby(&self, program: usize) -> bool {
        self.standby.as_ref().is_some_and(|(_, follower)| *follower == program) || self.standby_tasks.contains(&program)
    }

    /// Loses the first site, and starts servers from the standby's directory at the same addresses.
    pub(super) fn fail_over(&mut self) -> Result<Restore, Broken> {
        let (site, _) = self.standby.clone().expect("the plan has a standby");
        let own: Vec<_> = (0..self.programs.len()).filter(|program| self.is_of_standby(*program)).collect();
        site.crash(|| own.iter().for_each(|program| self.programs[*program].kill()));
        self.standby = None;
        self.cluster.cut_all_power();

        let addresses = self.cluster.connector("local").cluster().servers.clone();
        let file = site.take_over(&addresses, &mut self.rng).map_err(|refusal| needless(&refusal))?;
        let old_order = self.cluster.order.clone();
        let cut = file.successor.ledger().last_order();
        self.cluster.order.retain(|ordered| ordered.order <= cut);
        self.cluster.settings.remembered = file.header.instance;
        for machine in &self.cluster.machines {
            site.copy_files_to(&machine.disk.files);
        }
        // The successor has no standby, so those replicas start again without the option.
        for replica in self.replicas.iter_mut().filter(|replica| replica.is_behind_standby) {
            replica.is_behind_standby = false;
            replica.process.kill();
            replica.process.wake_at = self.cluster.now;
        }
        self.count(Tried::Failover);
        self.start_successor(&file, old_order)
    }
}
