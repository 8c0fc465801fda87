//! The counts of each client of an ingress, shared with the supervisor.
//!
//! **Invariants**: only the ingress writes its [`Table`]. A reader never gets one client's counts under another's name.
//! **Not here**: what is counted, and who gets a row (`ingress::traffic`).
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};

use ordain_stats::cells::{Counter, Gauge};
use ordain_types::{Principal, Span};

pub(crate) const ROWS: usize = 512;

/// A principal on a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Client {
    pub(crate) principal: Principal,
    pub(crate) host: IpAddr,
}

/// What a client has done since it got its row.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    /// Differs whenever the row has been given out again.
    pub(crate) generation: u64,
    pub(crate) requests: u64,
    pub(crate) bytes: u64,
    pub(crate) datagrams: u64,
    pub(crate) lost: u64,
    pub(crate) refused: u64,
    pub(crate) probes: u64,
    pub(crate) round_trip: Span,
}

/// The counts of one client.
#[derive(Debug, Default)]
pub(crate) struct SharedRow {
    /// Odd while the row is given to another client; 0 if it never had one.
    generation: Gauge,
    principal: Gauge,
    host: [Gauge; 2],
    pub(crate) requests: Counter,
    pub(crate) bytes: Counter,
    pub(crate) datagrams: Counter,
    pub(crate) lost: Counter,
    pub(crate) refused: Counter,
    pub(crate) probes: Counter,
    pub(crate) round_trip_ns: Gauge,
}

impl SharedRow {
    #[expect(clippy::cast_possible_truncation, reason = "the two halves")]
    pub(crate) fn give_to(&self, client: Client) {
        let generation = self.generation.get();
        self.generation.set(generation + 1);
        // Release: nothing below is seen before the odd generation; its partner is the second fence in `read`.
        fence(Ordering::Release);
        let host = match client.host {
            IpAddr::V4(host) => host.to_ipv6_mapped().to_bits(),
            IpAddr::V6(host) => host.to_bits(),
        };
        self.principal.set(client.principal.get());
        self.host[0].set((host >> 64) as u64);
        self.host[1].set(host as u64);
        for counter in [&self.requests, &self.bytes, &self.datagrams, &self.lost, &self.refused, &self.probes] {
            counter.set(0);
        }
        // Release: all of the above is seen before the even generation; its partner is the first fence in `read`.
        fence(Ordering::Release);
        self.generation.set(generation + 2);
    }

    /// `None` if the row has no client, or gets another one meanwhile.
    fn read(&self) -> Option<(Client, Totals)> {
        let generation = self.generation.get();
        if generation == 0 || generation % 2 == 1 {
            return None;
        }
        // Acquire: its partner is the second fence in `give_to`.
        fence(Ordering::Acquire);
        let host = Ipv6Addr::from_bits(u128::from(self.host[0].get()) << 64 | u128::from(self.host[1].get()));
        let client = Client { principal: Principal::new(self.principal.get()), host: host.to_canonical() };
        let totals = Totals {
            generation,
            requests: self.requests.get(),
            bytes: self.bytes.get(),
            datagrams: self.datagrams.get(),
            lost: self.lost.get(),
            refused: self.refused.get(),
            probes: self.probes.get(),
            round_trip: Span::new(self.round_trip_ns.get()),
        };
        // Acquire: its partner is the first fence in `give_to`.
        fence(Ordering::Acquire);
        (self.generation.get() == generation).then_some((client, totals))
    }
}

/// The counts of one ingress.
#[derive(Clone, Debug)]
pub(crate) struct Table(Arc<[SharedRow; ROWS]>);

impl Table {
    pub(crate) fn new() -> Self {
        let rows: Arc<[SharedRow]> = (0..ROWS).map(|_| SharedRow::default()).collect();
        Self(rows.try_into().expect("it has that many rows"))
    }

    /// A row, for the ingress to write.
    #[inline(always)]
    pub(crate) fn row(&self, index: usize) -> &SharedRow {
        &self.0[index]
    }

    /// Every row, always in the same order.
    pub(crate) fn read(&self) -> impl Iterator<Item = Option<(Client, Totals)>> {
        self.0.iter().map(SharedRow::read)
    }
}
