//! The archive's thread, and the order thread's link to it.
//!
//! **Invariants**: jobs that write are done in order. A long read is done in slices, between them.

use std::collections::VecDeque;
use std::sync::mpsc;
use std::thread::{self, Thread};
use std::time::Duration;
use std::{fmt, io};

use rtrb::{Consumer, Producer, RingBuffer};

use crate::files::Files;
use crate::jobs::{Chunk, Job};
use crate::store::{Limits, Store};

/// The order thread's end.
#[derive(Debug)]
pub struct Link {
    jobs: Producer<Job>,
    done: Consumer<Job>,
    /// The channel disconnects when the thread has ended.
    thread: Option<(Thread, mpsc::Receiver<()>)>,
}

/// The archive's end.
pub struct Worker<F> {
    store: Store<F>,
    jobs: Consumer<Job>,
    done: Producer<Job>,
    reads: VecDeque<Box<Chunk>>,
}

/// Creates both ends, for a caller that has so many jobs in all. `seed` must differ from process to process.
pub fn link<F: Files>(files: F, limits: Limits, seed: u64, jobs: usize) -> (Link, Worker<F>) {
    let ((to_worker, waiting), (from_worker, done)) = (RingBuffer::new(jobs), RingBuffer::new(jobs));
    let (store, reads) = (Store::new(files, limits, seed), VecDeque::new());
    (Link { jobs: to_worker, done, thread: None }, Worker { store, jobs: waiting, done: from_worker, reads })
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
                let is_abandoned = worker.jobs.is_abandoned();
                let has_worked = worker.step(&wake);
                if is_abandoned {
                    worker.close();
                }
                worker.take_notes().iter().for_each(|note| log(note));
                if is_abandoned {
                    break;
                } else if !has_worked {
                    thread::park();
                }
            }
            drop((worker, running));
        })?;
        self.thread = Some((thread.thread().clone(), ended));
        Ok(self)
    }

    /// # Panics
    /// If the caller has more jobs than it has said.
    pub fn send(&mut self, job: Job) {
        assert!(self.jobs.push(job).is_ok(), "the ring holds all jobs");
        self.thread.iter().for_each(|(thread, _)| thread.unpark());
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
        let thread = self.thread.take();
        drop(self);
        if let Some((thread, ended)) = thread {
            thread.unpark();
            let _the_next_start_saves_an_open_file = ended.recv_timeout(timeout);
        }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        if let Some((thread, _)) = &self.thread {
            self.jobs = RingBuffer::new(0).0;
            thread.unpark();
        }
    }
}

impl<F: Files> Worker<F> {
    #[must_use]
    pub fn has_work(&self) -> bool {
        !self.jobs.is_empty() || !self.reads.is_empty()
    }

    /// Does the jobs that wait, and a slice of one read. Returns false if there was nothing to do.
    pub fn step(&mut self, wake: &dyn Fn()) -> bool {
        let has_work = self.has_work();
        for _ in 0..self.jobs.slots() {
            let Ok(mut job) = self.jobs.pop() else { break };
            match job {
                Job::Read(chunk) => {
                    self.reads.push_back(chunk);
                    continue;
                }
                Job::Append(ref mut batch) => self.store.append(batch),
                Job::Patch(ref mut batch) => self.store.patch(batch),
                Job::Backfill(ref mut batch) => self.store.backfill(batch),
                Job::Exchange(ref mut exchange) => exchange.status = self.store.exchange(&exchange.view),
            }
            self.give_back(job, wake);
        }
        if let Some(mut chunk) = self.reads.pop_front() {
            if self.store.read(&mut chunk) {
                self.give_back(Job::Read(chunk), wake)
            } else {
                self.reads.push_back(chunk)
            }
        }
        has_work
    }

    fn give_back(&mut self, job: Job, wake: &dyn Fn()) {
        assert!(self.done.push(job).is_ok(), "the ring holds all jobs");
        wake();
    }

    /// At a clean stop.
    pub fn close(&mut self) {
        self.store.close();
    }

    /// What an operator should know, since the last call.
    pub fn take_notes(&mut self) -> Vec<String> {
        std::mem::take(&mut self.store.notes)
    }
}

impl<F> fmt::Debug for Worker<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker").field("reads", &self.reads.len()).finish_non_exhaustive()
    }
}
