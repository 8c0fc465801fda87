//! One archive on a disk in memory, with a made-up ledger and peer. The simulator tries several together.
mod bad_files;
mod filters;
mod format_1;
mod keeping;
mod long_data;
mod small_disk;

use std::ops::RangeInclusive;

use nix::libc::{EACCES, EIO};
use ordain_types::{Instance, NodeId, OrderNo, ParticipantSeq, Principal, Span, Timestamp, TxId};
use ordain_wire::archive::{ArchiveNeed, Health, Holding, Keeping, SequenceStart};
use ordain_wire::records::Lookup;
use ordain_wire::transaction::{self, TRANSACTION_MAX, TransactionView};

use crate::chain::{Mark, Origin};
use crate::holdings::{Numbers, Presence};
use crate::offline::{Copies, Copy, Depth};
use crate::store::Store;
use crate::writer::Writer;
use crate::{
    Ask, Asker, Batch, Chunk, Claim, Fault, FetchEnd, Files, Kind, Limits, Memory, Name, PeerArchive, Status, View,
};

const SECOND: u64 = 1_000_000_000;
const AMPLE: u64 = 1 << 20;
/// How many transactions the ledger retains once it is idle.
const RETAINED: u64 = 3;
/// The last number that the two histories share.
const FORK: u64 = 10;

/// Encodes the transaction with a number.
type History = fn(u64) -> Vec<u8>;

fn tx(order: u64) -> TxId {
    TxId::new(u128::from(order).to_le_bytes())
}

/// It names one of three participants.
fn encode(order: u64, ts: u64) -> Vec<u8> {
    let part = (NodeId::new(u32::try_from(order % 3).unwrap()), ParticipantSeq::new(order.div_ceil(3)));
    let head = (OrderNo::new(order), Timestamp::new(ts), tx(order));
    transaction::write(&mut [0; TRANSACTION_MAX], head, [part].into_iter(), Principal::new(9), &[7; 100]).to_vec()
}

/// The cluster's history has one transaction in each second.
fn kept(order: u64) -> Vec<u8> {
    encode(order, order * SECOND)
}

/// What a rollback has taken back. Its timestamps alone do not give it away.
fn lost(order: u64) -> Vec<u8> {
    encode(order, order * SECOND - u64::from(order > FORK))
}

fn batch_of(history: History, id: u64, numbers: impl Iterator<Item = u64>) -> Batch {
    let mut batch = Batch::new(0);
    batch.id = id;
    for order in numbers {
        batch.push(&history(order));
    }
    batch
}

/// Writes a closed file without an origin.
fn put_file(files: &Memory, history: History, numbers: RangeInclusive<u64>) -> Name {
    put_file_after(files, history, numbers, &Origin::default())
}

/// Writes a closed file that names the transaction before it.
fn put_linked(files: &Memory, history: History, numbers: RangeInclusive<u64>) -> Name {
    let origin = Origin::default().next(Mark::of(&history(numbers.start() - 1)).unwrap());
    put_file_after(files, history, numbers, &origin)
}

fn put_file_after(files: &Memory, history: History, numbers: RangeInclusive<u64>, origin: &Origin) -> Name {
    let files = &mut files.clone();
    let first = *numbers.start();
    let name =
        Name { first, last: 0, ts: Timestamp::new(0), instance: Instance::new(1), salt: 0x1896_63f5, kind: Kind::Open };
    let mut writer = Writer::create(files, name, origin).unwrap();
    writer.append(files, batch_of(history, 0, numbers).bytes_mut(), u64::MAX, &mut |_| {}).unwrap();
    writer.close(files).unwrap().0
}

fn bytes_of(files: &Memory, name: Name) -> Vec<u8> {
    let mut files = files.clone();
    let mut bytes = vec![0; usize::try_from(files.size(&name).unwrap()).unwrap()];
    files.read(&name, 0, &mut bytes).unwrap();
    bytes
}

fn copy_of(name: Name, bytes: &[u8]) -> Memory {
    let mut files = Memory::default();
    files.create(&name).unwrap();
    files.append(&name, bytes).unwrap();
    files
}

fn names(files: &Memory, kind: Kind) -> Vec<Name> {
    files.clone().list().unwrap().into_iter().filter(|name| name.kind == kind).collect()
}

