//! What a replica does before it applies or answers anything, and again after a restore.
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
use crate::subscription::bookmark::Bookmark;
use crate::subscription::error::SubscriptionError;
use crate::warnings::Warnings;

/// How long one call of the registry may take. That doubles with each failure, or a slow link would fail them all.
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
    /// The history has changed under the subscription. Only a new one tells whether that affects the store.
    Again,
    /// It has applied so many calls that an earlier release has decided.
    Committed(usize),
    Done(Box<Membership>, VotePosition),
}

enum Next {
    Now(Step),
    Later(Step, Starting),
    Done(Box<Membership>, VotePosition),
}

#[derive(Debug)]
pub(super) struct Start {
    step: Step,
    instance: Instance,
    /// Once the servers have accepted the bookmark, the subscription may have read beyond it.
    was_accepted: bool,
    /// The store's basis, once the servers have accepted it.
    basis: Bookmark,
    begun_at: LocalTime,
    registry_wait: Span,
    warnings: Warnings,
}

impl Start {
    pub(super) fn new() -> Self {
        Self {
            step: Step::CheckBookmark,
            instance: Instance::NONE,
            was_accepted: false,
            basis: Bookmark::START,
            begun_at: clock::monotonic(),
            registry_wait: REGISTRY_WAIT,
            warnings: Warnings::default(),
        }
    }

    /// Goes as far as it can without waiting. `calls` is at the store's bookmark. After an error it begins again.
    pub(super) fn turn(
        &mut self,
        settings: &Settings,
        calls: &mut Subscription,
        program: &mut dyn Program,
    ) -> Result<Starting, ServeError> {
        let is_accepted = match calls.is_accepted().map_err(ServeError::from) {
            Err(error) if error.is_loss() && (self.was_accepted || fits_any_history(settings, program.store())?) => {
                return Ok(Starting::Again);
            }
            answer => answer?,
        };
        self.was_accepted |= is_accepted;
        if calls.position().instance != self.instance {
            self.instance = calls.position().instance;
            self.step = Step::CheckBookmark;
        }
        loop {
            let next = match std::mem::replace(&mut self.step, Step::CheckBookmark) {
                Step::CheckBookmark if is_accepted => self.after_bookmark(settings, program.store())?,
                Step::CheckBookmark => Next::Later(Step::CheckBookmark, Starting::Waiting),
                Step::CheckBasis(votes) => self.check_basis(settings, votes)?,
                Step::Join(at) if clock::monotonic() < at => Next::Later(Step::Join(at), Starting::Waiting),
                Step::Join(_) => self.join(settings, program.store())?,
                Step::Upgrade(upgrade, membership) => go_on_upgrading(settings, upgrade, membership, program)?,
            };
            match next {
                Next::Now(step) => self.step = step,
                Next::Later(step, starting) => {
                    self.step = step;
                    return Ok(starting);
                }
                Next::Done(membership, position) => return Ok(Starting::Done(membership, position)),
            }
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
    fn after_bookmark(&mut self, settings: &Settings, store: &mut dyn Store) -> Result<Next, ServeError> {
        self.basis = VotePosition::basis_in(&store.votes()?)?;
        mutate!(StopBeyondCut => self.basis = Bookmark::START);
        if self.basis == Bookmark::START {
            return Ok(Next::Now(Step::Join(AT_ONCE)));
        }
        let votes = settings.connector.subscribe(votes::sequence_of(settings.options.service), self.basis)?;
        Ok(Next::Now(Step::CheckBasis(Box::new(votes))))
    }

    /// R-KEEP-VOTES: checks that the cluster's history has the store's basis. `votes` is a subscription there.
    fn check_basis(&mut self, settings: &Settings, mut votes: Box<Subscription>) -> Result<Next, ServeError> {
        match votes.is_accepted() {
            Ok(false) => return Ok(Next::Later(Step::CheckBasis(votes), Starting::Waiting)),
            // An old decision may be past retention. It is in this history all the same.
            Ok(true) | Err(SubscriptionError::Gone { .. }) => {}
            Err(error @ (SubscriptionError::BeyondCut { .. } | SubscriptionError::RolledBack { .. })) => {
                settings.warn(format_args!(
                    "this replica cannot start, because its store depends on a decision (order number {}) that the \
                     cluster lost in a restore or rollback. The cluster still has the calls that were decided. Start \
                     the replica from an older copy of the store, so that it applies those calls again",
                    votes.bookmark().landmark.order
                ));
                return Err(error.into());
            }
            Err(error) => return Err(error.into()),
        }
        // This names the present instance. The servers remember only a few of its ancestors.
        self.basis = votes.bookmark();
        Ok(Next::Now(Step::Join(AT_ONCE)))
    }

    /// Tries once to add the cursors. Then the replica goes on, fails, or tries again later.
    fn join(&mut self, settings: &Settings, store: &mut dyn Store) -> Result<Next, ServeError> {
        let stored = store.votes()?;
        let has_voted = !stored.trim().is_empty();
        let obstacle = match self.add_cursors(settings, store.bookmark()?, has_voted) {
            Ok(Ok(membership)) => {
                return Ok(match VotePosition::read(&stored)? {
                    Some(position) => {
                        // Only the basis has been checked. After a restore, later numbers may be other messages'.
                        let read = position.read.min(self.basis.position().seq);
                        mutate!(ReadFromBasis => let read = position.read);
                        Next::Done(membership, VotePosition { read, basis: self.basis, ..position })
                    }
                    None => {
                        let upgrade = Upgrade::open(settings, self.instance, &membership.votes, store)?;
                        Next::Now(Step::Upgrade(Box::new(upgrade), membership))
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
        Ok(Next::Later(Step::Join(now.plus(JOIN_EVERY)), Starting::Waiting))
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

/// Whether the store is empty, and its program has asked for no particular instance.
fn fits_any_history(settings: &Settings, store: &mut dyn Store) -> Result<bool, ServeError> {
    Ok(settings.connector.instance == Instance::NONE && store.bookmark()? == Bookmark::START)
}

fn go_on_upgrading(
    settings: &Settings,
    mut upgrade: Box<Upgrade>,
    membership: Box<Membership>,
    program: &mut dyn Program,
) -> Result<Next, ServeError> {
    Ok(match upgrade.turn(settings, program) {
        Ok(Upgrading::Done(position)) => Next::Done(membership, position),
        Ok(Upgrading::Committed(count)) => Next::Later(Step::Upgrade(upgrade, membership), Starting::Committed(count)),
        Ok(Upgrading::Waiting) => Next::Later(Step::Upgrade(upgrade, membership), Starting::Waiting),
        // A restore voids what was read, but says nothing of the store.
        Err(error) if error.is_loss() => Next::Later(Step::CheckBookmark, Starting::Waiting),
        Err(error) => return Err(error),
    })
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
