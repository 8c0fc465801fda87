//! `ordain_subscription` and `ordain_reader`: receiving.
use std::ffi::{c_char, c_int};
use std::ptr::null;

use ordain_binding::ordain::{
    Batch, Bookmark, Instance, Lookup, NodeId, OrderNo, ParticipantSeq, Position, Principal, Reader, Span,
    Subscription, Ticket, Timestamp, TxId,
};
use ordain_binding::{Error, Query, Result, next_batch};

use crate::config::{COptions, Config, Settings, read_settings};
use crate::object::{Object, Returns};
use crate::outcomes::{CTicket, participants_of, write_ticket};
use crate::registry::cursor;
use crate::{CError, Out, Part, Wait, report, required, set_to_null, text};

#[repr(C)]
#[derive(Clone, Copy, Default)]
pub struct CPosition {
    instance: u64,
    seq: u64,
}

impl From<CPosition> for Position {
    fn from(position: CPosition) -> Self {
        Self::new(Instance::new(position.instance), ParticipantSeq::new(position.seq))
    }
}

#[repr(C)]
pub struct CTransaction {
    tx: [u8; 16],
    order: u64,
    ts_ns: u64,
    seq: u64,
    sender: u64,
    data: *const u8,
    data_len: usize,
    parts: *const Part,
    part_count: usize,
}

#[repr(C)]
pub struct CBatch {
    transactions: *const CTransaction,
    count: usize,
    position: CPosition,
    bookmark: *const c_char,
}

type CBookmark = [u8; Bookmark::LEN_MAX + 1];

fn to_text(bookmark: Bookmark) -> CBookmark {
    let text = bookmark.to_string();
    std::array::from_fn(|at| text.as_bytes().get(at).copied().unwrap_or(0))
}

/// The batch that a subscription or a reader has returned last.
#[derive(Default)]
pub struct Returned {
    batch: Option<Batch>,
    parts: Vec<Part>,
    transactions: Vec<CTransaction>,
    bookmark: Option<CBookmark>,
    head: Option<CBatch>,
}

impl Returned {
    /// Keeps a batch, and returns its form for C, which is valid until the next one is kept.
    fn keep_batch(&mut self, new: Batch) -> *const CBatch {
        let Self { batch, parts, transactions, bookmark, head } = self;
        // Empty batches repeat their bookmark, whose text need not be made again.
        if batch.as_ref().map(Batch::bookmark) != Some(new.bookmark()) {
            *bookmark = None;
        }
        let bookmark = bookmark.get_or_insert_with(|| to_text(new.bookmark())).as_ptr().cast();
        let batch = &*batch.insert(new);
        // All parts come first, because a vector that grows would move those that a transaction points to.
        parts.clear();
        for (id, seq) in batch.iter().flat_map(|transaction| transaction.parts()) {
            parts.push(Part { id: id.get(), seq: seq.get(), history: null(), history_count: 0 });
        }
        let mut rest = &parts[..];
        transactions.clear();
        for transaction in batch.iter() {
            let own_parts = rest.split_off(..transaction.parts().len()).unwrap_or_default();
            transactions.push(CTransaction {
                tx: transaction.tx.bytes(),
                order: transaction.order.get(),
                ts_ns: transaction.ts.get(),
                seq: transaction.seq.get(),
                sender: transaction.sender.unwrap_or_default().get(),
                // An empty slice may have an address that `memcpy` must not be given.
                data: if transaction.data.is_empty() { c"".as_ptr().cast() } else { transaction.data.as_ptr() },
                data_len: transaction.data.len(),
                parts: own_parts.as_ptr(),
                part_count: own_parts.len(),
            });
        }
        let position = CPosition { instance: batch.position().instance.get(), seq: batch.position().seq.get() };
        head.insert(CBatch { transactions: transactions.as_ptr(), count: transactions.len(), position, bookmark })
    }
}

impl Returns for Returned {}

