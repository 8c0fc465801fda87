//! R-INSTALL: what each server gets when a successor is installed.
//!
//! | a server | gets |
//! |---|---|
//! | is not in the configuration any more, or the operator gives up its host | retired |
//! | is the parent's, and its id now belongs to another host | retired |
//! | has its vote in the successor | nothing but what an interrupted install has left out |
//! | has never had it, and nothing shows that it has begun | the first state, which is a vote |
//! | any other, if a majority of the others has the state | no state: it fetches theirs |
//!
//! Any other is refused. A retired server belongs to the successor and has no state, so it never joins the parent
//! again.
//! **Invariants**: each server of a successor gets the first state at most once, at the address in the
//! file. A file that cannot be read may show an earlier install. Where no file and no server shows one, the age of the
//! successor's file is the last guard.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use ordain_hist::time::rfc3339;
use ordain_journal::Storage;
use ordain_journal::backup::Header;
use ordain_server::startup::holding::Holding;
use ordain_types::{Instance, ServerId, ServerSet, Span, majority_of, mutate};

use super::request::Running;
use crate::error::{Error, refused};

/// How long a first state may be installed from a file.
const FILE_TTL: Span = Span::secs(3_600);

/// What becomes of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// It has its vote in the successor already.
    Keep,
    /// It gets the first state.
    First,
    /// It gets no state, and fetches that of the others.
    Fetch,
    /// The successor does without it, or has another host in its place.
    Retire,
}

/// What the operator wants of the servers of this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intent {
    /// They go on in the successor, unless the evidence shows that they have no place in it.
    Install,
    /// They are given up.
    Retire,
}

/// Where the configuration has a server.
#[derive(Clone, Debug)]
pub struct ServerAddress {
    /// It is unspecified if the name has no address.
    pub address: SocketAddr,
    pub host: String,
    /// The address is known, and the server could not listen at it on this host.
    pub is_elsewhere: bool,
    pub state_dir: PathBuf,
}

/// What the receipts say of one server's install.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Receipt {
    None,
    In(PathBuf),
    /// A file that may have one cannot be read, for this reason.
    Unknown(String),
}

/// A stopped server that is to be installed.
pub struct Target<'a, S> {
    pub id: ServerId,
    pub holding: &'a Holding<S>,
    pub receipt: Receipt,
    /// Its `host` when it last ran, if that is known.
    pub last_host: Option<String>,
}

impl<S> Target<'_, S> {
    /// The error of a file that cannot be read, and that could show an earlier install on this server.
    fn unreadable_evidence(&self) -> Option<String> {
        let failure = match &self.receipt {
            Receipt::Unknown(failure) => failure,
            Receipt::None | Receipt::In(_) => self.holding.failed_read.as_ref()?,
        };
        mutate!(DoubtUnreadFiles => return None);
        Some(failure.clone())
    }
}

/// All that an install knows.
pub struct Evidence<'a, S> {
    pub file: &'a Path,
    pub header: &'a Header,
    /// How old the file is, if it could have been installed unnoticed meanwhile.
    pub age: Option<Span>,
    /// Of all servers of the successor.
    pub addresses: &'a [ServerAddress],
    pub targets: Vec<Target<'a, S>>,
    /// Of all servers on this host.
    pub holdings: &'a [Holding<S>],
    pub running: &'a [Running],
    /// The instances that have ended.
    pub confirmed: &'a [Instance],
    pub intent: Intent,
}

/// Why a server must not get the first state.
enum Objection {
    MayHaveVoted(String),
    /// A file that would show that cannot be read.
    Unknown(String),
}

