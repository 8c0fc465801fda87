//! [`Reader`]: sends queries, with timeouts and failover.

use std::os::fd::AsFd as _;

use ordain_os::{clock, poll};
use ordain_session::channel::CLEAR_TTL;
use ordain_session::version;
use ordain_types::{Instance, LocalTime, Refusal, ServerId, Span, TxId};
use ordain_wire::client::{Refused, ToClient};
use ordain_wire::command::BacklogState;
use ordain_wire::data::backlog::{BacklogsHead, BacklogsView};
use ordain_wire::records::{Lookup, Page, Query, RecordsView};
use ordain_wire::{BodyWriter, Full, PAYLOAD_MAX, PAYLOAD_MIN};

use super::error::QueryError;
use super::link::{Heard, Link};
use super::pages::{Joiner, Record};
use super::range_read::{RangeRead, Retry, TIMEOUTS};
use super::timeouts::ServerTimeouts;
use super::with_data::{Step, WithData};
use crate::cluster::Cluster;
use crate::connector::Connector;
use crate::warnings::Warnings;

/// The least and most pages that a reader keeps in order.
const SLOTS_MIN: usize = 16;
const SLOTS_MAX: usize = 4_096;
/// The most refusals of earlier queries that are expected. Each can cost a later refused query a round trip.
const STALE_REFUSALS_MAX: u32 = 16;
/// How often a read of the oldest records moves on, if retention keeps overtaking it.
const SKIPS_MAX: u32 = 64;
/// Maximum number of datagrams that are read in a row, and of queries that share a datagram.
pub(super) const BATCH: usize = 8;

/// Size limits for pages, tried in turn while no reply comes, because some paths drop long datagrams. 0 leaves the size
/// to the server.
pub(super) const PAGE_SIZES: [u16; 3] = [0, 1_232, 592];
const _: () = assert!(PAGE_SIZES[2] as usize == PAYLOAD_MIN);

/// Reads the order from the servers: a transaction's record, a participant's sequence, or the whole order. To get
/// transactions as they are ordered, use a [`Subscription`](crate::Subscription).
///
/// A server returns what it has delivered. That includes everything that it has answered itself and, a moment later,
/// what the other servers have answered. Servers may be ahead of each other, but never contradict each other. The
/// reader trusts the instance that a majority of the servers report, or [the one that it is
/// given](Reader::with_instance), and reads nothing from a server of another. `docs/develop/participants.md` is the
/// guide.
///
/// ```no_run
/// use ordain::{Cluster, Identity, Lookup, NodeId, ParticipantSeq, Reader, Span, TxId};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let servers = vec!["10.0.0.1:7101".parse()?, "10.0.0.2:7101".parse()?, "10.0.0.3:7101".parse()?];
/// let cluster = Cluster::new(servers, &Identity::read("bank-3.key".as_ref())?);
/// let mut reader = Reader::new(cluster, None, Span::secs(5))?;
/// if let Some(record) = reader.tx(TxId::new(*b"transaction 4711"))? {
///     println!("number {}", record.order);
/// }
/// // Participant 12's transactions after its 340th.
/// let mut records = Vec::new();
/// let mut lookup = Lookup::Participant(NodeId::new(12), ParticipantSeq::new(341));
/// loop {
///     let page = reader.page(lookup, u16::MAX, &mut records)?;
///     for record in records.drain(..) {
///         println!("{:?}: {}", record.seq(NodeId::new(12)), record.tx);
///     }
///     if !page.more {
///         break;
///     }
///     lookup = lookup.at(page.next);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Reader {
    pub(super) warnings: Warnings,
    pub(super) link: Link,
    /// The server being asked, and whether the reader must stay with it.
    server: usize,
    is_fixed: bool,
    pub(super) timeout: Span,
    pub(super) timeouts: ServerTimeouts,
    pub(super) instance: Instance,
    pub(super) other: OtherInstance,
    /// The id of the latest query.
    pub(super) id: u32,
    /// Index in [`PAGE_SIZES`] of the size limit sent to the servers.
    pub(super) page_size: usize,
    pub(super) buffer: Vec<u8>,
    /// The messages of a decrypted datagram.
    pub(super) plain: Vec<u8>,
    pub(super) range_read: RangeRead,
    /// Set during [`Reader::read`].
    pub(super) with_data: Option<WithData>,
    /// When a query was last answered.
    pub(super) answered: Option<LocalTime>,
    /// How many copies of refused queries may still be refused. A refusal does not say which query it is of.
    stale_refusals: u32,
}

