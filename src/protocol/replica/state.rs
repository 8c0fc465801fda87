//! The state of one incarnation: all that a process forgets when it resets and rejoins.
//!
//! **Why one struct.** A reset must look like a crash to the other servers. It replaces this struct whole, so no field
//! can be forgotten. Nothing in it owns heap memory, so a reset allocates nothing.
use super::peer::Peer;
use crate::protocol::configuration::Configuration;
use crate::protocol::epoch_change::{Behind, Chain, Change, Reopening};
use crate::protocol::failure_detector::FailureDetector;
use crate::protocol::membership::bootstrap::Genesis;
use crate::protocol::membership::features::PeerFeatures;
use crate::protocol::membership::promotion::Admission;
use crate::protocol::membership::settings_exchange::SettingsExchange;
use crate::protocol::repair::nack::AskTimer;
use crate::protocol::repair::retransmit::Retransmitter;
use crate::protocol::replication::acks::Acks;
use crate::protocol::replication::heartbeat::Heartbeat;
use crate::protocol::requests::participant_expiry::ParticipantExpiry;
use crate::protocol::state_transfer::lagging::CatchUp;
use crate::protocol::state_transfer::receiver::SnapshotFetch;
use crate::protocol::state_transfer::sender::Giving;
use crate::types::SERVERS_MAX;

#[derive(Debug, Default)]
pub(crate) struct State {
    /// The installed configuration; none before bootstrap or the first snapshot.
    pub(crate) configuration: Option<Configuration>,
    pub(crate) acks: Option<Acks>,
    pub(crate) peers: [Peer; SERVERS_MAX],
    pub(crate) heartbeat: Heartbeat,

    pub(crate) nack: AskTimer,
    pub(crate) retransmit: Retransmitter,
    pub(crate) failure_detector: FailureDetector,

    pub(crate) change: Change,
    pub(crate) chain: Chain,
    pub(crate) behind: Behind,
    pub(crate) reopening: Reopening,

    pub(crate) bootstrap: Genesis,
    pub(crate) promotion: Admission,
    /// The installed configuration has named this process.
    pub(crate) was_member: bool,
    pub(crate) features: PeerFeatures,
    pub(crate) settings_exchange: SettingsExchange,
    pub(crate) participant_expiry: ParticipantExpiry,

    /// The snapshot being received. A stateless process requests one as soon as it hears of a running instance.
    pub(crate) receiving: Option<SnapshotFetch>,
    /// The snapshot being sent.
    pub(crate) sending: Option<Giving>,
    pub(crate) lagging: CatchUp,
}
