//! `ordain status`: shows the health of a cluster, or the state of single servers, running or dead.
//!
//! **Invariants**: the JSON output has one object per server, each on one line, with every documented field; unknown
//! values are null. An unreadable file is reported on stderr and sets the exit status; the other servers are still
//! shown.
//! **Not here**: collecting the status (`look`, `ask`), computing the fields ([`report`], `flow`, `keys`, `metrics`),
//! judging the cluster's health ([`verdict`]), the tables (`line`, `table`).
use std::process::ExitCode;

use serde_json::json;

use super::{Error, Status, out};
use crate::client::cluster::Cluster;
use crate::engine::clock;
use crate::types::{Instance, Span};

mod background;
pub(crate) mod collect;
pub mod flow;
pub mod keys;
pub mod limits;
mod metrics;
mod other_instances;
mod remote;
pub mod report;
pub mod retention;
pub mod slow;
pub(crate) mod summary;
mod table;
pub mod verdict;

use self::collect::ServerReports;
use self::report::Report;
use self::verdict::Verdict;
pub(super) use collect::{Files, Source};
pub(super) use table::{long, micros, or_dash};
pub(super) use verdict::{Absence, LOOK_HERE, heard_by};

const HELP: &str = "Examples:
  ordain status --config d/ordain.toml
  ordain status --config d/ordain.toml --details
  ordain status --config d/ordain.toml --check
  ordain status d/state-1/server-1.stats --json

With --config: whether the cluster orders, and a line a server, wherever it runs:
ordered, orders and answers a second, latency and D. The times are of the last
full second, from a request's stamp until it was ordered. Servers of this host
are read from `server-N.stats` in their `state_dir`; the others are asked, with
the cluster key. Of one whose process is gone, the figures are its last, at most
0.1 s older than its end.

--check prints one line and ends with 0: it orders, and any one server may be
stopped; 1: it orders, but something is wrong, which the line names; 69: it does
not order, or too few servers answer to tell; 77: this user may not read the key
or the files that would tell. A limit that is near is named, and ends with 0.

What --json prints of each server; a name's end is its unit, null is what is
not known:
  state          member; learner: it catches up; fenced: a member in the middle
                 of a change of configuration; draining: it was asked to stop;
                 no_quorum: too few others are in touch; lost: too many servers
                 lost their memory, see `ordain new-instance --help`
  running        null: it did not answer, and its process cannot be seen here
  frozen         its process is there, its stats file is over a second old, and
                 it has not answered; paused: it is stopped, as by SIGSTOP
  unwritten_ms   of a server that was asked: how long ago its disk last took
                 its figures
  denied         the file that this user may not read, if nothing else tells
  stranger       the instance of a server that answers at this one's address,
                 if it is not the cluster's; nothing else is then shown of it
  second_process
                 id and address of a process that it hears with the id of a
                 peer that is alive
  slow           the servers that it finds slow: id; set_aside: the order does
                 not wait for it; cause: network or host; response_us: how long
                 it takes to respond; given_up, if it cannot keep up: speed (the
                 order waits for it) or spare_vote (stop no other server)
  limits         used and limit of participant_ids and sessions, and of the
                 principal that has the most (principal_ids, principal_sessions)
  safe_to_stop   all servers are members and none is suspected: one may be
                 stopped, and the others go on
  d_ns           D: how long a silent server is waited for; d_parts: both hops,
                 the wait for an acknowledgement (which counts twice), omega,
                 relaying, and this server's own worst delay; over_d: entries
                 that took longer, out of `completions`
  insurance      what is done about a silent server now: off, quorum, deadline;
                 deadline_without_clock, deadline_without_bound: no provisional
                 answers while cluster time is not trusted, or D is not known or
                 at bound.ceil
  provisional    answers given before they were certain; corrected: those that
                 were wrong; misorders: how often the order they were based on
                 differed from the certain one
  case2          what an order by time alone (each entry at its time stamp + D +
                 eps) would have got wrong here, in any mode: found, out of
                 judged, as a rate with its bounds at 95 % confidence (rate_min,
                 rate_max), and by what made the smaller entry late
  epoch_changes  the last 32 configurations that this process entered after its
                 first (epoch_changes_total: all): what each was for (suspected,
                 admit, drain, reopen), how long the oldest entry here had waited
                 (blocked_ns), and when it was entered (at: wall clock, ns)
  flow           flow control: window: requests of own clients that may be under
                 way; how late entries are delivered here (lag_ns), where they are
                 latest (governing_ns, slowest), and may be (target_ns); shares:
                 the principals that ask most
  retention      how many seconds the records cover (records_s), and the
                 transaction ids (ids_s); null while none was dropped;
                 retries_checked: a retry that comes later is refused
  keys           public ids of its cluster keys: current, and next or old during
                 a change; old_users: the principals that it heard last with an
                 old key; digest: the same where keys and revocations are;
                 age_ms: since they were loaded; see `ordain key --help`
  clock          state, and why it is not trusted (distrust); reference: the
                 server that cluster time is taken from; error_ns: how far this
                 server's can be from it; offset_ns: how far this host's wall
                 clock is ahead of cluster time, which harms nothing; drift_ppb:
                 how much faster its oscillator runs; stamps, sent_stamps: who
                 stamps datagrams; hardware_stamps: whether the network device
                 does, and why not
  eps_ns         of a peer: the sum of both servers' errors, null if one is not
                 trusted; of the server: the largest of them, added to D once,
                 null while its own clock is not trusted
  peers          heard: how many ms ago, null if never; one_way_fault: it is
                 heard, and has not heard this server for a second; delay_us: by
                 cluster time, where both servers trust it; loss: the share of
                 clock requests to it, or of its replies, that was lost in
                 the last half minute (0.01: one of a hundred)
  rates          of the last full second
  told_by        file: everything; server: it was asked, and what it does not tell
                 is null; null: no status, and not_told says why
  recent_us      stages_us of the last full second
  stages_us      ring_wait: from ingress to order; order: from stamp to delivery;
                 of it majority_wait: until a majority held the request, and
                 promise_wait: from then until every server had promised to put
                 nothing before it; answer_wait: from delivery until packed into
                 a datagram. The first and the last are 0.0 where one core runs
                 both roles: it reads the clock once a round, in which both have
                 their turn
  loop           turns of each core that were idle, busy, or pressed: more came
                 in than a turn takes, or something found no room to leave;
                 longest_turn_us is of the busy ones";

