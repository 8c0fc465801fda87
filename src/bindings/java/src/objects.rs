//! The objects behind handles, and their operations.
use std::sync::{Mutex, PoisonError};

use ordain_binding::ordain::{Lookup, Options, OrderNo, ParticipantSeq, Principal, Reader, Registry, Span, Timestamp};
use ordain_binding::serve::{FreshReads, SqlWait};
use ordain_binding::shared::{Exclusive, SharedOutcomes, SharedSubscription, connector};
use ordain_binding::{ClientOptions, Error, Guarded, Query, Result, cursor_options};

use crate::client::Driver;
use crate::codec::{Input, Output};
use crate::operation::{no_check, unknown};
use crate::{fresh, outcomes, serve};

/// The operations, as `ordain.Native` numbers them.
mod op {
    pub(super) const OPEN_CLIENT: i32 = 1;
    pub(super) const OPEN_CLIENT_IN_ORDER: i32 = 30;
    pub(super) const OPEN_SUBSCRIPTION: i32 = 2;
    pub(super) const OPEN_READER: i32 = 3;
    pub(super) const TURN: i32 = 4;
    pub(super) const RETRY_TOKEN: i32 = 5;
    pub(super) const NEXT_BATCH: i32 = 6;
    pub(super) const ACK: i32 = 7;
    pub(super) const QUERY_TX: i32 = 8;
    pub(super) const QUERY_PARTICIPANT: i32 = 9;
    pub(super) const QUERY_ORDER: i32 = 10;
    pub(super) const OPEN_REGISTRY: i32 = 11;
    pub(super) const CLOSE: i32 = 12;
    pub(super) const STATE: i32 = 13;
    pub(super) const SILENCE_LIMIT: i32 = 14;
    pub(super) const ADD: i32 = 15;
    pub(super) const REMOVE: i32 = 16;
    pub(super) const LIST: i32 = 17;
    pub(super) const ADD_CURSOR: i32 = 40;
    pub(super) const ACK_CURSOR: i32 = 41;
    pub(super) const REMOVE_CURSOR: i32 = 42;
    pub(super) const CURSORS: i32 = 43;
    pub(super) const PRINCIPAL: i32 = 18;
    pub(super) const BOOKMARK_AT: i32 = 19;
    pub(super) const BOOKMARK_BEFORE: i32 = 44;
}

pub(crate) enum Object {
    Client(Box<Mutex<Guarded<Driver>>>, FreshReads),
    Wait(Box<Mutex<SqlWait>>),
    Subscription(SharedSubscription),
    Outcomes(SharedOutcomes),
    Reader(Box<Exclusive<Reader>>),
    Registry(Box<Exclusive<Registry>>),
}

impl Object {
    fn into_handle(self) -> u64 {
        Box::into_raw(Box::new(self)).expose_provenance() as u64
    }
}

/// Runs one operation: reads its arguments from `input`, and writes its result to `out`.
pub(crate) fn call(object: Option<&Object>, operation: i32, input: &mut Input<'_>, out: &mut Output) -> Result<()> {
    let Some(object) = object else { return call_without_object(operation, input, out) };
    match object {
        Object::Client(driver, fresh_reads) => call_client(driver, fresh_reads, operation, input, out)?,
        Object::Wait(wait) => {
            let mut wait = wait.lock().unwrap_or_else(PoisonError::into_inner);
            fresh::call(&mut wait, operation, input, out)?;
        }
        Object::Subscription(feed) => call_subscription(feed, operation, input, out)?,
        Object::Outcomes(outcomes) if operation == op::CLOSE => outcomes.close(),
        Object::Outcomes(outcomes) => outcomes::call(outcomes, operation, input, out)?,
        Object::Reader(reader) => call_reader(reader, operation, input, out)?,
        Object::Registry(registry) if operation == op::CLOSE => registry.close(),
        Object::Registry(registry) => {
            registry.call(no_check, |registry| call_registry(registry, operation, input, out))?;
        }
    }
    Ok(())
}

