//! Outcomes for async programs, under any runtime.
//!
//! **Why tasks send.** Waking the thread would take as long as a hop. It only receives, answers and repeats.
//! But outcomes that are given in quick succession are left to it, so that they share datagrams.
//! **Invariants**: the thread holds no lock while it sleeps or wakes a task.
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};

use ordain_os::{clock, poll};
use ordain_session::shared::outcome_error::OutcomeError;
use ordain_session::shared::ticket::Ticket;
use ordain_types::{LocalTime, NodeId, Span};

use super::blocking::Outcomes;
use super::limits::PAUSE_MIN;
use super::responder::Question;
use crate::io_thread::{IoThread, lock, must_end};

/// [`Outcomes`] for async programs, under any runtime. Any number of tasks may share it, and dropping a future loses
/// nothing. A background thread answers from recent outcomes, also while no task waits.
#[derive(Debug)]
pub struct AsyncOutcomes {
    shared: Arc<Mutex<Shared>>,
    thread: IoThread,
}

#[derive(Debug)]
struct Shared {
    outcomes: Outcomes,
    /// The tasks that wait for an outcome, by the id of their question, and those that wait for a question.
    askers: BTreeMap<u32, Waker>,
    listeners: Vec<Waker>,
    sleeps_until: LocalTime,
    /// When an outcome was last given.
    given_at: LocalTime,
    /// Why the thread has ended.
    failure: Option<io::Error>,
}

impl Shared {
    fn check(&self) -> Result<(), OutcomeError> {
        match &self.failure {
            Some(error) => Err(io::Error::new(error.kind(), error.to_string()).into()),
            None => Ok(()),
        }
    }

    /// Takes the tasks for which there is something to collect.
    fn ready_tasks(&mut self) -> Vec<Waker> {
        let mut tasks = Vec::new();
        for id in self.outcomes.sides.questions.table.with_results() {
            if let Some(task) = self.askers.remove(&id) {
                tasks.push(task);
            }
        }
        if self.outcomes.has_question() {
            tasks.append(&mut self.listeners);
        }
        tasks
    }
}

/// Cancels a question when its future is dropped.
struct Asked<'a> {
    shared: &'a Mutex<Shared>,
    id: u32,
}

impl Drop for Asked<'_> {
    fn drop(&mut self) {
        let mut shared = lock(self.shared);
        shared.outcomes.cancel(self.id);
        shared.askers.remove(&self.id);
    }
}

impl AsyncOutcomes {
    /// Starts the thread. When that ends, it stores its error, if any, and wakes all tasks that wait.
    fn start(outcomes: Outcomes) -> io::Result<Self> {
        let socket = outcomes.as_fd().try_clone_to_owned()?;
        let shared = Arc::new(Mutex::new(Shared {
            outcomes,
            askers: BTreeMap::new(),
            listeners: Vec::new(),
            sleeps_until: LocalTime::default(),
            given_at: LocalTime::default(),
            failure: None,
        }));
        let driven = Arc::clone(&shared);
        let thread = IoThread::start("ordain-outcomes", move |woken| {
            let failure = drive(&driven, &socket, woken).err();
            let mut shared = lock(&driven);
            shared.failure = failure;
            let askers = std::mem::take(&mut shared.askers);
            let listeners = std::mem::take(&mut shared.listeners);
            drop(shared);
            for task in askers.into_values().chain(listeners) {
                task.wake();
            }
        })?;
        Ok(Self { shared, thread })
    }

    /// Wakes the thread if it would sleep past what is due now.
    fn wake_if_needed(&self, shared: &mut Shared) {
        if shared.outcomes.due() < shared.sleeps_until {
            shared.sleeps_until = LocalTime::default();
            self.thread.wake();
        }
    }

