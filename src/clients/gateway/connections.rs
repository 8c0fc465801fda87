//! Accepts connections, and closes those that are slow or idle.
//!
//! **Why no timer for each request.** Every connection notes what it is doing and since when, and one sweep closes
//! those that are overdue. That costs a request nothing but a look at the clock.
//! **Why connections are evicted.** Anybody who reaches the port can open connections and stay silent. At the limit,
//! such a connection makes way for a new one, so that it cannot lock out the callers that have work.
//! **Why an answer may begin early.** A caller that has closed only its sending side still waits for its answer, but
//! looks like one that has gone. Only bytes tell them apart, since the host of one that has gone resets the connection.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::convert::Infallible;
use std::io::{self, IoSlice, Write as _};
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use nix::libc::POLLRDHUP;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use ordain_os::clock;
use ordain_types::{LocalTime, Span};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, spawn_local};

use crate::admission::Slot;
use crate::limits::{CONNECTION_IDLE_MAX, CONNECTIONS_MAX, HEAD_MAX, SUBSCRIPTIONS_MAX, TRANSFER_MAX};
use crate::problem::Problem;
use crate::reply::Reply;
use crate::wait;

/// How long a connection may keep the gateway waiting before a new one can take its place.
const EVICT_AFTER: Span = Span::secs(1);
/// How long a request is handled before the sweep checks that its caller is still there.
const CHECK_CALLER_AFTER: Span = Span::secs(1);
/// Every answer begins with these bytes, so they can be sent before it is known.
const ANSWER_START: &[u8] = b"HTTP/1.";
/// How long a gateway that is stopping keeps a connection open after its last answer. A busy caller's next request is
/// then answered with `Connection: close`, instead of being cut off.
const DRAIN_GRACE: Span = Span::secs(1);
/// The pause after a failure to accept, such as a lack of memory.
const ACCEPT_PAUSE: Span = Span::millis(50);
/// File descriptors for all but connections: the subscriptions, the sockets of fresh reads, and some to spare.
const OTHER_FILES: usize = SUBSCRIPTIONS_MAX + 128;

/// What a connection is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// It has sent nothing yet.
    New,
    /// It is sending a request.
    Receiving,
    /// The gateway works on its request.
    Handling,
    /// It has not taken the whole answer yet.
    Responding,
    /// It is between two requests.
    Idle,
}

impl Phase {
    fn is_overdue(self, lasted: Span, is_draining: bool) -> bool {
        match self {
            Self::New | Self::Idle if is_draining => lasted >= DRAIN_GRACE,
            Self::New | Self::Receiving | Self::Responding => lasted >= TRANSFER_MAX,
            Self::Idle => lasted >= CONNECTION_IDLE_MAX,
            // The request has a timeout of its own.
            Self::Handling => false,
        }
    }

    fn may_be_evicted(self, lasted: Span) -> bool {
        self != Self::Handling && lasted >= EVICT_AFTER
    }
}

#[derive(Debug)]
pub(crate) struct Connection {
    stream: RefCell<TcpStream>,
    phase: Cell<Phase>,
    since: Cell<LocalTime>,
    /// The slots of the answers that are still in memory.
    unsent: RefCell<Vec<Slot>>,
    /// hyper has written all that it had, so the next bytes are those of a new answer.
    is_flushed: Cell<bool>,
    /// How many bytes of [`ANSWER_START`] have been sent, which hyper has yet to write.
    sent_early: Cell<usize>,
}

impl Connection {
    fn new(stream: TcpStream) -> Self {
        // Otherwise the end of a long answer would wait for the caller's acknowledgement. It fails only for a
        // connection that is already broken, which the first read notices.
        drop(stream.set_nodelay(true));
        Self {
            stream: RefCell::new(stream),
            phase: Cell::new(Phase::New),
            since: Cell::new(clock::monotonic()),
            unsent: RefCell::default(),
            is_flushed: Cell::new(true),
            sent_early: Cell::new(0),
        }
    }

    fn enter(&self, phase: Phase) {
        if self.phase.replace(phase) != phase {
            self.since.set(clock::monotonic());
        }
    }

    fn lasted(&self, now: LocalTime) -> Span {
        now.since(self.since.get())
    }

    /// Whether the caller has gone while its request is handled. If that is not clear yet, it begins the answer.
    fn check_abandoned(&self, now: LocalTime) -> bool {
        if self.phase.get() != Phase::Handling || self.lasted(now) < CHECK_CALLER_AFTER {
            return false;
        }
        let stream = self.stream.borrow();
        // Even without any events, `poll` reports a connection that was reset.
        let has = |events| poll(&mut [PollFd::new(stream.as_fd(), events)], PollTimeout::ZERO) == Ok(1);
        if !has(PollFlags::from_bits_retain(POLLRDHUP)) {
            return false;
        }
        if self.sent_early.get() == 0 && self.is_flushed.get() {
            // If nothing can be sent now, the next sweep tries again.
            self.sent_early.set(stream.try_write(ANSWER_START).unwrap_or(0));
        }
        has(PollFlags::empty())
    }

