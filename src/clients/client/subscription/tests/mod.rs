//! The subscription's logic under faults. The [`World`] checks every transaction that is handed out.
//!
//! **Why not in the simulator.** These need a server in a chosen state, or bound the time and datagrams that it costs.
mod world;

use ordain_types::{Instance, ParticipantSeq, Refusal, ServerId, Span};
use ordain_wire::client::{Fault, Refused};
use ordain_wire::data::read::PAGE_CHARGE;

use self::world::{BUFFER, HERE, MS, State, US, World};
use super::{Position, SubscriptionError};

const OTHER: Instance = Instance::new(8);

const fn at(seq: u64) -> Position {
    Position::new(HERE, ParticipantSeq::new(seq))
}

/// A subscriber that has been following a thousand transactions a second.
fn following(seed: u64) -> World {
    let mut world = World::new(seed, Position::START, 0);
    world.interval = MS;
    world.run(300 * MS);
    world
}

#[test]
fn every_transaction_comes_once_and_in_order_whatever_fails() {
    for seed in 0..60 {
        let mut world = World::new(seed, Position::START, 100);
        world.round_trip = [50 * US, MS, 30 * MS][world.random.usize(..3)];
        world.loss = [0, 2, 10, 30][world.random.usize(..4)];
        world.path_max = [1_472, 1_472, 1_300, 600][world.random.usize(..4)];
        world.acked = Some(0);
        world.batch_max = world.random.usize(1..40);
        for _ in 0..12 {
            world.interval = [0, MS, 40 * MS][world.random.usize(..3)];
            let end = world.end;
            let not_member = State::Refuses(Refusal::NotMember, 0);
            let faults =
                [State::Dead, State::Lagging(end), State::Stalled(end), State::Draining, State::Full, not_member];
            world.states[world.random.usize(..3)] = world.random.choice(faults).unwrap();
            world.states[world.random.usize(..3)] = State::Up;
            match world.random.u8(..6) {
                0 => world.restart(),
                1 => {
                    let away = world.random.u64(..900 * MS);
                    world.pass(world.now + away, false);
                }
                _ => world.machine.ack(world.machine.position()).unwrap(),
            }
            let long = world.random.u64(..300 * MS);
            world.run(long);
        }
        // One good server is enough, once the instance is known.
        world.states[world.random.usize(..3)] = State::Up;
        if world.machine.position().instance == Instance::NONE {
            world.states = Default::default();
        }
        world.interval = 0;
        world.catch_up();
        world.machine.ack(world.machine.position()).unwrap();
        world.until(|world| world.machine.is_acked()).unwrap();
        assert_eq!(world.acked, Some(world.end - 1), "seed {seed}");
    }
}

#[test]
fn loss_costs_little_at_any_distance() {
    for round_trip in [200 * US, 20 * MS, 200 * MS] {
        let [none, some, much] = [0, 2, 10].map(|loss| {
            let mut world = World::new(1, at(0), 20_000);
            world.round_trip = round_trip;
            world.loss = loss;
            (world.catch_up(), world.served)
        });
        let case = format!("{round_trip} ns: {none:?}, {some:?}, {much:?}");
        assert!(none.0 < 20 * round_trip, "the window fills the path: {case}");
        assert!(some.0 < 60 * round_trip + 20 * MS && much.0 < 250 * round_trip + 100 * MS, "{case}");
        assert!(much.1 < 2 * none.1, "a loss does not cost a whole window: {case}");
    }
}

#[test]
fn lost_last_page_is_repaired_in_a_round_trip_after_the_tail_probe() {
    let mut world = World::new(1, at(0), 1);
    world.run(3_100 * MS);
    world.end = 3;
    world.loss = 100;
    world.pass(world.now + MS, false);
    world.loss = 0;
    assert!(world.catch_up() <= 2 * MS + 2 * world.round_trip);
}

