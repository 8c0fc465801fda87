//! What a client has to say that no call can return: silence, and what closing gave up.

use std::fmt;
use std::io::Write as _;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use ordain_types::{LocalTime, Span, TxId};

/// Silence is first reported after this long.
pub(crate) const WARN_AFTER: Span = Span::secs(10);
/// It is reported again at this interval.
pub(crate) const WARN_EVERY: Span = Span::secs(60);

type Handler = AssertUnwindSafe<Box<dyn Fn(&str) + Send + Sync>>;

#[derive(Clone, Default)]
pub(crate) struct Warnings {
    handler: Option<Arc<Handler>>,
    /// How often the present silence has been reported.
    reported: u64,
    /// The number of servers that the cluster was last said to have.
    servers: u8,
    /// When a gap in the archives may be reported again.
    next_gap_at: LocalTime,
}

impl Warnings {
    pub(super) fn to(handler: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self { handler: Some(Arc::new(AssertUnwindSafe(Box::new(handler)))), ..Self::default() }
    }

    #[cold]
    pub(super) fn say(&self, text: impl fmt::Display) {
        match &self.handler {
            Some(handler) => (handler.0)(&text.to_string()),
            #[cfg(feature = "log")]
            None if log::log_enabled!(target: "ordain", log::Level::Warn) => log::warn!(target: "ordain", "{text}"),
            None => drop(std::io::stderr().write_all(format!("ordain: warning: {text}\n").as_bytes())),
        }
    }

    /// Warns once if the cluster has another number of servers than are `listed`. An `actual` of 0 is unknown.
    pub(super) fn check_list(&mut self, listed: usize, actual: u8) {
        if actual == 0 || actual == self.servers {
            return;
        }
        self.servers = actual;
        if usize::from(actual) != listed {
            self.say(format_args!(
                "this client may stop working when a server fails, because the cluster has {actual} servers and the \
                 client's address list has {listed}. Give the client the addresses of all servers, in the order of \
                 their ids"
            ));
        }
    }

    /// Says why a late retry has timed out, at most once in [`WARN_EVERY`].
    #[cold]
    pub(super) fn tell_of_gap(&mut self, tx: TxId, now: LocalTime) {
        if now < self.next_gap_at {
            return;
        }
        self.next_gap_at = now.plus(WARN_EVERY);
        self.say(format_args!(
            "the servers cannot tell yet whether transaction {tx} was ordered. They need to search everything that was \
             archived since its retry token was issued, but part of that history is unavailable. Check `ordain status` \
             for a server that is down or an archive that has failed. Then retry with the same id and token"
        ));
    }

    /// Whether a silence of this length is to be reported now.
    pub(super) fn is_due(&mut self, silence: Span) -> bool {
        let reports = match silence.get().checked_sub(WARN_AFTER.get()) {
            Some(beyond) => 1 + beyond / WARN_EVERY.get(),
            None => 0,
        };
        let is_due = reports > self.reported;
        // The count falls when a silence has ended, so the next one is reported again.
        self.reported = reports;
        is_due
    }
}

impl fmt::Debug for Warnings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Warnings").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_silence_is_reported_after_ten_seconds_and_then_each_minute() {
        let mut warnings = Warnings::default();
        let reported: Vec<_> = (0..140).chain(0..20).filter(|second| warnings.is_due(Span::secs(*second))).collect();
        assert_eq!(reported, [10, 70, 130, 10]);
    }
}
