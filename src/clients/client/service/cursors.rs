//! What the cursors tell of a service's other replicas, and the cursor by which this one reports that it has
//! stopped, was overruled, or has other data than a peer.
use ordain_os::clock;
use ordain_service::{Peer, Voters};
use ordain_types::{LocalTime, NodeId, Span, mutate};
use ordain_wire::command::BacklogState;
use ordain_wire::data::cursor::CursorId;
use ordain_wire::data::votes;

use super::error::ServeError;
use super::settings::Settings;
use crate::query::error::QueryError;
use crate::query::registry::{CursorOptions, Registry, RegistryError};

/// How often a replica that has work lists the cursors.
const LIST_EVERY: Span = Span::secs(1);
/// How long a replica stays reported after a peer has declined a call that succeeds here.
const OVERRULED_FOR: Span = Span::secs(60);
/// How long a replica that stops tries to report that.
const REPORT_WAIT: Span = Span::secs(5);
/// With this quota, a vote sequence has room for any vote and any decision.
const AMPLE_QUOTA: u64 = 136 << 10;

#[derive(Debug)]
pub(super) struct Cursors {
    registry: Registry,
    own: CursorId,
    service: NodeId,
    /// These four are from the last listing.
    pub(super) peers: Vec<Peer>,
    pub(super) voters: Voters,
    /// The votes that this replica keeps fill half their backlog.
    pub(super) are_votes_piling_up: bool,
    is_reported: bool,
    list_at: LocalTime,
    /// How many messages of the vote sequence the replica had finished with when it last listed.
    listed_for: u64,
    overruled_until: LocalTime,
    /// When it may next try to report that it was overruled.
    report_at: LocalTime,
    /// When it may next try to raise the quota of the votes.
    raise_at: LocalTime,
}

/// Whether a vote cursor keeps so much that the next message may find no room. One takes at most half of a quota.
pub(super) fn fills_votes(cursor: &BacklogState) -> bool {
    cursor.quota.saturating_sub(cursor.bytes) < cursor.quota.min(AMPLE_QUOTA) / 2
}

/// `None` for a failure that may pass. One that lasts shows in the subscriptions too.
fn or_later<T>(result: Result<T, RegistryError>) -> Result<Option<T>, ServeError> {
    match result {
        Err(RegistryError::Query(QueryError::Io(error))) => Err(error.into()),
        result => Ok(result.ok()),
    }
}

impl Cursors {
    pub(super) fn open(registry: Registry, settings: &Settings) -> Result<Self, RegistryError> {
        let mut cursors = Self {
            registry,
            own: settings.cursor,
            service: settings.options.service,
            peers: Vec::new(),
            voters: Voters::default(),
            are_votes_piling_up: false,
            is_reported: false,
            list_at: clock::monotonic().plus(LIST_EVERY),
            listed_for: 0,
            overruled_until: LocalTime::default(),
            report_at: LocalTime::default(),
            raise_at: LocalTime::default(),
        };
        cursors.list()?;
        Ok(cursors)
    }

    fn list(&mut self) -> Result<(), RegistryError> {
        let listed_at = clock::monotonic();
        let cursors = self.registry.cursors_of(self.service)?;
        let is_peer = |cursor: CursorId| cursor.is_named() && cursor != self.own && !votes::is_stopped(cursor);
        let others: Vec<_> = cursors.iter().filter(|state| is_peer(state.cursor)).collect();
        let voters = match votes::sequence_of(self.service) {
            Some(sequence) if !others.is_empty() => self.registry.cursors_of(sequence)?,
            _ => Vec::new(),
        };
        // A replica that votes has a second cursor, on the vote sequence.
        let voter_of = |replica: CursorId| voters.iter().find(|it| Some(it.cursor) == votes::vote_cursor(replica));
        self.peers.clear();
        for state in others {
            let name = state.cursor.name().to_owned();
            self.peers.push(Peer { name, acked: state.acked.get(), votes: voter_of(state.cursor).is_some() });
        }
        let is_half_full = |state: &BacklogState| 2 * state.bytes > state.quota;
        let count = self.peers.iter().filter(|peer| peer.votes).count();
        self.voters = Voters { count, is_any_far_behind: voters.iter().any(is_half_full), listed_at };
        self.are_votes_piling_up = voter_of(self.own).is_some_and(is_half_full);
        let marker = cursors.iter().find(|state| state.cursor == votes::stopped_cursor(self.own));
        self.is_reported = marker.is_some();
        // It is only a report, but like any cursor it would keep the calls after it.
        if let Some(marker) = marker.filter(|marker| marker.acked < marker.last) {
            self.registry.ack_cursor(marker.cursor, marker.last)?;
        }
        Ok(())
    }

