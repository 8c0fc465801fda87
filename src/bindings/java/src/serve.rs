//! Runs a replica for `ordain.Service.Host`, whose method `step` runs statements and the user's function.
//!
//! A step's input is a reply as `codec` has it, with the step's number first. It returns 0 and a result, or 1 and an
//! exception: its class, its text and its causes. What it throws ends the program's call.
use std::path::Path;

use jni_sys::{JNIEnv, jobject, jvalue};
use ordain_binding::ordain::{NodeId, OrderNo, Span, Timestamp, Transaction};
use ordain_binding::serve::{
    self as sql, Cause, Exception, Host, OnFailure, Options, Row, Sql, Statements, Stored, give_verdict, serve,
    verdict_of, warn,
};
use ordain_binding::shared::connector;
use ordain_binding::{Error, Received, Result, Verdicts};

use crate::arrays::{bytes_of, new_array};
use crate::codec::{Input, Output};

/// The steps, as `ordain.Service.Host` numbers them.
const EXECUTE: u32 = 1;
const QUERY: u32 = 2;
const COMMIT: u32 = 3;
const ROLLBACK: u32 = 4;
const APPLY: u32 = 5;
const GOES_ON: u32 = 6;
const STATEMENTS: u32 = 7;
const FORGET_SCHEMA: u32 = 8;
const SCAN: u32 = 9;
const SCAN_MORE: u32 = 10;
/// What comes before each value of a scan. Any other number stands for `NULL`.
const INTEGER: u32 = 1;
const REAL: u32 = 2;
const TEXT: u32 = 3;
const BLOB: u32 = 4;
/// How a step's reply begins if it has a result.
const RETURNED: u32 = 0;
/// The kinds of causes. Any other is fatal.
const SQL: u32 = 1;
const SQLITE: u32 = 2;
const SYSTEM: u32 = 3;
const DECLINED: u32 = 5;
/// What `ordain.Service.Call` does with a verdict, if it does not read one.
const GIVE: u32 = 0;
/// The operation for the verdicts of a call made by hand, and its mark for a participant that gives none.
pub(crate) const VERDICT_BY_HAND: i32 = 73;
const ABSENT: u32 = 1;
/// The operations that the drivers' hooks need.
pub(crate) const ENDS_TRANSACTION: i32 = 74;
pub(crate) const DRAW: i32 = 75;

/// It lives within one native call, on that call's thread.
pub(crate) struct JavaHost {
    pub(crate) env: *mut JNIEnv,
    pub(crate) host: jobject,
}

fn request(step: u32) -> Output {
    let mut out = Output::new();
    out.u32(step);
    out
}

fn fatal(text: impl std::fmt::Display) -> Exception {
    Exception::found(text).fatal()
}

