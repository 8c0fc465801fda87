//! Which instance a reader believes ([`crate::client::instance_quorum`]).
//!
//! **How it asks.** With an OPEN to each server: every build answers that, and it costs a server no memory.

use std::net::SocketAddr;
use std::os::fd::AsFd as _;

use super::{Heard, QueryError, Reader, is_lull, sum};
use crate::client::instance_quorum::Census;
use crate::engine::{clock, poll};
use crate::types::{Instance, LocalTime, Refusal, RequestNo, ServerId, Span};
use crate::wire::address_validation::Challenge;
use crate::wire::client::{Open, Refused};
use crate::wire::{Opened, PAYLOAD_MAX, open_server};

/// The first and the longest pause before silent servers are asked again.
const ASK_AGAIN: (Span, Span) = (Span::millis(10), Span::millis(250));

impl Reader {
    /// Reads this instance. One server of it is then enough: use this to read the last survivor of a cluster.
    #[must_use]
    pub const fn with_instance(mut self, instance: Instance) -> Self {
        self.instance = instance;
        self
    }

    /// Continues a census of the servers until `is_enough`, or for `patience`. Pages that arrive meanwhile are lost.
    pub(crate) fn ask_all(
        &self,
        census: &mut Census,
        patience: Span,
        is_enough: impl Fn(&Census) -> bool,
    ) -> Result<(), QueryError> {
        let (mut waited, mut pause, mut again) = (Span::default(), ASK_AGAIN.0, LocalTime::default());
        let open = Open { nonce: self.session.nonce, name: &self.cluster.name };
        let mut buffer = vec![0; PAYLOAD_MAX];
        while !is_enough(census) && waited < patience {
            let now = clock::monotonic();
            if now >= again {
                let servers = (0..).map_while(ServerId::from_index).zip(&self.cluster.servers);
                for (_, address) in servers.filter(|(server, _)| census.of(*server).is_none()) {
                    // A server that cannot be sent to is silent, and the others may be enough.
                    drop(self.send_to(*address, |body| open.put(body)));
                }
                (again, pause) = (now.plus(pause), sum(pause, pause).min(ASK_AGAIN.1));
            }
            let until = again.min(now.plus(Span::new(patience.get() - waited.get())));
            poll::readable(self.socket.as_fd(), until)?;
            // Time during which this process was stopped does not count as the servers' silence.
            waited = sum(waited, clock::monotonic().min(until).since(now));
            match self.socket.recv_from(&mut buffer) {
                Ok((len, from)) => self.count(census, from, &buffer[..len])?,
                Err(error) if is_lull(error.kind()) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn count(&self, census: &mut Census, from: SocketAddr, datagram: &[u8]) -> Result<(), QueryError> {
        let Some(server) = self.cluster.server_at(from) else { return Ok(()) };
        match open_server(datagram, self.principal, &self.cluster.key) {
            Ok(Opened::Body(envelope, body)) if envelope.session == self.session => match Challenge::of(body) {
                Some(challenge) => self.send_to(from, |body| challenge.proof().put(body))?,
                None => census.note(server, envelope.instance),
            },
            Ok(Opened::OtherVersion(_, version)) => return Err(QueryError::Version { server, version }),
            _ => {}
        }
        Ok(())
    }

    fn census(&self, patience: Span) -> Result<Census, QueryError> {
        let mut census = Census::new(self.cluster.servers.len());
        self.ask_all(&mut census, patience, |census| census.majority().is_some())?;
        Ok(census)
    }

    /// Waits for a majority to name the instance, unless the reader has one. An only server names it with its first page.
    pub(super) fn find_instance(&mut self) -> Result<(), QueryError> {
        if self.instance == Instance::NONE && self.cluster.servers.len() > 1 {
            let census = self.census(self.timeout)?;
            let outsider = census.heard().find(|(_, named)| *named == Instance::NONE);
            let error = outsider.map_or(QueryError::Unreachable, |(server, _)| QueryError::NotMember(server));
            self.instance = census.majority().ok_or(error)?;
        }
        Ok(())
    }

    /// The server that is asked names another instance. Unless a majority does, it counts as no member.
    pub(super) fn other_instance(&self) -> Result<Heard, QueryError> {
        if let Some(new) = self.census(self.patience())?.majority().filter(|named| *named != self.instance) {
            return Err(QueryError::InstanceChanged(new));
        }
        let (request, reason) = (RequestNo::default(), Refusal::NotMember);
        Ok(Heard::Refused(Refused { request, retry_after_us: 0, reason, is_final: false, detail: 0 }))
    }
}
