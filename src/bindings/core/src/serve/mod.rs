//! `serve` for the languages whose store is an SQL connection. Each call behaves as a database transaction of its own.
//!
//! This file has the options, the loop, and warnings about the schema. `fresh` lets another connection wait until the
//! tables are up to date. The store itself is [`ordain_service::sql`].

mod fresh;

use ordain_os::clock;
use std::collections::BTreeSet;
use std::io::Write as _;

use ordain::{Connector, CursorId, NodeId, OrderNo, Span};
pub use ordain_service::sql::{
    Cause, Exception, Host, OnFailure, Row, Sql, Statement, Statements, Stored, Value, draw, ends_transaction,
    is_about_rows,
};
use ordain_service::sql::{OpenError, SqlStore};
use ordain_service::{VerdictError, Verdicts};
use ordain_types::LocalTime;

pub use self::fresh::{FreshReads, ReadersConnection, SqlStep, SqlWait};
use crate::error::{Code, Error, Result, store_error};
use crate::shared::warnings;

/// How often an idle replica asks whether it goes on.
const CHECK_EVERY: Span = Span::millis(50);
/// The shortest pause between two inspections of the schema.
const INSPECT_EVERY: Span = Span::secs(1);
/// The pause is also this many times as long as an inspection, so that a large schema does not slow the replica.
const PAUSE_FACTOR: u64 = 200;

/// The arguments of `serve`. See [`ordain::Service`] for their meaning.
pub struct Options {
    /// The service's id.
    pub participant: u32,
    /// The replica's name.
    pub replica: String,
    /// `None` for the default.
    pub keep_results: Option<Span>,
    /// The only services that a call may name beside this one; empty for any.
    pub together: Vec<NodeId>,
    /// The last call whose result is not compared.
    pub trust_through: OrderNo,
    /// Whether a vote may go on after a call to several shards.
    pub speculate: bool,
    /// How long another shard may be without a replica before its calls fail; `None` for ever.
    pub vote_timeout: Option<Span>,
    /// The name of the standby to stay behind.
    pub behind: Option<String>,
    /// The tables that replicas do not compare.
    pub local_tables: Vec<String>,
}

/// Warns once of each hazard in the schema, also of those that a migration brings.
struct Inspector {
    reported: BTreeSet<String>,
    may_have_changed: bool,
    not_before: LocalTime,
}

impl Inspector {
    fn inspect_if_due(&mut self, store: &mut SqlStore<'_>) -> Sql<()> {
        let begun = clock::monotonic();
        if !self.may_have_changed || begun < self.not_before {
            return Ok(());
        }
        let hazards: BTreeSet<String> = store.hazards()?.into_iter().collect();
        for hazard in hazards.difference(&self.reported) {
            warnings::push(hazard);
        }
        self.reported = hazards;
        self.may_have_changed = false;
        // A slow inspection is repeated less often, so that it takes only a small share of the replica's time.
        let pause = Span::new(clock::monotonic().since(begun).get().saturating_mul(PAUSE_FACTOR));
        self.not_before = begun.plus(pause.max(INSPECT_EVERY));
        Ok(())
    }
}

/// Runs a replica for as long as the host goes on. Whatever stops it, what is not committed is rolled back.
///
/// # Errors
/// Why it has stopped.
pub fn serve(connector: &Connector, options: &Options, host: &mut dyn Host) -> Result<()> {
    if options.replica.is_empty() {
        return Err(Error::argument("the replica's name is empty; give each replica a unique name"));
    }
    let cursor = crate::cursor_id(Some(options.participant), &options.replica)?;
    let connector = crate::behind(connector.clone(), options.behind.as_deref())?;
    let served = crate::catch(|| run(&connector, cursor, options, host));
    let rolled_back = host.rollback();
    // If both have failed, the first error is the cause.
    served?;
    rolled_back.map_err(store_error)
}

/// For [`Host::warn`]: leaves a warning for the language to log.
pub fn warn(text: &str) {
    warnings::push(text);
}

/// Gives the function's verdict.
///
/// # Errors
/// What the function is to raise.
pub fn give_verdict(verdicts: &mut Verdicts, verdict: &[u8]) -> Result<()> {
    verdicts.give(verdict).map_err(Error::argument)
}

/// Another participant's verdict; `None` if the function must end, and run again when it has come.
///
/// # Errors
/// What the function is to raise.
pub fn verdict_of(verdicts: &mut Verdicts, participant: NodeId) -> Result<Option<Vec<u8>>> {
    match verdicts.of(participant) {
        Ok(verdict) => Ok(Some(verdict)),
        Err(VerdictError::Pending(_)) => Ok(None),
        Err(VerdictError::Failed(text)) => Err(Error::new(Code::Failed, text).undecided()),
        Err(invalid) => Err(Error::argument(invalid)),
    }
}

/// Warns of a call that hangs. The thread that would pass this on to the language's logging may never come back.
fn warn_at_once(text: &str) {
    // If standard error is closed, there is nobody left to tell.
    drop(std::io::stderr().write_all(format!("ordain: warning: {text}\n").as_bytes()));
}

fn run(connector: &Connector, cursor: CursorId, options: &Options, host: &mut dyn Host) -> Result<()> {
    let mut store = SqlStore::open(host, options.participant).map_err(|error| match error {
        OpenError::Argument(text) => Error::argument(text),
        OpenError::Store(exception) => store_error(exception),
    })?;
    store.set_local_tables(options.local_tables.clone());
    let mut service = connector
        .service_with_watcher(cursor, store, warn_at_once)?
        .keep_results(options.keep_results.unwrap_or(ordain_client::KEEP_RESULTS))
        .trust_through(options.trust_through)
        .speculate(options.speculate)
        .together(&options.together)?;
    if let Some(timeout) = options.vote_timeout {
        service = service.vote_timeout(timeout);
    }
    let mut inspector = Inspector { reported: BTreeSet::new(), may_have_changed: true, not_before: clock::monotonic() };
    let mut is_idle = true;
    loop {
        let store = service.store();
        inspector.inspect_if_due(store).map_err(store_error)?;
        let ended = if is_idle { store.rest() } else { store.end_reading() };
        ended.map_err(store_error)?;
        if !store.goes_on().map_err(store_error)? {
            return Ok(());
        }
        // The replica also asks while it holds a batch open, since another shard may never vote.
        let applied = service.poll_while(CHECK_EVERY, SqlStore::apply, |store| Ok(store.goes_on()?))?;
        is_idle = applied == 0;
        inspector.may_have_changed |= !is_idle;
    }
}
