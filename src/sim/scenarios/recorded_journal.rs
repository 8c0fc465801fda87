//! Every release must recover the journal in `tests/cases/journal-v1`. Never record it again: add another beside it.
//!
//! Server 1 of 3 wrote it, over three processes. It has every kind of record: a discarded instance, a checkpoint, an
//! epoch change, a checkpoint after a gap that was never finished, and a torn tail.

use std::collections::BTreeSet;
use std::path::Path;

use crate::journal::{Dir, Journal};
use crate::protocol::journal::Options;
use crate::protocol::journal::record::{Kind, Record};
use crate::sim::script::{A, Sim};
use crate::types::{OrderNo, ServerId};

#[test]
fn the_recorded_journal_of_version_1_recovers() {
    let (dir, _) = Dir::open_read_only(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cases/journal-v1")).unwrap();
    let mut journal = Journal::open(dir, ServerId::default(), |_, _| {}).unwrap();
    let mut kinds = BTreeSet::new();
    let mut note = |record: Record<'_>| {
        kinds.insert(record.kind as u8);
        true
    };
    journal.read(&mut note).unwrap();
    assert!(kinds.into_iter().eq(Kind::Start as u8..Kind::Discard as u8));

    let mut sim = Sim::fresh(3, None);
    // The recording used the first seeds, and a process must not have the incarnation of a predecessor.
    (0..10).for_each(|_| sim.restart(A));
    let (now, replica) = (sim.at(A).local, &mut sim.replicas[A]);
    replica.set_journal(Options::default());
    let recovered = replica.recover(now, |visit| journal.read(visit).unwrap(), |_| true).unwrap();
    let name = |order| char::from(replica.ledger().record(OrderNo::new(order)).unwrap().tx().bytes()[0]);
    let order: String = (1..=recovered.last_order.get()).map(name).collect();
    assert_eq!(
        (recovered.instance.get(), recovered.epoch.get(), order.as_str()),
        (0x88dc_97e5_aab5_fe3d, 4, "abcdefghijk")
    );
    assert!(recovered.is_heir);
}
