//! Chooses the principals that an interval names: those with the most requests and bytes, and those that fare worst.
//!
//! **Limits**: [`BUSIEST`] for each of requests and bytes, and one for each kind of trouble.
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ordain_hist::activity::{Activity, Client};
use ordain_stats::metrics::{NAME_WORDS, SHARES, Supervisor};
use ordain_types::Principal;

use crate::reporting::client_table::{Table, Totals};

const BUSIEST: usize = 2;
/// The hosts of clients with a shorter round trip and without loss are not named.
const FAR_US: u64 = 1_000;

#[derive(Debug)]
pub(super) struct Clients {
    tables: Vec<Table>,
    /// The rows of all tables at the end of the last interval.
    before: Vec<Totals>,
}

impl Clients {
    pub(super) fn new(tables: Vec<Table>) -> Self {
        let before = vec![Totals::default(); tables.iter().flat_map(Table::read).count()];
        Self { tables, before }
    }

    /// Writes the clients of the interval into `activity`, and publishes the busiest in `supervisor`.
    pub(super) fn end(
        &mut self,
        supervisor: &Supervisor,
        mut name_of: impl FnMut(Principal) -> String,
        activity: &mut Activity,
    ) {
        let all = self.increases();
        activity.requests = all.values().map(|client| client.requests).sum();
        activity.bytes = all.values().map(|client| client.bytes).sum();
        let leaders = |count: usize, measure: fn(&Client) -> u64| {
            let mut ranked: Vec<_> = all.iter().filter(|(_, client)| measure(client) > 0).collect();
            ranked.sort_by_key(|(_, client)| Reverse(measure(client)));
            ranked.into_iter().take(count).map(|(principal, _)| *principal)
        };
        let busiest = |count| leaders(count, |it| it.requests).chain(leaders(count, |it| it.bytes));
        let mut named = |principal: Principal| Client { name: name_of(principal), ..all[&principal].clone() };

        let published: BTreeSet<Principal> = busiest(SHARES / 2).collect();
        publish(&published.into_iter().map(&mut named).collect::<Vec<_>>(), activity.ms, supervisor);
        let mut logged: BTreeSet<Principal> = busiest(BUSIEST).collect();
        logged.extend(leaders(1, |client| client.refused));
        logged.extend(leaders(1, |client| client.lost));
        logged.extend(leaders(1, |client| client.round_trip_us));
        activity.clients = logged.into_iter().map(named).collect();
    }

    /// What each principal has done since the last call, without its name.
    fn increases(&mut self) -> BTreeMap<Principal, Client> {
        let mut all: BTreeMap<Principal, Client> = BTreeMap::new();
        for (row, before) in self.tables.iter().flat_map(Table::read).zip(&mut self.before) {
            let Some((who, now)) = row else { continue };
            let then = if before.generation == now.generation { *before } else { Totals::default() };
            *before = now;
            let datagrams = now.datagrams.saturating_sub(then.datagrams);
            let refused = now.refused.saturating_sub(then.refused);
            if datagrams == 0 && refused == 0 {
                continue;
            }
            let client = all.entry(who.principal).or_default();
            client.requests += now.requests.saturating_sub(then.requests);
            client.bytes += now.bytes.saturating_sub(then.bytes);
            client.refused += refused;
            // Of a principal's hosts, the one with the worst link speaks for it.
            let lost = now.lost.saturating_sub(then.lost);
            let round_trip_us = if now.probes > then.probes { now.round_trip.get() / 1_000 } else { 0 };
            if lost > client.lost || round_trip_us > client.round_trip_us.max(FAR_US) {
                client.host = who.host.to_string();
            }
            if lost > client.lost {
                client.lost = lost;
                client.got = datagrams;
            }
            client.round_trip_us = client.round_trip_us.max(round_trip_us);
        }
        all
    }
}

/// Publishes the rates of clients over so many milliseconds.
fn publish(clients: &[Client], ms: u64, supervisor: &Supervisor) {
    let nobody = Client::default();
    for (index, name_cells) in supervisor.top_name.chunks(NAME_WORDS).enumerate() {
        let client = clients.get(index).unwrap_or(&nobody);
        let mut bytes = client.name.bytes();
        for cell in name_cells {
            cell.set(u64::from_le_bytes(std::array::from_fn(|_| bytes.next().unwrap_or(0))));
        }
        supervisor.top_requests_per_s[index].set(client.requests * 1_000 / ms);
        supervisor.top_bytes_per_s[index].set(client.bytes * 1_000 / ms);
    }
}