#[test]
fn server_that_fails_is_left_quickly() {
    let not_member = State::Refuses(Refusal::NotMember, 0);
    for seed in 0..6 {
        let end = following(seed).end;
        let faults = [
            (State::Dead, 70),
            (not_member, 30),
            (State::Draining, 3),
            (State::Stalled(end), 30),
            (State::Lagging(end), 2_200),
        ];
        for (fault, within) in faults {
            let mut world = following(seed);
            let left = world.server();
            world.states[left] = fault;
            let took = world.until(|world| world.machine.server().is_some_and(|server| server.index() != left));
            assert!(*took.as_ref().unwrap() <= within * MS, "{fault:?}: {took:?}");
            assert!(world.catch_up() <= 2 * MS);
        }
    }
}

#[test]
fn new_subscription_leaves_a_dead_first_server_quickly() {
    for position in [Position::START, at(0)] {
        let waits: Vec<u64> = (0..12)
            .map(|seed| {
                let mut world = World::new(seed, position, 1);
                world.states[0] = State::Dead;
                world.catch_up()
            })
            .collect();
        let longest = waits.iter().max().unwrap();
        assert!((5 * MS..25 * MS).contains(longest), "some must begin at the dead server, and leave it: {waits:?}");
    }
}

#[test]
fn new_subscription_stays_with_a_distant_first_server_and_loses_no_time() {
    for round_trip in [10 * MS, 30 * MS, 100 * MS, 300 * MS] {
        for seed in 0..6 {
            let mut near = World::new(seed, at(0), 1);
            near.catch_up();
            let mut far = World::new(seed, at(0), 1);
            far.round_trip = round_trip;
            assert_eq!(far.catch_up(), round_trip);
            assert!(far.sent <= 20, "{} datagrams in {round_trip} ns", far.sent);
            // The replies to its probes are still to come.
            far.run(3 * round_trip);
            assert_eq!(far.server(), near.server(), "the same seed draws the same server");
        }
    }
}

#[test]
fn new_subscription_asks_a_distant_first_server_again_right_after_its_challenge() {
    for round_trip in [20 * MS, 35 * MS, 100 * MS, 200 * MS] {
        let mut near = World::new(1, at(0), 1);
        near.catch_up();
        let first = near.machine.server().unwrap();
        let mut far = World::new(1, at(0), 1);
        far.round_trip = round_trip;
        // Servers ignore all that is sent before the PROOF.
        far.loss = 100;
        for _ in 0..round_trip / MS {
            far.call().unwrap();
            far.pass(far.now + MS, false);
        }
        far.loss = 0;
        far.machine.on_challenge(first);
        assert_eq!(far.catch_up(), round_trip);
        assert_eq!(far.machine.server(), Some(first));
    }
}

#[test]
fn subscribers_spread_over_the_servers_also_after_a_failover() {
    let mut first = [0; 3];
    let mut second = [0; 3];
    for seed in 0..90 {
        let mut world = World::new(seed, Position::START, 1);
        world.catch_up();
        first[world.server()] += 1;
        world.states[0] = State::Dead;
        world.run(200 * MS);
        second[world.server()] += 1;
    }
    assert!(first.iter().all(|count| *count >= 20), "{first:?}");
    assert!(second[0] == 0 && second[1] >= 30 && second[2] >= 30, "{second:?}");
}

#[test]
fn two_full_servers_do_not_hide_the_third() {
    for seed in 0..9 {
        let mut world = World::new(seed, at(0), 1);
        world.states = [State::Full, State::Full, State::Up];
        assert!(world.catch_up() < 500 * MS);
    }
}

#[test]
fn outage_of_all_servers_is_no_error_and_causes_no_flood() {
    for fault in [State::Dead, State::Refuses(Refusal::NotMember, 0), State::Stalled(following(1).end)] {
        let mut world = following(1);
        world.states = [fault; 3];
        world.interval = 0;
        world.sent = 0;
        world.run(30_000 * MS);
        assert!(world.sent < 30 * 8, "{fault:?}: {}", world.sent);
        assert_eq!(world.machine.silence() > Span::secs(29), !matches!(fault, State::Stalled(_)));
        assert!(world.machine.unserved() > Span::secs(29), "{fault:?}");
        world.states[1] = State::Up;
        world.end += 10;
        assert!(world.catch_up() <= 510 * MS);
        assert_eq!([world.machine.silence(), world.machine.unserved()], [Span::default(); 2]);
    }
}

