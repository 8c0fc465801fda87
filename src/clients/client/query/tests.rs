//! A reader against a model of a server, on a path with delay, loss, duplication and reordering, in simulated time.
use std::collections::BTreeMap;

use ordain_types::{LocalTime, NodeId, OrderNo, ParticipantSeq, Span, Timestamp, TxId};
use ordain_wire::records::{Lookup, Page, Query, RecordSource, RecordsView, RecordsWriter};

use super::pages::Record;
use super::range_read::RangeRead;

const US: u64 = 1_000;
const MS: u64 = 1_000 * US;
const NOW: LocalTime = LocalTime::new(1 << 40);
/// The server's time for one page.
const PAGE_TIME: u64 = 10 * US;

/// A record's number, and how many participants it has.
struct Wide(u64, u8);

impl RecordSource for Wide {
    fn head(&self) -> (OrderNo, Timestamp, TxId) {
        (OrderNo::new(self.0), Timestamp::new(self.0), TxId::default())
    }
    fn total(&self) -> u8 {
        self.1
    }
    fn part(&self, index: u8) -> (NodeId, ParticipantSeq) {
        (NodeId::new(index.into()), ParticipantSeq::new(self.0))
    }
}

/// A page with as many of the records `from..to` as fit, of an order that ends at `end`. Returns where it ends.
fn page(id: u32, from: u64, to: u64, end: u64, gone_below: bool) -> (Vec<u8>, u64) {
    let mut buffer = vec![0; 1_400];
    let mut writer = RecordsWriter::new(&mut buffer, id);
    let mut next = from.min(end);
    // Widths vary, and change half-way.
    let parts = |order: u64| u8::try_from(1 + order * 7 % 3 + order / 50_000 % 2 * 4).unwrap();
    while next < to.min(end) && writer.has_room(parts(next)) {
        writer.push(&Wide(next, parts(next)), 0).unwrap();
        next += 1;
    }
    let len = writer.finish(&Page { more: next < end, gone_below, from, next });
    buffer.truncate(len);
    (buffer, next)
}

#[derive(Clone)]
enum Datagram {
    Query(Query),
    Page(Vec<u8>),
}

/// The path and the server.
struct World {
    random: fastrand::Rng,
    now: u64,
    round_trip: u64,
    /// In percent, of each datagram. As many are duplicated, and as many are delayed.
    loss: u32,
    flying: BTreeMap<(u64, u64), Datagram>,
    count: u64,
    busy_until: u64,
    pages: u64,
    /// The end of the order.
    end: u64,
}

impl World {
    fn new(seed: u64, round_trip: u64, loss: u32, records: u64) -> Self {
        let random = fastrand::Rng::with_seed(seed);
        let flying = BTreeMap::new();
        let end = records + 1;
        Self { random, now: NOW.get(), round_trip, loss, flying, count: 0, busy_until: 0, pages: 0, end }
    }

    fn happens(&mut self) -> bool {
        self.random.u32(0..100) < self.loss
    }

    fn send(&mut self, at: u64, datagram: &Datagram) {
        for _ in 0..=u8::from(self.happens()) {
            let late = if self.happens() { self.random.u64(0..self.round_trip / 8) } else { 0 };
            self.count += 1;
            if !self.happens() {
                self.flying.insert((at + self.round_trip / 2 + late, self.count), datagram.clone());
            }
        }
    }

    fn send_page(&mut self, id: u32, from: u64, to: u64) {
        let (bytes, _) = page(id, from, to, self.end, false);
        self.busy_until = self.busy_until.max(self.now) + PAGE_TIME;
        self.pages += 1;
        self.send(self.busy_until, &Datagram::Page(bytes));
    }

    /// Sends the reader's queries, and lets time pass until a page arrives or something is due.
    fn step(&mut self, range_read: &mut RangeRead) -> Option<Vec<u8>> {
        while let Some(query) = range_read.query(LocalTime::new(self.now)) {
            self.send(self.now, &Datagram::Query(query));
        }
        let due = range_read.transfer.due().get();
        assert!(self.now < NOW.get() + 100_000 * MS && due > self.now, "stuck at {}", range_read.transfer.next());
        let Some(first) = self.flying.first_entry().filter(|first| first.key().0 <= due) else {
            self.now = due;
            return None;
        };
        self.now = first.key().0;
        match first.remove() {
            Datagram::Page(bytes) => return Some(bytes),
            Datagram::Query(Query { id, limit, lookup }) => {
                let from = match lookup {
                    Lookup::Order(from) => from.get(),
                    Lookup::Participant(_, from) => from.get(),
                    Lookup::Tx(_) => panic!("no transaction was looked up"),
                };
                self.send_page(id, from, from + u64::from(limit));
            }
        }
        None
    }

    /// Checks that all records came once and in order. Returns the time taken and the pages sent.
    fn check(&self, records: &[Record]) -> (u64, u64) {
        assert!(numbers(records).into_iter().eq(1..self.end));
        (self.now - NOW.get(), self.pages)
    }

