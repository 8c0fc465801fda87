//! [`Registry`]: registers participants, acknowledges for them, and lists them ([`ordain_wire::data::backlog`]).
//!
//! **Why it repeats a change.** A server does not answer when a change is done. It shows the participant's state, so
//! the same message goes out until that state is the one wanted, to whichever server answers.
//! **Invariant**: every call begins with a show or a list, which reflects all that was ordered before it. No reply
//! counts that is older than one before it. So no call succeeds or fails on a state from before it began.

use std::error::Error;
use std::fmt;

use ordain_os::{clock, poll};
use ordain_session::version::TOO_OLD;
use ordain_types::{Instance, NodeId, ParticipantSeq, Span};
use ordain_wire::command::{BacklogState, Change, Declined, NO_QUOTA, QUOTA_MIN, REGISTERED_MAX};
use ordain_wire::data::backlog::{Action, Backlog};
use ordain_wire::data::cursor::{CURSORS_MAX, CursorId};
use ordain_wire::data::votes::is_vote_cursor;
use ordain_wire::snapshot::CELL;

use super::error::QueryError;
use super::range_read::Retry;
use super::reader::{Backlogs, Reader, Received, sum};
use crate::cluster::Cluster;

/// How long [`Registry::open`] lets a call wait.
const TIMEOUT: Span = Span::secs(5);
/// The first and the longest pause before a change is repeated.
const PAUSE_MIN: Span = Span::millis(2);
const PAUSE_MAX: Span = Span::millis(50);
/// How long a server may take to deliver a transaction that another server has already shown.
const LAG_MAX: Span = Span::millis(500);

/// Why a call of [`Registry`] failed; each variant says what to do.
#[non_exhaustive]
pub enum RegistryError {
    /// This principal has no right for that participant, and may not even see it. An operator can grant one.
    Forbidden(NodeId),
    /// The participant is not registered.
    NotRegistered(NodeId),
    /// The acknowledged number has not been given yet. Check that the position is of this participant and instance.
    PastTheEnd {
        /// The participant's last sequence number.
        last: ParticipantSeq,
    },
    /// There are as many participants or cursors as there can be. Remove one.
    TooMany,
    /// The quotas together would exceed `ledger.backlog`. Ask for less, or raise that setting.
    NoMemory {
        /// The largest quota that this participant can have now, in bytes.
        most: u64,
    },
    /// The quota is below the minimum, or below what the participant's backlog holds. Ask for more.
    QuotaTooSmall {
        /// The smallest quota that this participant can have now, in bytes.
        least: u64,
    },
    /// The servers answer, but the change was not in force within the timeout. It may still be: repeat the call.
    Undecided,
    /// No server could answer. A change may have taken effect all the same: repeat the call.
    Query(QueryError),
    /// This principal may not acknowledge for that participant. An operator can allow it in `act.allowed`.
    MayNotAct(NodeId),
    /// This principal may not add or remove that participant. An operator can allow it in `admin.allowed`.
    MayNotAdminister(NodeId),
    /// There is no cursor of this name.
    NoCursor(CursorId),
    /// A new cursor cannot start after this number: what follows is past retention, or exceeds the quota.
    Gone(ParticipantSeq),
    /// A new cursor cannot start after this number, which has not been given yet.
    StartAhead(ParticipantSeq),
    /// The cursor needs a name, since it is of the whole order, or has a start or a rule.
    Unnamed,
    /// For a cursor of the whole order, this principal needs its right for all participants.
    OrderForbidden,
    /// Only archives can take the place of a quota, and no majority of the servers has one.
    NoArchive,
}