struct Server {
    store: Store<Memory>,
    view: View,
    feed_id: u64,
    next: u64,
    /// What its peers have.
    peer_history: History,
    peer_numbers: Numbers,
}

impl Server {
    fn new(files: &Memory, size: u64, age: Option<Span>, last: u64) -> Self {
        let view = View { instance: Instance::new(1), is_current: true, syncs: true, ..View::default() };
        let store = Store::new(files.clone(), Limits { size, age }, last + files.bytes());
        let mut server =
            Self { store, view, feed_id: 0, next: 1, peer_history: kept, peer_numbers: Numbers::default() };
        server.skip_to(last);
        server
    }

    fn start(files: &Memory, size: u64, age: Option<Span>, last: u64) -> Self {
        let mut server = Self::new(files, size, age, last);
        server.status();
        server
    }

    /// Gives it two peers with the same files.
    fn meet(&mut self, history: History, numbers: RangeInclusive<u64>, keeping: Keeping) {
        let holding =
            Holding { keeping, revision: self.view.now.get(), newest: OrderNo::new(u64::MAX), members: 0, settled: 0 };
        let claim = Claim { oldest: OrderNo::new(*numbers.start()), seen: 0, holding };
        self.view.peers[1..3].fill(Some(PeerArchive::Readable(claim)));
        self.peer_history = history;
        self.peer_numbers = numbers.into();
    }

    /// Lets a cursor of participant 0 need these order numbers.
    fn need(&mut self, numbers: RangeInclusive<u64>) {
        let (first, last) = numbers.into_inner();
        let since = Timestamp::new(first * SECOND);
        self.view.keep_from = Some(since);
        self.view.need = Some(ArchiveNeed {
            since,
            last: OrderNo::new(last),
            participant: Some(NodeId::new(0)),
            first_seq: first.div_ceil(3),
            last_seq: last / 3,
        });
    }

    fn set_clocks(&mut self, cluster_s: u64, wall_s: u64) {
        self.view.clock = Timestamp::new(cluster_s * SECOND);
        self.view.wall = Timestamp::new(wall_s * SECOND);
    }

    /// Moves the ledger on without waiting for the archive.
    fn skip_to(&mut self, last: u64) {
        self.view.last = OrderNo::new(last);
        self.view.retained_from = OrderNo::new(last.saturating_sub(RETAINED) + 1);
    }

    /// Plays the order thread for a second, and until nothing is left to fetch.
    fn status(&mut self) -> Status {
        let retained = self.view.retained_from.get()..=self.view.last.get();
        self.view.anchors =
            [retained.clone().next(), retained.clone().next_back()].map(|order| Mark::of(&kept(order?)));
        for round in 0..1_000 {
            if round < 10 {
                self.view.now = self.view.now.plus(Span::millis(100));
            }
            let status = self.store.exchange(&self.view);
            if status.feed_id != self.feed_id {
                self.feed_id = status.feed_id;
                self.next = status.resume.min(self.view.last).get();
            }
            self.store.append(&mut batch_of(kept, self.feed_id, self.next.max(*retained.start())..=*retained.end()));
            self.next = retained.end() + 1;
            if let Some(wanted) = status.wanted {
                let sent = self.peer_numbers.within(wanted.first..=wanted.last);
                self.store.patch(&mut batch_of(self.peer_history, wanted.id, sent.ranges().flatten()));
                self.view.fetched = Some(FetchEnd { id: wanted.id, next: wanted.last + 1 });
            } else if round >= 10 {
                return status;
            }
        }
        panic!("it fetches without end");
    }

    /// Lets time pass on the monotonic clock.
    fn wait(&mut self, seconds: u64) -> Status {
        self.view.now = self.view.now.plus(Span::secs(seconds));
        self.status()
    }

    /// Passes on all up to this number.
    fn append(&mut self, last: u64) -> Status {
        self.view.last = OrderNo::new(last);
        let status = self.status();
        self.skip_to(last);
        status
    }

    fn chunk(&mut self, ask: Ask) -> Box<Chunk> {
        let mut chunk = Chunk::new(8_000);
        chunk.ask = ask;
        chunk.retained_from = self.view.retained_from;
        let mut walk = self.store.read(&mut chunk, None);
        while walk.is_some() {
            walk = self.store.read(&mut chunk, walk);
        }
        chunk
    }

