//! Second copies and relays under heavy load: they repair losses, and add little to a queue that is merely long.
use super::{MS, Timed, US};
use crate::protocol::replica::Replica;
use crate::sim::script::{A, B, C, Lab};
use crate::types::Span;

const WAY: u64 = 50 * US;
/// Requests that fill a frame.
const FULL: u32 = 22;

/// A cluster with room for a heavy load, which knows its delays.
fn roomy(servers: usize) -> Timed {
    let mut lab = Lab::fresh(servers, None);
    lab.room = (8_192, 16 << 20);
    (0..servers).for_each(|server| lab.restart(server));
    let mut timed = Timed::of(lab.form(), WAY);
    timed.load(&Vec::from_iter(0..servers), 500 * US, 1_000 * MS);
    timed.run(timed.now + 5 * MS);
    timed
}

impl Timed {
    /// Gives a server the requests of so many full frames in one round.
    fn burst(&mut self, server: usize, frames: u32) {
        for _ in 0..frames * FULL {
            let waiter = u32::try_from(self.asked.len()).unwrap();
            self.asked.push((self.now, server));
            self.lab.ask_without_turn(server, Self::tx(waiter), u64::from(waiter) + 1, waiter);
        }
        self.lab.turn(server);
        self.collect();
    }

    /// Whether every server has delivered every entry.
    fn is_settled(&self) -> bool {
        self.lab.cores.iter().all(|core| core.ledger().delivered() == self.asked.len() as u64)
    }
}

/// Without a limit, each of the n - 1 servers that hold a frame sends it again, and the queues grow further.
#[test]
fn queues_longer_than_eta_do_not_multiply_the_frames() {
    for servers in [3, 7] {
        let mut timed = roomy(servers);
        timed.lab.insure(Span::millis(100));
        timed.delay = vec![vec![Some(15 * MS); servers]; servers];
        let before = timed.counters(|of| of.frames_accepted);
        for _ in 0..100 {
            (0..servers).for_each(|server| timed.burst(server, 2));
            timed.run(timed.now + MS);
        }
        timed.run(timed.now + 50 * MS);
        assert!(timed.is_settled());
        let needed = timed.counters(|of| of.frames_accepted) - before;
        let copies = timed.counters(|of| of.frames_again + of.frames_relayed);
        assert!(copies > 0 && copies * 4 < needed, "{servers} servers: {copies} copies of {needed} frames");
    }
}

#[test]
fn a_lost_burst_is_repaired_within_d() {
    let mut timed = roomy(3);
    let bound = timed.lab.cores[A].bound().unwrap().get();
    timed.delay[A][B] = None;
    timed.burst(A, 40);
    timed.delay[A][B] = Some(WAY);
    timed.run(timed.now + bound);
    assert!(timed.is_settled());
    assert_eq!(timed.counters(|of| of.suspicions), 0);
}

#[test]
fn a_burst_of_a_sender_that_died_reaches_the_last_server_within_d() {
    let mut timed = roomy(3);
    let bound = timed.lab.cores[C].bound().unwrap().get();
    timed.delay[A][C] = None;
    timed.burst(A, 40);
    (0..3).for_each(|other| timed.cut(A, other));
    timed.run(timed.now + bound);
    let held = |core: &Replica<u32>| core.streams()[A].len();
    assert_eq!(held(&timed.lab.cores[C]), held(&timed.lab.cores[A]));
}

#[test]
fn relays_carry_a_heavy_load_past_a_link_that_is_cut() {
    let mut timed = roomy(3);
    timed.cut(A, B);
    for _ in 0..200 {
        [A, B, C].into_iter().for_each(|server| timed.burst(server, 4));
        timed.run(timed.now + 250 * US);
    }
    timed.run(timed.now + 2 * MS);
    assert!(timed.is_settled());
    assert!(timed.lab.cores.iter().all(|core| core.configuration().unwrap().epoch.get() == 0));
}
