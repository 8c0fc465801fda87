//! `ordain participant`: registers the participants whose transactions the servers keep until they are acknowledged.
//!
//! **Not here**: the exchange with the servers ([`Registry`]).

use std::ops::RangeInclusive;
use std::process::ExitCode;
use std::time::Duration;

use ordain_client::{CursorOptions, FailCallError, Registry, RegistryError, SendError, ServeError, SubscriptionError};
use ordain_os::clock;
use ordain_server::config::acl;
use ordain_server::config::units::{self, Measure};
use ordain_stats::backlogs::{Lag, size};
use ordain_types::{NodeId, ParticipantSeq, Span, updated};
use ordain_wire::command::{BacklogState, QUOTA_MIN};
use ordain_wire::data::cursor::CursorId;
use ordain_wire::records::Lookup;

use crate::error::{Error, Status};
use crate::flags::expected::Expected;
use crate::flags::{Target, number, span};
use crate::out;
use crate::status::backlogs::{table, table_of_replicas};

const EXAMPLES: &str = "Examples:
  ordain participant add 7 --config d/ordain.toml
  ordain participant list --config d/ordain.toml
  ordain participant ack 7 340 --config d/ordain.toml
  ordain participant observe 100..199 --config d/ordain.toml
  ordain participant remove 7 --config d/ordain.toml

The servers keep every transaction that names a registered participant until the participant acknowledges it. See \
docs/operate/operating.md.

To run `ack`, your key needs the `act.allowed` permission. To run `add`, `observe` or `remove`, it needs \
`admin.allowed`. Grant them with `ordain keygen --act` and `--admin`.

Exit status: 0 success, or nothing to change; 1 the servers refused, or the participant is not registered; 2 usage \
error; 69 timed out (the change may have taken effect, and is safe to repeat); 77 permission denied.";

const ADD: &str = "Examples:
  ordain participant add 7 --config d/ordain.toml
  ordain participant add 7 --quota 1MiB --config d/ordain.toml
  ordain participant add 7 --cursor replica-2 --drop-after 30s --config d/ordain.toml
  ordain participant add all --cursor audit --after 0 --config d/ordain.toml

Register a participant before you send it any transactions. The servers then keep its unacknowledged transactions in \
a backlog. docs/operate/operating.md explains quotas.

A cursor records how far one reader has acknowledged, so give each replica a named cursor. Without --cursor, the \
command adds an unnamed cursor, and the servers wait for that cursor too. All of a participant's cursors share one \
quota. To change it, pass --quota together with the name of any existing cursor.";

const ACK: &str = "Example:
  ordain participant ack 7 340 --config d/ordain.toml

A participant normally acknowledges for itself. Acknowledge only transactions that the participant has applied: the \
servers may delete acknowledged transactions when the retention limit is reached.";

const FAIL: &str = "Example:
  ordain participant fail 7 341 --reason 'the report is too large' --config d/ordain.toml

A failed call has no effect on any replica of the service, or on any shard that commits together with the service. The \
caller receives the text of --reason as an error. After running the command, restart any hung replicas, and they will \
skip the call.

docs/operate/services.md explains how to find the call's sequence number. Your key needs the `read.allowed` and \
`act.allowed` permissions for the service. The command is safe to repeat.";

const LIST: &str = "Example:
  ordain participant list --config d/ordain.toml --json

Each replica of a service has one row. If a service has a pending call and none of its replicas makes progress for 1 \
s, a line below the table says what the service is waiting for. To see that line, use the cluster key, or the key of \
one of the service's replicas.

docs/reference/commands.md describes the JSON fields.";

const OBSERVE: &str = "Examples:
  ordain participant observe 7 --config d/ordain.toml
  ordain participant observe 100..199 --config d/ordain.toml

An observer receives every transaction that names it, including the calls that fail, and no call waits for it. See \
docs/develop/services.md.

You cannot undo this command: an observer can never become a service, and its id never expires. Any services in the \
range stay services. The command does not register the participant; to do that, run `ordain participant add`. Your key \
needs the `admin.allowed` permission for all of the ids. The command is safe to repeat.";

const REMOVE: &str = "Example:
  ordain participant remove 7 --config d/ordain.toml