    /// What each kind of lookup says of one transaction, on which they must agree.
    fn presence(&mut self, order: u64) -> Presence {
        let of = |lookup| Ask::new(lookup, Asker::Reader, 8_000);
        let participant = NodeId::new(u32::try_from(order % 3).unwrap());
        let asks = [
            of(Lookup::Order(OrderNo::new(order))),
            of(Lookup::Participant(participant, ParticipantSeq::new(order.div_ceil(3)))),
            of(Lookup::Tx(tx(order))),
            Ask { after: Some(OrderNo::new(order - 1)), ..of(Lookup::Tx(tx(order))) },
        ];
        let answers = asks.map(|ask| self.chunk(ask).found.presence);
        assert_eq!(answers, [answers[0]; 4], "number {order}");
        answers[0]
    }

    /// The order numbers of all that a lookup leads to, which must be of the cluster's history.
    fn read(&mut self, mut lookup: Lookup) -> Vec<u64> {
        let mut orders = Vec::new();
        loop {
            let chunk = self.chunk(Ask::new(lookup, Asker::Peer, 8_000));
            let mut rest = &chunk.bytes[..];
            while let Some((transaction, after)) = TransactionView::split(rest).unwrap() {
                assert_eq!(rest[..rest.len() - after.len()], kept(transaction.order.get()));
                orders.push(transaction.order.get());
                rest = after;
            }
            if chunk.found.from == chunk.found.next {
                return orders;
            }
            lookup = lookup.at(chunk.found.next);
        }
    }

    fn all(&mut self) -> Numbers {
        self.read(Lookup::Order(OrderNo::new(1))).into_iter().map(|order| order..=order).collect()
    }

    fn has_noted(&mut self, words: &str) -> bool {
        self.store.take_notes().concat().contains(words)
    }
}

#[test]
fn transactions_are_found_by_number_participant_and_id_in_open_and_closed_files() {
    let mut server = Server::start(&Memory::default(), 1 << 20, None, 0);
    server.append(1_000);
    assert_eq!(server.all(), (1..=1_000).into());
    for seq in [1, 200, 333, 30] {
        let own = server.read(Lookup::Participant(NodeId::new(0), ParticipantSeq::new(seq)));
        assert!(own.into_iter().eq((3 * seq..=1_000).step_by(3)));
    }
    for order in [1, 500, 1_000] {
        assert_eq!(server.read(Lookup::Tx(tx(order))), [order]);
    }
    assert!(server.read(Lookup::Tx(tx(1_001))).is_empty());
}

#[test]
fn size_and_age_delete_the_oldest_files_but_none_that_a_cursor_needs() {
    let files = Memory::default();
    let mut server = Server::start(&files, 64 << 10, Some(Span::secs(100)), 0);
    let status = server.append(1_000);
    assert!(status.oldest.get() > 500 && files.bytes() <= 64 << 10, "{status:?}");
    server.view.keep_from = Some(Timestamp::new(900 * SECOND));
    server.set_clocks(5_000, 5_000);
    let status = server.append(2_000);
    assert!(status.health == Health::Full && (870..=900).contains(&status.oldest.get()), "{status:?}");
    assert!(files.bytes() <= 64 << 10 && status.needed_bytes > 32 << 10);

    // An idle order expires too.
    server.view.keep_from = None;
    server.status();
    server.wait(100);
    let status = server.wait(100);
    assert_eq!((status.health, files.bytes(), status.counters.unasked_deletions), (Health::Working, 0, 0));
}

#[test]
fn a_power_cut_at_any_write_loses_nothing_that_was_synced() {
    for changes in 0..60 {
        let files = Memory::default();
        let mut random = fastrand::Rng::with_seed(changes.into());
        let mut server = Server::start(&files, 256 << 10, None, 0);
        files.fail_after(Some(changes));
        let synced = (1..=8).map(|step| server.append(40 * step).synced.get()).max().unwrap();
        files.cut_power(&mut random);
        // The restart fails half-way too.
        files.fail_after(Some(changes % 7));
        Server::start(&files, 256 << 10, None, synced);
        files.cut_power(&mut random);
        files.fail_after(None);
        assert_eq!(Server::start(&files, 256 << 10, None, synced).all(), (1..=synced).into(), "{changes}");
    }
}

