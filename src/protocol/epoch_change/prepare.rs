//! R-FENCE: ballots, fences, reports, and taking over a change whose leader has stalled.
//!
//! **Why.** A member that promises a ballot stops acknowledging in this epoch (the *fence*), and only then reports what
//! it holds. So the reports of a majority cover everything decided in the epoch.
//! **Invariants**: a fence never falls within an epoch; a ballot has one owner, `ballot mod n`; a report is built after
//! the fence, never from cached values (S4, S28).
//! **Limits**: at most [`FRAMES_MAX`] frames per stream accompany a report; the rest is pulled.
use super::Reported;
use crate::protocol::replica::Replica;
use crate::protocol::replica::io::{Now, Outbox, To};
use crate::protocol::replica::mutations::RemovedRule;
use crate::types::{FrameNo, ROWS_MAX, ServerId, Span};
use crate::wire::Few;
use crate::wire::config::CONFIG_LEN_MAX;
use crate::wire::peer::{Accept, Accepted, Prepare, Reason, Refuse, Report};

/// Maximum number of frames per stream that accompany a REPORT or an ACCEPT.
pub(crate) const FRAMES_MAX: u64 = 64;

/// The first ballot of `place`, of `servers` places.
fn first_ballot(place: usize, servers: usize) -> u32 {
    // At most 13.
    u32::try_from(servers + place).unwrap_or(u32::MAX)
}

impl<W: Copy> Replica<W> {
    /// The server that owns a ballot. Only it may lead a change under that ballot.
    pub(crate) fn owner(&self, ballot: u32) -> Option<ServerId> {
        let place = usize::try_from(ballot).unwrap_or(0) % self.settings.servers;
        ServerId::from_index(place)
    }

    /// The smallest ballot above `ballot` that `place` owns.
    fn ballot_above(&self, ballot: u32, place: usize) -> u32 {
        let first = first_ballot(place, self.settings.servers);
        let n = u32::try_from(self.settings.servers).unwrap_or(1);
        if ballot < first { first } else { first + ((ballot - first) / n + 1) * n }
    }

    /// The smallest ballot of this server above all it has heard of.
    pub(crate) fn own_ballot(&self) -> u32 {
        self.ballot_above(self.state.change.highest_ballot(), self.settings.me.index())
    }

    /// If a majority suspects the writer of an open stream, promises the smallest ballot whose owner none of that
    /// majority suspects, and is not slow if there is a choice. Every member that sees the suspicion does the same.
    pub(crate) fn consider_fence(&mut self, now: Now) {
        if self.state.change.fence() != 0 || self.state.change.next().is_some() {
            return;
        }
        if self
            .state
            .peers
            .iter()
            .take(self.settings.servers)
            .fold(self.suspects(), |all, peer| all | peer.news.suspects)
            == 0
        {
            return;
        }
        for row in self.streams.open_rows() {
            let (count, whom) = self.suspected_by(self.streams[row].id.server);
            if count < self.majority() {
                continue;
            }
            let unsuspected = (0..self.settings.servers).filter(|place| whom.bits() & (1 << place) == 0);
            if let Some(place) = unsuspected.min_by_key(|place| self.aside().bits() & (1 << place) != 0) {
                self.fence_under(now, first_ballot(place, self.settings.servers), Reason::Suspected);
                return;
            }
        }
    }

    pub(crate) fn majority(&self) -> usize {
        self.quorum.majority()
    }

    /// Whether the places in this bit mask are a majority.
    pub(crate) fn is_majority(&self, places: u8) -> bool {
        places.count_ones() as usize >= self.majority()
    }

    /// Promises a ballot. From now on nothing is acknowledged in this epoch, ever.
    ///
    /// # Panics
    /// If the fence would fall: what was promised must stand.
    pub(crate) fn fence_under(&mut self, now: Now, ballot: u32, reason: Reason) {
        self.state.change.promise(now.local, ballot, reason);
        if self.owner(ballot) == Some(self.settings.me) {
            let report = self.own_report();
            self.state.change.lead(self.settings.me, report);
            self.counters.ballots += 1;
        }
        self.set_handover(now);
    }

    fn own_report(&self) -> Reported {
        let mut lens = [FrameNo::default(); ROWS_MAX];
        lens.iter_mut().zip(self.streams.listed()).for_each(|(to, stream)| *to = stream.len());
        let accepted = self.state.change.accepted().map(|acc| (acc.ballot, acc.value));
        Reported {
            lens,
            max_ts: self.streams.max_ts(),
            suspects: self.state.failure_detector.suspects().bits(),
            accepted,
        }
    }

