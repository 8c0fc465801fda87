//! What every wait needs: the check for signals, and locks that outlive a panic.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ordain::Span;

use crate::error::Result;

/// Called during a wait, without any lock, so that the language can handle signals. An error ends the wait.
pub type Check = fn() -> Result<()>;

pub(super) const CHECK_EVERY: Span = Span::millis(50);

/// Ignores poisoning, because `Guarded` knows whether a panic has left an object broken.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) const fn duration(span: Span) -> Duration {
    Duration::from_nanos(span.get())
}