#[test]
fn every_damaged_byte_is_noticed_and_costs_at_most_its_transaction() {
    let sound = Memory::default();
    let mut server = Server::start(&sound, AMPLE, None, 0);
    server.append(5);
    server.store.close();
    let [name] = names(&sound, Kind::Closed)[..] else { panic!("one file") };
    assert!(Copy::of(sound.clone()).unwrap().check(name).is_ok());
    for offset in 0..bytes_of(&sound, name).len() {
        let mut files = Memory::default();
        let mut bytes = bytes_of(&sound, name);
        bytes[offset] ^= 0x10;
        files.create(&name).unwrap();
        files.append(&name, &bytes).unwrap();
        assert!(Copy::of(files.clone()).unwrap().check(name).is_err(), "byte {offset}");
        let mut server = Server::start(&files, AMPLE, None, 5 + RETAINED);
        server.all();
        server.status();
        assert!(server.all().within(1..=5).count() >= 4, "byte {offset}");
        assert_eq!(names(&files, Kind::Lost), []);
    }
}

#[test]
fn files_expire_only_by_both_clocks_and_then_also_an_open_one_of_another_instance() {
    let files = Memory::default();
    let mut other = Server::new(&files, AMPLE, None, 0);
    other.view.instance = Instance::new(2);
    other.append(5);
    put_file(&files, kept, 1..=20);
    let mut server = Server::start(&files, AMPLE, Some(Span::secs(100)), 20);
    for (cluster_s, wall_s, left) in [(5_000, 30, 2), (30, 5_000, 2), (110, 110, 1), (5_000, 5_000, 0)] {
        server.set_clocks(cluster_s, wall_s);
        server.status();
        server.wait(100);
        assert_eq!(files.clone().list().unwrap().len(), left, "{cluster_s}, {wall_s}");
    }
}

#[test]
fn a_failed_write_stops_no_read_also_after_a_restart() {
    for changes in 0..12 {
        let files = Memory::default();
        let mut server = Server::start(&files, 256 << 10, None, 0);
        server.store.note_roster(&[1; 24]);
        server.append(100);
        files.fail_after(Some(changes));
        assert_eq!(server.append(300).health, Health::Failed);
        let held = server.all();
        assert_eq!(held.within(1..=100), (1..=100).into(), "{changes}");

        let mut server = Server::start(&files, 256 << 10, None, 300);
        assert_eq!(server.all(), held, "{changes}");
        assert_eq!(server.presence(100), Presence::Held);
        files.fail_after(None);
        server.meet(kept, 1..=300, Keeping::Whole);
        server.status();
        assert_eq!(server.status().health, Health::Working);
        assert_eq!(server.all(), (1..=300).into(), "{changes}");
    }
}

#[test]
fn what_a_failed_disk_may_not_have_synced_is_read_but_makes_no_archive_whole() {
    let files = Memory::default();
    let mut server = Server::start(&files, AMPLE, None, 0);
    server.view.syncs = false;
    server.append(100);
    files.fail_after(Some(0));
    assert_eq!(server.append(101).health, Health::Failed);
    server.need(1..=60);
    assert_eq!((server.status().keeping, server.presence(30)), (Keeping::Partial, Presence::Held));
    files.fail_after(None);
    assert_eq!(server.status().keeping, Keeping::Whole);
}

#[test]
fn readers_need_not_wait_for_the_first_transaction_of_a_ledger_that_retains_none() {
    let files = Memory::default();
    put_file(&files, kept, 41..=60);
    let mut server = Server::new(&files, AMPLE, None, 60);
    server.view.retained_from = OrderNo::new(61);
    server.meet(kept, 41..=60, Keeping::Whole);
    server.status();
    assert_eq!([30, 50].map(|order| server.presence(order)), [Presence::Gone, Presence::Held]);
}

#[test]
fn a_ledger_that_retains_nothing_vouches_for_no_lost_branch() {
    for lost_through in [20, 30] {
        let files = Memory::default();
        put_file(&files, kept, 1..=FORK);
        put_linked(&files, lost, FORK + 1..=lost_through);
        let mut server = Server::new(&files, AMPLE, None, 20);
        server.view.retained_from = OrderNo::new(21);
        server.meet(kept, 1..=20, Keeping::Whole);
        server.status();
        // This fails on any transaction of the lost branch.
        server.all();
        server.append(21);
        assert_eq!(server.all(), (1..=21).into());
    }
}

