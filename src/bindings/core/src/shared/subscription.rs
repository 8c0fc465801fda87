//! A subscription that threads share, and that repeats its acknowledgement also while the program makes no call.
use ordain_os::clock;
use std::os::fd::{AsFd as _, AsRawFd as _, RawFd};

use ordain::{Batch, Span, Subscription};
use ordain_types::LocalTime;

use super::socket::{Driven, Shared, Turn};
use super::waiting::Check;
use super::warnings;
use crate::error::{Code, Error, Result};

/// A transaction that comes this soon after opening saves the program an empty batch.
const ACK_DUE_AFTER: Span = Span::secs(1);

fn due(subscription: &Subscription) -> LocalTime {
    let sleep = Span::new(u64::try_from(subscription.sleep_max().as_nanos()).unwrap_or(u64::MAX));
    clock::monotonic().plus(sleep)
}

impl Driven for Option<Subscription> {
    fn drive(&mut self) -> Result<()> {
        let subscription = self.as_mut().ok_or_else(Error::closed)?;
        subscription.wait_acked(Span::default())?;
        Ok(())
    }

    fn socket_and_deadline(&self) -> Option<(RawFd, LocalTime)> {
        self.as_ref().map(|subscription| (subscription.as_fd().as_raw_fd(), due(subscription)))
    }

    fn has_work(&self) -> bool {
        self.as_ref().is_some_and(|subscription| !subscription.is_acked() && !subscription.has_ended())
    }
}

/// A subscription that threads share.
pub struct SharedSubscription {
    shared: Shared<Option<Subscription>>,
    opened: LocalTime,
}

impl SharedSubscription {
    /// Shares what `open` returns.
    pub fn open(open: impl FnOnce() -> Result<Subscription>) -> Result<Self> {
        Ok(Self { shared: Shared::open(|| open().map(Some))?, opened: clock::monotonic() })
    }

    /// A call that does not wait.
    pub fn with<R>(&self, call: impl FnOnce(&mut Subscription) -> Result<R>) -> Result<R> {
        self.shared.with(|subscription| call(subscription.as_mut().ok_or_else(Error::closed)?))
    }

    /// The next batch, and whether it is empty while [`Subscription::is_ack_due`]. If `ends_for_ack`, that ends the
    /// wait.
    pub fn next_batch(&self, most: usize, wait: Span, ends_for_ack: bool, check: Check) -> Result<(Batch, bool)> {
        self.shared.wait(Turn::InLine, clock::monotonic().plus(wait), check, |subscription, is_late| {
            let subscription = subscription.as_mut().ok_or_else(Error::closed)?;
            let batch = crate::next_batch(subscription, most, Span::default())?;
            let is_ack_due =
                batch.is_empty() && subscription.is_ack_due() && clock::monotonic().since(self.opened) >= ACK_DUE_AFTER;
            let ends_wait = is_late || !batch.is_empty() || (is_ack_due && ends_for_ack);
            Ok(ends_wait.then_some((batch, is_ack_due)))
        })
    }

    /// Whether the last acknowledgement is in force.
    ///
    /// # Errors
    /// If the servers have refused it, since a program that waits for it would wait for ever.
    pub fn is_acked(&self) -> Result<bool> {
        self.with(|subscription| {
            subscription.check_ack()?;
            // The socket is not read here, because an event loop may be waiting for it.
            Ok(subscription.is_acked())
        })
    }

    /// How long an event loop may sleep. The socket is left to it for that time.
    pub fn sleep_max(&self) -> Result<Span> {
        let due = self.with(|subscription| Ok(due(subscription)))?;
        self.shared.leave_to_caller(due)?;
        Ok(due.since(clock::monotonic()))
    }

    /// Ends the calls that wait. Then waits at most `wait` for the last acknowledgement, and warns if it is
    /// unconfirmed.
    ///
    /// # Errors
    /// If the cursor is missing, forbidden or shared, and no call has said so. A short program makes no further call.
    pub fn close(&self, wait: Span) -> Result<()> {
        let Ok(Some(subscription)) = self.shared.close(|subscription| Ok(subscription.take())) else { return Ok(()) };
        let is_told = subscription.has_reported_refusal();
        match crate::catch(|| Ok(subscription.close(wait)?)) {
            Err(error) if !is_told && matches!(error.code, Code::Gone | Code::Forbidden | Code::Refused) => {
                return Err(error);
            }
            Err(error) => warnings::push(&error.text),
            Ok(()) => {}
        }
        Ok(())
    }
}
