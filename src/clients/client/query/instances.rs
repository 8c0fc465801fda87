//! Which instance a reader trusts ([`ordain_session::instance_quorum`]).
//!
//! It polls the servers with an OPEN, which costs a server no memory.

use std::os::fd::AsFd as _;

use ordain_os::{clock, poll};
use ordain_session::instance_quorum::InstanceReports;
use ordain_types::{Instance, LocalTime, OrderNo, Refusal, RequestNo, ServerId, Span};
use ordain_wire::PAYLOAD_MAX;
use ordain_wire::client::{Open, Refused, ToClient};
use ordain_wire::history::Landmark;

use super::error::QueryError;
use super::link::Heard;
use super::reader::{OtherInstance, Reader, Received, sum};
use crate::connector::{Connector, in_family};

/// The first and the longest pause before silent servers are asked again.
const PAUSE_MIN: Span = Span::millis(10);
const PAUSE_MAX: Span = Span::millis(125);
/// A time that has always passed.
const AT_ONCE: LocalTime = LocalTime::new(0);

impl Reader {
    /// Reads only from this instance. One server of it is then enough, so this can read from the last survivor of a
    /// cluster.
    #[must_use]
    pub const fn with_instance(mut self, instance: Instance) -> Self {
        self.instance = instance;
        self
    }

    /// Polls the servers for their instance until `is_enough`, or for `timeout`. Pages that arrive meanwhile are lost.
    #[doc(hidden)]
    pub fn ask_all(
        &mut self,
        reports: &mut InstanceReports,
        timeout: Span,
        is_enough: impl Fn(&InstanceReports) -> bool,
    ) -> Result<(), QueryError> {
        let mut waited = Span::default();
        let mut backoff = PAUSE_MIN;
        let mut retry_at = AT_ONCE;
        let name = self.link.cluster.name.clone();
        let session = self.link.session;
        let open = Open { nonce: session.nonce, name: &name };
        let mut buffer = vec![0; PAYLOAD_MAX];
        while !is_enough(reports) && waited < timeout {
            let now = clock::monotonic();
            if now >= retry_at {
                let servers = (0..self.link.cluster.servers.len()).filter_map(ServerId::from_index);
                for server in servers.filter(|server| reports.of(*server).is_none()) {
                    // A server that cannot be sent to is silent, and the others may be enough.
                    drop(self.send_to(server, |body| Landmark::NONE.put_for(body, session).and(open.put(body))));
                    self.timeouts.on_poll(server);
                }
                retry_at = now.plus(backoff);
                backoff = sum(backoff, backoff).min(PAUSE_MAX);
            }
            let time_left = Span::new(timeout.get() - waited.get());
            let until = retry_at.min(now.plus(time_left));
            poll::readable(self.link.as_fd(), until)?;
            // Time during which this process was stopped does not count as the servers' silence.
            waited = sum(waited, clock::monotonic().min(until).since(now));
            if let Some((Some(server), datagram)) = self.link.receive(&mut buffer)? {
                self.timeouts.on_poll_reply(server);
                self.on_instance_report(reports, server, datagram)?;
            }
        }
        Ok(())
    }

    /// Records the instance that a server names. If that is not the reader's, also notes whether it continues the
    /// reader's without a loss.
    fn on_instance_report(
        &mut self,
        reports: &mut InstanceReports,
        server: ServerId,
        datagram: &[u8],
    ) -> Result<(), QueryError> {
        match self.link.read(server, datagram, &mut self.plain) {
            Heard::Messages(instance, mut messages) => {
                reports.record(server, instance);
                let is_lossless = messages.find_map(|(_, message)| match message {
                    ToClient::History(history) => {
                        let ancestry = history.ancestry();
                        if reports.majority() == Some(instance) {
                            self.link.superseded.add_all(&ancestry);
                        }
                        let own = self.instance;
                        Some(ancestry.has(own) && ancestry.first_loss(own, OrderNo::default()).is_none())
                    }
                    // No HISTORY came before it, so nothing shows that this instance is a successor.
                    ToClient::Opened(_) => Some(false),
                    _ => None,
                });
                if let Some(is_lossless) = is_lossless
                    && instance != self.instance
                {
                    self.other = OtherInstance { instance, is_lossless };
                }
            }
            Heard::OtherVersion(version) => return Err(QueryError::Version { server, version }),
            _ => {}
        }
        Ok(())
    }

    fn collect_reports(&mut self, timeout: Span) -> Result<InstanceReports, QueryError> {
        let mut reports = InstanceReports::new(self.link.cluster.servers.len());
        self.ask_all(&mut reports, timeout, |reports| reports.majority().is_some())?;
        Ok(reports)
    }

    /// Waits for a majority to report the instance, unless the reader has one. A single server reports it with its
    /// first page.
    pub(super) fn find_instance(&mut self) -> Result<(), QueryError> {
        if self.instance == Instance::NONE && self.link.cluster.servers.len() > 1 {
            let reports = self.collect_reports(self.timeout)?;
            let outsider = reports.heard().find(|(_, named)| *named == Instance::NONE);
            let error = outsider.map_or(QueryError::Unreachable, |(server, _)| QueryError::NotMember(server));
            self.instance = reports.majority().ok_or(error)?;
            self.answered = Some(clock::monotonic());
        }
        Ok(())
    }

    /// Handles a reply from another instance. Unless a majority reports that instance, the server counts as no member.
    /// The reader has no position, so it follows only a successor that has lost nothing.
    pub(super) fn on_other_instance(&mut self) -> Result<Received, QueryError> {
        let majority = self.collect_reports(self.server_timeout())?.majority();
        // During that poll, `on_instance_report` has stored in `self.other` what the servers say of the other instance.
        let OtherInstance { instance, is_lossless } = self.other;
        if majority == Some(instance) && instance != self.instance {
            if !is_lossless {
                return Err(QueryError::InstanceChanged(instance));
            }
            self.instance = instance;
        }
        // The query is still unanswered, whether or not the instance was adopted. So the reader makes up a refusal on
        // which `with_failover` tries again.
        let request = RequestNo::default();
        let reason = Refusal::NotMember;
        Ok(Received::Refused(Refused { request, retry_after_us: 0, reason, is_final: false, detail: 0 }))
    }
}

impl Connector {
    /// Finds out at which of their addresses the servers answer, for a command that asks each of them only once.
    #[doc(hidden)]
    pub fn probed(mut self) -> Self {
        let addresses_max = self.hosts.iter().map(|host| host.addresses.len()).max().unwrap_or(0).min(8);
        let mut reports = InstanceReports::new(self.hosts.len());
        let wait = Span::millis(300 * addresses_max as u64);
        if addresses_max <= 1 {
            return self;
        }
        // If the probe fails, the first addresses stay, and the command reports what is wrong.
        let without_lookups = Self { has_threads: false, ..self.clone() };
        let Ok(mut reader) = without_lookups.reader(wait) else { return self };
        let Ok(()) = reader.ask_all(&mut reports, wait, InstanceReports::is_complete) else { return self };
        let Some((first, _)) = reports.heard().next() else { return self };

        // The command has one socket, so all addresses must be of one family.
        let found = &reader.cluster().servers;
        let is_ipv4 = found[first.index()].is_ipv4();
        let mut servers = in_family(&self.hosts, is_ipv4).unwrap_or(self.cluster.servers);
        for index in reports.heard().map(|(server, _)| server.index()) {
            if found[index].is_ipv4() == servers[index].is_ipv4() {
                servers[index] = found[index];
            }
        }
        self.cluster.servers = servers;
        self
    }
}
