//! What a successor inherits of its parent's archives, and which of that its cursors need.
//!
//! **Invariant**: only files of the ledger's own history count. **Not here**: copying them (`restore::transfer`).

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;

use ordain_archive::Files;
use ordain_archive::chain::Piece;
use ordain_archive::holdings::{Extent, Numbers, Survey};
use ordain_archive::offline::{History, Rival, cover, numbers_in};
use ordain_archive::rules::held::survey;
use ordain_protocol::ledger::Ledger;
use ordain_protocol::restore::RecoveredState;
use ordain_types::{Instance, OrderNo};
use ordain_wire::transaction::TransactionView;

use crate::archives::{Archives, lineage_of, list_of};
use crate::error::Error;
use crate::notices::Notices;
use crate::sequences::{Checklist, Sequences};

/// What some archives hold of a ledger's history.
pub struct InheritedArchives<F = Box<dyn Files>> {
    pub(crate) archives: Archives<F>,
    /// Those that begin at or before the cut.
    pub(crate) pieces: Vec<Piece>,
    pub(crate) instance: Instance,
    pub(crate) cut: u64,
    /// The order numbers that the successor must get.
    needed: Numbers,
    /// What cursors need, and neither the files nor the ledger have.
    pub(crate) lacking: Sequences,
    /// The piece that goes furthest beyond the cut.
    furthest: Option<Piece>,
    /// A newer branch that contradicts the ledger.
    rival: Option<Rival>,
}

impl<F: Files> InheritedArchives<F> {
    /// Finds the archived pieces up to the cut, which numbers in them the cursors need, and which are lacking.
    /// Checks every byte of the needed files, also in a server's own archive: the others may be wiped afterwards.
    pub(crate) fn of(mut archives: Archives<F>, recovered: &RecoveredState, notices: Notices) -> Result<Self, Error> {
        let ledger = recovered.ledger();
        let cut = ledger.last_order().get();
        let History { mut pieces, rival, abandoned, .. } =
            archives.read(|copies| copies.history(&lineage_of(recovered)))?;
        if let Some(dir) = abandoned.iter().find_map(|name| archives.found_in(name)) {
            notices.warn(format_args!(
                "skipping some files of the archive in {}, because they belong to a different, older history",
                dir.display()
            ));
        }
        // Two branches that part after the cut both agree with the ledger.
        let rival = rival.filter(|rival| rival.fork.ours.order.min(rival.fork.theirs.order) <= cut);
        // Pieces beyond the cut are not inherited. The furthest is noted, to tell the operator what the restore loses.
        let furthest =
            pieces.iter().filter(|piece| piece.last.order > cut).max_by_key(|piece| piece.last.order).cloned();
        pieces.retain(|piece| piece.first.order <= cut);
        let mut inherited = Self {
            archives,
            pieces,
            instance: recovered.instance(),
            cut,
            needed: Numbers::default(),
            lacking: Sequences::default(),
            furthest,
            rival,
        };
        inherited.find_needed(ledger)?;
        Ok(inherited)
    }

    /// Sets `needed` and `lacking`: what the ledger's cursors have yet to read from archives, and what no source has.
    ///
    /// Besides the files, there is `archives.unarchived`: transactions that no file had, and that were copied out of
    /// the ledger before a replay could evict them. Only those that are still of use are kept.
    fn find_needed(&mut self, ledger: &Ledger) -> Result<(), Error> {
        let Some(first_needed) = self.first_needed(ledger) else {
            // No cursor reads from an archive.
            self.trim_unarchived(ledger);
            return Ok(());
        };
        // Damaged pieces are dropped first, so that the steps below rely only on what can be read.
        self.verify_from(first_needed)?;
        let needed_unarchived = self.trim_unarchived(ledger);
        self.needed = self.held().within(first_needed..=self.cut).with(&needed_unarchived);
        // A hole need not matter: it may have had only other participants' transactions. Reading the files shows that.
        let files_have_holes = !self.survey(ledger).unknown.is_empty();
        if files_have_holes {
            self.lacking = self.find_lacking(ledger, first_needed)?;
        }
        Ok(())
    }

    /// One extent for each run of numbers in each piece. Every run gets the time of its piece's end as its last.
    fn extents(&self) -> Vec<Extent> {
        let mut extents = Vec::new();
        for piece in &self.pieces {
            for run in &piece.runs {
                let first_ts = (*run.start() == piece.first.order).then_some(piece.first.ts);
                extents.push(Extent { first: *run.start(), last: *run.end(), first_ts, last_ts: piece.last.ts });
            }
        }
        extents
    }

    fn survey(&self, ledger: &Ledger) -> Survey {
        ledger.archive_need().map(|need| survey(need, &self.extents(), &Numbers::default())).unwrap_or_default()
    }

    /// The first order number that a cursor in the archive may need, whether a file has it or not.
    fn first_needed(&self, ledger: &Ledger) -> Option<u64> {
        // Also what memory still retains: the successor may have less of it, and no backlog protects that.
        let mut need = ledger.archive_need()?;
        need.last = ledger.last_order();
        let survey = survey(need, &self.extents(), &Numbers::default());
        survey.held.with(&survey.unknown).first()
    }

    /// Checks every byte of the pieces that reach the number `first`, and keeps only what is sound of those.
    fn verify_from(&mut self, first: u64) -> Result<(), Error> {
        for piece in std::mem::take(&mut self.pieces) {
            if piece.last.order < first {
                self.pieces.push(piece);
            } else if let Some(sound) = self.archives.read(|copies| copies.verify(&piece))? {
                self.pieces.push(sound);
            }
        }
        Ok(())
    }

