//! Judges a restore whose cut is known, and says what it would make.
//!
//! **Invariant**: a successor comes only from [`Plan::approve`], so only once the parent is silent and confirmed as
//! ended.

use std::path::PathBuf;

use ordain_archive::Files;
use ordain_journal::Storage;
use ordain_journal::backup::Header;
use ordain_protocol::restore::{RecoveredState, Successor};
use ordain_server::startup::holding::Holding;
use ordain_types::{Instance, Timestamp, majority_of, mutate};
use ordain_wire::history::Ancestry;

use super::cursors::warn_of_cursors;
use super::inherited::InheritedArchives;
use super::left_behind::LeftBehind;
use super::parent::Parent;
use super::request::{Request, Running};
use crate::error::{Error, misused, refused};
use crate::notices::Notices;

/// What the host shows beyond the sources.
pub struct Host<S> {
    pub holdings: Vec<Holding<S>>,
    pub running: Vec<Running>,
    /// A state directory or a source that a server has open.
    pub in_use: Option<PathBuf>,
    /// The command writes a file for all servers, or installs all itself.
    pub serves_all_servers: bool,
}

/// What a restore would do.
pub struct Plan<F = Box<dyn Files>> {
    /// The parent, at the cut.
    pub recovered: RecoveredState,
    /// The source that reaches the cut.
    pub newest: PathBuf,
    /// The time of the first transaction after the cut, if an archive has it.
    pub first_lost_at: Option<Timestamp>,
    pub inherited: InheritedArchives<F>,
    pub is_lossless: bool,
    header: Header,
    /// The instances of other restores, which this one gives up.
    branches: Vec<(Instance, Ancestry)>,
    /// The plan is worth showing although it must not be executed yet.
    permission: Result<(), Error>,
}

/// A restore that may be executed.
pub struct Approved<F = Box<dyn Files>> {
    pub header: Header,
    pub successor: Successor,
    pub inherited: InheritedArchives<F>,
}

impl<F: Files> Plan<F> {
    /// Checks what the restore would lose. A parent that runs, or is not confirmed as ended, fails only `approve`.
    /// `header` is that of the successor's file, and so gives its instance and its servers.
    pub fn new<S: Storage>(
        parent: Parent<F>,
        header: Header,
        host: Host<S>,
        request: Request<'_>,
        notices: Notices,
    ) -> Result<Self, Error> {
        let Parent { sources, archives, first_lost_at } = parent;
        let is_lossless = request.is_lossless;
        let mut recovered = sources.recovered;
        assert_eq!(header.parent, recovered.instance());
        check_parent(&recovered, &host.holdings, header.servers.len(), request.confirmed)?;
        // R-MOVE: nothing follows the last state before a move, so a backup of it loses nothing.
        if is_lossless && (recovered.has_majority() || !recovered.is_moved()) {
            check_majority(&recovered, archives.has_standby())?;
            recovered = recovered.deliver_all();
        }
        recovered.settle_backlogs();
        recovered.end_move();
        // A roster in a server's archive may have brought such a cursor back during the replay.
        archives.remove_standby_cursors(&mut recovered);
        let inherited = InheritedArchives::of(archives, &recovered, notices)?;

        let stopped = check_is_stopped(&host);
        let left_behind = LeftBehind::of(host.holdings, &header, recovered.ledger(), notices);
        // The files of a running server are bound to go beyond the cut.
        if stopped.is_ok() {
            left_behind.check(is_lossless, notices)?;
            check_lost_branch(&inherited, is_lossless, notices)?;
            check_cursor_needs(&inherited, request, notices)?;
            warn_of_cursors(recovered.ledger(), notices);
            // If --to has set the cut, the operator has chosen to lose what follows.
            if first_lost_at.is_none() {
                check_later_archive(&inherited, is_lossless, notices)?;
            }
        }
        let permission =
            stopped.and_then(|()| check_confirmed(header.parent, request.confirmed, host.serves_all_servers));
        let branches = left_behind.branches;
        Ok(Self {
            recovered,
            newest: sources.newest,
            first_lost_at,
            inherited,
            is_lossless,
            header,
            branches,
            permission,
        })
    }

    /// Makes the successor, unless a server still runs or the operator has not confirmed.
    pub fn approve(self) -> Result<Approved<F>, Error> {
        let Self { recovered, inherited, is_lossless, header, branches, permission, .. } = self;
        permission?;
        let cut = recovered.ledger().last_order();
        let successor =
            Successor::in_place_of(&branches, recovered, header.instance, header.servers.len(), is_lossless)
                .expect("the majority and the number of servers were checked");
        assert_eq!(successor.ledger().last_order(), cut, "the cut is the one that was shown");
        Ok(Approved { header, successor, inherited })
    }
}

/// Fails if `--yes` names other instances, and not the sources'.
fn check_parent<S: Storage>(
    recovered: &RecoveredState,
    holdings: &[Holding<S>],
    servers: usize,
    confirmed: &[Instance],
) -> Result<(), Error> {
    let parent = recovered.instance();
    if confirmed.contains(&parent) {
        return Ok(());
    }
    let Some(other) = confirmed.first() else { return Ok(()) };
    let is_ready = |holding: &&Holding<S>| holding.named == parent && holding.has_vote_in(parent);
    let is_done = holdings.iter().filter(is_ready).count() >= majority_of(servers);
    let names_ancestor = confirmed.iter().any(|named| recovered.ledger().ancestry().has(*named));
    let more = if !names_ancestor {
        &format!(". If these are the right sources, and {parent} has stopped for good, add --yes {parent}")
    } else if is_done {
        ". You do not need to restore again: the sources' instance comes from an earlier restore, and that restore is \
         done. Just start the servers"
    } else {
        ", which an earlier restore created. To finish that restore, install the file that it wrote on each server \
         with `ordain install-successor FILE`. Then start the servers"
    };
    Err(misused(format!("--yes names {other}, but the sources belong to instance {parent}{more}")))
}

