//! A subscription for async programs, under any runtime.
//!
//! **Why a thread.** A future cannot wait for a socket or a timer without knowing its runtime. So a thread does the
//! subscription's I/O, and wakes the task.
//! **Why the task takes the batch itself.** Nothing is handed over ahead of time, so a dropped future loses nothing.
//! **Invariants**: the thread holds no lock while it sleeps or wakes a task.

use std::future::poll_fn;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};

use ordain_os::poll;
use ordain_session::shared::batch::Batch;
use ordain_session::shared::bookmark::{Bookmark, Position};
use ordain_types::{LocalTime, NodeId, ServerId, Span};

use super::blocking::Subscription;
use super::error::SubscriptionError;
use crate::cluster::Cluster;
use crate::io_thread::{IoThread, lock, must_end};

/// A [`Subscription`] for async programs, under any runtime.
///
/// A background thread receives, renews and repeats acknowledgements, also while no task waits. Dropping this value
/// ends it, and blocks for at most 2 s unless [`AsyncSubscription::is_acked`].
///
/// ```
/// use ordain::{AsyncSubscription, SubscriptionError};
///
/// async fn apply(feed: &mut AsyncSubscription) -> Result<(), SubscriptionError> {
///     feed.acknowledge(feed.bookmark())?; // After a restart, a full backlog would otherwise let no batch come.
///     loop {
///         let batch = feed.next_batch(1_000).await?;
///         batch.iter().for_each(|tx| println!("{}: {} bytes", tx.seq, tx.data.len()));
///         feed.acknowledge(batch.bookmark())?;
///     }
/// }
/// ```
#[derive(Debug)]
pub struct AsyncSubscription {
    shared: Arc<Mutex<Shared>>,
    thread: IoThread,
}

#[derive(Debug)]
struct Shared {
    subscription: Subscription,
    /// The task that waits.
    task: Option<Waker>,
    /// When the thread wakes by itself.
    sleeps_until: LocalTime,
    /// Why the thread has ended.
    failure: Option<io::Error>,
}

impl AsyncSubscription {
    /// See [`Subscription::open`].
    ///
    /// # Errors
    /// As [`Subscription::open`], and if the system refuses a thread.
    pub fn open(cluster: Cluster, participant: NodeId, position: Position) -> Result<Self, SubscriptionError> {
        Ok(Self::start(Subscription::open(cluster, participant, position)?)?)
    }

    /// See [`Subscription::of_order`].
    ///
    /// # Errors
    /// As [`AsyncSubscription::open`].
    pub fn of_order(cluster: Cluster, position: Position) -> Result<Self, SubscriptionError> {
        Ok(Self::start(Subscription::of_order(cluster, position)?)?)
    }

    fn start(subscription: Subscription) -> io::Result<Self> {
        let socket = subscription.as_fd().try_clone_to_owned()?;
        let shared = Shared { subscription, task: None, sleeps_until: LocalTime::default(), failure: None };
        let shared = Arc::new(Mutex::new(shared));
        let driven = Arc::clone(&shared);
        let thread = IoThread::start("ordain-feed", move |woken| {
            if let Err(error) = drive(&driven, &socket, woken) {
                lock(&driven).failure = Some(error);
                let task = lock(&driven).task.take();
                if let Some(task) = task {
                    task.wake();
                }
            }
        })?;
        Ok(Self { shared, thread })
    }

    /// Waits for the next transactions, and returns at most `most`, but at least one. Dropping the future loses no
    /// transaction, so it is safe in `select!` and under a timeout.
    ///
    /// # Errors
    /// As [`Subscription::next_batch`].
    pub async fn next_batch(&mut self, most: usize) -> Result<Batch, SubscriptionError> {
        poll_fn(|context| {
            self.with(|shared| {
                shared.task = None;
                if let Some(error) = &shared.failure {
                    return Poll::Ready(Err(io::Error::new(error.kind(), error.to_string()).into()));
                }
                let batch = shared.subscription.take(most);
                if !batch.as_ref().is_ok_and(Batch::is_empty) {
                    return Poll::Ready(batch);
                }
                shared.task = Some(context.waker().clone());
                Poll::Pending
            })
        })
        .await
    }

    /// Like [`Subscription::acknowledge`], but the thread repeats it.
    ///
    /// # Errors
    /// As [`Subscription::acknowledge`].
    pub fn acknowledge(&self, bookmark: Bookmark) -> Result<(), SubscriptionError> {
        self.with(|shared| shared.subscription.acknowledge(bookmark))
    }

    /// See [`Subscription::bookmark`].
    #[must_use]
    pub fn bookmark(&self) -> Bookmark {
        lock(&self.shared).subscription.bookmark()
    }

    /// See [`Subscription::ack`].
    pub fn ack(&self, position: Position) {
        self.with(|shared| shared.subscription.ack(position));
    }

    /// See [`Subscription::is_acked`].
    #[must_use]
    pub fn is_acked(&self) -> bool {
        lock(&self.shared).subscription.is_acked()
    }

    /// See [`Subscription::position`].
    #[must_use]
    pub fn position(&self) -> Position {
        lock(&self.shared).subscription.position()
    }

    /// See [`Subscription::server`].
    #[must_use]
    pub fn server(&self) -> Option<ServerId> {
        lock(&self.shared).subscription.server()
    }

    /// See [`Subscription::silence`].
    #[must_use]
    pub fn silence(&self) -> Span {
        lock(&self.shared).subscription.silence()
    }

    /// Makes a change, and wakes the thread if it would now sleep too long.
    fn with<T>(&self, change: impl FnOnce(&mut Shared) -> T) -> T {
        let mut shared = lock(&self.shared);
        let result = change(&mut shared);
        if shared.subscription.machine.due() < shared.sleeps_until {
            // Nothing is due before time 0, so later changes do not wake the thread again before its turn.
            shared.sleeps_until = LocalTime::default();
            self.thread.wake();
        }
        result
    }
}

/// The thread.
fn drive(shared: &Mutex<Shared>, socket: &OwnedFd, woken: &UnixStream) -> io::Result<()> {
    while !must_end(woken) {
        let (task, due) = turn(&mut lock(shared))?;
        if let Some(task) = task {
            task.wake();
        }
        poll::any_readable([socket.as_fd(), woken.as_fd()], due)?;
    }
    Ok(())
}

/// Returns the task to wake, and when the next turn is due.
fn turn(shared: &mut Shared) -> io::Result<(Option<Waker>, LocalTime)> {
    let now = shared.subscription.receive()?;
    shared.subscription.send(now);
    let task = if shared.subscription.is_ready() { shared.task.take() } else { None };
    shared.sleeps_until = shared.subscription.machine.due();
    Ok((task, shared.sleeps_until))
}

impl Subscription {
    /// Hands the subscription to a background thread, for async code.
    ///
    /// # Errors
    /// If the system refuses a thread or a descriptor.
    pub fn into_async(self) -> io::Result<AsyncSubscription> {
        AsyncSubscription::start(self)
    }
}
