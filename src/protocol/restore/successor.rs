//! R-SUCCEED: the first state of a successor.
//!
//! **How.** Each server gets the journal that it would have left, had the successor formed with this ledger and stopped
//! at once. So the servers start as heirs (R-HEIR), and a restore adds no step to the protocol.

use alloc::vec;
use alloc::vec::Vec;

use ordain_types::{FrameNo, Incarnation, Instance, ServerId};
use ordain_wire::history::Ancestry;
use ordain_wire::snapshot::{Moment, Row, StreamRow};

use super::remains::Remains;
use crate::configuration::Configuration;
use crate::journal::record::Kind;
use crate::ledger::Ledger;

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
    /// ones that their servers wrote. Returns `None` if they are then no majority, or `servers` is out of range.
    #[must_use]
    pub fn new(parent: Remains, instance: Instance, servers: usize, is_lossless: bool) -> Option<Self> {
        Self::in_place_of(&[], parent, instance, servers, is_lossless)
    }

    /// Like [`Self::new`], where other restores are given up for this one. Their clients then learn what they share with it.
    #[must_use]
    pub fn in_place_of(
        branches: &[(Instance, Ancestry)],
        parent: Remains,
        instance: Instance,
        servers: usize,
        is_lossless: bool,
    ) -> Option<Self> {
        let parent = if is_lossless { parent.has_majority().then(|| parent.deliver_all())? } else { parent };
        let (id, mut ledger) = (parent.instance(), parent.into_ledger());
        ledger.succeed(id, is_lossless);
        branches.iter().for_each(|(branch, its)| ledger.note_branch(*branch, its));
        ledger.settle_data(servers);
        Self::again(Remains::of_ledger(instance, servers, ledger))
    }

    /// The successor whose [rows](Self::rows) were read back.
    #[must_use]
    pub fn again(own: Remains) -> Option<Self> {
        let founders: Vec<_> = (1..=own.servers() as u64).map(Incarnation::new).collect();
        let (first, mut ledger) = (Configuration::genesis(own.instance(), &founders)?, own.into_ledger());
        Some(Self { first, limits: encode([Row::Limits(ledger.limits_row())]), slices: slices(&mut ledger), ledger })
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
        let founder = self.first.incarnation(server).unwrap_or_default().get().to_le_bytes();
        append(Kind::CheckpointAfterGap, &[&[1][..], &founder, &rows].concat());
        self.slices.iter().for_each(|rows| append(Kind::Rows, rows));
        append(Kind::CheckpointEnd, &[]);
    }
}

fn slices(ledger: &mut Ledger) -> Vec<Vec<u8>> {
    let (snapshot, mut all, mut next) = (ledger.begin_snapshot(), Vec::new(), 0);
    while next < snapshot.end() {
        let (mut slice, mut len) = (vec![0; SLICE_BYTES], 0);
        let write = |row: &Row| row.write(&mut slice[len..]).map(|written| len += written).is_some();
        next = ledger.tell(&snapshot, next, u64::MAX, write).expect("the ledger does not change");
        slice.truncate(len);
        all.push(slice);
    }
    all
}

fn encode(rows: impl IntoIterator<Item = Row>) -> Vec<u8> {
    let one = |row: Row| {
        let mut bytes = vec![0; row.bytes()];
        row.write(&mut bytes).expect("the memory is of its size");
        bytes
    };
    rows.into_iter().flat_map(one).collect()
}
