//! The native methods of `ordain.Native`.
//!
//! **Why bytes.** A call into the JVM for each field would cost more than the transaction. So every method takes an
//! array of bytes and returns one, and a call carries many requests and results. `codec` has the layout.
//! **Safety.** A handle is the address of an [`Object`]. `ordain.Handle` lets one thread at a time use it, and none
//! after `close`.

mod client;
mod codec;

use std::io::Write as _;
use std::mem::ManuallyDrop;
use std::os::fd::FromRawFd as _;
use std::os::unix::net::UnixStream;
use std::ptr::null_mut;

use jni_sys::{JNIEnv, jbyteArray, jclass, jint, jlong};
use ordain_binding::ordain::{Lookup, NodeId, OrderNo, ParticipantSeq, Reader, Span, Subscription};
use ordain_binding::{ClientOptions, Error, Guarded, Query, Result, catch, cluster, next_batch};

use self::client::Driver;
use self::codec::{Input, Output};

enum Object {
    Client(Box<Driver>),
    Subscription(Box<Subscription>),
    Reader(Box<Reader>),
}

/// The operations, as `ordain.Native` numbers them.
mod op {
    pub(crate) const OPEN_CLIENT: i32 = 1;
    pub(crate) const OPEN_SUBSCRIPTION: i32 = 2;
    pub(crate) const OPEN_READER: i32 = 3;
    pub(crate) const TURN: i32 = 4;
    pub(crate) const RETRY_TOKEN: i32 = 5;
    pub(crate) const NEXT_BATCH: i32 = 6;
    pub(crate) const ACK: i32 = 7;
    pub(crate) const QUERY_TX: i32 = 8;
    pub(crate) const QUERY_PARTICIPANT: i32 = 9;
    pub(crate) const QUERY_ORDER: i32 = 10;
}

fn open(operation: i32, input: &mut Input<'_>, out: &mut Output) -> Result<()> {
    let (cluster, timeout_ms) = (cluster(input.text()?, input.text()?.as_ref())?, input.u64()?);
    let options: ordain_binding::ordain::Options =
        ClientOptions { timeout_ms, in_flight_max: input.u32()? as usize }.into();
    let guarded = Guarded::open(|| {
        Ok(match operation {
            op::OPEN_CLIENT => Object::Client(Driver::connect(cluster, options, out)?.into()),
            op::OPEN_SUBSCRIPTION => {
                Object::Subscription(Subscription::open(cluster, NodeId::new(input.u32()?), input.position()?)?.into())
            }
            _ => Object::Reader(Reader::new(cluster, None, options.timeout)?.into()),
        })
    })?;
    out.u64(Box::into_raw(Box::new(guarded)).expose_provenance() as u64);
    Ok(())
}

fn call(object: &mut Object, operation: i32, input: &mut Input<'_>, out: &mut Output) -> Result<()> {
    let mut query =
        |reader: &mut Reader, lookup, limit| Query { lookup, limit }.run(reader).map(|batch| out.batch(&batch));
    match (object, operation) {
        (Object::Reader(reader), op::QUERY_TX) => query(reader, Lookup::Tx(input.tx()?), 1),
        (Object::Reader(reader), op::QUERY_PARTICIPANT) => {
            let lookup = Lookup::Participant(NodeId::new(input.u32()?), ParticipantSeq::new(input.u64()?));
            query(reader, lookup, input.u32()?)
        }
        (Object::Reader(reader), op::QUERY_ORDER) => {
            query(reader, Lookup::Order(OrderNo::new(input.u64()?)), input.u32()?)
        }
        (Object::Client(driver), op::TURN) => driver.turn(input, out),
        (Object::Client(driver), op::RETRY_TOKEN) => driver.retry_token(out),
        (Object::Subscription(feed), op::NEXT_BATCH) => {
            let batch = next_batch(feed, input.u32()? as usize, Span::new(input.u64()?))?;
            out.u64(feed.silence().get()).batch(&batch);
            Ok(())
        }
        (Object::Subscription(feed), op::ACK) => input.position().map(|position| feed.ack(position)),
        _ => Err(Error::argument(format_args!("operation {operation} is not for this object"))),
    }
}

/// Runs an operation with the first `len` bytes of `input`. Returns a result or an error, or null if the JVM has no memory.
///
/// # Safety
/// The JVM calls it; `handle` is 0 or as the crate's comment says.
#[unsafe(no_mangle)]
pub unsafe extern "system" fn Java_ordain_Native_call(
    env: *mut JNIEnv,
    _: jclass,
    handle: jlong,
    operation: jint,
    input: jbyteArray,
    len: jint,
) -> jbyteArray {
    // SAFETY: the JVM gives a valid environment, of at least this version.
    let jni = unsafe { &(**env).v1_1 };
    let (mut bytes, mut out) = (vec![0_u8; usize::try_from(len).unwrap_or(0)], Output::new());
    // SAFETY: `bytes` has room for `len` bytes, and the caller's array has as many.
    unsafe { (jni.GetByteArrayRegion)(env, input, 0, len, bytes.as_mut_ptr().cast()) };
    let mut input = Input(&bytes);
    // SAFETY: see the crate's comment.
    let guarded = unsafe { std::ptr::with_exposed_provenance_mut::<Guarded<Object>>(handle as usize).as_mut() };
    let done = catch(|| match (guarded, operation) {
        (Some(guarded), _) => guarded.with(|object| call(object, operation, &mut input, &mut out)),
        (None, op::OPEN_CLIENT | op::OPEN_SUBSCRIPTION | op::OPEN_READER) => open(operation, &mut input, &mut out),
        (None, _) => Err(Error::argument("no object")),
    });
    let bytes = out.finish(done);
    let Ok(len) = jint::try_from(bytes.len()) else { return null_mut() };
    // SAFETY: the new array has `len` bytes, like `bytes`.
    unsafe {
        let array = (jni.NewByteArray)(env, len);
        if !array.is_null() {
            (jni.SetByteArrayRegion)(env, array, 0, len, bytes.as_ptr().cast());
        }
        array
    }
}

/// Ends the wait of a client's turn.
///
/// # Safety
/// `waker` is the descriptor of a client that is not closed.
#[unsafe(no_mangle)]
pub unsafe extern "system" fn Java_ordain_Native_wake(_: *mut JNIEnv, _: jclass, waker: jint) {
    // SAFETY: the descriptor is open, and is not closed here.
    let _a_full_socket_wakes_too = ManuallyDrop::new(unsafe { UnixStream::from_raw_fd(waker) }).write(&[0]);
}

/// Frees an object.
///
/// # Safety
/// `handle` is as the crate's comment says, and is not used again.
#[unsafe(no_mangle)]
pub unsafe extern "system" fn Java_ordain_Native_close(_: *mut JNIEnv, _: jclass, handle: jlong) {
    // SAFETY: it came from `Box::into_raw`.
    drop(unsafe { Box::from_raw(std::ptr::with_exposed_provenance_mut::<Guarded<Object>>(handle as usize)) });
}