type CSubscription = Object<Subscription, Returned>;
type CReader = Object<Reader, Returned>;

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_transaction_ticket(
    transaction: Option<&CTransaction>,
    ticket: Out<'_, CTicket>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let found = required(transaction, "transaction")?;
        // SAFETY: the caller's promise.
        let ids = unsafe { participants_of(found.parts, found.part_count) }?;
        write_ticket(ticket, &Ticket::new((found.order, found.ts_ns, TxId::new(found.tx)), found.sender, ids))
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_transaction_bookmark(
    batch: Option<&CBatch>,
    index: usize,
    bookmark: Out<'_, CBookmark>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let batch = required(batch, "batch")?;
        if index >= batch.count {
            return Err(Error::argument(format_args!(
                "index {index} is out of range: the batch has {} transactions",
                batch.count
            )));
        }
        // SAFETY: the batch is still valid.
        let last = unsafe { text(batch.bookmark, "batch.bookmark") }?;
        // SAFETY: the batch has more than `index` transactions.
        let found = unsafe { &*batch.transactions.add(index) };
        let bookmark = required(bookmark, "bookmark")?;
        let last: Bookmark = last.parse()?;
        let seq = ParticipantSeq::new(found.seq);
        let after = last.after(seq, OrderNo::new(found.order), Timestamp::new(found.ts_ns), TxId::new(found.tx));
        bookmark.write(to_text(after));
        Ok(())
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_subscribe(
    config: Option<&Config>,
    participant: u32,
    position: Option<&CPosition>,
    subscription: Out<'_, Option<Box<CSubscription>>>,
    error: Out<'_, CError>,
) -> c_int {
    let text = position.map(|position| to_text(Position::from(*position).into()));
    let after = text.as_ref().map_or(null(), |text| text.as_ptr().cast());
    // SAFETY: the caller's promise.
    unsafe { ordain_subscribe_with(config, null(), Some(&participant), after, subscription, error) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_subscribe_with(
    config: Option<&Config>,
    options: *const COptions,
    participant: Option<&u32>,
    bookmark: *const c_char,
    subscription: Out<'_, Option<Box<CSubscription>>>,
    error: Out<'_, CError>,
) -> c_int {
    // SAFETY: the caller's promise.
    unsafe { ordain_subscribe_at(config, options, participant, c"".as_ptr(), bookmark, subscription, error) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_subscribe_at(
    config: Option<&Config>,
    options: *const COptions,
    participant: Option<&u32>,
    name: *const c_char,
    bookmark: *const c_char,
    subscription: Out<'_, Option<Box<CSubscription>>>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let subscription = required(subscription, "subscription")?.write(None);
        // SAFETY: the caller's promise.
        let bookmark = if bookmark.is_null() { None } else { Some(unsafe { text(bookmark, "bookmark") }?) };
        let after = bookmark.map(str::parse::<Bookmark>).transpose()?;
        // SAFETY: the caller's promise.
        let id = unsafe { cursor(participant, name) }?;
        // SAFETY: the caller's promise.
        let mut settings = unsafe { read_settings(config, options) }?;
        // Two processes that went on from one position would both apply what follows.
        settings.reopens_after_fork = false;
        let open = move |settings: &Settings| {
            let mut feed = settings.connector.subscribe_after(id, after)?;
            feed.set_silence_limit(settings.silence_limit);
            Ok(feed)
        };
        *subscription = Some(Object::open(settings, open)?);
        Ok(())
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_next_batch(
    subscription: Option<&CSubscription>,
    most: usize,
    wait_ms: u32,
    batch: Out<'_, *const CBatch>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let batch = set_to_null(batch, "batch")?;
        let feed = required(subscription, "subscription")?;
        let wait = Span::millis(wait_ms.into());
        *batch = feed.waiting_for(wait_ms, |feed, returned| Ok(returned.keep_batch(next_batch(feed, most, wait)?)))?;
        Ok(())
    })
}

fn acknowledge(subscription: Option<&CSubscription>, bookmark: Bookmark) -> Result<()> {
    required(subscription, "subscription")?.with(|feed, _| Ok(feed.acknowledge(bookmark)?))
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_ack(
    subscription: Option<&CSubscription>,
    position: CPosition,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || acknowledge(subscription, Position::from(position).into()))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_acknowledge(
    subscription: Option<&CSubscription>,
    bookmark: *const c_char,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        // SAFETY: the caller's promise.
        let bookmark = unsafe { text(bookmark, "bookmark") }?;
        acknowledge(subscription, bookmark.parse()?)
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_is_acked(
    subscription: Option<&CSubscription>,
    wait_ms: u32,
    is_acked: Out<'_, bool>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let is_acked = required(is_acked, "is_acked")?.write(false);
        let feed = required(subscription, "subscription")?;
        *is_acked = feed.waiting_for(wait_ms, |feed, _| {
            let is_acked = feed.wait_acked(Span::millis(wait_ms.into()))?;
            // Without a wait, that reports no refusal, and a program that keeps asking would do so for ever.
            feed.check_ack()?;
            Ok(is_acked)
        })?;
        Ok(())
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_subscription_wait(
    subscription: Option<&CSubscription>,
    wait: Out<'_, Wait>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let source = required(subscription, "subscription")?;
        required(wait, "wait")?.write(source.with(|feed, _| Ok(Wait::of(feed, Some(feed.sleep_max()))))?);
        Ok(())
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_subscription_silence(
    subscription: Option<&CSubscription>,
    ms: Out<'_, u64>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let ms = required(ms, "ms")?;
        let silence = required(subscription, "subscription")?.with(|feed, _| Ok(feed.silence()))?;
        ms.write(silence.get() / 1_000_000);
        Ok(())
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_subscription_interrupt(subscription: *const CSubscription) {
    // SAFETY: the caller's promise.
    unsafe { Object::interrupt(subscription) }
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_subscription_close(_: Option<Box<CSubscription>>) {}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_reader_open(
    config: Option<&Config>,
    reader: Out<'_, Option<Box<CReader>>>,
    error: Out<'_, CError>,
) -> c_int {
    // SAFETY: the caller's promise.
    unsafe { ordain_reader_open_with(config, null(), reader, error) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_reader_open_with(
    config: Option<&Config>,
    options: *const COptions,
    reader: Out<'_, Option<Box<CReader>>>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let reader = required(reader, "reader")?.write(None);
        // SAFETY: the caller's promise.
        let settings = unsafe { read_settings(config, options) }?;
        *reader = Some(Object::open(settings, |settings| Ok(settings.connector.reader(settings.client.timeout)?))?);
        Ok(())
    })
}

fn query(
    reader: Option<&CReader>,
    lookup: impl FnOnce() -> Result<Lookup>,
    limit: u32,
    batch: Out<'_, *const CBatch>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let batch = set_to_null(batch, "batch")?;
        let reader = required(reader, "reader")?;
        let query = Query { lookup: lookup()?, limit };
        *batch = reader.waiting(|reader, returned| Ok(returned.keep_batch(query.run(reader)?)))?;
        Ok(())
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_query_tx(
    reader: Option<&CReader>,
    tx: Option<&[u8; 16]>,
    batch: Out<'_, *const CBatch>,
    error: Out<'_, CError>,
) -> c_int {
    query(reader, || Ok(Lookup::Tx(TxId::new(*required(tx, "tx")?))), 1, batch, error)
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_query_participant(
    reader: Option<&CReader>,
    participant: u32,
    first: u64,
    limit: u32,
    batch: Out<'_, *const CBatch>,
    error: Out<'_, CError>,
) -> c_int {
    query(reader, || Ok(Lookup::Participant(NodeId::new(participant), ParticipantSeq::new(first))), limit, batch, error)
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_query_order(
    reader: Option<&CReader>,
    first: u64,
    limit: u32,
    batch: Out<'_, *const CBatch>,
    error: Out<'_, CError>,
) -> c_int {
    query(reader, || Ok(Lookup::Order(OrderNo::new(first))), limit, batch, error)
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_bookmark_before(
    reader: Option<&CReader>,
    participant: Option<&u32>,
    time_ns: u64,
    bookmark: Out<'_, CBookmark>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let bookmark = required(bookmark, "bookmark")?;
        let id = participant.copied().map(NodeId::new);
        let find = |reader: &mut Reader, _: &mut _| Ok(reader.bookmark_before(id, Timestamp::new(time_ns))?);
        let found = required(reader, "reader")?.waiting(find)?;
        bookmark.write(to_text(found));
        Ok(())
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_reader_interrupt(reader: *const CReader) {
    // SAFETY: the caller's promise.
    unsafe { Object::interrupt(reader) }
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_reader_close(_: Option<Box<CReader>>) {}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_principal(name: *const c_char, sender: Out<'_, u64>, error: Out<'_, CError>) -> c_int {
    report(error, || {
        let sender = required(sender, "sender")?;
        // SAFETY: the caller's promise.
        let name = unsafe { text(name, "name") }?;
        let principal = Principal::of(name).map_err(Error::argument)?;
        sender.write(principal.get());
        Ok(())
    })
}
