//! Counts the traffic of each principal on each host, and measures the round trip to it, for the interval logs.
//!
//! **How the round trip is measured.** A client that sends requests gets a CHALLENGE now and then, as for the renewal
//! of its address, and every client answers that at once. A busy client answers late, so the shortest of the last
//! [`PROBES_KEPT`] round trips counts.
//! **Limits**: [`ROWS`] clients. A new one replaces the one of its set that has been silent for the longest, so a busy
//! one stays. One probe in [`PROBE_ANY_EVERY`].
use std::net::SocketAddr;

use ordain_types::{LocalTime, Span};
use ordain_wire::address_validation::Challenge;

use super::Ingress;
use super::address_validation::Caller;
use crate::messages::Reply;
use crate::reporting::client_table::{Client, ROWS, SharedRow, Table};

const WAYS: usize = 4;
const PROBES_KEPT: usize = 4;
/// A client is probed after both this time and this many datagrams, so that probes add little to its traffic.
const PROBE_EVERY: Span = Span::millis(500);
const PROBE_AFTER_DATAGRAMS: u32 = 8;
const PROBE_ANY_EVERY: Span = Span::millis(60);
/// A probe is taken for lost after this time. Until then none follows, because a PROOF does not say which it answers.
const PROBE_TIMEOUT: Span = Span::secs(2);

/// The part of a row that only the ingress needs.
#[derive(Clone, Copy, Debug, Default)]
struct Row {
    client: Option<Client>,
    seen_at: LocalTime,
    probed_at: LocalTime,
    /// The port from which the answer to the last probe is awaited.
    probed_port: Option<u16>,
    datagrams_since_probe: u32,
    round_trips: [Option<Span>; PROBES_KEPT],
}

/// What to do after a datagram with requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Probe {
    Send,
    NotDue,
}

/// The ingress's end.
#[derive(Debug)]
pub(super) struct Traffic {
    rows: Box<[Row]>,
    table: Table,
    next_probe_at: LocalTime,
}

impl Traffic {
    pub(super) const BYTES: usize = ROWS * (size_of::<Row>() + size_of::<SharedRow>());

    pub(super) fn new() -> Self {
        Self { rows: vec![Row::default(); ROWS].into(), table: Table::new(), next_probe_at: LocalTime::default() }
    }

    /// The index of a caller's row, which is made if there is none.
    #[inline(always)]
    fn row_of(&mut self, caller: Caller, now: LocalTime) -> usize {
        let client = Client { principal: caller.principal, host: caller.address.ip() };
        // A principal is a digest, and the hosts of a network differ in their last byte.
        let last_byte = match caller.address {
            SocketAddr::V4(address) => address.ip().octets()[3],
            SocketAddr::V6(address) => address.ip().octets()[15],
        };
        let first = usize::from(caller.principal.get().to_le_bytes()[0] ^ last_byte) * WAYS % ROWS;
        let found = (first..first + WAYS).find(|index| self.rows[*index].client == Some(client));
        let index = found.unwrap_or_else(|| self.admit(client, first, now));
        self.rows[index].seen_at = now;
        index
    }

    #[cold]
    fn admit(&mut self, client: Client, first: usize, now: LocalTime) -> usize {
        let index = (first..first + WAYS).min_by_key(|index| self.rows[*index].seen_at).unwrap_or(first);
        self.rows[index] = Row { client: Some(client), probed_at: now, ..Row::default() };
        self.table.row(index).give_to(client);
        index
    }

    /// Counts a datagram whose body has been read.
    #[inline(always)]
    fn on_datagram(&mut self, caller: Caller, requests: u64, bytes: usize, now: LocalTime) -> Probe {
        let index = self.row_of(caller, now);
        let shared = self.table.row(index);
        shared.requests.add(requests);
        shared.bytes.add(bytes as u64);
        shared.datagrams.add(1);
        // A subscriber takes a CHALLENGE as a sign that it has lost pages, so only senders are probed.
        if requests == 0 {
            return Probe::NotDue;
        }
        let row = &mut self.rows[index];
        row.datagrams_since_probe = row.datagrams_since_probe.saturating_add(1);
        let pause = if row.probed_port.is_some() { PROBE_TIMEOUT } else { PROBE_EVERY };
        let is_due = now.since(row.probed_at) >= pause && row.datagrams_since_probe >= PROBE_AFTER_DATAGRAMS;
        if !is_due || now < self.next_probe_at {
            return Probe::NotDue;
        }
        row.probed_at = now;
        row.probed_port = Some(caller.address.port());
        row.datagrams_since_probe = 0;
        self.next_probe_at = now.plus(PROBE_ANY_EVERY);
        Probe::Send
    }