impl fmt::Display for RegistryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Forbidden(id) => write!(
                f,
                "this principal has no access to participant {id}. An operator can grant access in `read.allowed` (to \
                 read), `act.allowed` (to acknowledge) or `admin.allowed` (to add or remove the participant)"
            ),
            Self::MayNotAct(id) => write!(
                f,
                "this principal may not acknowledge transactions for participant {id}; an operator can grant that \
                 right in `act.allowed`"
            ),
            Self::MayNotAdminister(id) => write!(
                f,
                "this principal may not add or remove participant {id}, or change its quota; an operator can grant \
                 that right in `admin.allowed`"
            ),
            Self::NotRegistered(id) => {
                write!(
                    f,
                    "participant {id} is not registered; `ordain participant list` shows the registered participants"
                )
            }
            Self::PastTheEnd { last } => write!(
                f,
                "cannot acknowledge that number, because the participant's sequence ends at {last}. Give a sequence \
                 number that the participant has received from this cluster and applied"
            ),
            Self::TooMany => {
                write!(
                    f,
                    "the cluster has reached its limit of {REGISTERED_MAX} participants or {CURSORS_MAX} cursors \
                     (saved read positions); remove a participant or cursor first"
                )
            }
            Self::NoMemory { most } => write!(
                f,
                "only {most} bytes of ledger.backlog are left (that setting limits the sum of all quotas). Ask for a \
                 smaller quota, lower another participant's quota, or raise ledger.backlog on all servers"
            ),
            Self::QuotaTooSmall { least } if *least > QUOTA_MIN as u64 => write!(
                f,
                "the participant's backlog already holds {least} bytes; set a quota of at least that size, or wait \
                 for the participant to acknowledge its backlog"
            ),
            Self::QuotaTooSmall { least } => write!(f, "a quota must be at least {least} bytes"),
            Self::Undecided => {
                write!(
                    f,
                    "the change did not take effect in time, but may still be applied later; check `ordain status`, \
                     and try again"
                )
            }
            Self::NoCursor(id) => write!(f, "there is no {id}; `ordain participant list` shows all cursors"),
            Self::Gone(after) => write!(
                f,
                "the cursor cannot start after number {after}, because the transactions that follow have been deleted \
                 or would exceed the quota. Try a larger quota. If that does not help, add the cursor without a start \
                 position, and copy another replica's state"
            ),
            Self::StartAhead(after) => {
                write!(f, "no transaction has number {after} yet; give the cursor an earlier start position")
            }
            Self::Unnamed => {
                write!(
                    f,
                    "this cursor needs a name, because only a named cursor can cover all participants, have a start \
                     position, or have a time limit (--drop-after)"
                )
            }
            Self::OrderForbidden => write!(
                f,
                "this principal may not use a cursor that covers all participants. To add or remove such a cursor, the \
                 principal needs `all` in `admin.allowed`. To acknowledge transactions, it needs `all` in `act.allowed`"
            ),
            Self::NoArchive => {
                write!(f, "an unlimited quota needs on-disk archiving; set archive.size on a majority of the servers")
            }
            Self::Query(error) => write!(f, "{error}"),
        }
    }
}

impl Error for RegistryError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        if let Self::Query(error) = self { error.source() } else { None }
    }
}

ordain_types::error_from!(RegistryError: Query(QueryError));

ordain_types::debug_as_text!(RegistryError);

/// The choices of [`Registry::add_cursor`]. What is not given stays as it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CursorOptions {
    /// A new cursor starts after this number. By default it starts at its participant's slowest cursor, and the first
    /// as with [`Registry::add`]. A cursor that exists keeps its position.
    pub after: Option<ParticipantSeq>,
    /// The quota in bytes, as for [`Registry::add`]. A participant's cursors share it.
    pub quota: Option<u64>,
    /// Lets a full backlog drop the cursor instead of refusing a transaction, if it has been behind for this long
    /// without moving, and another cursor of its participant keeps up. Full archives do the same. One of the whole
    /// order needs no other. Zero stands for never, which is the default of a new cursor.
    pub drop_after: Option<Span>,
}

impl CursorOptions {
    /// As the quota, this lifts one that was given, so that the archives keep whatever the backlog cannot.
    pub const NO_QUOTA: u64 = NO_QUOTA;

    /// Sets the start.
    #[must_use]
    pub const fn with_after(self, seq: ParticipantSeq) -> Self {
        Self { after: Some(seq), ..self }
    }

    /// Sets the quota.
    #[must_use]
    pub const fn with_quota(self, bytes: u64) -> Self {
        Self { quota: Some(bytes), ..self }
    }

    /// Sets the rule for dropping it.
    #[must_use]
    pub const fn with_drop_after(self, span: Span) -> Self {
        Self { drop_after: Some(span), ..self }
    }
}

fn missing(id: CursorId) -> RegistryError {
    match id.participant() {
        Some(participant) if !id.is_named() => RegistryError::NotRegistered(participant),
        _ => RegistryError::NoCursor(id),
    }
}

