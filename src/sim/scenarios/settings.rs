//! Scenarios of settings that are changed on one server after the other.
use crate::protocol::ledger::Limits;
use crate::protocol::replica::{Apart, Event, Replica, SnapshotReason};
use crate::sim::script::{A, B, C, LIMITS, Lab};
use crate::types::{OrderNo, Span};
use crate::wire::Features;
use crate::wire::frame::IdShare;

const WIDER: Limits = Limits { retain_entries: 200, sessions: 20, participants: 40, ..LIMITS };

/// Restarts a server with these limits. Returns true once all servers are members again.
fn restart(lab: &mut Lab, server: usize, file: Limits) -> bool {
    lab.file = Some(file);
    lab.restart(server);
    (0..50).any(|_| {
        lab.settle();
        lab.cores.iter().all(Replica::is_safe_to_stop)
    })
}

fn in_force(lab: &Lab) -> Vec<Limits> {
    lab.cores.iter().map(|core| *core.ledger().limits()).collect()
}

/// S51. R-LIMITS: new limits are in force once all members offer them, everywhere from one place of the order on.
#[test]
fn s51_limits_are_in_force_once_all_offer_them() {
    let mut lab = Lab::formed_with(3, LIMITS);
    lab.insure(Span::millis(100));
    lab.ask(A, 'a', 1);
    lab.pass_all();
    assert!(restart(&mut lab, C, WIDER) && restart(&mut lab, A, WIDER));
    assert_eq!(in_force(&lab), [LIMITS; 3]);
    // Revert half-way, and change a different limit.
    assert!(restart(&mut lab, C, Limits { participants: 3, ..LIMITS }));
    assert!(restart(&mut lab, B, WIDER));
    assert_eq!(in_force(&lab), [LIMITS; 3]);
    assert!(restart(&mut lab, C, WIDER));
    (0..200).for_each(|_| lab.settle());
    assert_eq!(in_force(&lab), [WIDER; 3]);
    // All servers lower the limits. Those with larger tables apply the lower limits too.
    for server in [B, C, A] {
        assert_eq!(in_force(&lab), [WIDER; 3]);
        assert!(restart(&mut lab, server, LIMITS));
    }
    (0..200).for_each(|_| lab.settle());
    assert_eq!(in_force(&lab), [LIMITS; 3]);
    lab.ask(B, 'b', 2);
    lab.pass_all();
    let stands = |core: &Replica<u32>| (core.ledger().delivered(), core.ledger().last_order(), core.ledger().hash());
    assert_eq!(stands(&lab.cores[A]).1, OrderNo::new(2));
    assert!(lab.cores.iter().all(|core| stands(core) == stands(&lab.cores[A])));
}

/// A server without enough memory for the limits in force joins later, instead of applying lower limits.
#[test]
fn who_has_no_memory_for_what_is_in_force_joins_once_it_has() {
    let mut lab = Lab::formed_with(3, WIDER);
    lab.insure(Span::millis(100));
    lab.ask(A, 'a', 1);
    lab.pass_all();
    lab.is_short = true;
    assert!(!restart(&mut lab, C, LIMITS));
    assert!(lab.events.iter().any(|(at, event)| {
        *at == C && matches!(event, Event::GaveUp { why: SnapshotReason::NoMemory { bytes } } if *bytes > 0)
    }));
    lab.is_short = false;
    (0..50).for_each(|_| lab.settle());
    assert!(lab.cores.iter().all(Replica::is_safe_to_stop));
    assert_eq!(in_force(&lab), [WIDER; 3]);
}

/// An older build compares all settings, and numbers entries by its own. While one takes part, a server with different
/// settings is kept out and is told why.
#[test]
fn while_an_older_build_takes_part_all_must_be_configured_alike() {
    let mut lab = Lab::formed_with(3, LIMITS);
    lab.insure(Span::millis(100));
    lab.ask(A, 'a', 1);
    lab.pass_all();
    lab.speaks = Features::NOTHING;
    assert!(restart(&mut lab, A, LIMITS), "it goes by what is in force");
    lab.speaks = Features::ALL;
    assert!(!restart(&mut lab, C, WIDER));
    let is_told = |server| {
        let told = |(at, event): &(usize, Event)| {
            *at == server && matches!(event, Event::SettingsDiffer { index: 0, why: Apart::Older, .. })
        };
        lab.events.iter().any(told)
    };
    assert!(is_told(B) && is_told(C));
    assert!(restart(&mut lab, C, LIMITS) && restart(&mut lab, A, LIMITS));
    assert!(restart(&mut lab, C, WIDER), "all speak of settings again");
}

/// All servers must have the same limits to form an instance.
#[test]
fn servers_with_other_limits_form_no_instance() {
    let mut lab = Lab::fresh(3, None);
    for (server, file) in [(A, LIMITS), (B, WIDER), (C, LIMITS)] {
        lab.file = Some(file);
        lab.restart(server);
    }
    (0..20).for_each(|_| lab.settle());
    assert!(lab.cores.iter().all(|core| core.configuration().is_none()));
    assert!(lab.events.iter().any(|(_, event)| matches!(event, Event::SettingsDiffer { why: Apart::Forming, .. })));
}

/// An older build would number what the quota refuses.
#[test]
fn a_quota_waits_for_the_last_upgrade_and_then_keeps_older_builds_out() {
    let mut lab = Lab::formed_with(3, LIMITS);
    lab.insure(Span::millis(100));
    let mut requests = ('a'..).zip(1..);
    let mut has_quota = |lab: &mut Lab| {
        (0..50).for_each(|_| lab.settle());
        let (tx, request) = requests.next().unwrap();
        lab.ask(A, tx, request);
        lab.settle();
        assert_eq!(lab.cores[B].ledger().last_order().get(), request);
        lab.cores[B].ledger().has_quota()
    };
    let (newer, older) = (lab.speaks, lab.speaks.without(Features::QUOTA));
    let start = |lab: &mut Lab, server, speaks, percent| {
        (lab.speaks, lab.id_share) = (speaks, IdShare::percent(percent).unwrap());
        restart(lab, server, LIMITS)
    };
    assert!(start(&mut lab, C, older, 100) && start(&mut lab, A, newer, 50) && !has_quota(&mut lab));
    assert!(start(&mut lab, C, newer, 50) && has_quota(&mut lab));
    assert!(!start(&mut lab, C, older, 100) && has_quota(&mut lab));
    assert!(lab.events.iter().any(|(_, event)| matches!(event, Event::PeerTooOld { server } if server.index() == C)));
    assert!(start(&mut lab, C, newer, 100) && start(&mut lab, A, newer, 100) && !has_quota(&mut lab));
    assert!(start(&mut lab, C, older, 100));
}
