//! `ordain_client`: sending.
use std::collections::VecDeque;
use std::ffi::{CString, c_char, c_int};
use std::ptr::null;

use ordain_binding::WaitFor;
use ordain_binding::ordain::{
    Client, DATA_MAX, OutcomeError, PARTICIPANTS_MAX, Place, RetryId, SendError, Sent, Span, Ticket, TxId,
};
use ordain_binding::{Code, Error, Request, Result, drive};

use crate::config::{COptions, Config, Settings, read_settings};
use crate::object::{Object, Returns};
use crate::outcomes::{CTicket, participants_of, write_ticket};
use crate::{CError, Earlier, Out, Part, Wait, optional_c_str, report, required, set_to_null, slice, utf8};

#[repr(C)]
pub struct CRequest {
    tx: [u8; 16],
    participants: *const u32,
    participant_count: usize,
    data: *const u8,
    data_len: usize,
    history: u32,
    retry_token: *const c_char,
    user: u64,
}

impl CRequest {
    /// Checks the lengths first, because a slice of an absurd length must not even exist.
    #[inline]
    unsafe fn read(&self, takes_long_data: bool) -> Result<Request<'_>> {
        let count = self.participant_count;
        let len = self.data_len;
        if count > PARTICIPANTS_MAX {
            return Err(Error::argument(format_args!(
                "{count} participants were given, but a transaction must have 1 to {PARTICIPANTS_MAX}"
            )));
        }
        if len > DATA_MAX && !takes_long_data {
            let text = format_args!(
                "the payload has {len} bytes, but may have at most {DATA_MAX}; to send more, open the client \
                 with ORDAIN_LONG_DATA"
            );
            return Err(Error::new(Code::DataTooLong, text));
        }
        SendError::check_len(len)?;
        // SAFETY: the caller's promise.
        let participants = unsafe { slice(self.participants, count, "request.participants") }?;
        // SAFETY: the caller's promise.
        let data = unsafe { slice(self.data, len, "request.data") }?;
        // SAFETY: the caller's promise.
        let token = unsafe { optional_c_str(self.retry_token) };
        let retry_token = token.map(|token| utf8(token, "request.retry_token")).transpose()?;
        Ok(Request {
            tx: TxId::new(self.tx),
            participants,
            data,
            history: self.history,
            retry_token,
            wait_for: WaitFor::Place,
        })
    }
}

#[repr(C)]
pub struct CPlace {
    instance: u64,
    order: u64,
    ts_ns: u64,
    parts: *const Part,
    part_count: usize,
}

#[repr(C)]
pub struct CResult {
    user: u64,
    tx: [u8; 16],
    place: *const CPlace,
    error: *const CError,
    outcome: *const u8,
    outcome_len: usize,
}

/// What the last call has returned by pointer.
#[derive(Default)]
pub struct Returned {
    place: Option<CPlace>,
    parts: Vec<Part>,
    history: Vec<Earlier>,
    error: Option<CError>,
    result: Option<CResult>,
    outcome: Vec<u8>,
    token: CString,
    /// The results that `ordain_drain` has left to be collected.
    drained: VecDeque<Sent>,
    takes_long_data: bool,
}

impl Returned {
    /// A request's place, and a call's result.
    fn ended(&self, sent: Sent) -> Result<(Place, Option<Vec<u8>>)> {
        self.check_length(sent.outcome.as_ref())?;
        let place = sent.result?;
        let result = sent.outcome.transpose().map_err(|error| Error::of_call(error, sent.declined_by))?;
        Ok((place, result))
    }

    /// Programs size their buffers by `ORDAIN_DATA_MAX`, so none may be handed more unasked.
    fn check_length(&self, outcome: Option<&std::result::Result<Vec<u8>, OutcomeError>>) -> Result<()> {
        match outcome {
            Some(Ok(result)) if result.len() > DATA_MAX && !self.takes_long_data => {
                let text = format_args!(
                    "the call has succeeded, but its result has {} bytes; to receive more than {DATA_MAX}, open the \
                     client with ORDAIN_LONG_DATA, and repeat the call with the same id",
                    result.len()
                );
                Err(Error::new(Code::DataTooLong, text).undecided())
            }
            _ => Ok(()),
        }
    }

