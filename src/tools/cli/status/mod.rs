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
pub(super) mod remote;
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

The first line says whether the cluster is ordering transactions. Each server
then has a row with its last order number, its rates, its latency, and its
failure timeout (D). Latency is measured over the last full second, from a
request's timestamp until the request was ordered. For a server on this host,
the command reads `server-N.stats` in its `state_dir`. It queries the other
servers with the cluster key. A dead server shows the last metrics that it
wrote, at most 0.1 s before it exited.

If a journal is on, a second table shows how far each disk is behind, and how
long a sync takes. The state `restarted` means that a server has recovered from
its journal and is waiting to rejoin. If participants are registered, another
table shows up to eight readers: standbys, and those closest to an alert.

--check prints one line, and exits with:
  0   The cluster is healthy, and any one server may be stopped. The line may
      still warn that a limit is near, that the journals would not survive a
      power cut, or that a participant is near its quota or backlogged.
  1   The cluster is ordering transactions, but has a problem, which the line
      names. For example, a replica has stopped, a service is stalled, a standby
      is over 10 s behind, or a subscriber to all transactions has a full
      backlog. A service counts as stalled if a call has waited 10 s and no
      replica has made progress. Add --ignore-services to check only whether a
      server may be stopped.
  69  The cluster is not ordering transactions, or too few servers answer to
      tell.
  77  This user may not read the key or the stats files.

With --check --json, the line has four fields: `exit` (the exit status),
`orders` (whether the cluster is ordering), `well` (true if `exit` is 0) and
`why` (the text). Programs should not parse the text.

