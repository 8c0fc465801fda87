//! An object that serves one blocking call at a time, in the order in which the calls came.
use ordain_os::{clock, poll};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::mem::ManuallyDrop;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};

use ordain::Span;
use ordain_types::LocalTime;

use super::waiting::{CHECK_EVERY, Check, duration, lock};
use crate::error::{Code, Error, Result};
use crate::guarded::{Guarded, Owner, check_not_forked};

/// A reader or a registry that threads share.
pub struct Exclusive<T> {
    state: Mutex<State<T>>,
    changed: Condvar,
    is_closed: Arc<AtomicBool>,
    timeout: Span,
    owner: Arc<Owner>,
}

struct State<T> {
    /// `None` while a call has it.
    object: Option<Guarded<T>>,
    /// The tickets of the calls that wait, oldest first.
    line: VecDeque<u64>,
    tickets: u64,
}

/// What ends a call early.
#[derive(Clone)]
struct Limits {
    owner: Arc<Owner>,
    is_closed: Arc<AtomicBool>,
    until: LocalTime,
    check_signals: Check,
}

thread_local! {
    /// The limits of this thread's call, since `poll::interruptible` takes no closure.
    ///
    /// It is empty between calls. With a destructor it would be gone when the program's exit handlers run.
    static RUNNING: RefCell<ManuallyDrop<Option<Limits>>> = const { RefCell::new(ManuallyDrop::new(None)) };
}

/// Returns the limits that were in force.
fn replace_running(limits: Option<Limits>) -> Option<Limits> {
    ManuallyDrop::into_inner(RUNNING.replace(ManuallyDrop::new(limits)))
}

fn must_end() -> bool {
    let running = RUNNING.with_borrow(|limits| Option::clone(limits));
    running.is_some_and(|limits| limits.check_may_go_on().is_err())
}

impl Limits {
    /// Why the call must end now, apart from signals.
    fn reason_to_end(&self) -> Option<Error> {
        // A signal handler may have forked during this call.
        if let Err(forked) = check_not_forked(&self.owner) {
            return Some(forked);
        }
        // Relaxed: the store in `close` publishes nothing else.
        if self.is_closed.load(Ordering::Relaxed) {
            return Some(Error::closed());
        }
        if clock::monotonic() < self.until {
            return None;
        }
        let text = "no answer within the timeout. This call spent part of that time waiting behind other calls on \
            this object; check the servers, their addresses and the key";
        let mut late = Error::new(Code::Unreachable, text);
        late.retry = true;
        Some(late)
    }

    fn check_may_go_on(&self) -> Result<()> {
        (self.check_signals)()?;
        self.reason_to_end().map_or(Ok(()), Err)
    }
}

impl<T> Exclusive<T> {
    /// Shares what `open` returns. The time that a call spends behind others counts towards `timeout`.
    pub fn open(timeout: Span, open: impl FnOnce() -> Result<T>) -> Result<Self> {
        let state = Mutex::new(State { object: Some(Guarded::open(open)?), line: VecDeque::new(), tickets: 0 });
        Ok(Self { state, changed: Condvar::new(), is_closed: Arc::default(), timeout, owner: Arc::new(Owner::claim()) })
    }

    /// Waits for its turn, and calls the object.
    pub fn call<R>(&self, check_signals: Check, call: impl FnOnce(&mut T) -> Result<R>) -> Result<R> {
        check_not_forked(&self.owner)?;
        let mut limits = Limits {
            owner: Arc::clone(&self.owner),
            is_closed: Arc::clone(&self.is_closed),
            until: LocalTime::NEVER,
            check_signals,
        };
        let mut object = self.take(&mut limits)?;
        // A signal handler may make a call within another one.
        let outer = replace_running(Some(limits.clone()));
        let result = poll::interruptible(must_end, || object.with(call));
        replace_running(outer);
        // A signal handler may have forked meanwhile, and copied the lock while another thread held it.
        check_not_forked(&self.owner)?;
        let mut state = lock(&self.state);
        // Relaxed: `close` takes the lock after its store, so one of the two drops the object.
        if self.is_closed.load(Ordering::Relaxed) {
            drop(object);
        } else {
            state.object = Some(object);
        }
        self.changed.notify_all();
        match result {
            // The object knows only that its wait was ended, and not why.
            Err(error) if error.code == Code::Interrupted => Err(limits.reason_to_end().unwrap_or(error)),
            result => result,
        }
    }

    /// A call that need not wait gets no deadline here, because the object's own timeout gives a more precise error.
    fn take(&self, limits: &mut Limits) -> Result<Guarded<T>> {
        let mut state = lock(&self.state);
        state.tickets += 1;
        let ticket = state.tickets;
        state.line.push_back(ticket);
        let is_due = |state: &State<T>| state.line.front() == Some(&ticket) && state.object.is_some();
        let mut waited = limits.reason_to_end().map_or(Ok(()), Err);
        while waited.is_ok() && !is_due(&state) {
            // The first pass sets the deadline, and later ones leave it.
            limits.until = limits.until.min(clock::monotonic().plus(self.timeout));
            let slept = self.changed.wait_timeout_while(state, duration(CHECK_EVERY), |state| !is_due(state));
            // The check runs signal handlers, which may use this object.
            drop(slept.unwrap_or_else(PoisonError::into_inner));
            waited = limits.check_may_go_on();
            check_not_forked(&self.owner)?;
            state = lock(&self.state);
        }
        state.line.retain(|other| *other != ticket);
        self.changed.notify_all();
        waited?;
        state.object.take().ok_or_else(Error::closed)
    }

    /// Closes the object. Calls that wait fail with [`Code::Closed`].
    pub fn close(&self) {
        if check_not_forked(&self.owner).is_ok() {
            self.is_closed.store(true, Ordering::Relaxed);
            lock(&self.state).object = None;
        }
    }
}