    fn read(mut self, lookup: Lookup, slots: usize) -> (u64, u64) {
        let mut range_read = RangeRead::new(slots);
        let mut records = Vec::new();
        range_read.begin(7, lookup, 1..u64::MAX);
        while !range_read.is_done() {
            if let Some(bytes) = self.step(&mut range_read) {
                range_read.on_page(LocalTime::new(self.now), &RecordsView::parse(&bytes).unwrap(), 0, &mut records);
            }
        }
        assert!(!range_read.has_more());
        self.check(&records)
    }
}

fn numbers(records: &[Record]) -> Vec<u64> {
    records.iter().map(|record| record.order.get()).collect()
}

const ORDER: Lookup = Lookup::Order(OrderNo::new(1));
/// Reads all records with this many slots. Returns the time taken and the pages sent.
type Way = fn(World, usize) -> (u64, u64);
const WAYS: [Way; 2] = [
    |world, slots| world.read(ORDER, slots),
    |world, slots| world.read(Lookup::Participant(NodeId::new(0), ParticipantSeq::new(1)), slots),
];

#[test]
fn loss_costs_a_reader_little_at_any_distance() {
    for (way, read) in WAYS.iter().enumerate() {
        for round_trip in [20 * US, MS, 20 * MS, 200 * MS] {
            let [none, some, much] = [0, 2, 10].map(|loss| read(World::new(1, round_trip, loss, 100_000), 2_800));
            let case = format!("way {way}, {round_trip} ns: {none:?}, {some:?}, {much:?}");
            assert!(none.0 < 200 * MS + 16 * round_trip, "the window fills the path: {case}");
            assert!(some.0 <= 2 * none.0 && much.0 <= 5 * none.0, "{case}");
            assert!(much.1 < 2 * none.1, "a loss does not cost a whole window: {case}");
        }
    }
}

#[test]
fn every_record_comes_once_and_in_order_with_few_slots_and_heavy_loss() {
    for (seed, read) in (0..90).zip(WAYS.iter().cycle()) {
        read(World::new(seed, 200 * US, 35, 1 + seed * 40), 1 + usize::try_from(seed % 20).unwrap());
    }
}

/// A server that stalls for a second is asked for one page at a time, less and less often.
#[test]
fn a_stalled_server_gets_no_flood() {
    let mut range_read = RangeRead::new(100);
    range_read.transfer.round_trip_mut().sample(Span::micros(50));
    range_read.begin(7, ORDER, 1..10_000);
    let times = (0..10_000).map(|step| NOW.plus(Span::micros(100 * step)));
    let sent: usize = times.map(|now| std::iter::from_fn(|| range_read.query(now)).count()).sum();
    assert!((20..40).contains(&sent), "{sent}");
}

fn reader(from: u64) -> impl FnMut(&[u8]) -> Vec<u64> {
    let mut range_read = RangeRead::new(16);
    range_read.begin(7, ORDER, from..99);
    move |page| {
        let mut whole = Vec::new();
        range_read.on_page(NOW, &RecordsView::parse(page).unwrap(), 0, &mut whole);
        numbers(&whole)
    }
}

#[test]
fn pages_wait_for_their_turn_and_what_is_old_is_dropped() {
    let mut take = reader(5);
    assert_eq!(take(&page(7, 5, 8, 99, false).0), [5, 6, 7]);
    assert_eq!(take(&page(7, 5, 8, 99, false).0), [0_u64; 0]);
    assert_eq!(take(&page(6, 8, 10, 99, false).0), [0_u64; 0]);
    assert_eq!(take(&page(7, 10, 12, 99, false).0), [0_u64; 0]);
    assert_eq!(take(&page(7, 8, 10, 99, false).0), [8, 9, 10, 11]);
}

#[test]
fn falling_behind_retention_ends_the_range() {
    let mut range_read = RangeRead::new(16);
    range_read.begin(7, ORDER, 1..100);
    let mut whole = Vec::new();
    range_read.on_page(NOW, &RecordsView::parse(&page(7, 90, 93, 200, true).0).unwrap(), 0, &mut whole);
    assert!(range_read.is_done() && range_read.has_more() && whole.is_empty() && range_read.transfer.next() == 1);
}

/// A record in two halves comes whole. A half without the other is dropped.
#[test]
fn a_split_record_is_joined_or_dropped() {
    let half = |first| {
        let mut buffer = vec![0; 500];
        let mut writer = RecordsWriter::new(&mut buffer, 7);
        writer.push(&Wide(1, 64), first).unwrap();
        let len = writer.finish(&Page { more: true, gone_below: false, from: 1, next: 1 + u64::from(first > 0) });
        buffer.truncate(len);
        buffer
    };
    let mut take = reader(1);
    assert_eq!([36, 0, 0, 36].map(|first| take(&half(first)).len()), [0, 0, 0, 1]);
}
