//! The tally, on made-up vote sequences.
use std::collections::BTreeSet;

use ordain_types::{NodeId, OrderNo, ParticipantSeq};
use ordain_wire::history::Landmark;

use crate::old_votes::message::{Body, CallNo, Checkpoint, Digest, Message};
use crate::old_votes::tally::{Decision, Tally};
use crate::old_votes::window::{Answer, Entry};

const fn call(number: u64) -> CallNo {
    CallNo { seq: ParticipantSeq::new(number), order: OrderNo::new(10 * number) }
}

/// A message about a call, which goes to the sequences of `shards`.
fn message(service: u32, shards: &[u32], number: u64, body: Body) -> Message {
    Message {
        service: NodeId::new(service),
        shards: shards.iter().copied().map(NodeId::new).collect(),
        is_of_replica: true,
        reads_windows: true,
        checkpoint: Checkpoint::default(),
        about: Some((call(number), body)),
    }
}

fn yes_from(first: u64, sum: u64) -> Body {
    Body::Yes { first: call(first).seq, digest: Digest { outputs: sum, inputs: None }, verdict: None }
}

fn no(reason: &str) -> Body {
    Body::No { pieces: Vec::new(), rest: [&[0], reason.as_bytes()].concat() }
}

fn veto() -> Body {
    Body::Veto("veto".to_owned())
}

/// A window from call 1 on, with a letter for each entry: `y` is a yes, `u` a yes that was undone, `d` a decline, and
/// `a` an abstention.
fn window(service: u32, shards: &[u32], answers: &str) -> Message {
    let entry = |(number, letter)| Entry {
        call: call(number),
        answer: match letter {
            'd' => Answer::Decline("no".to_owned()),
            'a' => Answer::Abstention,
            _ => Answer::Yes(None),
        },
        digest: None,
        local_digest: None,
        assumes_success: letter == 'y',
        givers: 0,
        verdicts_hash: 0,
    };
    message(service, shards, 1, Body::Window((1..).zip(answers.chars()).map(entry).collect()))
}

fn read(service: u32, start: Checkpoint, messages: &[Message]) -> Tally {
    let mut tally = Tally::new(NodeId::new(service), start);
    for (number, message) in (start.read.get()..).zip(messages) {
        tally.add(Landmark { order: OrderNo::new(1_000 + number), ..Landmark::NONE }, Some(message.clone()));
    }
    tally
}

/// The decisions on the calls from 1 on, until one is open: `y` for a success, and the shard's id for its failure.
fn outcomes(service: u32, messages: &[Message]) -> String {
    let tally = read(service, Checkpoint::default(), messages);
    let outcome = |number| match tally.decision(call(number)) {
        Decision::Yes(_) => Some("y".to_owned()),
        Decision::No(_, by) => Some(by.to_string()),
        Decision::Unvoted => Some("-".to_owned()),
        Decision::Open => None,
    };
    (1..).map_while(outcome).collect()
}

fn voted_sum(tally: &Tally, number: u64) -> Option<u64> {
    Some(tally.successes_with(call(number))?.digest.outputs)
}

#[test]
fn a_vote_is_void_if_the_service_has_voted_on_any_of_its_calls() {
    let votes = [
        (3, yes_from(2, 7)),
        (3, no("late")),
        (4, yes_from(3, 8)),
        (5, veto()),
        (6, yes_from(4, 9)),
        (4, yes_from(4, 10)),
        (2, veto()),
    ];
    let messages = votes.map(|(number, body)| message(1, &[], number, body));
    assert_eq!(outcomes(1, &messages), "-yyy1");
    let tally = read(1, Checkpoint::default(), &messages);
    assert_eq!([2, 3, 4].map(|number| voted_sum(&tally, number)), [7, 7, 10].map(Some));
    assert_eq!(tally.checkpoint().unwrap().voted, call(5).seq);
}

#[test]
fn the_first_vote_of_each_named_shard_decides() {
    let vote = |service, body| message(service, &[1, 2], 1, body);
    let yes = |service| vote(service, yes_from(1, 0));
    let repeat = |service| vote(service, Body::No { pieces: Vec::new(), rest: vec![2, 3, 0, 0, 0, 0, 0, 0, 0] });
    assert_eq!(outcomes(1, &[yes(1)]), "");
    assert_eq!(outcomes(1, &[yes(2), vote(2, no("late")), yes(1)]), "y");
    assert_eq!(outcomes(1, &[yes(1), vote(2, no("first")), yes(2)]), "2");
    assert_eq!(outcomes(1, &[repeat(1), vote(2, veto())]), "2");
    assert_eq!(outcomes(1, &[repeat(2), vote(1, veto())]), "1");
    assert_eq!(outcomes(1, &[vote(1, no("first")), repeat(2)]), "2");
    assert_eq!(outcomes(1, &[message(3, &[1, 3], 1, veto()), yes(1), yes(2)]), "y");
    assert_eq!(outcomes(1, &[yes(1), message(2, &[1, 2, 3], 1, yes_from(1, 0))]), "1");
}