/// How a change goes on after a reply that does not show it in force.
enum NextAttempt {
    /// It is being ordered, or was lost.
    Repeat,
    /// The server has declined it as stale, so it must name the newer state.
    Renew,
    /// Another server may be able to accept it.
    FailOver,
}

/// Decides what follows such a reply. With `may_lag`, its server may not have delivered yet what another has shown.
fn judge_reply(id: CursorId, change: Change, reply: &Backlogs, may_lag: bool) -> Result<NextAttempt, RegistryError> {
    let Some(declined) = reply.head.declined else { return Ok(NextAttempt::Repeat) };
    let state = reply.states.first();
    let start = if let Change::AddCursor { after, .. } = change { after } else { None };
    match declined {
        Declined::Stale => Ok(NextAttempt::Renew),
        Declined::PastTheEnd | Declined::NotRegistered if may_lag => Ok(NextAttempt::FailOver),
        Declined::Gone if let Some(start) = start => Err(RegistryError::Gone(start)),
        Declined::PastTheEnd if let Some(start) = start => Err(RegistryError::StartAhead(start)),
        Declined::PastTheEnd => {
            Err(RegistryError::PastTheEnd { last: state.map(|state| state.last).unwrap_or_default() })
        }
        Declined::NotRegistered => Err(missing(id)),
        Declined::TooMany => Err(RegistryError::TooMany),
        Declined::NoMemory => Err(explain_no_memory(change, reply)),
        Declined::QuotaTooSmall => {
            let held = state.map_or(0, |state| state.bytes);
            Err(RegistryError::QuotaTooSmall { least: held.max(QUOTA_MIN as u64) })
        }
        // After `NotNow`, this server cannot order at the moment.
        _ => Ok(NextAttempt::FailOver),
    }
}

/// The error for `Declined::NoMemory`, which servers also say if a quota cannot be lifted for lack of an archive.
fn explain_no_memory(change: Change, reply: &Backlogs) -> RegistryError {
    let state = reply.states.first();
    let lifts_quota = matches!(change, Change::Add { quota: NO_QUOTA, .. } | Change::AddCursor { quota: NO_QUOTA, .. });
    // A state shows that the backlog exists, and so has its memory already. A new backlog needs the default quota.
    let has_memory = state.is_some() || reply.head.default_quota <= reply.head.free_quota;
    if lifts_quota && has_memory {
        return RegistryError::NoArchive;
    }
    let own_quota = state.map_or(0, |state| state.quota);
    RegistryError::NoMemory { most: reply.head.free_quota + own_quota }
}

/// Whether a backlog has the quota that was asked for, which the servers round up to whole cells.
const fn has_quota(state: &BacklogState, bytes: u64) -> bool {
    if bytes == NO_QUOTA {
        return state.is_archived;
    }
    !state.is_archived && bytes.div_ceil(CELL as u64) == state.quota / CELL as u64
}

/// Registers participants with the servers, which then keep their transactions until they are acknowledged.
///
/// A registered participant can stay away for any time and miss nothing: the servers' archives keep what their memory
/// cannot. Once those are full, or its backlog has reached a quota, transactions that name it are refused as
/// `backlogged`. Registrations are part of the order, so they last as long as
/// the instance. Every call blocks until it is in force, and is safe to repeat after an error. The principal needs
/// `act.allowed` to acknowledge, and `admin.allowed` to add or remove; both follow `read.allowed` by default.
/// `docs/operate/operating.md` is the guide.
///
/// ```no_run
/// use ordain::{Cluster, Identity, NodeId, Registry};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let servers = vec!["10.0.0.1:7101".parse()?, "10.0.0.2:7101".parse()?, "10.0.0.3:7101".parse()?];
/// let mut registry = Registry::open(Cluster::new(servers, &Identity::read("shard-12.key".as_ref())?))?;
/// registry.add(NodeId::new(12), None)?;
/// for state in registry.list()? {
///     println!("participant {} has acknowledged {} of {}", state.id, state.acked, state.last);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Registry {
    pub(super) reader: Reader,
    /// The most entries that a server has reported as delivered.
    seen: u64,
}

/// Uses this reader's server, instance and timeout.
impl From<Reader> for Registry {
    fn from(reader: Reader) -> Self {
        Self { reader, seen: 0 }
    }
}

