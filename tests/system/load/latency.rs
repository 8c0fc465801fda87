//! The latency of a light load on an emulated network.
use ordain::types::Span;

use crate::retry::until_undisturbed;
use crate::support::load::{Load, SERVED, has_ordered};
use crate::support::network::on_wan;
use crate::support::{Cluster, STEADY};
use crate::wan::CLIENTS;

/// An answer needs one round trip between the servers, and the client's own.
#[ignore = "long"]
#[test]
fn round_trips_show_in_the_latency() {
    on_wan(|wan| {
        wan.set(&[1, 2, 3], &[1, 2, 3], Span::millis(2), 0.0).unwrap();
        let cluster = Cluster::start_on(wan, 3, &["ledger.profile=laptop", STEADY]);
        for (to_clients_ms, least_us) in [(0, 4_000.0), (3, 10_000.0), (0, 4_000.0)] {
            wan.set(&[CLIENTS], &[1, 2, 3], Span::millis(to_clients_ms), 0.0).unwrap();
            until_undisturbed(|| {
                let report =
                    Load::start(&cluster, &["--rate", "200", "--warmup", "200ms", "--duration", "1s"]).report();
                let median = report["latency_us"]["p50"].as_f64().unwrap();
                assert!(median >= least_us, "{report}");
                (has_ordered(&report, SERVED) && median < least_us + 4_000.0, report)
            });
        }
        assert_eq!(wan.overflows(), 0);
    });
}
