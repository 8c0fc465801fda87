//! R-WAIT: when a server gives up on a ballot, and leads a higher one.
//!
//! **Why it waits for disks.** A higher ballot outdates every vote that is not synced yet. So a timeout that is shorter
//! than a needed voter's sync would keep that voter from ever voting (S130). Voters say that they are syncing.
//! **Why the back-off has no cap.** An older release does not say so, and no constant is above every disk. It grows
//! only with ballots that fail among the same servers, so a partition or an outage leaves no long timeout behind.
//!
//! A server waits only for the disks of the servers that it is in touch with. It takes over from an owner that is
//! syncing only if its own disk is four times quicker, or the owner has stalled. After a stall, the next server in line
//! needs no timeout for its first ballot.
use ordain_types::{LocalTime, ServerSet, Span};

/// With journals, every timeout doubles the next up to this. Beyond it, only a ballot that is given up does.
const WITH_DISKS: Span = Span::millis(500);

/// The timers by which a server leads one change.
#[derive(Clone, Debug, Default)]
pub(crate) struct Takeover {
    /// The ballot for which the timer runs.
    pub(crate) ballot: u32,
    expires_at: LocalTime,
    timeouts: u32,
    /// The current timeout, without its jitter.
    timeout: Span,
    /// The timeout for a reply, from which that was derived.
    pub(crate) basis: Span,
    /// The timeout of the last ballot that was given up, while these servers were heard.
    too_short: Span,
    heard: ServerSet,
    /// The servers whose disks the ballot waits for.
    awaited: ServerSet,
    /// When the ballot last could not have gone on, whoever led it.
    blocked_at: LocalTime,
    in_line_since: Option<LocalTime>,
}

impl Takeover {
    pub(crate) fn due(&self) -> LocalTime {
        self.expires_at
    }

    /// Records that this server stands in line to lead, and returns since when.
    pub(crate) fn stand_in_line(&mut self, now: LocalTime) -> LocalTime {
        *self.in_line_since.get_or_insert(now)
    }

    #[inline]
    pub(crate) fn leave_line(&mut self) {
        self.in_line_since = None;
    }

    /// Starts the timer. Each of the first two timeouts doubles `wait`, and with disks so do later ones.
    pub(crate) fn start(&mut self, now: LocalTime, wait: Span, has_disks: bool, extra: Span) {
        let doubled = |times: u32| wait.get() << self.timeouts.min(times);
        let for_disks = doubled(16).min(WITH_DISKS.get()).max(2 * self.too_short.get());
        self.timeout = Span::new(doubled(2).max(if has_disks { for_disks } else { 0 }));
        self.expires_at = now.plus(self.timeout).plus(extra);
    }

    /// Whether the timer has expired. Counts the timeout.
    pub(crate) fn poll(&mut self, now: LocalTime) -> bool {
        let is_due = now >= self.expires_at;
        if is_due {
            self.timeouts = self.timeouts.saturating_add(1);
        }
        is_due
    }

    /// Whether a long wait rests on delays far above the present ones, as when none had been measured yet.
    pub(crate) fn is_overlong(&self, now: LocalTime, basis: impl FnOnce() -> Span) -> bool {
        self.expires_at.since(now) > Span::secs(1) && self.basis.get() > 8 * basis().get()
    }

    pub(crate) fn give_up_ballot(&mut self) {
        self.too_short = self.timeout;
    }

    /// Records who is heard, and whose disks are awaited. Returns true if the timer must start anew: the last awaited
    /// disk is done, or the set of heard servers has changed, which ends a back-off beyond `WITH_DISKS`.
    pub(crate) fn observe(&mut self, heard: ServerSet, awaited: ServerSet) -> bool {
        let mut drops_long_backoff = false;
        if heard != self.heard {
            // With disks, `start` waits at least twice `too_short`, the timeout of the last ballot that was given up.
            drops_long_backoff = 2 * self.too_short.get() > WITH_DISKS.get();
            self.heard = heard;
            self.too_short = Span::default();
        }
        let are_disks_done = !self.awaited.is_empty() && awaited.is_empty();
        self.awaited = awaited;
        drops_long_backoff || are_disks_done
    }

    pub(crate) fn awaited(&self) -> ServerSet {
        self.awaited
    }

    /// Whether disks have held the change up for longer than lost datagrams would.
    pub(crate) fn waits_for_slow_disks(&self) -> bool {
        self.timeouts > 0 && !self.awaited.is_empty()
    }

    /// For how long the ballot has depended on its owner alone.
    pub(crate) fn unblocked_for(&mut self, now: LocalTime, is_blocked: bool) -> Span {
        if is_blocked {
            self.blocked_at = now;
        }
        now.since(self.blocked_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ballots_that_fail_among_the_same_servers_lengthen_the_timeout_without_limit() {
        let mut timer = Takeover::default();
        let expire = |timer: &mut Takeover| {
            timer.start(timer.due(), Span::millis(4), true, Span::default());
            assert!(timer.poll(timer.due()));
            timer.timeout
        };
        assert_eq!((0..100).map(|_| expire(&mut timer)).max(), Some(WITH_DISKS));
        for doublings in 0..12 {
            timer.give_up_ballot();
            assert_eq!(expire(&mut timer), Span::secs(1 << doublings));
        }
        assert!(timer.observe(ServerSet::all(3), ServerSet::EMPTY));
        assert_eq!(expire(&mut timer), WITH_DISKS);
    }
}
