//! One turn of `ordain.Client`: takes new requests, waits, and returns the results.
//!
//! **Limits**: Java hands over at most `inFlightMax` requests that have no result. Those that find no room wait here,
//! oldest first, for at most the timeout.
use ordain_os::{clock, poll};
use std::collections::VecDeque;
use std::io::Read as _;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::net::UnixStream;

use ordain_binding::WaitFor;
use ordain_binding::ordain::{Client, Connector, Options, Span};
use ordain_binding::shared::retry_token;
use ordain_binding::{Code, Error, Request, Result, drive};
use ordain_types::LocalTime;

use crate::codec::{Input, Output};

/// Added to the slot of the first request after `resume`, so that those before it still fail.
const RESUMES: u32 = 1 << 31;
/// Added to the slot of a call.
const CALLS: u32 = 1 << 30;
/// Added in place of that if the call waits for all results.
const CALLS_ALL: u32 = 1 << 29;

pub(crate) struct Driver {
    client: Client,
    timeout: Span,
    /// Encoded requests that have found no room, each with its deadline.
    waiting: VecDeque<(LocalTime, Vec<u8>)>,
    participants: Vec<u32>,
    wake_receiver: UnixStream,
    _waker: UnixStream,
}

impl Driver {
    /// Writes the descriptor that ends a turn's wait.
    pub(crate) fn connect(connector: &Connector, options: Options, out: &mut Output) -> Result<Self> {
        let client = connector.connect(options)?;
        let (wake_receiver, waker) = UnixStream::pair()?;
        wake_receiver.set_nonblocking(true)?;
        waker.set_nonblocking(true)?;
        out.u32(waker.as_raw_fd().cast_unsigned()).u64(client.instance().get());
        Ok(Self {
            client,
            timeout: options.timeout,
            waiting: VecDeque::new(),
            participants: Vec::new(),
            wake_receiver,
            _waker: waker,
        })
    }

    /// Writes a token if one is ready. Otherwise it waits at most `wait` for a datagram, handles that, and writes an
    /// empty text, on which Java calls again. A `wait` of zero is the last attempt, which fails without a token.
    pub(crate) fn retry_token(&mut self, wait: Span, with_id: bool, out: &mut Output) -> Result<()> {
        let mut token = retry_token(&mut self.client, wait == Span::default())?;
        if with_id && token.is_some() {
            // The client has a recent token, so this does not wait.
            token = Some(self.client.new_id()?.to_string());
        }
        if token.is_none() {
            let until = clock::monotonic().plus(wait).min(self.client.deadline());
            poll::readable(self.client.as_fd(), until)?;
            drive(&mut self.client, Span::default())?;
        }
        out.bytes(token.unwrap_or_default().as_bytes());
        Ok(())
    }

    /// The input is the longest wait, then requests. Each result is its request's slot, then a place or an error.
    /// A call's place is followed by its result or an error.
    pub(crate) fn turn(&mut self, input: &mut Input<'_>, out: &mut Output) -> Result<()> {
        let now = clock::monotonic();
        let until = now.plus(Span::new(input.u64()?));
        let has_failures = self.offer_all(input, now, out)?;
        drive(&mut self.client, Span::default())?;
        let has_results = self.collect(out);
        if has_failures || has_results {
            return Ok(());
        }
        poll::any_readable([self.client.as_fd(), self.wake_receiver.as_fd()], until.min(self.client.deadline()))?;
        drive(&mut self.client, Span::default())?;
        let has_results = self.collect(out);
        if !has_results {
            // Java may have ended the wait. If not, there is nothing to read.
            let _ = self.wake_receiver.read(&mut [0; 256]);
        }
        Ok(())
    }

    /// Offers the requests that wait, and then the new ones. Returns whether it has written the error of any.
    fn offer_all(&mut self, input: &mut Input<'_>, now: LocalTime, out: &mut Output) -> Result<bool> {
        let mut has_failures = false;
        while let Some((deadline, request)) = self.waiting.pop_front() {
            match self.offer(&request, now >= deadline, out)? {
                Offer::NoRoom => {
                    self.waiting.push_front((deadline, request));
                    break;
                }
                Offer::Failed => has_failures = true,
                Offer::Taken => {}
            }
        }
        while input.has_more() {
            let request = input.bytes()?;
            let is_late = false;
            // No request overtakes one that waits.
            let offer = if self.waiting.is_empty() { self.offer(request, is_late, out)? } else { Offer::NoRoom };
            match offer {
                Offer::NoRoom => self.waiting.push_back((now.plus(self.timeout), request.to_vec())),
                Offer::Failed => has_failures = true,
                Offer::Taken => {}
            }
        }
        Ok(has_failures)
    }

    fn offer(&mut self, request: &[u8], is_late: bool, out: &mut Output) -> Result<Offer> {
        let input = &mut Input(request);
        let slot_and_flags = input.u32()?;
        let tx = input.tx()?;
        let history = input.u32()?;
        let data = input.bytes()?;
        let token = input.text()?;
        if slot_and_flags & RESUMES != 0 {
            self.client.resume();
        }
        let wait_for = match slot_and_flags & (CALLS | CALLS_ALL) {
            0 => WaitFor::Place,
            CALLS => WaitFor::Result,
            _ => WaitFor::AllResults,
        };
        let slot = slot_and_flags & !(RESUMES | CALLS | CALLS_ALL);
        self.participants.clear();
        while input.has_more() {
            self.participants.push(input.u32()?);
        }
        let retry_token = Some(token).filter(|token| !token.is_empty());
        let request = Request { tx, participants: &self.participants, data, history, retry_token, wait_for };
        let error = match request.submit(&mut self.client, slot.into()) {
            Ok(()) => return Ok(Offer::Taken),
            Err(error) if error.code != Code::Full => error,
            Err(_) if is_late => Error::no_room_for(&self.client, tx),
            Err(_) => return Ok(Offer::NoRoom),
        };
        // In a client that keeps its order, the requests behind this one must not pass it.
        self.client.stop();
        out.u32(slot).error(&error);
        Ok(Offer::Failed)
    }

    /// Returns whether there were results.
    fn collect(&mut self, out: &mut Output) -> bool {
        let mut has_results = false;
        while let Some(sent) = self.client.next_sent() {
            out.u32(sent.user as u32);
            match sent.result {
                Ok(place) => out.place(&place),
                Err(error) => out.error(&error.into()),
            }
            match sent.outcome {
                Some(Ok(result)) => {
                    out.u32(0).bytes(&result);
                }
                Some(Err(error)) => out.error(&Error::of_call(error, sent.declined_by)),
                None => {}
            }
            has_results = true;
        }
        has_results
    }
}

/// `ordain.Client` has waited for what is in flight, and has reported it.
impl Drop for Driver {
    fn drop(&mut self) {
        drop(self.client.drain(Span::default()));
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Offer {
    Taken,
    NoRoom,
    /// Its error is written.
    Failed,
}
