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
/// Lines in a period: about valid keys, about invalid keys of known names, and about unknown ids, which anybody can make
/// up. Each has its own limit, so that garbage hides no client.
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

#[derive(Clone, Copy, Debug)]
enum Note {
    Denied(Principal, SocketAddr, Why),
    /// A principal's name, padded with spaces.
    Name([u8; NAME_MAX]),
}

type Case = (Principal, IpAddr, Option<Why>);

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
        self.push(now, (principal, address.ip(), Some(why.kind())), Note::Denied(principal, address, why));
    }

    #[cold]
    pub(crate) fn learn_name(&mut self, now: LocalTime, principal: Principal, address: SocketAddr, name: &str) {
        let padded = std::array::from_fn(|at| name.as_bytes().get(at).copied().unwrap_or(b' '));
        self.push(now, (principal, address.ip(), None), Note::Name(padded));
    }

    fn push(&mut self, now: LocalTime, case: Case, note: Note) {
        let recent = &mut self.recent[usize::from(case.0.get().to_le_bytes()[0]) % RECENT];
        if recent.is_none_or(|(last, until)| last != case || now >= until) && self.ring.push(Some(note)).is_ok() {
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

    /// The lines to log now.
    pub(crate) fn poll(
        &mut self,
        config: &Config,
        keys: &Keyring,
        metrics: &Supervisor,
        now: LocalTime,
    ) -> Vec<String> {
        if self.names.len() > NAMES_MAX {
            (self.names, self.learnt) = Default::default();
        }
        let (mut denied, mut lines) = (Vec::new(), Vec::new());
        // The rings of `order` are linked last and read first, so a name is known by the time of its refusal.
        for ring in self.rings.iter_mut().rev() {
            ring.pop_batch(SLOTS, |note| match *note {
                Some(Note::Name(name)) => self.names.extend(with_id(String::from_utf8_lossy(&name).trim())),
                Some(Note::Denied(principal, address, why)) => denied.push((principal, address, why)),
                None => {}
            });
        }
        if denied.is_empty() {
            return lines;
        }
        self.learn_names(config, keys);
        if now >= self.period_ends {
            (self.logged, self.period_ends) = (Default::default(), now.plus(PERIOD));
        }
        for (principal, address, why) in denied {
            let (name, case) = (self.names.get(&principal), (principal, address.ip(), Some(why.kind())));
            let class = if why == Why::Key { 1 + usize::from(name.is_none()) } else { 0 };
            if self.logged[class].len() == LINES_MAX[class] {
                metrics.denials_unlogged.add((!self.logged[class].contains(&case)).into());
            } else if self.logged[class].insert(case) {
                let name = name.cloned().unwrap_or_else(|| format!("id {:016x}", principal.get()));
                lines.push(line(&name, address, why, keys));
            }
        }
        lines
    }

    fn learn_names(&mut self, config: &Config, keys: &Keyring) {
        let path = config.principals_path();
        let version = path.metadata().and_then(|file| Ok((file.modified()?, file.len())));
        let version = version.unwrap_or((SystemTime::UNIX_EPOCH, 0));
        if self.learnt.replace(version) == Some(version) {
            return;
        }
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
            format!("refused {who}: {} does not give it {what}; if it should, add that and reload", right.setting())
        }
        Why::Rule(words) => format!("refused {who}: {words}"),
        Why::InClear => format!("{who} cannot encrypt, and will be refused once that is required: upgrade its client"),
        Why::Key => {
            let is_revoked = keys.revoked().any(|revoked| revoked == name);
            let cause = if is_revoked { "a key of that name was revoked" } else { "it may be of another cluster key" };
            format!("dropped a client that claims to be {who}: its key is not valid here; {cause}")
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
        let (keys, metrics) = (Keyring::new(ClusterKey::PUBLIC).revoke("a").unwrap(), Owner::<Supervisor>::in_memory());
        let (mut log, address) = (DenialLog::default(), SocketAddr::from(([127, 0, 0, 1], 9)));
        let (mut role, mut lines) = (log.link(), Vec::new());
        for second in 0..120 {
            let now = LocalTime::new(Span::secs(second).get());
            (0..50).for_each(|id| role.note(now, Principal::new(second * 50 + id), address, Why::Key));
            (0..500).for_each(|_| role.note(now, Principal::of("a").unwrap(), address, Why::Key));
            lines.extend(log.poll(&config, &keys, &metrics, now));
        }
        assert_eq!(lines.iter().filter(|line| line.contains("principal a at 127.0.0.1:9")).count(), 2);
        assert_eq!((lines.len(), metrics.denials_unlogged.get()), (2 + 8, 6_000 - 8));
    }
}