    /// Counts the datagrams that a client's packet numbers have skipped.
    #[cold]
    pub(super) fn on_lost(&mut self, caller: Caller, count: u64, now: LocalTime) {
        let index = self.row_of(caller, now);
        self.table.row(index).lost.add(count);
    }

    #[cold]
    pub(super) fn on_refused(&mut self, caller: Caller, now: LocalTime) {
        let index = self.row_of(caller, now);
        self.table.row(index).refused.add(1);
    }

    /// Takes a PROOF that has reached this host at `arrived`. Returns the client's round trip, if it answers a probe
    /// and enough have been answered.
    #[cold]
    pub(super) fn on_proof(&mut self, caller: Caller, arrived: LocalTime) -> Option<Span> {
        let index = self.row_of(caller, arrived);
        let row = &mut self.rows[index];
        if row.probed_port != Some(caller.address.port()) {
            return None;
        }
        row.probed_port = None;
        row.round_trips.rotate_right(1);
        row.round_trips[0] = Some(arrived.since(row.probed_at));
        // `None` is the least, so a new client has no round trip yet.
        let shortest = row.round_trips.into_iter().min().flatten()?;
        let shared = self.table.row(index);
        shared.round_trip_ns.set(shortest.get());
        shared.probes.add(1);
        Some(shortest)
    }
}

impl Ingress {
    /// For the simulator, whose scripts decide on every datagram and run.
    pub(crate) fn without_measuring(self) -> Self {
        Self { is_measuring: false, ..self }
    }

    /// The counts of each client, for another thread to read.
    pub(crate) fn traffic(&self) -> Table {
        self.traffic.table.clone()
    }

    /// Counts a datagram that has been read, and probes its sender if that is due.
    #[inline(always)]
    pub(super) fn count_datagram(&mut self, from: Reply, body_len: usize) {
        let requests = std::mem::take(&mut self.requests_read);
        if !self.is_measuring {
            return;
        }
        self.sampler.count(requests, self.now);
        let caller = Caller::of(&from);
        let probe = self.traffic.on_datagram(caller, requests, body_len, self.now);
        if probe == Probe::Send && self.challenges.len() < self.challenges.capacity() {
            std::hint::cold_path();
            self.challenges.push((from, Challenge { cookie: self.addresses.cookie(caller, self.now) }));
        }
    }
}

#[cfg(test)]
mod tests {
    use ordain_types::Principal;

    use super::*;

    fn caller(principal: u64) -> Caller {
        Caller { address: ([127, 0, 0, 9], 4_000).into(), principal: Principal::new(principal) }
    }

    const fn at(ms: u64) -> LocalTime {
        LocalTime::new(Span::millis(ms).get())
    }

    #[test]
    fn a_busy_client_keeps_its_counts_among_more_clients_than_rows() {
        let mut traffic = Traffic::new();
        for ms in 1..=5_000 {
            traffic.on_datagram(caller(7), 3, 100, at(ms));
            traffic.on_datagram(caller(1_000 + ms), 1, 50, at(ms));
        }
        let (client, totals) = traffic.table.read().flatten().find(|(client, _)| client.principal.get() == 7).unwrap();
        assert_eq!((client.host, totals.requests, totals.bytes), (caller(7).address.ip(), 15_000, 500_000));
    }

    #[test]
    fn only_senders_are_probed_and_a_late_answer_is_no_slow_link() {
        let mut traffic = Traffic::new();
        let mut delays = [30, 900, 30, 30, 900].into_iter();
        let mut measured = Vec::new();
        for ms in 1..=2_600 {
            assert_eq!(traffic.on_datagram(caller(1), 0, 50, at(ms)), Probe::NotDue);
            if traffic.on_datagram(caller(2), 1, 50, at(ms)) == Probe::Send {
                measured.push(traffic.on_proof(caller(2), at(ms + delays.next().unwrap())));
            }
        }
        assert_eq!(measured, [None, None, None, Some(Span::millis(30)), Some(Span::millis(30))]);
        assert_eq!(traffic.on_proof(caller(2), at(3_000)), None, "it answers no probe");
    }
}