    /// Handles PREPARE: promises the ballot if it is the highest, and reports. A repeated PREPARE gets a fresh report.
    pub(crate) fn on_prepare(&mut self, now: Now, from: ServerId, got: &Prepare, out: &mut impl Outbox<W>) {
        if self.owner(got.ballot) != Some(from) {
            self.defect(from, out);
            return;
        }
        if got.ballot < self.state.change.fence() && !self.settings.plant.is(RemovedRule::TakeLowerBallots) {
            self.refuse_ballot(from, out);
        } else if got.ballot > self.state.change.fence() {
            self.fence_under(now, got.ballot, got.reason);
        } else {
            self.state.change.repeat_at(now.local);
        }
    }

    /// Sends REFUSE, because this server has promised a higher ballot.
    pub(crate) fn refuse_ballot(&mut self, to: ServerId, out: &mut impl Outbox<W>) {
        let epoch = self.epoch();
        let refuse = Refuse { epoch, ballot: self.state.change.fence(), entered: epoch };
        self.send(To::One(to), out, |body, _| {
            let fits = refuse.put(body);
            assert!(fits.is_ok(), "a REFUSE must fit a datagram");
        });
    }

    /// Handles REPORT. An owner that gets a report for its ballot promises it and tells all members, so survivors that
    /// chose different ballots converge on one.
    pub(crate) fn on_report(&mut self, now: Now, from: ServerId, got: &Report<'_>, out: &mut impl Outbox<W>) {
        if self.owner(got.ballot) != Some(self.settings.me) || got.lens.len() != self.streams.listed().len() {
            self.defect(from, out);
            return;
        }
        if got.ballot < self.state.change.fence() {
            self.refuse_ballot(from, out);
            return;
        }
        if got.ballot > self.state.change.fence() {
            self.fence_under(now, got.ballot, Reason::Suspected);
        }
        let accepted = match got.accepted {
            None => None,
            Some((ballot, view)) => match self.valid(&view.body()) {
                Some(value) => Some((ballot, value)),
                None => return self.defect(from, out),
            },
        };
        let mut lens = [FrameNo::default(); ROWS_MAX];
        lens.iter_mut().zip(got.lens.as_slice()).for_each(|(to, from)| *to = *from);
        let reported = Reported { lens, max_ts: got.max_ts, suspects: got.suspects, accepted };
        self.state.change.take_report(from, got.ballot, reported);
    }

    /// Sets when this server takes over the change: after two round trips, plus one for each place it is behind the
    /// owner. The timeout doubles on retries and has random jitter, so that two servers do not stay in lockstep.
    fn set_handover(&mut self, now: Now) {
        let (n, me) = (self.settings.servers, self.settings.me.index());
        let owner = self.owner(self.state.change.fence()).map_or(0, ServerId::index);
        let distance = if owner == me { n } else { (me + n - owner) % n };
        let pair = self.pair().get();
        let jitter = self.rng.u64(0..=pair);
        self.state.change.set_handover(now.local, Span::new((2 + distance as u64) * pair), Span::new(jitter));
    }

    /// Takes over the change at once if a majority suspects the ballot's owner and this server has the next ballot
    /// among the unsuspected servers; otherwise on timeout. Never takes over unless a majority is reachable.
    pub(crate) fn consider_handover(&mut self, now: Now) {
        if self.state.change.fence() == 0 || self.state.change.next().is_some() {
            return;
        }
        let me = self.settings.me.index();
        let owner = self.owner(self.state.change.fence()).unwrap_or_default();
        let (count, whom) = self.suspected_by(owner);
        let above = self.state.change.highest_ballot();
        let mine = self.ballot_above(above, me);
        if count >= self.majority() && whom.bits() & (1 << me) == 0 {
            let others = (0..self.settings.servers).filter(|place| whom.bits() & (1 << place) == 0);
            let next = others.map(|place| self.ballot_above(above, place)).min();
            if next == Some(mine) {
                self.fence_under(now, mine, Reason::Suspected);
                return;
            }
        }
        if !self.state.change.times_out(now.local) {
            return;
        }
        if self.has_quorum(now) {
            let reason = self.state.change.reason();
            self.fence_under(now, mine, reason);
        } else {
            self.set_handover(now);
        }
    }

