//! What each principal may do, for which participants.
//!
//! - `guard` holds the rights in `order`, and changes them safely; `reload` brings it new ones from the configuration.
//! - `votes` says who may vote for a service, and use its vote sequence.
//! - `denials` names in the log whom the server refuses or drops.
//!
//! **Invariants**: `local` has every right. Apart from votes, no right implies another, unless its setting says
//! `inherit`.
//! **Not here**: the form of a list ([`crate::config::acl`]).
use std::sync::Arc;

use ordain_keys::regular;
use ordain_os::text;
use ordain_types::{NodeId, Principal, mutate};

use crate::config::acl::{self, Allowed, Voters};
use crate::config::schema::Settings;
use crate::config::{Config, FILE_BYTES_MAX, Row};

pub(crate) mod denials;
pub(crate) mod guard;
pub(crate) mod reload;
pub(crate) mod votes;

/// Something that a principal may do for a participant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Right {
    /// Name it in a transaction.
    Write,
    /// Read its transactions.
    Read,
    /// Acknowledge them and, unless this right is inherited, give their outcomes.
    Act,
    /// Register it, set its quota, and remove it.
    Admin,
}

impl Right {
    /// All rights, in the order of their metrics.
    pub const ALL: [Self; 4] = [Self::Write, Self::Read, Self::Act, Self::Admin];

    /// The setting that grants it.
    #[must_use]
    pub const fn setting(self) -> &'static str {
        match self {
            Self::Write => "write.allowed",
            Self::Read => "read.allowed",
            Self::Act => "act.allowed",
            Self::Admin => "admin.allowed",
        }
    }

    /// Each right, and its setting as it is written.
    pub fn rows(config: &Config) -> impl Iterator<Item = (Self, Row)> {
        Self::ALL.into_iter().filter_map(|right| Some((right, config.rows().find(|row| row.key == right.setting())?)))
    }
}

/// The principals in the lists of rights, and those that `ordain keygen` has recorded, with spaces between.
pub(crate) fn known_names(config: &Config) -> String {
    let mut names = String::new();
    for (_, row) in Right::rows(config) {
        names.extend(acl::entries(&row.value).filter_map(acl::name_in).flat_map(|name| [name, " "]));
    }
    // The file is often absent, and names only make the log easier to read. So an error is ignored.
    let recorded = regular::open(&config.principals_path()).and_then(|file| text::read(file, FILE_BYTES_MAX));
    names + &recorded.unwrap_or_default()
}

/// Who has each right. The default allows everything.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Rights {
    lists: [Allowed; Right::ALL.len()],
    /// Who may give outcomes. A false one can create money, so this never follows from the right to read.
    responders: Allowed,
    voters: Arc<Voters>,
}

impl Rights {
    /// Resolves what is inherited.
    #[must_use]
    pub fn new(settings: &Settings) -> Self {
        let act = Allowed::resolve(settings.act.allowed.as_ref(), &settings.read.allowed);
        let admin = Allowed::resolve(settings.admin.allowed.as_ref(), &act);
        let responders = Allowed::resolve(settings.act.allowed.as_ref(), &Allowed::only_local());
        Self::of_lists([settings.write.allowed.clone(), settings.read.allowed.clone(), act, admin], responders)
    }

    /// From the lists in the order of [`Right::ALL`], and those who may give outcomes.
    pub(crate) fn of_lists(mut lists: [Allowed; Right::ALL.len()], responders: Allowed) -> Self {
        let voters = Arc::new(Voters::new(responders.clone(), &lists));
        lists[Right::Read as usize].include(Arc::clone(&voters));
        Self { lists, responders, voters }
    }

    /// For the simulator: only these may write, and only `responder` may give outcomes. Its senders may speak for the
    /// services of its workload.
    pub(crate) fn of_writers(writers: Allowed) -> Self {
        let mut lists: [Allowed; Right::ALL.len()] = Default::default();
        lists[Right::Write as usize] = writers;
        let senders = (0..16).map(|sender| format!(",sender-{sender}=1000..1002"));
        let responders = "responder=all".to_owned() + &senders.collect::<String>();
        Self::of_lists(lists, Allowed::parse(&responders).unwrap_or_default())
    }

    /// Who has this right.
    #[inline]
    #[must_use]
    pub const fn to(&self, right: Right) -> &Allowed {
        &self.lists[right as usize]
    }

    pub(crate) fn may_respond(&self, principal: Principal, id: NodeId) -> bool {
        mutate!(SeparateResponders => return self.to(Right::Read).names(principal, id));
        self.responders.names(principal, id)
    }

    /// A number that is the same at servers that give this right alike. For `Act`, it also covers who may give
    /// outcomes.
    fn digest(&self, right: Right) -> u64 {
        let digest = self.to(right).digest();
        // The responders differ from those who may act only if `act.allowed` says `inherit`. For acting, that word
        // stands for `read.allowed`. For giving outcomes, it stands for the local principal alone. A list's digest is
        // at most 2^32, so the sums cannot overflow.
        if right != Right::Act || self.responders == *self.to(right) {
            digest
        } else if self.responders == Allowed::only_local() {
            // This is a plain `inherit`. Servers compare digests, also during an upgrade, so the 1 must stay.
            digest + 1
        } else {
            digest + self.responders.digest()
        }
    }

    /// Whether a principal may see the cursors of a participant, or of the whole order.
    pub(crate) fn may_see(&self, principal: Principal, id: Option<NodeId>) -> bool {
        [Right::Read, Right::Act, Right::Admin].into_iter().any(|right| self.to(right).names(principal, id))
    }
}
