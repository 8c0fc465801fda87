//! What stores make of old votes. The tests in `tests/system/stored` read the votes that the releases have written.
mod order;
mod tally;

use ordain_types::{Fix, Mutated, NodeId, OrderNo};

use self::order::Entry::{Decline, UndoneYes, Yes};
use self::order::{Order, Shard};
use crate::{Difference, Stop, VotePosition};

const DECLINED: &str = "ordain.Declined: no";

/// Ends the old votes of a service, and has an empty store follow them. One that is killed after each commit must end
/// the same.
fn upgraded(order: &mut Order, service: u32) -> Shard {
    order.hello(service);
    let mut shard = Shard::new(service);
    order.follow(&mut shard).unwrap();

    let mut killed = Shard::new(service);
    while order.follow_for(&mut killed, Some(1)).unwrap().is_none() {
        assert_eq!(VotePosition::read(&killed.votes).unwrap(), None);
        assert!(killed.commits < 100, "a restart gets no further");
        killed.vetoes.clear();
    }
    assert_eq!((&killed.effects, &killed.records, &killed.ids), (&shard.effects, &shard.records, &shard.ids));
    assert_eq!(killed.vetoes, shard.vetoes);
    shard
}

fn without<T>(rule: Fix, test: impl FnOnce() -> T) -> T {
    Fix::undo(Mutated::new(rule));
    let result = test();
    Fix::undo(Mutated::NONE);
    result
}

/// The call at which a store stops, and why. It is killed after so many commits, again and again.
fn difference(order: &Order, shard: &mut Shard, commits: Option<usize>) -> Option<(u64, Difference)> {
    loop {
        match order.follow_for(shard, commits) {
            Ok(None) => assert!(shard.commits < 100, "a restart gets no further"),
            Ok(Some(_)) => return None,
            Err(Stop::Differs(at, how)) => return Some((at.get(), how)),
            Err(stop) => panic!("{stop:?}"),
        }
    }
}

#[test]
fn a_new_service_has_nothing_to_follow() {
    let mut order = Order::default();
    order.call(&[1], "");
    order.hello(1);
    let mut shard = Shard::new(1);
    let position = order.follow(&mut shard).unwrap();
    assert_eq!((position.checksum, position.read.get(), shard.commits), (Some(0), 0, 0));
}

#[test]
fn the_first_vote_counts_and_none_after_the_hello() {
    let mut order = Order::default();
    let [a, b, c, d, e, f] = ["last", "decline", "", "", "", ""].map(|data| order.call(&[1], data));
    let long_reason = "too much; ".repeat(90);
    order.yes(&[1], a, b);
    order.no(&[1], b, "late");
    order.no(&[1], c, &long_reason);
    order.yes(&[1], c, d);
    order.repeats(&[1], d, a);
    order.no(&[1], e, "ordain.Repeats: 1");
    order.hello(1);
    order.yes(&[1], f, f);
    let mut shard = upgraded(&mut order, 1);
    let expected = ["ok", DECLINED, &long_reason, "ordain.Repeats: 1", "failed with ordain.Repeats: 1"];
    assert_eq!((shard.outcomes(), &shard.effects), (expected.into(), &vec![a]));
    assert!(shard.ids.iter().map(|id| id.order.get()).eq([a, b, c, e]));
    let position = order.follow(&mut shard).unwrap();
    assert_eq!((position.checksum, position.read.get()), (None, 7));
}

#[test]
fn a_truncated_or_impossible_message_decides_nothing() {
    let mut order = Order::default();
    let call = order.call(&[1], "");
    let yes = order.message(&[1], b'Y', call, &[&1_u64.to_le_bytes()[..], &[0; 9]].concat());
    for len in 1..yes.len() {
        order.send_to(&[1], &yes[..len]);
    }
    let backwards = order.message(&[1], b'Y', call, &[&2_u64.to_le_bytes()[..], &[0; 9]].concat());
    order.send_to(&[1], &backwards);
    order.send_to(&[1], &order.message(&[1], b'R', call, &[40, 0]));
    order.no(&[1], call, "whole");
    assert_eq!(upgraded(&mut order, 1).outcomes(), ["whole"]);
}

#[test]
fn calls_from_before_the_first_vote_are_applied_alone() {
    let mut order = Order::default();
    let [a, _, _, d] = ["", "raise", "decline", ""].map(|data| order.call(&[1], data));
    order.yes(&[1], d, d);
    let shard = upgraded(&mut order, 1);
    assert_eq!((shard.outcomes(), &shard.effects), (vec!["ok", "raised", DECLINED, "ok"], &vec![a, d]));

    let mut broken = Shard::new(1);
    broken.is_read_only = true;
    assert!(matches!(order.follow(&mut broken), Err(Stop::Store(_))));
    assert_eq!(broken.outcomes(), ["ok"]);
}

