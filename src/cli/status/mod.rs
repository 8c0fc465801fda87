//! `ordain status`: shows the health of a cluster, or the state of single servers, running or dead.
//!
//! **Invariants**: the JSON output has one object per server, each on one line, with every documented field; unknown
//! values are null. An unreadable file is reported on stderr and sets the exit status; the other servers are still
//! shown.
//!
//! | step | files |
//! |---|---|
//! | collect | `collect`, from stats files (`background`) or over the network (`remote`); `other_instances` |
//! | compute the fields | [`report`], [`fields`], `units` |
//! | say what they mean | `condition`, `archive`, `backlogs`, `journal`, [`keys`], `limits` |
//! | judge the cluster's health | [`verdict`] |
//! | print | `summary` for the cluster, `table` for one server |
use std::process::ExitCode;

use ordain_os::clock;
use ordain_types::Span;
use serde_json::json;

use self::collect::{Files, ServerReports, Source};
use self::report::Report;
use self::verdict::{ClusterHealth, ServiceTrouble};
use crate::error::{Error, Status};
use crate::out;

pub(crate) mod archive;
mod background;
pub(super) mod backlogs;
pub(super) mod collect;
pub(super) mod condition;
mod encryption;
pub mod fields;
pub(super) mod journal;
pub mod keys;
mod limits;
mod other_instances;
mod remote;
pub mod report;
pub(super) mod summary;
mod table;
pub(super) mod units;
pub mod verdict;

const HELP: &str = "Examples:
  ordain status --config d/ordain.toml
  ordain status --config d/ordain.toml --details
  ordain status --config d/ordain.toml --check
  ordain status d/state-1/server-1.stats --json

The command says whether the cluster is ordering transactions, and prints a line
for each server: its last order number, orders and answers a second, latency,
and D (the failure timeout). Latencies are of the last full second, from a
request's timestamp until it was ordered. Servers on this host are read from
`server-N.stats` in their `state_dir`; the others are queried, with the cluster
key. A dead server shows its metrics from at most 0.1 s before it ended.

If a journal is on, a second table shows how far each disk is behind, and how
long a sync takes. An `heir` is a server that has read the order from its disk
after a restart, and waits to be a member again. If participants are registered,
a table shows the eight that have used the most of their quotas.

--check prints one line, and exits with:
  0   The cluster orders, and any one server may be stopped. The line may still
      warn of a limit that is near, of journals that would not survive a power
      cut, or of a registered participant that is near its quota or backlogged.
  1   The cluster orders, but has a problem, which the line names. That includes
      a full backlog of the whole order, a replica that has stopped, and a
      service that stands still: a call has waited 10 s, and no replica has
      moved. Add --ignore-services to ask only whether a server may be stopped.
  69  The cluster does not order, or too few servers answer to tell.
  77  This user may not read the key or the stats files.

With --json, that line has the fields exit, orders, well (exit is 0) and why.