impl Registry {
    /// Creates a registry that uses any server, and whose calls fail after 5 s without progress. It sends nothing yet.
    /// For other choices, make one from a [`Reader`].
    ///
    /// # Errors
    /// If no socket can be created, or the principal's name is invalid.
    pub fn open(cluster: Cluster) -> Result<Self, RegistryError> {
        Ok(Reader::new(cluster, None, TIMEOUT)?.into())
    }

    /// The instance that the registrations belong to; [`Instance::NONE`] before the first call.
    #[must_use]
    pub const fn instance(&self) -> Instance {
        self.reader.instance
    }

    /// Registers a participant, or changes its quota. A quota limits what is kept for it, in bytes, and is rounded up
    /// to a multiple of 64. Without one, a registered participant stays as it is, and a new one is limited only by the
    /// archives; if the servers have none, by a sixteenth of `ledger.backlog`.
    ///
    /// The backlog begins with as many of the participant's latest retained transactions as fill half the quota. Those
    /// up to [`BacklogState::acked`] are not kept, so register a participant before its first transaction.
    ///
    /// # Errors
    /// If the quota cannot be granted, or no server answers.
    pub fn add(&mut self, id: NodeId, quota: Option<u64>) -> Result<BacklogState, RegistryError> {
        self.add_cursor(id.into(), CursorOptions { quota, ..CursorOptions::default() })
    }

    /// Adds a cursor, or changes its quota or its `drop_after` rule. The servers then keep all after
    /// [`BacklogState::acked`] for it.
    ///
    /// It needs no [`Registry::add`]: that makes one more cursor, without a name, which must be acknowledged too.
    ///
    /// # Errors
    /// If the start or the quota cannot be granted, or no server answers.
    pub fn add_cursor(&mut self, id: CursorId, options: CursorOptions) -> Result<BacklogState, RegistryError> {
        let CursorOptions { after, quota: bytes, drop_after } = options;
        if !id.is_named() && (id.participant().is_none() || after.is_some() || drop_after.is_some()) {
            return Err(RegistryError::Unnamed);
        }
        // On the wire, 0 stands for no quota given, and `drop_after` is sent plus one, which must not overflow.
        let quota = bytes.map_or(0, |bytes| bytes.max(1));
        let drop_after = drop_after.map(|span| span.min(Span::new(u64::MAX - 1)));
        // `seen` is how many entries the server had delivered when it showed the state on which the change is based.
        let add = |seen| {
            if id.is_named() {
                Change::AddCursor { quota, seen, after, drop_after }
            } else {
                Change::Add { quota, seen }
            }
        };
        // `show` fetches the cursor's state. It warns only if `id` has no name, and the participant's cursors all do.
        let advice_if_unnamed = "this request adds an unnamed cursor as well, because you gave no cursor name. \
                                 Unless a program acknowledges transactions for the unnamed cursor too, the backlog \
                                 will fill up";
        let shown = self.show(id, advice_if_unnamed)?;
        let is_granted = |state: &BacklogState| {
            bytes.is_none_or(|bytes| has_quota(state, bytes))
                && drop_after.is_none_or(|span| span == state.drop_after.unwrap_or_default())
        };
        self.change(id, shown, add, |state| state.filter(is_granted))
    }

    /// Lets the servers drop a participant's transactions up to and including `seq`. A participant that follows its
    /// sequence acknowledges through its subscription instead.
    ///
    /// # Errors
    /// If it is not registered, `seq` has not been given yet, or no server answers.
    pub fn ack(&mut self, id: NodeId, seq: ParticipantSeq) -> Result<BacklogState, RegistryError> {
        self.ack_cursor(id.into(), seq)
    }

    /// The same for any cursor.
    ///
    /// # Errors
    /// As [`Registry::ack`].
    pub fn ack_cursor(&mut self, id: CursorId, seq: ParticipantSeq) -> Result<BacklogState, RegistryError> {
        let shown = self.show(id, "this acknowledgement has no effect without a cursor name, so pass one")?;
        self.change(id, shown, |_| Change::Ack { seq }, |state| state.filter(|state| state.acked >= seq))
    }

