//! The built-in participants of a load: they subscribe, read and acknowledge, and for calls also return a result.
//!
//! **Why a thread, and the public library.** They stand for a user's program, which is not the sender.
//! **Invariants**: they begin at the end of their sequences. They report and answer only the transactions of their own
//! load, so two loads with one key do not disturb each other's counts.
//! **Limits**: the channel to the generator holds no more reads than the load has sent transactions to read.
//! **Not here**: their ids, and why they are not registered (`workload`).

use std::io;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, ppoll};
use ordain_client::{Batch, Connector, Outcomes, Position, Registry, Subscription, SubscriptionError};
use ordain_engine::waker::Waker;
use ordain_os::clock;
use ordain_types::{LocalTime, NodeId, ParticipantSeq, Span};
use ordain_wire::records::Lookup;

use super::data::{Data, number_in};
use super::workload::{Workload, WorkloadError};

const BATCH_MAX: usize = 4_096;
const RESULT: [u8; 16] = [1; 16];
const NO_WAIT: Span = Span::new(0);
/// The longest sleep, and so the longest that the thread takes to notice its end.
const SLEEP_MAX: Duration = Duration::from_millis(50);
/// How long all participants together wait for their last acknowledgements.
const CLOSE_WAIT: Span = Span::secs(2);

/// What the participants tell the generator.
#[derive(Debug)]
pub(super) enum News {
    /// One participant has read the load's transactions with these numbers.
    Read { numbers: Vec<u64>, at: LocalTime },
    /// They have skipped so many transactions of others.
    Skipped(u64),
    /// They have stopped.
    Failed(WorkloadError),
}

/// The load whose participants these are.
#[derive(Debug)]
pub(super) struct Owner {
    pub(super) run: u64,
    pub(super) data: Data,
    pub(super) waker: Waker,
}

/// The generator's end. Dropping it closes the subscriptions.
#[derive(Debug)]
pub(super) struct BuiltIn {
    pub(super) news: Receiver<News>,
    pub(super) are_registered: bool,
    must_end: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl BuiltIn {
    /// Checks the key's rights, and returns once a server serves each participant.
    pub(super) fn start(
        connector: &Connector,
        workload: &Workload,
        ids: &[NodeId],
        owner: Owner,
        timeout: Span,
        stop: &dyn Fn() -> bool,
    ) -> Result<Self, WorkloadError> {
        let mut reader = connector.reader(timeout)?;
        let mut participants = Vec::new();
        for &id in ids {
            // A page beyond the end is empty, but tells the sequence's next number.
            let end = reader.page(Lookup::Participant(id, ParticipantSeq::new(u64::MAX)), 1, &mut Vec::new())?;
            let last = Position::new(reader.instance(), ParticipantSeq::new(end.next.saturating_sub(1)));
            // Loads with one key have the same participants.
            let feed = connector.clone().sharing_cursors().subscribe(Some(id), last.into())?;
            let responder = if *workload == Workload::Calls { Some(connector.outcomes(Some(id))?) } else { None };
            participants.push(Participant { id, feed, responder });
        }
        let mut registry = Registry::from(reader);
        let mut are_registered = true;
        for &id in ids {
            are_registered &= registry.try_ack(id)?.is_some();
        }

        let (sender, news) = mpsc::channel();
        let mut worker = Worker { connector: connector.clone(), participants, owner, news: sender, skipped: 0 };
        worker.wait_until_served(timeout, stop)?;
        let must_end = Arc::new(AtomicBool::new(false));
        let its_end = Arc::clone(&must_end);
        let thread = thread::Builder::new().name("participants".to_owned()).spawn(move || worker.run(&its_end))?;
        Ok(Self { news, are_registered, must_end, thread: Some(thread) })
    }
}

impl Drop for BuiltIn {
    fn drop(&mut self) {
        // Relaxed: only a flag; pairs with the load in `Worker::run`.
        self.must_end.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // A panic of the thread has been printed already.
            drop(thread.join());
        }
    }
}

struct Participant {
    id: NodeId,
    feed: Subscription,
    /// Present for calls.
    responder: Option<Outcomes>,
}

impl Participant {
    fn next_batch(&mut self, connector: &Connector) -> Result<Batch, SubscriptionError> {
        match self.feed.next_batch(BATCH_MAX, NO_WAIT) {
            // The load has outrun it. What it has missed counts as not read, and a lower rate may follow.
            Err(SubscriptionError::Gone { .. }) => {
                let may_skip = true;
                self.feed.abandon();
                self.feed = Subscription::open_with(connector, Some(self.id), self.feed.position(), None, may_skip)?;
                self.feed.next_batch(BATCH_MAX, NO_WAIT)
            }
            // It acknowledges as a real participant does, but is not registered, so that a load leaves nothing behind.
            Err(SubscriptionError::NoCursor(_) | SubscriptionError::CursorNameNeeded(_)) => self.next_batch(connector),
            batch => batch,
        }
    }

