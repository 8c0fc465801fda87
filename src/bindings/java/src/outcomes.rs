//! The operations of `ordain.Outcomes`, as that class numbers them.
use ordain_binding::Result;
use ordain_binding::ordain::{Outcomes, Span, Ticket};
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
    let order = input.u64()?;
    let ts = input.u64()?;
    let tx = input.tx()?;
    let sender = input.u64()?;
    let participants = std::iter::from_fn(|| input.u32().ok());
    Ok(Ticket::new((order, ts, tx), sender, participants))
}

fn queue_all(outcomes: &mut Outcomes, input: &mut Input<'_>) -> Result<()> {
    while input.has_more() {
        let ticket = input.text()?.parse()?;
        let number = input.u32()? as u8;
        let outcome = input.bytes()?;
        outcomes.queue(&ticket, number, Ok(outcome))?;
    }
    Ok(())
}

/// Runs one operation on `outcomes`. A wait that finds nothing writes nothing.
pub(crate) fn call(outcomes: &SharedOutcomes, operation: i32, input: &mut Input<'_>, out: &mut Output) -> Result<()> {
    match operation {
        ASK => {
            let ticket = input.text()?.parse()?;
            let number = input.u32()? as u8;
            let participant = input.participant()?;
            let timeout = Span::new(input.u64()?);
            let id = outcomes.with(|outcomes| Ok(outcomes.ask(&ticket, participant, number, timeout)?))?;
            out.u32(id);
        }
        TAKE => {
            let id = input.u32()?;
            let wait = Span::new(input.u64()?);
            if let Some(outcome) = outcomes.take(id, wait, no_check)? {
                out.bytes(&outcome);
            }
        }
        CANCEL => outcomes.cancel(input.u32()?),
        GIVE => outcomes.with(|outcomes| {
            let queued = queue_all(outcomes, input);
            // Giving nothing more sends the queue, so the outcomes before an invalid one are sent too.
            let sent = outcomes.give_all([]);
            queued?;
            Ok(sent?)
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