#[test]
fn idle_subscriber_sends_two_datagrams_a_second_and_stays() {
    let mut world = following(1);
    world.interval = 0;
    world.run(2_000 * MS);
    let server = world.server();
    world.sent = 0;
    world.run(20_000 * MS);
    assert!(world.sent <= 42 && world.server() == server, "{}", world.sent);
}

#[test]
fn server_that_becomes_slow_soon_gets_no_retries() {
    let mut world = World::new(1, at(0), 0);
    world.run(2_000 * MS);
    world.round_trip = 150 * MS;
    world.run(20_000 * MS);
    world.sent = 0;
    world.run(20_000 * MS);
    assert!(world.sent <= 42, "{}", world.sent);
}

#[test]
fn absent_caller_overruns_no_buffer_and_keeps_its_server() {
    let mut world = World::new(1, at(0), 30_000);
    world.until(|world| world.last > 10_000).unwrap();
    let server = world.server();
    while world.last < 30_000 {
        world.pass(world.now + 7_000 * MS, false);
        let queued: usize = world.inbox.iter().map(|(.., body)| body.len()).sum();
        assert!(queued as u64 + PAGE_CHARGE * world.inbox.len() as u64 <= BUFFER as u64 * 11 / 10);
        world.call().unwrap();
        assert!(world.server() == server && world.machine.silence() < Span::millis(10));
    }
}

#[test]
fn path_that_drops_long_datagrams_is_found_out() {
    for path_max in [1_300, 600] {
        let mut world = World::new(1, at(0), 5_000);
        world.path_max = path_max;
        assert!(world.catch_up() < 1_000 * MS);
    }
}

#[test]
fn shortest_pages_are_kept_once_only_they_have_got_through() {
    let dropped_after_first_pages = || {
        let mut world = World::new(1, at(0), 5_000);
        world.path_max = 600;
        world.until(|world| world.last > 0).unwrap();
        world.too_long = 0;
        world.catch_up();
        world.too_long
    };
    assert_eq!(dropped_after_first_pages(), 0);
}

#[test]
fn a_repair_that_is_told_gone_does_not_keep_pages_short() {
    let gets_long_pages = || {
        let mut world = World::new(1, at(0), 3);
        world.run(100 * MS);
        // One page is lost, and its transaction is gone only while the READ for it is served.
        world.path_max = 0;
        world.end += 1;
        world.pass(world.now + US, false);
        world.path_max = usize::MAX;
        world.states = [State::RetainsFrom(world.end); 3];
        world.pass(world.now + 5 * MS, false);
        world.call().unwrap();
        world.pass(world.now + world.round_trip, false);
        world.states = [State::Up; 3];
        world.catch_up();
        world.run(1_000 * MS);

        world.path_max = 600;
        world.too_long = 0;
        world.end += 100;
        world.catch_up();
        world.too_long > 0
    };
    assert!(gets_long_pages());
}

#[test]
fn narrow_path_does_not_hide_that_transactions_are_gone() {
    for (path_max, count) in [600, 1_195, 1_231, 1_471].into_iter().flat_map(|path| (20..60).map(move |n| (path, n))) {
        let mut world = World::new(1, at(1), count);
        world.path_max = path_max;
        world.states = [State::RetainsFrom(10); 3];
        let limit = world.now + 1_000 * MS;
        let told = world.until(|world| world.now > limit);
        assert!(matches!(told, Err(SubscriptionError::Gone { .. })), "{path_max}, {count}: {told:?}");
    }
}

#[test]
fn subscriber_of_a_server_without_an_archive_is_told_what_is_gone() {
    // A silent server gets 5 s, in case its archive has more.
    for (third, limit) in [(State::WithoutArchive, 1_000 * MS), (State::Dead, 6_000 * MS)] {
        for seed in 0..12 {
            let mut world = World::new(seed, at(1), 20);
            world.states = [State::RetainsFrom(10), State::WithoutArchive, third];
            let deadline = world.now + limit;
            let told = world.until(|world| world.now > deadline);
            assert!(matches!(told, Err(SubscriptionError::Gone { .. })), "{third:?}, {seed}: {told:?}");
        }
    }
}