    /// Keeps only those unarchived transactions that no file holds, and that a cursor still needs from an archive. After
    /// a failover, those that the ledger has evicted stay too, for retries. Returns the numbers that cursors need.
    fn trim_unarchived(&mut self, ledger: &Ledger) -> Numbers {
        let held = self.held();
        // The key is a participant, or `None` for the cursors that follow the whole order.
        let needed: BTreeMap<_, _> = ledger.sequences_in_archives().collect();
        let has_need = |sequence, number| needed.get(&sequence).is_some_and(|numbers| numbers.contains(&number));
        let is_needed = |transaction: &TransactionView<'_>| {
            has_need(None, transaction.order.get())
                || transaction.parts().any(|(id, seq)| has_need(Some(id), seq.get()))
        };
        let keeps_evicted = self.archives.has_standby();
        let unarchived = &mut self.archives.unarchived;
        unarchived.retain(|transaction| {
            let is_for_retries = keeps_evicted && transaction.order < ledger.retained_from();
            !held.contains(transaction.order.get()) && (is_needed(transaction) || is_for_retries)
        });
        let numbers = unarchived.transactions().filter(is_needed).map(|transaction| transaction.order.get());
        numbers.map(|order| order..=order).collect()
    }

    /// The numbers that cursors need, and that neither `self.archives` nor the ledger has.
    fn find_lacking(&mut self, ledger: &Ledger, first_needed: u64) -> Result<Sequences, Error> {
        let mut checklist = Checklist::new(ledger.sequences_in_archives().collect());
        let mut note = |transaction: &TransactionView<'_>| {
            checklist.note(transaction.order.get(), transaction.parts().map(|(id, seq)| (id, seq.get())));
        };
        // A number may be in three places: among the unarchived transactions, in a file, or in a retained record.
        for transaction in self.archives.unarchived.transactions() {
            note(&transaction);
        }
        self.follow(first_needed, &mut |transaction| {
            note(transaction);
            ControlFlow::Continue(())
        })?;
        for record in (ledger.retained_from().get()..=self.cut).filter_map(|order| ledger.record(OrderNo::new(order))) {
            checklist.note(record.order().get(), record.parts().map(|part| (part.id, part.seq.get())));
        }
        Ok(checklist.missing())
    }

    /// Visits the transactions in the files once each, in their order, from the number `first` on.
    pub fn follow(
        &mut self,
        first: u64,
        visit: &mut dyn FnMut(&TransactionView<'_>) -> ControlFlow<()>,
    ) -> Result<(), Error> {
        self.archives.read(|copies| copies.follow(&self.pieces, first, visit))
    }

    /// All numbers up to the cut that the archives hold.
    #[must_use]
    pub fn held(&self) -> Numbers {
        numbers_in(&self.pieces).within(0..=self.cut)
    }

    #[must_use]
    pub const fn needed(&self) -> &Numbers {
        &self.needed
    }

    /// The pieces that a successor's file encloses: those that cursors need, and after a failover also the newest
    /// others, up to `limit` bytes in all. Without those, a retry would not find its place (R-STANDBY-PLACES).
    #[must_use]
    pub fn pieces_to_enclose(&self, limit: u64) -> Vec<&Piece> {
        let mut chosen = cover(&self.pieces, &self.needed);
        if !self.archives.has_standby() {
            return chosen;
        }
        let mut bytes: u64 = chosen.iter().map(|piece| piece.size).sum();
        // The newest come first.
        for piece in cover(&self.pieces, &self.held().without(&numbers_in(chosen.iter().copied()))) {
            bytes = bytes.saturating_add(piece.size);
            if bytes > limit {
                break;
            }
            chosen.push(piece);
        }
        chosen
    }

    #[must_use]
    pub const fn is_of_standby(&self) -> bool {
        self.archives.has_standby()
    }

    /// The numbers that such a file has, in its archive files.
    #[must_use]
    pub fn enclosed(&self, limit: u64) -> Numbers {
        numbers_in(self.pieces_to_enclose(limit)).with(&self.archives.unarchived.numbers())
    }

    /// An archive that goes beyond the cut, and its last number.
    pub(crate) fn beyond(&self) -> Option<(&Path, u64)> {
        self.furthest.as_ref().map(|piece| (self.archives.dir_of(piece), piece.last.order))
    }

    /// A newer branch that contradicts the ledger, in words.
    pub(crate) fn dispute(&self) -> Option<String> {
        let Rival { fork, files, .. } = self.rival.as_ref()?;
        let place = self.overlooked_rival().map(|dir| format!(" in {}", dir.display())).unwrap_or_default();
        let files = list_of(files.iter().copied());
        Some(format!(
            "the archive{place} shows that the instance was rolled back, so it has two histories: {fork}. The second \
             history is newer, and is stored in {files}"
        ))
    }

    /// Where that branch is, if the operator has not given it.
    pub(crate) fn overlooked_rival(&self) -> Option<&Path> {
        self.rival.as_ref()?.files.iter().find_map(|name| self.archives.found_in(name))
    }

    /// What cursors need and would not get, in words.
    #[must_use]
    pub fn lack(&self) -> Option<String> {
        if self.lacking.is_empty() {
            return None;
        }
        Some(format!("registered readers still need transactions that the available archives lack: {}", self.lacking))
    }
}