    /// Like [`Outcomes::wait`], however long it takes. Use your runtime's timeout to limit that.
    ///
    /// # Errors
    /// If the outcome cannot come.
    pub async fn wait(&self, ticket: &Ticket, participant: NodeId, number: u8) -> Result<Vec<u8>, OutcomeError> {
        let id =
            lock(&self.shared).outcomes.sides.questions.ask(ticket.clone(), participant, number, LocalTime::NEVER)?;
        let _asked = Asked { shared: &self.shared, id };
        let mut has_yielded = false;
        poll_fn(|context| {
            if !has_yielded {
                // Let the other tasks that are ready run first, so that their questions share datagrams with this one.
                has_yielded = true;
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            let shared = &mut *lock(&self.shared);
            shared.check()?;
            if let Some(result) = shared.outcomes.take(id) {
                return Poll::Ready(result);
            }
            shared.askers.insert(id, context.waker().clone());
            shared.outcomes.sides.questions.poll(clock::monotonic(), &mut shared.outcomes.sides.outbox);
            shared.outcomes.flush();
            self.wake_if_needed(shared);
            Poll::Pending
        })
        .await
    }

    /// See [`Outcomes::give`].
    ///
    /// # Errors
    /// As there.
    pub fn give(&self, ticket: &Ticket, number: u8, outcome: &[u8]) -> Result<(), OutcomeError> {
        let shared = &mut *lock(&self.shared);
        shared.check()?;
        shared.outcomes.queue(ticket, number, Ok(outcome))?;
        // A lone outcome leaves at once. Those of a burst are left to the thread, so that they can share datagrams.
        if clock::monotonic().since(shared.given_at) >= BURST_GAP {
            shared.outcomes.flush();
        } else {
            self.wake_if_needed(shared);
        }
        shared.given_at = clock::monotonic();
        shared.outcomes.check()
    }

    /// See [`Outcomes::give_all`].
    ///
    /// # Errors
    /// As there.
    pub fn give_all<'a>(&self, all: impl IntoIterator<Item = (&'a Ticket, u8, &'a [u8])>) -> Result<(), OutcomeError> {
        let all = Vec::from_iter(all);
        let mut shared = lock(&self.shared);
        shared.check()?;
        shared.outcomes.give_all(all)
    }

    /// Waits for a question that only the program's storage can answer.
    ///
    /// # Errors
    /// As [`Outcomes::next_question`].
    pub async fn next_question(&self) -> Result<Question, OutcomeError> {
        poll_fn(|context| {
            let mut shared = lock(&self.shared);
            shared.check()?;
            if let Some(question) = shared.outcomes.next_question()? {
                return Poll::Ready(Ok(question));
            }
            if !shared.listeners.iter().any(|task| task.will_wake(context.waker())) {
                shared.listeners.push(context.waker().clone());
            }
            // The wakers of dropped futures must not pile up. A task that still waits registers again when it is woken.
            if shared.listeners.len() > LISTENERS_MAX {
                let oldest = shared.listeners.remove(0);
                drop(shared);
                oldest.wake();
            }
            Poll::Pending
        })
        .await
    }
}

const LISTENERS_MAX: usize = 1_024;
/// An outcome that follows another this closely is part of a burst.
const BURST_GAP: Span = Span::micros(20);

/// The thread's loop: polls the socket and the timers, and wakes the tasks that have something to collect.
fn drive(shared: &Mutex<Shared>, socket: &OwnedFd, woken: &UnixStream) -> io::Result<()> {
    while !must_end(woken) {
        let mut shared = lock(shared);
        shared.outcomes.poll(Span::default())?;
        let tasks = shared.ready_tasks();
        // The woken tasks may send new questions, whose first retry is due after `PAUSE_MIN` at the earliest. The
        // thread sleeps no longer than that, so the tasks need not wake it to set those timers.
        let soon = if tasks.is_empty() { LocalTime::NEVER } else { clock::monotonic().plus(PAUSE_MIN) };
        let until = shared.outcomes.due().min(soon);
        shared.sleeps_until = until;
        drop(shared);
        for task in tasks {
            task.wake();
        }
        poll::any_readable([socket.as_fd(), woken.as_fd()], until)?;
    }
    Ok(())
}

impl Outcomes {
    /// Hands it to a background thread, for async code.
    ///
    /// # Errors
    /// If the system refuses a thread or a descriptor.
    pub fn into_async(self) -> io::Result<AsyncOutcomes> {
        AsyncOutcomes::start(self)
    }
}