    /// Sends or repeats the message of the current phase: PREPARE or ACCEPT to the members that have not replied,
    /// ACCEPTED to all, or else a fresh REPORT.
    pub(crate) fn say_again(&mut self, now: Now, out: &mut impl Outbox<W>) {
        self.state.change.repeat_at(now.local.plus(self.again()));
        let (epoch, ballot) = (self.epoch(), self.state.change.fence());
        if let Some(acc) =
            self.state.change.accepted().filter(|acc| acc.ballot == ballot && self.state.change.mine() != ballot)
        {
            let message = Accepted { epoch, ballot, digest: acc.digest };
            self.send(To::Others, out, |body, _| {
                let fits = message.put(body);
                assert!(fits.is_ok(), "an ACCEPTED must fit a datagram");
            });
            return;
        }
        if self.state.change.mine() != ballot {
            self.send_report(now, out);
        } else if self.state.change.is_proposed() {
            self.send_accepts(now, out);
        } else if self.state.change.value().is_none() {
            let reason = self.state.change.reason();
            let message = Prepare { epoch, ballot, reason };
            for server in self.others() {
                if self.state.change.reports()[server.index()].is_some() {
                    continue;
                }
                self.send(To::One(server), out, |body, _| {
                    let fits = message.put(body);
                    assert!(fits.is_ok(), "a PREPARE must fit a datagram");
                });
            }
        }
    }

    /// Every other place.
    pub(crate) fn others(&self) -> impl Iterator<Item = ServerId> + use<W> {
        let me = self.settings.me;
        (0..self.settings.servers).filter_map(ServerId::from_index).filter(move |server| *server != me)
    }

    /// REPORT to the owner of the ballot promised, and the frames that it has not acknowledged.
    fn send_report(&mut self, now: Now, out: &mut impl Outbox<W>) {
        let (epoch, ballot) = (self.epoch(), self.state.change.fence());
        let Some(owner) = self.owner(ballot) else { return };
        let own = self.own_report();
        self.send(To::One(owner), out, |body, core| {
            let mut buf = [0; CONFIG_LEN_MAX];
            let accepted = own.accepted.map(|(ballot, value)| (ballot, value.body()));
            let accepted = accepted.as_ref().map(|(ballot, value)| (*ballot, value.view_in(&mut buf)));
            let lens = Few::from_slice(&own.lens[..core.streams.listed().len()]).unwrap_or_default();
            let report = Report { epoch, ballot, suspects: own.suspects, max_ts: own.max_ts, lens, accepted };
            let fits = report.put(body);
            assert!(fits.is_ok(), "a REPORT must fit a datagram");
        });
        for row in self.streams.open_rows() {
            let acked = self.state.acks.as_ref().and_then(|acks| acks.of(owner).get(row).copied()).unwrap_or_default();
            self.send_along(now, owner, row, acked, out);
        }
    }

    /// Sends up to `FRAMES_MAX` frames of `row` after `acked`.
    fn send_along(&mut self, now: Now, to: ServerId, row: usize, acked: FrameNo, out: &mut impl Outbox<W>) {
        let last = self.streams[row].len().min(FrameNo::new(acked.get() + FRAMES_MAX));
        if acked < last && self.streams[row].id.server != to {
            self.counters.frames_pulled += self.send_frames(now, to, row, acked.next(), last, out);
        }
    }

    /// ACCEPT to all who have not accepted, and the frames of its bases that their reports lack.
    pub(crate) fn send_accepts(&mut self, now: Now, out: &mut impl Outbox<W>) {
        let Some(&value) = self.state.change.value() else { return };
        let (epoch, ballot) = (self.epoch(), self.state.change.mine());
        for server in self.others() {
            if self.state.change.has_voted(server, ballot) {
                continue;
            }
            self.send(To::One(server), out, |body, _| {
                let mut buf = [0; CONFIG_LEN_MAX];
                let accept = Accept { epoch, ballot, value: value.body().view_in(&mut buf) };
                let fits = accept.put(body);
                assert!(fits.is_ok(), "an ACCEPT must fit a datagram");
            });
            let Some(report) = self.state.change.reports()[server.index()] else { continue };
            for row in self.streams.open_rows() {
                let wanted = value.row_of(self.streams[row].id).and_then(|at| value.rows().get(at));
                if wanted.is_some_and(|wanted| wanted.base > report.lens[row]) {
                    self.send_along(now, server, row, report.lens[row], out);
                }
            }
        }
    }

    /// The fence is up: nothing is acknowledged in this epoch any more.
    pub(crate) fn is_fenced(&self) -> bool {
        self.state.change.fence() != 0 && !self.settings.plant.is(RemovedRule::AcknowledgeFenced)
    }
}