#[test]
fn a_lost_batch_runs_again() {
    let mut order = Order::default();
    let calls = [""; 3].map(|data| order.call(&[1], data));
    order.yes(&[1], calls[0], calls[2]);
    order.hello(1);
    let mut shard = Shard::new(1);
    shard.losses = 2;
    order.follow(&mut shard).unwrap();
    assert_eq!(shard.effects, calls);
}

#[test]
fn a_failure_despite_a_yes_stops_the_replica_unless_it_is_trusted() {
    for (shards, data, reason) in [(&[1][..], "raise", "raised"), (&[1, 2], "decline", DECLINED)] {
        let mut order = Order::default();
        let [first, call] = [order.call(&[1], ""), order.call(shards, data)];
        order.yes(&[1], first, first);
        order.yes(shards, call, call);
        if shards.len() > 1 {
            order.yes(&[2, 1], call, call);
        }
        order.hello(1);
        let mut shard = Shard::new(1);
        let Err(Stop::Differs(at, how)) = order.follow(&mut shard) else { panic!("it has gone on") };
        assert_eq!((at.get(), how, shard.outcomes()), (call, Difference::Raised(reason.to_owned()), vec!["ok"]));
        shard.trust_through = call;
        order.follow(&mut shard).unwrap();
        assert_eq!(shard.outcomes(), ["ok", reason]);
    }
}

#[test]
fn a_replica_with_another_result_than_an_old_vote_stops_unless_it_is_trusted() {
    use Difference::{OtherResults, OtherResultsOrDeclines};
    for (data, how) in [("", OtherResults), ("give", OtherResults), ("decline", OtherResultsOrDeclines)] {
        let mut order = Order::default();
        let [a, b, c, d] = [data, data, "", ""].map(|data| order.call(&[1], data));
        order.yes(&[1], a, c);
        order.yes(&[1], d, d);
        upgraded(&mut order, 1);
        let mut faulty = Shard::new(1);
        faulty.errs_on = b;
        assert_eq!(without(Fix::CompareOldResults, || difference(&order, &mut faulty.clone(), None)), None);
        for commits in [None, Some(1)] {
            let mut shard = faulty.clone();
            assert_eq!(difference(&order, &mut shard, commits), Some((c, how.clone())));
            // A mended function does not mend what the store has committed.
            shard.errs_on = 0;
            assert_eq!(difference(&order, &mut shard, commits), Some((c, how.clone())));
            assert_eq!(shard.records.len(), 2);
            shard.trust_through = c;
            assert_eq!((difference(&order, &mut shard, commits), shard.records.len()), (None, 4));
        }
    }
}

#[test]
fn a_batch_with_another_result_than_an_old_vote_is_not_committed() {
    let mut order = Order::default();
    let [a, b] = [""; 2].map(|data| order.call(&[1], data));
    order.yes(&[1], a, b);
    order.hello(1);
    let mut shard = Shard::new(1);
    shard.errs_on = a;
    assert_eq!((difference(&order, &mut shard, None), shard.commits), (Some((b, Difference::OtherResults)), 0));
    shard.errs_on = 0;
    shard.losses = 1;
    assert_eq!((difference(&order, &mut shard, None), shard.effects), (None, vec![a, b]));
}

#[test]
fn the_results_in_a_round_are_compared_and_those_of_its_local_calls() {
    let mut order = Order::default();
    let calls @ [a, _, b] = [&[1, 2][..], &[1], &[1, 2]].map(|shards| order.call(shards, ""));
    for shards in [[1, 2], [2, 1]] {
        order.window(&shards, &[Yes(a, None, None), Yes(b, None, None)]);
    }
    order.hello(1);
    for call in calls {
        let mut shard = Shard::new(1);
        shard.errs_on = call;
        assert_eq!(difference(&order, &mut shard, None), Some((call, Difference::OtherResults)));
    }
}

#[test]
fn a_replica_stops_if_it_does_not_read_a_verdict_that_the_voter_has_read() {
    let mut order = Order::default();
    let [a, b] = [""; 2].map(|data| order.call(&[1, 2], data));
    order.yes_after_reading(&[2], a, 0);
    order.yes_after_reading(&[2], b, 7);
    order.hello(2);
    assert_eq!(difference(&order, &mut Shard::new(2), None), Some((b, Difference::OtherVerdicts)));
}

