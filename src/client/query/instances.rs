//! Which instance a reader trusts ([`crate::client::instance_quorum`]).
//!
//! It polls the servers with an OPEN: every release answers that, and it costs a server no memory.

use std::net::SocketAddr;
use std::os::fd::AsFd as _;

use super::{QueryError, Reader, Received, is_transient, sum};
use crate::client::instance_quorum::InstanceVotes;
use crate::engine::{clock, poll};
use crate::types::{Instance, LocalTime, Refusal, RequestNo, ServerId, Span};
use crate::wire::address_validation::Challenge;
use crate::wire::client::{Open, Refused};
use crate::wire::{Opened, PAYLOAD_MAX, open_server};

/// The first and the longest pause before silent servers are asked again.
const BACKOFF: (Span, Span) = (Span::millis(10), Span::millis(250));

impl Reader {
    /// Reads only from this instance. One server of it is then enough, so this can read from the last survivor of a
    /// cluster.
    #[must_use]
    pub const fn with_instance(mut self, instance: Instance) -> Self {
        self.instance = instance;
        self
    }

    /// Polls the servers for their instance until `is_enough`, or for `timeout`. Pages that arrive meanwhile are lost.
    pub(crate) fn ask_all(
        &self,
        votes: &mut InstanceVotes,
        timeout: Span,
        is_enough: impl Fn(&InstanceVotes) -> bool,
    ) -> Result<(), QueryError> {
        let (mut waited, mut backoff, mut retry_at) = (Span::default(), BACKOFF.0, LocalTime::default());
        let open = Open { nonce: self.session.nonce, name: &self.cluster.name };
        let mut buffer = vec![0; PAYLOAD_MAX];
        while !is_enough(votes) && waited < timeout {
            let now = clock::monotonic();
            if now >= retry_at {
                let servers = (0..).map_while(ServerId::from_index).zip(&self.cluster.servers);
                for (_, address) in servers.filter(|(server, _)| votes.of(*server).is_none()) {
                    // A server that cannot be sent to is silent, and the others may be enough.
                    drop(self.send_to(*address, |body| open.put(body)));
                }
                (retry_at, backoff) = (now.plus(backoff), sum(backoff, backoff).min(BACKOFF.1));
            }
            let until = retry_at.min(now.plus(Span::new(timeout.get() - waited.get())));
            poll::readable(self.socket.as_fd(), until)?;
            // Time during which this process was stopped does not count as the servers' silence.
            waited = sum(waited, clock::monotonic().min(until).since(now));
            match self.socket.recv_from(&mut buffer) {
                Ok((len, from)) => self.on_vote(votes, from, &buffer[..len])?,
                Err(error) if is_transient(error.kind()) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn on_vote(&self, votes: &mut InstanceVotes, from: SocketAddr, datagram: &[u8]) -> Result<(), QueryError> {
        let Some(server) = self.cluster.server_at(from) else { return Ok(()) };
        match open_server(datagram, self.principal, &self.cluster.key) {
            Ok(Opened::Body(envelope, body)) if envelope.session == self.session => match Challenge::of(body) {
                Some(challenge) => self.send_to(from, |body| challenge.proof().put(body))?,
                None => votes.record(server, envelope.instance),
            },
            Ok(Opened::OtherVersion(_, version)) => return Err(QueryError::Version { server, version }),
            _ => {}
        }
        Ok(())
    }

    fn poll_votes(&self, timeout: Span) -> Result<InstanceVotes, QueryError> {
        let mut votes = InstanceVotes::new(self.cluster.servers.len());
        self.ask_all(&mut votes, timeout, |votes| votes.majority().is_some())?;
        Ok(votes)
    }

    /// Waits for a majority to report the instance, unless the reader has one. A single server reports it with its
    /// first page.
    pub(super) fn find_instance(&mut self) -> Result<(), QueryError> {
        if self.instance == Instance::NONE && self.cluster.servers.len() > 1 {
            let votes = self.poll_votes(self.timeout)?;
            let outsider = votes.heard().find(|(_, named)| *named == Instance::NONE);
            let error = outsider.map_or(QueryError::Unreachable, |(server, _)| QueryError::NotMember(server));
            self.instance = votes.majority().ok_or(error)?;
        }
        Ok(())
    }

    /// Handles a reply from another instance. Unless a majority reports that instance, the server counts as no member.
    pub(super) fn on_other_instance(&self) -> Result<Received, QueryError> {
        if let Some(new) = self.poll_votes(self.server_timeout())?.majority().filter(|named| *named != self.instance) {
            return Err(QueryError::InstanceChanged(new));
        }
        let (request, reason) = (RequestNo::default(), Refusal::NotMember);
        Ok(Received::Refused(Refused { request, retry_after_us: 0, reason, is_final: false, detail: 0 }))
    }
}
