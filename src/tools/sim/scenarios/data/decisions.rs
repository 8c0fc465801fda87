//! The ledger's decisions in a cluster: through restarts and upgrades, and when memory is short (R-TELL, R-DERIVED).
use ordain_protocol::replica::Replica;
use ordain_types::{Cause, DATA_MAX, OrderNo, Participants, Refusal, Span};
use ordain_wire::Features;
use ordain_wire::data::votes;
use ordain_wire::data::voting::{Answer, Entry, LEDGER, List, Message, VERDICT_MAX, VerdictsRead, Vote};

use super::{ID, SOON, rejoin};
use crate::scenarios::durable::{all, among, heal, try_order};
use crate::script::{A, B, C, Sim};

const HELLO: Message<'_> = Message::Hello { replica: "a", process: 1 };

fn cluster() -> Sim {
    let mut sim = Sim::fresh(3, None);
    sim.journal = crate::scenarios::durable::ON;
    sim.data_limits = Some(ordain_protocol::ledger::DataLimits::LEAST_WITH_LONG_DATA);
    sim.data_max = DATA_MAX;
    sim.inflight = 16;
    sim.frame_bytes = 2 << 20;
    sim.form_with_disks()
}

/// Lets the next request be a message of the service.
fn prepare(sim: &mut Sim, message: Message<'_>) {
    sim.participant = votes::sequence_of(ID).unwrap().get();
    sim.data.clear();
    message.write(&mut sim.data);
}

fn say(sim: &mut Sim, request: u32, message: Message<'_>) -> Option<u64> {
    prepare(sim, message);
    try_order(sim, A, request, Span::millis(100), all)
}

fn call(sim: &mut Sim, request: u32) -> OrderNo {
    sim.participant = ID.get();
    sim.data.clear();
    OrderNo::new(try_order(sim, A, request, Span::secs(1), all).unwrap())
}

/// Says yes to the call after the position `after`. Each digest is 1, so the checksum equals the position.
fn vote(sim: &mut Sim, request: u32, after: u64, order: OrderNo, verdict: Option<&[u8]>) -> Option<u64> {
    let entry = Entry {
        order,
        calls: 1,
        participants: Participants::default(),
        answer: Answer::Yes { digest: 1, verdict },
        is_kept: true,
        is_news: false,
        read: VerdictsRead::default(),
        strangers: 0,
    };
    let mut entries = Vec::new();
    entry.write(&mut entries);
    say(sim, request, Message::Vote(Vote { replica: "a", after, checksum: after, entries: List::trusted(&entries) }))
}

/// The last number and the service's position, which all servers must agree on.
fn agreed(sim: &mut Sim) -> (u64, u64) {
    sim.run(SOON, all);
    let state = |replica: &Replica<u32>| {
        let ledger = replica.ledger();
        (ledger.last_order().get(), ledger.standing(ID).unwrap().decided, ledger.hash())
    };
    let (last, decided, _) = state(&sim.replicas[A]);
    assert!(sim.replicas.iter().all(|replica| state(replica) == state(&sim.replicas[A])));
    (last, decided)
}

#[test]
fn all_servers_append_the_same_decisions_after_a_state_transfer_and_after_a_power_cut() {
    let mut sim = cluster().with_rules();
    assert_eq!(say(&mut sim, 1, HELLO), Some(1));
    let [first, second, third] = [2, 3, 4].map(|request| call(&mut sim, request));
    assert_eq!((vote(&mut sim, 5, 0, first, None), agreed(&mut sim)), (Some(6), (7, 1)));

    rejoin(&mut sim, C);
    assert_eq!((vote(&mut sim, 6, 1, second, None), agreed(&mut sim)), (Some(8), (9, 2)));
    sim.cut_power();
    heal(&mut sim);
    assert_eq!((vote(&mut sim, 7, 2, third, None), agreed(&mut sim)), (Some(10), (11, 3)));
    assert_eq!(sim.replicas[C].ledger().record(OrderNo::new(11)).unwrap().sender(), Some(LEDGER));
}

#[test]
fn a_long_vote_is_decided_although_the_servers_admit_no_other_long_data() {
    let mut sim = cluster().with_rules();
    say(&mut sim, 1, HELLO).unwrap();
    let order = call(&mut sim, 2);
    assert_eq!((vote(&mut sim, 3, 0, order, Some(&[7; VERDICT_MAX])), agreed(&mut sim)), (Some(4), (5, 1)));

    sim.data[0] ^= 1;
    assert_eq!(try_order(&mut sim, A, 4, SOON, all), None);
    let (_, refused) = sim.refusals.last().unwrap();
    assert_eq!(Cause::of(refused.why, refused.detail), Some(Cause::DataTooLong));
}

#[test]
fn a_first_hello_waits_for_memory_and_no_later_message_does() {
    let mut sim = cluster().with_rules();
    sim.data = vec![1];
    assert_eq!(try_order(&mut sim, A, 1, Span::secs(1), all), Some(1));
    sim.run(SOON, all);
    sim.is_short = true;
    assert_eq!(say(&mut sim, 2, HELLO), None);
    assert!(sim.replicas.iter().all(|replica| replica.memory_lacking() > 0 && replica.ledger().role(ID).is_none()));

    sim.is_short = false;
    assert_eq!(try_order(&mut sim, A, 2, Span::secs(5), all), Some(2));
    sim.run(Span::secs(2), all);
    sim.is_short = true;
    assert_eq!(say(&mut sim, 3, HELLO), Some(4));
    assert_eq!((vote(&mut sim, 4, 0, OrderNo::new(1), None), agreed(&mut sim)), (Some(6), (7, 1)));
}

#[test]
fn no_message_is_admitted_until_all_servers_decide_calls() {
    let mut sim = cluster();
    sim.releases[C] = Features::BASELINE;
    sim.run(Span::millis(300), all);
    let mut sim = sim.with_rules();
    assert_eq!((say(&mut sim, 1, HELLO), sim.replicas[A].ledger().last_order().get()), (None, 0));
    let (_, refused) = sim.refusals.last().unwrap();
    assert!(refused.why == Refusal::Overloaded && !refused.is_final);

    sim.releases[C] = Features::ALL;
    sim.run(Span::millis(300), all);
    let now = sim.at(A);
    sim.replicas[A].poll_require(now);
    assert_eq!((say(&mut sim, 1, HELLO), agreed(&mut sim)), (Some(1), (2, 0)));
}

#[test]
fn a_message_that_is_stamped_again_is_decided_once() {
    let mut sim = cluster().with_rules();
    say(&mut sim, 1, HELLO).unwrap();
    sim.run(SOON, all);
    assert_eq!(try_order(&mut sim, C, 2, Sim::STEP, among(&[A, B])), None);
    assert_eq!(try_order(&mut sim, A, 2, Span::secs(2), among(&[A, B])), Some(3));
    sim.run_until(all, |sim| sim.replicas[C].counters().restamped > 0);
    sim.run(Span::millis(300), all);
    assert_eq!(agreed(&mut sim), (4, 0));
}
