//! Fetches a gate's missing places from the servers.
//!
//! ```
//! use ordain::client::cluster::Cluster;
//! use ordain::client::gate::{Participant, Response, forwarded};
//! use ordain::client::query::Reader;
//! use ordain::client::tx_host::{Client, Options};
//! use ordain::protocol::{Instance, NodeId, ParticipantSeq, Span, TxId};
//! # use ordain::wire::forward::ForwardHead;
//! # use ordain::server::local::LocalCluster;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let local = LocalCluster::start(1)?;
//! # let (me, tx) = (NodeId::new(12), |number: u8| TxId::new([number; 16]));
//! // A Tx host got places for three transactions, and died: participant 12 never heard of them.
//! # let bank_3 = local.identity("bank-3")?;
//! let mut client = Client::connect(Cluster::new(local.addresses(), &bank_3), Options::default())?;
//! for number in 1..=3 {
//!     client.order(tx(number), &[me], 0)?;
//! }
//! // Another forwards the fourth.
//! let place = client.order(tx(4), &[me], 1)?;
//! let told = place.parts().map(|part| forwarded(tx(4), &place, &part)).next().ok_or("one part")?;
//! # let head = ForwardHead { participant: me, instance: place.instance, principal: bank_3.principal() };
//! let mut gate = Participant::new(me, 1_024);
//! gate.offer(&Response::forwarded(&head, told))?;
//! assert!(gate.next().is_none());
//!
//! // The gate says what is missing, and fetches it when told to.
//! assert_eq!(gate.missing().next(), Some(ParticipantSeq::new(1)..=ParticipantSeq::new(2)));
//! let itself = local.identity("participant-12")?;
//! let mut reader = Reader::new(Cluster::new(local.addresses(), &itself), None, Span::secs(5))?;
//! assert_eq!(gate.fetch(&mut reader)?.records, 2);
//! let released: Vec<TxId> = std::iter::from_fn(|| gate.next()).map(|released| released.place.tx).collect();
//! assert_eq!(released, [tx(1), tx(2), tx(3), tx(4)]);
//!
//! // A participant that applied the first, then restarted, has all that follows from the service.
//! let mut gate = Participant::resume(me, 1_024, place.instance, ParticipantSeq::new(1));
//! loop {
//!     let fetched = gate.catch_up(&mut reader)?;
//!     while let Some(released) = gate.next() {
//!         println!("apply {}", released.place.tx);
//!     }
//!     if !fetched.more {
//!         break;
//!     }
//! }
//! assert_eq!(gate.released(), ParticipantSeq::new(4));
//! # Ok(())
//! # }
//! ```
//!
//! **When.** A gap does not always mean a loss, because forwards overtake each other. Fetch after a restart, and when a
//! place has been missing for longer than forwarding usually takes. A fetched record and a late forward report the same
//! place.
//! **Freshness.** A server reports what it has delivered, and may lag a moment behind the server that answered the Tx
//! host. Places that it does not have yet stay missing, and can be fetched again.
//! **Limits**: fetches no further ahead than the window; holds one page of records in memory.
//! **Not here**: the contents of a transaction whose Tx host died before the participant heard of it. The Tx host's own
//! recovery must supply them.

use std::error::Error;
use std::fmt;

use super::{GateError, Participant, Place};
use crate::client::query::{QueryError, Reader, Record};
use crate::types::{Instance, ParticipantSeq};
use crate::wire::records::{Lookup, Page};

/// Why a fetch failed.
#[derive(Debug)]
pub enum FetchError {
    /// The query failed. Records fetched so far are kept; fetch again.
    Query(QueryError),
    /// The records contradict what the gate knows, which [stops it](GateError::stops), or they are past retention.
    Gate(GateError),
}

impl fmt::Display for FetchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Query(error) => write!(f, "{error}"),
            Self::Gate(error) => write!(f, "{error}"),
        }
    }
}

impl Error for FetchError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Query(error) => error.source(),
            Self::Gate(error) => error.source(),
        }
    }
}

error_from!(FetchError: Query(QueryError), Gate(GateError));

/// The result of a fetch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fetched {
    /// Records fed to the gate.
    pub records: u64,
    /// The window was full: there is more. Apply what is released now, then fetch again.
    pub more: bool,
}

/// Queries one page of records; returns the page's position and its instance.
type Ask<'a> = &'a mut dyn FnMut(Lookup, u16, &mut Vec<Record>) -> Result<(Page, Instance), QueryError>;

impl Participant {
    /// Fetches the places in [`Participant::missing`]. Those that the server does not have yet stay missing.
    ///
    /// # Errors
    /// [`FetchError`].
    pub fn fetch(&mut self, reader: &mut Reader) -> Result<Fetched, FetchError> {
        self.fetch_by(&mut |lookup, limit, records| {
            let page = reader.page(lookup, limit, records)?;
            Ok((page, reader.instance()))
        })
    }

