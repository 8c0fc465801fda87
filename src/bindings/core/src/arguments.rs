//! Turns the plain values of other languages into the client's types, and says what is wrong with them.
use ordain::{
    Ask, Batch, Client, Connector, CursorId, CursorOptions, HISTORY_MAX, Lookup, NodeId, Options, PARTICIPANTS_MAX,
    ParticipantSeq, Place, Reader, RetryId, RetryToken, SendError, Span, TxId,
};
use ordain_client::WaitFor;

use crate::error::{Code, Error, Fact, Result};

/// The options of a client that bindings offer. 0 stands for the default.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClientOptions {
    /// How long a request is retried.
    pub timeout_ms: u64,
    /// Requests in flight plus uncollected results, at most.
    pub in_flight_max: usize,
}

impl From<ClientOptions> for Options {
    fn from(given: ClientOptions) -> Self {
        let default = Self::default();
        let timeout = Span::new(given.timeout_ms.saturating_mul(1_000_000));
        Self {
            timeout: if given.timeout_ms == 0 { default.timeout } else { timeout },
            in_flight_max: if given.in_flight_max == 0 { default.in_flight_max } else { given.in_flight_max },
            ..default
        }
    }
}

/// Keeps a connector's subscriptions and services behind a standby, if one is named.
///
/// # Errors
/// If the name is invalid.
pub fn behind(connector: Connector, standby: Option<&str>) -> Result<Connector> {
    match standby {
        Some(name) => Ok(connector.behind(name)?),
        None => Ok(connector),
    }
}

/// A transaction to be ordered.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// Its id.
    pub tx: TxId,
    /// 1 to 64 distinct ids.
    pub participants: &'a [u32],
    /// Up to the servers' `write.data_max`, which is at most 64,000 bytes.
    pub data: &'a [u8],
    /// How many predecessors the place lists for each participant, 0 to 16.
    pub history: u32,
    /// The text of a token from before its first attempt, or of the whole [`RetryId`] that `tx` is from.
    pub retry_token: Option<&'a str>,
    /// What ends it.
    pub wait_for: WaitFor,
}

impl Request<'_> {
    /// Queues it. [`Client::next_sent`] returns its result, with `user`.
    ///
    /// # Errors
    /// It was not queued. [`Code::Full`] is backpressure.
    pub fn submit(&self, client: &mut Client, user: u64) -> Result<()> {
        self.queue(client, user).map(drop)
    }

    pub(crate) fn queue(&self, client: &mut Client, user: u64) -> Result<ordain::Handle> {
        let handle = self.with_ask(user, |ask, token| match token {
            Some(token) => client.try_send_with(token, ask, self.data),
            None => client.try_send(ask, self.data),
        })?;
        client.extend_wait(handle, self.data, self.wait_for);
        Ok(handle)
    }

    /// Sends it, and waits for its place.
    ///
    /// # Errors
    /// See [`Error::may_have_place`].
    pub fn send(&self, client: &mut Client) -> Result<Place> {
        self.with_ask(0, |ask, token| client.send_ask(ask, self.data, token))
    }

    /// Sends it, and waits for its result.
    ///
    /// # Errors
    /// If it was not submitted.
    pub fn call(&self, client: &mut Client) -> Result<ordain::Sent> {
        self.with_ask(0, |ask, token| client.call_ask(ask, self.data, token))
    }

    fn with_ask<T>(
        &self,
        user: u64,
        call: impl FnOnce(&Ask<'_>, Option<RetryToken>) -> std::result::Result<T, SendError>,
    ) -> Result<T> {
        let ids = self.participants;
        if !(1..=PARTICIPANTS_MAX).contains(&ids.len()) {
            return Err(Error::argument(format_args!(
                "{} participants were given, but a transaction must have 1 to {PARTICIPANTS_MAX}",
                ids.len()
            )));
        }
        let mut buffer = [NodeId::new(0); PARTICIPANTS_MAX];
        let participants = &mut buffer[..ids.len()];
        for (index, id) in ids.iter().enumerate() {
            if ids[..index].contains(id) {
                return Err(Error::argument(format_args!("participant {id} is named twice")));
            }
            participants[index] = NodeId::new(*id);
        }
        let Some(depth) = u8::try_from(self.history).ok().filter(|depth| usize::from(*depth) <= HISTORY_MAX) else {
            return Err(Error::argument(format_args!(
                "history {} is out of range; it must be 0 to {HISTORY_MAX}",
                self.history
            )));
        };
        let token = self.retry_token.map(|text| self.token_in(text)).transpose()?;
        Ok(call(&Ask { tx: self.tx, participants, depth, user }, token)?)
    }

    fn token_in(&self, text: &str) -> Result<RetryToken> {
        if !text.trim_start().starts_with(RetryId::PREFIX) {
            return text.parse().map_err(Error::argument);
        }
        let id: RetryId = text.parse().map_err(Error::argument)?;
        if id.tx() != self.tx {
            return Err(Error::argument("an id from `new_id` was given as the retry token of another transaction"));
        }
        Ok(id.token())
    }
}

/// A query for up to `limit` transactions.
#[derive(Clone, Copy, Debug)]
pub struct Query {
    /// Which ones. A first number of 0 stands for the oldest that the servers have.
    pub lookup: Lookup,
    /// From 1. Fewer may come although there are more: ask again after the last, until none comes.
    pub limit: u32,
}

impl Query {
    /// Runs it. The batch is empty if there is no such transaction, or none yet.
    ///
    /// # Errors
    /// Also [`Code::Gone`] if the first number is past retention, so that no gap goes unnoticed.
    pub fn run(self, reader: &mut Reader) -> Result<Batch> {
        if self.limit == 0 {
            return Err(Error::argument("limit 0 is not allowed; ask for at least one transaction"));
        }
        let first = match self.lookup {
            Lookup::Tx(_) => 0,
            Lookup::Participant(_, from) => from.get(),
            Lookup::Order(from) => from.get(),
        };
        let (batch, page) = reader.read(self.lookup, u16::try_from(self.limit).unwrap_or(u16::MAX))?;
        // A first number of 0 asks for whatever is oldest, so nothing that it wants can be gone.
        if page.gone_below && first > 0 {
            let text = format_args!(
                "number {first} is past retention: the oldest transaction that the servers still have is number {}",
                page.from
            );
            return Err(Error::new(Code::Gone, text).with(Fact::Oldest, page.from));
        }
        Ok(batch)
    }
}

/// A cursor of a participant, or of the whole order.
///
/// # Errors
/// If the name is invalid.
pub fn cursor_id(participant: Option<u32>, name: &str) -> Result<CursorId> {
    CursorId::new(participant.map(NodeId::new), name).map_err(Error::argument)
}

/// The choices for a cursor.
#[must_use]
pub fn cursor_options(after: Option<u64>, quota: Option<u64>, drop_after: Option<Span>) -> CursorOptions {
    let mut options = CursorOptions::default();
    options.after = after.map(ParticipantSeq::new);
    options.quota = quota;
    options.drop_after = drop_after;
    options
}
