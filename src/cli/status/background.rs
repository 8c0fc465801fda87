//! Work that may hang, such as reading from a disk that does not answer, on a thread that nobody has to wait for.
//!
//! **Limits**: [`THREADS_MAX`] at a time, so that a live view of a hanging disk does not pile them up. Further work is
//! not done.
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use ordain_os::clock;
use ordain_types::LocalTime;

const THREADS_MAX: usize = 256;

static THREADS: AtomicUsize = AtomicUsize::new(0);

/// Work in progress.
pub(super) struct Background<T>(Receiver<T>);

impl<T: Send + 'static> Background<T> {
    pub(super) fn start(work: impl FnOnce() -> T + Send + 'static) -> Self {
        let (to, from) = mpsc::channel();
        let run = move || {
            // Relaxed, here and below: only a count.
            THREADS.fetch_add(1, Ordering::Relaxed);
            let _nobody_may_wait_any_more = to.send(work());
            // Relaxed: as above.
            THREADS.fetch_sub(1, Ordering::Relaxed);
        };
        // Relaxed: as above.
        if THREADS.load(Ordering::Relaxed) < THREADS_MAX {
            let _then_there_is_no_result = std::thread::Builder::new().name("read".to_owned()).spawn(run);
        }
        Self(from)
    }

    /// Its result, if that comes by `until`.
    pub(super) fn result(self, until: LocalTime) -> Option<T> {
        self.0.recv_timeout(Duration::from_nanos(until.since(clock::monotonic()).get())).ok()
    }
}

#[cfg(test)]
mod tests {
    use ordain_types::Span;

    use super::*;

    #[test]
    fn work_that_hangs_is_given_up_and_delays_no_other() {
        let (_never, hangs) = mpsc::channel::<()>();
        let (hanging, quick) = (Background::start(move || hangs.recv()), Background::start(|| 7));
        assert_eq!(hanging.result(clock::monotonic().plus(Span::millis(10))), None);
        assert_eq!(quick.result(clock::monotonic().plus(Span::secs(60))), Some(7));
    }
}
