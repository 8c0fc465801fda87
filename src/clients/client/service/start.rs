//! What a replica does before it applies or answers anything, and again after a restore.
//!
//! **Invariant**: a start only moves forward, within one instance. If that changes, the driver replaces the start.
use std::os::fd::AsFd as _;

use ordain_os::{clock, poll};
use ordain_service::{Program, Store, VotePosition};
use ordain_types::{Instance, LocalTime, Span, mutate};
use ordain_wire::command::BacklogState;
use ordain_wire::data::votes;

use super::cursors::Cursors;
use super::error::ServeError;
use super::settings::Settings;
use super::upgrade::{Upgrade, Upgrading};
use crate::query::error::QueryError;
use crate::query::registry::{CursorOptions, Registry, RegistryError};
use crate::query::votes::{Joined, NoVotes};
use crate::subscription::blocking::Subscription;
use crate::subscription::bookmark::{Bookmark, Position};
use crate::subscription::error::SubscriptionError;
use crate::warnings::Warnings;

/// How long one call of the registry may take. That doubles with each failure. On a congested link a round trip takes
/// longer, and each new attempt adds to the congestion.
const REGISTRY_WAIT: Span = Span::secs(1);
const REGISTRY_WAIT_MAX: Span = Span::secs(8);
/// The pause before the next attempt to join.
const JOIN_EVERY: Span = Span::millis(50);
/// A time that has always passed.
const AT_ONCE: LocalTime = LocalTime::new(0);

/// The steps, in their order.
#[derive(Debug)]
enum Step {
    /// Until a server accepts the bookmark. One from beyond a cut would start the cursor too late.
    CheckBookmark,
    /// Until one accepts the last decision on which the store rests.
    CheckBasis(Box<Subscription>),
    /// Adds the cursors, from this time on.
    Join(LocalTime),
    /// For a store that has followed no decision yet.
    Upgrade(Box<Upgrade>, Box<Membership>),
}

/// What a replica has once it may vote.
#[derive(Debug)]
pub(super) struct Membership {
    pub(super) instance: Instance,
    pub(super) cursors: Cursors,
    /// Its cursor in the vote sequence.
    pub(super) votes: BacklogState,
}

/// What a turn of the start has come to.
pub(super) enum Starting {
    Waiting,
    /// The next turn may do more.
    Worked,
    /// It has applied so many calls that an earlier release has decided.
    Committed(usize),
    /// The replica can go on from this position among the votes.
    Done(Box<Membership>, VotePosition),
}

#[derive(Debug)]
pub(super) struct Start {
    step: Step,
    /// The instance that has accepted the bookmark.
    instance: Instance,
    /// The servers have yet to accept the bookmark, or they have refused the basis. A loss is then the store's own. At
    /// other times it may concern only what was read ahead.
    pub(super) is_store_in_question: bool,
    /// The store's basis, once the servers have accepted it.
    basis: Bookmark,
    begun_at: LocalTime,
    registry_wait: Span,
    warnings: Warnings,
}

impl Start {
    /// `calls` is a new subscription at the store's bookmark.
    pub(super) fn new(calls: &Subscription) -> Self {
        Self {
            step: Step::CheckBookmark,
            instance: Instance::NONE,
            // An empty store fits any history, unless its program has asked for a particular instance.
            is_store_in_question: calls.position() != Position::START,
            basis: Bookmark::START,
            begun_at: clock::monotonic(),
            registry_wait: REGISTRY_WAIT,
            warnings: Warnings::default(),
        }
    }

    /// Whether what it has checked or read no longer holds.
    pub(super) fn is_outdated(&self, calls: &Subscription) -> bool {
        match &self.step {
            Step::CheckBookmark => false,
            Step::Upgrade(upgrade, _) if upgrade.is_outdated() => true,
            _ => calls.position().instance != self.instance,
        }
    }

    /// Takes one step, without waiting. `calls` is at the store's bookmark.
    pub(super) fn turn(
        &mut self,
        settings: &Settings,
        calls: &mut Subscription,
        program: &mut dyn Program,
    ) -> Result<Starting, ServeError> {
        let is_accepted = calls.is_accepted()?;
        if self.is_outdated(calls) {
            return Ok(Starting::Worked);
        }
        match &mut self.step {
            Step::CheckBookmark if is_accepted => self.after_bookmark(settings, calls, program.store()),
            Step::CheckBookmark => Ok(Starting::Waiting),
            Step::CheckBasis(votes) => {
                let checked = check_basis(settings, votes);
                self.is_store_in_question = checked.is_err();
                let Some(basis) = checked? else { return Ok(Starting::Waiting) };
                self.basis = basis;
                self.step = Step::Join(AT_ONCE);
                Ok(Starting::Worked)
            }
            Step::Join(at) if clock::monotonic() < *at => Ok(Starting::Waiting),
            Step::Join(_) => self.join(settings, program.store()),
            Step::Upgrade(upgrade, membership) => {
                Ok(match upgrade.turn(settings, &mut membership.cursors, program)? {
                    Upgrading::Waiting => Starting::Waiting,
                    Upgrading::Committed(0) => Starting::Worked,
                    Upgrading::Committed(count) => Starting::Committed(count),
                    Upgrading::Done(position) => self.end_upgrade(position),
                })
            }
        }
    }

    fn end_upgrade(&mut self, position: VotePosition) -> Starting {
        match std::mem::replace(&mut self.step, Step::Join(AT_ONCE)) {
            Step::Upgrade(_, membership) => Starting::Done(membership, position),
            _ => unreachable!("only an upgrade ends here"),
        }
    }

