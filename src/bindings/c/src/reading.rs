//! `ordain_subscription` and `ordain_reader`: receiving.
use std::ffi::c_int;

use ordain_binding::ordain::{
    Batch, Instance, Lookup, NodeId, OrderNo, ParticipantSeq, Position, Reader, Span, Subscription, TxId,
};
use ordain_binding::{Guarded, Query, Result, next_batch};

use crate::{CError, Config, Out, Part, Wait, cleared, configured, create, given, report};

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
}

/// A subscription or a reader, and the batch that it has returned last.
pub struct Source<T> {
    source: Guarded<T>,
    batch: Option<Batch>,
    parts: Vec<Part>,
    transactions: Vec<CTransaction>,
    returned: Option<CBatch>,
}

impl<T> Source<T> {
    fn open(open: impl FnOnce() -> Result<T>) -> Result<Self> {
        Ok(Self {
            source: Guarded::open(open)?,
            batch: None,
            parts: Vec::new(),
            transactions: Vec::new(),
            returned: None,
        })
    }

    fn read(
        source: Option<&mut Self>,
        name: &str,
        out: Out<'_, *const CBatch>,
        read: impl FnOnce(&mut T) -> Result<Batch>,
    ) -> Result<()> {
        let (out, Self { source, batch, parts, transactions, returned }) =
            (cleared(out, "batch")?, given(source, name)?);
        let batch = &*batch.insert(source.with(read)?);
        let part = |(id, seq): (NodeId, ParticipantSeq)| Part {
            id: id.get(),
            seq: seq.get(),
            history: std::ptr::null(),
            history_count: 0,
        };
        parts.clear();
        parts.extend(batch.iter().flat_map(|transaction| transaction.parts()).map(part));
        let mut rest = &parts[..];
        transactions.clear();
        transactions.extend(batch.iter().map(|transaction| {
            let parts = rest.split_off(..transaction.parts().len()).unwrap_or_default();
            CTransaction {
                tx: transaction.tx.bytes(),
                order: transaction.order.get(),
                ts_ns: transaction.ts.get(),
                seq: transaction.seq.get(),
                sender: transaction.sender.unwrap_or_default().get(),
                // An empty slice may have an address that `memcpy` must not be given.
                data: if transaction.data.is_empty() { c"".as_ptr().cast() } else { transaction.data.as_ptr() },
                data_len: transaction.data.len(),
                parts: parts.as_ptr(),
                part_count: parts.len(),
            }
        }));
        let position = CPosition { instance: batch.position().instance.get(), seq: batch.position().seq.get() };
        *out = returned.insert(CBatch { transactions: transactions.as_ptr(), count: transactions.len(), position });
        Ok(())
    }
}

type CSubscription<'a> = Option<&'a mut Source<Subscription>>;
type CReader<'a> = Option<&'a mut Source<Reader>>;

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_subscribe(
    config: Option<&Config>,
    participant: u32,
    position: Option<&CPosition>,
    subscription: Out<'_, Option<Box<Source<Subscription>>>>,
    error: Out<'_, CError>,
) -> c_int {
    let position = position.copied().unwrap_or_default().into();
    // SAFETY: the caller's promise.
    let open = || Ok(Subscription::open(unsafe { configured(config) }?.0, NodeId::new(participant), position)?);
    report(error, || create(subscription, "subscription", || Source::open(open)))
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_next_batch(
    subscription: CSubscription<'_>,
    most: usize,
    wait_ms: u32,
    batch: Out<'_, *const CBatch>,
    error: Out<'_, CError>,
) -> c_int {
    let wait = Span::millis(wait_ms.into());
    report(error, || Source::read(subscription, "subscription", batch, |feed| next_batch(feed, most, wait)))
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_ack(subscription: CSubscription<'_>, position: CPosition, error: Out<'_, CError>) -> c_int {
    report(error, || {
        given(subscription, "subscription")?.source.with(|feed| {
            feed.ack(position.into());
            Ok(())
        })
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_subscription_wait(
    subscription: CSubscription<'_>,
    wait: Out<'_, Wait>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let source = &mut given(subscription, "subscription")?.source;
        given(wait, "wait")?.write(source.with(|feed| Ok(Wait::of(feed, Some(feed.sleep_max()))))?);
        Ok(())
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_subscription_silence(
    subscription: CSubscription<'_>,
    ms: Out<'_, u64>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        given(ms, "ms")?
            .write(given(subscription, "subscription")?.source.with(|feed| Ok(feed.silence().get() / 1_000_000))?);
        Ok(())
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_subscription_close(_: Option<Box<Source<Subscription>>>) {}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_reader_open(
    config: Option<&Config>,
    reader: Out<'_, Option<Box<Source<Reader>>>>,
    error: Out<'_, CError>,
) -> c_int {
    let open = || {
        // SAFETY: the caller's promise.
        unsafe { configured(config) }.and_then(|(cluster, options)| Ok(Reader::new(cluster, None, options.timeout)?))
    };
    report(error, || create(reader, "reader", || Source::open(open)))
}

fn query(
    reader: CReader<'_>,
    lookup: impl FnOnce() -> Result<Lookup>,
    limit: u32,
    batch: Out<'_, *const CBatch>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || Source::read(reader, "reader", batch, |reader| Query { lookup: lookup()?, limit }.run(reader)))
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_query_tx(
    reader: CReader<'_>,
    tx: Option<&[u8; 16]>,
    batch: Out<'_, *const CBatch>,
    error: Out<'_, CError>,
) -> c_int {
    query(reader, || Ok(Lookup::Tx(TxId::new(*given(tx, "tx")?))), 1, batch, error)
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_query_participant(
    reader: CReader<'_>,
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
    reader: CReader<'_>,
    first: u64,
    limit: u32,
    batch: Out<'_, *const CBatch>,
    error: Out<'_, CError>,
) -> c_int {
    query(reader, || Ok(Lookup::Order(OrderNo::new(first))), limit, batch, error)
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_reader_close(_: Option<Box<Source<Reader>>>) {}