impl<S: Storage> Evidence<'_, S> {
    /// The step of each target.
    pub fn steps(&self) -> Result<Vec<Step>, Error> {
        let instance = self.header.instance;
        let intent = self.intent;
        mutate!(RetireOnRequest => let intent = Intent::Install);
        match intent {
            // Nothing gets a vote, so it does not matter which servers run.
            Intent::Retire => return self.targets.iter().map(|target| self.retire(target)).collect(),
            Intent::Install => {}
        }
        if !self.has_begun() {
            self.check_given_up_are_silent()?;
        }
        let can_fetch = self.all().filter(|id| self.has_state(id)).len() >= majority_of(self.addresses.len());
        let mut steps = Vec::new();
        for target in &self.targets {
            let id = target.id;
            if self.is_replaced(target) {
                steps.push(Step::Retire);
                continue;
            }
            if self.answer_of(id).is_some() {
                return Err(refused(format!(
                    "server {id} of instance {instance} is already running, either on another host or with a different \
                     state_dir. Check that you are using the right host and configuration"
                )));
            }
            match self.step_alone(target) {
                Ok(step) => steps.push(step),
                // A majority has the state, so a server that may have voted fetches it, and needs no first state.
                Err(_) if can_fetch => steps.push(Step::Fetch),
                Err(objection) if target.holding.instances().contains(&self.header.parent) => {
                    let fix = "If you are decommissioning this host instead, add --retire";
                    return Err(self.refusal(id, objection).advise(fix));
                }
                Err(objection) => return Err(self.refusal(id, objection)),
            }
        }
        Ok(steps)
    }

    /// The step of a server that the operator gives up.
    fn retire(&self, target: &Target<'_, S>) -> Result<Step, Error> {
        let Target { id, holding, .. } = target;
        let instance = self.header.instance;
        if holding.has_vote_in(instance) {
            return Err(refused(format!(
                "server {id} already has the restored state (instance {instance}). --retire is only for servers of the \
                 old instance. To decommission this host, follow 'Replace a host' in the manual, and then erase the \
                 old disks"
            )));
        }
        // The parent's state may lie in another directory, and would then be taken for retired.
        if holding.instances().is_empty() {
            return Err(refused(format!(
                "server {id} has nothing to retire in {}. Check that its disk is mounted, and that you are using the \
                 server's original id and configuration",
                holding.state_dir.display()
            )));
        }
        Ok(Step::Retire)
    }

    /// Whether another host has taken the place of this server, as after the loss of a site.
    fn is_replaced(&self, target: &Target<'_, S>) -> bool {
        let Target { id, holding, last_host, .. } = target;
        let Some(place) = self.addresses.get(id.index()) else { return false };
        if holding.instances().is_empty() || holding.has_vote_in(self.header.instance) {
            return false;
        }
        // This state directory is locked, so the process that answers has another.
        let runs_elsewhere = self.answer_of(*id).is_some();
        mutate!(RetireReplacedServer => let runs_elsewhere = false);
        // A missing address alone proves nothing: the command may run in a container beside the server's. Nor does a
        // new address alone, which this host may have got.
        let has_other_host = last_host.as_ref().is_some_and(|last| !last.eq_ignore_ascii_case(&place.host));
        let has_moved = place.is_elsewhere && has_other_host;
        mutate!(RetireMovedServer => let has_moved = false);
        runs_elsewhere || has_moved
    }

    fn all(&self) -> ServerSet {
        ServerSet::all(self.addresses.len())
    }

    fn has_begun(&self) -> bool {
        let instance = self.header.instance;
        self.running.iter().any(|server| server.instance == instance && server.has_begun)
            || self.holdings.iter().any(|holding| holding.has_seen_begin(instance))
    }

    /// The process of the successor that runs at a server's address.
    fn answer_of(&self, id: ServerId) -> Option<&Running> {
        let address = self.addresses.get(id.index())?.address;
        self.running.iter().find(|server| server.instance == self.header.instance && server.at == address)
    }

    /// Whether a server will have the successor's state after this install, without fetching it.
    fn has_state(&self, id: ServerId) -> bool {
        if let Some(target) = self.targets.iter().find(|target| target.id == id)
            && !self.is_replaced(target)
        {
            return self.step_alone(target).is_ok();
        }
        let state_dir = &self.addresses[id.index()].state_dir;
        let is_here =
            |holding: &Holding<S>| holding.state_dir == *state_dir && holding.has_vote_in(self.header.instance);
        self.answer_of(id).is_some_and(|server| server.has_state) || self.holdings.iter().any(is_here)
    }

    /// The step of a server, without fetching from others.
    ///
    /// The successor's first state makes a server a voter. A server that got it twice would have forgotten its votes in
    /// between, and could vote against them. So this objects unless an earlier install can be ruled out.
    fn step_alone(&self, target: &Target<'_, S>) -> Result<Step, Objection> {
        if !self.all().contains(target.id) {
            return Ok(Step::Retire);
        }
        if target.holding.has_vote_in(self.header.instance) {
            return Ok(Step::Keep);
        }
        if let Some(sign) = self.sign_of_earlier_install(target) {
            return Err(Objection::MayHaveVoted(sign));
        }
        if let Some(failure) = target.unreadable_evidence() {
            return Err(Objection::Unknown(failure));
        }
        Ok(Step::First)
    }

    /// What shows, in words, that a server may have installed this successor before. It may have voted since, and a
    /// second first state would let it vote again as if it had not.
    fn sign_of_earlier_install(&self, target: &Target<'_, S>) -> Option<String> {
        let id = target.id;
        let Header { instance, written, .. } = *self.header;
        let moved_from = self.moved_from(id);
        mutate!(InstallAtOwnAddress => let moved_from = None);
        if let Some(there) = moved_from {
            return Some(format!(
                "the file lists server {id} at {there}, but the configuration has a different address. If server {id} \
                 ran in two places, order numbers could be assigned twice"
            ));
        }
        let has_begun = self.has_begun();
        mutate!(InstallBeforeBegin => let has_begun = false);
        if has_begun {
            return Some(format!("instance {instance} has already started, and server {id} does not have its state"));
        }
        let receipt = if let Receipt::In(receipt) = &target.receipt { Some(receipt.display()) } else { None };
        mutate!(HeedReceipts => let receipt = None);
        if let Some(receipt) = receipt {
            return Some(format!(
                "server {id} has installed instance {instance} before (see {receipt}), but has since lost its state"
            ));
        }
        let may_have_voted = target.holding.may_have_voted_in(instance);
        mutate!(HeedOwnFiles => let may_have_voted = false);
        if may_have_voted {
            return Some(format!(
                "server {id} was already a member of instance {instance}, but its saved state is missing, damaged or \
                 outdated"
            ));
        }
        let is_expired = self.age.is_some_and(|age| age > FILE_TTL);
        mutate!(ExpireSuccessorFile => let is_expired = false);
        if is_expired {
            return Some(format!(
                "the file is too old to install safely: instance {instance} may have ordered transactions since the \
                 file was written ({})",
                rfc3339(written)
            ));
        }
        None
    }

    /// Where the file has a server, if the configuration has it elsewhere.
    fn moved_from(&self, id: ServerId) -> Option<String> {
        let there = self.header.servers[id.index()];
        let ServerAddress { address: here, host, .. } = &self.addresses[id.index()];
        let name = self.header.hosts.get(id.index());
        let is_same = if name.is_some_and(|name| name.eq_ignore_ascii_case(host)) {
            true
        } else if there.ip().is_unspecified() || here.ip().is_unspecified() {
            // If the file has no names either, there is nothing to compare.
            name.is_none()
        } else {
            there.ip() == here.ip()
        };
        let place = name.map_or(there.to_string(), |name| format!("{name}:{}", there.port()));
        (!is_same || there.port() != here.port()).then_some(place)
    }

    fn refusal(&self, id: ServerId, objection: Objection) -> Error {
        let file = ordain_os::shell::path(self.file);
        let instance = self.header.instance;
        match objection {
            Objection::MayHaveVoted(sign) => refused(format!(
                "{sign}. Server {id} cannot safely start from the restored state in the file, but it can copy the \
                 current state from the other servers. Start them, and repeat this command. If fewer than a majority \
                 of the servers still have the state of instance {instance}, restore again from the newest data that \
                 you have, whether from the original cluster or the restored one. As a last resort, use this file as a \
                 backup: `ordain restore {file} --yes {instance} --out NEW_FILE`"
            )),
            Objection::Unknown(failure) => refused(format!(
                "{failure}. That file shows whether server {id} has installed instance {instance} before, which would \
                 make a second installation unsafe. Do one of the following, and then repeat this command: make the \
                 file readable; start a majority of the servers, so that server {id} can get its state from them; or \
                 delete the file, if you are sure that the server has never installed that instance"
            )),
        }
    }

    /// Fails if a server of the parent runs, or one of another instance that the operator has said has ended.
    fn check_given_up_are_silent(&self) -> Result<(), Error> {
        for Running { at, instance, .. } in self.running.iter().filter(|server| server.instance != self.header.instance)
        {
            let runs = if *instance == self.header.parent {
                "of the original cluster is running again"
            } else if self.confirmed.contains(instance) {
                "of a discarded instance is running"
            } else {
                continue;
            };
            return Err(refused(format!(
                "a server {runs} at {at}. Stop it. If its cluster (instance {instance}) has ordered transactions since \
                 you ran `ordain restore`, the restored state is missing them, so restore again"
            )));
        }
        Ok(())
    }
}