Once a participant is unregistered, the servers no longer keep a backlog for it. When the retention limit is reached, \
the servers may delete transactions that the participant has not applied. New transactions for the participant still \
get sequence numbers as before.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Register a participant, add a cursor, or change a participant's quota
    #[command(after_help = ADD)]
    Add {
        #[command(flatten)]
        which: Which,
        /// The maximum size of the participant's backlog, such as 4MiB, or `none` for no quota. An existing
        /// participant keeps its quota if you omit this flag. A new one gets no quota when archiving is enabled, and
        /// 1/16 of ledger.backlog otherwise
        #[arg(long, value_name = "SIZE", value_parser = quota)]
        quota: Option<u64>,
        /// Start a new cursor after this sequence number [default: the position of the participant's slowest reader]
        #[arg(long, value_name = "SEQ", requires = "cursor", value_parser = |text: &str| number(text, 0..=u64::MAX))]
        after: Option<u64>,
        /// If the backlog runs out of space, let the servers drop this cursor after it has been stuck for TIME. Pass
        /// `never` to turn this off [default: `never` for a new cursor, otherwise unchanged]
        #[arg(long, value_name = "TIME", requires = "cursor", value_parser = drop_after)]
        drop_after: Option<Span>,
        #[command(flatten)]
        at: At,
    },
    /// Acknowledge a participant's transactions, so that the servers may drop them
    #[command(after_help = ACK)]
    Ack {
        #[command(flatten)]
        which: Which,
        /// The last sequence number that the participant has applied
        #[arg(value_parser = |text: &str| number(text, 0..=u64::MAX))]
        seq: u64,
        #[command(flatten)]
        at: At,
    },
    /// Fail a call that crashes or hangs every replica of a service
    #[command(after_help = FAIL)]
    Fail {
        /// The service's id
        #[arg(value_parser = |text: &str| number(text, 0..=u32::MAX))]
        id: u32,
        /// The call's number in the service's own sequence
        #[arg(value_parser = |text: &str| number(text, 1..=u64::MAX))]
        seq: u64,
        /// The error message that the caller receives
        #[arg(long, value_name = "TEXT", default_value = "an operator has failed this call")]
        reason: String,
        #[command(flatten)]
        at: At,
    },
    /// Show the lag of each registered participant and replica, and what a stalled service is waiting for
    #[command(after_help = LIST)]
    List {
        /// Print one JSON object per line
        #[arg(long)]
        json: bool,
        /// Also show each replica's internal cursors, which are named votes.NAME and stopped.NAME
        #[arg(long)]
        votes: bool,
        #[command(flatten)]
        at: At,
    },
    /// Declare that participants only listen, so that calls to services can name them without waiting for them
    #[command(after_help = OBSERVE)]
    Observe {
        /// The participant's id, or an inclusive range of ids such as 100..199
        #[arg(value_name = "ID|FIRST..LAST", value_parser = observers)]
        ids: RangeInclusive<u32>,
        #[command(flatten)]
        at: At,
    },
    /// Unregister a participant or remove a cursor, so that the servers stop keeping transactions for it
    #[command(after_help = REMOVE)]
    Remove {
        #[command(flatten)]
        which: Which,
        #[command(flatten)]
        at: At,
    },
}

/// Which cursor.
#[derive(Debug, clap::Args)]
struct Which {
    /// The participant's id, or `all` for a reader of the entire order
    #[arg(value_parser = sequence, requires_if("all", "cursor"))]
    id: CursorId,
    /// The cursor's name, such as replica-2 [default: the unnamed cursor]
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    cursor: Option<String>,
}

impl Which {
    fn get(&self) -> Result<CursorId, Error> {
        CursorId::new(self.id.participant(), self.cursor.as_deref().unwrap_or_default()).map_err(Error::usage)
    }
}

/// Which cluster, and how long to wait for it.
#[derive(Debug, clap::Args)]
struct At {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    expected: Expected,
    /// How long to keep trying
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = span)]
    timeout: Span,
}

impl At {
    fn registry(&self) -> Result<Registry, Error> {
        let (cluster, config) = self.target.connector()?;
        Ok(self.expected.reader(&cluster, config.as_ref(), None, self.timeout)?.into())
    }
}

fn sequence(text: &str) -> Result<CursorId, String> {
    if text == "all" {
        return Ok(CursorId::unnamed(None));
    }
    let id = number(text, 0..=u32::MAX)?;
    Ok(CursorId::unnamed(Some(NodeId::new(id))))
}

fn observers(text: &str) -> Result<RangeInclusive<u32>, String> {
    let ids = acl::range(text)?;
    if ids == (0..=u32::MAX) {
        return Err("no new service could ever start if all ids were observers; specify a smaller range".to_owned());
    }
    Ok(ids)
}

fn drop_after(text: &str) -> Result<Span, String> {
    if text == "never" {
        return Ok(Span::default());
    }
    let time = crate::flags::span_like(text, "1h")?;
    if time.get() > 0 { Ok(time) } else { Err("specify a time above 0, or `never`".to_owned()) }
}