    /// Checks that this principal may acknowledge for a participant, and returns its state if it is registered.
    #[doc(hidden)]
    pub fn try_ack(&mut self, id: NodeId) -> Result<Option<BacklogState>, RegistryError> {
        // No sequence reaches this number, so the servers check the right, and then change nothing.
        let seq = ParticipantSeq::new(u64::MAX);
        let reply = self.ask(id.into(), Action::Change(Change::Ack { seq }))?;
        Ok(reply.states.first().copied())
    }

    /// Ends a registration, and frees what no named cursor needs. The sequence goes on, with the usual retention.
    ///
    /// # Errors
    /// If it is not registered, or no server answers.
    pub fn remove(&mut self, id: NodeId) -> Result<(), RegistryError> {
        self.remove_cursor(id.into())
    }

    /// The same for any cursor.
    ///
    /// # Errors
    /// As [`Registry::remove`].
    pub fn remove_cursor(&mut self, id: CursorId) -> Result<(), RegistryError> {
        let shown = self.show(id, "name the cursor to remove")?;
        if shown.states.is_empty() {
            return Err(missing(id));
        }
        self.change(id, shown, |seen| Change::Remove { seen }, |state| state.is_none().then_some(()))
    }

    /// The registered participants that this principal may read, act for or administer, by ascending id. It shows
    /// only the cursors without a name.
    ///
    /// # Errors
    /// If no server answers.
    pub fn list(&mut self) -> Result<Vec<BacklogState>, RegistryError> {
        let mut all = Vec::new();
        let mut from = Some(0);
        while let Some(id) = from {
            let page = self.ask(NodeId::new(id).into(), Action::List)?;
            from = page.states.last().filter(|_| page.more).and_then(|last| last.id.get().checked_add(1));
            all.extend(page.states);
        }
        Ok(all)
    }

    /// Like [`Registry::list`], with all cursors. Those of the whole order come last. The cursors that keep a service's
    /// votes are left out: they come and go with its replicas' cursors, and never catch up.
    ///
    /// Both read page by page, so later cursors may show a later moment of the call.
    ///
    /// # Errors
    /// If no server answers.
    pub fn cursors(&mut self) -> Result<Vec<BacklogState>, RegistryError> {
        let mut cursors = self.cursors_with_votes()?;
        cursors.retain(|state| !is_vote_cursor(state.cursor));
        Ok(cursors)
    }

    /// Like [`Registry::cursors`], with those that keep votes.
    #[doc(hidden)]
    pub fn cursors_with_votes(&mut self) -> Result<Vec<BacklogState>, RegistryError> {
        let mut all: Vec<BacklogState> = Vec::new();
        loop {
            // Each page begins with the last cursor of the one before.
            let from = all.pop().map(|last| last.cursor).unwrap_or_default();
            let page = self.request(Backlog::long(0, from, Action::List))?;
            all.extend(page.states);
            if !page.more {
                return Ok(all);
            }
        }
    }

    /// One cursor, if it exists.
    #[doc(hidden)]
    pub fn cursor(&mut self, id: CursorId) -> Result<Option<BacklogState>, RegistryError> {
        Ok(self.ask(id, Action::Show)?.states.pop())
    }

    /// The cursors of one participant, by name. It reads only the pages that have them.
    #[doc(hidden)]
    pub fn cursors_of(&mut self, participant: NodeId) -> Result<Vec<BacklogState>, RegistryError> {
        let is_own = |state: &BacklogState| state.cursor.participant() == Some(participant);
        let mut own: Vec<BacklogState> = Vec::new();
        loop {
            // Each page begins with the last cursor of the one before.
            let from = own.pop().map_or(participant.into(), |last| last.cursor);
            let page = self.request(Backlog::long(0, from, Action::List))?;
            let goes_on = page.more && page.states.last().is_some_and(is_own);
            own.extend(page.states.into_iter().filter(is_own));
            if !goes_on {
                return Ok(own);
            }
        }
    }

