//! Lets any number of threads wait on an object that has one socket.
//!
//! **Nobody waits with the lock.** One waiting thread polls the socket for all, and the others sleep until it has
//! received something, or what they wait for. So a call that need not wait never does, and a signal handler may use the
//! object.
//! **The background thread** drives unfinished work while no caller does. It ends a second after the work.
use ordain_os::{clock, poll};
use std::collections::VecDeque;
use std::io::{Read as _, Write as _};
use std::os::fd::{AsFd as _, BorrowedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle, Thread};

use ordain::Span;
use ordain_types::LocalTime;

use super::waiting::{CHECK_EVERY, Check, duration, lock};
use crate::error::{Error, Result};
use crate::guarded::{Guarded, Owner, check_not_forked};

/// How often the background thread looks for work that no caller drives.
const TICK: Span = Span::millis(10);
const IDLE_TICKS_MAX: u32 = 100;

pub(super) trait Driven: Send + 'static {
    /// Receives and sends, without waiting.
    fn drive(&mut self) -> Result<()>;
    /// The socket, and when to drive if nothing arrives. `None` once closed.
    fn socket_and_deadline(&self) -> Option<(RawFd, LocalTime)>;
    /// Whether it must be driven even if no call comes.
    fn has_work(&self) -> bool;
    /// Whether what a call [waits for](Turn::For) has come.
    fn has_result_for(&self, _key: u64) -> bool {
        true
    }
}

/// Whether a call competes with others for what it waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Turn {
    Any,
    /// Only the call that has waited longest makes attempts.
    InLine,
    /// It waits for one thing, and sleeps while others come.
    For(u64),
}

/// Whether a thread polls the socket.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Polling {
    Nobody,
    Until(LocalTime),
    /// A byte was written to wake that thread, which has yet to read it.
    Woken,
}

/// Wakes the thread that polls.
struct Waker {
    sender: UnixStream,
    receiver: UnixStream,
}

struct State<T> {
    object: Guarded<T>,
    polling: Polling,
    /// `None` once closed.
    waker: Option<Arc<Waker>>,
    sleepers: Vec<(Thread, Turn)>,
    /// Threads that wait for polling to end, so that they can close the socket.
    closers: usize,
    /// The tickets of the calls that wait [in line](Turn::InLine), oldest first.
    line: VecDeque<u64>,
    tickets: u64,
    /// A caller has driven the object at this time, or has promised to.
    attended: LocalTime,
    background: Option<JoinHandle<()>>,
}

struct Inner<T> {
    state: Mutex<State<T>>,
    /// Polling has ended.
    changed: Condvar,
}

pub(super) struct Shared<T: Driven> {
    inner: Arc<Inner<T>>,
    /// Checked before the lock, which a fork may have copied while it was held.
    owner: Owner,
}

impl<T: Driven> Shared<T> {
    pub(super) fn open(open: impl FnOnce() -> Result<T>) -> Result<Self> {
        let (sender, receiver) = UnixStream::pair()?;
        receiver.set_nonblocking(true)?;
        let state = Mutex::new(State {
            object: Guarded::open(open)?,
            polling: Polling::Nobody,
            waker: Some(Arc::new(Waker { sender, receiver })),
            sleepers: Vec::new(),
            closers: 0,
            line: VecDeque::new(),
            tickets: 0,
            attended: LocalTime::default(),
            background: None,
        });
        Ok(Self { inner: Arc::new(Inner { state, changed: Condvar::new() }), owner: Owner::claim() })
    }