    fn keep_result(&mut self, user: u64, tx: TxId, ended: Result<(Place, Option<Vec<u8>>)>) -> *const CResult {
        let mut result =
            CResult { user, tx: tx.bytes(), place: null(), error: null(), outcome: null(), outcome_len: 0 };
        match ended {
            Ok((place, outcome)) => {
                result.place = self.keep_place(&place);
                if let Some(outcome) = outcome {
                    self.outcome = outcome;
                    // So that a result of text is a string, and an empty one has a valid address.
                    self.outcome.push(0);
                    result.outcome = self.outcome.as_ptr();
                    result.outcome_len = self.outcome.len() - 1;
                }
            }
            Err(error) => result.error = self.error.insert(CError::from(&error)),
        }
        self.result.insert(result)
    }

    fn keep_place(&mut self, place: &Place) -> *const CPlace {
        // All histories are stored first. The parts point into that vector, which must not move afterwards.
        self.history.clear();
        let earlier = place.parts().flat_map(|part| part.history);
        self.history.extend(earlier.map(|(order, tx)| Earlier { order: order.get(), tx: tx.bytes() }));
        let mut rest = &self.history[..];
        self.parts.clear();
        for part in place.parts() {
            let history = rest.split_off(..part.history.len()).unwrap_or_default();
            self.parts.push(Part {
                id: part.id.get(),
                seq: part.seq.get(),
                history: history.as_ptr(),
                history_count: history.len(),
            });
        }
        let instance = place.instance.get();
        let order = place.order.get();
        let ts_ns = place.ts.get();
        self.place.insert(CPlace { instance, order, ts_ns, parts: self.parts.as_ptr(), part_count: self.parts.len() })
    }
}

impl Returns for Returned {
    fn new(settings: &Settings) -> Self {
        Self { takes_long_data: settings.takes_long_data, ..Self::default() }
    }
}