--json prints these fields for each server. The suffix of a name is its unit,
and null means unknown.
  state          member; learner (catching up); fenced (a member during an epoch
                 change); draining (shutting down); no_quorum (cannot reach a
                 majority); or lost (too many servers lost their state, see
                 `ordain restore --help`)
  running        whether the server is running; null if it did not answer and
                 its process is not visible from this host
  ended          how the server exited; drained means gracefully. For a server
                 that does not answer, this field comes from its peers
  frozen         the process exists, but it did not answer and its stats file is
                 over 1 s old; paused means that it is suspended, as by SIGSTOP
  unwritten_ms   the time since a queried server last wrote its stats file
  denied         the key or stats file that this user may not read, if the
                 status is unavailable for that reason
  stranger       the instance id of the server at this address, if that server
                 belongs to another instance. No other details are then shown
  second_process the id and address of a process that uses the id of a live peer
  slow           the servers that this server considers slow. set_aside:
                 ordering does not wait for the slow server; cause: network or
                 host; response_us: its response time; given_up: set if that
                 server cannot keep up. It is speed (ordering waits for that
                 server) or spare_vote (no other server may be stopped)
  limits         the usage (used) and limit of participant_ids and sessions.
                 principal_ids and principal_sessions give the same figures for
                 the principal that uses the most
  safe_to_stop   whether this server may be stopped. If true, all servers are
                 members and none is suspected. The others would keep ordering,
                 and would still have every transaction that registered
                 readers need
  d_ns           the failure timeout, D. d_parts: two network hops, the
                 retransmission timeout (eta_ns, counted twice), the reordering
                 window (omega_ns), the relay delay, and this server's worst
                 incoming delay; over_d: how many messages between servers took
                 longer than D, out of `completions`
  insurance      the current failure handling: quorum or deadline.
                 While deadline mode cannot send provisional answers, it is
                 deadline_without_clock (cluster time is not trusted, or is far
                 behind the timestamps) or deadline_without_bound (D is
                 unknown, or has reached bound.ceil)
  provisional    answers sent before they were final. corrected: how many were
                 wrong; misorders: how often the provisional order differed from
                 the final order
  case2          deadline misses, counted in every mode: messages that this
                 server would have misordered if it ordered by deadline
                 (timestamp + D + eps_ns). It gives the misses (found) out of
                 the messages checked (judged), their rate with 95 % confidence
                 bounds (rate_min, rate_max), and their causes
  epoch_changes  the last 32 epoch changes of this process (epoch_changes_total
                 counts all). Each has a reason (suspected, admit, drain,
                 reopen, slow), how long the oldest message had waited
                 (blocked_ns), and a wall-clock time in ns (at)
  flow           flow control. window: how many requests this server's clients
                 may have in flight; lag_ns: the delivery lag here;
                 governing_ns, slowest: the largest lag and its server;
                 target_ns: the target lag; shares: the busiest principals
  retention      how many seconds of records (records_s) and transaction ids
                 (ids_s) are retained, or null if none has been dropped yet.
                 retries_checked: if true, a retry that is too old for what is
                 retained is never ordered twice. It is answered from an
                 archive, or refused
  data           payloads. in_force: the cluster has had a payload or a
                 registered participant;
                 retained_bytes out of limit_bytes; offers: each server's
                 retain_data_bytes and backlog_bytes; memory_lacking_bytes: the
                 extra memory needed before delivery can resume
  backlogs       the number of registered participants, and their quotas_bytes
                 out of limit_bytes. fullest: up to eight readers, with the
                 fields of `ordain participant list --json`; standstills: up to
                 four stalled services, each with participant, waited_s, and
                 whether a replica is listening
  archive        state: off, working, full, failed, or waiting (for its disk).
                 in_force: a majority has an archive, so backlogs need no quota;
                 bytes out of limit_bytes; needed_bytes: what registered readers
                 still need; oldest, synced: the oldest and newest order numbers
                 on disk; reach_s: the age of the oldest transaction; missing:
                 transactions missing from that range; lacks_needed: a reader
                 needs missing transactions; has_needed: the archive has
                 everything that readers need; damaged, unreadable:
                 counts of files; lost: transactions deleted before the size or
                 age limit was reached; hole: the newest gap that all archives
                 share (first, last), and the total missing in such gaps;
                 stall_s: how long all archives have been stalled
  journal        state: off, synced, rewriting (no complete checkpoint yet),
                 stalled (a sync is taking over 1 s), or failed (until a
                 restart). survives_power_cut: whether the order would survive a
                 power cut of all servers, reported by members only; durable:
                 the members whose journals are up to date; no_vote: the members
                 that cannot vote because of their disks; unsynced_bytes,
                 unsynced_ms: how far the disk is behind; sync_us: sync latency
                 in the last second that had a sync; heir: restarted from its
                 journal, and waiting to rejoin; recovered: the last order
                 number read at startup; one_more_wait_ms: how long a bare
                 majority has waited for one more server, out of patience_ms
                 (null means forever); in_memory: the journal is on a tmpfs, and
                 does not count; save_lacks_bytes: with the journal off, the
                 extra disk space needed to save the state
  keys           the public ids of the cluster keys: current, and next or old
                 during a rotation. old_users: the principals last seen with an
                 old key; digest: equal on servers with the same keys and
                 revocations; age_ms: the time since they were loaded. See
                 `ordain key --help`
  clock          state: whether cluster time is trusted; distrust: why not;
                 reference: the server that provides cluster time; error_ns:
                 this server's maximum error from the reference; offset_ns: how
                 far this host's wall clock is ahead of cluster time; drift_ppb:
                 how much faster its oscillator runs; stamps, sent_stamps: the
                 source of rx and tx timestamps; hardware_stamps: whether the
                 network device provides them, or why not
  eps_ns         the clock error bound. For a peer, it is the sum of both
                 servers' errors, or null if either clock is not trusted. For
                 this server, it is the largest such sum, or null if its clock
                 is not trusted. Deadlines allow for D plus this bound
  peers          heard: ms since the peer was last heard, or null if never;
                 one_way_fault: the peer is heard, but has not heard this server
                 for 1 s; delay_us: the one-way delay, if both servers trust
                 cluster time; loss: the share of clock requests or replies lost
                 in the last 30 s (0.01 is 1 %)
  rates          rates over the last full second
  told_by        the source of the status: file (the stats file, which has every
                 field), server (a reply, which has fewer), or null (no status;
                 not_told says why)
  recent_us      like stages_us, but for the last full second
  stages_us      the latency breakdown. ring: from ingress to the ordering
                 thread; order: from timestamp to delivery, which consists of
                 majority (until a majority had the request) and promise (until
                 every server had promised to put nothing before it); answer:
                 from delivery until the answer was in a datagram. In JSON, all
                 names except order end in _wait. Both ring and answer are 0 if
                 one worker thread runs both roles, because it reads the clock
                 only once per event-loop iteration
  loop           each worker thread's event loop. turns: all iterations; idle:
                 iterations without work; busy: iterations with work; pressed:
                 overloaded iterations, which left input waiting or found an
                 output queue full; longest_turn_us: the longest busy iteration
  errors         the distinct errors and warnings in the server's log. Restarts
                 are listed too (started_anew, peer_started_anew), and are
                 normal
  metrics        every metric in the stats file, including those that Prometheus
                 does not get. A server on another host reports only some";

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
    /// Print one line for a health check. The exit status is 0 if the cluster is healthy, 1 if it is ordering
    /// transactions but has a problem, 69 if it is not ordering or its state is unknown, and 77 if permission is denied
    #[arg(long, conflicts_with_all = ["details", "files"])]
    check: bool,
    /// With --check, report service problems only as warnings, so that they do not block a rolling restart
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