    fn lock(&self) -> Result<MutexGuard<'_, State<T>>> {
        check_not_forked(&self.owner)?;
        Ok(lock(&self.inner.state))
    }

    /// A call that does not wait.
    pub(super) fn with<R>(&self, call: impl FnOnce(&mut T) -> Result<R>) -> Result<R> {
        let mut state = self.lock()?;
        let result = state.object.with(call);
        self.hand_over(&mut state);
        result
    }

    /// Keeps the background thread from taking the datagrams that an event loop sleeps for.
    pub(super) fn leave_to_caller(&self, until: LocalTime) -> Result<()> {
        self.lock()?.attended = until;
        Ok(())
    }

    /// Drives the object until `attempt` has a result. From `until` on, `attempt` is told that it is late, and must
    /// end.
    pub(super) fn wait<R>(
        &self,
        turn: Turn,
        until: LocalTime,
        check_signals: Check,
        mut attempt: impl FnMut(&mut T, bool) -> Result<Option<R>>,
    ) -> Result<R> {
        let inner = &*self.inner;
        let mut state = self.lock()?;
        state.tickets += 1;
        let ticket = state.tickets;
        let mut check_at = clock::monotonic().plus(CHECK_EVERY);
        if turn == Turn::InLine {
            state.line.push_back(ticket);
        }
        let result = loop {
            let now = clock::monotonic();
            let is_late = now >= until;
            // A call that is late makes its attempt out of turn, since the attempt is what ends it.
            let may_attempt = turn != Turn::InLine || state.line.front() == Some(&ticket) || is_late;
            if let Err(error) = inner.drive(&mut state, now) {
                break Err(error);
            }
            let attempted = state.object.with(|object| if may_attempt { attempt(object, is_late) } else { Ok(None) });
            if let Some(result) = attempted.transpose() {
                break result;
            }
            let waited;
            if now >= check_at {
                // A signal handler may take long, or use this object, so it runs without the lock.
                state.pass_on_polling();
                drop(state);
                waited = check_signals();
                // This fails only in a forked child. There every call fails, so a ticket left in line blocks nobody.
                state = self.lock()?;
                check_at = clock::monotonic().plus(CHECK_EVERY);
            } else {
                (state, waited) = inner.sleep(state, turn, until.min(check_at));
            }
            if let Err(error) = waited {
                break Err(error);
            }
        };
        if turn == Turn::InLine {
            state.line.retain(|other| *other != ticket);
            inner.wake_all(&mut state);
        }
        // Wake a sleeping caller to poll the socket, and start the background thread if work is left.
        state.pass_on_polling();
        self.hand_over(&mut state);
        result
    }

    /// Like [`Self::wait`], for an attempt that only says whether it is done.
    pub(super) fn wait_until_done(
        &self,
        turn: Turn,
        until: LocalTime,
        check_signals: Check,
        mut attempt: impl FnMut(&mut T, bool) -> Result<bool>,
    ) -> Result<()> {
        self.wait(turn, until, check_signals, |object, is_late| {
            let is_done = attempt(object, is_late)?;
            Ok(if is_done { Some(()) } else { None })
        })
    }

    /// Runs `close`, which drops the socket, and ends the background thread.
    pub(super) fn close<R>(&self, close: impl FnOnce(&mut T) -> Result<R>) -> Result<R> {
        let mut state = self.lock()?;
        // The thread that polls uses the socket without the lock, so wait for it. `closers` keeps others from starting.
        state.closers += 1;
        self.inner.wake_all(&mut state);
        let waited = self.inner.changed.wait_while(state, |state| state.polling != Polling::Nobody);
        state = waited.unwrap_or_else(PoisonError::into_inner);
        state.closers -= 1;
        state.waker = None;
        let result = state.object.with(close);
        let background = state.background.take();
        for (thread, _) in state.sleepers.drain(..) {
            thread.unpark();
        }
        drop(state);
        if let Some(background) = background {
            background.thread().unpark();
            // `Guarded` has caught its panics.
            let _ = background.join();
        }
        result
    }

    /// Sees to it that what a call has left to do gets done.
    fn hand_over(&self, state: &mut State<T>) {
        self.inner.wake_if_due(state);
        if state.background.is_none() && state.has_work() {
            let inner = Arc::clone(&self.inner);
            // If the system refuses a thread, later calls and closing do the work.
            state.background = thread::Builder::new().name("ordain".into()).spawn(move || inner.run()).ok();
        }
    }
}

impl<T: Driven> Drop for Shared<T> {
    fn drop(&mut self) {
        // Nobody is left to be told of an error.
        let _ = self.close(|_| Ok(()));
    }
}

impl<T: Driven> State<T> {
    /// Whether another thread polls the socket, or waits to close it.
    fn is_socket_taken(&self) -> bool {
        self.polling != Polling::Nobody || self.closers > 0
    }

    /// Wakes the sleepers that may have something to do.
    fn notify(&mut self) {
        let Self { sleepers, object, .. } = self;
        let is_due = |(_, turn): &mut (Thread, Turn)| match *turn {
            Turn::For(key) => object.with(|object| Ok(object.has_result_for(key))).unwrap_or(true),
            Turn::Any | Turn::InLine => true,
        };
        for (thread, _) in sleepers.extract_if(.., is_due) {
            thread.unpark();
        }
    }