impl JavaHost {
    fn step<R>(&mut self, request: Output, read: impl FnOnce(&mut Input<'_>) -> Result<R>) -> Sql<R> {
        let reply = self.call(&request.finish(Ok(()))).ok_or_else(|| fatal("a step has thrown an exception"))?;
        let input = &mut Input(&reply);
        if input.u32().map_err(fatal)? == RETURNED {
            return read(input).map_err(fatal);
        }
        Err(read_exception(input).unwrap_or_else(fatal))
    }

    /// `None` if the JVM has thrown.
    fn call(&mut self, input: &[u8]) -> Option<Vec<u8>> {
        let env = self.env;
        // SAFETY: it is valid during the native call. No function is called while an exception is pending, except
        // those that JNI allows then. The frame frees this step's references.
        unsafe {
            let jni = &(**env).v1_2;
            if (jni.ExceptionCheck)(env) {
                return None;
            }
            let status = (jni.PushLocalFrame)(env, 4);
            if status != 0 {
                return None;
            }
            let reply = self.call_in_frame(input);
            (jni.PopLocalFrame)(env, std::ptr::null_mut());
            reply
        }
    }

    /// # Safety
    /// No exception is pending, and there is room for three local references.
    unsafe fn call_in_frame(&mut self, input: &[u8]) -> Option<Vec<u8>> {
        let Self { env, host } = *self;
        // SAFETY: both are valid during the native call. It returns as soon as an exception may be pending.
        unsafe {
            let jni = &(**env).v1_2;
            let class = (jni.GetObjectClass)(env, host);
            let step = (jni.GetMethodID)(env, class, c"step".as_ptr(), c"([B)[B".as_ptr());
            if step.is_null() {
                return None;
            }
            let array = new_array(env, input);
            if array.is_null() {
                return None;
            }
            let reply = (jni.CallObjectMethodA)(env, host, step, &jvalue { l: array });
            if (jni.ExceptionCheck)(env) || reply.is_null() {
                return None;
            }
            let len = (jni.GetArrayLength)(env, reply);
            Some(bytes_of(env, reply, len))
        }
    }

    /// The input is a configuration, then the options.
    pub(crate) fn serve(&mut self, input: &mut Input<'_>) -> Result<()> {
        let servers = input.text()?;
        let key_file = Path::new(input.text()?);
        let instance = input.u64()?;
        let connector = connector(servers, key_file, instance)?;
        // The configuration's timeout and its limit on requests are only for clients.
        input.u64()?;
        input.u32()?;
        let options = Options {
            participant: input.u32()?,
            replica: input.text()?.into(),
            keep_results: input.optional()?.map(Span::new),
            vote_timeout: input.optional()?.map(Span::new),
            trust_through: OrderNo::new(input.u64()?),
            speculate: input.u32()? == 1,
            behind: input.optional_text()?,
            together: read_participants(input)?,
            local_tables: read_texts(input)?,
        };
        serve(&connector, &options, self)
    }
}

/// Writes the verdict that was asked for, if it has come.
pub(crate) fn verdict(verdicts: &mut Verdicts, input: &mut Input<'_>, out: &mut Output) -> Result<()> {
    if input.u32()? == GIVE {
        return give_verdict(verdicts, input.bytes()?);
    }
    if let Some(verdict) = verdict_of(verdicts, input.participant()?)? {
        out.bytes(&verdict);
    }
    Ok(())
}

/// The input describes the call, and then has requests as for [`verdict`].
pub(crate) fn verdict_by_hand(input: &mut Input<'_>, out: &mut Output) -> Result<()> {
    let own = input.participant()?;
    let participants = read_participants(input)?;
    let mut received = Vec::new();
    for _ in 0..input.u32()? {
        let participant = input.participant()?;
        let verdict = match input.u32()? {
            ABSENT => Received::Absent,
            _ => Received::Given(input.bytes()?.to_vec()),
        };
        received.push((participant, verdict));
    }
    let mut verdicts = Verdicts::by_hand(own, participants, received).map_err(Error::argument)?;
    while input.has_more() {
        verdict(&mut verdicts, input, out)?;
    }
    Ok(())
}

pub(crate) fn ends_transaction(input: &mut Input<'_>, out: &mut Output) -> Result<()> {
    out.u32(sql::ends_transaction(input.text()?).into());
    Ok(())
}

/// The input has a call's id and timestamp, how often it has drawn, and how many bytes it wants.
pub(crate) fn draw(input: &mut Input<'_>, out: &mut Output) -> Result<()> {
    let tx = input.tx()?;
    let ts = Timestamp::new(input.u64()?);
    let earlier = input.u64()?;
    let mut bytes = vec![0; input.u32()? as usize];
    sql::draw(tx, ts, earlier, &mut bytes);
    out.bytes(&bytes);
    Ok(())
}

fn read_participants(input: &mut Input<'_>) -> Result<Vec<NodeId>> {
    let count = input.u32()?;
    (0..count).map(|_| input.participant()).collect()
}

fn read_texts(input: &mut Input<'_>) -> Result<Vec<String>> {
    let count = input.u32()?;
    (0..count).map(|_| Ok(input.text()?.to_owned())).collect()
}

fn read_exception(input: &mut Input<'_>) -> Result<Exception> {
    let class = input.text()?;
    let text = input.text()?;
    let mut causes = Vec::new();
    while input.has_more() {
        causes.push(match input.u32()? {
            SQL => Cause::Sql { state: input.text()?.into(), routine: input.text()?.into() },
            SQLITE => Cause::Sqlite { code: input.u32()?.cast_signed(), message: input.text()?.into() },
            SYSTEM => Cause::System(input.text()?.into()),
            DECLINED => Cause::Declined(input.text()?.into()),
            _ => Cause::Fatal,
        });
    }
    Ok(Exception::new(class, text, causes))
}

/// Each row is its number of columns, then their texts.
pub(crate) fn read_rows(input: &mut Input<'_>) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    while input.has_more() {
        let columns = (0..input.u32()?).map(|_| input.text().map(String::from));
        rows.push(columns.collect::<Result<_>>()?);
    }
    Ok(rows)
}

