//! R-TELL and R-DERIVED.

use ordain_types::{Mutation, OrderNo, ParticipantSeq, Participants, Refusal, RemovedRule, TxId};
use ordain_wire::command::{Change, QUOTA_MIN};
use ordain_wire::data::voting::{Answer, Entry, Hint, List, Message, Note, REASON_MAX, Verdict, Vote};
use ordain_wire::frame::{EntryView, IdShare, Tail, TailEntry};
use ordain_wire::snapshot::{Piece, Row};

use super::bench::{Bench, LIMITS, id, image_of, load, needs, rows_of, sequence, view};
use crate::{DetailedOutcome, Format, Ledger, Limits};

const POLL: Message<'_> = Message::Vote(Vote { replica: "a", after: 0, checksum: 0, entries: List::trusted(&[]) });

/// Registers a service's vote sequence, and fills its backlog.
fn fill_backlog(bench: &mut Bench, service: u32) {
    bench.change(id(sequence(service)).into(), Change::Add { quota: QUOTA_MIN as u64, seen: u64::MAX });
    for len in [1_000, 1] {
        while matches!(bench.send(&[sequence(service)], &vec![0; len]), DetailedOutcome::Numbered(_)) {}
    }
}

fn empty_backlog(bench: &mut Bench, service: u32) {
    let seq = ParticipantSeq::new(bench.ledger.last_of(Some(id(sequence(service)))));
    bench.change(id(sequence(service)).into(), Change::Ack { seq });
}

#[test]
fn a_full_backlog_delays_only_its_own_decisions() {
    let mut bench = Bench::new();
    bench.start(&[1, 2]);
    let call = bench.call(&[1, 2]);
    bench.vote(2, &[call.yes(2)]);
    fill_backlog(&mut bench, 2);
    bench.vote(1, &[call.no()]);
    assert_eq!([1, 2].map(|service| bench.told(service)), [(1, 0, 0), (0, 0, 1)]);
    empty_backlog(&mut bench, 2);
    bench.say(1, POLL);
    assert_eq!((bench.told(2), bench.failures(2).len()), ((1, 0, 0), 1));
}

#[test]
fn a_full_outbox_pauses_its_service_but_no_call_that_another_abandons() {
    let mut bench = Bench::new();
    bench.start(&[1, 2]);
    let calls = [(); 8].map(|()| bench.call(&[1, 2]));
    bench.vote(2, &calls.each_ref().map(|call| Entry { is_kept: false, ..call.yes(1) }));
    fill_backlog(&mut bench, 2);
    let reason = "x".repeat(REASON_MAX);
    bench.vote(1, &calls.each_ref().map(|call| call.answer(Answer::No(&reason))));
    assert_eq!(bench.told(1), (4, 0, 4));
    bench.vote(1, &[calls[4].answer(Answer::Abandon("dead")), calls[5].no(), calls[6].no(), calls[7].no()]);
    assert_eq!((bench.told(1), bench.ledger.standing(id(2)).unwrap().decided), ((5, 0, 3), 4));

    empty_backlog(&mut bench, 2);
    bench.say(2, POLL);
    assert_eq!([1, 2].map(|service| bench.told(service)), [(8, 0, 0); 2]);
    assert!(bench.failures(2).iter().map(|failure| failure.call).eq(1..=8));
}

#[test]
fn a_message_stays_retained_however_many_services_have_news() {
    let mut bench = Bench::with(Limits { retain_entries: 3, ..LIMITS }, Mutation::NONE);
    let ids = [1, 2, 3, 4, 5];
    bench.start(&ids);
    let call = bench.call(&ids);
    for service in ids {
        bench.vote(service, &[call.yes(1)]);
    }
    assert_eq!(ids.map(|service| bench.told(service).0), [0, 0, 0, 0, 1]);
    for service in ids {
        bench.say(service, POLL);
        assert_eq!(bench.told(service), (1, 1, 0));
    }
}

#[test]
fn the_pending_news_of_a_vote_are_hints_for_the_other_services_of_each_call() {
    let mut bench = Bench::new();
    bench.start(&[1, 2, 3, 4]);
    let [a, b, c] = [[1, 2], [3, 1], [1, 4]].map(|ids| bench.call(&ids));
    let news = |entry| Entry { is_news: true, ..entry };
    bench.vote(1, &[news(a.gives(b"5")), news(b.no()), c.yes(1)]);
    assert_eq!(bench.notes(2), [Note::Hint { order: a.order, giver: id(1), hint: Hint::Yes(Verdict::Given(b"5")) }]);
    assert_eq!(bench.notes(3), [Note::Hint { order: b.order, giver: id(1), hint: Hint::No }]);
    bench.say(1, POLL);
    assert_eq!([1, 2, 3, 4].map(|service| bench.decisions(service).len()), [3, 2, 2, 1]);
}

#[test]
fn no_client_shares_an_id_with_a_decision() {
    let mut bench = Bench::new();
    bench.start(&[1]);
    let ids = [[7, 0, 0, 0]];
    let first = view(&bench.archive[1]).tx;
    let entry = EntryView { tx: first, ..bench.entry(&ids) };
    assert_eq!(bench.deliver(&entry, &[]), DetailedOutcome::Refused(Refusal::TxDiffers.into()));

    // This is the id that the next decision would get.
    let mut taken = first.bytes();
    taken[15] = 5;
    let entry = EntryView { tx: TxId::new(taken), ..bench.entry(&ids) };
    bench.deliver(&entry, &[]);
    bench.say(1, POLL);
    assert_eq!(bench.ledger.by_tx(entry.tx), Some(OrderNo::new(3)));
    assert_eq!(bench.ledger.by_tx(view(&bench.archive[4]).tx), Some(OrderNo::new(5)));
}