#[test]
fn a_file_that_cannot_be_read_is_not_gone_and_hides_no_other() {
    let files = Memory::default();
    let [_, middle, _] = [1..=20, 21..=40, 41..=60].map(|numbers| put_file(&files, kept, numbers));
    let mut server = Server::start(&files, AMPLE, None, 60);
    files.set_unreadable(Some((middle, 0..u64::MAX, EACCES)));
    for _ in ["running", "restarted"] {
        assert_eq!(
            [30, 10, 50].map(|order| server.presence(order)),
            [Presence::Unknown, Presence::Held, Presence::Held]
        );
        assert_eq!(server.status().unreadable_files, 1);
        assert!(server.has_noted("cannot be read"));
        server = Server::start(&files, AMPLE, None, 60);
    }
    files.set_unreadable(None);
    assert_eq!(server.status().unreadable_files, 0);
    assert_eq!(server.all(), (1..=60).into());
}

#[test]
fn what_a_full_disk_has_cost_is_told_is_not_gone_and_is_fetched_back() {
    let files = Memory::default();
    let mut server = Server::start(&files, AMPLE, None, 0);
    server.meet(kept, 1..=1_200, Keeping::Whole);
    server.append(1_000);
    files.set_capacity(Some(files.bytes()));
    server.status();
    server.append(1_200);
    // The first write has failed, and is tried again.
    let status = server.status();
    assert!(status.lost > 0 && status.counters.unasked_deletions > 0, "{status:?}");
    assert!(server.has_noted("the disk is nearly full"));
    assert_eq!(server.presence(1), Presence::Unknown);
    files.set_capacity(None);
    assert_eq!(server.status().lost, 0);
    assert_eq!(server.all(), (1..=1_200).into());
}

#[test]
fn what_a_full_disk_has_cost_comes_back_while_the_ledger_still_retains_it() {
    let files = Memory::default();
    let mut server = Server::start(&files, AMPLE, None, 0);
    server.meet(kept, 1..=1_200, Keeping::Whole);
    server.view.last = OrderNo::new(1_000);
    server.status();
    files.set_capacity(Some(files.bytes() + (30 << 10)));
    server.status();
    server.view.last = OrderNo::new(1_200);
    assert!(server.status().lost > 0);
    files.set_capacity(None);
    assert_eq!(server.status().lost, 0);
    assert_eq!(server.all(), (1..=1_200).into());
}

#[test]
fn a_short_archive_searches_its_peers_for_a_reader_that_comes_back() {
    let files = Memory::default();
    let mut server = Server::start(&files, 32 << 10, None, 0);
    for last in (50..=600).step_by(50) {
        server.append(last);
    }
    server.meet(kept, 31..=600, Keeping::Whole);
    let oldest = server.status().oldest;
    assert!(oldest.get() > 300, "{oldest}");

    let of = |lookup| Ask::new(lookup, Asker::Reader, 8_000);
    let sequence = |seq| of(Lookup::Participant(NodeId::new(0), ParticipantSeq::new(seq)));
    let retry = |order| Ask { after: Some(OrderNo::new(40)), ..of(Lookup::Tx(tx(order))) };
    let mut settled = |ask| {
        // The inquiry before ends. Its fetches would let this search advance in several steps.
        server.view.now = server.view.now.plus(Span::secs(2));
        server.status();
        for _ in 0..2 {
            assert_eq!(server.chunk(ask).found.presence, Presence::Unknown, "{ask:?}");
            assert_eq!(server.status().oldest, oldest, "nothing is stored");
        }
        let found = server.chunk(ask).found;
        (found.presence, found.from, found.through.get())
    };
    assert_eq!(settled(sequence(1)), (Presence::Gone, 11, 0), "the peers begin with number 11 of the sequence");
    assert_eq!(settled(sequence(20)).0, Presence::Unknown, "the peers have it");
    assert_eq!(settled(retry(9_999)), (Presence::Held, 0, oldest.get() - 1), "the peers do not have the id");
    assert_eq!(settled(retry(50)), (Presence::Held, 0, 49), "the search does not pass the id's place");
}

