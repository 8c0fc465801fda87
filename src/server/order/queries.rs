//! Serves clients that read the order: queries, and subscribers that read it as it grows. Part of the `order` role.
//!
//! **Why here.** The ledger has one owner and so needs no lock. Readers are served after the protocol's work in a turn,
//! a few pages at a time, so any number of them delays ordering by only microseconds.
//! **Freshness**: a page reflects everything that this server has delivered when the page is built. Another server may
//! be ahead, but never contradicts it.
//! **Invariants**: every reader is sent its pages in order and once, unless it asks again; no reader is sent more than
//! it gave credit for; a subscriber that is silent for [`SILENCE_MAX`] is dropped and counted.
//! **Limits**: [`SUBSCRIBERS_MAX`] subscribers, more are refused; [`QUERY_SLOTS`] queued requests, more are refused by
//! ingress; [`PAGES_A_TURN`] pages per turn for queries and as many for subscribers; [`PAGE_SLOTS`] pages queued for
//! ingress. A lagging subscriber's backlog stays in the ledger itself, as long as it is retained.
//! **Not here**: how a page is made (`protocol::ledger`), its bytes (`wire::records`).
use super::backlogs::Pending;
use super::subscriptions::{Subscriber, UNPROVED_MAX, subscribe};
use crate::engine::link::Outlet;
use crate::engine::ring::Consumer;
use crate::protocol::ledger::{Filled, Ledger};
use crate::server::config::read_acl::Allowed;
use crate::server::config::schema::Read;
use crate::server::messages::{PageSlot, QuerySlot, Reading, Reply, Trust};
use crate::types::{Instance, LocalTime, NodeId, OrderNo, PARTICIPANTS_MAX, Principal, Refusal, RequestNo, Span};
use crate::wire::bytes::HEAD_LEN;
use crate::wire::client::Refused;
use crate::wire::records::{Lookup, Page, Query, RECORD_HEAD_LEN, RECORD_PART_LEN, RECORDS_HEAD_LEN, RecordsWriter};
use crate::wire::{BodyWriter, PAYLOAD_MIN, body_max};

/// Maximum number of subscribers at a time.
pub const SUBSCRIBERS_MAX: usize = 64;
/// Maximum number of queued queries from each ingress.
pub const QUERY_SLOTS: usize = 256;
/// Maximum number of pages queued for each ingress.
pub const PAGE_SLOTS: usize = 64;
/// Maximum number of pages built per turn for queries, and again for subscribers.
pub const PAGES_A_TURN: usize = 4;
/// A subscriber that is silent for this long is dropped.
pub const SILENCE_MAX: Span = Span::secs(5);
/// A partial page waits this long after the previous page. Otherwise a busy server would send a datagram per entry.
pub(super) const GATHER: Span = Span::millis(1);
/// Maximum number of pages that one record is split into. The worst case is 64 parts in the shortest datagrams.
const CUTS_MAX: usize = 2;
/// How soon to check again for space in the ring to ingress.
const RETRY_AFTER: Span = Span::micros(50);
/// The answer to a principal that may not read what it asks for.
const FORBIDDEN: Refused = Refused {
    request: RequestNo::new(0),
    retry_after_us: 0,
    reason: Refusal::Malformed,
    is_final: true,
    detail: Refused::FORBIDDEN,
};

const _: () = {
    let heads = HEAD_LEN + RECORDS_HEAD_LEN + RECORD_HEAD_LEN;
    let parts = (body_max(PAYLOAD_MIN) - heads) / RECORD_PART_LEN;
    assert!(PARTICIPANTS_MAX <= CUTS_MAX * parts && CUTS_MAX <= PAGE_SLOTS);
};

/// This server's copy of the order, from which readers are served.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Source<'a> {
    pub(crate) ledger: &'a Ledger,
    pub(crate) instance: Instance,
    /// Whether this server is a member. If not, its ledger may be empty or stale, and readers are refused.
    pub(crate) is_member: bool,
}