    fn sleep_max(&self) -> Duration {
        let responder = self.responder.as_ref().and_then(Outcomes::sleep_max);
        self.feed.sleep_max().min(responder.unwrap_or(Duration::MAX))
    }
}

struct Worker {
    connector: Connector,
    participants: Vec<Participant>,
    owner: Owner,
    news: Sender<News>,
    /// Transactions of others that the generator has not been told of.
    skipped: u64,
}

impl Drop for Worker {
    fn drop(&mut self) {
        let give_up = clock::monotonic().plus(CLOSE_WAIT);
        for participant in self.participants.drain(..) {
            // The next load begins at the end of the sequence, and so acknowledges what this one could not.
            drop(participant.feed.close(give_up.since(clock::monotonic())));
        }
    }
}

impl Worker {
    fn wait_until_served(&mut self, timeout: Span, stop: &dyn Fn() -> bool) -> Result<(), WorkloadError> {
        self.limit_silence(Some(timeout));
        while self.participants.iter().any(|participant| participant.feed.server().is_none()) {
            if stop() {
                return Err(WorkloadError::Interrupted);
            }
            self.turn()?;
        }
        // From here on an outage is something to measure.
        self.limit_silence(None);
        Ok(())
    }

    fn limit_silence(&mut self, limit: Option<Span>) {
        for participant in &mut self.participants {
            participant.feed.set_silence_limit(limit);
        }
    }

    fn run(mut self, must_end: &AtomicBool) {
        // Relaxed: see `BuiltIn::drop`.
        while !must_end.load(Ordering::Relaxed) {
            if let Err(error) = self.turn() {
                self.tell(News::Failed(error));
                break;
            }
        }
    }

    fn tell(&self, news: News) {
        // The receiver lives until this thread has ended.
        drop(self.news.send(news));
        self.owner.waker.wake();
    }

    /// Sleeps until there is something to do, and lets each participant handle one batch.
    fn turn(&mut self) -> Result<(), WorkloadError> {
        self.sleep()?;
        for index in 0..self.participants.len() {
            self.serve(index)?;
        }
        Ok(())
    }

    fn serve(&mut self, index: usize) -> Result<(), WorkloadError> {
        let participant = &mut self.participants[index];
        let batch = participant.next_batch(&self.connector)?;
        let at = clock::monotonic();
        let mut numbers = Vec::with_capacity(batch.len());
        for transaction in batch.iter() {
            let Some(number) = number_in(self.owner.run, transaction.tx) else {
                self.skipped += 1;
                continue;
            };
            if transaction.data != self.owner.data.of(transaction.tx) {
                return Err(WorkloadError::WrongData(transaction.order));
            }
            if let Some(responder) = &mut participant.responder {
                responder.queue(&transaction.ticket(), 0, Ok(&RESULT))?;
            }
            numbers.push(number);
        }
        if let Some(responder) = &mut participant.responder {
            responder.poll(NO_WAIT)?;
            // Nothing is stored, so a question is answered when its transaction comes, or from the responder's memory.
            while responder.next_question()?.is_some() {}
        }
        participant.feed.acknowledge(batch.bookmark())?;

        if numbers.is_empty() {
            return Ok(());
        }
        // A call ends with its result, which goes through the servers.
        if participant.responder.is_none() {
            self.tell(News::Read { numbers, at });
        }
        if self.skipped > 0 {
            self.tell(News::Skipped(self.skipped));
            self.skipped = 0;
        }
        Ok(())
    }

    fn sleep(&self) -> io::Result<()> {
        let timeout = self.participants.iter().map(Participant::sleep_max).fold(SLEEP_MAX, Duration::min);
        if timeout.is_zero() {
            return Ok(());
        }
        let mut sockets = Vec::with_capacity(2 * self.participants.len());
        for participant in &self.participants {
            sockets.push(PollFd::new(participant.feed.as_fd(), PollFlags::POLLIN));
            if let Some(responder) = &participant.responder {
                sockets.push(PollFd::new(responder.as_fd(), PollFlags::POLLIN));
            }
        }
        match ppoll(&mut sockets, Some(timeout.into()), None) {
            Ok(_) | Err(Errno::EINTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}