#[test]
fn the_results_in_an_old_store_are_compared_unless_its_release_has_done_that() {
    let mut order = Order::default();
    // The old store has given no verdict.
    let [a, b] = ["give", ""].map(|data| order.call(&[1], data));
    order.yes(&[1], a, b);
    order.hello(1);
    for through in [a, b] {
        let store = order.old_store(1, through, "v1 0 0 0");
        assert_eq!(difference(&order, &mut store.clone(), None), Some((b, Difference::OtherResults)));
        assert_eq!(without(Fix::CompareOldCalls, || difference(&order, &mut store.clone(), None)), None);
    }
    assert_eq!(difference(&order, &mut order.old_store(1, b, "v1 0 0 1"), None), None);
}

#[test]
fn a_store_that_has_applied_a_failed_call_stops_unless_it_is_trusted() {
    for is_vetoed_early in [false, true] {
        let mut order = Order::default();
        let [a, b, c] = [""; 3].map(|data| order.call(&[1], data));
        if !is_vetoed_early {
            order.yes(&[1], a, a);
        }
        order.veto(&[1], b);
        order.hello(1);
        let mut shard = order.old_store(1, c, "v1 0 0 0");
        assert_eq!(without(Fix::CompareOldCalls, || difference(&order, &mut shard.clone(), None)), None);
        for _ in 0..2 {
            let stopped = order.follow(&mut shard);
            assert!(matches!(stopped, Err(Stop::Differs(at, Difference::AppliedFailedCall)) if at.get() == b));
        }
        shard.trust_through = b;
        order.follow(&mut shard).unwrap();
        // A peer that is behind must learn of the veto from the ledger.
        assert_eq!(shard.vetoed(), Vec::from_iter(is_vetoed_early.then_some(b)));
    }
}

#[test]
fn a_verdict_comes_from_the_first_vote_but_not_from_a_separate_commit() {
    let mut order = Order::default();
    let [together, separate] = ["read"; 2].map(|data| order.call(&[1, 2], data));
    order.yes_with_verdict(&[1, 2], together, "first");
    order.yes_with_verdict(&[1, 2], together, "second");
    order.yes(&[2, 1], together, together);
    order.yes(&[2], separate, separate);
    order.hello(2);
    let mut shard = Shard::new(2);
    let Err(Stop::VerdictGone(at, giver)) = order.follow(&mut shard) else { panic!("it has gone on") };
    assert_eq!((at, giver, shard.outcomes()), (OrderNo::new(separate), NodeId::new(1), vec!["first"]));
}

#[test]
fn a_call_with_a_missing_vote_stays_open_at_both_shards() {
    let mut order = Order::default();
    let [a, b] = [""; 2].map(|data| order.call(&[1, 2], data));
    order.yes(&[1, 2], a, a);
    order.yes(&[2, 1], a, a);
    order.yes(&[1, 2], b, b);
    for service in [1, 2] {
        let shard = upgraded(&mut order, service);
        assert_eq!((shard.outcomes(), shard.vetoed()), (vec!["ok"], vec![]));
    }
}

#[test]
fn a_store_rests_on_the_hello_only_if_that_has_failed_one_of_its_calls() {
    let basis_after = |vote: fn(&mut Order, u64)| {
        let mut order = Order::default();
        let [a, _] = [""; 2].map(|data| order.call(&[1, 2], data));
        vote(&mut order, a);
        let shard = upgraded(&mut order, 1);
        assert_eq!(shard.records.len(), 1);
        VotePosition::basis_in(&shard.votes).unwrap().position().seq.get()
    };
    assert_eq!(basis_after(|order, call| order.yes(&[1], call, call)), 1);
    assert_eq!(basis_after(|order, call| order.no(&[2, 1], call, "no")), 2);
}

#[test]
fn a_call_with_any_no_fails_at_all_shards() {
    let says_no: [fn(&mut Order, u64); 4] = [
        |order, call| order.no(&[1, 2, 3], call, "no"),
        |order, call| order.veto(&[1, 2, 3], call),
        |order, call| order.window(&[1, 2, 3], &[Decline(call)]),
        |order, call| order.yes(&[1, 2], call, call),
    ];
    for (case, say_no) in says_no.into_iter().enumerate() {
        let mut order = Order::default();
        let call = order.call(&[1, 2, 3], "");
        order.yes(&[2, 1, 3], call, call);
        say_no(&mut order, call);
        // In the last case, the first shard has a list without the third, which therefore sees nothing of its vote.
        let services = if case == 3 { &[1, 2][..] } else { &[1, 2, 3] };
        let shards: Vec<_> = services.iter().map(|service| upgraded(&mut order, *service)).collect();
        for shard in &shards {
            assert_eq!((shard.records.len(), &shard.effects), (1, &vec![]));
            assert_eq!(shard.outcomes(), shards[0].outcomes());
        }
    }
}