/// Passes on a piece of a scan, and returns whether it had any value.
fn read_stored(input: &mut Input<'_>, on_value: &mut dyn FnMut(Stored<'_>)) -> Result<bool> {
    let has_values = input.has_more();
    while input.has_more() {
        on_value(match input.u32()? {
            INTEGER => Stored::Integer(input.u64()?.cast_signed()),
            REAL => Stored::Real(f64::from_bits(input.u64()?)),
            TEXT => Stored::Text(input.bytes()?),
            BLOB => Stored::Blob(input.bytes()?),
            _ => Stored::Null,
        });
    }
    Ok(has_values)
}

impl Host for JavaHost {
    fn execute(&mut self, sql: &str) -> Sql<i64> {
        let mut request = request(EXECUTE);
        request.bytes(sql.as_bytes());
        self.step(request, |input| Ok(input.u32()?.cast_signed().into()))
    }

    fn query(&mut self, sql: &str) -> Sql<Vec<Row>> {
        let mut request = request(QUERY);
        request.bytes(sql.as_bytes());
        self.step(request, read_rows)
    }

    fn scan(&mut self, sql: &str, on_value: &mut dyn FnMut(Stored<'_>)) -> Sql<()> {
        let mut next = request(SCAN);
        next.bytes(sql.as_bytes());
        while self.step(next, |input| read_stored(input, on_value))? {
            next = request(SCAN_MORE);
        }
        Ok(())
    }

    fn commit(&mut self) -> Sql<()> {
        self.step(request(COMMIT), |_| Ok(()))
    }

    fn rollback(&mut self) -> Sql<()> {
        self.step(request(ROLLBACK), |_| Ok(()))
    }

    fn apply(&mut self, transaction: &Transaction<'_>, verdicts: &mut Verdicts, on_failure: OnFailure) -> Sql<Vec<u8>> {
        let mut request = request(APPLY);
        request.batch_head(transaction.bookmark(), 1);
        request.transaction(transaction);
        request.u32(verdicts.participant().get());
        request.u64(std::ptr::from_mut(verdicts).expose_provenance() as u64);
        request.u32((on_failure == OnFailure::Log).into());
        self.step(request, |input| Ok(input.bytes()?.to_vec()))
    }

    fn statements(&mut self) -> Sql<Statements> {
        self.step(request(STATEMENTS), |input| {
            let are_all = input.u32()? == 1;
            let is_transaction_sound = input.u32()? == 1;
            let errors =
                (0..input.u32()?).map(|_| read_exception(&mut Input(input.bytes()?))).collect::<Result<_>>()?;
            Ok(Statements::new(read_rows(input)?.concat(), are_all, is_transaction_sound, errors))
        })
    }

    fn forget_schema(&mut self) -> Sql<()> {
        self.step(request(FORGET_SCHEMA), |_| Ok(()))
    }

    fn goes_on(&mut self) -> Sql<bool> {
        self.step(request(GOES_ON), |input| Ok(input.u32()? == 1))
    }

    fn warn(&mut self, text: &str) {
        warn(text);
    }
}