fn quota(text: &str) -> Result<u64, String> {
    if text == "none" {
        return Ok(CursorOptions::NO_QUOTA);
    }
    let allowed = format!("specify `none`, or {} or more (in bytes, KiB, MiB or GiB)", size(QUOTA_MIN as u64));
    let bytes = units::read(text, Measure::Size).map_err(|flaw| format!("{flaw}; {allowed}"))?;
    if bytes >= QUOTA_MIN as u64 { Ok(bytes) } else { Err(allowed) }
}

/// A line of `list --json`.
#[derive(serde::Serialize)]
struct Listed {
    #[serde(flatten)]
    lag: Lag,
    last: u64,
    drop_after_s: Option<f64>,
}

pub(super) fn run(args: &Args) -> Result<ExitCode, Error> {
    match &args.command {
        Command::Add { which, quota, after, drop_after, at } => {
            let id = which.get()?;
            let after = after.map(ParticipantSeq::new);
            let mut registry = at.registry()?;
            let options = updated!(CursorOptions::default(), after, quota = *quota, drop_after = *drop_after);
            // A change of the quota must not add an unnamed cursor by accident, which nobody would acknowledge.
            if quota.is_some() {
                require_name(&mut registry, id)?;
            }
            let state = registry.add_cursor(id, options)?;
            if after.is_some_and(|after| after != state.acked) {
                out::note(
                    "ordain: --after was ignored, because the cursor already exists. To move the cursor back, remove \
                     it and add it again",
                );
            }
            show(&state)?;
        }
        Command::Ack { which, seq, at } => {
            let id = which.get()?;
            let mut registry = at.registry()?;
            require_name(&mut registry, id)?;
            let state = registry.ack_cursor(id, ParticipantSeq::new(*seq))?;
            show(&state)?;
        }
        Command::Fail { id, seq, reason, at } => fail(NodeId::new(*id), ParticipantSeq::new(*seq), reason, at)?,
        Command::List { json: true, at, .. } => list(&at.registry()?.cursors_with_votes()?, Form::Json)?,
        Command::List { votes: true, at, .. } => list_and_explain(at, Form::Cursors)?,
        Command::List { at, .. } => list_and_explain(at, Form::Replicas)?,
        Command::Observe { ids, at } => observe(ids, at)?,
        Command::Remove { which, at } => {
            let id = which.get()?;
            let mut registry = at.registry()?;
            require_name(&mut registry, id)?;
            registry.remove_cursor(id)?;
            let names = sibling_names(&mut registry, id).unwrap_or_default();
            if names.is_empty() {
                out::line(format_args!("{id} is no longer registered"))?;
            } else {
                let names = names.join(", ");
                out::line(format_args!(
                    "removed the unnamed cursor of {id}, which stays registered with these cursors: {names}"
                ))?;
            }
        }
    }
    Ok(Status::Done.into())
}

fn fail(service: NodeId, seq: ParticipantSeq, reason: &str, at: &At) -> Result<(), Error> {
    let (cluster, config) = at.target.connector()?;
    // This read checks the key's right, and the instance. In another instance, the number may be that of another call.
    let mut reader = at.expected.reader(&cluster, config.as_ref(), None, at.timeout)?;
    let (batch, _) = reader.read(Lookup::Participant(service, seq), 1)?;
    cluster.with_instance(reader.instance()).fail_call(service, seq, reason, at.timeout)?;
    if let Some(call) = batch.iter().find(|call| call.seq == seq) {
        let mut line = Vec::new();
        let as_json = false;
        out::transaction::write_line(&call.view, as_json, &mut line);
        out::transaction::print_lines(&line)?;
    }
    out::line(format_args!("call {seq} of participant {service} is now marked as failed; restart any hung replicas"))?;
    Ok(())
}

fn observe(ids: &RangeInclusive<u32>, at: &At) -> Result<(), Error> {
    let (first, last) = (NodeId::new(*ids.start()), NodeId::new(*ids.end()));
    let (cluster, config) = at.target.connector()?;
    // A role is for good, so it must not go to an instance that the operator does not expect.
    let reader = at.expected.reader(&cluster, config.as_ref(), None, at.timeout)?;
    let declared = cluster.with_instance(reader.instance()).declare_observers(first..=last, at.timeout);
    declared.map_err(|error| match error {
        SendError::OtherRole(_) => Error::no(format!(
            "participant {first} is a service, so it cannot become an observer. Give the listener another id"
        )),
        SendError::Forbidden => Error::permission(
            "this key is not allowed to declare these observers. The key needs `admin.allowed` for all of their ids. \
             Use the cluster key, or grant the permission with `ordain keygen --admin`",
        ),
        SendError::Order(error) => error.into(),
        _ => Error::no(error),
    })?;
    if first == last {
        out::line(format_args!("participant {first} is an observer"))?;
    } else {
        out::line(format_args!("participants {first} to {last} are observers, except for any that are services"))?;
    }
    Ok(())
}