What --json prints for each server; a name's suffix is its unit, and null means
unknown:
  state          member; learner: it is catching up; fenced: a member during an
                 epoch change; draining: it was asked to stop; no_quorum: it
                 reaches too few others; lost: too many servers lost their
                 state, see `ordain restore --help`
  running        null: it did not answer, and its process cannot be seen here
  ended          how it ended; drained: gracefully. Of a server that does not
                 answer, the others tell that it has left and has not rejoined
  frozen         its process exists, its stats file is over a second old, and
                 it has not answered; paused: it is stopped, as by SIGSTOP
  unwritten_ms   for a server that was queried: the time since it last wrote
                 its stats file
  denied         the file that this user may not read, if no other source exists
  stranger       the instance of a foreign server, one that answers at this
                 address for another instance; nothing else is shown of it
  second_process
                 id and address of a process that uses the id of a live peer
  slow           the servers that it finds slow: id; set_aside: the order does
                 not wait for it; cause: network or host; response_us: its
                 response time; given_up, if it cannot keep up: speed (the
                 order waits for it) or spare_vote (stop no other server)
  limits         used and limit of participant_ids and sessions, and of the
                 principal that has the most (principal_ids, principal_sessions)
  safe_to_stop   all servers are members and none is suspected: one may be
                 stopped, and the others keep ordering and have what cursors
                 need
  d_ns           D, the failure timeout; d_parts: both hops, the retransmission
                 timeout (eta_ns, counted twice), the reordering window
                 (omega_ns), the relay delay, and this server's own worst
                 delay; over_d: entries that took longer, out of `completions`
  insurance      the failure handling in force: off, quorum, deadline;
                 deadline_without_clock, deadline_without_bound: no provisional
                 answers while cluster time is not trusted or is far behind the
                 timestamps, or D is not known or at bound.ceil
  provisional    answers sent before they were final; corrected: those that
                 were wrong; misorders: how often the order they were based on
                 differed from the final one
  case2          deadline misses: entries that ordering by deadline (timestamp +
                 D + eps_ns) would have misordered here, in any mode: found, out
                 of judged, as a rate with its 95 % confidence bounds (rate_min,
                 rate_max), and by what made the earlier entry late
  epoch_changes  this process's last 32 epoch changes (epoch_changes_total:
                 all): the reason (suspected, admit, drain, reopen, slow), how
                 long the oldest entry here had waited (blocked_ns), and when
                 (at: wall clock, ns)
  flow           flow control: window: how many requests its clients may have in
                 flight; the delivery lag here (lag_ns), at the slowest server
                 (governing_ns, slowest), and its target (target_ns); shares:
                 the busiest principals
  retention      how many seconds the records cover (records_s), and the
                 transaction ids (ids_s); null while none was dropped;
                 retries_checked: a later retry is never ordered twice: it gets
                 its place from an archive, or else is refused
  data           in_force: the order has had data or a registered participant,
                 so older releases cannot join; retained_bytes of limit_bytes;
                 offers: each server's retain_data_bytes and backlog_bytes;
                 memory_lacking_bytes: what delivery waits for
  backlogs       how many participants are registered; their quotas_bytes of
                 limit_bytes; fullest: at most eight, with the fields of
                 `ordain participant list --json`; standstills: at most four
                 services that stand still, with participant, waited_s, and
                 whether a replica listens
  archive        state: off; working; full; failed; waiting: for its disk.
                 in_force: a majority has one, so backlogs need no quota; bytes
                 of limit_bytes; needed_bytes: for cursors; oldest and synced:
                 order numbers; reach_s: the age of the oldest; missing: numbers
                 in between; lacks_needed: by a cursor; damaged: files found;
                 has_needed: all that cursors need; unreadable: files; lost:
                 transactions deleted before size or age was reached; hole: the
                 newest that all archives share (first, last), and what is
                 missing in all such; stall_s: how long none has kept up
  journal        state: off; synced; rewriting: it has no whole checkpoint yet;
                 stalled: a sync takes over a second; failed: until a restart.
                 survives_power_cut: of all servers, judged by members; durable:
                 the members whose journals are current; no_vote: those whose
                 disks cost them their vote; unsynced_bytes, unsynced_ms: how
                 far the disk is behind; sync_us: of the last second that had a
                 sync; heir; recovered: the last number read at its start;
                 one_more_wait_ms: how long a bare majority has waited for one
                 more server, out of patience_ms (null: never); in_memory: it is
                 on a tmpfs, and does not count; save_lacks_bytes: with the
                 journal off, the room that is missing to save the state
  keys           public ids of its cluster keys: current, and next or old during
                 a rotation; old_users: the principals last seen with an old
                 key; digest: equal on servers with equal keys and revocations;
                 age_ms: since they were loaded; see `ordain key --help`
  clock          state, and why it is not trusted (distrust); reference: the
                 server that cluster time is taken from; error_ns: how far this
                 server's can be from it; offset_ns: how far this host's wall
                 clock is ahead of cluster time; drift_ppb:
                 how much faster its oscillator runs; stamps, sent_stamps: the
                 source of rx and tx timestamps; hardware_stamps: whether the
                 network device provides them, or why not
  eps_ns         the clock error bound. Of a peer: the sum of both servers'
                 errors, null if one is not trusted; of the server: the largest
                 of them, added to D once, null while its clock is not trusted
  peers          heard: how many ms ago, null if never; one_way_fault: it is
                 heard, and has not heard this server for a second; delay_us: by
                 cluster time, where both servers trust it; loss: the share of
                 clock requests to it, or of its replies, that was lost in
                 the last half minute (0.01 is 1 %)
  rates          of the last full second
  told_by        the source. file: its stats file, which has everything; server:
                 its reply, which has fewer fields; null: no status, and
                 not_told says why
  recent_us      stages_us of the last full second
  stages_us      ring: from ingress to order; order: from stamp to delivery; of
                 it majority: until a majority held the request, and promise:
                 from then until every server had promised to put nothing before
                 it; answer: from delivery until packed into a datagram. In JSON,
                 all but order end in _wait. The first and the last are 0 where
                 one worker thread runs both roles: it reads the clock once a turn
  loop           each worker thread's turns (passes through its event loop).
                 idle: it found no work; busy: it did; pressed: busy turns that
                 left input waiting or found an output queue full, so many of
                 them mean overload; longest_turn_us: the longest busy turn
  errors         the distinct errors and warnings in its log. Restarts are
                 listed too (started_anew, peer_started_anew), and are normal";