/// Counters of the work done for readers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReadCounters {
    pub(crate) queries: u64,
    pub(crate) refused: u64,
    pub(crate) pages_followed: u64,
    pub(crate) silent: u64,
}

/// The link with the readers of one ingress.
#[derive(Debug)]
pub struct ReaderLink {
    /// The readers' requests.
    pub inquiries: Consumer<QuerySlot>,
    /// The pages sent to them.
    pub sheets: Outlet<PageSlot>,
}

impl ReaderLink {
    fn has_room(&self) -> bool {
        let ring = self.sheets.ring();
        ring.capacity() - ring.len() >= CUTS_MAX
    }
}

/// What each principal may do.
#[derive(Clone, Debug)]
pub struct ReadRules {
    /// What it may read.
    pub allowed: Allowed,
    /// How many of the subscribers may be its own.
    pub followers_per_key: usize,
}

impl From<&Read> for ReadRules {
    fn from(read: &Read) -> Self {
        Self { allowed: read.allowed.clone(), followers_per_key: read.followers_per_key }
    }
}

impl Default for ReadRules {
    fn default() -> Self {
        Self { allowed: Allowed::default(), followers_per_key: SUBSCRIBERS_MAX }
    }
}

#[derive(Debug)]
pub(crate) struct Readers {
    links: Vec<ReaderLink>,
    rules: ReadRules,
    subscribers: Vec<Subscriber>,
    /// The BACKLOGs taken in this turn, which `backlogs` answers.
    backlogs: Vec<Pending>,
    /// The link and the subscriber that are served first in the next turn.
    link: usize,
    first: usize,
    counters: ReadCounters,
    /// Longest message.
    page_max: usize,
    /// Approximate number of records that fill a page.
    full: u64,
}

/// The recipient of a message, and the instance that the message refers to.
#[derive(Clone, Copy)]
struct Addressee {
    reply: Reply,
    instance: Instance,
}

impl Addressee {
    /// Queues the message that `write` puts into a slot; `write` returns its length.
    fn send(self, pages: &mut Outlet<PageSlot>, write: impl FnOnce(&mut [u8]) -> usize) {
        let pushed = pages.push_with(|slot| {
            (slot.reply, slot.instance) = (self.reply, self.instance);
            slot.len = write(&mut slot.bytes);
        });
        debug_assert!(pushed.is_ok(), "the caller checked for space");
    }
}

impl Readers {
    pub(crate) fn new(links: Vec<ReaderLink>, payload_max: usize, rules: ReadRules) -> Self {
        let page_max = body_max(payload_max);
        let capacity = page_max - HEAD_LEN - RECORDS_HEAD_LEN;
        let full = (capacity / (RECORD_HEAD_LEN + RECORD_PART_LEN)) as u64;
        let subscribers = Vec::with_capacity(SUBSCRIBERS_MAX + UNPROVED_MAX);
        let (backlogs, counters) = (Vec::with_capacity(PAGES_A_TURN), ReadCounters::default());
        Self { links, rules, subscribers, backlogs, link: 0, first: 0, counters, page_max, full }
    }

    pub(super) fn next_backlog(&mut self) -> Option<Pending> {
        self.backlogs.pop()
    }

    pub(super) fn may_read(&self, principal: Principal, id: NodeId) -> bool {
        self.rules.allowed.names(principal, id)
    }

    pub(crate) fn subscribers(&self) -> usize {
        self.subscribers.iter().filter(|subscriber| subscriber.has_slot()).count()
    }

    /// Whether there is no subscriber and no query.
    pub(crate) fn is_idle(&self) -> bool {
        self.subscribers.is_empty() && self.links.iter().all(|link| link.inquiries.is_empty())
    }

    pub(crate) const fn counters(&self) -> ReadCounters {
        self.counters
    }

