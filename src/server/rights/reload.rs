//! Reads the lists of rights again at a reload, passes them to `order`, and publishes their digests.
//!
//! **Invariants**: a configuration that is refused changes no right, and keeps no revocation from coming into force.
//! **Not here**: when a reload happens, and its thread (`key_rotation`).
use std::sync::Arc;

use ordain_engine::link::{Outlet, link};
use ordain_engine::waker::Sleeper;
use ordain_os::clock;
use ordain_stats::metrics::Supervisor;
use ordain_types::LocalTime;

use super::denials::Denials;
use super::guard::Guard;
use super::{Right, Rights};
use crate::config::{Config, Origin};

/// The supervisor's side of the rights.
pub(crate) struct RightsReload {
    /// The configuration that the rights are from.
    pub(crate) config: Arc<Config>,
    rights: Arc<Rights>,
    /// The rights before, until `order` has let go of them.
    old: Option<Arc<Rights>>,
    /// Since when the rights are in force, once their digests are published.
    since: Option<LocalTime>,
    to_order: Option<Outlet<Option<Arc<Rights>>>>,
}

/// Reads the file again. One that is cut short, or from before the lists, must not open the cluster.
pub(crate) fn read(before: &Config) -> Result<Config, String> {
    let after = Config::load(before.path(), &before.overrides).map_err(|faults| faults.to_string())?;
    for ((_, was), (_, is)) in Right::rows(before).zip(Right::rows(&after)) {
        if is.origin == Origin::Default && was.value != is.value {
            let (path, key, default) = (after.path().display(), is.key, is.value);
            return Err(format!(
                "{path}: it no longer sets {key}; copy the newest file here, or set it to `{default}`"
            ));
        }
    }
    Ok(after)
}

impl RightsReload {
    pub(crate) fn new(config: &Config) -> Self {
        let rights = Arc::new(Rights::new(config.settings()));
        Self { config: Arc::new(config.clone()), rights, old: None, since: None, to_order: None }
    }

    pub(crate) fn link(&mut self, order: &Sleeper, denials: Denials) -> Guard {
        let (outlet, end) = link(1, order.waker());
        self.to_order = Some(outlet);
        Guard::new(Arc::clone(&self.rights), end, denials)
    }

    /// Passes the rights of `config` on, and returns what to add to the reload's answer.
    pub(crate) fn take(&mut self, config: Config) -> String {
        let (new, mut said) = (Arc::new(Rights::new(config.settings())), String::new());
        for (right, row) in Right::rows(&config) {
            if new.digest(right) != self.rights.digest(right) {
                said += &format!("; {} reloaded", row.key);
            } else if row.origin == Origin::Set {
                said += &format!("; {} was set at the start, which overrides the file", row.key);
            }
        }
        if let Some(outlet) = self.to_order.as_mut().filter(|_| new != self.rights) {
            // The ring is empty: a reload ends only once `order` has taken the rights.
            drop(outlet.push(Some(Arc::clone(&new))));
            outlet.flush();
            self.old = Some(std::mem::replace(&mut self.rights, new));
        }
        self.config = Arc::new(config);
        said
    }

    /// Returns whether the newest rights are in force.
    pub(crate) fn poll(&mut self, metrics: &Supervisor) -> bool {
        if self.old.take_if(|old| Arc::strong_count(old) == 1).is_some() || self.since.is_none() {
            self.since = Some(clock::monotonic());
            metrics
                .rights_digest
                .iter()
                .zip(Right::ALL)
                .for_each(|(gauge, right)| gauge.set(self.rights.digest(right)));
        }
        metrics.rights_age_ns.set(self.since.map_or(0, |since| clock::monotonic().since(since).get()));
        self.to_order.iter().filter(|_| self.old.is_some()).for_each(Outlet::wake);
        self.old.is_none()
    }
}
