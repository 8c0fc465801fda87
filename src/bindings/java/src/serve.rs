//! Runs a replica for `ordain.Service`, whose method `step` runs statements and the user's function.
//!
//! A step's input is a reply as `codec` has it, with the step's number first. It returns null for an exception that
//! ends the program's call, and otherwise 0 and a result, or 1 and the text of the driver's exception.
use std::path::Path;

use jni_sys::{JNIEnv, jobject, jvalue};
use ordain_binding::ordain::{Span, Transaction};
use ordain_binding::serve::{End, Host, Verdict, serve};
use ordain_binding::shared::connector;
use ordain_binding::{Code, Error, Result};

use crate::arrays::{bytes_of, new_array};
use crate::codec::{Input, Output};

/// The steps, as `ordain.Service` numbers them.
const EXECUTE: u32 = 1;
const QUERY: u32 = 2;
const FINISH: u32 = 3;
const APPLY: u32 = 4;
const GOES_ON: u32 = 5;

/// It lives within one native call, on that call's thread.
pub(crate) struct JavaHost {
    pub(crate) env: *mut JNIEnv,
    pub(crate) service: jobject,
}

impl JavaHost {
    fn step<R>(
        &mut self,
        step: u32,
        write: impl FnOnce(&mut Output),
        read: impl FnOnce(&mut Input<'_>) -> Result<R>,
    ) -> Result<R> {
        let mut out = Output::new();
        write(out.u32(step));
        let reply = self.call(&out.finish(Ok(()))).ok_or_else(|| Error::new(Code::Internal, "a step has thrown"))?;
        let input = &mut Input(&reply);
        if input.u32()? == 0 { read(input) } else { Err(Error::new(Code::Store, input.text()?)) }
    }

    fn call(&mut self, input: &[u8]) -> Option<Vec<u8>> {
        let (env, service) = (self.env, self.service);
        // SAFETY: both are valid during the native call. No function is called while an exception is pending, except
        // those that JNI allows then. The frame frees this step's references.
        unsafe {
            let jni = &(**env).v1_2;
            if (jni.ExceptionCheck)(env) || (jni.PushLocalFrame)(env, 4) != 0 {
                return None;
            }
            let step = (jni.GetMethodID)(env, (jni.GetObjectClass)(env, service), c"step".as_ptr(), c"([B)[B".as_ptr());
            let input = (!step.is_null()).then(|| new_array(env, input)).filter(|array| !array.is_null());
            let reply = input.map(|l| (jni.CallObjectMethodA)(env, service, step, &jvalue { l }));
            let reply = reply.filter(|reply| !(jni.ExceptionCheck)(env) && !reply.is_null());
            let bytes = reply.map(|reply| bytes_of(env, reply, (jni.GetArrayLength)(env, reply)));
            (jni.PopLocalFrame)(env, std::ptr::null_mut());
            bytes
        }
    }

    /// The input is a configuration, the participant, the replica's name, and for how long results are kept.
    pub(crate) fn serve(&mut self, input: &mut Input<'_>) -> Result<()> {
        let connector = connector(input.text()?, Path::new(input.text()?), input.u64()?)?;
        let _a_replica_sends_no_request = (input.u64()?, input.u32()?);
        serve(&connector, (input.u32()?, input.text()?), Span::new(input.u64()?), self)
    }
}

fn optional(input: &mut Input<'_>) -> Result<Option<Vec<u8>>> {
    Ok(if input.u32()? == 0 { None } else { Some(input.bytes()?.to_vec()) })
}

impl Host for JavaHost {
    fn execute(&mut self, sql: &str) -> Result<i64> {
        self.step(EXECUTE, |out| _ = out.bytes(sql.as_bytes()), |input| Ok(input.u32()?.cast_signed().into()))
    }

    fn query(&mut self, sql: &str) -> Result<Option<String>> {
        let found = self.step(QUERY, |out| _ = out.bytes(sql.as_bytes()), optional)?;
        Ok(found.map(|bytes| String::from_utf8_lossy(&bytes).into()))
    }

    fn finish(&mut self, commits: bool) -> Result<()> {
        self.step(FINISH, |out| _ = out.u32(commits.into()), |_| Ok(()))
    }

    fn apply(&mut self, transaction: &Transaction<'_>, verdicts: &[Verdict]) -> Result<(Option<Vec<u8>>, End)> {
        let write = |out: &mut Output| {
            out.batch_head(transaction.bookmark(), 1);
            out.transaction(transaction);
            for (id, verdict) in verdicts {
                out.u32(id.get())
                    .u32(verdict.is_ok().into())
                    .bytes(verdict.as_deref().unwrap_or_else(|it| it.as_bytes()));
            }
        };
        self.step(APPLY, write, |input| {
            let verdict = optional(input)?;
            let end = match input.u32()? {
                0 => End::Returned(input.bytes()?.to_vec()),
                1 => End::Lacks(input.participant()?),
                2 => End::Raised(input.text()?.into()),
                _ => End::Fault(input.text()?.into(), input.text()?.into(), input.u32()?.cast_signed()),
            };
            Ok((verdict, end))
        })
    }

    fn goes_on(&mut self) -> Result<bool> {
        self.step(GOES_ON, |_| {}, |input| Ok(input.u32()? == 1))
    }
}
