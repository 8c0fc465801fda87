//! Brings a store that has followed no decision to where the ledger takes over.
use ordain_service::{Program, Store, VotePosition};
use ordain_types::{Instance, LocalTime, OrderNo, ParticipantSeq};
use ordain_wire::command::BacklogState;

use super::error::ServeError;
use super::settings::Settings;

/// What a turn has done.
pub(super) enum Upgrading {
    Committed(usize),
    Waiting,
    Done(VotePosition),
}

#[derive(Debug)]
pub(super) struct Upgrade(VotePosition);

impl Upgrade {
    pub(super) fn open(
        _settings: &Settings,
        _instance: Instance,
        _votes: &BacklogState,
        store: &mut dyn Store,
    ) -> Result<Self, ServeError> {
        let checksum = (store.bookmark()?.position().seq.get() == 0).then_some(0);
        let basis = VotePosition::basis_in(&store.votes()?)?;
        Ok(Self(VotePosition { checksum, compared: OrderNo::default(), read: ParticipantSeq::default(), basis }))
    }

    pub(super) fn turn(&mut self, _settings: &Settings, _program: &mut dyn Program) -> Result<Upgrading, ServeError> {
        Ok(Upgrading::Done(self.0))
    }

    pub(super) fn sleep(&self, _until: LocalTime) -> Result<(), ServeError> {
        Ok(())
    }
}
