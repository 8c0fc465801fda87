//! Chooses the processors of a server: one for each worker, and with it the other threads of its core.
//!
//! **Why whole cores.** Sibling threads share a core's units and caches, so whatever runs on one slows the other.
//! **Invariants**: some processor is always left for other work.
use std::collections::BTreeSet;

use super::host::Host;
use super::profile::{Profile, ProfileError, parse_list};

/// One worker orders, and `engine.map` allows eight for ingress.
const WORKERS_MAX: usize = 9;

/// What a profile keeps for the server on one host.
#[derive(Debug)]
pub(super) struct Processors {
    /// Where its workers run.
    pub(super) workers: Vec<usize>,
    /// What is kept free of other work.
    pub(super) reserved: BTreeSet<usize>,
    /// Whether other work runs on siblings of the workers, because the profile names a thread of every core.
    pub(super) shares_cores: bool,
}

impl Processors {
    pub(super) fn choose(host: &Host, profile: &Profile) -> Result<Self, ProfileError> {
        let online = host.cpus();
        let core_of = |cpu: &usize| -> BTreeSet<usize> {
            let list = host.read(&format!("/sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list"));
            let siblings = list.and_then(|list| parse_list(&list)).unwrap_or_default();
            siblings.intersection(&online).chain([cpu]).copied().collect()
        };
        let mut named = profile.reserved(&online)?;
        if profile.processors.as_deref() == Some("auto") {
            // The profile has counted each processor as a core. Take as many whole cores from the end, but at most
            // half.
            let cores: BTreeSet<_> = online.iter().map(core_of).collect();
            named = cores.iter().rev().take(named.len().min(cores.len() / 2)).flatten().copied().collect();
        }
        let cores: BTreeSet<_> = named.iter().map(core_of).collect();
        // Each core gets one worker, on the last of its threads that is named.
        let workers = cores.iter().filter_map(|core| core.intersection(&named).last().copied());
        let workers = workers.take(WORKERS_MAX).collect();
        let whole: BTreeSet<usize> = cores.into_iter().flatten().collect();
        // If whole cores would leave no processor for other work, only the named threads are reserved.
        let shares_cores = !named.is_empty() && whole == online;
        Ok(Self { workers, reserved: if shares_cores { named } else { whole }, shares_cores })
    }
}