#[test]
fn a_deleted_file_is_gone_only_once_the_peers_lack_it_too() {
    let files = Memory::default();
    let [_, middle, _] = [1..=20, 21..=40, 41..=60].map(|numbers| put_file(&files, kept, numbers));
    let mut server = Server::start(&files, AMPLE, None, 60);
    server.need(6..=50);
    server.view.peers[1..3].fill(Some(PeerArchive::Silent));
    assert_eq!(server.status().keeping, Keeping::Whole);
    files.delete(&middle).unwrap();
    assert_eq!((server.status().keeping, server.presence(30)), (Keeping::Partial, Presence::Unknown));
    assert!(server.has_noted("deleted the archive files with order numbers 21 to 40"));
    server.meet(kept, 1..=25, Keeping::Partial);
    assert_eq!((server.status().keeping, server.presence(30)), (Keeping::Lost, Presence::Gone));
    // Number 40 is of another participant.
    server.meet(kept, 1..=39, Keeping::Partial);
    assert_eq!((server.status().keeping, server.presence(30)), (Keeping::Whole, Presence::Held));
}

#[test]
fn the_size_is_exceeded_only_for_what_too_few_others_have() {
    let files = Memory::default();
    let mut server = Server::new(&files, 64 << 10, None, 500);
    server.need(100..=490);
    server.meet(kept, 1..=500, Keeping::Whole);
    assert_eq!(server.status().keeping, Keeping::Partial);
    assert!(files.bytes() <= 64 << 10);
    server.meet(kept, 1..=500, Keeping::Partial);
    assert_eq!(server.status().keeping, Keeping::Whole);
    assert!(files.bytes() > 64 << 10);
    server.need(400..=490);
    server.status();
    assert!(files.bytes() <= 64 << 10);
}

#[test]
fn a_file_that_is_still_being_copied_is_neither_damaged_nor_gone() {
    let elsewhere = Memory::default();
    let name = put_file(&elsewhere, kept, 1..=20);
    let bytes = bytes_of(&elsewhere, name);
    for (pause_s, damaged_files) in [(5, 0), (100, 1)] {
        let mut files = Memory::default();
        let mut server = Server::start(&files, AMPLE, None, 20 + RETAINED);
        files.create(&name).unwrap();
        files.append(&name, &bytes[..1_000]).unwrap();
        server.status();
        assert_eq!(server.presence(15), Presence::Unknown);
        server.view.now = server.view.now.plus(Span::secs(pause_s));
        server.status();
        let name = names(&files, Kind::Damaged).pop().unwrap_or(name);
        files.append(&name, &bytes[1_000..]).unwrap();
        assert_eq!(server.status().counters.damaged_files, damaged_files);
        assert_eq!(server.all(), (1..=20 + RETAINED).into());
    }
}

#[test]
fn a_copied_file_of_a_lost_history_is_set_aside_wherever_it_lies() {
    for numbers in [1..=30, 11..=15, 11..=30, 11..=60, 25..=59, 11..=90, 61..=90] {
        for restarts in [false, true] {
            let files = Memory::default();
            for own in [1..=10, 11..=30, 31..=60] {
                put_file(&files, kept, own);
            }
            let mut server = Server::start(&files, AMPLE, None, 60);
            let copied = put_file(&files, lost, numbers.clone());
            if restarts {
                server = Server::new(&files, AMPLE, None, 60);
            }
            server.status();
            assert_eq!(server.all(), (1..=60).into(), "{numbers:?}, {restarts}");
            server.append(100);
            assert_eq!(server.all(), (1..=100).into(), "{numbers:?}, {restarts}");
            assert_eq!(names(&files, Kind::Lost), [Name { kind: Kind::Lost, ..copied }]);
            assert!(server.has_noted("another history"));
        }
    }
}

#[test]
fn a_rollback_is_noticed_from_the_ledger_or_else_from_a_peer() {
    for last in [FORK, FORK + 1, 25, 50] {
        let files = Memory::default();
        put_file(&files, lost, 1..=15);
        put_file(&files, lost, 16..=30);
        let mut server = Server::new(&files, AMPLE, None, last);
        if last > FORK + 1 {
            server.meet(kept, 1..=60, Keeping::Whole);
        }
        server.status();
        server.append(60);
        assert_eq!(server.all(), (1..=60).into(), "{last}");
        assert_eq!(names(&files, Kind::Lost).len(), 2, "{last}");
    }
}

