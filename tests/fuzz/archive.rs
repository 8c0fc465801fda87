//! A few files of an archive, whose checksums are right: as the commands read them, and as a server looks into them.
//!
//! An input is a list of blocks, each with a kind (1 byte) and a length (2). The files are built from those by
//! `docs/reference/archive-format.md`.

use std::ops::ControlFlow;

use ordain_archive::offline::{Copies, Copy, Depth, Lineage, cover, numbers_in};
use ordain_archive::{Files, Kind, Memory, Name};
use ordain_protocol::restore::Roster;
use ordain_types::{Instance, NodeId, OrderNo, ParticipantSeq, Principal, Timestamp, TxId};
use ordain_wire::transaction::{self, TRANSACTION_MAX, TransactionView};
use xxhash_rust::xxh3::xxh3_64;

const INSTANCE: Instance = Instance::new(6);
const SALT: u32 = 0x5c0f_fee5;
const FILES_MAX: usize = 4;

/// It begins a file, and has its first number, its last number and timestamp, and its ending.
const FILE: u8 = 0;
const RECORD: u8 = 1;
/// An origin, a roster, a page of the index, or the trailer. Blocks of any later kind get no checksum.
const INVERTED: u8 = 2;

fn hash(bytes: &[u8], salt: u64) -> u32 {
    ((xxh3_64(bytes) ^ salt).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32
}

fn begin_file(disk: &mut Memory, block: &[u8]) -> Option<Name> {
    let [first, last, ts, ending] = *block.first_chunk()?;
    let kind = [Kind::Closed, Kind::Open, Kind::Damaged, Kind::Lost][usize::from(ending % 4)];
    let name = Name {
        first: first.into(),
        last: last.into(),
        ts: Timestamp::new(ts.into()),
        instance: INSTANCE,
        salt: SALT,
        kind,
    };
    Name::parse(&name.to_string())?;
    disk.create(&name).ok()?;
    let header = [&b"ORDAINAR"[..], &1_u32.to_le_bytes(), &SALT.to_le_bytes(), &INSTANCE.get().to_le_bytes()].concat();
    disk.append(&name, &header).unwrap();
    Some(name)
}

fn disk_of(mut input: &[u8]) -> Option<Memory> {
    let mut disk = Memory::default();
    let mut current = None;
    while let Some((&[kind, low, high], rest)) = input.split_first_chunk() {
        let (block, rest) = rest.split_at(rest.len().min(u16::from_le_bytes([low, high]).into()));
        input = rest;
        if kind == FILE {
            current = begin_file(&mut disk, block);
            continue;
        }
        let name = current?;
        if kind <= INVERTED {
            let salt = if kind == RECORD { SALT } else { !SALT };
            let checksum = hash(block, u64::from(salt) << 32 | disk.size(&name).unwrap());
            disk.append(&name, &checksum.to_le_bytes()).unwrap();
        }
        disk.append(&name, block).unwrap();
    }
    (1..=FILES_MAX).contains(&disk.list().unwrap().len()).then_some(disk)
}

pub(crate) fn read(input: &[u8]) -> bool {
    let Some(disk) = disk_of(input) else { return false };
    let open = || Copy::of(disk.clone()).unwrap();
    let mut is_accepted = true;
    for name in open().names.into_iter().filter(Name::has_index) {
        let mut look_up = |transaction: &TransactionView<'_>| {
            is_accepted &= open().looks_up(name, transaction).unwrap_or(false);
            true
        };
        open().read(name, &mut look_up).unwrap();
    }

    let mut copies = Copies::default();
    copies.add(open(), Depth::EveryByte).unwrap();
    let branches = copies.branches().unwrap();
    for branch in &branches {
        let held = numbers_in(&branch.pieces);
        let mut followed = Vec::new();
        let mut note = |transaction: &TransactionView<'_>| {
            followed.push(transaction.order.get());
            ControlFlow::Continue(())
        };
        copies.follow(&branch.pieces, 1, &mut note).unwrap();
        assert!(followed.into_iter().eq(held.ranges().flatten()), "what has passed the check can be read");
        assert_eq!(numbers_in(cover(&branch.pieces, &held)), held);

        let anchors = vec![branch.pieces[0].first];
        copies.history(&Lineage { instance: INSTANCE, ancestry: Default::default(), anchors }).unwrap();
        for piece in &branch.pieces {
            is_accepted &= copies.roster(piece).unwrap().is_none_or(|bytes| Roster::read(&bytes).is_some());
        }
    }
    is_accepted && branches.len() == 1 && copies.files.iter().all(|file| !file.is_damaged)
}

fn block(kind: u8, bytes: &[u8]) -> Vec<u8> {
    [&[kind][..], &u16::try_from(bytes.len()).unwrap().to_le_bytes(), bytes].concat()
}

fn encoded(order: u8) -> Vec<u8> {
    let head = (OrderNo::new(order.into()), Timestamp::new(order.into()), TxId::new([order; 16]));
    let parts = [(NodeId::new(7), ParticipantSeq::new(order.into()))].into_iter();
    transaction::write(&mut [0; TRANSACTION_MAX], head, parts, Principal::new(9), b"data").to_vec()
}

/// Numbers 1 to 3.
fn closed_file() -> Vec<u8> {
    let offset = |order: u8| 24 + u32::from(order - 1) * (4 + u32::try_from(encoded(1).len()).unwrap());
    let mut input = block(FILE, &[1, 3, 3, 0]);
    let mut index = vec![offset(1), 0, 3];
    for order in 1..=3 {
        input.extend(block(RECORD, &encoded(order)));
        index.extend([hash(&[order; 16], SALT.into()), offset(order)]);
    }
    index.extend([7, 1, 0, 0, 3, offset(1), offset(2), offset(3)]);
    for words in [&index[..], &[offset(4), 1, 3]] {
        input.extend(block(INVERTED, &Vec::from_iter(words.iter().flat_map(|word| word.to_le_bytes()))));
    }
    input
}

/// Three numbers after this one, with an origin and a roster.
fn open_file(before: u8) -> Vec<u8> {
    let mark = [before.into(), before.into(), xxh3_64(&encoded(before))].map(u64::to_le_bytes);
    let roster =
        [before.into(), before.into(), 0, 7, 0, before.into(), 1, 1 << 20, 0, 0, 0, 0, 0, 0].map(u64::to_le_bytes);
    let mut input = block(FILE, &[before + 1, 0, 0, 1]);
    input.extend(block(INVERTED, &[&[0; 8][..], &1_u32.to_le_bytes(), mark.as_flattened()].concat()));
    input.extend(block(INVERTED, &[&[0xff; 8][..], &112_u32.to_le_bytes(), roster.as_flattened()].concat()));
    for order in before + 1..=before + 3 {
        input.extend(block(RECORD, &encoded(order)));
    }
    input
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    vec![closed_file(), [closed_file(), open_file(3)].concat(), [closed_file(), open_file(1)].concat()]
}
