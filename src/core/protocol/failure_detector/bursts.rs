//! R-BURST: gives promises and frames more time while the pieces of long data may be queued before them.
//!
//! **Why.** A writer sends all pieces to all peers at once. On a link of 100 Mbit/s, the longest data keeps its next
//! header waiting for 15 ms, while D may be below a millisecond. D learns of such delays only after the first, and
//! forgets them within a minute. So each rare long transaction would start a failover.
//! **Why not pace the pieces.** The promise must follow them in any case, and pacing needs the link's rate.
//! **Why for all promises.** A peer that has yet to get its copy of an entry sees no reason to promise past it.
//! **Why pulls wait too.** A peer sees from the acknowledgements of others that frames exist, long before its own copy
//! arrives. It would pull them again and again, and so multiply the writer's queue.
//! **A flood** queues many requests, and has some of their pieces dropped. Its writers are still heard, unlike a server
//! that has crashed. So a writer gets more time for as long as its datagrams keep arriving.
//! **Limits**: a silent server gets at most the time for one request more, and any other [`FLOOD_WAIT_MAX`].
use ordain_types::{LocalTime, Span};

/// The time that one byte of long data may take for each peer. At 100 Mbit/s that is 80 ns. Heads and padding add half,
/// and the rest is for other traffic.
const NS_PER_BYTE: u64 = 200;

/// A server that is heard may yet be unable to promise, for example because it hears nobody.
const FLOOD_WAIT_MAX: Span = Span::millis(500);

/// The long data that may still be on its way.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Bursts {
    /// By when the link has sent it.
    until: LocalTime,
    /// The time for the longest request since the link was last free.
    longest: Span,
}

impl Bursts {
    /// Records a piece of `total` bytes of long data, which its writer sends to so many peers.
    pub(crate) fn on_piece(&mut self, now: LocalTime, total: usize, peers: usize) {
        let takes = Span::new((total * peers) as u64 * NS_PER_BYTE);
        self.longest = if now < self.until { self.longest.max(takes) } else { takes };
        self.until = self.until.max(now.plus(takes));
    }

    /// When the timeout begins for a promise or a frame that is awaited from `since` on.
    #[inline]
    pub(crate) fn timeout_begins(&self, since: LocalTime) -> LocalTime {
        if since >= self.until { since } else { since.plus(self.longest).min(self.until) }
    }

    /// The same for the promise of a writer that was last heard at `heard`.
    #[inline]
    pub(crate) fn timeout_begins_for(&self, since: LocalTime, heard: LocalTime) -> LocalTime {
        let begins = self.timeout_begins(since);
        if since >= self.until { begins } else { begins.max(heard.min(since.plus(FLOOD_WAIT_MAX))) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_for_a_silent_server_is_prolonged_by_one_request_at_most() {
        let ms = |ms: u64| LocalTime::new(ms * 1_000_000);
        let mut bursts = Bursts::default();
        bursts.on_piece(ms(100), 10_000, 2);
        assert_eq!([99, 101, 104, 105].map(|since| bursts.timeout_begins(ms(since))), [103, 104, 104, 105].map(ms));
        for now in 101..200 {
            bursts.on_piece(ms(now), 5_000, 2);
        }
        assert_eq!(bursts.timeout_begins(ms(150)), ms(154));
        let amid_flood = [140, 180, 900].map(|heard| bursts.timeout_begins_for(ms(150), ms(heard)));
        assert_eq!(amid_flood, [154, 180, 650].map(ms));
        assert_eq!(bursts.timeout_begins_for(ms(250), ms(260)), ms(250), "no long data is on its way");
        bursts.on_piece(ms(300), 5_000, 2);
        assert_eq!(bursts.timeout_begins(ms(299)), ms(301));
    }
}
