//! The operations of `ordain.Outcomes`, as that class numbers them.
use ordain_binding::Result;
use ordain_binding::ordain::{Span, Ticket};
use ordain_binding::shared::SharedOutcomes;

use crate::codec::{Input, Output};
use crate::operation::{no_check, unknown};

pub(crate) const OPEN: i32 = 50;
pub(crate) const TICKET: i32 = 51;
const ASK: i32 = 52;
const TAKE: i32 = 53;
const CANCEL: i32 = 54;
const GIVE: i32 = 55;
const NEXT_QUESTION: i32 = 56;

pub(crate) fn ticket(input: &mut Input<'_>) -> Result<Ticket> {
    Ok(Ticket::new((input.u64()?, input.u64()?, input.tx()?), input.u64()?, std::iter::from_fn(|| input.u32().ok())))
}

/// A wait that finds nothing writes nothing.
pub(crate) fn call(outcomes: &SharedOutcomes, operation: i32, input: &mut Input<'_>, out: &mut Output) -> Result<()> {
    match operation {
        ASK => {
            let (ticket, number) = (input.text()?.parse()?, input.u32()? as u8);
            out.u32(outcomes.with(|it| Ok(it.ask(&ticket, input.participant()?, number, Span::new(input.u64()?))?))?);
        }
        TAKE => _ = outcomes.take(input.u32()?, Span::new(input.u64()?), no_check)?.map(|bytes| out.bytes(&bytes)),
        CANCEL => outcomes.cancel(input.u32()?),
        GIVE => outcomes.with(|it| {
            let mut given = Ok(());
            while given.is_ok() && !input.0.is_empty() {
                given = input
                    .text()
                    .and_then(|text| Ok(it.queue(&text.parse()?, input.u32()? as u8, Ok(input.bytes()?))?));
            }
            given.and(it.give_all([]).map_err(Into::into))
        })?,
        NEXT_QUESTION => {
            if let Some(question) = outcomes.next_question(Span::new(input.u64()?), no_check)? {
                out.u64(question.order.get()).u32(question.number.into());
            }
        }
        _ => return Err(unknown(operation)),
    }
    Ok(())
}