    /// Serves a few readers. Returns the number of queries and pages handled, and when more work is due.
    pub(crate) fn turn(&mut self, source: Source<'_>, now: LocalTime) -> (usize, LocalTime) {
        if self.is_idle() {
            return (0, LocalTime::NEVER);
        }
        let taken = self.take(source, now);
        self.forget_silent(now);
        let (sent, mut wake) = self.send(source, now);
        for link in &mut self.links {
            link.sheets.flush();
            if !link.inquiries.is_empty() {
                let again = if link.has_room() { LocalTime::default() } else { now.plus(RETRY_AFTER) };
                wake = wake.min(again);
            }
        }
        (taken + sent, wake)
    }

    /// Handles a few queries, taking one from each ingress in turn.
    fn take(&mut self, source: Source<'_>, now: LocalTime) -> usize {
        let (mut taken, mut idle) = (0, 0);
        while taken < PAGES_A_TURN && idle < self.links.len() {
            let Self { links, rules, subscribers, backlogs, link: at, counters, page_max, .. } = self;
            let Some(link) = links.get_mut(*at) else {
                *at = 0;
                continue;
            };
            let has_room = link.has_room();
            let ReaderLink { inquiries: queries, sheets: pages } = link;
            let got = queries.pop_batch(usize::from(has_room), |slot| {
                let to = Addressee { reply: slot.reply, instance: source.instance };
                let refused = refusal(source, slot.instance).or_else(|| match slot.reading? {
                    reading if !rules.allowed.permits(to.reply.principal, reading, source.ledger) => Some(FORBIDDEN),
                    Reading::Query(query) => {
                        answer(source.ledger, &query, to, pages, *page_max);
                        counters.queries += 1;
                        None
                    }
                    Reading::Follow(follow) => {
                        subscribe(subscribers, rules.followers_per_key, *at, to.reply, &follow, now)
                    }
                    Reading::Backlog(backlog) => {
                        backlogs.push(Pending::new(*at, slot, backlog));
                        None
                    }
                });
                if let Some(refused) = refused {
                    counters.refused += 1;
                    refuse(pages, to, &refused);
                }
            });
            taken += got;
            idle = if got == 0 { idle + 1 } else { 0 };
            *at += 1;
        }
        taken
    }

    fn forget_silent(&mut self, now: LocalTime) {
        let Self { subscribers, counters, .. } = self;
        subscribers.retain(|subscriber| {
            let gone = now.since(subscriber.heard) >= SILENCE_MAX;
            counters.silent += u64::from(gone && subscriber.has_slot());
            !gone
        });
    }

    /// Sends a page to each subscriber that is due, up to the limit per turn. The rest go first in the next turn.
    fn send(&mut self, source: Source<'_>, now: LocalTime) -> (usize, LocalTime) {
        let Self { links, subscribers, first, counters, page_max, full, .. } = self;
        let Source { ledger, instance, .. } = source;
        let end = ledger.last_order().get() + 1;
        let (mut sent, mut wake) = (0, LocalTime::NEVER);
        // A server that is no longer a member sends no pages, and refuses subscribers that keep asking.
        let count = if source.is_member { subscribers.len() } else { 0 };
        let begin = if *first < count { *first } else { 0 };
        for step in 0..count {
            let at = if begin + step < count { begin + step } else { begin + step - count };
            let subscriber = &mut subscribers[at];
            let link = &mut links[subscriber.link];
            if subscriber.due(end, *full) <= now {
                if sent == PAGES_A_TURN {
                    *first = at;
                    return (sent, LocalTime::default());
                }
                if !link.has_room() {
                    wake = wake.min(now.plus(RETRY_AFTER));
                    continue;
                }
                let to = Addressee { reply: subscriber.reply, instance };
                send_page(ledger, subscriber, end, to, &mut link.sheets, *page_max);
                subscriber.sent = now;
                sent += 1;
                counters.pages_followed += 1;
            }
            wake = wake.min(subscriber.due(end, *full)).min(subscriber.heard.plus(SILENCE_MAX));
        }
        *first = 0;
        (sent, wake)
    }
}