#[test]
fn a_call_that_another_shard_has_failed_ahead_becomes_a_veto() {
    let mut order = Order::default();
    let local = order.call(&[2], "");
    let [a, b, c] = [""; 3].map(|data| order.call(&[1, 2], data));
    for call in [a, b] {
        order.no(&[1, 2], call, DECLINED);
        order.give_up(&[1, 2], call);
    }
    order.yes(&[1, 2], c, c);
    assert_eq!(upgraded(&mut order, 1).outcomes(), [DECLINED; 2]);

    let behind = upgraded(&mut order, 2);
    assert_eq!((behind.outcomes(), behind.vetoed()), (vec![], vec![a, b]));
    assert_eq!(without(Fix::VetoOldFailures, || upgraded(&mut order, 2)).vetoes, []);
    let veto = &behind.vetoes[0];
    assert_eq!((veto.call, &veto.participants[..], &*veto.reason), (2, &[1, 2].map(NodeId::new)[..], DECLINED));
    // This peer has passed the open call, but must not settle the next ones by itself.
    let mut ahead = order.old_store(2, local, "v1 0 0 0");
    order.follow(&mut ahead).unwrap();
    assert_eq!((ahead.outcomes(), &ahead.vetoes), (vec!["ok"], &behind.vetoes));
}

/// The number of calls that each of two shards applies, after `vote` was given four calls that name both.
fn length_of_round(vote: impl Fn(&mut Order, [u64; 4])) -> usize {
    let mut order = Order::default();
    let calls = [""; 4].map(|data| order.call(&[1, 2], data));
    vote(&mut order, calls);
    let [one, two] = [1, 2].map(|service| upgraded(&mut order, service));
    assert_eq!((one.outcomes(), &one.effects), (two.outcomes(), &two.effects));
    one.records.len()
}

fn all_yes(calls: [u64; 4]) -> [order::Entry; 4] {
    calls.map(|call| Yes(call, None, None))
}

#[test]
fn a_round_counts_as_far_as_all_shards_have_assumed_the_truth() {
    let round = |first: fn([u64; 4]) -> [order::Entry; 4], second: fn([u64; 4]) -> [order::Entry; 4]| {
        length_of_round(|order, calls| {
            order.window(&[1, 2], &first(calls));
            order.window(&[2, 1], &second(calls));
        })
    };
    let declining = |[a, b, c, d]: [u64; 4]| [Yes(a, None, None), Decline(b), Yes(c, None, None), Yes(d, None, None)];
    let foreseeing =
        |[a, b, c, d]: [u64; 4]| [Yes(a, None, None), UndoneYes(b), Yes(c, None, None), Yes(d, None, None)];
    assert_eq!(round(all_yes, all_yes), 4);
    assert_eq!(round(all_yes, declining), 2);
    assert_eq!(round(foreseeing, declining), 4);
    assert_eq!(round(foreseeing, all_yes), 2);

    let giving = |calls: [u64; 4]| calls.map(|call| Yes(call, Some("7"), None));
    assert_eq!(round(giving, |calls| calls.map(|call| Yes(call, None, Some("7")))), 4);
    assert_eq!(round(giving, |calls| calls.map(|call| Yes(call, None, Some(if call < 3 { "7" } else { "8" })))), 2);
}

#[test]
fn a_round_needs_the_first_window_of_every_shard() {
    assert_eq!(length_of_round(|order, calls| order.window(&[1, 2], &all_yes(calls))), 0);
    let after = |earlier: fn(&mut Order, [u64; 4])| {
        length_of_round(|order, calls| {
            earlier(order, calls);
            order.window(&[1, 2], &all_yes(calls));
            order.window(&[2, 1], &all_yes(calls));
        })
    };
    assert_eq!(after(|order, [a, ..]| order.yes(&[2, 1], a, a)), 1);
    assert_eq!(after(|order, calls| order.window(&[2, 1], &all_yes(calls)[..2])), 2);
    assert_eq!(after(|order, [_, _, c, _]| order.veto(&[2, 1], c)), 3);
}

