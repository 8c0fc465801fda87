//! R-SUPERSEDED: remembers the instances whose successor this process has seen, so that nothing in it goes back.
//!
//! **Why.** A name may lead to both sites, and the servers of a lost site may start again. They know nothing of the
//! failover, so they would serve a new subscription, or one with an old bookmark.
//! **Why no lock.** A forked child would inherit it, perhaps held.
//! **Limits**: the last [`SLOTS`] instances.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};

use ordain_types::Instance;
use ordain_wire::history::Ancestry;

use crate::names::Host;

const SLOTS: usize = 256;

static OF_PROCESS: LazyLock<Arc<Ring>> = LazyLock::new(Arc::default);

/// All accesses are relaxed: a slot orders nothing else, and one that is not written yet matches no instance.
#[derive(Debug)]
struct Ring {
    written: AtomicUsize,
    /// Each has an instance, masked with its scope.
    slots: [AtomicU64; SLOTS],
}

impl Default for Ring {
    fn default() -> Self {
        Self { written: AtomicUsize::new(0), slots: [const { AtomicU64::new(0) }; SLOTS] }
    }
}

/// The default is shared only with its clones.
#[derive(Clone, Default)]
pub(crate) struct Superseded {
    ring: Arc<Ring>,
    /// Tells the lists of servers apart. A drill has a list of its own, and supersedes nothing at the real cluster.
    scope: u64,
}

impl std::fmt::Debug for Superseded {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Superseded").finish_non_exhaustive()
    }
}

impl Superseded {
    /// Shared by all in this process that list these servers.
    pub(crate) fn of_process(hosts: &[Host]) -> Self {
        let list: Vec<_> = hosts.iter().map(|host| (&host.name, host.port)).collect();
        Self { ring: Arc::clone(&OF_PROCESS), scope: BuildHasherDefault::<DefaultHasher>::default().hash_one(list) }
    }

    /// The slots of other scopes come out as random ids, which no server has.
    pub(crate) fn all(&self) -> impl Iterator<Item = Instance> {
        let used = self.ring.written.load(Ordering::Relaxed).min(SLOTS);
        self.ring.slots[..used].iter().map(|slot| Instance::new(slot.load(Ordering::Relaxed) ^ self.scope))
    }

    pub(crate) fn has(&self, instance: Instance) -> bool {
        instance != Instance::NONE && self.all().any(|known| known == instance)
    }

    pub(crate) fn add(&self, instance: Instance) {
        if !self.has(instance) {
            // Relaxed: the partners are the loads in `all`.
            let index = self.ring.written.fetch_add(1, Ordering::Relaxed) % SLOTS;
            self.ring.slots[index].store(instance.get() ^ self.scope, Ordering::Relaxed);
        }
    }

    /// Takes the ancestry of an instance that the caller trusts.
    pub(crate) fn add_all(&self, ancestry: &Ancestry) {
        for cut in ancestry.cuts() {
            self.add(cut.parent);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_those_with_the_same_list_of_servers_share_what_they_have_seen() {
        let listing = |name: &str| Superseded::of_process(&[Host::new(name.to_owned(), 7101)]);
        let parent = Instance::new(7);
        listing("order.example.test").add(parent);
        assert!(listing("order.example.test").has(parent));
        assert!(!listing("order.example.test").has(Instance::new(8)));
        assert!(!listing("drill.example.test").has(parent) && !Superseded::default().has(parent));
    }
}
