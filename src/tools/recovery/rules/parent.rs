//! Brings the parent's ledger to the cut.

use ordain_archive::Files;
use ordain_archive::chain::Piece;
use ordain_archive::offline::Lineage;
use ordain_types::{Instance, OrderNo, Timestamp};

use super::choice::{Backup, Choice};
use super::replay::{Stop, continue_to};
use super::request::Request;
use super::sources::Sources;
use crate::archives::{Archives, lineage_of};
use crate::error::{Error, refused};
use crate::notices::Notices;

/// An instance, as far as a successor will continue it.
pub struct Parent<F = Box<dyn Files>> {
    pub sources: Sources,
    pub archives: Archives<F>,
    /// The time of the first transaction after the cut, if an archive has it.
    pub(super) first_lost_at: Option<Timestamp>,
}

/// The newest backup, if the restore starts from an older one because of `--to`. It shows which way the history has
/// gone, but counts only if its history includes the restore's start: all of `instance` up to `start_order`.
fn later_backup(choice: &Choice, instance: Instance, start_order: OrderNo) -> Option<&Backup> {
    if choice.newest.path == choice.base.path {
        return None;
    }
    let last_shared = choice.newest.lineage.shared_with(instance)?;
    (last_shared >= start_order.get()).then_some(&choice.newest)
}

impl<F: Files> Parent<F> {
    /// Brings the ledger of `sources` to the cut, the last transaction that the successor takes over. Unless the
    /// restore is lossless, the archives' later transactions are replayed for that.
    ///
    /// `archives` are those that the operator has given. There is a `choice` if a source is a directory of backups.
    pub fn at_cut(
        sources: Sources,
        archives: Archives<F>,
        choice: Option<&Choice>,
        request: Request<'_>,
        notices: Notices,
    ) -> Result<Self, Error> {
        let mut parent = Self { sources, archives, first_lost_at: None };
        // Only journals can show that nothing is lost, so a lossless restore ends where they end.
        if !request.is_lossless {
            // Otherwise the replay would copy every transaction into a standby's backlog.
            parent.archives.remove_standby_cursors(&mut parent.sources.recovered);
            parent.continue_with_archives(request, choice, notices)?;
        }
        Ok(parent)
    }

    /// Continues the recovered ledger with the archives' transactions, up to `request.to` if that is given.
    fn continue_with_archives(
        &mut self,
        request: Request<'_>,
        choice: Option<&Choice>,
        notices: Notices,
    ) -> Result<(), Error> {
        let start_time = self.time_of_sources();
        let recovered = &mut self.sources.recovered;
        let start_order = recovered.ledger().last_order();
        let mut lineage = lineage_of(recovered);
        let later = choice.and_then(|choice| later_backup(choice, lineage.instance, start_order));
        if let Some(later) = later {
            // The archives may hold several branches. Anchors are transactions that the replayed branch must agree
            // with, so those of both ends select the branch that leads from this ledger to the later backup.
            lineage = Lineage { anchors: [&later.lineage.anchors[..], &lineage.anchors].concat(), ..later.lineage };
            let path = later.path.display();
            notices.note(format_args!(
                "--to refers to a point in the history that leads to the newest backup, {path} (instance {})",
                lineage.instance
            ));
        }

        if let Stop::Reached(time) = continue_to(&mut self.archives, recovered, &lineage, request.to, notices)? {
            self.first_lost_at = Some(time);
        }
        if recovered.ledger().last_order() > start_order {
            self.sources.newest = "the archive".into();
        }
        if let Some(later) = later {
            // The later backup may be of a descendant of the ledger's instance. The restore continues that descendant,
            // so the state takes over its instance, its number of servers and its ancestry.
            recovered.pass_to(lineage.instance, later.header.servers.len(), &lineage.ancestry);
            self.sources.headers.push(later.header.clone());
        }
        self.check_newer_instances(request, choice, start_time, notices)
    }