#[test]
fn a_peer_with_a_lost_history_neither_fills_a_hole_nor_displaces_a_file() {
    for peers_numbers in [1..=25, 1..=40, 30..=40, 30..=45] {
        let files = Memory::default();
        put_file(&files, kept, 1..=20);
        let middle = put_file(&files, kept, 21..=40);
        let mut server = Server::start(&files, AMPLE, None, 40);
        server.append(60);
        files.delete(&middle).unwrap();
        server.meet(lost, peers_numbers.clone(), Keeping::Whole);
        server.status();
        assert_eq!(server.all().to_string(), "1 to 20, 41 to 60", "{peers_numbers:?}");
        assert!(server.has_noted("Those files will not be fetched"));
    }
}

#[test]
fn many_holes_and_silent_peers_hide_no_file_after_a_restart() {
    let files = Memory::default();
    for order in (3..=1_800).step_by(3) {
        put_file(&files, kept, order..=order);
    }
    let mut server = Server::new(&files, AMPLE, None, 2_000);
    server.view.peers[1..3].fill(Some(PeerArchive::Silent));
    server.status();
    assert_eq!(server.all().count(), 600 + RETAINED);
    assert_eq!([3, 4].map(|order| server.presence(order)), [Presence::Held, Presence::Unknown]);
}

#[test]
fn a_full_archive_fetches_the_needed_part_of_a_hole_and_marks_the_end_at_a_stop() {
    let files = Memory::default();
    let mut server = Server::start(&files, 64 << 10, None, 0);
    server.need(1..=450);
    assert_eq!(server.append(1_000).health, Health::Full);
    server.store.close();
    let mut server = Server::new(&files, 64 << 10, None, 1_000);
    server.need(1..=450);
    server.meet(kept, 1..=1_000, Keeping::Partial);
    assert_eq!(server.status().keeping, Keeping::Whole);
    assert_eq!(server.all().to_string(), "1 to 450, 1000");
}

#[test]
fn a_file_that_is_cut_short_is_missed_without_a_reader() {
    let mut files = Memory::default();
    let [_, middle, _] = [1..=20, 21..=40, 41..=60].map(|numbers| put_file(&files, kept, numbers));
    let mut server = Server::start(&files, AMPLE, None, 60);
    server.need(6..=50);
    files.delete(&middle).unwrap();
    files.create(&middle).unwrap();
    assert_eq!(server.status().keeping, Keeping::Lost);
    let loss = "participant 0 cannot catch up, because it needs transactions that are missing";
    assert!(server.has_noted(&format!("{loss} from every server's archive. The missing order numbers are 21 to 40")));
}

#[test]
fn later_files_name_the_first_transaction_that_was_ordered_after_a_start() {
    let mut files = Memory::default();
    put_file(&files, kept, 1..=FORK - 1);
    let mut server = Server::start(&files, AMPLE, None, FORK);
    server.append(20);
    server.append(30);
    let head = names(&files, Kind::Open)[0];
    assert_eq!(Origin::read(&mut files, head).unwrap().starts, [Mark::of(&kept(FORK + 1)).unwrap()]);
}

#[test]
fn an_open_file_that_is_emptied_is_fetched_again_without_a_reader() {
    let mut files = Memory::default();
    let mut server = Server::start(&files, AMPLE, None, 0);
    server.append(50);
    server.meet(kept, 1..=50, Keeping::Whole);
    let head = names(&files, Kind::Open)[0];
    files.delete(&head).unwrap();
    files.create(&head).unwrap();
    assert_eq!(server.status().counters.damaged_files, 1);
    assert_eq!(server.all(), (1..=50).into());
}

#[test]
fn what_lies_before_a_hole_is_gone_only_if_the_sequence_has_begun_later() {
    // The participant has its number 2 at order number 6. A hole up to 90 has room for all that it had by then.
    for (hole_last, start, presence) in [
        (90, SequenceStart::At(3), Presence::Held),
        (90, SequenceStart::At(40), Presence::Gone),
        (90, SequenceStart::NotAfter(18), Presence::Held),
        (90, SequenceStart::NotAfter(99), Presence::Unknown),
        (24, SequenceStart::NotAfter(99), Presence::Held),
    ] {
        let files = Memory::default();
        put_file(&files, kept, 1..=20);
        put_file(&files, kept, hole_last + 1..=100);
        let mut server = Server::start(&files, AMPLE, None, 100);
        let second = Lookup::Participant(NodeId::new(0), ParticipantSeq::new(2));
        let found = server.chunk(Ask { start, ..Ask::new(second, Asker::Reader, 8_000) }).found;
        assert_eq!(found.presence, presence, "{hole_last}, {start:?}");
        assert_eq!(server.has_noted("may have expired"), presence == Presence::Unknown);
    }
}

