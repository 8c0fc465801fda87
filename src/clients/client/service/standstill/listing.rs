//! What one listing of all cursors tells of the services.
use std::collections::BTreeMap;

use ordain_types::{NodeId, ParticipantSeq};
use ordain_wire::command::BacklogState;
use ordain_wire::data::cursor::CursorId;
use ordain_wire::data::votes;

use crate::service::cursors::fills_votes;

#[derive(Debug)]
pub(super) struct Listing(BTreeMap<CursorId, BacklogState>);

impl Listing {
    pub(super) fn new(cursors: &[BacklogState]) -> Self {
        Self(cursors.iter().map(|state| (state.cursor, *state)).collect())
    }

    fn cursors_of(&self, participant: NodeId) -> impl Iterator<Item = &BacklogState> {
        let from_first = self.0.range(CursorId::from(participant)..).map(|(_, state)| state);
        from_first.take_while(move |state| state.cursor.participant() == Some(participant))
    }

    /// The replicas of a service that vote: the cursor of each among the calls, and that among the votes.
    pub(super) fn replicas(&self, service: NodeId) -> impl Iterator<Item = (&BacklogState, &BacklogState)> {
        self.cursors_of(service).filter_map(|calls| Some((calls, self.0.get(&votes::vote_cursor(calls.cursor)?)?)))
    }

    /// The services at which every replica has a call to apply, each with the positions of its replicas.
    pub(super) fn waiting(&self) -> BTreeMap<NodeId, Vec<ParticipantSeq>> {
        let mut waiting = BTreeMap::new();
        for service in self.0.keys().filter_map(|cursor| votes::service_of_companion(*cursor)) {
            let positions: Vec<_> = self.replicas(service).map(|(calls, _)| calls.acked).collect();
            if !positions.is_empty() && self.replicas(service).all(|(calls, _)| calls.acked < calls.last) {
                waiting.insert(service, positions);
            }
        }
        waiting
    }

    /// The first call that no replica of a service has acknowledged. `None` if it has no replica that votes.
    pub(super) fn next_call(&self, service: NodeId) -> Option<ParticipantSeq> {
        self.replicas(service).map(|(calls, _)| calls.acked.next()).max()
    }

    /// The replicas of a service that have reported a stop.
    pub(super) fn stopped(&self, service: NodeId) -> impl Iterator<Item = &str> {
        let has_stopped = |state: &&BacklogState| self.0.contains_key(&votes::stopped_cursor(state.cursor));
        self.cursors_of(service).filter(has_stopped).map(|state| state.cursor.name())
    }

    /// The replicas for which so many votes are kept that a long vote or decision may find no room.
    pub(super) fn filling_votes(&self, service: NodeId) -> impl Iterator<Item = &str> {
        self.replicas(service).filter(|(_, votes)| fills_votes(votes)).map(|(calls, _)| calls.cursor.name())
    }
}
