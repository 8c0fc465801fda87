//! `ordain_outcomes`: giving outcomes, and waiting for them.
use std::ffi::{c_char, c_int};
use std::ptr::null;

use ordain_binding::ordain::types::PARTICIPANTS_MAX;
use ordain_binding::ordain::{NodeId, OutcomeError, Outcomes, Span, Ticket, TxId};
use ordain_binding::{Code, Error, Result};

use crate::config::{COptions, Config, configured};
use crate::object::Object;
use crate::{CError, Out, Part, Wait, cleared, given, report, slice, text};

const OUTCOME_MAX: usize = ordain_binding::ordain::wire::data::relay::OUTCOME_MAX;
/// What earlier headers promised. A program that was built with one may copy an outcome into so many bytes.
const SHORT_MAX: usize = 256;

pub(crate) type CTicket = [u8; Ticket::LEN_MAX + 1];

pub(crate) unsafe fn write_ticket(
    out: Out<'_, CTicket>,
    (order, ts, tx, sender): (u64, u64, [u8; 16], u64),
    (parts, count): (*const Part, usize),
) -> Result<()> {
    // SAFETY: the caller's promise.
    let ids = unsafe { slice(parts, count.min(PARTICIPANTS_MAX), "parts") }?.iter().map(|part| part.id);
    let text = Ticket::new((order, ts, TxId::new(tx)), sender, ids).to_string();
    given(out, "ticket")?.write([0; _])[..text.len()].copy_from_slice(text.as_bytes());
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
    fn check(&self, outcome: Vec<u8>) -> Result<Vec<u8>> {
        if self.takes_long || outcome.len() <= SHORT_MAX {
            return Ok(outcome);
        }
        let text = format_args!(
            "an outcome of {} bytes; to get more than {SHORT_MAX}, set ORDAIN_LONG_OUTCOMES",
            outcome.len()
        );
        Err(Error::new(Code::DataTooLong, text).undecided())
    }

    fn outcome(&mut self, id: u32, result: Result<Vec<u8>>) -> *const COutcome {
        let error = result.as_ref().err().map_or(null(), |error| std::ptr::from_ref(self.error.insert(error.into())));
        let (bytes, mut data) = (result.unwrap_or_default(), [0; _]);
        data[..bytes.len()].copy_from_slice(&bytes);
        self.outcome.insert(COutcome { id, error, data_len: bytes.len(), data })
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
    let open = || {
        // SAFETY: the caller's promise.
        let settings = unsafe { configured(config, options) }?;
        let returned = Returned { takes_long: settings.takes_long_outcomes, ..Returned::default() };
        Ok((settings.connector.outcomes(participant.copied().map(NodeId::new))?, returned))
    };
    report(error, || Object::create_with(outcomes, "outcomes", open))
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
        // SAFETY: the caller's promise.
        let (outcome, ticket) = (cleared(outcome, "outcome")?, unsafe { text(ticket, "ticket") }?.parse()?);
        given(outcomes, "outcomes")?.waiting(true, |it, returned| {
            let bytes = returned.check(it.wait(&ticket, NodeId::new(participant), number, timeout(timeout_ms))?)?;
            *outcome = returned.outcome(0, Ok(bytes));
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
        // SAFETY: the caller's promise.
        let (id, ticket) = (given(id, "id")?, unsafe { text(ticket, "ticket") }?.parse()?);
        given(outcomes, "outcomes")?.with(|it, _| {
            id.write(it.ask(&ticket, NodeId::new(participant), number, timeout(timeout_ms))?);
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
        let (ticket, data) = unsafe { (text(ticket, "ticket")?.parse()?, slice(data, data_len, "data")?) };
        given(outcomes, "outcomes")?.with(|it, _| Ok(it.give(&ticket, number, data)?))
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_outcomes_poll(outcomes: Option<&COutcomes>, wait_ms: u32, error: Out<'_, CError>) -> c_int {
    report(error, || {
        given(outcomes, "outcomes")?.waiting(wait_ms > 0, |it, _| Ok(it.poll(Span::millis(wait_ms.into()))?))
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_next_outcome(
    outcomes: Option<&COutcomes>,
    outcome: Out<'_, *const COutcome>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let outcome = cleared(outcome, "outcome")?;
        given(outcomes, "outcomes")?.with(|it, returned| {
            if let Some((id, result)) = it.next_outcome() {
                *outcome = returned.outcome(id, result.map_err(Error::from).and_then(|bytes| returned.check(bytes)));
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
        let question = cleared(question, "question")?;
        given(outcomes, "outcomes")?.with(|it, returned| {
            returned.question = it.next_question()?.map(|it| CQuestion { order: it.order.get(), number: it.number });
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
        given(wait, "wait")?.write(given(outcomes, "outcomes")?.with(|it, _| Ok(Wait::of(it, it.sleep_max())))?);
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