/// The refusal to send, if this server must not serve the reader.
fn refusal(source: Source<'_>, instance: Instance) -> Option<Refused> {
    let refused = |reason, is_final, retry_after: Span| {
        let retry_after_us = u32::try_from(retry_after.get() / 1_000).unwrap_or(u32::MAX);
        Some(Refused { request: RequestNo::default(), retry_after_us, reason, is_final, detail: 0 })
    };
    if !source.is_member {
        return refused(Refusal::NotMember, false, Span::millis(50));
    }
    let other = instance != Instance::NONE && instance != source.instance;
    if other { refused(Refusal::WrongInstance, true, Span::default()) } else { None }
}

fn refuse(pages: &mut Outlet<PageSlot>, to: Addressee, refused: &Refused) {
    to.send(pages, |bytes| {
        let mut body = BodyWriter::new(bytes);
        let fits = refused.put(&mut body);
        debug_assert!(fits.is_ok(), "a REFUSED fits every slot");
        body.len()
    });
}

/// Sends the page for a query, or several pages if its only record does not fit into one.
fn answer(ledger: &Ledger, query: &Query, mut to: Addressee, pages: &mut Outlet<PageSlot>, page_max: usize) {
    let (mut lookup, mut part) = (query.lookup, 0);
    for _ in 0..CUTS_MAX {
        let Some(filled) = page(ledger, query.id, lookup, part, query.limit, to, pages, page_max) else { return };
        (lookup, part) = (lookup.at(filled.page.next), filled.part);
        if part == 0 {
            return;
        }
        // No query can ask for the second half by itself.
        to.reply.trust = to.reply.trust.max(Trust::Reserve);
    }
}

/// Sends a subscriber's next page. Without credit or new records, the page is empty and only gives the position.
fn send_page(
    ledger: &Ledger,
    subscriber: &mut Subscriber,
    end: u64,
    to: Addressee,
    pages: &mut Outlet<PageSlot>,
    page_max: usize,
) {
    subscriber.awaits_reply = false;
    let credit = subscriber.until.saturating_sub(subscriber.next);
    if credit == 0 {
        let at = Page { more: subscriber.next < end, gone_below: false, from: subscriber.next, next: subscriber.next };
        return to.send(pages, |bytes| RecordsWriter::message(&mut bytes[..page_max], subscriber.id).finish(&at));
    }
    let limit = u16::try_from(credit).unwrap_or(u16::MAX);
    let lookup = Lookup::Order(OrderNo::new(subscriber.next));
    let Some(filled) = page(ledger, subscriber.id, lookup, subscriber.part, limit, to, pages, page_max) else { return };
    if filled.page.next > subscriber.next {
        subscriber.page_end = Some(filled.page.next);
    }
    // A subscriber that is past the end gets no records and keeps its position.
    (subscriber.next, subscriber.part) = (subscriber.next.max(filled.page.next), filled.part);
}

