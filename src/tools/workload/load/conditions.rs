//! The conditions under which a phase ran: which servers took part, and how steadily the load's own host ran.
//!
//! **Why.** The latencies of two servers must not pass for those of three, nor the host's pauses for the cluster's.
//! **Limits.** This is the load's view. It cannot tell a dead server from one that it does not reach, and knows nothing
//! of a server that it does not ask.
//! **Not here**: measuring hiccups (`hiccups`), failovers over time (`timeline`), judging the run (`cli::load`).

use ordain_hist::percentiles::Percentiles;
use ordain_types::{LocalTime, SERVERS_MAX, ServerId, Span};
use serde::Serialize;

use super::hiccups::{Hiccups, Meter, Pauses};
use super::units::seconds;

/// A healthy server may lose the race for a few requests to the server that gets their retries, but not for so many.
const ASKED_IN_VAIN: u64 = 10;

/// What a report adds about the circumstances of its measured time.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Conditions {
    /// How late an idle thread of the load ran, by share of the time; `None` if that could not be measured.
    pub host_hiccups_us: Option<Percentiles>,
    /// In the order of their ids.
    pub servers: Vec<ServerUse>,
}

/// The part that one server has had in a phase.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct ServerUse {
    /// Its id.
    pub id: u8,
    /// Whether it has taken part.
    pub state: Participation,
    /// The requests that got their place from it.
    pub answered: u64,
    /// For how long the load preferred other servers, because this one was not heard in time, or took no requests.
    pub avoided_s: f64,
}

/// Whether a server has taken part in a phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Participation {
    /// It has answered requests.
    Answered,
    /// It has answered none, although the load has tried it, or has asked after the run whether it is up.
    Missing,
    /// The load has sent it too little to tell.
    NotAsked,
    /// The load has sent it too little to tell, but it has answered a probe after the run.
    Up,
}

/// What the load has seen of one server.
#[derive(Clone, Copy, Debug, Default)]
struct Seen {
    id: ServerId,
    is_avoided: bool,
    avoided: Span,
}

impl Seen {
    fn server_use(self, counts: &RequestCounts, measured: Span) -> ServerUse {
        let asked = counts.asked[self.id.index()];
        let answered = counts.answered[self.id.index()];
        ServerUse {
            id: self.id.id(),
            state: self.participation(asked, answered, measured),
            answered,
            // The phase also waits for its last requests, which is not all measured time.
            avoided_s: seconds(self.avoided.min(measured)),
        }
    }

    fn participation(self, asked: u64, answered: u64, measured: Span) -> Participation {
        let was_mostly_avoided = 2 * self.avoided.get() > measured.get();
        if answered > 0 {
            Participation::Answered
        } else if asked >= ASKED_IN_VAIN || self.is_avoided || was_mostly_avoided {
            Participation::Missing
        } else {
            Participation::NotAsked
        }
    }
}

/// The measured requests of a phase, by the index of a server.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RequestCounts {
    /// Those that went to it first.
    pub(super) asked: [u64; SERVERS_MAX],
    /// Those that got their place from it.
    pub(super) answered: [u64; SERVERS_MAX],
}

/// Watches the conditions of one phase.
#[derive(Debug)]
pub(super) struct Observer {
    measured_from: LocalTime,
    last_turn: LocalTime,
    servers: Vec<Seen>,
    meter: Option<Meter>,
    pub(super) hiccups: Hiccups,
}

impl Observer {
    pub(super) fn new(measured_from: LocalTime, servers: usize, meter: Option<Meter>) -> Self {
        let ids = (0..servers).map_while(ServerId::from_index);
        Self {
            measured_from,
            last_turn: measured_from,
            servers: ids.map(|id| Seen { id, ..Seen::default() }).collect(),
            meter,
            hiccups: Hiccups::new(measured_from),
        }
    }

    /// Takes note of a turn of the generator, in which it avoids the servers for which `is_avoided` says so.
    pub(super) fn on_turn(&mut self, now: LocalTime, is_avoided: impl Fn(ServerId) -> bool) {
        let since_last_turn = now.since(self.last_turn);
        self.last_turn = now.max(self.measured_from);
        for seen in &mut self.servers {
            if seen.is_avoided {
                seen.avoided = Span::new(seen.avoided.get() + since_last_turn.get());
            }
            seen.is_avoided = is_avoided(seen.id);
        }
        self.take_hiccups();
    }

    fn take_hiccups(&mut self) {
        while let Some(hiccup) = self.meter.as_ref().and_then(Meter::take) {
            self.hiccups.add(hiccup);
        }
    }

    /// Ends the measuring of hiccups, and takes the last of them.
    pub(super) fn stop(&mut self) {
        if let Some(meter) = &mut self.meter {
            meter.stop();
        }
        self.take_hiccups();
    }

    pub(super) const fn pauses(&self) -> &Pauses {
        &self.hiccups.pauses
    }

    /// The conditions of a phase that has had these requests in so much `measured` time.
    pub(super) fn conditions(&self, counts: &RequestCounts, measured: Span) -> Conditions {
        Conditions {
            host_hiccups_us: self.meter.is_some().then(|| self.hiccups.percentiles()),
            servers: self.servers.iter().map(|seen| seen.server_use(counts, measured)).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Participation::{Answered, Missing, NotAsked};
    use super::*;

    #[test]
    fn a_server_is_missing_only_if_it_was_tried_and_has_answered_nothing() {
        // How many it was asked and has answered, the milliseconds in which it is avoided, and what follows. The
        // measured time is from 100 to 200.
        let cases = [
            (0, 0, 0..999, Missing, 0.1),
            (1, 0, 190..999, Missing, 0.01),
            (1, 0, 0..180, Missing, 0.08),
            (50, 0, 0..0, Missing, 0.0),
            (1, 0, 0..110, NotAsked, 0.01),
            (0, 0, 0..0, NotAsked, 0.0),
            (50, 1, 120..999, Answered, 0.08),
        ];
        for (asked, answered, avoided, state, avoided_s) in cases {
            let mut observer = Observer::new(LocalTime::new(100_000_000), 1, None);
            for ms in 0..=200 {
                observer.on_turn(LocalTime::new(ms * 1_000_000), |_| avoided.contains(&ms));
            }
            let counts = RequestCounts { asked: [asked; SERVERS_MAX], answered: [answered; SERVERS_MAX] };
            let server = observer.conditions(&counts, Span::millis(100)).servers.remove(0);
            assert!(server.state == state && (server.avoided_s - avoided_s).abs() < 1e-9, "{avoided:?}: {server:?}");
        }
    }
}
