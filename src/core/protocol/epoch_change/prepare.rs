//! Paxos phase 1 (R-FENCE): the messages PREPARE, REPORT and REFUSE.
//!
//! **Why.** A member that promises a ballot stops acknowledging in this epoch (the *fence*), and only then reports what
//! it holds. So the reports of a majority cover everything decided in the epoch.
//! **Invariants**: a report is built after the fence, since cached values could miss an acknowledged frame (S4, S28).
//! **Limits**: at most [`FRAMES_MAX`] frames per stream accompany a report; the rest is pulled. Of its retransmissions,
//! ever fewer carry frames.
use ordain_types::{FrameNo, ROWS_MAX, ServerId};
use ordain_wire::Few;
use ordain_wire::config::CONFIG_LEN_MAX;
use ordain_wire::peer::{Prepare, Reason, Refuse, Report};

use super::paxos::{Change, Objection, Reported, owner_of};
use crate::interface::io::{Now, Outbox, To};
use crate::log::Streams;
use crate::replica::Replica;

/// Maximum number of frames per stream that accompany a REPORT or an ACCEPT.
const FRAMES_MAX: u64 = 64;
/// An heir's first ballot is up to this much above those that it knows.
const HEIR_SKIP_MAX: u32 = 1 << 18;

impl<W: Copy> Replica<W> {
    /// Leads a change, under a ballot above all that this server has seen.
    pub(crate) fn promise_own_ballot(&mut self, now: Now, reason: Reason) {
        let voter = self.voter();
        self.state.change.lead(now.local, voter, reason, || self.rng.u32(..HEIR_SKIP_MAX));
    }

    /// Sends PREPARE to the peers that have not reported.
    pub(super) fn send_prepares(&mut self, out: &mut impl Outbox<W>) {
        let prepare = Prepare { epoch: self.epoch(), ballot: self.fence(), reason: self.state.change.reason() };
        for peer in self.quorum.peers() - self.state.change.reporters() {
            self.send_message(To::One(peer), out, |body| prepare.put(body));
        }
    }

    /// Handles PREPARE.
    pub(crate) fn on_prepare(&mut self, now: Now, from: ServerId, prepare: &Prepare, out: &mut impl Outbox<W>) {
        let taken = self.state.change.on_prepare(now.local, self.voter(), from, prepare.ballot, prepare.reason);
        if let Err(objection) = taken {
            self.object(from, objection, out);
        }
    }

    /// Acts on a peer's message that was not taken.
    pub(super) fn object(&mut self, to: ServerId, objection: Objection, out: &mut impl Outbox<W>) {
        match objection {
            Objection::Outdated => {
                let refuse = Refuse { epoch: self.epoch(), ballot: self.fence(), entered: self.epoch() };
                self.send_message(To::One(to), out, |body| refuse.put(body));
            }
            Objection::Defect => self.report_defect(to, out),
        }
    }

    /// Handles REFUSE: the peer has promised a higher ballot, or is in a later epoch.
    pub(crate) fn on_refuse(&mut self, from: ServerId, refuse: &Refuse) {
        self.state.change.note_ballot(refuse.ballot);
        if refuse.entered > self.epoch() {
            self.state.history.note_later_epoch(from);
        }
    }

    /// Sends REPORT to the owner of the promised ballot, with the frames that it has not acknowledged.
    pub(super) fn send_report(&mut self, now: Now, out: &mut impl Outbox<W>) {
        let epoch = self.epoch();
        let ballot = self.fence();
        let owner = owner_of(ballot, self.quorum);
        let Reported { lens, max_ts, suspects, accepted } =
            own_report(&self.state.change, &self.streams, self.suspects());
        let lens = Few::from_slice(&lens[..self.streams.listed().len()]).unwrap_or_default();
        let mut buf = [0; CONFIG_LEN_MAX];
        let accepted = accepted.map(|(ballot, value)| (ballot, value.body().view_in(&mut buf)));
        let report = Report { epoch, ballot, suspects, max_ts, lens, accepted };
        self.send_message(To::One(owner), out, |body| report.put(body));
        if !self.state.change.heirs().is_empty() {
            // What an heir holds is not known, and the change may wait for long. The owner pulls what it lacks.
            return;
        }
        if !self.state.change.takes_frames_along() {
            return;
        }
        for row in self.streams.open_rows() {
            let acked = self.acks().and_then(|acks| acks.held_by(owner).get(row).copied()).unwrap_or_default();
            self.send_missing(now, owner, row, acked, out);
        }
    }

    /// Sends up to [`FRAMES_MAX`] frames of `row` to a peer that holds `len` of them.
    pub(super) fn send_missing(&mut self, now: Now, to: ServerId, row: usize, len: FrameNo, out: &mut impl Outbox<W>) {
        let last = self.streams[row].len().min(FrameNo::new(len.get() + FRAMES_MAX));
        // A stream's writer is not sent its own frames.
        if len < last && self.streams[row].id.server != to {
            self.counters.frames_pulled += self.send_frames(now, to, row, len.next(), last, out);
        }
    }

    /// Handles REPORT.
    pub(crate) fn on_report(&mut self, now: Now, from: ServerId, report: &Report<'_>, out: &mut impl Outbox<W>) {
        let Report { ballot, suspects, max_ts, .. } = *report;
        if report.lens.len() != self.streams.listed().len() {
            self.report_defect(from, out);
            return;
        }
        let mut accepted = None;
        if let Some((accepted_ballot, value)) = report.accepted {
            let Some(value) = self.decode_value(&value.body()) else { return self.report_defect(from, out) };
            accepted = Some((accepted_ballot, value));
        }
        let mut lens = [FrameNo::default(); ROWS_MAX];
        for (len, reported) in lens.iter_mut().zip(report.lens.as_slice()) {
            *len = *reported;
        }
        let report = Reported { lens, max_ts, suspects, accepted };
        if let Err(objection) = self.state.change.on_report(now.local, self.voter(), from, ballot, &report) {
            self.object(from, objection, out);
        }
    }
}

/// What this server holds, for the owner of the ballot that it has promised.
pub(super) fn own_report(change: &Change, streams: &Streams, suspects: u8) -> Reported {
    assert!(change.promised() != 0, "a report is built after its fence");
    let mut lens = [FrameNo::default(); ROWS_MAX];
    for (len, stream) in lens.iter_mut().zip(streams.listed()) {
        *len = stream.len();
    }
    change.report(lens, streams.max_ts(), suspects)
}
