//! `ordain_outcomes`: giving outcomes, and waiting for them.
use std::ffi::{c_char, c_int};
use std::ptr::null;

use ordain_binding::ordain::{NodeId, OutcomeError, Outcomes, PARTICIPANTS_MAX, Span, Ticket};
use ordain_binding::{Code, Error, Result};

use crate::config::{COptions, Config, Settings, read_settings};
use crate::object::{Object, Returns};
use crate::{CError, Out, Part, Wait, report, required, set_to_null, slice, text};

const OUTCOME_MAX: usize = ordain_wire::data::relay::OUTCOME_MAX;
/// What earlier headers promised. A program that was built with one may copy an outcome into so many bytes.
const SHORT_MAX: usize = 256;

pub(crate) type CTicket = [u8; Ticket::LEN_MAX + 1];

/// The ids in the parts of a place or a transaction.
pub(crate) unsafe fn participants_of(parts: *const Part, count: usize) -> Result<impl Iterator<Item = u32>> {
    // SAFETY: the caller's promise.
    let parts = unsafe { slice(parts, count.min(PARTICIPANTS_MAX), "parts") }?;
    Ok(parts.iter().map(|part| part.id))
}

pub(crate) fn write_ticket(out: Out<'_, CTicket>, ticket: &Ticket) -> Result<()> {
    let text = ticket.to_string();
    let out = required(out, "ticket")?.write([0; _]);
    out[..text.len()].copy_from_slice(text.as_bytes());
    Ok(())
}

#[repr(C)]
pub struct COutcome {
    id: u32,
    error: *const CError,
    data_len: usize,
    data: [u8; OUTCOME_MAX],
}

#[repr(C)]
pub struct CQuestion {
    order: u64,
    number: u8,
}

#[derive(Default)]
pub struct Returned {
    outcome: Option<COutcome>,
    error: Option<CError>,
    question: Option<CQuestion>,
    takes_long: bool,
}

impl Returned {
    fn check_length(&self, outcome: Vec<u8>) -> Result<Vec<u8>> {
        if outcome.len() > OUTCOME_MAX {
            let text = format_args!(
                "the result has {} bytes, but an ordain_outcome holds only {OUTCOME_MAX}; to get it, repeat the call \
                 with the same id, on a client with ORDAIN_LONG_DATA",
                outcome.len()
            );
            return Err(Error::new(Code::DataTooLong, text).undecided());
        }
        if self.takes_long || outcome.len() <= SHORT_MAX {
            return Ok(outcome);
        }
        let text = format_args!(
            "the outcome has {} bytes; to receive more than {SHORT_MAX} bytes, set ORDAIN_LONG_OUTCOMES",
            outcome.len()
        );
        Err(Error::new(Code::DataTooLong, text).undecided())
    }

    fn keep_outcome(&mut self, id: u32, result: Result<Vec<u8>>) -> *const COutcome {
        let mut outcome = COutcome { id, error: null(), data_len: 0, data: [0; _] };
        match result {
            Ok(bytes) => {
                outcome.data_len = bytes.len();
                outcome.data[..bytes.len()].copy_from_slice(&bytes);
            }
            Err(error) => outcome.error = self.error.insert(CError::from(&error)),
        }
        self.outcome.insert(outcome)
    }
}

impl Returns for Returned {
    fn new(settings: &Settings) -> Self {
        Self { takes_long: settings.takes_long_outcomes, ..Self::default() }
    }
}

type COutcomes = Object<Outcomes, Returned>;

