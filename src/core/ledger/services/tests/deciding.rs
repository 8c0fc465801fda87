//! R-COUNTED and R-DECIDE.

use ordain_types::{OrderNo, RemovedRule};
use ordain_wire::data::voting::{
    Answer, Entry, Failure, FailureCause, Message, Note, VERDICT_MAX, VETOES_MAX, Verdict, VerdictsRead,
};

use super::bench::{Bench, Call, id, needs};

fn reading<'a>(entry: Entry<'a>, verdicts: &[(usize, Verdict<'_>)]) -> Entry<'a> {
    let read = verdicts.iter().fold(VerdictsRead::default(), |read, (seat, verdict)| read.with(*seat, *verdict));
    Entry { read, ..entry }
}

fn causes(bench: &Bench, service: u32) -> Vec<(u64, u32, FailureCause<'_>)> {
    bench.failures(service).into_iter().map(|it| (it.call, it.service.get(), it.cause)).collect()
}

#[test]
fn a_wrong_assumption_drops_the_later_entries_of_that_service_alone() {
    needs(RemovedRule::KeepWrongAssumptions, |bench| {
        bench.start(&[1, 2, 3]);
        let [a, b, c] = [[1, 2], [2, 3], [3, 1]].map(|ids| bench.call(&ids));
        bench.vote(1, &[a.yes(1), c.yes(2)]);
        assert_eq!((bench.told(1), bench.decisions(1)[1].standing.awaited), ((0, 0, 2), 0b10));
        bench.vote(2, &[a.yes(10), b.no()]);
        bench.vote(3, &[b.yes(100), c.yes(200)]);
        assert_eq!([1, 2, 3].map(|service| bench.told(service)), [(1, 1, 1), (2, 10, 0), (1, 0, 0)]);
        let failure =
            Failure { call: 2, order: b.order, service: id(2), replica: "a", cause: FailureCause::Reason("no") };
        assert_eq!(bench.failures(2), [failure]);
        assert_eq!(bench.failures(3), [Failure { call: 1, replica: "", ..failure }]);

        bench.vote(3, &[c.yes(300)]);
        assert_eq!([1, 3].map(|service| bench.told(service)), [(2, 3, 0), (2, 300, 0)]);
        assert_eq!(bench.decisions(1).last().unwrap().after, 1);
    });
}

#[test]
fn a_yes_that_was_expected_to_fail_drops_the_later_entries_if_it_succeeds() {
    needs(RemovedRule::KeepWrongAssumptions, |bench| {
        bench.start(&[1, 2]);
        let shared = bench.call(&[1, 2]);
        let local = bench.call(&[1]);
        bench.vote(1, &[Entry { is_kept: false, ..shared.yes(1) }, local.yes(2)]);
        bench.vote(2, &[shared.yes(5)]);
        assert_eq!(bench.told(1), (1, 1, 0));
    });
}

#[test]
fn a_vote_counts_only_if_it_rests_on_what_was_decided() {
    needs(RemovedRule::IgnoreChecksum, |bench| {
        bench.start(&[1]);
        let [a, b, c, d] = [(); 4].map(|()| bench.call(&[1]));
        bench.vote(1, &[Entry { calls: 2, ..b.yes(3) }]);
        // Another digest, another checksum, a gap, and an entry that straddles the position.
        bench.vote_at(1, 0, 0, &[a.yes(1), b.yes(9), c.yes(4)]);
        bench.vote_at(1, 2, 9, &[c.yes(4)]);
        bench.vote_at(1, 3, 3, &[d.yes(4)]);
        bench.vote_at(1, 1, 1, &[Entry { calls: 2, ..c.yes(2) }, d.yes(4)]);
        assert_eq!((bench.told(1), bench.decisions(1).len()), ((2, 3, 0), 6));

        bench.vote_at(1, 0, 0, &[a.yes(1), b.yes(2), c.yes(4)]);
        assert_eq!(bench.told(1), (3, 7, 0));
    });
}

#[test]
fn a_vote_that_cannot_be_about_the_next_calls_is_void() {
    let mut bench = Bench::new();
    bench.start(&[1, 2, 3]);
    let [first, a, b] = [(); 3].map(|()| bench.call(&[1]));
    bench.vote(1, &[first.yes(1)]);
    let future = Call::claimed(OrderNo::new(1_000), &[1]);
    let foreign = Call::claimed(a.order, &[2, 3]);
    for entries in [
        &[b.yes(1), a.yes(1)][..],
        &[a.yes(1), a.yes(1)],
        &[first.yes(1)],
        &[a.yes(1), future.yes(1)],
        &[Entry { calls: 3, ..b.yes(1) }],
        &[foreign.no()],
    ] {
        bench.vote(1, entries);
        assert_eq!(bench.told(1), (1, 1, 0), "{entries:?}");
    }
    bench.vote_at(1, u64::MAX, 1, &[a.yes(1)]);
    assert_eq!(bench.told(1), (1, 1, 0));

    bench.checks_snapshots = false;
    let last = (0..1_000).map(|_| bench.call(&[1])).last().unwrap();
    bench.vote(1, &[Entry { calls: 1_001, ..last.yes(1) }]);
    assert_eq!(bench.told(1), (1, 1, 0));
    bench.vote(1, &[Entry { calls: 1_000, ..last.yes(1) }]);
    assert_eq!(bench.told(1), (1_001, 2, 0));
}

#[test]
fn a_no_replaces_a_pending_yes_only_if_it_has_read_other_verdicts() {
    needs(RemovedRule::NoReplacesYes, |bench| {
        bench.start(&[1, 2]);
        let [a, b] = [(); 2].map(|()| bench.call(&[1, 2]));
        bench.vote(2, &[a.yes(1)]);
        bench.vote(2, &[a.no()]);
        bench.vote(1, &[a.yes(1)]);
        assert_eq!(bench.told(2), (1, 1, 0));

        bench.vote(2, &[reading(b.yes(1), &[(0, Verdict::Given(b"guess"))])]);
        bench.vote(2, &[reading(b.no(), &[(0, Verdict::Given(b"real"))])]);
        bench.vote(1, &[b.gives(b"real")]);
        assert_eq!(causes(bench, 1), [(2, 2, FailureCause::Reason("no"))]);
        let read = Note::Verdict { order: b.order, giver: id(1), verdict: Verdict::Given(b"real") };
        assert_eq!(bench.notes(2)[0], read, "its other replicas need the verdict too");
    });
}

#[test]
fn an_entry_that_lacks_a_verdict_or_has_read_a_wrong_one_is_dropped_and_told_the_verdicts() {
    needs(RemovedRule::IgnoreVerdictsRead, |bench| {
        bench.start(&[1, 2, 3]);
        bench.observe(4, 4);
        let call = bench.call(&[1, 4, 2, 3]);
        let given = [(0, Verdict::Given(b"5")), (1, Verdict::Absent), (2, Verdict::Absent), (3, Verdict::Absent)];
        let notes = [1, 4, 2, 3].into_iter().zip(given);
        let notes: Vec<_> =
            notes.map(|(giver, (_, verdict))| Note::Verdict { order: call.order, giver: id(giver), verdict }).collect();
        bench.vote(1, &[call.gives(b"5")]);
        bench.vote(3, &[call.gives(b"from a later shard")]);
        let mut wrong = given;
        wrong[0].1 = Verdict::Given(b"6");
        for stale in
            [reading(call.answer(Answer::Missing), &given), reading(call.yes(1), &wrong), reading(call.no(), &wrong)]
        {
            bench.vote(2, &[stale]);
            assert_eq!(bench.told(2), (0, 0, 0));
            assert_eq!(bench.notes(2), [&[Note::Stale(call.order)], &notes[..]].concat());
        }
        bench.vote(2, &[reading(call.gives(b"own"), &given)]);
        assert_eq!((bench.told(2), bench.notes(2)), ((1, 1, 0), notes));
        assert_eq!((bench.told(1), bench.notes(1)), ((1, 1, 0), vec![]));
    });
}

#[test]
fn the_first_no_fails_a_call_whatever_the_later_shards_have_read() {
    let mut bench = Bench::new();
    bench.start(&[1, 2]);
    let call = bench.call(&[1, 2]);
    bench.vote(2, &[call.answer(Answer::Missing)]);
    bench.vote(1, &[call.no()]);
    assert_eq!(causes(&bench, 2), [(1, 1, FailureCause::Reason("no"))]);
}

#[test]
fn a_call_fails_if_the_verdicts_that_one_shard_reads_would_not_fit_a_decision() {
    let mut bench = Bench::new();
    let ids = [1, 2, 3, 4, 5, 6, 7, 8];
    bench.start(&ids);
    let verdict = vec![7; VERDICT_MAX];
    for (read, position) in [(6, 1), (7, 2)] {
        let call = bench.call(&ids);
        for giver in 1..8 {
            bench.vote(giver, &[call.gives(&verdict)]);
        }
        let verdicts: Vec<_> = (0..read).map(|seat| (seat, Verdict::Given(&verdict))).collect();
        bench.vote(8, &[reading(call.yes(1), &verdicts)]);
        assert_eq!(bench.told(8), (position, 1, 0));
    }
    assert_eq!(causes(&bench, 1), [(2, 8, FailureCause::TooManyVerdicts)]);
}

#[test]
fn an_abandoned_call_fails_at_once_and_at_the_others_when_they_reach_it() {
    needs(RemovedRule::IgnorePassed, |bench| {
        bench.start(&[1, 2, 3]);
        let call = bench.call(&[1, 2, 3]);
        bench.vote(2, &[call.yes(1)]);
        bench.vote(1, &[call.answer(Answer::Abandon("gone"))]);
        assert_eq!(causes(bench, 1), [(1, 1, FailureCause::Reason("gone"))]);
        assert_eq!(causes(bench, 2), causes(bench, 1));
        bench.vote(3, &[call.yes(1)]);
        assert_eq!(causes(bench, 3), [(1, 1, FailureCause::Passed { after: OrderNo::new(0), through: call.order })]);
        assert_eq!(bench.told(3), (1, 0, 0));
    });
}

#[test]
fn a_service_that_a_call_does_not_name_can_neither_decide_it_nor_read_its_verdicts() {
    needs(RemovedRule::MeetByOrderAlone, |bench| {
        bench.start(&[1, 2, 3]);
        let call = bench.call(&[1, 2]);
        bench.call(&[3]);
        bench.vote(1, &[call.gives(b"secret")]);
        let claimed = Call::claimed(call.order, &[1, 3]);
        bench.vote(3, &[reading(claimed.answer(Answer::Missing), &[(0, Verdict::Absent)])]);
        assert_eq!(bench.notes(3), []);
        bench.vote(3, &[claimed.answer(Answer::Abandon("spite"))]);
        bench.vote(2, &[call.yes(1)]);
        assert_eq!(bench.told(1), (1, 1, 0));
    });
}

#[test]
fn a_call_from_before_the_roles_waits_until_all_its_participants_have_one() {
    needs(RemovedRule::DecideWithoutRoles, |bench| {
        let call = bench.call(&[1, 2, 3]);
        bench.start(&[1]);
        bench.vote(1, &[call.yes(1)]);
        assert_eq!((bench.told(1), bench.ledger.standing(id(1)).unwrap().awaited), ((0, 0, 1), 0b110));
        bench.start(&[2]);
        bench.vote(2, &[call.yes(2)]);
        bench.observe(3, 3);
        assert_eq!([1, 2].map(|service| bench.told(service)), [(1, 1, 0), (1, 2, 0)]);
    });
}

#[test]
fn a_stranger_fails_a_call_only_if_it_is_a_service() {
    needs(RemovedRule::CommitWithStrangers, |bench| {
        bench.start(&[1, 2]);
        bench.observe(3, 3);
        let [with_observer, with_service] = [[1, 3], [1, 2]].map(|ids| bench.call(&ids));
        bench.vote(2, &[with_service.yes(1)]);
        bench.vote(1, &[with_observer.yes(1), with_service.yes(2)].map(|entry| Entry { strangers: 0b10, ..entry }));
        assert_eq!(bench.told(1), (2, 1, 0));
        assert_eq!(causes(bench, 2), [(1, 1, FailureCause::Stranger(id(2)))]);
    });
}

#[test]
fn a_call_is_not_counted_before_a_voter_that_objects_has_been_judged() {
    needs(RemovedRule::OvertakeObjections, |bench| {
        bench.start(&[1, 2]);
        let [a, b, c] = [(); 3].map(|()| bench.call(&[1, 2]));
        bench.say(2, b.veto(2));
        let undone = |entry| Entry { is_kept: false, ..entry };
        bench.vote(2, &[a.yes(1), undone(b.yes(2)), c.answer(Answer::Abandon("gone"))]);
        bench.vote(1, &[a.yes(1), undone(b.yes(2)), c.yes(4)]);
        assert_eq!(causes(bench, 1), [(2, 2, FailureCause::Reason("vetoed")), (3, 2, FailureCause::Reason("gone"))]);
    });
}

#[test]
fn a_veto_waits_for_its_turn_and_needs_no_entry() {
    let mut bench = Bench::new();
    bench.start(&[1]);
    let [a, b, c] = [(); 3].map(|()| bench.call(&[1]));
    bench.say(1, b.veto(2));
    assert_eq!((bench.told(1), bench.notes(1)), ((0, 0, 0), vec![Note::Vetoed(2)]));
    bench.vote(1, &[Entry { calls: 3, ..c.yes(7) }]);
    assert_eq!((bench.told(1), bench.notes(1)), ((0, 0, 0), vec![Note::Vetoed(2)]), "a shared entry is dropped");

    bench.vote(1, &[a.yes(1)]);
    let failure =
        Failure { call: 2, order: b.order, service: id(1), replica: "", cause: FailureCause::Reason("vetoed") };
    assert_eq!((bench.told(1), bench.notes(1)), ((2, 1, 0), vec![Note::Failed(failure)]));
    for void in [a.veto(1), c.veto(4), a.veto(3)] {
        bench.say(1, void);
        assert_eq!((bench.told(1), bench.notes(1)), ((2, 1, 0), vec![]));
    }
}

#[test]
fn only_so_many_vetoes_wait() {
    let mut bench = Bench::new();
    bench.start(&[1]);
    bench.call(&[1]);
    for position in 2..20 {
        let call = bench.call(&[1]);
        bench.say(1, call.veto(position));
        bench.say(1, call.veto(position));
    }
    assert!(bench.notes(1).into_iter().eq((2..).take(VETOES_MAX).map(Note::Vetoed)));
}

#[test]
fn a_service_that_has_applied_a_call_under_an_earlier_release_is_left_out_of_it() {
    let mut bench = Bench::new();
    let [old, new] = [(); 2].map(|()| bench.call(&[1, 2]));
    bench.start(&[1, 2]);
    bench.vote(2, &[reading(old.yes(5), &[(0, Verdict::Unknown)]), new.yes(6)]);
    let skip = |decided, through, order| Message::Skip { decided, through, order };
    for void in [skip(1, 2, new.order), skip(0, 0, old.order), skip(0, 3, new.order), skip(0, 1, OrderNo::new(99))] {
        bench.say(1, void);
        assert_eq!(bench.told(1), (0, 0, 0));
    }
    bench.say(1, skip(0, 1, old.order));
    assert_eq!((bench.notes(1), bench.ledger.standing(id(1)).unwrap().skipped), (vec![Note::Skipped(0, 1)], 1));
    assert_eq!([1, 2].map(|service| bench.told(service)), [(1, 0, 0), (1, 5, 1)]);
}

#[test]
fn a_skip_ends_before_a_vetoed_call() {
    let mut bench = Bench::new();
    let [_, b, c] = [(); 3].map(|()| bench.call(&[1]));
    bench.start(&[1]);
    bench.say(1, b.veto(2));
    bench.say(1, Message::Skip { decided: 0, through: 3, order: c.order });
    assert_eq!(
        (bench.notes(1)[0], causes(&bench, 1)),
        (Note::Skipped(0, 1), vec![(2, 1, FailureCause::Reason("vetoed"))])
    );
    bench.say(1, Message::Skip { decided: 2, through: 3, order: c.order });
    assert_eq!((bench.told(1), bench.notes(1)), ((3, 0, 0), vec![Note::Skipped(2, 3)]));
}

#[test]
fn a_skipped_call_fails_at_a_service_whose_veto_has_found_no_room() {
    let mut bench = Bench::new();
    let local = bench.call(&[2]);
    let failed = [(); VETOES_MAX + 1].map(|()| bench.call(&[1, 2]));
    let separate = bench.call(&[1, 2]);
    bench.start(&[1, 2]);
    bench.say(1, Message::Skip { decided: 0, through: failed.len() as u64 + 1, order: separate.order });
    for (position, call) in (2..).zip(&failed) {
        bench.say(2, call.veto(position));
    }
    bench.vote(2, &[local.yes(1)]);
    bench.vote(2, &[Entry { is_kept: false, ..failed[VETOES_MAX].yes(2) }, separate.yes(4)]);
    assert_eq!(bench.told(2), (failed.len() as u64 + 2, 1 + 4, 0));
}