    /// The time after which a successor of the sources may have begun. That is the ledger's time, or the date of a
    /// backup if that is earlier, since cluster time may have run ahead of the clock that dated the backup.
    fn time_of_sources(&self) -> Timestamp {
        let ledger_time = self.sources.recovered.ledger().time();
        self.sources.headers.iter().map(|header| header.written).fold(ledger_time, Ord::min)
    }

    /// Fails if the archives have newer files of an instance outside this lineage, or warns if the operator has chosen
    /// to lose them. Such files may be all that shows a successor which has had no backup yet.
    ///
    /// `start_time` is the ledger's time before the archives continued it, or the date of a backup if that is earlier.
    /// There is a `choice` if a source is a directory of backups.
    fn check_newer_instances(
        &mut self,
        request: Request<'_>,
        choice: Option<&Choice>,
        start_time: Timestamp,
        notices: Notices,
    ) -> Result<(), Error> {
        let lineage = lineage_of(&self.sources.recovered);
        let newer = self.newer_pieces_outside(&lineage, start_time)?;
        for pieces in newer.chunk_by(|one, next| one.name.instance == next.name.instance) {
            let other = pieces[0].name.instance;
            let found = format!(
                "you are restoring instance {}, but the archive has newer files of instance {other}. An earlier \
                 restore may have created that newer instance. To keep its transactions, restore from one of its \
                 backups, or from the file that the earlier restore wrote",
                lineage.instance
            );
            let advice = "To discard everything that the newer instance has ordered";
            // Without `--to`, the operator has not agreed to leave anything behind.
            if request.to.is_none() {
                let cut = self.sources.recovered.ledger().last_order();
                return Err(refused(format!("{found}. {advice}, give --to with a number up to {cut}")));
            }
            // Whoever names a backup has chosen its history. A directory stands for the newest.
            let is_history_chosen = choice.is_none() || request.confirmed.contains(&other);
            let contradicts_ledger = self.any_contradicts(&lineage, pieces)?;
            if contradicts_ledger && !is_history_chosen {
                let why = format!(
                    "{found}. {advice}, add --yes {other} as well. Giving --to is not enough here, because the two \
                     instances' histories diverge before that point"
                );
                return Err(refused(why));
            }
            notices.warn(format_args!(
                "{found}. Otherwise, this restore discards everything that the newer instance has ordered"
            ));
        }
        Ok(())
    }

    /// The archived pieces of instances outside `lineage` that end later than the ledger, sorted by instance. For a
    /// possible successor, it is enough to end after `start_time`, the time of the sources before archives were
    /// replayed.
    fn newer_pieces_outside(&mut self, lineage: &Lineage, start_time: Timestamp) -> Result<Vec<Piece>, Error> {
        let ledger = self.sources.recovered.ledger();
        // These instances provably share a transaction with ours, so each may be a successor.
        let kin = self.archives.read(|copies| copies.kin_of(vec![lineage.instance]))?;
        let is_newer = |piece: &&Piece| {
            // The replay may have added transactions that a successor had cut off. If a fast clock stamped those, the
            // ledger's time is now later than the successor's files, and would hide them.
            let since = if kin.contains(&piece.name.instance) { start_time } else { ledger.time() };
            lineage.shared_with(piece.name.instance).is_none() && piece.last.ts > since
        };
        let pieces = self.archives.files().iter().filter_map(|file| file.piece.as_ref());
        let mut newer: Vec<Piece> = pieces.filter(is_newer).cloned().collect();
        newer.sort_by_key(|piece| piece.name.instance);
        Ok(newer)
    }

    /// Whether any of another instance's `pieces` forks from `lineage`. All are compared, since its first ones may
    /// hold only what it has inherited.
    fn any_contradicts(&mut self, lineage: &Lineage, pieces: &[Piece]) -> Result<bool, Error> {
        let mut contradicts = false;
        for piece in pieces {
            contradicts |= self.archives.read(|copies| copies.contradicts(&lineage.anchors, piece))?;
        }
        Ok(contradicts)
    }
}