#[expect(clippy::too_many_arguments, reason = "what to read, for whom, and where to put it")]
fn page(
    ledger: &Ledger,
    id: u32,
    lookup: Lookup,
    part: u8,
    limit: u16,
    to: Addressee,
    pages: &mut Outlet<PageSlot>,
    page_max: usize,
) -> Option<Filled> {
    let mut filled = None;
    let page_max = match usize::from(to.reply.room) {
        0 => page_max,
        capacity => page_max.min(body_max(capacity.max(PAYLOAD_MIN))),
    };
    to.send(pages, |bytes| {
        let writer = RecordsWriter::message(&mut bytes[..page_max], id);
        filled.insert(ledger.page(lookup, part, limit, writer)).len
    });
    filled
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::link::local_link;
    use crate::protocol::ledger::{Entry, Limits, Participants};
    use crate::types::{SessionId, Timestamp, TxId};
    use crate::wire::client::{ToClient, parse_to_client};
    use crate::wire::records::Follow;

    const HERE: Instance = Instance::new(7);
    const PAYLOAD: usize = 1_472;

    /// What a reader was sent.
    #[derive(Clone, Debug, PartialEq, Eq)]
    enum Got {
        Page { port: u16, id: u32, orders: Vec<u64>, page: Page },
        Refused { port: u16, reason: Refusal, is_final: bool },
    }

    struct Fixture {
        ledger: Ledger,
        readers: Readers,
        ask: Outlet<QuerySlot>,
        pages: Consumer<PageSlot>,
        now: LocalTime,
        is_member: bool,
    }

    /// From this port on, readers have not validated their addresses.
    const UNPROVED: u16 = 10_000;

    fn reply(port: u16) -> Reply {
        let trust = if port < UNPROVED { Trust::Proved } else { Trust::Unproved };
        Reply { address: ([127, 0, 0, 1], port).into(), trust, ..Reply::default() }
    }

    impl Fixture {
        fn new(retain_entries: usize) -> Self {
            let (ask, queries) = local_link(QUERY_SLOTS);
            let (outlet, pages) = local_link(PAGE_SLOTS);
            let readers =
                Readers::new(vec![ReaderLink { inquiries: queries, sheets: outlet }], PAYLOAD, ReadRules::default());
            let ledger = Ledger::new(Limits { retain_entries, ..Limits::laptop() });
            Self { ledger, readers, ask, pages, now: LocalTime::new(1 << 40), is_member: true }
        }

        fn deliver(&mut self, count: u64) {
            let ids = [[1, 0, 0, 0]];
            for _ in 0..count {
                let order = self.ledger.last_order().get() + 1;
                self.ledger.deliver(&Entry {
                    ts: Timestamp::new(order),
                    principal: Principal::new(1),
                    session: SessionId { created: Timestamp::new(1), nonce: 1 },
                    request: RequestNo::new(order),
                    tx: TxId::new(u128::from(order).to_le_bytes()),
                    participants: Participants::held(&ids),
                });
            }
        }

        fn asks(&mut self, port: u16, instance: Instance, reading: Reading) {
            self.ask.push(QuerySlot { reply: reply(port), instance, reading: Some(reading) }).unwrap();
        }

        fn query(&mut self, port: u16, lookup: Lookup) {
            self.asks(port, Instance::NONE, Reading::Query(Query { id: 3, limit: 10, lookup }));
        }

        fn follow(&mut self, port: u16, id: u32, from: u64, credit: u32) {
            let from = OrderNo::new(from);
            self.asks(port, Instance::NONE, Reading::Follow(Follow { id, credit, from }));
        }

        /// One turn, and what was sent in it.
        fn turn(&mut self) -> (Vec<Got>, LocalTime) {
            let source = Source { ledger: &self.ledger, instance: HERE, is_member: self.is_member };
            let (_, wake) = self.readers.turn(source, self.now);
            (self.got(), wake)
        }

        fn got(&mut self) -> Vec<Got> {
            let mut got = Vec::new();
            self.pages.pop_batch(PAGE_SLOTS, |slot| {
                assert_eq!(slot.instance, HERE);
                let port = slot.reply.address.port();
                for (_, message) in parse_to_client(slot.message(), SessionId::default()).unwrap() {
                    got.push(match message {
                        ToClient::Records(view) => {
                            let orders = view.records().map(|record| record.order.get()).collect();
                            Got::Page { port, id: view.id(), orders, page: view.page() }
                        }
                        ToClient::Refused(refused) => {
                            Got::Refused { port, reason: refused.reason, is_final: refused.is_final }
                        }
                        other => panic!("{other:?}"),
                    });
                }
            });
            got
        }

        /// Runs turns at the requested times until nothing is due for a while. Returns the order numbers sent to
        /// `port`.
        fn read(&mut self, port: u16) -> Vec<u64> {
            let mut read = Vec::new();
            loop {
                let (got, wake) = self.turn();
                for sent in got {
                    let Got::Page { port: to, orders, .. } = sent else { panic!("{sent:?}") };
                    if to == port {
                        read.extend(orders);
                    }
                }
                if wake > self.now.plus(Span::millis(500)) {
                    return read;
                }
                self.now = self.now.max(wake);
            }
        }
    }

    fn only(got: &[Got]) -> (Vec<u64>, Page) {
        let [Got::Page { orders, page, .. }] = got else { panic!("not one page: {got:?}") };
        (orders.clone(), *page)
    }

    /// No query is lost, even while ingress reads nothing and the ring to it is full.
    #[test]
    fn queries_are_answered_a_few_a_turn_and_wait_while_the_ring_is_full() {
        let mut fixture = Fixture::new(1_000);
        fixture.deliver(100);
        (0..200).for_each(|port| fixture.query(port, Lookup::Order(OrderNo::new(u64::from(port)))));
        let (got, wake) = fixture.turn();
        assert_eq!((got.len(), wake), (PAGES_A_TURN, LocalTime::default()));
        // Ingress sleeps.
        for _ in 0..100 {
            fixture.readers.turn(Source { ledger: &fixture.ledger, instance: HERE, is_member: true }, fixture.now);
        }
        let (_, wake) =
            fixture.readers.turn(Source { ledger: &fixture.ledger, instance: HERE, is_member: true }, fixture.now);
        assert_eq!(wake, fixture.now.plus(RETRY_AFTER));
        let mut all = got;
        all.extend(fixture.got());
        assert!(all.len() < 200);
        while all.len() < 200 {
            let (got, _) = fixture.turn();
            assert!((1..=PAGES_A_TURN).contains(&got.len()));
            all.extend(got);
        }
        for (port, got) in (0_u16..).zip(&all) {
            let Got::Page { port: to, id: 3, orders, .. } = got else { panic!("{got:?}") };
            let first = u64::from(port).max(1);
            assert_eq!((*to, orders.clone()), (port, (first..=(first + 9).min(100)).collect::<Vec<_>>()));
        }
        assert_eq!(fixture.readers.counters().queries, 200);
    }

    #[test]
    fn subscriber_gets_every_record_once_in_order_and_not_beyond_its_credit() {
        let mut fixture = Fixture::new(10_000);
        fixture.deliver(50);
        fixture.follow(1, 9, 11, 1_000);
        assert_eq!(fixture.read(1), (11..=50).collect::<Vec<_>>());
        let mut sent = Vec::new();
        for _ in 0..40 {
            fixture.deliver(60);
            sent.extend(fixture.read(1));
        }
        assert_eq!(sent, (51..=1_010).collect::<Vec<_>>(), "credit was for 1,000 from 11 on");
        // A request without new credit gets the position and no record.
        fixture.follow(1, 9, 1_001, 10);
        let (orders, page) = only(&fixture.turn().0);
        assert_eq!((orders.len(), page), (0, Page { more: true, gone_below: false, from: 1_011, next: 1_011 }));
        fixture.follow(1, 9, 1_011, 5_000);
        assert_eq!(fixture.read(1), (1_011..=2_450).collect::<Vec<_>>());
        // After a loss, the subscriber restarts with a new id.
        fixture.follow(1, 10, 2_400, 20);
        assert_eq!(fixture.read(1), (2_400..2_420).collect::<Vec<_>>());
        fixture.follow(1, 10, 0, 0);
        fixture.deliver(5);
        assert_eq!((fixture.read(1), fixture.readers.subscribers()), (vec![], 0));
    }

    /// At light load a record is sent at once; under load pages fill.
    #[test]
    fn pages_gather_for_a_millisecond_at_most() {
        let mut fixture = Fixture::new(10_000);
        fixture.follow(1, 9, 1, 10_000);
        assert_eq!(only(&fixture.turn().0).1, Page { more: false, gone_below: false, from: 1, next: 1 });
        fixture.now = fixture.now.plus(GATHER);
        fixture.deliver(1);
        assert_eq!(only(&fixture.turn().0).0, [1]);
        fixture.deliver(1);
        let (got, wake) = fixture.turn();
        assert_eq!((got.len(), wake), (0, fixture.now.plus(GATHER)));
        fixture.deliver(fixture.readers.full);
        assert_eq!(only(&fixture.turn().0).0.len() as u64, fixture.readers.full);
        fixture.now = fixture.now.plus(GATHER);
        assert_eq!(only(&fixture.turn().0).0, [2 + fixture.readers.full]);
    }

    #[test]
    fn subscriber_behind_retention_learns_where_to_continue() {
        let mut fixture = Fixture::new(100);
        fixture.deliver(20);
        fixture.follow(1, 9, 1, 10);
        assert_eq!(fixture.read(1), (1..=10).collect::<Vec<_>>());
        fixture.deliver(500);
        fixture.follow(1, 9, 11, 1_000);
        let (orders, page) = only(&fixture.turn().0);
        assert_eq!((page.gone_below, page.from, orders[0]), (true, 421, 421));
        assert_eq!(fixture.read(1).last(), Some(&520));
    }

    #[test]
    fn unvalidated_subscriber_gets_one_page_per_follow_until_it_continues_from_a_page_end() {
        let mut fixture = Fixture::new(1_000);
        // An empty page ends where it begins, so the same FOLLOW again shows nothing.
        for _ in 0..2 {
            fixture.follow(UNPROVED, 9, 1, 1_000);
            assert!(only(&fixture.turn().0).0.is_empty());
        }
        fixture.deliver(500);
        assert!(fixture.read(UNPROVED).is_empty());
        let full = fixture.readers.full;
        for (id, from) in [(9, 1), (9, 1), (9, 100), (10, 100 + full)] {
            fixture.follow(UNPROVED, id, from, 1_000);
            assert_eq!((fixture.read(UNPROVED).len() as u64, fixture.readers.subscribers()), (full, 0));
        }
        fixture.follow(UNPROVED, 10, 100 + 2 * full, 1_000);
        assert_eq!((fixture.read(UNPROVED), fixture.readers.subscribers()), ((100 + 2 * full..=500).collect(), 1));
    }

    #[test]
    fn replayed_follow_takes_no_slot() {
        let mut fixture = Fixture::new(100);
        fixture.follow(1, 9, 1, 10);
        for port in UNPROVED..UNPROVED + 500 {
            fixture.follow(port, 9, 1, 10);
            fixture.read(port);
        }
        fixture.deliver(2);
        assert_eq!(fixture.read(1), [1, 2]);
        fixture.follow(2, 9, 1, 10);
        assert_eq!((fixture.read(2), fixture.readers.subscribers.len()), (vec![1, 2], 2 + UNPROVED_MAX));
    }

    #[test]
    fn silent_subscriber_is_dropped_and_counted() {
        let mut fixture = Fixture::new(100);
        fixture.follow(1, 9, 1, 10);
        fixture.follow(2, 9, 1, 10);
        fixture.turn();
        fixture.now = fixture.now.plus(Span::secs(3));
        fixture.follow(2, 9, 1, 10);
        fixture.turn();
        let (_, wake) = fixture.turn();
        assert_eq!((fixture.readers.subscribers(), wake), (2, fixture.now.plus(Span::secs(2))));
        fixture.now = wake;
        fixture.deliver(1);
        let (got, _) = fixture.turn();
        assert!(matches!(got[..], [Got::Page { port: 2, .. }]), "{got:?}");
        assert_eq!((fixture.readers.subscribers(), fixture.readers.counters().silent), (1, 1));
    }

    #[test]
    fn subscribers_over_the_limit_are_refused_and_served_once_one_has_gone() {
        let mut fixture = Fixture::new(100);
        fixture.deliver(3);
        let most = u16::try_from(SUBSCRIBERS_MAX).unwrap();
        for port in 1..=most {
            fixture.follow(port, 9, 1, 10);
            assert_eq!(fixture.read(port), [1, 2, 3]);
        }
        fixture.follow(900, 9, 1, 10);
        let overloaded = Got::Refused { port: 900, reason: Refusal::Overloaded, is_final: false };
        assert_eq!(fixture.turn().0, [overloaded]);
        fixture.follow(5, 9, 1, 0);
        fixture.follow(900, 9, 1, 10);
        assert_eq!(fixture.read(900), [1, 2, 3]);
        assert_eq!((fixture.readers.subscribers(), fixture.readers.counters().refused), (SUBSCRIBERS_MAX, 1));
        // All subscribers are served, a few per turn.
        fixture.now = fixture.now.plus(GATHER);
        fixture.deliver(1);
        let mut served = std::collections::BTreeSet::new();
        while served.len() < SUBSCRIBERS_MAX {
            let (got, _) = fixture.turn();
            assert_eq!(got.len(), PAGES_A_TURN);
            for sent in got {
                let Got::Page { port, orders, .. } = sent else { panic!("{sent:?}") };
                assert!(orders == [4] && served.insert(port), "{port}: {orders:?}");
            }
        }
    }

    /// A non-member may have lost its state, so it must not claim that a transaction is unknown.
    #[test]
    fn non_member_or_other_instance_refuses_readers() {
        let mut fixture = Fixture::new(100);
        fixture.is_member = false;
        fixture.query(1, Lookup::Tx(TxId::default()));
        let not_member = Got::Refused { port: 1, reason: Refusal::NotMember, is_final: false };
        assert_eq!(fixture.turn().0, [not_member]);
        fixture.is_member = true;
        let query = Query { id: 3, limit: 1, lookup: Lookup::Order(OrderNo::new(1)) };
        fixture.asks(1, Instance::new(8), Reading::Query(query));
        assert_eq!(fixture.turn().0, [Got::Refused { port: 1, reason: Refusal::WrongInstance, is_final: true }]);
        fixture.asks(1, HERE, Reading::Query(query));
        assert_eq!(only(&fixture.turn().0), (vec![], Page { more: false, gone_below: false, from: 1, next: 1 }));
        assert_eq!((fixture.readers.counters().refused, fixture.readers.counters().queries), (2, 1));
    }

    /// With the shortest datagrams, a record of 64 parts is split in two, for queries and for subscribers.
    #[test]
    fn wide_record_in_short_datagrams_comes_in_two() {
        let mut fixture = Fixture::new(100);
        fixture.readers = {
            let (ask, queries) = local_link(QUERY_SLOTS);
            let (outlet, pages) = local_link(PAGE_SLOTS);
            (fixture.ask, fixture.pages) = (ask, pages);
            Readers::new(vec![ReaderLink { inquiries: queries, sheets: outlet }], PAYLOAD_MIN, ReadRules::default())
        };
        let ids: Vec<[u8; 4]> = (0..64_u32).map(u32::to_le_bytes).collect();
        let tx = TxId::new([5; 16]);
        fixture.ledger.deliver(&Entry {
            ts: Timestamp::new(1),
            principal: Principal::new(1),
            session: SessionId { created: Timestamp::new(1), nonce: 1 },
            request: RequestNo::new(1),
            tx,
            participants: Participants::held(&ids),
        });
        fixture.query(1, Lookup::Tx(tx));
        let (got, _) = fixture.turn();
        assert!(
            matches!(&got[..], [Got::Page { page: Page { more: true, .. }, .. }, Got::Page { page, .. }]
            if *page == Page::default()),
            "{got:?}"
        );
        fixture.follow(2, 9, 1, 10);
        assert_eq!(fixture.read(2), [1, 1]);
    }
}