/// How long an unhealthy state must last before `--check` reports it: an epoch change takes less.
const CHECK_TIMEOUT: Span = Span::millis(1_500);

/// What `ordain status` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    #[command(flatten)]
    files: Files,
    /// Print one line of JSON for each server
    #[arg(long)]
    json: bool,
    /// Also print everything that is known about each server
    #[arg(long, conflicts_with = "json")]
    details: bool,
    /// Print one line for a health check. The exit status is 0 if all is well, 1 if the cluster orders but has a
    /// problem, 69 if it does not order or that is unknown, and 77 if permission is denied
    #[arg(long, conflicts_with_all = ["details", "files"])]
    check: bool,
    /// With --check, only warn of services that are in trouble, so that they do not hold up a rolling restart
    #[arg(long, requires = "check")]
    ignore_services: bool,
}

/// Prints what is known.
///
/// # Errors
/// The last file that could not be read; the others have been printed.
pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let source = args.files.source()?;
    if args.check {
        let service_trouble = if args.ignore_services { ServiceTrouble::Warns } else { ServiceTrouble::Fails };
        return check(&source, service_trouble, args.json);
    }
    let seen = source.collect();
    if let Some(nobody) = source.nobody(&seen) {
        return Err(nobody);
    }
    if args.json {
        for server in &seen.servers {
            object(server)?;
        }
    } else {
        out::text(plain(&seen, args.details))?;
    }
    // The last error is returned, and printed by the caller.
    let mut unread = seen.unread;
    let last = unread.pop();
    for error in &unread {
        out::note(format_args!("ordain: {error}"));
    }
    if let Some(error) = last {
        return Err(error);
    }
    let is_denied = seen.is_cluster && ClusterHealth::of(&seen.servers).status == Status::Permission;
    Ok(if is_denied { Status::Permission.into() } else { ExitCode::SUCCESS })
}

/// Formats the status as text: a cluster overview, and a page for each server with `details` or if files were named.
pub(super) fn plain(seen: &ServerReports, details: bool) -> String {
    let overview = |servers| {
        summary::cluster(servers)
            + &journal::lines(servers)
            + &archive::lines(servers)
            + &backlogs::lines(servers)
            + &keys::lines(servers)
            + encryption::line(servers)
    };
    let mut pages = if seen.is_cluster { vec![overview(&seen.servers)] } else { Vec::new() };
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

/// Checks the cluster's health. Polls an unhealthy cluster until it recovers or `CHECK_TIMEOUT` has passed.
fn check(source: &Source, service_trouble: ServiceTrouble, json: bool) -> Result<ExitCode, Error> {
    let until = clock::monotonic().plus(CHECK_TIMEOUT);
    let verdict = loop {
        let verdict = ClusterHealth::judge(&source.collect().servers, service_trouble);
        if verdict.status == Status::Done || clock::monotonic() >= until {
            break verdict;
        }
        std::thread::park_timeout(std::time::Duration::from_millis(100));
    };
    if json {
        let orders = verdict.orders();
        let may_stop = verdict.status == Status::Done;
        let object = json!({"exit": verdict.status as u8, "orders": orders, "well": may_stop, "why": verdict.line});
        out::before_verdict(out::line(object))?;
    } else {
        out::before_verdict(out::line(&verdict.line))?;
    }
    Ok(verdict.status.into())
}
