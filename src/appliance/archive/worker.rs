//! The archive's thread, and the order thread's link to it.
//!
//! **Invariants**: jobs that write are done in order. A long read is done in slices, between them. So a read that
//! hangs stalls the writes too. The searches of late retries and all other reads take slices in turn.

use std::collections::VecDeque;
use std::sync::mpsc;
use std::thread::{self, Thread};
use std::time::Duration;
use std::{fmt, io};

use ordain_types::Span;
use rtrb::{Consumer, Producer, RingBuffer};

use crate::files::Files;
use crate::jobs::{Chunk, Job, View};
use crate::store::{Limits, SLICE_FILES, Store, Walk};

/// The order thread's end.
#[derive(Debug)]
pub struct Link {
    jobs: Producer<Job>,
    done: Consumer<Job>,
    running: Option<Running>,
}

#[derive(Debug)]
struct Running {
    thread: Thread,
    /// It disconnects when the thread has ended.
    ended: mpsc::Receiver<()>,
}

/// A read that waits for its next slice.
struct Read {
    chunk: Box<Chunk>,
    walk: Option<Walk>,
}

/// The archive's end.
pub struct Worker<F> {
    store: Store<F>,
    jobs: Consumer<Job>,
    done: Producer<Job>,
    reads: VecDeque<Read>,
    /// The reads for late retries.
    searches: VecDeque<Read>,
    /// The last slice went to `searches`.
    has_just_searched: bool,
}

/// Creates both ends, for a caller that has so many jobs in all. `seed` must differ from process to process.
pub fn link<F: Files>(files: F, limits: Limits, seed: u64, jobs: usize) -> (Link, Worker<F>) {
    let (to_worker, waiting) = RingBuffer::new(jobs);
    let (from_worker, done) = RingBuffer::new(jobs);
    let link = Link { jobs: to_worker, done, running: None };
    let worker = Worker {
        store: Store::new(files, limits, seed),
        jobs: waiting,
        done: from_worker,
        reads: VecDeque::new(),
        searches: VecDeque::new(),
        has_just_searched: false,
    };
    (link, worker)
}

impl Link {
    /// Gives the worker a thread. It calls `wake` when jobs come back, and `log` with what an operator should know.
    pub fn spawn<F: Files + Send + 'static>(
        mut self,
        mut worker: Worker<F>,
        wake: impl Fn() + Send + 'static,
        log: impl Fn(&str) + Send + 'static,
    ) -> io::Result<Self> {
        let (running, ended) = mpsc::channel();
        let thread = thread::Builder::new().name("archive".to_owned()).spawn(move || {
            loop {
                // This is asked before the step, so that the last jobs are still done.
                let is_abandoned = worker.jobs.is_abandoned();
                let has_worked = worker.step(&wake);
                if is_abandoned {
                    worker.close();
                }
                for note in worker.take_notes() {
                    log(&note);
                }
                if is_abandoned {
                    break;
                } else if !has_worked {
                    thread::park();
                }
            }
            // The directory is unlocked before the end is told.
            drop(worker);
            drop(running);
        })?;
        self.running = Some(Running { thread: thread.thread().clone(), ended });
        Ok(self)
    }

    /// # Panics
    /// If the caller has more jobs than it has said.
    pub fn send(&mut self, job: Job) {
        self.jobs.push(job).expect("the ring holds all jobs");
        if let Some(running) = &self.running {
            running.thread.unpark();
        }
    }

    #[inline]
    #[must_use]
    pub fn has_news(&self) -> bool {
        !self.done.is_empty()
    }

    pub fn receive(&mut self) -> Option<Job> {
        self.done.pop().ok()
    }

    /// Lets the thread write all, close its file and end. Waits for that, but no longer than `timeout`.
    pub fn finish(mut self, timeout: Duration) {
        let running = self.running.take();
        // The thread ends when it finds its ring of jobs abandoned.
        drop(self);
        if let Some(Running { thread, ended }) = running {
            thread.unpark();
            // After a timeout, the next start saves the open file.
            _ = ended.recv_timeout(timeout);
        }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        if let Some(Running { thread, .. }) = &self.running {
            // The thread must find its ring abandoned when it wakes.
            self.jobs = RingBuffer::new(0).0;
            thread.unpark();
        }
    }
}

