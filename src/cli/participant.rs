//! `ordain participant`: registers the participants whose transactions the servers keep until they are acknowledged.
//!
//! **Not here**: the exchange with the servers ([`Registry`]).

use std::process::ExitCode;

use ordain_client::{Registry, RegistryError};
use ordain_os::clock;
use ordain_server::config::units::{self, Measure};
use ordain_stats::backlogs::{Lag, size};
use ordain_types::{NodeId, ParticipantSeq, Span};
use ordain_wire::command::{BacklogState, QUOTA_MIN};

use super::status::backlogs::table;
use super::target::instance::Expected;
use super::target::{Target, number, span};
use super::{Error, Status, out};

const EXAMPLES: &str = "Examples:
  ordain participant add 7 --quota 1MiB --config d/ordain.toml
  ordain participant list --config d/ordain.toml
  ordain participant ack 7 340 --config d/ordain.toml
  ordain participant remove 7 --config d/ordain.toml

The servers keep every transaction that names a registered participant in its backlog, until it is acknowledged. Once \
the backlog has reached its quota, transactions that name that participant are refused as `backlogged`, and no others. \
The key needs `act.allowed` to acknowledge, and `admin.allowed` to add or remove; both follow `read.allowed` by default.

Exit status: 0 done, also if it was so already; 1 the servers decline, or the participant is not registered; 2 usage; \
69 no answer in time: a change may have taken effect, and is safe to repeat; 77 permission.";

const ADD: &str = "Examples:
  ordain participant add 7 --config d/ordain.toml
  ordain participant add 7 --quota 1MiB --config d/ordain.toml

Add a participant before its first transaction. Otherwise its backlog begins with as many of its latest retained \
transactions as fill half the quota. All quotas together must fit `ledger.backlog`.";

const ACK: &str = "Example:
  ordain participant ack 7 340 --config d/ordain.toml

A participant normally acknowledges for itself. If you acknowledge what it has not applied, it loses those transactions \
once they are past retention.";

const LIST: &str = "Example:
  ordain participant list --config d/ordain.toml --json

With --json, one object a line: participant; acked and last, sequence numbers; transactions and bytes in its backlog; \
quota_bytes; share of the quota (0.5 is half); full: the next transaction may be refused; age_s of the oldest \
transaction, by this host's clock, or null.";

const REMOVE: &str = "Example:
  ordain participant remove 7 --config d/ordain.toml

Its sequence goes on, but it loses the transactions that it has not applied once they are past retention.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Register a participant, or change its quota
    #[command(after_help = ADD)]
    Add {
        /// The participant's id
        #[arg(value_parser = node_id)]
        id: NodeId,
        /// The most that its backlog may hold, such as 4MiB [default: its present quota, or a sixteenth of
        /// ledger.backlog]
        #[arg(long, value_name = "SIZE", value_parser = quota)]
        quota: Option<u64>,
        #[command(flatten)]
        at: At,
    },
    /// Acknowledge a participant's transactions, so that the servers may drop them
    #[command(after_help = ACK)]
    Ack {
        /// The participant's id
        #[arg(value_parser = node_id)]
        id: NodeId,
        /// The last sequence number that it has applied
        #[arg(value_parser = |text: &str| number(text, 0..=u64::MAX))]
        seq: u64,
        #[command(flatten)]
        at: At,
    },
    /// Show the registered participants, and how far each is behind
    #[command(after_help = LIST)]
    List {
        /// Print one JSON object a line
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        at: At,
    },
    /// End a participant's registration, and drop its backlog
    #[command(after_help = REMOVE)]
    Remove {
        /// The participant's id
        #[arg(value_parser = node_id)]
        id: NodeId,
        #[command(flatten)]
        at: At,
    },
}

/// Which cluster, and how long to wait for it.
#[derive(Debug, clap::Args)]
struct At {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    expected: Expected,
    /// How long to try
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = span)]
    timeout: Span,
}

impl At {
    fn registry(&self) -> Result<Registry, Error> {
        let (cluster, config) = self.target.connector()?;
        Ok(self.expected.reader((&cluster, config.as_ref()), None, self.timeout)?.into())
    }
}

fn node_id(text: &str) -> Result<NodeId, String> {
    number(text, 0..=u32::MAX).map(NodeId::new)
}

fn quota(text: &str) -> Result<u64, String> {
    let allowed = format!("allowed: {} or more (bytes, or with KiB, MiB, GiB)", size(QUOTA_MIN as u64));
    let bytes = units::read(text, Measure::Size).map_err(|flaw| format!("{flaw}; {allowed}"))?;
    Some(bytes).filter(|bytes| *bytes >= QUOTA_MIN as u64).ok_or(allowed)
}

/// A line of `list --json`.
#[derive(serde::Serialize)]
struct Listed {
    #[serde(flatten)]
    lag: Lag,
    last: u64,
}

pub(super) fn run(args: &Args) -> Result<ExitCode, Error> {
    match &args.command {
        Command::Add { id, quota, at } => show(&at.registry()?.add(*id, *quota)?)?,
        Command::Ack { id, seq, at } => show(&at.registry()?.ack(*id, ParticipantSeq::new(*seq))?)?,
        Command::List { json, at } => list(&at.registry()?.list()?, *json)?,
        Command::Remove { id, at } => {
            at.registry()?.remove(*id)?;
            out::line(format_args!("participant {id} is no longer registered"))?;
        }
    }
    Ok(Status::Done.into())
}

fn show(state: &BacklogState) -> Result<(), Error> {
    let BacklogState { id, acked, bytes, quota, .. } = *state;
    let (from, bytes, quota) = (acked.get() + 1, size(bytes), size(quota));
    Ok(out::line(format_args!(
        "participant {id} is registered: its transactions are kept from sequence number {from} on; {bytes} of {quota} \
         are in use"
    ))?)
}

pub(super) fn list(states: &[BacklogState], json: bool) -> Result<(), Error> {
    let now = clock::realtime();
    let lags: Vec<Lag> = states.iter().map(|state| Lag::of(state, now)).collect();
    if json {
        let line = |(lag, state): (Lag, &BacklogState)| serde_json::json!(Listed { lag, last: state.last.get() });
        lags.into_iter().zip(states).map(line).try_for_each(out::line)?;
    } else if lags.is_empty() {
        out::note("ordain: no participant that this key may read is registered; see `ordain participant add --help`");
    } else {
        out::text(table(&lags))?;
    }
    Ok(())
}

impl From<RegistryError> for Error {
    fn from(error: RegistryError) -> Self {
        match error {
            RegistryError::Query(error) => error.into(),
            RegistryError::Forbidden(_) | RegistryError::MayNotAct(_) | RegistryError::MayNotAdminister(_) => {
                Self::permission(error)
            }
            RegistryError::Undecided => Self::unreachable(error),
            _ => Self::no(error),
        }
    }
}
