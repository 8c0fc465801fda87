//! The thread `memory`, which builds and frees the spare ledger of a state transfer.
//!
//! **Invariants**: the order thread never waits for it, and finds every page of the ledger present. Jobs are done in
//! order, so two spares never exist at once.
//! **Not here**: when a spare is needed, and whether the host has room (R-SPARE, in `protocol`).
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::{io, thread};

use ordain_engine::huge_pages;
use ordain_protocol::ledger::Ledger;
use ordain_protocol::replica::LedgerPlan;

/// One ledger to free, and the next to build.
const JOBS_MAX: usize = 2;

enum Job {
    Build(LedgerPlan),
    Free(Box<Ledger>),
}

/// The order thread's end. The thread ends when this is dropped.
pub(crate) struct LedgerBuilder {
    jobs: SyncSender<Job>,
    built: Receiver<Box<Ledger>>,
    is_building: bool,
}

impl LedgerBuilder {
    pub(crate) fn spawn() -> io::Result<Self> {
        let ((jobs, waiting), (done, built)) = (mpsc::sync_channel(JOBS_MAX), mpsc::sync_channel(1));
        thread::Builder::new().name("memory".to_owned()).spawn(move || {
            for job in waiting {
                match job {
                    Job::Build(plan) => {
                        let ledger = Box::new(plan.build());
                        let _only_speed_suffers = huge_pages::advise();
                        let _the_server_may_have_ended = done.send(ledger);
                    }
                    Job::Free(ledger) => {
                        drop(ledger);
                        huge_pages::lock_again();
                    }
                }
            }
        })?;
        Ok(Self { jobs, built, is_building: false })
    }

    /// Has a ledger built, unless one is being built. Returns it once it is ready.
    pub(super) fn build(&mut self, plan: &LedgerPlan) -> Option<Box<Ledger>> {
        self.is_building = self.is_building || self.jobs.try_send(Job::Build(*plan)).is_ok();
        self.built.try_recv().ok().inspect(|_| self.is_building = false)
    }

    pub(super) fn free(&self, ledger: Box<Ledger>) {
        let _else_freed_here = self.jobs.try_send(Job::Free(ledger));
    }
}