/// The instance other than the reader's that has last answered an OPEN.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct OtherInstance {
    pub(super) instance: Instance,
    /// It continues the reader's instance, and has lost nothing of it.
    pub(super) is_lossless: bool,
}

/// Joins the first reply to a query, which takes several datagrams if a record is split.
#[derive(Default)]
struct FirstPage {
    joiner: Joiner,
    /// The page in which a split record has begun.
    start: Option<Page>,
    whole: Option<Page>,
}

impl FirstPage {
    fn add(&mut self, view: &RecordsView<'_>, records: &mut Vec<Record>) {
        if self.whole.is_some() {
            return;
        }
        let joined = self.joiner.join(view, records);
        if joined.is_err() {
            // Half a record is missing, so both halves must come again.
            self.start = None;
            return;
        }
        // The first datagram says where the records begin, and the last where to continue.
        let page = view.page();
        let Page { from, gone_below, .. } = *self.start.get_or_insert(page);
        if !self.joiner.is_partial() {
            self.whole = Some(Page { from, gone_below, ..page });
        }
    }
}

/// The index in [`PAGE_SIZES`] after so many failed attempts. Each round through the servers begins one size further,
/// so that every server is tried with every size. Only one server may be able to answer.
fn page_size_after(first: usize, failures: usize, servers: usize) -> usize {
    let rounds = failures / servers;
    (first + rounds + failures % servers) % PAGE_SIZES.len()
}

/// How many pages may be in flight: as many as the socket's buffer holds.
pub(super) fn page_slots(link: &Link) -> usize {
    (link.buffer_bytes / link.cluster.payload_max.max(1)).clamp(SLOTS_MIN, SLOTS_MAX)
}

/// What the current server sent.
pub(super) enum Received {
    Nothing,
    Challenge,
    Refused(Refused),
    Pages,
    /// A part of a transaction, whose rest has been asked for.
    Piece,
    Backlogs(Backlogs),
}

