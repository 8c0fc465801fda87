//! Describes what each server waits for in a stuck schedule.
use ordain_protocol::log::stream::Stream;

use super::{Broken, World};

impl World {
    /// Builds the violation report for a stuck schedule.
    pub(super) fn stuck(&self, why: &str) -> Broken {
        let open = self.workload.asks.iter().filter(|ask| !ask.is_done);
        let open: Vec<_> = open.map(|ask| (ask.client, ask.start_ns, ask.tries)).collect();
        let held = |stream: &Stream| {
            let (first, last, next) = (stream.store.first(), stream.len(), stream.head_frame());
            let has_room = stream.store.has_room(self.settings.body_max);
            format!("{} holds {first}..={last} next {next} lacks {:?} room {has_room}", stream.id, stream.missing())
        };
        let blocked: Vec<_> = self
            .servers
            .iter()
            .map(|server| {
                (
                    server.replica.ledger().delivered(),
                    server.replica.blocked(),
                    server.replica.under_way(),
                    server.replica.changing(),
                    server.replica.streams().iter().map(held).collect::<Vec<_>>(),
                )
            })
            .collect();
        Broken {
            rule: "stuck",
            what: format!(
                "{why}, yet of {} entries delivered somewhere, servers have \
                 (delivered, blocked, in flight, change, streams) {blocked:?}; \
                 {} requests are open (client, start, calls): {open:?}; {:?}; {:?}; {:?}; {:?}",
                self.checks.ordered(),
                self.workload.open,
                self.users,
                self.disks,
                self.slow_disks,
                self.data,
            ),
        }
    }
}