fn call_without_object(operation: i32, input: &mut Input<'_>, out: &mut Output) -> Result<()> {
    match operation {
        op::PRINCIPAL => {
            let principal = Principal::of(input.text()?).map_err(Error::argument)?;
            out.u64(principal.get());
        }
        op::BOOKMARK_AT => {
            let last = input.bookmark()?;
            let seq = ParticipantSeq::new(input.u64()?);
            let order = OrderNo::new(input.u64()?);
            let ts = Timestamp::new(input.u64()?);
            let tx = input.tx()?;
            out.bytes(last.after(seq, order, ts, tx).to_string().as_bytes());
        }
        outcomes::TICKET => {
            let ticket = outcomes::ticket(input)?;
            out.bytes(ticket.to_string().as_bytes());
        }
        serve::ENDS_TRANSACTION => serve::ends_transaction(input, out)?,
        serve::DRAW => serve::draw(input, out)?,
        serve::VERDICT_BY_HAND => serve::verdict_by_hand(input, out)?,
        _ => {
            let object = open(operation, input, out)?;
            out.u64(object.into_handle());
        }
    }
    Ok(())
}

fn call_client(
    driver: &Mutex<Guarded<Driver>>,
    fresh_reads: &FreshReads,
    operation: i32,
    input: &mut Input<'_>,
    out: &mut Output,
) -> Result<()> {
    // This needs no driver, whose lock another thread may hold for a whole turn.
    if operation == fresh::BEGIN {
        let wait = fresh::begin(fresh_reads, input)?;
        out.u64(Object::Wait(Box::new(Mutex::new(wait))).into_handle());
        return Ok(());
    }
    let mut driver = driver.lock().unwrap_or_else(PoisonError::into_inner);
    match operation {
        op::TURN => driver.with(|driver| driver.turn(input, out))?,
        op::RETRY_TOKEN => driver.with(|driver| driver.retry_token(Span::new(input.u64()?), input.u32()? != 0, out))?,
        op::CLOSE => {
            fresh_reads.close();
            driver.close();
        }
        _ => return Err(unknown(operation)),
    }
    Ok(())
}

fn call_reader(reader: &Exclusive<Reader>, operation: i32, input: &mut Input<'_>, out: &mut Output) -> Result<()> {
    match operation {
        op::CLOSE => reader.close(),
        op::BOOKMARK_BEFORE => {
            let id = input.optional_participant()?;
            let time = Timestamp::new(input.u64()?);
            let bookmark = reader.call(no_check, |reader| Ok(reader.bookmark_before(id, time)?))?;
            out.bytes(bookmark.to_string().as_bytes());
        }
        _ => {
            let batch = reader.call(no_check, |reader| query(operation, input)?.run(reader))?;
            out.batch(&batch);
        }
    }
    Ok(())
}

fn open(operation: i32, input: &mut Input<'_>, out: &mut Output) -> Result<Object> {
    let servers = input.text()?;
    let key_file = input.text()?;
    let instance = input.u64()?;
    let connector = connector(servers, key_file.as_ref(), instance)?;
    let options: Options = ClientOptions { timeout_ms: input.u64()?, in_flight_max: input.u32()? as usize }.into();
    let reader = || Ok(connector.reader(options.timeout)?);
    Ok(match operation {
        op::OPEN_CLIENT | op::OPEN_CLIENT_IN_ORDER => {
            let connector = if operation == op::OPEN_CLIENT { connector } else { connector.in_order() };
            let driver = Guarded::open(|| Driver::connect(&connector, options, out))?;
            Object::Client(Box::new(Mutex::new(driver)), FreshReads::new(&connector, options.timeout))
        }
        op::OPEN_SUBSCRIPTION => {
            let cursor = input.cursor()?;
            let has_position = input.u32()? != 0;
            let from = input.bookmark()?;
            let connector = ordain_binding::behind(connector.clone(), input.optional_text()?.as_deref())?;
            out.batch_head(from, 0);
            Object::Subscription(SharedSubscription::open(|| {
                Ok(connector.subscribe_after(cursor, has_position.then_some(from))?)
            })?)
        }
        op::OPEN_READER => Object::Reader(Exclusive::open(options.timeout, reader)?.into()),
        outcomes::OPEN => Object::Outcomes(SharedOutcomes::open(&connector, input.optional_participant()?)?),
        op::OPEN_REGISTRY => {
            Object::Registry(Exclusive::open(options.timeout, || reader().map(Registry::from))?.into())
        }
        _ => return Err(unknown(operation)),
    })
}