    /// Repeats a change until `accept` accepts the participant's state. `reply` is from before the first attempt.
    fn change<T>(
        &mut self,
        id: CursorId,
        mut reply: Backlogs,
        change_since: impl Fn(u64) -> Change,
        accept: impl Fn(Option<BacklogState>) -> Option<T>,
    ) -> Result<T, RegistryError> {
        let mut change = change_since(reply.head.seen);
        let begun = clock::monotonic();
        let mut pause = Span::default();
        loop {
            let state = reply.states.first().copied();
            let waited = clock::monotonic().since(begun);
            if let Some(done) = accept(state) {
                return Ok(done);
            }
            let may_lag = waited < LAG_MAX.min(self.reader.timeout);
            match judge_reply(id, change, &reply, may_lag)? {
                NextAttempt::Repeat => {}
                NextAttempt::Renew => change = change_since(reply.head.seen),
                NextAttempt::FailOver => self.reader.fail_over(),
            }
            if waited >= self.reader.timeout {
                return Err(RegistryError::Undecided);
            }
            poll::pause(pause).map_err(QueryError::Io)?;
            pause = sum(pause, pause).clamp(PAUSE_MIN, PAUSE_MAX);
            reply = self.ask(id, Action::Change(change))?;
        }
    }

    /// The first step of a change. It warns if a cursor's name seems to be left out.
    fn show(&mut self, id: CursorId, advice: &str) -> Result<Backlogs, RegistryError> {
        let shown = self.ask(id, Action::Show)?;
        // With a default quota of 0, a server says that the participant has only named cursors.
        if shown.head.default_quota == 0 {
            self.reader.warnings.say(format_args!("{id} has only named cursors: {advice}"));
        }
        Ok(shown)
    }

    pub(super) fn ask(&mut self, id: CursorId, action: Action) -> Result<Backlogs, RegistryError> {
        self.request(Backlog::about(0, id, action))
    }

    /// Gets one reply, and fails if it says that this principal lacks a right, or that a server is too old.
    fn request(&mut self, message: Backlog) -> Result<Backlogs, RegistryError> {
        let reply = self.ask_any_server(message)?;
        self.seen = reply.head.seen;
        if reply.head.declined == Some(Declined::Unsupported) {
            return Err(QueryError::Version { server: self.reader.server(), version: TOO_OLD }.into());
        }
        // Such a reply shows no state, which must not pass for a participant that is not registered.
        if reply.head.declined == Some(Declined::Forbidden) {
            let participant = message.subject().participant().ok_or(RegistryError::OrderForbidden)?;
            return Err(match message.action {
                Action::Change(Change::Ack { .. }) | Action::EnableVotes => RegistryError::MayNotAct(participant),
                Action::Change(_) => RegistryError::MayNotAdminister(participant),
                _ => RegistryError::Forbidden(participant),
            });
        }
        Ok(reply)
    }

    /// Gets one reply, from any server that is not behind those before it.
    fn ask_any_server(&mut self, mut message: Backlog) -> Result<Backlogs, RegistryError> {
        let seen = self.seen;
        // After a smaller step, a server might take this request for a retry of the previous one.
        self.reader.id = self.reader.id.wrapping_add(Backlog::IDS_APART);
        // Both `NotMember` and `Ok(None)` make `with_failover` try the next server.
        let reply = self.reader.with_failover(|reader, time_left| {
            message.id = reader.next_id();
            match reader.exchange(&message, time_left)? {
                Received::Backlogs(reply) if reply.head.seen >= seen => Ok(Some(reply)),
                // This server is behind one that has replied before.
                Received::Backlogs(_) => Err(QueryError::NotMember(reader.server())),
                Received::Refused(refused) => Err(reader.refusal(&refused)),
                _ => Ok(None),
            }
        })?;
        Ok(reply)
    }
}

impl Reader {
    /// Repeats a BACKLOG until the current server answers or refuses it, or its time is up.
    fn exchange(&mut self, message: &Backlog, time_left: Span) -> Result<Received, QueryError> {
        let mut retry = Retry::default();
        let until = clock::monotonic().plus(self.server_timeout().min(time_left));
        loop {
            let now = clock::monotonic();
            if now >= retry.due(self.range_read.transfer.round_trip()) {
                self.send(|body| message.put(body))?;
                retry.sent(now);
            }
            let due = retry.due(self.range_read.transfer.round_trip());
            match self.receive(until.min(due), &mut |_, _, _| {})? {
                Received::Backlogs(reply) if reply.head.id == message.id => {
                    retry.answered(clock::monotonic(), self.range_read.transfer.round_trip_mut());
                    return Ok(Received::Backlogs(reply));
                }
                refused @ Received::Refused(_) => return Ok(refused),
                Received::Nothing if now >= until => return Ok(Received::Nothing),
                _ => {}
            }
        }
    }
}
