//! Carries one result from the client's thread to the task that awaits it.

use std::future::poll_fn;
use std::io;
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};

use super::lock;
use crate::client::tx_host::{OrderError, Place};

#[derive(Default)]
struct Slot {
    result: Option<Result<Place, OrderError>>,
    waker: Option<Waker>,
}

/// The thread's end. Dropping it wakes the task, with an error if it has no result: so no task waits for ever.
pub(super) struct Reply {
    slot: Arc<Mutex<Slot>>,
    result: Option<Result<Place, OrderError>>,
}

/// The thread's end and the task's end.
pub(super) fn pair() -> (Reply, impl Future<Output = Result<Place, OrderError>>) {
    let slot = Arc::new(Mutex::new(Slot::default()));
    let reply = Reply { slot: Arc::clone(&slot), result: None };
    let result = poll_fn(move |context| {
        let mut slot = lock(&slot);
        if let Some(result) = slot.result.take() {
            return Poll::Ready(result);
        }
        slot.waker = Some(context.waker().clone());
        Poll::Pending
    });
    (reply, result)
}

impl Reply {
    /// Sets the result that the task gets when this is dropped.
    pub(super) fn with(mut self, result: Result<Place, OrderError>) -> Self {
        self.result = Some(result);
        self
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        let ended = || Err(io::Error::other("the client's thread has ended; make a new client").into());
        let mut slot = lock(&self.slot);
        slot.result = Some(self.result.take().unwrap_or_else(ended));
        let waker = slot.waker.take();
        drop(slot);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_that_the_thread_drops_ends_as_undecided() {
        let (reply, result) = pair();
        let (mut result, mut context) = (Box::pin(result), std::task::Context::from_waker(Waker::noop()));
        assert!(result.as_mut().poll(&mut context).is_pending());
        drop(reply);
        assert!(matches!(result.as_mut().poll(&mut context), Poll::Ready(Err(error)) if error.is_undecided()));
    }
}