/// How long an unhealthy state must last before `--check` reports it: a change of configuration takes less.
const CHECK_PATIENCE: Span = Span::millis(1_500);

/// What `ordain status` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    #[command(flatten)]
    files: Files,
    /// One JSON object a server, each on a line of its own
    #[arg(long)]
    json: bool,
    /// Everything that is known of each server
    #[arg(long, conflicts_with = "json")]
    details: bool,
    /// Print one line; exit status 0: all is well; 1: it orders, but something is wrong; 69: it does not order, or
    /// that is not known; 77: no permission to tell
    #[arg(long, conflicts_with_all = ["details", "files"])]
    check: bool,
}

/// Prints what is known.
///
/// # Errors
/// The first file that could not be read; the others have been printed.
pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let source = args.files.source()?;
    if args.check {
        return check(&source, args.json);
    }
    let seen = source.look();
    if let Some(nobody) = source.nobody(&seen) {
        return Err(nobody);
    }
    if args.json {
        seen.servers.iter().try_for_each(object)?;
    } else {
        out::text(plain(&seen, args.details))?;
    }
    let mut unread = seen.unread;
    let last = unread.pop();
    unread.iter().for_each(|error| out::note(format_args!("ordain: {error}")));
    let is_denied = seen.is_cluster && Verdict::of(&seen.servers).status == Status::Permission;
    last.map_or(Ok(if is_denied { Status::Permission.into() } else { ExitCode::SUCCESS }), Err)
}

/// Asks every server of a cluster for its status.
pub(super) fn ask_all(cluster: &Cluster) -> Vec<Report> {
    ask_own(cluster, None).0
}

/// The same, and the cluster's own instance: the majority's, or else the one that is `known`.
pub(super) fn ask_own(cluster: &Cluster, known: Option<Instance>) -> (Vec<Report>, Option<Instance>) {
    let mut servers = remote::all(cluster, &(0..cluster.servers.len()).collect::<Vec<_>>());
    let own = other_instances::mark(&mut servers, known);
    (servers, own)
}

/// Formats the status as text: a cluster overview, and a page for each server with `details` or if files were named.
pub(super) fn plain(seen: &ServerReports, details: bool) -> String {
    let mut pages =
        if seen.is_cluster { vec![summary::cluster(&seen.servers) + &keys::lines(&seen.servers)] } else { Vec::new() };
    if details || !seen.is_cluster {
        pages.extend(seen.servers.iter().map(table::of));
    }
    pages.join("\n")
}

/// A server as one line of JSON.
fn object(report: &Report) -> Result<(), Error> {
    let text = serde_json::to_string(report).map_err(|error| Error::no(format!("status: {error}")))?;
    Ok(out::line(text)?)
}

/// Checks the cluster's health. Polls an unhealthy cluster until it recovers or `CHECK_PATIENCE` has passed.
fn check(source: &Source, json: bool) -> Result<ExitCode, Error> {
    let until = clock::monotonic().plus(CHECK_PATIENCE);
    let verdict = loop {
        let verdict = Verdict::of(&source.look().servers);
        if verdict.status == Status::Done || clock::monotonic() >= until {
            break verdict;
        }
        std::thread::park_timeout(std::time::Duration::from_millis(100));
    };
    if json {
        let (orders, may_stop) = (verdict.orders(), verdict.status == Status::Done);
        out::line(json!({"exit": verdict.status as u8, "orders": orders, "well": may_stop, "why": verdict.line}))?;
    } else {
        out::line(&verdict.line)?;
    }
    Ok(verdict.status.into())
}
