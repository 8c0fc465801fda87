//! A rejoin under load, on links that are long, or that lose, duplicate and reorder datagrams.
use ordain_protocol::ledger::Limits;
use ordain_protocol::replica::Replica;
use ordain_types::Span;

use super::{MS, Timed, US};
use crate::script::{A, B, C, LIMITS, Sim, Traffic};

const RECORDS: u64 = 60_000;
const FRAMES: usize = 32 << 20;

/// A cluster with full ledgers whose server C has died. Its links take `way`. `set` changes the servers' settings.
fn after_crash(way: u64, set: impl FnOnce(&mut Sim)) -> Timed {
    let mut sim = Sim::fresh(3, None);
    let retain_entries = usize::try_from(RECORDS).unwrap();
    sim.file = Some(Limits { retain_entries, retain_parts: 8 * retain_entries, ..LIMITS });
    sim.traffic = Traffic::All;
    sim.inflight = 8_192;
    sim.frame_bytes = FRAMES;
    set(&mut sim);
    for server in [A, B, C] {
        sim.restart(server);
    }
    let mut timed = Timed::of(sim.form(), 25 * US);
    while timed.sim.replicas[A].ledger().last_order().get() < RECORDS {
        for _ in 0..16 {
            timed.ask_without_turn(A);
        }
        timed.sim.wake_at[A] = 0;
        timed.run(timed.now + 100 * US);
    }
    timed.delay = vec![vec![Some(way); 3]; 3];
    // The servers measure the new round trip.
    timed.load(&[A], 2 * MS, 1_500 * MS + 40 * way);
    timed.lose(C);
    timed.load(&[A], MS, 100 * MS + 20 * way);
    timed
}

impl Timed {
    /// Restarts C while A gets a request `every` so often. Returns how long C takes to become a member.
    fn rejoin(&mut self, every: u64) -> u64 {
        let begun = self.now;
        let way = self.delay[A][B];
        self.replace(C);
        self.delay = vec![vec![way; 3]; 3];
        while !self.sim.replicas[C].is_member() {
            let states = || self.sim.replicas.iter().map(Replica::changing).collect::<Vec<_>>();
            assert!(self.now < begun + 20_000 * MS, "{:?}, {:?}", states(), self.sim.replicas[C].counters());
            self.load(&[A], every, 1);
        }
        let took = self.now - begun;
        self.fault_percent = 0;
        self.run(self.now + 100 * MS + 20 * way.unwrap());
        let [there, here] = [A, C].map(|server| self.sim.replicas[server].ledger());
        assert_eq!((here.last_order(), here.hash()), (there.last_order(), there.hash()));
        let records = |server: usize| {
            let ledger = self.sim.replicas[server].ledger();
            let orders = (ledger.retained_from().get()..=ledger.last_order().get()).map(ordain_types::OrderNo::new);
            orders.map(|order| ledger.record(order).map(|record| (record.ts(), record.tx())))
        };
        assert!(records(A).eq(records(C)));
        took
    }
}

#[test]
fn loss_costs_a_rejoin_little() {
    let [none, some, much] = [0, 2, 10].map(|percent| {
        let mut timed = after_crash(100 * US, |_| {});
        timed.fault_percent = percent;
        let took = timed.rejoin(50 * US);
        let counters = timed.sim.replicas[C].counters();
        assert_eq!((counters.given_up, counters.snapshots_taken), (0, 1));
        (took, counters.snapshot_retransmits)
    });
    let summary = format!("{none:?}, {some:?}, {much:?}");
    assert!(some.0 <= 2 * none.0 && much.0 <= 5 * none.0, "{summary}");
    // About 3,500 datagrams are needed, and a fifth of the requests or their answers are lost.
    assert!(none.1 == 0 && (1..1_000).contains(&much.1), "only what was lost is sent again: {summary}");
}

/// The stream grows by up to 2,000 frames a round trip, many more than one PULL brings.
#[ignore = "long"]
#[test]
fn a_rejoin_ends_at_any_distance() {
    for (way, percent, every) in [(10, 0, 50), (10, 10, 50), (100, 0, 100), (100, 2, 500)] {
        let mut timed = after_crash(way * MS, |_| {});
        timed.fault_percent = percent;
        let round_trips = timed.rejoin(every * US) / (2 * way * MS);
        assert!(
            round_trips < if percent == 0 { 40 } else { 5 * 40 },
            "{way} ms, {percent} %: {round_trips} round trips"
        );
    }
}

/// The logs hold far fewer frames than are written during a state transfer over a slow link. So clients are slowed down
/// for a part of the time.
#[test]
fn clients_are_slowed_down_only_while_the_transfer_needs_it() {
    let mut timed = after_crash(5 * MS, |sim| {
        sim.has_flow = true;
        sim.frame_bytes = 600_000;
    });
    timed.sim.set_failure_timeout(Span::millis(100));
    let begun = timed.now;
    let mut braked = Vec::new();
    timed.replace(C);
    timed.delay = vec![vec![Some(5 * MS); 3]; 3];
    while !timed.sim.replicas[C].is_member() {
        assert!(timed.now < begun + 10_000 * MS, "{:?}", timed.sim.replicas[C].counters());
        timed.load(&[A], 100 * US, MS);
        let is_copying = timed.sim.replicas[C].awaits_first_snapshot() || timed.sim.replicas[C].is_catching_up();
        if is_copying {
            braked.push([A, B].iter().any(|server| timed.sim.replicas[*server].flow().is_braking()));
        }
    }
    let releases = braked.windows(2).filter(|pair| pair[0] && !pair[1]).count();
    assert!(!braked[0] && releases > 0, "{braked:?}");
}