#[test]
fn server_that_has_no_archive_is_not_taken_to_be_down() {
    let mut world = following(1);
    let own = world.server();
    world.states = [State::Dead; 3];
    world.states[own] = State::WithoutArchive;
    world.states[(own + 1) % 3] = State::RetainsFrom(10_000);
    let told = world.until(|world| world.machine.server().is_none());
    assert!(matches!(told, Err(SubscriptionError::Gone { .. })), "{told:?}");
}

#[test]
fn what_a_majority_says_is_an_error_and_what_one_server_says_is_not() {
    type Expected = fn(&SubscriptionError) -> bool;
    let cases: [(State, Expected); 5] = [
        (State::Of(OTHER), |error| {
            matches!(error, SubscriptionError::OtherInstance { expected: HERE, running: OTHER })
        }),
        (
            State::RetainsFrom(50),
            |error| matches!(error, SubscriptionError::Gone { next, oldest } if (next.get(), oldest.get()) == (11, 50)),
        ),
        (
            State::Lagging(5),
            |error| matches!(error, SubscriptionError::PastTheEnd { position, last } if (position.get(), last.get()) == (10, 4)),
        ),
        (State::Refuses(Refusal::Malformed, Refused::FORBIDDEN), |error| matches!(error, SubscriptionError::Forbidden)),
        (State::Refuses(Refusal::Malformed, Fault::Unreadable.code()), |error| {
            matches!(error, SubscriptionError::Version(ordain_session::version::TOO_OLD))
        }),
    ];
    for ((state, is_expected), seed) in cases.into_iter().flat_map(|case| (0..6).map(move |seed| (case, seed))) {
        for third in [state, State::Dead] {
            let mut world = World::new(seed, at(10), 100);
            world.states = [state, state, third];
            for _ in 0..2 {
                let error = world.until(|world| world.last > 10).unwrap_err();
                assert!(is_expected(&error), "{state:?}: {error}");
            }
            world.states[2] = State::Up;
            world.catch_up();
        }
        let mut world = World::new(seed, at(10), 100);
        world.states = [state, State::Dead, State::Dead];
        world.run(8_000 * MS);
        world.states = [state, state, State::Up];
        world.restart();
        world.catch_up();
    }
}

#[test]
fn start_trusts_only_the_instance_of_a_majority() {
    for seed in 0..6 {
        let mut world = World::new(seed, Position::START, 10);
        world.states = [State::Of(OTHER), State::Up, State::Dead];
        world.run(2_000 * MS);
        assert_eq!(world.machine.position(), Position::START);
        world.states[2] = State::Up;
        world.catch_up();
        assert_eq!(world.machine.position(), at(10));
    }
}

#[test]
fn acknowledgement_covers_only_what_was_handed_out_and_waits_for_the_registration() {
    let mut world = World::new(1, at(0), 10);
    world.catch_up();
    for instance in [OTHER, Instance::NONE] {
        let foreign = world.machine.ack(Position::new(instance, ParticipantSeq::new(5)));
        assert!(matches!(foreign, Err(SubscriptionError::ForeignAck { .. })));
    }
    assert!(matches!(world.machine.ack(at(11)), Err(SubscriptionError::NotDelivered { .. })));
    world.machine.ack(Position::START).unwrap();
    assert!(world.machine.is_acked());
    world.machine.ack(at(10)).unwrap();
    assert!(!world.machine.is_acked());
    world.until(|world| world.machine.acks.is_refused()).unwrap();
    assert!(matches!(world.machine.acks.refusal(), SubscriptionError::NoCursor(_)) && !world.machine.is_acked());
    world.acked = Some(0);
    world.until(|world| world.acked == Some(10) && world.machine.is_acked()).unwrap();
}