    /// The caller will not poll next, so one sleeper has to.
    fn pass_on_polling(&mut self) {
        if self.polling == Polling::Nobody
            && let Some((thread, _)) = self.sleepers.pop()
        {
            thread.unpark();
        }
    }

    fn has_work(&mut self) -> bool {
        self.object.with(|object| Ok(object.has_work())).unwrap_or(false)
    }

    fn socket_and_deadline(&mut self) -> Option<(RawFd, LocalTime)> {
        self.object.with(|object| Ok(object.socket_and_deadline())).ok().flatten()
    }
}

impl<T: Driven> Inner<T> {
    /// Does nothing while another thread polls, which would miss what is received here.
    fn drive(&self, state: &mut State<T>, now: LocalTime) -> Result<()> {
        if state.is_socket_taken() {
            return Ok(());
        }
        state.attended = now;
        let driven = state.object.with(T::drive);
        state.notify();
        driven
    }

    /// Waits without the lock, at most until `until`. It polls the socket, or parks if another thread has that.
    fn sleep<'a>(
        &'a self,
        mut state: MutexGuard<'a, State<T>>,
        turn: Turn,
        until: LocalTime,
    ) -> (MutexGuard<'a, State<T>>, Result<()>) {
        let (Some((socket, due)), Some(waker)) = (state.socket_and_deadline(), state.waker.clone()) else {
            return (state, Err(Error::closed()));
        };
        if state.is_socket_taken() {
            return (self.park(state, turn, until), Ok(()));
        }
        let until = until.min(due);
        state.polling = Polling::Until(until);
        drop(state);
        // SAFETY: `close` waits until nobody polls.
        let socket = unsafe { BorrowedFd::borrow_raw(socket) };
        let polled = poll::any_readable([socket, waker.receiver.as_fd()], until);
        let mut state = lock(&self.state);
        if state.polling == Polling::Woken {
            // This fails only if the write has failed, and then there is no byte to remove.
            let _ = (&waker.receiver).read(&mut [0]);
        }
        state.polling = Polling::Nobody;
        if state.closers > 0 {
            self.changed.notify_all();
        }
        (state, polled.map(drop).map_err(Error::from))
    }

    /// Sleeps without the lock until another thread unparks this one, or at most until `until`.
    fn park<'a>(
        &'a self,
        mut state: MutexGuard<'a, State<T>>,
        turn: Turn,
        until: LocalTime,
    ) -> MutexGuard<'a, State<T>> {
        self.wake_if_due(&mut state);
        state.sleepers.push((thread::current(), turn));
        drop(state);
        thread::park_timeout(duration(until.since(clock::monotonic())));
        let mut state = lock(&self.state);
        let me = thread::current().id();
        state.sleepers.retain(|(thread, _)| thread.id() != me);
        state
    }

    fn wake_poller(&self, state: &mut State<T>) {
        // A poll that was due from the start does not sleep.
        if let Polling::Until(until) = state.polling
            && until > LocalTime::default()
            && let Some(waker) = &state.waker
        {
            state.polling = Polling::Woken;
            // If this fails, the thread wakes at its next check for signals.
            let _ = (&waker.sender).write(&[0]);
        }
    }

    fn wake_all(&self, state: &mut State<T>) {
        self.wake_poller(state);
        state.notify();
    }

    fn wake_if_due(&self, state: &mut State<T>) {
        if let Polling::Until(until) = state.polling
            && let Some((_, due)) = state.socket_and_deadline()
            && due < until
        {
            self.wake_poller(state);
        }
    }

    /// The background thread.
    fn run(&self) {
        let mut idle_ticks = 0;
        loop {
            thread::park_timeout(duration(TICK));
            let mut state = lock(&self.state);
            let now = clock::monotonic();
            // Closing takes the handle away, and a later call may have started another thread.
            if state.background.as_ref().is_none_or(|own| own.thread().id() != thread::current().id()) {
                return;
            }
            idle_ticks = if state.has_work() { 0 } else { idle_ticks + 1 };
            if idle_ticks == IDLE_TICKS_MAX {
                state.background = None;
                return;
            }
            // There is work, and no caller has driven the object within a tick, or has promised to.
            if idle_ticks == 0 && now.since(state.attended) >= TICK {
                // The program's next call meets the same error.
                let _ = self.drive(&mut state, now);
            }
        }
    }
}
