//! Gets a replica's messages into its vote sequence, during its start and afterwards.
//!
//! **Limits**: only the fate of the last message is reported, and its owner decides whether to send it again.
use std::os::fd::{AsFd, BorrowedFd};

use ordain_session::sans_io::{Ask, SubmitError};
use ordain_types::{Instance, LocalTime, NodeId, Span, TxId};

use super::error::ServeError;
use super::settings::Settings;
use crate::random::seed;
use crate::tx_host::client::Client;
use crate::tx_host::error::OrderError;
use crate::tx_host::options::Options;
use crate::tx_host::send_error::SendError;
use crate::warnings::Warnings;

/// Unlike `TxId::random`, this follows the simulator's seed, so that a schedule can be played again.
pub(super) fn random_id() -> TxId {
    TxId::new((u128::from(seed()) << 64 | u128::from(seed())).to_le_bytes())
}

/// What has become of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Ordered,
    /// A shorter one might have got a place.
    TooLong,
    /// The votes fill their backlog.
    NoRoom,
    Refused,
}

#[derive(Debug)]
pub(super) struct Sender {
    client: Client,
    instance: Instance,
    sequence: NodeId,
    /// The id of the last message that was sent.
    last_sent: TxId,
    /// The last fate that it has reported.
    pub(super) last_fate: Option<Fate>,
    refused_since: Option<LocalTime>,
    warnings: Warnings,
    /// The cluster was restored or rolled back.
    pub(super) has_lost_history: bool,
}

impl Sender {
    pub(super) fn open(settings: &Settings, instance: Instance, sequence: NodeId) -> Result<Self, ServeError> {
        let connector = settings.connector_to(instance);
        let options = Options { in_flight_max: 16, ..Options::default() };
        let mut client = connector.client(options).map_err(|error| ServeError::Vote(OrderError::from(error).into()))?;
        // Votes and vetoes name their calls by number, which a restore may give to other calls.
        client.tie_to_history();
        Ok(Self {
            client,
            instance,
            sequence,
            last_sent: TxId::default(),
            last_fate: None,
            refused_since: None,
            warnings: connector.warnings,
            has_lost_history: false,
        })
    }

    /// Whether it knows that its server runs the instance which the replica has checked.
    pub(super) fn is_ready(&self) -> bool {
        self.client.instance() == self.instance
    }

    pub(super) fn due(&self) -> LocalTime {
        self.client.deadline()
    }

    /// Sends a message, and returns its fate if that is known at once. Call it only if the sender is ready.
    pub(super) fn send(
        &mut self,
        settings: &Settings,
        message: &[u8],
        now: LocalTime,
    ) -> Result<Option<Fate>, ServeError> {
        self.last_sent = random_id();
        let ask = Ask { tx: self.last_sent, participants: &[self.sequence], depth: 0, user: 0 };
        let refusal = self.client.try_send(&ask, message).err();
        self.client.flush();
        refusal.map(|error| self.on_result(Err(error), settings, now)).transpose()
    }

    /// Lets the client send and receive. Returns the fate of the last message, if that has become known.
    pub(super) fn drive(&mut self, settings: &Settings, now: LocalTime) -> Result<Option<Fate>, ServeError> {
        self.client.drive()?;
        let mut fate = None;
        while let Some(sent) = self.client.next_sent() {
            if sent.tx == self.last_sent {
                fate = Some(self.on_result(sent.result.map(drop), settings, now)?);
            } else if sent.result.is_ok() {
                self.on_result(Ok(()), settings, now)?;
            }
        }
        Ok(fate)
    }

    fn on_result(
        &mut self,
        result: Result<(), SendError>,
        settings: &Settings,
        now: LocalTime,
    ) -> Result<Fate, ServeError> {
        let fate = match result {
            Ok(()) => Fate::Ordered,
            Err(SendError::QuotaTooSmall { .. } | SendError::DataTooLong { .. }) => Fate::TooLong,
            Err(SendError::Backlogged(id)) if id == self.sequence => Fate::NoRoom,
            Err(_) => Fate::Refused,
        };
        self.last_fate = Some(fate);
        match result {
            Ok(()) => self.refused_since = None,
            Err(
                SendError::BeyondCut { .. }
                | SendError::RolledBack { .. }
                | SendError::Order(OrderError::InstanceChanged(_))
                | SendError::Submit(SubmitError::InstanceChanged(_)),
            ) => self.has_lost_history = true,
            Err(error @ (SendError::Forbidden | SendError::OtherRole(_) | SendError::RolesFull)) => {
                return Err(ServeError::Vote(error));
            }
            Err(error) => {
                let since = *self.refused_since.get_or_insert(now);
                if self.warnings.is_due(now.since(since)) {
                    settings.warn(format_args!("this replica cannot vote and is retrying: {error}"));
                }
            }
        }
        Ok(fate)
    }
}

impl AsFd for Sender {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.client.as_fd()
    }
}

/// The next start sends again whatever is lost here.
impl Drop for Sender {
    fn drop(&mut self) {
        drop(self.client.drain(Span::default()));
    }
}