#[test]
fn resumed_subscription_finds_a_lost_acknowledgement_but_leaves_it_to_the_caller() {
    for (seed, acked) in (0..30).zip([Some(4), Some(10), None].into_iter().cycle()) {
        let mut world = World::new(seed, at(10), 10);
        world.acked = acked;
        world.loss = 20;
        world.run(5_000 * MS);
        world.loss = 0;
        world.until(|world| world.machine.server().is_some()).unwrap();
        assert_eq!((world.machine.is_ack_due(), world.acked), (acked == Some(4), acked), "seed {seed}");
        world.machine.ack(at(10)).unwrap();
        assert!(!world.machine.is_ack_due());
        world
            .until(|world| if acked.is_some() { world.machine.is_acked() } else { world.machine.acks.is_refused() })
            .unwrap();
        assert_eq!(world.acked, acked.map(|_| 10));
    }
}

#[test]
fn an_idle_subscription_moves_a_cursor_that_was_added_again_further_back() {
    for (seed, opened) in (0..20).zip([0, 10].into_iter().cycle()) {
        let mut world = World::new(seed, at(opened), 10);
        world.acked = Some(opened);
        world.loss = 20;
        world.catch_up();
        if opened == 0 {
            world.machine.ack(at(10)).unwrap();
        }
        for then in [None, Some(4)] {
            world.run(10_000 * MS);
            assert!(world.machine.is_acked() && !world.machine.is_ack_due(), "seed {seed}");
            world.acked = then;
        }
        if opened > 0 {
            world.until(|world| world.machine.is_ack_due()).unwrap();
            assert_eq!(world.acked, Some(4), "only the caller acknowledges");
            world.machine.ack(at(10)).unwrap();
        }
        world.until(|world| world.acked == Some(10)).unwrap();
    }
}

#[test]
fn servers_that_lag_for_a_moment_and_then_fall_silent_cause_no_error() {
    let mut world = World::new(1, at(10), 100);
    for lag in [3_000, 1_000, 3_000] {
        world.states = [State::Lagging(5); 3];
        world.run(lag * MS);
        world.states = [State::Dead; 3];
        world.run(10_000 * MS);
    }
    world.states = Default::default();
    world.catch_up();
}

#[test]
fn one_server_that_lags_does_not_use_up_the_time_of_the_next() {
    let mut world = World::new(1, at(10), 100);
    world.states = [State::Lagging(5), State::Dead, State::Dead];
    world.run(10_000 * MS);
    world.states[1] = State::Lagging(5);
    world.run(3_000 * MS);
    assert!(matches!(world.until(|_| false), Err(SubscriptionError::PastTheEnd { .. })));
}

#[test]
fn outage_before_the_first_page_does_not_slow_down_a_later_failover() {
    let mut world = World::new(1, at(0), 0);
    world.states = [State::Dead; 3];
    world.run(2_000 * MS);
    // The one that it has been asking all the time.
    let first = world.machine.close().next().unwrap().server.index();
    world.states[first] = State::Up;
    world.run(3_000 * MS);
    world.states = Default::default();
    world.end = 2;
    world.catch_up();
    assert_eq!(world.server(), first);
    world.states[first] = State::Dead;
    world.end = 3;
    let took = world.catch_up();
    assert!(took <= 70 * MS, "{took} ns");
}

/// After a rollback, the new process would fill the gap from another history than that of the page behind it.
#[test]
fn page_behind_a_gap_is_dropped_if_its_server_sends_a_challenge() {
    for (other, last) in [(0, 2), (1, 3)] {
        let mut world = World::new(1, at(0), 1);
        world.catch_up();
        for (end, loss) in [(3, 100), (4, 0)] {
            world.end = end;
            world.loss = loss;
            world.pass(world.now + 1, false);
        }
        world.pass(world.now + world.round_trip, false);
        world.call().unwrap();
        assert_eq!(world.last, 1);
        // Only the page that waits has transaction 3 now.
        world.end = 3;
        world.machine.on_challenge(ServerId::from_index((world.server() + other) % 3).unwrap());
        world.run(100 * MS);
        assert_eq!(world.last, last);
    }
}