/// Takes a page of records, and how many bytes of data have come with it.
type OnPage<'a> = &'a mut dyn FnMut(&mut RangeRead, &RecordsView<'_>, usize);

impl Reader {
    /// Creates a reader that uses only `server`, or with `None` any server that answers. A call fails after `timeout`
    /// without an answer.
    ///
    /// # Errors
    /// If no socket can be created, the server does not exist, or the principal's name is invalid.
    pub fn new(cluster: Cluster, server: Option<ServerId>, timeout: Span) -> Result<Self, QueryError> {
        Self::open_with(&cluster.into(), server, timeout)
    }

    #[doc(hidden)]
    pub fn open_with(connector: &Connector, server: Option<ServerId>, timeout: Span) -> Result<Self, QueryError> {
        let index = server.map_or(0, ServerId::index);
        let address = *connector.cluster.servers.get(index).ok_or(QueryError::Unreachable)?;
        let link = Link::open::<QueryError>(connector, address)?;
        let slots = page_slots(&link);
        let id = crate::random::seed().to_le_bytes();
        Ok(Self {
            warnings: connector.warnings.clone(),
            link,
            server: index,
            is_fixed: server.is_some(),
            timeout,
            timeouts: ServerTimeouts::new(),
            instance: connector.instance,
            other: OtherInstance::default(),
            id: u32::from_le_bytes([id[0], id[1], id[2], id[3]]),
            page_size: 0,
            buffer: vec![0; PAYLOAD_MAX],
            plain: vec![0; PAYLOAD_MAX],
            range_read: RangeRead::new(slots),
            with_data: None,
            answered: None,
            stale_refusals: 0,
        })
    }

    /// The instance that the records belong to; [`Instance::NONE`] until a majority of the servers has reported it.
    #[must_use]
    pub const fn instance(&self) -> Instance {
        self.instance
    }

    /// Looks up a transaction's record. `None` if the server has none: it is not ordered yet, or past retention.
    ///
    /// # Errors
    /// If no server answers within the timeout, or the query is refused.
    pub fn tx(&mut self, tx: TxId) -> Result<Option<Record>, QueryError> {
        let mut records = Vec::new();
        self.page(Lookup::Tx(tx), 1, &mut records)?;
        Ok(records.pop())
    }

    /// Appends at most `limit` records to `records`, in order, starting at `lookup`. The result says where to continue.
    /// A page may take many datagrams, so a large `limit` is the fastest. On a long path, that needs a
    /// `net.core.rmem_max` of 4 MiB. A first number of 0 stands for the oldest record that any server has.
    ///
    /// # Errors
    /// As [`Reader::tx`]; nothing is appended then. Records past retention are no error here: the result reports them.
    pub fn page(&mut self, lookup: Lookup, limit: u16, records: &mut Vec<Record>) -> Result<Page, QueryError> {
        let mut page = self.page_at(lookup, limit, records)?;
        if lookup != lookup.at(0) {
            return Ok(page);
        }
        // A server may only be able to say where the records begin, because another server has the oldest ones.
        for _ in 0..SKIPS_MAX {
            let has_only_skipped = page.gone_below && page.more && page.from == page.next;
            if !has_only_skipped {
                return Ok(page);
            }
            page = Page { gone_below: true, ..self.page_at(lookup.at(page.next), limit, records)? };
        }
        if page.from == page.next { Err(QueryError::Gone { from: page.from }) } else { Ok(page) }
    }

    fn page_at(&mut self, lookup: Lookup, limit: u16, records: &mut Vec<Record>) -> Result<Page, QueryError> {
        let len_before = records.len();
        let page = self.with_failover(|reader, time_left| {
            records.truncate(len_before);
            reader.attempt(lookup, limit.max(1), records, time_left)
        });
        if page.is_err() {
            records.truncate(len_before);
        }
        page
    }

    /// Tries one server after the other until `attempt`, which is told the time left, has an answer.
    pub(super) fn with_failover<T>(
        &mut self,
        mut attempt: impl FnMut(&mut Self, Span) -> Result<Option<T>, QueryError>,
    ) -> Result<T, QueryError> {
        self.find_instance()?;
        let mut last_error = QueryError::Unreachable;
        let mut waited = Span::default();
        let first_size = self.page_size;
        let mut failures = 0;
        while waited < self.timeout {
            let begun = clock::monotonic();
            let server_timeout = self.server_timeout();
            match attempt(self, Span::new(self.timeout.get() - waited.get())) {
                Ok(Some(answer)) => {
                    self.timeouts.on_answer(clock::monotonic().since(begun));
                    return Ok(answer);
                }
                Ok(None) => self.timeouts.on_timeout(self.server()),
                Err(error @ (QueryError::NotMember(_) | QueryError::Overloaded(_))) => {
                    // Another server may be able to answer; this one is asked again in a moment.
                    last_error = error;
                    poll::pause(Span::millis(5))?;
                }
                Err(error) => return Err(error),
            }
            // Time during which this process was stopped does not count as the servers' silence.
            waited = sum(waited, clock::monotonic().since(begun).min(server_timeout));
            self.fail_over();
            failures += 1;
            self.page_size = page_size_after(first_size, failures, self.link.cluster.servers.len());
        }
        Err(last_error)
    }

    pub(super) const fn next_id(&mut self) -> u32 {
        self.id = self.id.wrapping_add(1);
        self.id
    }

    pub(super) fn server_timeout(&self) -> Span {
        let for_retries = Span::new(self.range_read.transfer.round_trip().timeout(0).get() * TIMEOUTS);
        self.timeouts.wait_for(self.server()).max(for_retries)
    }

    /// Asks one server; `None` if it does not answer within its timeout, or within `time_left`.
    fn attempt(
        &mut self,
        lookup: Lookup,
        limit: u16,
        records: &mut Vec<Record>,
        time_left: Span,
    ) -> Result<Option<Page>, QueryError> {
        if matches!(lookup, Lookup::Tx(_)) {
            let has_answered = self.learn_encryption(time_left)?;
            if !has_answered {
                return Ok(None);
            }
        }
        let Some(first_page) = self.first_datagram(lookup, limit, records, time_left)? else { return Ok(None) };
        self.answered = Some(clock::monotonic());
        let end = first_page.from.saturating_add(limit.into());
        if !first_page.more || first_page.next >= end {
            return Ok(Some(first_page));
        }
        let id = self.next_id();
        self.range_read.begin(id, lookup, first_page.next..end);
        self.read_range(records)?;
        Ok(Some(Page { more: self.range_read.has_more(), next: self.range_read.transfer.next(), ..first_page }))
    }

    /// Finds out whether the server wants a transaction's id encrypted, by asking for an id that reveals nothing.
    /// Returns whether that is known now.
    fn learn_encryption(&mut self, time_left: Span) -> Result<bool, QueryError> {
        let is_recent = self.answered.is_some_and(|at| clock::monotonic().since(at) < CLEAR_TTL);
        if is_recent || self.link.channel.encrypts() {
            return Ok(true);
        }
        let with_data = self.with_data.take();
        let answer = self.first_datagram(Lookup::Tx(TxId::new([0; 16])), 1, &mut Vec::new(), time_left);
        self.with_data = with_data;
        match answer {
            // Somebody may have used that id, for a participant that this principal may not read.
            Err(QueryError::Refused(..)) => Ok(true),
            answer => Ok(answer?.is_some()),
        }
    }

    /// Repeats one query until it is answered. Only that tells where the records begin, and whether there are more. A
    /// long transaction takes a round trip for each piece, so the server's timeout begins anew with each.
    fn first_datagram(
        &mut self,
        lookup: Lookup,
        limit: u16,
        records: &mut Vec<Record>,
        time_left: Span,
    ) -> Result<Option<Page>, QueryError> {
        let id = self.next_id();
        let begun = clock::monotonic();
        let mut retry = Retry::default();
        let mut page = FirstPage::default();
        let mut advanced_at = begun;
        let mut pieces_seen = None;
        let mut copies_sent = 0_u32;
        loop {
            let now = clock::monotonic();
            let give_up_at = advanced_at.plus(self.server_timeout()).min(begun.plus(time_left));
            if now >= retry.due(self.range_read.transfer.round_trip()) {
                self.ask_for(&[Query { id, limit, lookup }])?;
                retry.sent(now);
                copies_sent = copies_sent.saturating_add(1);
            }
            let retry_at = retry.due(self.range_read.transfer.round_trip());
            let heard = self.receive(give_up_at.min(retry_at), &mut |_, view, _| {
                if view.id() == id {
                    page.add(view, records);
                }
            })?;
            if page.whole.is_some() {
                retry.answered(clock::monotonic(), self.range_read.transfer.round_trip_mut());
                self.stale_refusals = 0;
                return Ok(page.whole);
            }
            match heard {
                // This refusal may be for a copy of an earlier query. It may also be for the present query, which is
                // therefore sent again at once.
                Received::Refused(refused) if refused.is_final && self.stale_refusals > 0 => {
                    self.stale_refusals -= 1;
                    retry = Retry::default();
                }
                Received::Refused(refused) => {
                    if refused.is_final {
                        // The other copies of this query may still be refused, during the next query.
                        self.stale_refusals = copies_sent.saturating_sub(1).min(STALE_REFUSALS_MAX);
                    }
                    return Err(self.refusal(&refused));
                }
                // The PROOF that answers a challenge has the effect of a repeated query.
                Received::Challenge => {
                    retry.answered(clock::monotonic(), self.range_read.transfer.round_trip_mut());
                    retry.sent(clock::monotonic());
                }
                // A new piece is progress, unlike a duplicate. `receive` has already asked for the next.
                Received::Piece if self.pieces_received() != pieces_seen => {
                    pieces_seen = self.pieces_received();
                    retry.answered(clock::monotonic(), self.range_read.transfer.round_trip_mut());
                    advanced_at = clock::monotonic();
                    retry.sent(advanced_at);
                }
                // Read all datagrams that have arrived, even if this process is late.
                Received::Nothing | Received::Piece if now >= give_up_at => return Ok(None),
                _ => {}
            }
        }
    }

    /// How many pieces of long transactions this read has taken. `None` unless it reads data.
    #[inline(always)]
    fn pieces_received(&self) -> Option<u64> {
        self.with_data.as_ref().map(|read| read.pieces)
    }

    /// Reads the rest of a page. It ends early if the server falls silent or refuses; the next page then shows why.
    fn read_range(&mut self, records: &mut Vec<Record>) -> Result<(), QueryError> {
        let mut until = clock::monotonic().plus(self.server_timeout());
        while !self.range_read.is_done() {
            let now = clock::monotonic();
            let len_before = records.len();
            let pieces_before = self.pieces_received();
            self.send_queries(now)?;
            let due = self.range_read.transfer.due().min(until);
            let heard = self.receive(due, &mut |range_read, view, data_len| {
                range_read.on_page(clock::monotonic(), view, data_len, records);
            })?;
            match heard {
                Received::Refused(refused) if refused.reason == Refusal::Overloaded => {
                    self.range_read.transfer.refused()
                }
                Received::Refused(_) => break,
                _ => {}
            }
            if records.len() > len_before || self.pieces_received() != pieces_before {
                until = clock::monotonic().plus(self.server_timeout());
            } else if now >= until {
                break;
            }
        }
        Ok(())
    }

    /// Sends one datagram of the queries that are due.
    fn send_queries(&mut self, now: LocalTime) -> Result<(), QueryError> {
        self.range_read.transfer.limit_lead(self.with_data.as_ref().map_or(0, WithData::weight));
        let queries: Vec<Query> = std::iter::from_fn(|| self.range_read.query(now)).take(BATCH).collect();
        if queries.is_empty() { Ok(()) } else { self.ask_for(&queries) }
    }

    /// Sends each QUERY, or the READ that stands for it, in one datagram.
    fn ask_for(&mut self, queries: &[Query]) -> Result<(), QueryError> {
        let server = self.server();
        let Some(with_data) = &mut self.with_data else {
            return self.send(|body| queries.iter().try_for_each(|query| query.put(body)));
        };
        Ok(self.link.send_reads(server, self.instance, PAGE_SIZES[self.page_size], |body| {
            queries.iter().try_for_each(|query| with_data.read(*query).put(body))
        })?)
    }

    pub(super) fn fail_over(&mut self) {
        if !self.is_fixed {
            self.server = if self.server + 1 < self.link.cluster.servers.len() { self.server + 1 } else { 0 };
        }
    }

    pub(super) fn server(&self) -> ServerId {
        ServerId::from_index(self.server).unwrap_or_default()
    }

    pub(super) fn refusal(&self, refused: &Refused) -> QueryError {
        let server = self.server();
        if let Some(version) = version::refused_for(refused) {
            return QueryError::Version { server, version };
        }
        match refused.reason {
            Refusal::NotMember | Refusal::NoQuorum => QueryError::NotMember(server),
            Refusal::Overloaded => QueryError::Overloaded(server),
            Refusal::WrongInstance => QueryError::InstanceChanged(Instance::NONE),
            other => QueryError::Refused(server, other),
        }
    }

    pub(super) fn send(
        &mut self,
        write: impl FnOnce(&mut BodyWriter<'_>) -> Result<(), Full>,
    ) -> Result<(), QueryError> {
        self.send_to(self.server(), write)
    }

    pub(super) fn send_to(
        &mut self,
        to: ServerId,
        write: impl FnOnce(&mut BodyWriter<'_>) -> Result<(), Full>,
    ) -> Result<(), QueryError> {
        Ok(self.link.send(to, self.instance, PAGE_SIZES[self.page_size], write)?)
    }

    /// Waits for the server that is asked, at most until `until`. Reads a few datagrams, and hands their pages to
    /// `on_page`.
    pub(super) fn receive(&mut self, until: LocalTime, on_page: OnPage<'_>) -> Result<Received, QueryError> {
        let mut heard = Received::Nothing;
        if !poll::readable(self.link.as_fd(), until)? {
            return Ok(heard);
        }
        for _ in 0..BATCH {
            let Some((from, datagram)) = self.link.receive(&mut self.buffer)? else { break };
            let len = datagram.len();
            if let Some(server) = from {
                self.timeouts.on_datagram(server);
            }
            match self.on_datagram(len, from, on_page)? {
                Received::Nothing => {}
                page @ (Received::Pages | Received::Piece) => heard = page,
                other => return Ok(other),
            }
        }
        Ok(heard)
    }

    /// Handles the first `len` bytes of `buffer`, if the current server has sent them. Pages go to `on_page`. It may
    /// also adopt the server's instance, and ask for the next piece of a long transaction.
    fn on_datagram(&mut self, len: usize, from: Option<ServerId>, on_page: OnPage<'_>) -> Result<Received, QueryError> {
        let server = self.server();
        if from != Some(server) {
            return Ok(Received::Nothing);
        }
        let (instance, messages) = match self.link.read(server, &self.buffer[..len], &mut self.plain) {
            Heard::Nothing => return Ok(Received::Nothing),
            Heard::Challenge => return Ok(Received::Challenge),
            Heard::OtherVersion(version) => return Err(QueryError::Version { server, version }),
            Heard::Messages(instance, messages) => (instance, messages),
        };
        if self.instance == Instance::NONE {
            self.instance = instance;
        } else if instance != Instance::NONE && instance != self.instance {
            return self.on_other_instance();
        }
        let mut heard = Received::Nothing;
        for (_, message) in messages {
            match message {
                // This is a late reply to an earlier call, which asked for no data.
                ToClient::Records(_) if self.with_data.is_some() => {}
                ToClient::Transactions(page) if page.id == self.id => {
                    let batch_max = self.range_read.transfer.parts_at_once();
                    match self.with_data.as_mut().map_or(Step::Ignore, |data| data.on_page(&page, batch_max)) {
                        Step::Ignore => {}
                        Step::Continue(reads) => {
                            let reply_max = PAGE_SIZES[self.page_size];
                            self.range_read.transfer.part_arrived(clock::monotonic(), page.from.number);
                            for read in reads {
                                self.link.send_reads(server, self.instance, reply_max, |body| read.put(body))?;
                            }
                            heard = Received::Piece;
                        }
                        Step::Records(records, data_len) => {
                            if let Ok(view) = RecordsView::parse(&records) {
                                on_page(&mut self.range_read, &view, data_len);
                            }
                            heard = Received::Pages;
                        }
                    }
                }
                ToClient::Records(view) => {
                    on_page(&mut self.range_read, &view, 0);
                    heard = Received::Pages;
                }
                ToClient::Backlogs(view) => heard = Received::Backlogs(Backlogs::of(&view)),
                ToClient::Refused(refused) => heard = Received::Refused(refused),
                _ => {}
            }
        }
        Ok(heard)
    }

    /// The addresses that are in use now.
    pub(crate) const fn cluster(&self) -> &Cluster {
        &self.link.cluster
    }
}

pub(super) const fn sum(one: Span, other: Span) -> Span {
    Span::new(one.get() + other.get())
}

impl Connector {
    /// Creates a reader whose calls fail after `timeout` without an answer. A [`Registry`](crate::Registry) is made
    /// from one.
    ///
    /// # Errors
    /// As [`Reader::new`].
    pub fn reader(&self, timeout: Span) -> Result<Reader, QueryError> {
        Reader::open_with(self, None, timeout)
    }
}

/// A BACKLOGS.
#[derive(Default)]
pub(super) struct Backlogs {
    pub(super) head: BacklogsHead,
    pub(super) more: bool,
    pub(super) states: Vec<BacklogState>,
}

impl Backlogs {
    pub(super) fn of(view: &BacklogsView<'_>) -> Self {
        Self { head: view.head, more: view.more, states: view.states().collect() }
    }
}
