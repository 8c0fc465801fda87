//! R-SUCCEED: the first state of a successor.
//!
//! **How.** Each server gets the journal that it would have left, had the successor formed with this ledger and stopped
//! at once. So the servers start as heirs (R-HEIR), and a restore adds no step to the protocol.

use alloc::vec;
use alloc::vec::Vec;

use ordain_types::{FrameNo, Incarnation, Instance, ServerId};
use ordain_wire::history::Ancestry;
use ordain_wire::snapshot::{Moment, Row, StreamRow};

use super::recovered_state::RecoveredState;
use crate::configuration::Configuration;
use crate::journal::record::Kind;
use crate::ledger::Ledger;
use crate::state_transfer::row_writer::RowWriter;

const SLICE_BYTES: usize = 32 << 10;

/// A new instance, and the ledger that it begins with.
#[derive(Debug)]
pub struct Successor {
    first: Configuration,
    ledger: Ledger,
    limits: Vec<u8>,
    /// The ledger's other rows, in slices. They are encoded once for the file and for all journals.
    slices: Vec<Vec<u8>>,
}

impl Successor {
    /// Continues `parent` as `instance`, which must be random. `is_lossless` asserts that its journals are the last
    /// ones that their servers wrote, or that it has ended for a move. Returns `None` if they are then no majority, or
    /// `servers` is out of range.
    #[must_use]
    pub fn new(parent: RecoveredState, instance: Instance, servers: usize, is_lossless: bool) -> Option<Self> {
        Self::in_place_of(&[], parent, instance, servers, is_lossless)
    }

    /// Like [`Self::new`], where other restores are given up for this one. Their clients then learn what they share
    /// with it.
    #[must_use]
    pub fn in_place_of(
        branches: &[(Instance, Ancestry)],
        mut parent: RecoveredState,
        instance: Instance,
        servers: usize,
        is_lossless: bool,
    ) -> Option<Self> {
        if is_lossless && !parent.is_moved() {
            // Only a majority's journals are sure to have every decided frame (R-CUT).
            if !parent.has_majority() {
                return None;
            }
            parent = parent.deliver_all();
        }
        let parent_instance = parent.instance();
        let mut ledger = parent.into_ledger();
        ledger.succeed(parent_instance, is_lossless);
        for (branch, ancestry) in branches {
            ledger.note_branch(*branch, ancestry);
        }
        ledger.settle_data(servers);
        Self::again(RecoveredState::of_ledger(instance, servers, ledger))
    }

    /// The successor whose [rows](Self::rows) were read back.
    #[must_use]
    pub fn again(recovered: RecoveredState) -> Option<Self> {
        let founders: Vec<_> = (1..=recovered.servers() as u64).map(Incarnation::new).collect();
        let first = Configuration::genesis(recovered.instance(), &founders)?;
        let mut ledger = recovered.into_ledger();
        let limits = encode([Row::Limits(ledger.limits_row())]);
        let slices = slices(&mut ledger);
        Some(Self { first, ledger, limits, slices })
    }

    /// Its first configuration. No process has the incarnations that this names.
    #[must_use]
    pub fn configuration(&self) -> &Configuration {
        &self.first
    }

    /// Its ledger, whose last number is the cut.
    #[must_use]
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// The rows of a backup, in slices.
    pub fn rows(&self) -> impl Iterator<Item = &[u8]> {
        [&self.limits].into_iter().chain(&self.slices).map(Vec::as_slice)
    }

    /// Passes the head and the body of each record of a server's first journal to `append`.
    pub fn records(&self, server: ServerId, append: &mut dyn FnMut(&[u8], &[u8])) {
        let mut append = |kind: Kind, body: &[u8]| append(&kind.head(body), body);
        let time = self.ledger.time();
        let moment = Moment { hlc: time, max_ts: time, merged: (time, ServerId::default()) };
        let head = [Row::Configuration(self.first.body()), Row::Moment(moment), Row::Limits(self.ledger.limits_row())];
        let empty = |stream| Row::Stream(StreamRow { stream, next: FrameNo::new(1), ..StreamRow::default() });
        let rows = encode(head.into_iter().chain(self.first.rows().iter().map(|row| empty(row.stream))));
        // The founder is named as the journal's only writer, which makes the first process its heir.
        let writer_count = [1];
        let founder = self.first.incarnation(server).unwrap_or_default().get().to_le_bytes();
        append(Kind::CheckpointAfterGap, &[&writer_count[..], &founder, &rows].concat());
        for slice in &self.slices {
            append(Kind::Rows, slice);
        }
        append(Kind::CheckpointEnd, &[]);
    }
}

/// The rows of a snapshot of the ledger, in pieces of at most `SLICE_BYTES`.
fn slices(ledger: &mut Ledger) -> Vec<Vec<u8>> {
    let snapshot = ledger.begin_snapshot();
    let mut all = Vec::new();
    let mut next = 0;
    while next < snapshot.end() {
        let mut slice = vec![0; SLICE_BYTES];
        let mut writer = RowWriter::new(&mut slice);
        next = ledger.tell(&snapshot, next, u64::MAX, |row| writer.put(row)).expect("the ledger does not change");
        let len = writer.len();
        slice.truncate(len);
        all.push(slice);
    }
    all
}

fn encode(rows: impl IntoIterator<Item = Row>) -> Vec<u8> {
    let encode_row = |row: Row| {
        let mut bytes = vec![0; row.bytes()];
        row.write(&mut bytes).expect("the memory is of its size");
        bytes
    };
    rows.into_iter().flat_map(encode_row).collect()
}