    /// Fetches all places after the last released one, up to the end of the window. Use it after a restart.
    ///
    /// # Errors
    /// [`FetchError`].
    pub fn catch_up(&mut self, reader: &mut Reader) -> Result<Fetched, FetchError> {
        self.catch_up_by(&mut |lookup, limit, records| {
            let page = reader.page(lookup, limit, records)?;
            Ok((page, reader.instance()))
        })
    }

    fn fetch_by(&mut self, ask: Ask<'_>) -> Result<Fetched, FetchError> {
        let (mut fetched, mut done) = (Fetched::default(), self.released());
        // Query each range only once, so that a range which the server lacks does not cause an endless loop.
        loop {
            let range = self.missing().find(|range| *range.end() > done);
            let Some(range) = range else { return Ok(fetched) };
            let from = (*range.start()).max(done.next());
            fetched.records += self.pages(ask, from, *range.end())?.records;
            done = *range.end();
        }
    }

    fn catch_up_by(&mut self, ask: Ask<'_>) -> Result<Fetched, FetchError> {
        let mut from = self.released().next();
        while self.knows(from) {
            from = from.next();
        }
        self.pages(ask, from, ParticipantSeq::new(u64::MAX))
    }

    /// Feeds the records of places `from..=to` to the gate.
    fn pages(&mut self, ask: Ask<'_>, from: ParticipantSeq, to: ParticipantSeq) -> Result<Fetched, FetchError> {
        let me = self.me();
        let window = u64::try_from(self.window()).unwrap_or(u64::MAX);
        let last = to.get().min(self.released().get().saturating_add(window));
        let (mut fetched, mut records, mut at) = (Fetched::default(), Vec::new(), from.get());
        while at <= last {
            records.clear();
            let limit = u16::try_from(last - at + 1).unwrap_or(u16::MAX);
            let (page, told) = ask(Lookup::Participant(me, ParticipantSeq::new(at)), limit, &mut records)?;
            // Check the instance even if the page is empty: it may be empty because a new instance began.
            self.heard_from(told)?;
            if page.gone_below && page.from > at {
                let (needed, from) = (ParticipantSeq::new(at), ParticipantSeq::new(page.from));
                return Err(GateError::PastRetention { me, needed, from }.into());
            }
            for Record { order, tx, parts, .. } in &records {
                let Some((_, seq)) = parts.iter().find(|(id, _)| *id == me) else { continue };
                self.record(told, Place { seq: *seq, order: *order, tx: *tx })?;
                fetched.records += 1;
            }
            if !page.more || page.next <= at {
                return Ok(fetched);
            }
            at = page.next;
        }
        fetched.more = last < to.get();
        Ok(fetched)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{NodeId, OrderNo, Timestamp, TxId};

    const ME: NodeId = NodeId::new(7);
    const INSTANCE: Instance = Instance::new(9);
    const WINDOW: usize = 32;

    fn seq(number: u64) -> ParticipantSeq {
        ParticipantSeq::new(number)
    }

    fn place(number: u64) -> Place {
        let tx = TxId::new(u128::from(number).to_be_bytes());
        Place { seq: seq(number), order: OrderNo::new(10 * number), tx }
    }

    /// A mock service that has these places, returns at most `page` at once, and counts the queries.
    struct Service {
        from: u64,
        to: u64,
        page: u64,
        instance: Instance,
        asked: Vec<(u64, u16)>,
    }

    impl Service {
        fn has(from: u64, to: u64) -> Self {
            Self { from, to, page: 5, instance: INSTANCE, asked: Vec::new() }
        }

        fn ask(
            &mut self,
            lookup: Lookup,
            limit: u16,
            records: &mut Vec<Record>,
        ) -> Result<(Page, Instance), QueryError> {
            let Lookup::Participant(id, at) = lookup else { panic!("{lookup:?}") };
            assert_eq!((id, records.len()), (ME, 0));
            self.asked.push((at.get(), limit));
            let gone_below = at.get() < self.from;
            let from = at.get().max(self.from);
            let next = (from + self.page.min(limit.into())).min(self.to + 1);
            records.extend((from..next).map(|number| {
                let Place { seq, order, tx } = place(number);
                // Others take part too.
                let parts = vec![(NodeId::new(1), ParticipantSeq::new(1)), (ME, seq)];
                Record { order, ts: Timestamp::new(1), tx, parts }
            }));
            Ok((Page { more: next <= self.to, gone_below, from, next }, self.instance))
        }

        fn fetch(&mut self, gate: &mut Participant) -> Result<Fetched, FetchError> {
            gate.fetch_by(&mut |lookup, limit, records| self.ask(lookup, limit, records))
        }

        fn catch_up(&mut self, gate: &mut Participant) -> Result<Fetched, FetchError> {
            gate.catch_up_by(&mut |lookup, limit, records| self.ask(lookup, limit, records))
        }
    }

    fn told(gate: &mut Participant, number: u64) {
        gate.record(INSTANCE, place(number)).unwrap();
    }

    fn released(gate: &mut Participant) -> Vec<u64> {
        std::iter::from_fn(|| gate.next()).map(|released| released.place.seq.get()).collect()
    }

    #[test]
    fn what_is_missing_is_fetched_and_nothing_else() {
        let (mut gate, mut service) = (Participant::new(ME, WINDOW), Service::has(1, 100));
        for number in [3, 4, 12, 14] {
            told(&mut gate, number);
        }
        assert_eq!(service.fetch(&mut gate).unwrap(), Fetched { records: 2 + 7 + 1, more: false });
        assert_eq!(service.asked, [(1, 2), (5, 7), (10, 2), (13, 1)]);
        assert_eq!(released(&mut gate), (1..=14).collect::<Vec<_>>());
        assert_eq!(service.fetch(&mut gate).unwrap(), Fetched::default());
        assert_eq!(service.asked.len(), 4, "nothing is missing");
    }

    #[test]
    fn what_the_server_does_not_have_yet_stays_missing() {
        let (mut gate, mut service) = (Participant::new(ME, WINDOW), Service::has(1, 2));
        told(&mut gate, 4);
        told(&mut gate, 6);
        assert_eq!(service.fetch(&mut gate).unwrap().records, 2);
        assert_eq!(service.asked, [(1, 3), (5, 1)]);
        assert_eq!(gate.missing().collect::<Vec<_>>(), [seq(3)..=seq(3), seq(5)..=seq(5)]);
        service.to = 6;
        assert_eq!(service.fetch(&mut gate).unwrap().records, 2);
        assert_eq!(released(&mut gate), [1, 2, 3, 4, 5, 6]);
    }

    #[test]
    fn new_gate_knows_no_place() {
        let gate = Participant::new(ME, WINDOW);
        assert!(!gate.knows(seq(0)) && !gate.knows(seq(1)));
    }

    #[test]
    fn restart_catches_up_by_windows() {
        let mut gate = Participant::resume(ME, WINDOW, INSTANCE, seq(10));
        let mut service = Service::has(5, 110);
        told(&mut gate, 11);
        let mut all = Vec::new();
        let mut turns = 0;
        loop {
            let fetched = service.catch_up(&mut gate).unwrap();
            all.extend(released(&mut gate));
            turns += 1;
            if !fetched.more {
                break;
            }
        }
        assert_eq!(all, (11..=110).collect::<Vec<_>>());
        assert_eq!(turns, 100_usize.div_ceil(WINDOW));
        assert_eq!(service.asked[0], (12, 31), "what is known is not asked for, nor more than the window holds");
        assert_eq!(service.catch_up(&mut gate).unwrap(), Fetched::default());
    }

    #[test]
    fn past_retention_is_said_and_the_gate_goes_on() {
        let mut gate = Participant::resume(ME, WINDOW, INSTANCE, seq(10));
        let mut service = Service::has(13, 20);
        let want = GateError::PastRetention { me: ME, needed: seq(11), from: seq(13) };
        assert!(matches!(service.catch_up(&mut gate), Err(FetchError::Gate(error)) if error == want));
        // The same holds for a gap after places that are known but not released yet.
        told(&mut gate, 11);
        told(&mut gate, 14);
        let want = GateError::PastRetention { me: ME, needed: seq(12), from: seq(13) };
        assert!(matches!(service.fetch(&mut gate), Err(FetchError::Gate(error)) if error == want));
        told(&mut gate, 12);
        assert_eq!(service.fetch(&mut gate).unwrap().records, 1);
        assert_eq!(released(&mut gate), [11, 12, 13, 14]);
    }

    /// A new instance has no records for this participant yet. The gate must still notice the change.
    #[test]
    fn another_instance_stops_the_gate_even_without_records() {
        let mut gate = Participant::resume(ME, WINDOW, INSTANCE, seq(10));
        let mut service = Service { instance: Instance::new(8), ..Service::has(1, 0) };
        let want = GateError::OtherInstance { me: ME, ours: INSTANCE, told: Instance::new(8) };
        assert!(matches!(service.catch_up(&mut gate), Err(FetchError::Gate(error)) if error == want));
        assert_eq!(gate.stopped(), Some(want));
    }

    #[test]
    fn record_that_contradicts_a_response_stops_the_gate() {
        let (mut gate, mut service) = (Participant::new(ME, WINDOW), Service::has(1, 9));
        gate.record(INSTANCE, Place { tx: TxId::new([1; 16]), ..place(3) }).unwrap();
        assert!(matches!(service.catch_up(&mut gate), Err(FetchError::Gate(error)) if error.stops()));
        assert!(gate.stopped().is_some() && gate.next().is_none());
    }
}