    /// Notes that hyper wants to write `len` bytes. Returns how many of them were sent early.
    fn begin_write(&self, len: usize) -> usize {
        self.is_flushed.set(false);
        let skipped = self.sent_early.get().min(len);
        self.sent_early.update(|early| early - skipped);
        skipped
    }

    /// Notes that the whole request has arrived.
    pub(crate) fn on_received(&self) {
        self.enter(Phase::Handling);
    }

    /// Keeps a request's slot until its answer is sent, so that the slots also bound the memory of long answers.
    pub(crate) fn hold_until_sent(&self, slot: Slot) {
        self.unsent.borrow_mut().push(slot);
    }

    fn on_bytes(&self) {
        if matches!(self.phase.get(), Phase::New | Phase::Idle) {
            self.enter(Phase::Receiving);
        }
    }

    fn on_flushed(&self) {
        self.is_flushed.set(true);
        if self.phase.get() == Phase::Responding {
            self.unsent.borrow_mut().clear();
            self.enter(Phase::Idle);
        }
    }
}

#[derive(Debug)]
pub(crate) struct Connections {
    pub(crate) max: usize,
    /// By number of arrival.
    open: RefCell<HashMap<u64, (Rc<Connection>, AbortHandle)>>,
    is_draining: Cell<bool>,
    refused: Cell<u64>,
    evicted: Cell<u64>,
    too_slow: Cell<u64>,
}

impl Connections {
    pub(crate) fn new() -> Self {
        Self {
            max: allowed_connections(),
            open: RefCell::default(),
            is_draining: Cell::new(false),
            refused: Cell::new(0),
            evicted: Cell::new(0),
            too_slow: Cell::new(0),
        }
    }

    pub(crate) fn open(&self) -> usize {
        self.open.borrow().len()
    }

    /// How many connections were closed for each reason.
    pub(crate) fn closed(&self) -> [(&'static str, u64); 3] {
        [("refused", self.refused.get()), ("evicted", self.evicted.get()), ("too_slow", self.too_slow.get())]
    }

    /// From now on, each connection is closed after its next answer, or once it is idle.
    pub(crate) fn drain(&self) {
        self.is_draining.set(true);
    }

    pub(crate) const fn is_draining(&self) -> bool {
        self.is_draining.get()
    }

    pub(crate) fn have_drained(&self) -> bool {
        self.is_draining() && self.open() == 0
    }

    /// Accepts connections for ever, and has `answer` answer their requests.
    pub(crate) async fn accept<F>(
        self: Rc<Self>,
        listener: TcpListener,
        answer: impl Fn(Request<Incoming>, Rc<Connection>) -> F + Clone + 'static,
    ) where
        F: Future<Output = Reply> + 'static,
    {
        for number in 0..u64::MAX {
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(wait::duration(ACCEPT_PAUSE)).await;
                continue;
            };
            if self.open() == self.max {
                self.evict();
                // The evicted connection's task must run to free its descriptor.
                tokio::task::yield_now().await;
            }
            if self.open() == self.max {
                self.refuse(stream);
                continue;
            }
            let connection = Rc::new(Connection::new(stream));
            let serving = serve(Rc::clone(&connection), answer.clone());
            let connections = Rc::clone(&self);
            let task = spawn_local(async move {
                serving.await;
                connections.open.borrow_mut().remove(&number);
            });
            self.open.borrow_mut().insert(number, (connection, task.abort_handle()));
        }
    }

    /// Closes the connection that has kept the gateway waiting longest, if any may be evicted.
    fn evict(&self) {
        let now = clock::monotonic();
        let mut open = self.open.borrow_mut();
        let candidates = open.iter().filter(|(_, (it, _))| it.phase.get().may_be_evicted(it.lasted(now)));
        let oldest = candidates.max_by_key(|(_, (it, _))| it.lasted(now)).map(|(number, _)| *number);
        if let Some((_, task)) = oldest.and_then(|number| open.remove(&number)) {
            task.abort();
            self.evicted.update(|count| count + 1);
        }
    }

