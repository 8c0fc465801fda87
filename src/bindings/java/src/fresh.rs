//! The steps of a fresh read, which `ordain.Service.FreshRead` takes.
use ordain_binding::Result;
use ordain_binding::ordain::Span;
use ordain_binding::serve::{FreshReads, ReadersConnection, SqlStep, SqlWait};

use crate::codec::{Input, Output};
use crate::operation::unknown;
use crate::serve::read_rows;

/// The operations, as `ordain.Service.FreshRead` numbers them.
pub(crate) const BEGIN: i32 = 70;
const STEP: i32 = 71;
const ROWS: i32 = 72;
/// How a step ends.
const DONE: u32 = 0;
const QUERY: u32 = 1;
const SLEPT: u32 = 2;

pub(crate) fn begin(reads: &FreshReads, input: &mut Input<'_>) -> Result<SqlWait> {
    let participant = input.participant()?;
    let timeout = Span::new(input.u64()?);
    let is_in_transaction = input.u32()? == 1;
    let product = input.text()?;
    reads.begin(participant, Some(timeout), &ReadersConnection { product, is_in_transaction })
}

pub(crate) fn call(wait: &mut SqlWait, operation: i32, input: &mut Input<'_>, out: &mut Output) -> Result<()> {
    match operation {
        STEP => step(wait, out),
        ROWS => wait.on_rows(read_rows(input)?),
        _ => Err(unknown(operation)),
    }
}

fn step(wait: &mut SqlWait, out: &mut Output) -> Result<()> {
    match wait.step()? {
        SqlStep::Done => {
            out.u32(DONE);
        }
        SqlStep::Query(query) => {
            out.u32(QUERY);
            out.bytes(query.as_bytes());
        }
        SqlStep::Sleep => {
            wait.sleep()?;
            out.u32(SLEPT);
        }
    }
    Ok(())
}