    pub(super) fn sleep(&self, calls: &Subscription, until: LocalTime) -> Result<(), ServeError> {
        let until = until.min(calls.due());
        match &self.step {
            Step::CheckBookmark => poll::readable(calls.as_fd(), until).map(drop)?,
            Step::Join(at) => poll::readable(calls.as_fd(), until.min(*at)).map(drop)?,
            Step::CheckBasis(votes) if votes.is_ready() => {}
            Step::CheckBasis(votes) => {
                poll::any_readable([calls.as_fd(), votes.as_fd()], until.min(votes.due()))?;
            }
            Step::Upgrade(upgrade, _) => upgrade.sleep(until)?,
        }
        Ok(())
    }

    /// The next step checks the *basis*, the last decision that a commit rests on. A store without one joins at once.
    fn after_bookmark(
        &mut self,
        settings: &Settings,
        calls: &Subscription,
        store: &mut dyn Store,
    ) -> Result<Starting, ServeError> {
        let basis = VotePosition::basis_in(&store.votes()?)?;
        mutate!(StopBeyondCut => let basis = Bookmark::START);
        self.step = if basis == Bookmark::START {
            Step::Join(AT_ONCE)
        } else {
            let votes = settings.connector.subscribe(votes::sequence_of(settings.options.service), basis)?;
            Step::CheckBasis(Box::new(votes))
        };
        self.instance = calls.position().instance;
        self.is_store_in_question = false;
        Ok(Starting::Worked)
    }

    /// Tries once to add the cursors. Then the replica goes on, fails, or tries again later.
    fn join(&mut self, settings: &Settings, store: &mut dyn Store) -> Result<Starting, ServeError> {
        let stored = store.votes()?;
        let has_voted = !stored.trim().is_empty();
        let obstacle = match self.add_cursors(settings, store.bookmark()?, has_voted) {
            Ok(Ok(membership)) => {
                return Ok(match VotePosition::read(&stored)? {
                    Some(position) => {
                        // Only the basis has been checked. After a restore, later numbers may be other messages'.
                        let read = position.read.min(self.basis.position().seq);
                        mutate!(ReadFromBasis => let read = position.read);
                        Starting::Done(membership, VotePosition { read, basis: self.basis, ..position })
                    }
                    None => {
                        let upgrade = Upgrade::open(settings, self.instance, &membership.votes, store)?;
                        self.step = Step::Upgrade(Box::new(upgrade), membership);
                        Starting::Worked
                    }
                });
            }
            // Old servers are worth waiting for, since an upgrade replaces them.
            Ok(Err(why @ NoVotes::OldServers)) => why.to_string(),
            Ok(Err(why)) => return Err(ServeError::Unfit(why.to_string())),
            Err(error) if may_pass(&error) => {
                self.registry_wait = Span::new(2 * self.registry_wait.get()).min(REGISTRY_WAIT_MAX);
                error.to_string()
            }
            Err(error) => return Err(ServeError::of_registry(error)),
        };
        let now = clock::monotonic();
        if self.warnings.is_due(now.since(self.begun_at)) {
            settings.warn(format_args!(
                "waiting to start, because the replica cannot register yet ({}): {obstacle}",
                settings.cursor
            ));
        }
        self.step = Step::Join(now.plus(JOIN_EVERY));
        Ok(Starting::Waiting)
    }

    /// Adds the replica's cursors on the calls and on the votes. Returns its membership, or why it may not vote.
    fn add_cursors(
        &self,
        settings: &Settings,
        applied: Bookmark,
        has_voted: bool,
    ) -> Result<Result<Box<Membership>, NoVotes>, RegistryError> {
        let mut registry = Registry::from(settings.connector_to(self.instance).reader(self.registry_wait)?);
        registry.add_cursor(settings.cursor, CursorOptions::default().with_after(applied.position().seq))?;
        let votes = match registry.join_votes(settings.cursor)? {
            Joined::Yes(cursor) => cursor,
            // The vote sequence has had transactions, and none is retained to prove that they were votes. A replica
            // that has voted before needs no proof.
            Joined::No(NoVotes::IdWasUsed) if has_voted && let Some(cursor) = votes::vote_cursor(settings.cursor) => {
                registry.add_cursor(cursor, CursorOptions::default())?
            }
            Joined::No(why) => return Ok(Err(why)),
        };
        let cursors = Cursors::open(registry, settings)?;
        Ok(Ok(Box::new(Membership { instance: self.instance, cursors, votes })))
    }
}

/// R-KEEP-VOTES: checks that the cluster's history has the store's basis. `votes` is a subscription there. Returns the
/// basis once it is accepted.
fn check_basis(settings: &Settings, votes: &mut Subscription) -> Result<Option<Bookmark>, ServeError> {
    match votes.is_accepted() {
        Ok(false) => Ok(None),
        // An old decision may be past retention. It is in this history all the same. The bookmark now names the present
        // instance, which matters since the servers remember only a few of its ancestors.
        Ok(true) | Err(SubscriptionError::Gone { .. }) => Ok(Some(votes.bookmark())),
        Err(error @ (SubscriptionError::BeyondCut { .. } | SubscriptionError::RolledBack { .. })) => {
            settings.warn(format_args!(
                "this replica cannot start, because its store depends on a decision (order number {}) that the cluster \
                 lost in a restore or rollback. The cluster still has the calls that were decided. Start the replica \
                 from an older copy of the store, so that it applies those calls again",
                votes.bookmark().landmark.order
            ));
            Err(error.into())
        }
        Err(error) => Err(error.into()),
    }
}

/// Whether the error may be temporary, so that another attempt is worthwhile.
const fn may_pass(error: &RegistryError) -> bool {
    use QueryError::{InstanceChanged, NotMember, Overloaded, Unreachable};
    matches!(
        error,
        RegistryError::Undecided
            | RegistryError::Query(Unreachable | NotMember(_) | Overloaded(_) | InstanceChanged { .. })
    )
}