    /// Answers 429 without reading the request, so that the refusal takes no memory.
    fn refuse(&self, stream: TcpStream) {
        self.refused.update(|count| count + 1);
        let detail = format!("this gateway is at its limit: {} connections are open; retry later", self.max);
        let body = Problem::full(detail).json().to_string();
        let answer = format!(
            "HTTP/1.1 429 Too Many Requests\r\ncontent-type: application/problem+json\r\nretry-after: 1\r\n\
             connection: close\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        // If this fails, the caller sees a broken connection, after which it also repeats its request.
        drop(stream.into_std().and_then(|mut stream| stream.write_all(answer.as_bytes())));
    }

    pub(crate) fn close_overdue(&self, now: LocalTime) {
        self.open.borrow_mut().retain(|_, (connection, task)| {
            if connection.check_abandoned(now) {
                task.abort();
                return false;
            }
            let phase = connection.phase.get();
            if !phase.is_overdue(connection.lasted(now), self.is_draining()) {
                return true;
            }
            if phase != Phase::Idle {
                self.too_slow.update(|count| count + 1);
            }
            task.abort();
            false
        });
    }
}

/// Raises the limit on open files as far as it may go, and returns how many connections that allows.
fn allowed_connections() -> usize {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return CONNECTIONS_MAX };
    let needed = CONNECTIONS_MAX + OTHER_FILES;
    let raised = soft.max(hard.min(needed as u64));
    let files = if setrlimit(Resource::RLIMIT_NOFILE, raised, hard).is_ok() { raised } else { soft };
    let allowed = usize::try_from(files).unwrap_or(needed).saturating_sub(OTHER_FILES).clamp(1, CONNECTIONS_MAX);
    if allowed < CONNECTIONS_MAX {
        tracing::warn!(
            "the limit of {files} open files allows only {allowed} connections; to allow {CONNECTIONS_MAX}, raise the \
             limit to {needed} with `ulimit -n` or LimitNOFILE"
        );
    }
    allowed
}

async fn serve<F>(connection: Rc<Connection>, answer: impl Fn(Request<Incoming>, Rc<Connection>) -> F)
where
    F: Future<Output = Reply>,
{
    let stream = Watched(Rc::clone(&connection));
    let service = service_fn(|request| {
        // The bytes of a pipelined request may have come with those of the previous one.
        connection.enter(Phase::Receiving);
        let answering = answer(request, Rc::clone(&connection));
        let connection = Rc::clone(&connection);
        async move {
            let reply = answering.await;
            connection.enter(Phase::Responding);
            connection.is_flushed.set(false);
            Ok::<_, Infallible>(reply)
        }
    });
    let mut http = http1::Builder::new();
    http.max_buf_size(HEAD_MAX).max_header_size(HEAD_MAX).header_read_timeout(None).half_close(true);
    // A failed connection affects only its own caller, and hyper has answered a malformed request.
    drop(http.serve_connection(TokioIo::new(stream), service).await);
}

/// A stream that tells its connection when a request begins, and when an answer has left.
struct Watched(Rc<Connection>);

impl AsyncRead for Watched {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut *self.0.stream.borrow_mut()).poll_read(context, buf))?;
        self.0.on_bytes();
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Watched {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let skipped = self.0.begin_write(slices.iter().map(|slice| slice.len()).sum());
        if skipped > 0 {
            return Poll::Ready(Ok(skipped));
        }
        Pin::new(&mut *self.0.stream.borrow_mut()).poll_write_vectored(context, slices)
    }

    /// With this, hyper sends a body as it is, and keeps no copy of its size in an idle connection.
    fn is_write_vectored(&self) -> bool {
        true
    }

    /// hyper flushes once it has written all that it has.
    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.on_flushed();
        Pin::new(&mut *self.0.stream.borrow_mut()).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.stream.borrow_mut()).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_connection_that_keeps_the_gateway_waiting_is_closed() {
        // The phase and its seconds, and whether it is overdue, overdue while draining, and may be evicted.
        for (phase, seconds, expected) in [
            (Phase::New, 0, (false, false, false)),
            (Phase::New, 1, (false, true, true)),
            (Phase::New, 10, (true, true, true)),
            (Phase::Receiving, 0, (false, false, false)),
            (Phase::Receiving, 9, (false, false, true)),
            (Phase::Receiving, 10, (true, true, true)),
            (Phase::Handling, 3_600, (false, false, false)),
            (Phase::Responding, 9, (false, false, true)),
            (Phase::Responding, 10, (true, true, true)),
            (Phase::Idle, 0, (false, false, false)),
            (Phase::Idle, 1, (false, true, true)),
            (Phase::Idle, 119, (false, true, true)),
            (Phase::Idle, 120, (true, true, true)),
        ] {
            let lasted = Span::secs(seconds);
            let found = (phase.is_overdue(lasted, false), phase.is_overdue(lasted, true), phase.may_be_evicted(lasted));
            assert_eq!(found, expected, "{phase:?} for {seconds} s");
        }
    }
}