impl<F: Files> Worker<F> {
    #[must_use]
    pub fn has_work(&self) -> bool {
        !self.jobs.is_empty() || !self.reads.is_empty() || !self.searches.is_empty()
    }

    /// Does the jobs that wait, and one slice of reading. Returns whether there was anything to do.
    pub fn step(&mut self, wake: &dyn Fn()) -> bool {
        self.step_with(wake, &|_| {})
    }

    /// Does the waiting jobs and one slice of reading, and returns whether there was work. `alter` may change each view
    /// first. A simulation makes the clocks wrong with it.
    pub fn step_with(&mut self, wake: &dyn Fn(), alter: &dyn Fn(&mut View)) -> bool {
        let has_work = self.has_work();
        for _ in 0..self.jobs.slots() {
            let Ok(mut job) = self.jobs.pop() else { break };
            match job {
                Job::Read(chunk) => {
                    self.queue_for(&chunk).push_back(Read { chunk, walk: None });
                    continue;
                }
                Job::Append(ref mut batch) => self.store.append(batch),
                Job::Roster(ref roster) => self.store.note_roster(roster),
                Job::Patch(ref mut batch) => self.store.patch(batch),
                Job::Backfill(ref mut batch) => self.store.backfill(batch),
                Job::Exchange(ref mut exchange) => {
                    alter(&mut exchange.view);
                    exchange.status = self.store.exchange(&exchange.view);
                }
            }
            self.give_back(job, wake);
        }
        // Only one slice follows, so that a long read holds up neither the writes nor other reads.
        let is_readers_turn = self.has_just_searched && !self.reads.is_empty();
        if is_readers_turn || self.searches.is_empty() {
            self.read_one_slice(wake);
        } else {
            self.search_one_slice(wake);
        }
        has_work
    }

    fn queue_for(&mut self, chunk: &Chunk) -> &mut VecDeque<Read> {
        if chunk.ask.is_search() { &mut self.searches } else { &mut self.reads }
    }

    fn read_one_slice(&mut self, wake: &dyn Fn()) {
        self.has_just_searched = false;
        let Some(Read { mut chunk, walk }) = self.reads.pop_front() else { return };
        match self.store.read(&mut chunk, walk) {
            None => self.give_back(Job::Read(chunk), wake),
            walk => self.reads.push_back(Read { chunk, walk }),
        }
    }

    /// Searches share a slice. Most end within a few files, and each would otherwise wait for a reader's whole slice.
    fn search_one_slice(&mut self, wake: &dyn Fn()) {
        self.has_just_searched = true;
        let mut files_left = SLICE_FILES;
        for sifted_before in self.store.sift(self.searches.iter().map(|search| search.chunk.ask)) {
            let Some(Read { mut chunk, walk }) = self.searches.pop_front_if(|_| files_left > 0) else { return };
            match self.store.read_within(&mut chunk, walk, sifted_before, &mut files_left) {
                None => self.give_back(Job::Read(chunk), wake),
                walk => self.searches.push_back(Read { chunk, walk }),
            }
        }
    }

    fn give_back(&mut self, job: Job, wake: &dyn Fn()) {
        self.done.push(job).expect("the ring holds all jobs");
        wake();
    }

    /// How long readers without a cursor wait for a silent archive. A simulated schedule is shorter than the default.
    pub const fn set_silence_timeout(&mut self, silence_timeout: Span) {
        self.store.silence_timeout = silence_timeout;
    }

    /// At a clean stop.
    pub fn close(&mut self) {
        self.store.close();
    }

    /// What an operator should know, since the last call.
    pub fn take_notes(&mut self) -> Vec<String> {
        self.store.take_notes()
    }
}

impl<F> fmt::Debug for Worker<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an archive with {} reads {:?}", self.reads.len() + self.searches.len(), self.store)
    }
}