    /// Lists the cursors again. Returns false if the servers do not answer now.
    pub(super) fn refresh(&mut self) -> Result<bool, ServeError> {
        let listed = or_later(self.list())?;
        self.list_at = clock::monotonic().plus(LIST_EVERY);
        Ok(listed.is_some())
    }

    /// Lists them once a second for as long as `progress` changes. So an idle replica does not keep asking the servers,
    /// unless it `awaits_operator`.
    pub(super) fn refresh_if_due(
        &mut self,
        progress: u64,
        awaits_operator: bool,
        now: LocalTime,
    ) -> Result<(), ServeError> {
        if now >= self.list_at && (progress != self.listed_for || awaits_operator) && self.refresh()? {
            self.listed_for = progress;
        }
        Ok(())
    }

    /// Makes room for long verdicts. The default quota shrinks as a cluster gets more services, of which few need much.
    pub(super) fn raise_quota_of_votes(&mut self, now: LocalTime) -> Result<(), ServeError> {
        mutate!(RaiseVoteQuota => return Ok(()));
        let Some(cursor) = votes::vote_cursor(self.own).filter(|_| now >= self.raise_at) else { return Ok(()) };
        let Some(sequence) = cursor.participant() else { return Ok(()) };
        self.raise_at = now.plus(LIST_EVERY);
        let voters = or_later(self.registry.cursors_of(sequence))?.unwrap_or_default();
        let Some(own) = voters.iter().find(|state| state.cursor == cursor) else { return Ok(()) };
        // If a slower replica has filled the backlog, the quota is doing its job.
        let is_filled_by_peer = voters.iter().any(|state| state.acked < own.acked && fills_votes(state));
        if own.quota < AMPLE_QUOTA && !is_filled_by_peer {
            or_later(self.registry.add_cursor(cursor, CursorOptions::default().with_quota(AMPLE_QUOTA)))?;
        }
        Ok(())
    }

    /// R-DECLINE: notes that a peer has declined a call that succeeds here.
    pub(super) fn note_overruled(&mut self, now: LocalTime) {
        mutate!(ReportOverruled => return);
        self.overruled_until = now.plus(OVERRULED_FOR);
    }

    /// Makes `ordain status --check` fail while the replica's data `differs`, or it has lately been overruled.
    /// Otherwise it withdraws any report, provided that the replica `has_recovered` from whatever has stopped it before.
    pub(super) fn update_report(
        &mut self,
        differs: bool,
        has_recovered: bool,
        now: LocalTime,
    ) -> Result<(), ServeError> {
        let marker = votes::stopped_cursor(self.own);
        let is_at_odds = differs || now < self.overruled_until;
        if is_at_odds && !self.is_reported && now >= self.report_at {
            self.is_reported = or_later(self.registry.add_cursor(marker, CursorOptions::default()))?.is_some();
            self.report_at = now.plus(LIST_EVERY);
        } else if !is_at_odds && self.is_reported && has_recovered {
            self.is_reported = false;
            or_later(self.registry.remove_cursor(marker))?;
        } else {
            return Ok(());
        }
        // An attempt without an answer may or may not have taken effect, which the next listing shows.
        self.listed_for = 0;
        Ok(())
    }
}

/// Makes `ordain status --check` fail.
pub(super) fn report_stop(settings: &Settings) {
    let report = || {
        let mut registry = Registry::from(settings.connector.reader(REPORT_WAIT)?);
        registry.add_cursor(votes::stopped_cursor(settings.cursor), CursorOptions::default())
    };
    if let Err(error) = report() {
        settings.warn(format_args!(
            "could not tell the servers that this replica has stopped, so `ordain status` may \
             not report the stop. Cause: {error}"
        ));
    }
}