type CClient = Object<Client, Returned>;

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_place_ticket(
    tx: Option<&[u8; 16]>,
    place: Option<&CPlace>,
    ticket: Out<'_, CTicket>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let tx = TxId::new(*required(tx, "tx")?);
        let place = required(place, "place")?;
        // SAFETY: the caller's promise.
        let ids = unsafe { participants_of(place.parts, place.part_count) }?;
        // A place names no sender, for which 0 stands.
        write_ticket(ticket, &Ticket::new((place.order, place.ts_ns, tx), 0, ids))
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_connect(
    config: Option<&Config>,
    client: Out<'_, Option<Box<CClient>>>,
    error: Out<'_, CError>,
) -> c_int {
    // SAFETY: the caller's promise.
    unsafe { ordain_connect_with(config, null(), client, error) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_connect_with(
    config: Option<&Config>,
    options: *const COptions,
    client: Out<'_, Option<Box<CClient>>>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let client = required(client, "client")?.write(None);
        // SAFETY: the caller's promise.
        let settings = unsafe { read_settings(config, options) }?;
        *client = Some(Object::open(settings, |settings| Ok(settings.connector.connect(settings.client)?))?);
        Ok(())
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_open(
    config: Option<&Config>,
    client: Out<'_, Option<Box<CClient>>>,
    error: Out<'_, CError>,
) -> c_int {
    // SAFETY: the caller's promise.
    unsafe { ordain_open_with(config, null(), client, error) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_open_with(
    config: Option<&Config>,
    options: *const COptions,
    client: Out<'_, Option<Box<CClient>>>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let client = required(client, "client")?.write(None);
        // SAFETY: the caller's promise.
        let settings = unsafe { read_settings(config, options) }?;
        *client = Some(Object::open(settings, |settings| Ok(settings.connector.client(settings.client)?))?);
        Ok(())
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_send(
    client: Option<&CClient>,
    request: Option<&CRequest>,
    place: Out<'_, *const CPlace>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let place = place.map(|place| place.write(null()));
        let client = required(client, "client")?;
        let request = required(request, "request")?;
        client.waiting(|client, returned| {
            // SAFETY: the caller's promise.
            let request = unsafe { request.read(returned.takes_long_data) }?;
            let ordered = request.send(client)?;
            if let Some(place) = place {
                *place = returned.keep_place(&ordered);
            }
            Ok(())
        })
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_submit(
    client: Option<&CClient>,
    request: Option<&CRequest>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let request = required(request, "request")?;
        required(client, "client")?.with(|client, returned| {
            // SAFETY: the caller's promise.
            unsafe { request.read(returned.takes_long_data) }?.submit(client, request.user)
        })
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_call(
    client: Option<&CClient>,
    request: Option<&CRequest>,
    result: Out<'_, *const CResult>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let result = set_to_null(result, "result")?;
        let client = required(client, "client")?;
        let request = required(request, "request")?;
        let user = request.user;
        client.waiting(|client, returned| {
            // SAFETY: the caller's promise.
            let request = unsafe { request.read(returned.takes_long_data) }?;
            let sent = request.call(client)?;
            // A failure goes into `error`, and leaves no result.
            let answer = returned.ended(sent)?;
            *result = returned.keep_result(user, request.tx, Ok(answer));
            Ok(())
        })
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_submit_call(
    client: Option<&CClient>,
    request: Option<&CRequest>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let request = required(request, "request")?;
        required(client, "client")?.with(|client, returned| {
            // SAFETY: the caller's promise.
            let call = Request { wait_for: WaitFor::Result, ..unsafe { request.read(returned.takes_long_data) }? };
            call.submit(client, request.user)
        })
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_poll(client: Option<&CClient>, wait_ms: u32, error: Out<'_, CError>) -> c_int {
    report(error, || {
        required(client, "client")?.waiting_for(wait_ms, |client, returned| {
            // Results that `ordain_drain` has left are ready at once.
            let wait_ms = if returned.drained.is_empty() { wait_ms } else { 0 };
            drive(client, Span::millis(wait_ms.into()))
        })
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_drain(
    client: Option<&CClient>,
    wait_ms: u32,
    failed: Out<'_, usize>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let failed = required(failed, "failed")?.write(0);
        required(client, "client")?.waiting_for(wait_ms, |client, returned| {
            returned.drained.extend(client.drain(Span::millis(wait_ms.into())));
            *failed = returned
                .drained
                .iter()
                .filter(|sent| {
                    let is_too_long = returned.check_length(sent.outcome.as_ref()).is_err();
                    sent.result.is_err() || matches!(sent.outcome, Some(Err(_))) || is_too_long
                })
                .count();
            Ok(())
        })
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_next_result(
    client: Option<&CClient>,
    result: Out<'_, *const CResult>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let result = set_to_null(result, "result")?;
        let client = required(client, "client")?;
        client.with(|client, returned| {
            let Some(sent) = returned.drained.pop_front().or_else(|| client.next_sent()) else { return Ok(()) };
            *result = returned.keep_result(sent.user, sent.tx, returned.ended(sent));
            Ok(())
        })
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_resume(client: Option<&CClient>, error: Out<'_, CError>) -> c_int {
    report(error, || required(client, "client")?.with(|client, _| Ok(client.resume())).map(drop))
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_client_wait(client: Option<&CClient>, wait: Out<'_, Wait>, error: Out<'_, CError>) -> c_int {
    report(error, || {
        let wait = required(wait, "wait")?;
        let client = required(client, "client")?;
        wait.write(client.with(|client, _| Ok(Wait::of(client, client.sleep_max())))?);
        Ok(())
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_new_id(
    client: Option<&CClient>,
    id: Out<'_, [u8; RetryId::LEN_MAX + 1]>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let id = required(id, "id")?.write([0; _]);
        let text = required(client, "client")?.waiting(|client, _| Ok(client.new_id()?))?.to_string();
        id[..text.len()].copy_from_slice(text.as_bytes());
        Ok(())
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_set_id(
    request: Option<&mut CRequest>,
    id: *const c_char,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let request = required(request, "request")?;
        // SAFETY: the caller's promise.
        let parsed: RetryId = unsafe { crate::text(id, "id") }?.parse().map_err(Error::argument)?;
        request.tx = parsed.tx().bytes();
        request.retry_token = id;
        Ok(())
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_retry_token(
    client: Option<&CClient>,
    token: Out<'_, *const c_char>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let token = set_to_null(token, "token")?;
        let client = required(client, "client")?;
        client.waiting(|client, returned| {
            returned.token = CString::new(client.retry_token()?.to_string()).unwrap_or_default();
            *token = returned.token.as_ptr();
            Ok(())
        })
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_client_interrupt(client: *const CClient) {
    // SAFETY: the caller's promise.
    unsafe { Object::interrupt(client) }
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_client_close(_: Option<Box<CClient>>) {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_result_is_handed_only_to_a_program_that_takes_long_data() {
        let check = |takes_long_data, len| {
            Returned { takes_long_data, ..Returned::default() }.check_length(Some(&Ok(vec![0; len])))
        };
        assert_eq!((check(false, DATA_MAX), check(true, 64_000)), (Ok(()), Ok(())));
        let error = check(false, DATA_MAX + 1).unwrap_err();
        assert!(error.code == Code::DataTooLong && error.may_have_place && error.text.contains("ORDAIN_LONG_DATA"));
    }
}
