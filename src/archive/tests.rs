//! One archive on a disk in memory. The simulator tries several together, with their faults.
use ordain_types::{Instance, LocalTime, NodeId, OrderNo, ParticipantSeq, Principal, Span, Timestamp, TxId};
use ordain_wire::archive::Health;
use ordain_wire::records::Lookup;
use ordain_wire::transaction::{self, TRANSACTION_MAX, TransactionView};

use crate::offline::Copy;
use crate::store::Store;
use crate::{Ask, Batch, Chunk, Files, Kind, Limits, Memory, Status, View};

const SECOND: u64 = 1_000_000_000;

fn tx(order: u64) -> TxId {
    TxId::new(u128::from(order).to_le_bytes())
}

/// Transaction `order` is from that second, and names one of three participants.
fn encoded(order: u64) -> Vec<u8> {
    let (id, seq) = (NodeId::new(u32::try_from(order % 3).unwrap()), ParticipantSeq::new(order.div_ceil(3)));
    let head = (OrderNo::new(order), Timestamp::new(order * SECOND), tx(order));
    transaction::write(&mut [0; TRANSACTION_MAX], head, [(id, seq)].into_iter(), Principal::new(9), &[7; 100]).to_vec()
}

struct Server {
    store: Store<Memory>,
    view: View,
}

impl Server {
    fn start(files: &Memory, size: u64, age: Option<Span>, last: u64) -> Self {
        let view = View {
            instance: Instance::new(1),
            is_current: true,
            syncs: true,
            last: OrderNo::new(last),
            ..View::default()
        };
        let mut it = Self { store: Store::new(files.clone(), Limits { size, age }, last), view };
        it.append(last);
        it
    }

    /// A second later. No peer has anything.
    fn status(&mut self) -> Status {
        self.view.now = self.view.now.plus(Span::secs(1)).max(LocalTime::new(1));
        loop {
            let status = self.store.exchange(&self.view);
            let Some(wanted) = status.wanted else { return status };
            self.view.fetched = Some((wanted.id, true));
        }
    }

    /// Passes on all from the last number, up to this one.
    fn append(&mut self, last: u64) -> Status {
        let mut batch = Batch::new(0);
        (self.view.last.get().max(1)..=last).for_each(|order| batch.push(&encoded(order)));
        self.view.last = OrderNo::new(last);
        batch.id = self.status().feed;
        self.store.append(&mut batch);
        self.status()
    }

    /// The order numbers of all that a lookup leads to.
    fn read(&mut self, mut lookup: Lookup) -> Vec<u64> {
        let (mut orders, mut chunk) = (Vec::new(), Chunk::new(8_000));
        loop {
            chunk.ask = Ask { lookup, after: None, bytes: 8_000, stops_at_holes: false };
            while !self.store.read(&mut chunk) {}
            let mut rest = &chunk.bytes[..];
            while let Some((it, after)) = TransactionView::split(rest).unwrap().filter(|_| chunk.found.is_some()) {
                assert_eq!(rest[..rest.len() - after.len()], encoded(it.order.get()));
                orders.push(it.order.get());
                rest = after;
            }
            match chunk.found {
                Some(found) if found.from < found.next => lookup = lookup.at(found.next),
                Some(_) => return orders,
                None => drop(self.append(self.view.last.get())),
            }
        }
    }

    fn all(&mut self) -> Vec<u64> {
        self.read(Lookup::Order(OrderNo::new(1)))
    }
}

#[test]
fn transactions_are_found_by_number_participant_and_id_in_open_and_closed_files() {
    let mut server = Server::start(&Memory::default(), 1 << 20, None, 0);
    server.append(1_000);
    assert!(server.all().into_iter().eq(1..=1_000));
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
    server.view.clock = Timestamp::new(5_000 * SECOND);
    let status = server.append(2_000);
    assert!(status.health == Health::Full && (870..=900).contains(&status.oldest.get()), "{status:?}");
    assert!(files.bytes() <= 64 << 10 && status.needed_bytes > 32 << 10);

    // An idle order expires too.
    server.view.keep_from = None;
    assert_eq!((server.status().health, files.bytes()), (Health::Working, 0));
}

#[test]
fn a_power_cut_at_any_write_loses_nothing_that_was_synced() {
    for changes in 0..60 {
        let (files, mut random) = (Memory::default(), fastrand::Rng::with_seed(changes.into()));
        let mut server = Server::start(&files, 256 << 10, None, 0);
        files.fail_after(Some(changes));
        let synced = (1..=8).map(|step| server.append(40 * step).synced.get()).max().unwrap();
        files.cut_power(&mut random);
        // The restart fails half-way too.
        files.fail_after(Some(changes % 7));
        Server::start(&files, 256 << 10, None, synced);
        files.cut_power(&mut random);
        files.fail_after(None);
        assert!(Server::start(&files, 256 << 10, None, synced).all().into_iter().eq(1..=synced), "{changes}");
    }
}

#[test]
fn every_damaged_byte_is_noticed_and_costs_at_most_its_transaction() {
    let mut sound = Memory::default();
    let mut server = Server::start(&sound, 1 << 20, None, 0);
    server.append(5);
    server.store.close();
    let [name] = sound.list().unwrap()[..] else { panic!("one file") };
    let mut bytes = vec![0; usize::try_from(sound.bytes()).unwrap()];
    sound.read(&name, 0, &mut bytes).unwrap();
    assert!(Copy::of(sound).unwrap().check(name).is_ok());
    for at in 0..bytes.len() {
        let (mut files, mut bytes) = (Memory::default(), bytes.clone());
        bytes[at] ^= 0x10;
        files.create(&name).and_then(|()| files.append(&name, &bytes)).unwrap();
        assert!(Copy::of(files.clone()).unwrap().check(name).is_err(), "byte {at}");
        let mut server = Server::start(&files, 1 << 20, None, 5);
        server.all();
        assert!(server.all().len() >= 4, "byte {at}");
        assert!(files.list().unwrap().iter().all(|it| it.kind != Kind::Lost));
    }
}

/// Written by the first release with archives.
#[test]
fn format_1_stays_as_it_is() {
    let mut files = Memory::default();
    let mut server = Server::start(&files, 1 << 20, None, 0);
    server.append(70);
    server.store.close();
    let [name] = files.list().unwrap()[..] else { panic!("one file") };
    let mut bytes = vec![0; usize::try_from(files.bytes()).unwrap()];
    files.read(&name, 0, &mut bytes).unwrap();
    assert_eq!(
        (name.to_string(), xxhash_rust::xxh3::xxh3_64(&bytes)),
        (
            "0000000000000000001-0000000000000000070-0000000070000000000-0000000000000001-189663f5.archive".to_owned(),
            13_482_261_924_177_048_352
        )
    );
}
