//! Closes a [`Client`] so that nothing that it accepted vanishes unreported.

use ordain_os::clock;
use ordain_types::{Span, TxId};

use super::client::Client;
use super::open_calls::Calls;
use super::place::Sent;
use super::send_error::SendError;

/// The longest that dropping a client waits for its requests.
const DROP_WAIT: Span = Span::secs(5);
/// How many transactions a warning names.
const NAMED_MAX: usize = 8;

impl Client {
    /// Sends what is queued, waits at most `wait` for all requests in flight, and returns every uncollected result.
    /// Requests that are still unanswered then, or when the wait is interrupted, end as
    /// [`OrderError::Deadline`](crate::OrderError::Deadline). The client can still be used.
    #[must_use = "the results say which transactions were not ordered"]
    pub fn drain(&mut self, wait: Span) -> Vec<Sent> {
        let until = clock::monotonic().plus(wait);
        while self.in_flight() > 0 {
            let turned = self.turn(until);
            if turned.is_err() || clock::monotonic() >= until {
                break;
            }
        }
        let now = clock::monotonic();
        self.machine.give_up_all(&mut |event| self.results.on_event(now, event));
        self.give_up_calls(now, None);
        self.results.done.drain(..).collect()
    }

    /// Waits for no more results, because nobody is left to collect them.
    pub(super) fn forget_calls(&mut self) {
        self.results.calls = Calls::default();
        self.sides = None;
    }

    /// Warns of the failures that the program will never collect.
    pub(super) fn report_lost(&self, lost: &[(TxId, SendError)]) {
        let Some((_, first)) = lost.first() else { return };
        let undecided = lost.iter().filter(|(_, error)| error.is_undecided()).count();
        let named: Vec<_> = lost.iter().take(NAMED_MAX).map(|(tx, _)| tx.to_string()).collect();
        self.warnings.say(format_args!(
            "closing the client abandoned {} of its transactions: {}{}. Of these, {undecided} may still be ordered. To \
             avoid this, collect all results before you close a client. The first error was: {first}",
            lost.len(),
            named.join(", "),
            if lost.len() > NAMED_MAX { " and more" } else { "" }
        ));
    }
}

pub(super) fn failure(sent: Sent) -> Option<(TxId, SendError)> {
    Some((sent.tx, sent.result.err()?))
}

/// Waits at most 5 s for the requests in flight, and [warns](crate::Connector::on_warning) of those that got no place.
/// Then it ends the sessions. To wait longer or not at all, or for the results, call [`Client::drain`] first.
impl Drop for Client {
    fn drop(&mut self) {
        if !self.owner.is_me() {
            // The requests and the sessions are the parent's.
            return;
        }
        self.forget_calls();
        let lost: Vec<_> = self.drain(DROP_WAIT).into_iter().filter_map(failure).collect();
        self.report_lost(&lost);
        let mut datagram = [0; ordain_wire::PAYLOAD_MIN];
        while let Some(server) = self.machine.ends_at() {
            let len = self.machine.fill_ends(&mut datagram);
            let to = self.names.for_socket(self.cluster.servers[server.index()]);
            if len == 0 {
                return;
            }
            let sent = self.socket.plain().send_to(&datagram[..len], to);
            if sent.is_err() {
                // The remaining sessions expire by themselves.
                return;
            }
        }
    }
}