fn check_confirmed(parent: Instance, confirmed: &[Instance], serves_all_servers: bool) -> Result<(), Error> {
    const WITH_OUT: &str = "All servers must start from the same restored state, so run this command only once, with \
        --out FILE and without --id. Then install that file on each host";
    if !confirmed.contains(&parent) {
        let ask = "you must confirm that the old cluster has stopped. None of its servers answers, but an unreachable \
            server could still be running. Once you are sure that every old server has stopped for good, add --yes";
        let also = if serves_all_servers { String::new() } else { format!(". {WITH_OUT}") };
        return Err(misused(format!("{ask} {parent}{also}")));
    }
    if !serves_all_servers {
        return Err(Error::usage(format!(
            "nothing was changed: this command would restore only some of the servers. {WITH_OUT}"
        )));
    }
    Ok(())
}

fn check_majority(recovered: &RecoveredState, has_standby: bool) -> Result<(), Error> {
    if recovered.has_majority() {
        return Ok(());
    }
    if has_standby && recovered.voters().is_empty() {
        return Err(refused(
            "--lossless: this standby does not have the first site's last state. For a planned move, start the \
             follower, and run `ordain stop --all --standby DIR` first. If the first site is lost, restore without \
             --lossless",
        ));
    }
    let servers = recovered.servers();
    let (found, which) = match recovered.voters().len() {
        enough if enough >= majority_of(servers) => {
            ("another source shows that the journals you gave are old copies".to_owned(), "the current")
        }
        found => (format!("the sources include only {found}"), "more"),
    };
    Err(refused(format!(
        "--lossless needs intact, up-to-date journals from {} of the {servers} old servers, but {found}. Give {which} \
         state directories, or restore without --lossless",
        majority_of(servers)
    )))
}

/// Fails if any server answers, or has its files open. A drill passes: it has another key, so the cluster that it
/// rehearses does not answer it.
fn check_is_stopped<S>(host: &Host<S>) -> Result<(), Error> {
    let running: Vec<_> =
        host.running.iter().map(|server| format!("{} (instance {})", server.at, server.instance)).collect();
    if !running.is_empty() {
        return Err(refused(format!(
            "a server is still running at {}. Save its state with `ordain backup FILE --server N`, and stop it",
            running.join(", ")
        )));
    }
    match &host.in_use {
        Some(dir) => Err(refused(format!("the server that uses {} is still running; stop it", dir.display()))),
        None => Ok(()),
    }
}

/// A restore that promises to lose nothing fails if an archive goes beyond its cut, and any other warns.
fn check_later_archive<F: Files>(
    inherited: &InheritedArchives<F>,
    is_lossless: bool,
    notices: Notices,
) -> Result<(), Error> {
    let Some((dir, last)) = inherited.beyond() else { return Ok(()) };
    mutate!(HeedLaterArchive => return Ok(()));
    let newer = format!(
        "this restore would lose transactions: the archive in {} continues past the restore point, to number {last}",
        dir.display()
    );
    if is_lossless {
        let fix = "Restore from the current journals. If you do not have them, add that archive as a source, and \
            restore without --lossless";
        return Err(refused(format!("{newer}. This shows that the journals are old copies. {fix}")));
    }
    notices.warn(format_args!("{newer}. You may lose fewer transactions if you add that archive as a source"));
    Ok(())
}

/// Fails if cursors need transactions that no source has, unless the operator allows such gaps.
fn check_cursor_needs<F: Files>(
    inherited: &InheritedArchives<F>,
    request: Request<'_>,
    notices: Notices,
) -> Result<(), Error> {
    let Some(lack) = inherited.lack() else { return Ok(()) };
    let fix = "Add a server's archive.dir (or a copy of it) as a source";
    if request.is_lossless {
        return Err(refused(format!("{lack}. {fix}, or restore with --allow-gaps instead of --lossless")));
    }
    if !request.allows_gaps {
        return Err(refused(format!(
            "{lack}. {fix}. If no copy of those transactions is left, add --allow-gaps to restore without them"
        )));
    }
    notices.warn(format_args!(
        "{lack}. Those readers will get an error when they reach the gap, unless you copy the missing archive files \
         into a server's archive.dir"
    ));
    Ok(())
}

/// Fails if an archive shows that the ledger is of the lost branch of a rollback. It only warns if loss is allowed and
/// the operator has given that archive, since the replay has then judged the dispute.
fn check_lost_branch<F: Files>(
    inherited: &InheritedArchives<F>,
    is_lossless: bool,
    notices: Notices,
) -> Result<(), Error> {
    let Some(dispute) = inherited.dispute() else { return Ok(()) };
    let is_archive_given = || inherited.overlooked_rival().is_none();
    if is_lossless || !is_archive_given() {
        let fix = "You are restoring the first history. To continue with it, move the second history's archive files \
            elsewhere. To restore the second history instead, give its archive and one of its backups as the sources";
        return Err(refused(format!("{dispute}. {fix}")));
    }
    notices.warn(format_args!("{dispute}. This restore discards that history"));
    Ok(())
}