#[test]
fn a_reader_decides_alike_from_every_checkpoint() {
    let mut random = fastrand::Rng::with_seed(1);
    let mut compared = 0;
    for _ in 0..300 {
        let draw = |index: u64| {
            let number = 1 + index / 2 + random.u64(0..3);
            match random.u8(0..6) {
                0 => message(1, &[], number + 2, veto()),
                1 => message(1, &[], number, no("no")),
                2 => message(1, &[1, 2], number, yes_from(number, index)),
                3 => message(2, &[1, 2], number, yes_from(number, index)),
                _ => message(1, &[], number + random.u64(0..3), yes_from(number, index)),
            }
        };
        let messages: Vec<_> = (0..30).map(draw).collect();
        let whole = read(1, Checkpoint::default(), &messages);
        for count in 1..messages.len() {
            let Some(checkpoint) = read(1, Checkpoint::default(), &messages[..count]).checkpoint() else { continue };
            let rest = read(1, checkpoint, &messages[count..]);
            for next in (1..=20).filter(|next| checkpoint.suffices_after(call(next - 1))) {
                assert_eq!(rest.decision(call(next)), whole.decision(call(next)), "{messages:?}");
                assert_eq!(voted_sum(&rest, next), voted_sum(&whole, next), "{messages:?}");
                compared += 1;
            }
        }
    }
    assert!(compared > 10_000, "{compared}");
}

#[test]
fn a_round_ends_after_a_wrong_assumption_or_before_a_call_without_an_outcome() {
    for (first, second, expected) in [
        ("yyyy", "yyyy", "yyyy"),
        ("yyyy", "yy", "yy"),
        ("yyyy", "ydyy", "y2"),
        ("yayy", "ydyy", "y2yy"),
        ("yudy", "yday", "y21y"),
        ("yddy", "yddy", "y11y"),
        ("yayy", "yyyy", "y"),
        ("yayy", "yayy", "y"),
        ("yuyy", "yyyy", "yy"),
    ] {
        let messages = [window(1, &[1, 2], first), window(2, &[1, 2], second)];
        for reader in [1, 2] {
            assert_eq!(outcomes(reader, &messages), expected, "{first} {second}");
            assert_eq!(outcomes(reader, &messages[..1]), "");
        }
    }
}

/// Each shard reads the messages that name it. They come in every order, and any may be void.
#[test]
fn all_shards_end_a_round_at_the_same_call() {
    let all = [1, 2, 3];
    let give_up = |silent| Body::Witness { shard: NodeId::new(silent), result: Err("silent".to_owned()) };
    let mut random = fastrand::Rng::with_seed(1);
    let mut lengths = BTreeSet::new();
    for _ in 0..2_000 {
        let mut messages = vec![window(1, &all, "dyyy"), window(2, &all, "ayyy"), window(3, &all, "uyyy")];
        for _ in 0..random.u8(0..3) {
            let shard = random.u32(1..=3);
            messages.push(match random.u8(0..4) {
                0 => message(shard, &all, 1, give_up(1 + (shard + random.u32(0..2)) % 3)),
                1 => message(shard, &all, random.u64(1..=4), veto()),
                2 => message(shard, &all, 1, no("no")),
                _ => window(shard, &all, "dyy"),
            });
        }
        random.shuffle(&mut messages);
        let successes_at = |shard| {
            let tally = read(shard, Checkpoint::default(), &messages);
            (1..=4).filter(|number| matches!(tally.decision(call(*number)), Decision::Yes(_))).count()
        };
        let successes = all.map(successes_at);
        assert_eq!(successes, [successes[0]; 3], "{messages:?}");
        lengths.insert(successes[0]);
    }
    assert_eq!(Vec::from_iter(lengths), [0, 1, 2, 3]);
}

#[test]
fn a_reader_that_begins_amid_a_round_takes_no_void_window_for_the_first() {
    let messages = [(2, "yy"), (1, "yyyy"), (2, "yyyy")].map(|(shard, answers)| window(shard, &[1, 2], answers));
    assert_eq!(outcomes(1, &messages), "yy");
    let checkpoint = read(1, Checkpoint::default(), &messages[..1]).checkpoint().unwrap();
    assert!(checkpoint.suffices_after(call(2)));
    assert_eq!(read(1, checkpoint, &messages[1..]).decision(call(3)), Decision::Open);
}
