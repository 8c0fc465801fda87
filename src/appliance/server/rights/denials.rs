//! Names in the log whom a server refuses or drops. Roles note each case in a ring, and the supervisor writes the line.
//!
//! Datagrams carry only the id of a principal. Its name is found in the lists of rights, the revocations, the file that
//! `ordain keygen` keeps, or a session that it has opened here.
//! **Limits**: one line a minute for each principal, host and cause, and [`LINES_MAX`] in all; the rest counts as
//! `denials_unlogged`. What overflows a ring of [`SLOTS`] shows only in the counters of drops and refusals.
use std::collections::{BTreeMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::time::SystemTime;

use ordain_engine::ring::{Consumer, Producer, ring};
use ordain_keys::LOCAL;
use ordain_keys::keyring::Keyring;
use ordain_stats::metrics::Supervisor;
use ordain_types::{LocalTime, NodeId, Principal, Span};
use ordain_wire::auth::NAME_MAX;

use super::{Right, known_names};
use crate::config::Config;

const SLOTS: usize = 128;
/// How many principals a role remembers, and for how long, so that a busy one does not fill the ring.
const RECENT: usize = 16;
const REPEAT_AFTER: Span = Span::secs(1);
const PERIOD: Span = Span::secs(60);
/// Lines in a period, for each [`Class`]. Each has its own limit, so that garbage hides no client.
const LINES_MAX: [usize; 3] = [32, 16, 4];
/// The most names that are remembered. When more come, all are learnt anew.
const NAMES_MAX: usize = 65_536;

/// Why a client gets no service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Why {
    /// It lacks this right, for this participant if it has named one.
    Lacks(Right, Option<NodeId>),
    /// Its MAC is wrong, so its principal is only a claim.
    Key,
    /// It has a valid key, and breaks the rule that these words state.
    Rule(&'static str),
    /// It cannot encrypt, and is served only because that is not required.
    InClear,
}

impl Why {
    /// What makes two cases the same.
    const fn kind(self) -> Self {
        if let Self::Lacks(right, _) = self { Self::Lacks(right, None) } else { self }
    }
}

/// How much is known of a client that is denied.
#[derive(Clone, Copy)]
enum Class {
    ValidKey,
    /// Its key is invalid, but the id that it claims has a name.
    KnownName,
    /// Anybody can make such an id up.
    UnknownId,
}

#[derive(Clone, Copy, Debug)]
struct Denial {
    principal: Principal,
    address: SocketAddr,
    why: Why,
}

impl Denial {
    const fn case(&self) -> Case {
        Case { principal: self.principal, host: self.address.ip(), why: Some(self.why.kind()) }
    }
}

#[derive(Clone, Copy, Debug)]
enum Note {
    Denied(Denial),
    /// A principal's name, padded with spaces.
    Name([u8; NAME_MAX]),
}

/// What notes that repeat each other have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Case {
    principal: Principal,
    host: IpAddr,
    /// `None` for the note of a name.
    why: Option<Why>,
}

/// A role's end. Nobody reads the default.
#[derive(Debug)]
pub(crate) struct Denials {
    ring: Producer<Option<Note>>,
    recent: Box<[Option<(Case, LocalTime)>; RECENT]>,
}

impl Default for Denials {
    fn default() -> Self {
        DenialLog::default().link()
    }
}

impl Denials {
    #[cold]
    pub(crate) fn note(&mut self, now: LocalTime, principal: Principal, address: SocketAddr, why: Why) {
        let denial = Denial { principal, address, why };
        self.push(now, denial.case(), Note::Denied(denial));
    }

    #[cold]
    pub(crate) fn learn_name(&mut self, now: LocalTime, principal: Principal, address: SocketAddr, name: &str) {
        let padded = std::array::from_fn(|at| name.as_bytes().get(at).copied().unwrap_or(b' '));
        self.push(now, Case { principal, host: address.ip(), why: None }, Note::Name(padded));
    }

    fn push(&mut self, now: LocalTime, case: Case, note: Note) {
        let recent = &mut self.recent[usize::from(case.principal.get().to_le_bytes()[0]) % RECENT];
        if recent.is_some_and(|(last, until)| last == case && now < until) {
            return;
        }
        // If the ring is full, the case is not remembered, so its next occurrence tries again.
        if self.ring.push(Some(note)).is_ok() {
            *recent = Some((case, now.plus(REPEAT_AFTER)));
        }
    }
}

/// The supervisor's end.
#[derive(Default)]
pub(crate) struct DenialLog {
    rings: Vec<Consumer<Option<Note>>>,
    names: BTreeMap<Principal, String>,
    /// The time and length of the file of names when it was read; `None` if names must be learnt anew.
    learnt: Option<(SystemTime, u64)>,
    logged: [HashSet<Case>; LINES_MAX.len()],
    period_ends: LocalTime,
}

impl DenialLog {
    pub(crate) fn link(&mut self) -> Denials {
        let (ring, end) = ring(SLOTS);
        self.rings.push(end);
        Denials { ring, recent: Box::default() }
    }

    /// Keys or rights may have changed.
    pub(crate) const fn on_reload(&mut self) {
        self.learnt = None;
    }