#[test]
fn a_run_is_split_around_a_message_and_a_repeated_message_has_no_effect() {
    let mut bench = Bench::new();
    bench.start(&[1]);
    let votes = [sequence(1).to_le_bytes()];
    let poll = POLL.to_vec();
    let mut bytes = [0; 200];
    let in_tail = TailEntry { tx: TxId::new([1; 16]), participants: Participants::held(&votes), data: &poll };
    let len = in_tail.write(&mut bytes).unwrap();
    let format = Format { share: IdShare::ALL, has_runs: true };
    for (data, last) in [(&b"call"[..], 3), (&poll, 5)] {
        let head = bench.entry(&votes);
        let mut tail = Tail::new(&bytes[..len], 1);
        let outcome = bench.ledger.deliver_run(&head, data, Some(&mut tail), format);
        assert_eq!((tail.count(), bench.ledger.last_order().get()), (1, last));
        let DetailedOutcome::Numbered(order) = outcome else { panic!("{outcome:?}") };
        assert_eq!(bench.deliver(&head, data), DetailedOutcome::Repeated(order));
    }
    assert_eq!(bench.decisions(1).len(), 2);
}

#[test]
fn a_restore_that_is_cut_before_any_decision_of_a_vote_still_tells_every_service_the_same() {
    needs(RemovedRule::ReplayWithoutMessages, |bench| {
        let ids = [1, 2, 3];
        bench.start(&ids);
        let [good, bad] = [(); 2].map(|()| bench.call(&ids));
        bench.vote(1, &[good.yes(1), bad.yes(2)]);
        bench.vote(2, &[good.yes(1), bad.yes(2)]);
        let before_vote = bench.archive.len();
        bench.vote(3, &[good.yes(1), bad.no()]);
        assert_eq!(bench.archive.len(), before_vote + 4);

        for cut in before_vote + 1..=bench.archive.len() {
            let mut successor = Bench::restored(&bench.archive[..cut]);
            successor.start(&[2]);
            for service in ids {
                assert_eq!(successor.told(service), (2, 1, 0), "cut at {cut}");
                assert_eq!(successor.failures(service), bench.failures(service), "cut at {cut}");
            }
        }
    });
}

#[test]
fn a_replay_stops_at_a_decision_that_does_not_follow() {
    let mut one = Bench::new();
    let mut other = Bench::new();
    for (bench, digest) in [(&mut one, 1), (&mut other, 2)] {
        bench.start(&[1]);
        let call = bench.call(&[1]);
        bench.vote(1, &[call.yes(digest)]);
    }
    let mut ledger = Ledger::new(LIMITS);
    assert!(one.archive[..4].iter().all(|bytes| ledger.replay(&view(bytes))));
    assert!(!ledger.replay(&view(&other.archive[4])) && ledger.replay(&view(&one.archive[4])));
}

/// A ledger with every kind of state.
fn busy_bench() -> Bench {
    let mut bench =
        Bench::with(Limits { retain_entries: 64, retain_parts: 64, participants: 16, ..LIMITS }, Mutation::NONE);
    bench.start(&[1, 2]);
    bench.observe(5, 9);
    let [a, b, c] = [(); 3].map(|()| bench.call(&[1, 2]));
    bench.say(1, c.veto(3));
    bench.say(1, Message::Overruled { replica: "b", by: "a" });
    bench.vote(1, &[a.no(), b.gives(b"5")]);
    bench.vote(2, &[a.yes(1)]);
    bench
}

#[test]
fn a_snapshot_has_the_services_as_they_were_when_it_began() {
    let mut bench = busy_bench();
    let before = image_of(&mut bench.ledger);
    let snapshot = bench.ledger.begin_snapshot();
    let ids = [sequence(3).to_le_bytes()];
    let entry = bench.entry(&ids);
    bench.ledger.judge(&entry, IdShare::ALL, &Message::Hello { replica: "a", process: 1 }.to_vec());
    let mut rows = Vec::new();
    let keep = |row: &Row| {
        rows.push(*row);
        true
    };
    bench.ledger.tell(&snapshot, 0, u64::MAX, keep).unwrap();
    assert_eq!(image_of(&mut load(*bench.ledger.limits(), &rows).unwrap()), before);
}

#[test]
fn a_damaged_image_is_refused_or_is_safe_to_go_on_from() {
    let mut bench = busy_bench();
    let limits = *bench.ledger.limits();
    let rows = rows_of(&mut bench.ledger);
    let without =
        |is_left_out: fn(&Row) -> bool| rows.iter().copied().filter(|row| !is_left_out(row)).collect::<Vec<_>>();
    assert!(load(limits, &without(|row| matches!(row, Row::RoleBytes(_)))).is_none());
    assert!(load(limits, &without(|row| matches!(row, Row::Roles(_)))).is_none());

    let mut refused = 0;
    for (index, row) in rows.iter().enumerate() {
        let Row::RoleBytes(piece) = row else { continue };
        for at in 0..piece.as_slice().len() {
            let mut bytes = piece.as_slice().to_vec();
            bytes[at] ^= [1, 0x80][at % 2];
            let mut damaged = rows.clone();
            damaged[index] = Row::RoleBytes(Piece::of(&bytes));
            let Some(mut ledger) = load(limits, &damaged) else {
                refused += 1;
                continue;
            };
            for service in [1, 2] {
                let ids = [sequence(service).to_le_bytes()];
                ledger.judge(&bench.entry(&ids), IdShare::ALL, &POLL.to_vec());
            }
            assert!(load(limits, &rows_of(&mut ledger)).is_some());
        }
    }
    assert!(refused > 200, "{refused}");
}