/// Fails if `--cursor` was not given, although the participant has cursors and all of them have names.
fn require_name(registry: &mut Registry, id: CursorId) -> Result<(), Error> {
    let names = match sibling_names(registry, id) {
        Err(RegistryError::Query(error)) => return Err(error.into()),
        // The command itself explains a refusal more precisely.
        listed => listed.unwrap_or_default(),
    };
    if names.is_empty() || names.iter().any(String::is_empty) {
        return Ok(());
    }
    let names = names.join(", ");
    Err(Error::no(format!("{id} has only named cursors; pass --cursor with one of: {names}")))
}

/// If `id` has no name, the names of all cursors of its participant. The unnamed cursor's is empty.
fn sibling_names(registry: &mut Registry, id: CursorId) -> Result<Vec<String>, RegistryError> {
    let cursors = match id.participant() {
        Some(participant) if !id.is_named() => registry.cursors_of(participant)?,
        _ => Vec::new(),
    };
    Ok(cursors.iter().map(|state| state.cursor.name().to_owned()).collect())
}

fn show(state: &BacklogState) -> Result<(), Error> {
    let BacklogState { cursor, acked, bytes, quota, .. } = *state;
    let from = acked.get() + 1;
    let bytes = size(bytes);
    let quota = size(quota);
    let usage = if state.is_archived {
        ", in memory and in the archives".to_owned()
    } else {
        format!("; {bytes} of {quota} are in use")
    };
    Ok(out::line(format_args!(
        "{cursor} is registered: its transactions are kept from sequence number {from} onward{usage}"
    ))?)
}

/// How cursors are printed.
#[derive(Clone, Copy, Debug)]
pub(super) enum Form {
    Json,
    /// A row for each cursor.
    Cursors,
    /// The same, but a replica has only one row.
    Replicas,
}

pub(super) fn list(states: &[BacklogState], form: Form) -> Result<(), Error> {
    let now = clock::realtime();
    let lags: Vec<Lag> = states.iter().map(|state| Lag::of(state, now)).collect();
    match form {
        Form::Json => {
            for (lag, state) in lags.into_iter().zip(states) {
                let drop_after_s = state.drop_after.map(|span| Duration::from_nanos(span.get()).as_secs_f64());
                out::line(serde_json::json!(Listed { lag, last: state.last.get(), drop_after_s }))?;
            }
        }
        _ if lags.is_empty() => {
            out::note(
                "ordain: no participants are registered, or this key is not allowed to read any of them; see `ordain \
                 participant add --help`",
            );
        }
        Form::Cursors => out::text(table(&lags))?,
        Form::Replicas => out::text(table_of_replicas(&lags))?,
    }
    Ok(())
}

/// Prints the table, and then what the services that stand still are waiting for.
fn list_and_explain(at: &At, form: Form) -> Result<(), Error> {
    let (cluster, config) = at.target.connector()?;
    let mut registry = Registry::from(at.expected.reader(&cluster, config.as_ref(), None, at.timeout)?);
    let states = registry.cursors_with_votes()?;
    list(&states, form)?;
    match cluster.explain_standstills(&mut registry, &states, at.timeout) {
        Ok(lines) => {
            for line in lines {
                out::line(line)?;
            }
        }
        // The table is whole, so the command has not failed.
        Err(error) => out::note(format_args!("ordain: could not check for stalled services: {error}")),
    }
    Ok(())
}

impl From<RegistryError> for Error {
    fn from(error: RegistryError) -> Self {
        match error {
            RegistryError::Query(error) => error.into(),
            RegistryError::Forbidden(_)
            | RegistryError::MayNotAct(_)
            | RegistryError::MayNotAdminister(_)
            | RegistryError::OrderForbidden => Self::permission(error),
            RegistryError::Undecided => Self::unreachable(error),
            _ => Self::no(error),
        }
    }
}

impl From<FailCallError> for Error {
    fn from(error: FailCallError) -> Self {
        match error {
            FailCallError::Other(ServeError::Cursor(error)) => error.into(),
            FailCallError::Other(ServeError::Vote(SendError::Order(error))) => error.into(),
            FailCallError::Other(
                ServeError::Vote(SendError::Forbidden) | ServeError::Subscription(SubscriptionError::Forbidden),
            ) => Self::permission(
                "this key is not allowed to mark the call as failed. The key needs both `read.allowed` and \
                 `act.allowed` for the service. Use a replica's key or the cluster key",
            ),
            FailCallError::Timeout => Self::unreachable(error),
            _ => Self::no(error),
        }
    }
}