    /// Takes the roles' notes from their rings, and returns the lines to log now.
    pub(crate) fn poll(
        &mut self,
        config: &Config,
        keys: &Keyring,
        metrics: &Supervisor,
        now: LocalTime,
    ) -> Vec<String> {
        if self.names.len() > NAMES_MAX {
            // This bounds the memory for names. `learn_names` then finds the configured ones again.
            self.names.clear();
            self.learnt = None;
        }
        let mut denied = Vec::new();
        let mut lines = Vec::new();
        // The rings of `order` are linked last and read first, so a name is known by the time of its refusal.
        for ring in self.rings.iter_mut().rev() {
            ring.pop_batch(SLOTS, |note| match *note {
                Some(Note::Name(name)) => self.names.extend(with_id(String::from_utf8_lossy(&name).trim())),
                Some(Note::Denied(denial)) => denied.push(denial),
                None => {}
            });
        }
        if denied.is_empty() {
            return lines;
        }
        self.learn_names(config, keys);
        if now >= self.period_ends {
            self.logged = Default::default();
            self.period_ends = now.plus(PERIOD);
        }
        for denial in denied {
            let name = self.names.get(&denial.principal);
            let class = match (denial.why, name) {
                (Why::Key, Some(_)) => Class::KnownName,
                (Why::Key, None) => Class::UnknownId,
                _ => Class::ValidKey,
            };
            let logged = &mut self.logged[class as usize];
            if logged.contains(&denial.case()) {
                continue;
            }
            if logged.len() == LINES_MAX[class as usize] {
                metrics.denials_unlogged.add(1);
                continue;
            }
            logged.insert(denial.case());
            lines.push(line(&self.name_or_id(denial.principal), denial.address, denial.why, keys));
        }
        lines
    }

    /// The name of a principal, or its id if nothing here names it.
    pub(crate) fn name_of(&mut self, principal: Principal, config: &Config, keys: &Keyring) -> String {
        // An unknown name is looked for once after each reload, so that a disk that hangs seldom stops the caller.
        if self.learnt.is_none() && !self.names.contains_key(&principal) {
            self.learn_names(config, keys);
        }
        self.name_or_id(principal)
    }

    fn name_or_id(&self, principal: Principal) -> String {
        self.names.get(&principal).cloned().unwrap_or_else(|| format!("id {:016x}", principal.get()))
    }

    fn learn_names(&mut self, config: &Config, keys: &Keyring) {
        let path = config.principals_path();
        let version = path.metadata().and_then(|file| Ok((file.modified()?, file.len())));
        let version = version.unwrap_or((SystemTime::UNIX_EPOCH, 0));
        if self.learnt == Some(version) {
            return;
        }
        self.learnt = Some(version);
        let listed = known_names(config);
        let names = listed.split_whitespace().take(NAMES_MAX / 2).chain(keys.revoked()).chain([LOCAL]);
        self.names.extend(names.filter_map(with_id));
    }
}

fn with_id(name: &str) -> Option<(Principal, String)> {
    Some((Principal::of(name).ok()?, name.to_owned()))
}

fn line(name: &str, address: SocketAddr, why: Why, keys: &Keyring) -> String {
    let who = format!("principal {name} at {address}");
    match why {
        Why::Lacks(right, id) => {
            let what = id.map_or_else(|| "what it asked for".to_owned(), |id| format!("participant {id}"));
            format!(
                "refused {who}: {} does not give it access to {what}; to allow access, update that setting and reload",
                right.setting()
            )
        }
        Why::Rule(words) => format!("refused {who}: {words}"),
        Why::InClear => format!(
            "{who} does not support encryption, and will be refused once encryption is required; upgrade its client"
        ),
        Why::Key => {
            let is_revoked = keys.revoked().any(|revoked| revoked == name);
            let cause = if is_revoked {
                "The client may be using a key that was revoked for that principal"
            } else {
                "The key may have been derived from a different cluster key"
            };
            format!("dropped a client that claims to be {who}: its key is not valid here. {cause}")
        }
    }
}

#[cfg(test)]
mod tests {
    use ordain_stats::file::Owner;
    use ordain_wire::auth::ClusterKey;

    use super::*;

    #[test]
    fn garbage_neither_fills_the_log_nor_hides_a_revoked_client() {
        const ONE: &str = "[[server]]\nid = 1\nhost = \"127.0.0.1\"\npeer_port = 7100\nclient_port = 7101\n";
        let config = Config::parse("ordain.toml".as_ref(), ONE, &[]).unwrap();
        let keys = Keyring::new(ClusterKey::PUBLIC).revoke("a").unwrap();
        let metrics = Owner::<Supervisor>::in_memory();
        let mut log = DenialLog::default();
        let address = SocketAddr::from(([127, 0, 0, 1], 9));
        let mut role = log.link();
        let mut lines = Vec::new();
        for second in 0..120 {
            let now = LocalTime::new(Span::secs(second).get());
            for id in 0..50 {
                role.note(now, Principal::new(second * 50 + id), address, Why::Key);
            }
            for _ in 0..500 {
                role.note(now, Principal::of("a").unwrap(), address, Why::Key);
            }
            lines.extend(log.poll(&config, &keys, &metrics, now));
        }
        assert_eq!(lines.iter().filter(|line| line.contains("principal a at 127.0.0.1:9")).count(), 2);
        assert_eq!((lines.len(), metrics.denials_unlogged.get()), (2 + 8, 6_000 - 8));
    }
}