fn call_subscription(feed: &SharedSubscription, operation: i32, input: &mut Input<'_>, out: &mut Output) -> Result<()> {
    match operation {
        op::NEXT_BATCH => {
            let most = input.u32()? as usize;
            let wait = Span::new(input.u64()?);
            // Java waits in short slices, and decides itself when to return an empty batch.
            let ends_for_ack = false;
            let (batch, is_ack_due) = feed.next_batch(most, wait, ends_for_ack, no_check)?;
            out.u32(is_ack_due.into()).batch(&batch);
        }
        op::ACK => feed.with(|feed| Ok(feed.acknowledge(input.bookmark()?)?))?,
        op::STATE => {
            let asks_for_ack = input.u32()? != 0;
            let is_acked = asks_for_ack && feed.is_acked()?;
            let silence = feed.with(|feed| Ok(feed.silence()))?;
            out.u64(silence.get()).u32(is_acked.into());
        }
        op::SILENCE_LIMIT => {
            let limit = Span::new(input.u64()?);
            feed.with(|feed| {
                feed.set_silence_limit(Some(limit));
                Ok(())
            })?;
        }
        op::CLOSE => feed.close(Span::new(input.u64()?))?,
        _ => return Err(unknown(operation)),
    }
    Ok(())
}

fn query(operation: i32, input: &mut Input<'_>) -> Result<Query> {
    let lookup = match operation {
        op::QUERY_TX => return Ok(Query { lookup: Lookup::Tx(input.tx()?), limit: 1 }),
        op::QUERY_PARTICIPANT => Lookup::Participant(input.participant()?, ParticipantSeq::new(input.u64()?)),
        op::QUERY_ORDER => Lookup::Order(OrderNo::new(input.u64()?)),
        _ => return Err(unknown(operation)),
    };
    Ok(Query { lookup, limit: input.u32()? })
}

fn call_registry(registry: &mut Registry, operation: i32, input: &mut Input<'_>, out: &mut Output) -> Result<()> {
    match operation {
        op::ADD => out.backlog(&registry.add(input.participant()?, input.optional()?)?),
        op::ACK => out.backlog(&registry.ack(input.participant()?, ParticipantSeq::new(input.u64()?))?),
        op::REMOVE => registry.remove(input.participant()?)?,
        op::LIST => {
            for state in registry.list()? {
                out.backlog(&state);
            }
        }
        op::ADD_CURSOR => {
            let id = input.cursor()?;
            let after = input.optional()?;
            let quota = input.optional()?;
            let drop_after = input.optional()?.map(Span::new);
            let options = cursor_options(after, quota, drop_after);
            out.cursor(&registry.add_cursor(id, options)?);
        }
        op::ACK_CURSOR => out.cursor(&registry.ack_cursor(input.cursor()?, ParticipantSeq::new(input.u64()?))?),
        op::REMOVE_CURSOR => registry.remove_cursor(input.cursor()?)?,
        op::CURSORS => {
            for state in registry.cursors()? {
                out.cursor(&state);
            }
        }
        _ => return Err(unknown(operation)),
    }
    Ok(())
}
