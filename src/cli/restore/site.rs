//! What a restore can find out beyond its sources: which servers answer, and what else this host holds.
//!
//! **Invariants**: nothing is changed. No name needs to resolve, since a container's name exists only while it runs. Every
//! address is asked with every key at hand, so no guard depends on the key that a file was written under.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use ordain_client::cluster::Cluster;
use ordain_journal::backup::Header;
use ordain_keys::keyring::{KeyId, Keyring};
use ordain_keys::{Identity, LOCAL};
use ordain_os::clock;
use ordain_protocol::ledger::Ledger;
use ordain_server::config::{Config, server_list};
use ordain_server::key_rotation::revocations::Revoked;
use ordain_server::startup::holding::{Holding, Location};
use ordain_types::{Instance, SERVERS_MAX, ServerId, ServerSet, Timestamp};
use ordain_wire::history::Ancestry;

use super::sources::{replay, side_by_side};
use crate::error::Error;
use crate::flags::instance;
use crate::out;
use crate::status::collect::ask_all;
use crate::status::report::Report;

/// A configuration, and where its servers are.
pub(crate) struct Site {
    pub(crate) config: Config,
    pub(crate) ring: Keyring,
    /// The address is unspecified if a name has none.
    pub(super) addresses: Vec<SocketAddr>,
}

/// A server that runs, and belongs to an instance.
pub(super) struct Running {
    pub(super) at: SocketAddr,
    pub(super) instance: Instance,
    pub(super) report: Report,
}

/// What this host holds that a successor lacks.
#[derive(Default)]
pub(super) struct Beyond {
    /// A journal that has gone on after the cut, and whether it is the parent's own.
    pub(super) journal: Option<(PathBuf, bool)>,
    /// The instances of other restores.
    pub(super) branches: Vec<(Instance, Ancestry)>,
}

impl Site {
    pub(crate) fn new(config: Config) -> Result<Self, Error> {
        let found = server_list::addresses(config.servers(), |server| server.client_port);
        let nowhere = |port| SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
        let addresses = found.into_iter().zip(config.servers()).map(|(at, it)| at.unwrap_or(nowhere(it.client_port)));
        Ok(Self { ring: config.keyring()?, addresses: addresses.collect(), config })
    }

    pub(super) fn servers(&self) -> usize {
        self.addresses.len()
    }

    pub(super) fn is_one_host(&self) -> bool {
        self.addresses.iter().all(|address| address.ip().is_loopback())
    }

    /// The header of a file that is begun now.
    pub(crate) fn header(&self, instance: Instance, parent: Instance, revoked: &Revoked) -> Header {
        let hosts = self.config.servers().iter().map(|server| server.host.clone());
        let is_named = |(host, at): (String, &SocketAddr)| host.trim_matches(['[', ']']).parse() != Ok(at.ip());
        // A backup is installed nowhere, so it needs no names to tell its servers by.
        let has_names = parent != Instance::NONE && hosts.clone().zip(&self.addresses).any(is_named);
        Header {
            instance,
            parent,
            written: clock::realtime(),
            cluster: KeyId::of(self.ring.current()).0,
            servers: self.addresses.clone(),
            hosts: hosts.filter(|_| has_names).collect(),
            revoked: revoked.lines(),
        }
    }

    /// Where a file has a server, if the configuration has it elsewhere.
    pub(super) fn moved_from(&self, header: &Header, id: ServerId) -> Option<String> {
        let (there, here, name) =
            (header.servers[id.index()], self.addresses[id.index()], header.hosts.get(id.index()));
        let is_same = match (there.ip().is_unspecified() || here.ip().is_unspecified(), name) {
            (_, Some(name)) if name.eq_ignore_ascii_case(&self.config.server(id).host) => true,
            (false, _) => there.ip() == here.ip(),
            // Earlier releases wrote no names.
            (true, name) => name.is_none(),
        };
        let place = name.map_or(there.to_string(), |name| format!("{name}:{}", there.port()));
        (!is_same || there.port() != here.port()).then_some(place)
    }