/// A server with the numbers 1 to 10 and 41 to 60, into whose directory somebody has copied 11 to 30.
fn with_unproven_files(files: &Memory, copied: History) -> Server {
    put_file(files, kept, 1..=FORK);
    put_linked(files, kept, 41..=60);
    let mut server = Server::start(files, AMPLE, None, 60);
    put_linked(files, copied, 11..=20);
    put_linked(files, copied, 21..=30);
    server.status();
    assert!(server.has_noted("order numbers 11 to 30 are being ignored"));
    for _ in ["running", "restarted"] {
        assert_eq!([15, 25].map(|order| server.presence(order)), [Presence::Unknown; 2]);
        server = Server::start(files, AMPLE, None, 60);
    }
    server
}

#[test]
fn a_copied_file_waits_for_the_files_that_follow_it() {
    let files = Memory::default();
    let mut server = with_unproven_files(&files, kept);
    put_linked(&files, kept, 31..=40);
    server.status();
    assert_eq!(server.all(), (1..=60).into());
    assert_eq!(names(&files, Kind::Unproven), []);
}

#[test]
fn a_copied_file_that_nothing_contradicts_is_exposed_by_the_peers() {
    let files = Memory::default();
    let mut server = with_unproven_files(&files, lost);
    server.meet(kept, 1..=60, Keeping::Whole);
    server.status();
    assert_eq!(server.all(), (1..=60).into());
    assert_eq!(names(&files, Kind::Lost).len(), 2);
    assert_eq!(names(&files, Kind::Unproven), []);
}

#[test]
fn an_operator_vouches_for_copied_files_by_deleting_their_markers() {
    let files = Memory::default();
    let mut server = with_unproven_files(&files, kept);
    for marker in names(&files, Kind::Unproven) {
        files.delete(&marker).unwrap();
    }
    server.status();
    assert_eq!(server.all().to_string(), "1 to 30, 41 to 60");
}

#[test]
fn a_copied_file_needs_no_neighbour_if_no_start_since_contradicts_it() {
    let files = Memory::default();
    let mut server = Server::start(&files, AMPLE, None, 0);
    server.append(5);
    server.skip_to(60);
    server.status();
    put_linked(&files, kept, 21..=30);
    server.status();
    assert_eq!(server.presence(25), Presence::Held);
}

#[test]
fn a_spare_does_not_bring_back_what_the_ledger_has_contradicted() {
    let files = Memory::default();
    put_file(&files, kept, 1..=5);
    // It overlaps the other, so it is saved into a new file, and stays a spare.
    put_file(&files, lost, 3..=30);
    let mut server = Server::new(&files, AMPLE, None, 60);
    // Neither end of the ledger contradicts it.
    server.view.retained_from = OrderNo::new(1);
    assert_eq!(server.status().synced.get(), 60);
    assert_eq!(server.all(), (1..=60).into());
}

#[test]
fn no_need_takes_an_archive_beyond_twice_its_size_or_fills_its_disk() {
    for (disk, most) in [(AMPLE, 128 << 10), (96 << 10, 96 << 10)] {
        let files = Memory::default();
        files.set_capacity(Some(disk));
        let mut server = Server::new(&files, 64 << 10, None, 2_000);
        server.need(1..=1_990);
        server.meet(kept, 1..=2_000, Keeping::Partial);
        let status = server.status();
        assert!((most * 3 / 4..=most).contains(&files.bytes()), "{status:?}");
        assert_eq!(status.keeping, Keeping::Partial);
        assert_ne!(status.health, Health::Failed);
        assert!(status.needed_bytes > status.limit_bytes, "the warning and the alert go by this");
    }
}

#[test]
fn a_spare_that_is_cut_short_is_not_taken_for_a_copy_in_progress() {
    let mut files = Memory::default();
    let [_, spare] = [1..=20, 5..=10].map(|numbers| put_file(&files, kept, numbers));
    let mut server = Server::start(&files, AMPLE, None, 20);
    files.delete(&spare).unwrap();
    files.create(&spare).unwrap();
    assert_eq!(server.status().counters.damaged_files, 1);
}
