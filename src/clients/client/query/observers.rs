//! Declares the participants that only listen, so that a call to a service may name them too.

use std::ops::RangeInclusive;

use ordain_types::{NodeId, Span};
use ordain_wire::data::voting::{self, Message};

use crate::connector::Connector;
use crate::tx_host::options::Options;
use crate::tx_host::send_error::SendError;

impl Connector {
    /// Declares these participants **observers**, for good: they only listen, so no call to a service waits for their
    /// votes, and they can never become services. Any that are services already stay services.
    ///
    /// The key needs `admin.allowed` for all of them. The call is safe to repeat. An empty range declares nothing.
    ///
    /// # Errors
    /// [`SendError::OtherRole`] if the range is a single id, and that is a service. Otherwise as
    /// [`Client::send`](crate::Client::send).
    pub fn declare_observers(&self, ids: RangeInclusive<NodeId>, timeout: Span) -> Result<(), SendError> {
        if ids.is_empty() {
            return Ok(());
        }
        let (first, last) = ids.into_inner();
        let mut data = Vec::new();
        Message::Observers(first, last).write(&mut data);
        let mut client = self.connect(Options { timeout, ..Options::default() })?;
        let id = client.new_id()?;
        client.send(id, &[voting::sequence_for_observers(first)], &data).map(drop)
    }
}