    /// The servers that answer at the configured addresses, and at those in these files.
    pub(super) fn running<'a>(&self, headers: impl IntoIterator<Item = &'a Header>) -> Result<Vec<Running>, Error> {
        let silent = self.config.servers().iter().filter(|it| self.addresses[it.id.index()].ip().is_unspecified());
        for server in silent {
            out::note(format_args!(
                "ordain: server {} is not asked: its name {} has no address",
                server.id, server.host
            ));
        }
        let mut all: Vec<_> = headers.into_iter().flat_map(|it| &it.servers).chain(&self.addresses).copied().collect();
        all.retain(|at| !at.ip().is_unspecified());
        all.sort_unstable();
        all.dedup();
        let mut questions = Vec::new();
        for key in self.ring.keys() {
            let (identity, payload_max) = (Identity::derive(key, LOCAL)?, self.config.settings().wire.payload);
            questions.extend(all.iter().map(|at| Cluster { payload_max, ..Cluster::new(vec![*at], &identity) }));
        }
        let ask = |one: Cluster| {
            let report = ask_all(&one, None).0.pop()?;
            Some(Running { at: one.servers[0], instance: instance::parse(report.instance.as_ref()?).ok()?, report })
        };
        let mut running: Vec<_> = side_by_side(questions, ask).into_iter().flatten().collect();
        running.sort_by_key(|server| server.at);
        running.dedup_by_key(|server| server.at);
        Ok(running)
    }

    /// The servers that have a state directory here, whether the configuration lists them or not.
    pub(super) fn local_ids(&self) -> ServerSet {
        let is_own =
            |id| id == ServerId::default() || self.config.state_dir(id) != self.config.state_dir(ServerId::default());
        ServerSet::all(SERVERS_MAX).filter(|id| is_own(id) && self.config.state_dir(id).exists())
    }

    /// What this host holds of all servers, also of those that have only a journal here.
    pub(super) fn holdings(&self) -> Result<Vec<Holding>, Error> {
        let has_journal = |id| self.config.journal_dir(id).exists();
        let ids = self.local_ids() | ServerSet::all(self.servers()).filter(has_journal);
        side_by_side(ids.into_iter().collect(), |id| Ok(Holding::of(&self.config, id)?)).into_iter().collect()
    }

    /// The revocations in the key file and in this host's state directories, and in these others and files.
    pub(crate) fn revoked(&self, state_dirs: &[PathBuf], headers: &[Header]) -> Result<Revoked, Error> {
        let mut revoked = Revoked::of_keys(&self.ring);
        for dir in self.local_ids().into_iter().map(|id| self.config.state_dir(id)).chain(state_dirs.iter().cloned()) {
            revoked.add_remembered(&dir)?;
        }
        let added = headers.iter().try_for_each(|header| revoked.add(&header.revoked));
        added.map(|()| revoked).map_err(|cause| Error::io("the revocations in a backup", &cause))
    }
}

impl Beyond {
    /// Compares all journals of this host with the ledger of `parent` at a cut. `own` is the successor, if it exists yet.
    pub(super) fn of(
        holdings: Vec<Holding>,
        (parent, own): (Instance, Instance),
        ledger: &Ledger,
        written: Timestamp,
    ) -> Result<Self, Error> {
        let mut this = Self::default();
        for held in holdings.into_iter().flat_map(|holding| holding.journals) {
            let (Some(of), Some(contents)) = (held.instance(), held.journal.found().checkpoint) else { continue };
            let (is_later, path) = (contents.goes_beyond(ledger.time(), written), held.journal.path());
            if of == parent {
                this.journal = is_later.then_some((path, true)).or(this.journal);
            } else if of != own && !ledger.ancestry().has(of) && (is_later || held.location != Location::Aside) {
                // One that cannot be replayed is given up all the same, since the operator names its instance.
                let Ok(Some(other)) = replay(held) else { continue };
                let (ancestry, last) = (*other.ledger().ancestry(), other.ledger().last_order());
                let has_ordered = ancestry.cut_of(parent).is_some_and(|cut| cut.order < last || other.undecided() > 0);
                this.journal = this.journal.or(has_ordered.then_some((path, false)));
                this.branches.push((of, ancestry));
            }
        }
        Ok(this)
    }
}