#[test]
fn no_round_begins_at_a_call_for_which_a_shard_was_given_up() {
    let length = length_of_round(|order, [a, b, ..]| {
        order.window(&[1, 2], &[Decline(a), Yes(b, None, None)]);
        order.give_up(&[1, 2], a);
        order.window(&[2, 1], &[UndoneYes(a), Yes(b, None, None)]);
    });
    assert_eq!(length, 1);
}

#[test]
fn only_a_whole_round_overrules_a_veto_on_a_local_call() {
    for is_whole in [true, false] {
        let mut order = Order::default();
        let [a, local, b] = [&[1, 2][..], &[1], &[1, 2]].map(|shards| order.call(shards, ""));
        order.window(&[1, 2], &[Yes(a, None, None), Yes(b, None, None)]);
        order.veto(&[1], local);
        if is_whole {
            order.window(&[2, 1], &[Yes(a, None, None), Yes(b, None, None)]);
        }
        let shard = upgraded(&mut order, 1);
        let expected = if is_whole { (vec![a, local, b], vec![]) } else { (vec![], vec![local]) };
        assert_eq!((shard.effects.clone(), shard.vetoed()), expected);
    }
}

#[test]
fn a_store_amid_a_round_reads_it_from_its_beginning() {
    let mut order = Order::default();
    let first = order.call(&[1], "");
    let calls = [""; 4].map(|data| order.call(&[1, 2], data));
    order.yes(&[1], first, first);
    order.window(&[2, 1], &all_yes(calls));
    order.checkpoint = [1, 1, 0];
    order.window(&[1, 2], &all_yes(calls));
    order.hello(1);
    order.decide(1, 0, 0);
    order.gone = 1;
    let amid = order.old_store(1, calls[1], "v2 0 0 1 1 1 1 true");
    let mut shard = amid.clone();
    order.follow(&mut shard).unwrap();
    assert_eq!(shard.effects, [&[first][..], &calls].concat());

    order.gone = 2;
    assert!(matches!(order.follow(&mut amid.clone()), Err(Stop::VotesGone)));
}

#[test]
fn no_store_begins_at_a_checkpoint_whose_author_has_skipped_windows() {
    for predates_windows in [false, true] {
        let mut order = Order::default();
        order.predates_windows = predates_windows;
        order.gone = 1;
        let [a, b] = [""; 2].map(|data| order.call(&[1], data));
        order.yes(&[1], a, a);
        order.checkpoint = [1, 1, 0];
        order.yes(&[1], b, b);
        order.hello(1);
        order.decide(1, 0, 0);
        let followed = order.follow(&mut order.old_store(1, a, "v2 0 0 1 1 1 1 false"));
        assert_eq!(matches!(followed, Err(Stop::VotesGone)), predates_windows);
    }
}

#[test]
fn an_old_copy_finds_its_votes_before_those_that_it_has_compared() {
    let mut order = Order::default();
    order.gone = 1;
    let calls = [""; 4].map(|data| order.call(&[1], data));
    for (index, call) in (0..).zip(calls) {
        order.checkpoint = [index, index, 0];
        order.yes(&[1], call, call);
    }
    order.hello(1);
    order.decide(1, 0, 0);
    let mut copy = order.old_store(1, calls[0], "v1 0 0 3");
    order.follow(&mut copy).unwrap();
    assert_eq!(copy.effects, calls);
    assert!(matches!(order.follow(&mut Shard::new(1)), Err(Stop::VotesGone)));
}

#[test]
fn without_old_votes_a_store_goes_on_if_it_has_all_skipped_calls() {
    let mut order = Order::default();
    let [a, b] = [""; 2].map(|data| order.call(&[1], data));
    order.yes(&[1], a, b);
    order.hello(1);
    order.decide(1, 2, 2);
    order.gone = 2;
    let position = order.follow(&mut order.old_store(1, b, "v1 0 0 0")).unwrap();
    assert_eq!((position.checksum, position.read.get()), (None, 2));
    assert!(matches!(order.follow(&mut order.old_store(1, a, "v1 0 0 0")), Err(Stop::VotesGone)));
}

#[test]
fn a_damaged_position_is_refused() {
    let mut order = Order::default();
    let call = order.call(&[1], "");
    order.hello(1);
    for text in ["v1 0 0", "v1 0 0 x", "v2 0 0 0", "v2 0 0 0 1 1 1 perhaps"] {
        assert!(matches!(order.follow(&mut order.old_store(1, call, text)), Err(Stop::Store(_))), "{text}");
    }
}