fn timeout(ms: u32) -> Span {
    if ms == 0 { Span::new(u64::MAX) } else { Span::millis(ms.into()) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_outcomes_open(
    config: Option<&Config>,
    options: *const COptions,
    participant: Option<&u32>,
    outcomes: Out<'_, Option<Box<COutcomes>>>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let outcomes = required(outcomes, "outcomes")?.write(None);
        // SAFETY: the caller's promise.
        let settings = unsafe { read_settings(config, options) }?;
        let participant = participant.copied().map(NodeId::new);
        *outcomes = Some(Object::open(settings, move |settings| Ok(settings.connector.outcomes(participant)?))?);
        Ok(())
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_await_outcome(
    outcomes: Option<&COutcomes>,
    ticket: *const c_char,
    participant: u32,
    number: u8,
    timeout_ms: u32,
    outcome: Out<'_, *const COutcome>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let outcome = set_to_null(outcome, "outcome")?;
        // SAFETY: the caller's promise.
        let ticket = unsafe { text(ticket, "ticket") }?.parse()?;
        required(outcomes, "outcomes")?.waiting(|outcomes, returned| {
            let bytes = outcomes.wait(&ticket, NodeId::new(participant), number, timeout(timeout_ms))?;
            let bytes = returned.check_length(bytes)?;
            *outcome = returned.keep_outcome(0, Ok(bytes));
            Ok(())
        })
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_ask_outcome(
    outcomes: Option<&COutcomes>,
    ticket: *const c_char,
    participant: u32,
    number: u8,
    timeout_ms: u32,
    id: Out<'_, u32>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let id = required(id, "id")?;
        // SAFETY: the caller's promise.
        let ticket = unsafe { text(ticket, "ticket") }?.parse()?;
        required(outcomes, "outcomes")?.with(|outcomes, _| {
            id.write(outcomes.ask(&ticket, NodeId::new(participant), number, timeout(timeout_ms))?);
            Ok(())
        })
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_give_outcome(
    outcomes: Option<&COutcomes>,
    ticket: *const c_char,
    number: u8,
    data: *const u8,
    data_len: usize,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        if data_len > OUTCOME_MAX {
            return Err(OutcomeError::TooLong(data_len).into());
        }
        // SAFETY: the caller's promise.
        let ticket = unsafe { text(ticket, "ticket") }?.parse()?;
        // SAFETY: the caller's promise.
        let data = unsafe { slice(data, data_len, "data") }?;
        required(outcomes, "outcomes")?.with(|outcomes, _| Ok(outcomes.give(&ticket, number, data)?))
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_outcomes_poll(outcomes: Option<&COutcomes>, wait_ms: u32, error: Out<'_, CError>) -> c_int {
    report(error, || {
        required(outcomes, "outcomes")?
            .waiting_for(wait_ms, |outcomes, _| Ok(outcomes.poll(Span::millis(wait_ms.into()))?))
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_next_outcome(
    outcomes: Option<&COutcomes>,
    outcome: Out<'_, *const COutcome>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let outcome = set_to_null(outcome, "outcome")?;
        required(outcomes, "outcomes")?.with(|outcomes, returned| {
            if let Some((id, result)) = outcomes.next_outcome() {
                *outcome = returned
                    .keep_outcome(id, result.map_err(Error::from).and_then(|bytes| returned.check_length(bytes)));
            }
            Ok(())
        })
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_next_question(
    outcomes: Option<&COutcomes>,
    question: Out<'_, *const CQuestion>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let question = set_to_null(question, "question")?;
        required(outcomes, "outcomes")?.with(|outcomes, returned| {
            returned.question =
                outcomes.next_question()?.map(|next| CQuestion { order: next.order.get(), number: next.number });
            *question = returned.question.as_ref().map_or(null(), std::ptr::from_ref);
            Ok(())
        })
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_outcomes_wait(
    outcomes: Option<&COutcomes>,
    wait: Out<'_, Wait>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let wait = required(wait, "wait")?;
        let outcomes = required(outcomes, "outcomes")?;
        wait.write(outcomes.with(|outcomes, _| Ok(Wait::of(outcomes, outcomes.sleep_max())))?);
        Ok(())
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_outcomes_interrupt(outcomes: *const COutcomes) {
    // SAFETY: the caller's promise.
    unsafe { Object::interrupt(outcomes) }
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_outcomes_close(_: Option<Box<COutcomes>>) {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_that_exceeds_the_array_is_an_error() {
        let returned = Returned { takes_long: true, ..Returned::default() };
        assert_eq!(returned.check_length(vec![7; OUTCOME_MAX]), Ok(vec![7; OUTCOME_MAX]));
        assert_eq!(returned.check_length(vec![7; OUTCOME_MAX + 1]).unwrap_err().code, Code::DataTooLong);
    }
}
