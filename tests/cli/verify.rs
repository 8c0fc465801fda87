//! Traces of a plain model pass, whatever was lost or retried; a trace with one thing wrong is rejected for that thing.
//!
//! **Why a model of its own.** It orders by sorting and counts by counting, and shares no code with the product.

use std::collections::BTreeMap;

use ordain::{Instance, NodeId, OrderNo, ParticipantSeq, Refusal, Timestamp, TxId};
use ordain_session::trace::{Earlier, Line, Outcome, Part};
use ordain_types::{RequestNo, SessionId};
use ordain_workload::verify::{Kind, Options, Report, SHOWN_MAX, Trace, check};

const REQUESTS: u64 = 600;
const PARTICIPANTS: u32 = 20;

fn tx(number: u64) -> TxId {
    TxId::new((u128::from(number) << 64 | 0xfeed).to_be_bytes())
}

/// What happened, before anything is answered: when it was placed, and what was asked.
struct Asked {
    line: Line,
    placed_ns: Option<u64>,
    ids: Vec<NodeId>,
}

fn ask(random: &mut fastrand::Rng, number: u64) -> Asked {
    let sent_ns = number * 1_000;
    let placed_ns = sent_ns + random.u64(1..6_000);
    let done_ns = placed_ns + random.u64(1..6_000);
    let mut ids: Vec<NodeId> = (0..PARTICIPANTS).map(NodeId::new).collect();
    random.shuffle(&mut ids);
    ids.truncate(random.usize(1..=5));
    let (outcome, placed) = match random.u8(0..100) {
        0..4 => (Outcome::Unanswered, true),
        4..7 => (Outcome::Unanswered, false),
        7..10 => (Outcome::Refused(Refusal::Overloaded), false),
        _ => (Outcome::Ordered, true),
    };
    let line = Line {
        session: SessionId { created: Timestamp::new(1), nonce: number % 7 },
        req: RequestNo::new(number / 7 + 1),
        tx: tx(number),
        server: u8::try_from(number % 3 + 1).unwrap(),
        instance: Instance::new(77),
        sent_ns,
        done_ns,
        outcome,
        h: random.u8(0..=16),
        asked: ids.clone(),
        warmup: number < 50,
        ..Line::default()
    };
    Asked { line, placed_ns: placed.then_some(placed_ns), ids }
}

/// A run on a cluster that had ordered `before` transactions, each of which named participants 0 and 1.
fn model(seed: u64, before: u64) -> Vec<Line> {
    let mut random = fastrand::Rng::with_seed(seed);
    let mut asked: Vec<Asked> = (0..REQUESTS).map(|number| ask(&mut random, number)).collect();
    let mut by_place: Vec<usize> = (0..asked.len()).filter(|at| asked[*at].placed_ns.is_some()).collect();
    by_place.sort_by_key(|at| asked[*at].placed_ns);
    let mut sequences: BTreeMap<NodeId, Vec<Earlier>> = BTreeMap::new();
    for order in 1..=before {
        for id in [0, 1] {
            let earlier = Earlier { order: OrderNo::new(order), tx: tx(1_000_000 + order) };
            sequences.entry(NodeId::new(id)).or_default().push(earlier);
        }
    }
    for (order, at) in (before + 1..).zip(by_place) {
        let Asked { line, placed_ns, ids } = &mut asked[at];
        let answered = line.outcome == Outcome::Ordered;
        for id in ids {
            let sequence = sequences.entry(*id).or_default();
            if answered {
                let depth = sequence.len().min(usize::from(line.h));
                line.history.extend(sequence.iter().rev().take(depth));
                let seq = ParticipantSeq::new(sequence.len() as u64 + 1);
                line.parts.push(Part { id: *id, seq, depth: u8::try_from(depth).unwrap() });
            }
            sequence.push(Earlier { order: OrderNo::new(order), tx: line.tx });
        }
        if answered {
            line.order = OrderNo::new(order);
            line.ts = Timestamp::new(1_000_000 + placed_ns.unwrap());
            line.asked.clear();
        }
    }
    let mut lines: Vec<Line> = asked.into_iter().map(|asked| asked.line).collect();
    let again: Vec<Line> = lines.iter().filter(|line| line.outcome == Outcome::Ordered).step_by(40).cloned().collect();
    for (number, line) in (1..).zip(again) {
        let session = SessionId { created: Timestamp::new(2), nonce: 99 };
        let later = line.done_ns + 50_000;
        lines.push(Line { session, req: RequestNo::new(number), sent_ns: later, done_ns: later + 10, ..line });
    }
    lines
}

#[expect(clippy::needless_pass_by_value, reason = "every caller makes its lines for this")]
fn judge(lines: Vec<Line>) -> Report {
    check(&[Trace::of("trace", &lines)], Options::default()).unwrap()
}

/// Applies `change` to the model's lossless run, one line a transaction, and returns the kinds of contradiction found.
fn kinds(change: impl FnOnce(&mut Vec<Line>)) -> Vec<Kind> {
    let mut lines = model(7, 0);
    change(&mut lines);
    let report = judge(lines);
    assert!(!report.verified());
    for contradiction in &report.contradictions {
        assert!(contradiction.lines.iter().all(|line| line.starts_with("trace:")), "{contradiction:?}");
    }
    report.contradiction_counts.into_keys().collect()
}

/// The answered line with the smallest number from `from` on.
fn at(lines: &mut [Line], from: u64) -> &mut Line {
    lines.iter_mut().filter(|line| line.order.get() >= from).min_by_key(|line| line.order).unwrap()
}

#[test]
fn traces_of_the_model_pass_with_losses_refusals_retries_and_earlier_runs() {
    for seed in 0..40 {
        for before in [0, 25] {
            let report = judge(model(seed, before));
            assert!(report.verified(), "seed {seed}, {before} before: {:#?}", report.contradictions.first());
            assert!(report.holes > 0 && report.unanswered > report.holes / 2 && report.history_entries > 1_000);
        }
    }
}

/// `insurance.mode = deadline`: a wrong place that stayed provisional proves nothing; the same place marked as certain
/// is a contradiction.
#[test]
fn provisional_places_are_not_judged() {
    let told_wrongly = |provisional| {
        let mut lines = model(7, 0);
        let settled = at(&mut lines, 100).clone();
        lines.push(Line { provisional, order: OrderNo::new(101), ..settled });
        for line in lines.iter_mut().filter(|line| line.outcome == Outcome::Unanswered) {
            let parts = line.asked.drain(..).map(|id| Part { id, seq: ParticipantSeq::new(1), depth: 0 }).collect();
            line.outcome = Outcome::Ordered;
            line.order = OrderNo::new(9);
            line.parts = parts;
            line.provisional = provisional;
        }
        judge(lines)
    };
    let open = told_wrongly(true);
    let certain = told_wrongly(false);
    assert!(open.verified() && open.provisional > 20, "{:#?}", open.contradictions.first());
    assert_eq!(open.provisional, open.unanswered);
    for kind in [Kind::NumberTwice, Kind::TxTwice, Kind::RequestTwice] {
        assert!(certain.contradiction_counts.contains_key(&kind), "{kind:?}");
    }
}

#[test]
fn lines_in_several_traces_in_any_order_are_judged_as_one() {
    let (left, right): (Vec<_>, Vec<_>) = model(3, 0).into_iter().rev().partition(|line| line.session.nonce % 2 == 0);
    let traces = |right: Vec<Line>| [Trace::of("left", &left), Trace::of("right", &right)];
    assert!(check(&traces(right), Options::default()).unwrap().verified());
    let report = check(&traces(Vec::new()), Options::default()).unwrap();
    assert!(report.seems_incomplete);
    assert!(report.contradiction_counts.contains_key(&Kind::NumberHole), "half of the traces is missing");
}

#[test]
fn beginning_can_be_demanded() {
    let lines = model(5, 25);
    let options = Options { from: Some(OrderNo::new(1)), ..Options::default() };
    let report = check(&[Trace::of("trace", &lines)], options).unwrap();
    assert!(report.contradiction_counts.contains_key(&Kind::NumberHole));
}

#[test]
fn clocks_of_two_hosts_are_compared_only_if_they_are_one() {
    let (left, right): (Vec<_>, Vec<_>) = model(3, 0).into_iter().partition(|line| line.session.nonce % 2 == 0);
    let shifted = right.into_iter().map(|line| Line {
        sent_ns: line.sent_ns + 1_000_000_000,
        done_ns: line.done_ns + 1_000_000_000,
        ..line
    });
    let traces = [Trace::of("left", &left), Trace::of("right", &shifted.collect::<Vec<_>>())];
    assert!(check(&traces, Options { clock_per_trace: true, ..Options::default() }).unwrap().verified());
    let report = check(&traces, Options::default()).unwrap();
    assert_eq!(report.contradiction_counts.into_keys().collect::<Vec<_>>(), [Kind::RealTime]);
}

#[test]
fn only_the_first_of_a_kind_are_shown_and_all_are_counted() {
    let mut lines = model(7, 0);
    for line in lines.iter_mut().filter(|line| line.req.get() > 1) {
        line.instance = Instance::new(78);
    }
    let report = judge(lines);
    let total = report.contradiction_counts[&Kind::Instance];
    assert!(total > SHOWN_MAX);
    assert_eq!(report.contradictions.len() as u64, SHOWN_MAX);
    assert_eq!(report.contradictions_total(), total);
}

#[test]
fn second_instance_is_rejected() {
    assert_eq!(kinds(|lines| at(lines, 300).instance = Instance::new(78)), [Kind::Instance]);
}

#[test]
fn request_with_two_transactions_is_rejected() {
    let changed = kinds(|lines| {
        let session = lines[10].session;
        let req = lines[10].req;
        let other = at(lines, 300);
        other.session = session;
        other.req = req;
    });
    assert_eq!(changed, [Kind::RequestTwice]);
}

#[test]
fn request_with_two_numbers_is_rejected() {
    let changed = kinds(|lines| {
        let first = at(lines, 300).clone();
        let last = lines.iter().map(|line| line.order.get()).max().unwrap();
        let nothing = Line { parts: Vec::new(), history: Vec::new(), ..first };
        lines.push(Line { order: OrderNo::new(last + 1), ts: Timestamp::new(u64::MAX), ..nothing });
    });
    assert!(changed.contains(&Kind::RequestTwice) && changed.contains(&Kind::TxTwice), "{changed:?}");
}

#[test]
fn transaction_with_two_numbers_is_rejected() {
    let changed = kinds(|lines| {
        let twice = lines.last_mut().unwrap();
        twice.order = OrderNo::new(100_000);
    });
    assert!(changed.contains(&Kind::TxTwice), "{changed:?}");
    assert!(!changed.contains(&Kind::RequestTwice), "{changed:?}");
}

#[test]
fn number_with_two_transactions_is_rejected() {
    let changed = kinds(|lines| {
        let session = SessionId { created: Timestamp::new(3), nonce: 1 };
        let other = Line { session, tx: tx(5_000), ..at(lines, 300).clone() };
        lines.push(other);
    });
    assert_eq!(changed, [Kind::NumberTwice]);
}

#[test]
fn more_holes_than_unanswered_requests_are_rejected() {
    let changed = kinds(|lines| {
        let unanswered = lines.iter().filter(|line| line.outcome == Outcome::Unanswered).count();
        let mut victims: Vec<u64> = lines.iter().map(|line| line.order.get()).filter(|order| *order > 100).collect();
        victims.sort_unstable();
        victims.dedup();
        victims.truncate(unanswered + 1);
        lines.retain(|line| !victims.contains(&line.order.get()));
    });
    assert!(changed.contains(&Kind::NumberHole), "{changed:?}");
}

#[test]
fn one_missing_line_is_rejected_where_all_were_answered() {
    let mut lines = model(7, 0);
    lines.retain(|line| line.outcome != Outcome::Unanswered);
    let report = judge(lines);
    assert!(report.contradiction_counts.contains_key(&Kind::NumberHole));
}

#[test]
fn transaction_told_in_two_ways_is_rejected() {
    let changed = kinds(|lines| lines.last_mut().unwrap().ts = Timestamp::new(1));
    assert_eq!(changed, [Kind::AnswerDiffers]);
}

#[test]
fn participant_named_twice_is_rejected() {
    let changed = kinds(|lines| {
        let line = lines.iter_mut().rfind(|line| line.warmup && line.parts.len() > 1 && line.h == 0).unwrap();
        line.parts[1].id = line.parts[0].id;
    });
    assert!(changed.contains(&Kind::Participants), "{changed:?}");
}

/// Answered lines list the requested participants only if another program adds them.
#[test]
fn answer_for_others_than_asked_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("trace");
    let mut text = Vec::new();
    for line in model(7, 0).iter() {
        line.write_to(&mut text);
    }
    let text = String::from_utf8(text).unwrap();
    let verdict = |text: String| {
        std::fs::write(&path, text).unwrap();
        check(&[Trace::open(&path).unwrap()], Options::default()).unwrap().contradiction_counts
    };
    let kinds = |text| verdict(text).into_keys().collect::<Vec<_>>();
    let answered = text.find("\"parts\"").unwrap();
    let others = format!("{}\"asked\":[1000],{}", &text[..answered], &text[answered..]);
    assert_eq!((kinds(text), kinds(others)), (vec![], vec![Kind::Participants]));
}

#[test]
fn sequence_number_with_two_transactions_is_rejected() {
    let changed = kinds(|lines| {
        let first = at(lines, 300).parts[0];
        let next = |part: &&mut Part| part.id == first.id && part.seq > first.seq;
        let parts = lines.iter_mut().flat_map(|line| &mut line.parts);
        parts.filter(next).min_by_key(|part| part.seq).unwrap().seq = first.seq;
    });
    assert!(changed.contains(&Kind::SequenceTwice), "{changed:?}");
}

/// The last place of one participant. Its line loses its histories, so that a changed number contradicts none of them.
fn last_of_a_sequence(lines: &mut [Line]) -> &mut Part {
    let id = at(lines, 300).parts[0].id;
    let last = lines
        .iter_mut()
        .filter(|line| line.parts.iter().any(|part| part.id == id))
        .max_by_key(|line| line.order)
        .unwrap();
    last.h = 0;
    last.history.clear();
    for part in last.parts.iter_mut() {
        part.depth = 0;
    }
    last.parts.iter_mut().find(|part| part.id == id).unwrap()
}

#[test]
fn falling_sequence_is_rejected() {
    let changed = kinds(|lines| {
        last_of_a_sequence(lines).seq = ParticipantSeq::new(1);
    });
    assert_eq!(changed, [Kind::SequenceFalls]);
}

#[test]
fn hole_in_a_sequence_that_nobody_can_fill_is_rejected() {
    let changed = kinds(|lines| {
        let part = last_of_a_sequence(lines);
        part.seq = ParticipantSeq::new(part.seq.get() + 1);
    });
    assert_eq!(changed, [Kind::SequenceHole]);
}

/// A line deep in the order with a history of at least two entries, and nobody's retry.
fn with_history(lines: &mut [Line]) -> &mut Line {
    lines
        .iter_mut()
        .find(|line| line.order.get() > 300 && line.parts.first().is_some_and(|part| part.depth > 2))
        .unwrap()
}

#[test]
fn short_history_is_rejected() {
    let changed = kinds(|lines| {
        let line = with_history(lines);
        line.parts[0].depth -= 1;
        let last = usize::from(line.parts[0].depth);
        line.history.remove(last);
    });
    assert_eq!(changed, [Kind::HistoryLength]);
}

/// A history may end where retention does, and nowhere else.
#[test]
fn history_may_end_at_retention_if_that_is_told() {
    let mut lines = model(5, 0);
    let line = with_history(&mut lines);
    line.parts[0].depth -= 1;
    let last = usize::from(line.parts[0].depth);
    let missing = line.history.remove(last).order.get();
    let end = lines.iter().map(|line| line.order.get()).max().unwrap();
    let verdict = |retained| {
        let traces = [Trace::of("t", &lines)];
        check(&traces, Options { retained, ..Options::default() }).unwrap().contradictions_total()
    };
    assert_eq!(verdict(None), 1);
    assert_eq!(verdict(Some(end - missing + 1)), 1, "number {missing} of {end} was retained");
    assert_eq!(verdict(Some(end - missing)), 0, "number {missing} of {end} had left");
}

#[test]
fn history_out_of_order_is_rejected() {
    let changed = kinds(|lines| with_history(lines).history.swap(0, 1));
    assert_eq!(changed, [Kind::HistoryWrong]);
}

#[test]
fn history_with_a_wrong_number_is_rejected() {
    let changed = kinds(|lines| {
        let earlier = &mut with_history(lines).history[0];
        earlier.order = OrderNo::new(earlier.order.get() - 1);
    });
    assert_eq!(changed, [Kind::HistoryWrong]);
}

#[test]
fn history_that_names_an_unknown_or_refused_transaction_is_rejected() {
    for with_refused in [false, true] {
        let changed = kinds(|lines| {
            let refused = lines.iter().find(|line| matches!(line.outcome, Outcome::Refused(_))).unwrap().tx;
            let unanswered: Vec<TxId> =
                lines.iter().filter(|line| line.outcome == Outcome::Unanswered).map(|line| line.tx).collect();
            let named = |earlier: &&mut Earlier| unanswered.contains(&earlier.tx);
            let earlier = lines.iter_mut().flat_map(|line| &mut line.history).find(named).unwrap();
            earlier.tx = if with_refused { refused } else { tx(9_999) };
        });
        assert!(changed.contains(&Kind::HistoryUnknown), "{changed:?}");
    }
}

#[test]
fn falling_timestamp_is_rejected() {
    let changed = kinds(|lines| {
        at(lines, 300).ts = Timestamp::new(5);
    });
    assert!(changed.contains(&Kind::Timestamp), "{changed:?}");
}

#[test]
fn timestamp_shared_by_more_than_there_are_servers_is_rejected() {
    let changed = kinds(|lines| {
        let mut orders: Vec<u64> = lines.iter().map(|line| line.order.get()).filter(|order| *order > 300).collect();
        orders.sort_unstable();
        orders.dedup();
        let ts = at(lines, orders[0]).ts;
        let same = |line: &&mut Line| orders[..8].contains(&line.order.get());
        for line in lines.iter_mut().filter(same) {
            line.ts = ts;
        }
    });
    assert_eq!(changed, [Kind::Timestamp]);
}

#[test]
fn answered_before_the_other_was_sent_and_yet_later_is_rejected() {
    let changed = kinds(|lines| {
        let line = at(lines, 300);
        line.sent_ns = 1;
        line.done_ns = 2;
    });
    assert_eq!(changed, [Kind::RealTime]);
}

#[test]
fn done_before_it_was_sent_is_rejected() {
    let changed = kinds(|lines| {
        let refused = lines.iter_mut().find(|line| matches!(line.outcome, Outcome::Refused(_))).unwrap();
        refused.done_ns = refused.sent_ns - 1;
    });
    assert_eq!(changed, [Kind::Backwards]);
}

/// Runs `ordain verify` on a file with these lines.
fn command(lines: &[Line], args: &[&str]) -> std::process::Output {
    let dir = tempfile::tempdir().unwrap();
    let mut text = Vec::new();
    for line in lines.iter() {
        line.write_to(&mut text);
    }
    std::fs::write(dir.path().join("run.trace"), text).unwrap();
    let program = env!("CARGO_BIN_EXE_ordain");
    std::process::Command::new(program).current_dir(&dir).arg("verify").args(args).output().unwrap()
}

#[test]
fn command_says_verified_or_shows_both_lines() {
    let mut lines = model(7, 0);
    let good = command(&lines, &["run.trace"]);
    assert!(good.status.success() && String::from_utf8_lossy(&good.stdout).ends_with("order verified\n"));
    with_history(&mut lines).history.swap(0, 1);
    let bad = command(&lines, &["run.trace"]);
    let text = String::from_utf8_lossy(&bad.stdout);
    assert_eq!(bad.status.code(), Some(1));
    assert!(text.contains("history_wrong: ") && text.matches("\n    run.trace:").count() == 4, "{text}");
    assert!(text.ends_with("order contradicted 2 times\n"), "{text}");
    let json: serde_json::Value = serde_json::from_slice(&command(&lines, &["run.trace", "--json"]).stdout).unwrap();
    assert_eq!((&json["verified"], &json["seems_incomplete"]), (&false.into(), &false.into()));
    assert_eq!(json["contradiction_counts"]["history_wrong"], 2);
}

/// Half of the lines are in a trace that was not given. The report says so first, and omits the resulting
/// contradictions.
#[test]
fn command_says_first_that_a_trace_seems_to_be_missing() {
    let lines: Vec<Line> = model(3, 0).into_iter().filter(|line| line.session.nonce % 2 == 0).collect();
    let bad = command(&lines, &["run.trace"]);
    let text = String::from_utf8_lossy(&bad.stdout);
    assert_eq!(bad.status.code(), Some(1));
    assert!(text.starts_with("a trace seems to be missing: ") && !text.contains("run.trace:"), "{text}");
}

/// 200 requests, all answered, of two clients that take turns. With `shared_participant` their histories name each
/// other's transactions; without, only the holes tell of the other client. Returns the first client's lines.
fn one_of_two_clients(shared_participant: bool) -> Vec<Line> {
    let mut sequences: BTreeMap<u64, Vec<Earlier>> = BTreeMap::new();
    let line = |number: u64| {
        let client = number % 2;
        let order = OrderNo::new(number);
        let id = if shared_participant { 0 } else { client };
        let sequence = sequences.entry(id).or_default();
        let history: Vec<Earlier> = sequence.iter().rev().take(3).copied().collect();
        sequence.push(Earlier { order, tx: tx(number) });
        let seq = ParticipantSeq::new(sequence.len() as u64);
        let depth = u8::try_from(history.len()).unwrap();
        Line {
            session: SessionId { created: Timestamp::new(1), nonce: client },
            req: RequestNo::new(number.div_ceil(2)),
            tx: tx(number),
            sent_ns: number * 10,
            done_ns: number * 10 + 5,
            outcome: Outcome::Ordered,
            order,
            ts: Timestamp::new(number),
            parts: vec![Part { id: NodeId::new(u32::try_from(id).unwrap()), seq, depth }],
            history,
            h: 3,
            ..Line::default()
        }
    };
    (1..=200).map(line).filter(|line| line.session.nonce == 1).collect()
}

/// The exit status and the text of `ordain verify` with a flag.
fn said(lines: &[Line], flag: Option<&str>) -> (i32, String) {
    let output = command(lines, &["run.trace"].into_iter().chain(flag).collect::<Vec<_>>());
    (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
}

#[test]
fn requests_of_another_client_are_contradictions_only_if_there_was_none() {
    for lines in [false, true].map(one_of_two_clients) {
        let (status, text) = said(&lines, None);
        assert!(status == 1 && !text.contains("contradict"), "{text}");
        assert!(text.contains("not checked   gaps in the order: the 99 missing"), "{text}");
        assert!(text.contains("\nchecked  ") && text.contains("\norder not verified in full"), "{text}");
        let json: serde_json::Value = serde_json::from_str(&said(&lines, Some("--json")).1).unwrap();
        assert_eq!((&json["contradiction_counts"], &json["verified"]), (&serde_json::json!({}), &false.into()));
        assert_eq!(json["unchecked"]["number_hole"], 99);
        let (status, text) = said(&lines, Some("--shared"));
        assert!(status == 0 && text.contains("not checked") && text.contains("verified for these requests"), "{text}");
        let (status, text) = said(&lines, Some("--strict"));
        let gap = "number_hole: order number 2 is missing";
        assert!(status == 1 && text.contains(gap) && text.contains("contradicted"), "{text}");
    }
}

#[test]
fn trace_that_is_cut_short_is_not_whole() {
    let mut text = Vec::new();
    for line in one_of_two_clients(true).iter() {
        line.write_to(&mut text);
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, &text[..text.len() - 20]).unwrap();
    let mut verify = std::process::Command::new(env!("CARGO_BIN_EXE_ordain"));
    assert_eq!(verify.args(["verify", "--shared"]).arg(file.path()).output().unwrap().status.code(), Some(1));
}

#[test]
fn contradictions_are_found_among_the_requests_of_another_client() {
    type Change = fn(&mut Vec<Line>);
    let changes: [(&str, Change); 8] = [
        ("number_twice: ", |lines| lines[50].order = lines[51].order),
        ("timestamp: ", |lines| lines[50].order = OrderNo::new(1_000)),
        ("history_wrong: ", |lines| lines[50].order = OrderNo::new(102)),
        ("history_wrong: ", |lines| lines[50].history[0].tx = tx(9_999)),
        ("an earlier transaction of this participant has the higher order number", |lines| {
            lines[99].history[2].order = OrderNo::new(2)
        }),
        ("sequence_hole: ", |lines| lines[99].parts[0].seq = ParticipantSeq::new(200)),
        ("history_length: ", |lines| lines[50].parts[0].depth = 1),
        ("lines missing            1", |lines| drop(lines.remove(50))),
    ];
    for (words, change) in changes {
        let mut lines = one_of_two_clients(true);
        change(&mut lines);
        for flag in [None, Some("--shared")] {
            let (status, text) = said(&lines, flag);
            assert!(status == 1 && text.contains(words), "{words}: {text}");
        }
    }
}

/// The request numbers of the session show that the hole is the trace's own.
#[test]
fn removed_line_is_not_taken_for_another_client() {
    let alone = |(number, line)| Line { order: OrderNo::new(number), history: Vec::new(), h: 0, ..line };
    let mut lines: Vec<Line> = (1..).zip(one_of_two_clients(false)).map(alone).collect();
    for line in lines.iter_mut() {
        line.parts[0].depth = 0;
    }
    assert_eq!(said(&lines, None).0, 0);
    lines.remove(50);
    for flag in [None, Some("--shared")] {
        let (status, text) = said(&lines, flag);
        assert!(status == 1 && text.contains("number_hole: order number 51 is missing"), "{text}");
    }
}

/// On a cluster that was used before, an earlier client's transaction may have left retention.
#[test]
fn history_that_ends_before_another_clients_transaction_is_not_checked() {
    let mut lines = one_of_two_clients(false).split_off(99);
    lines[0].parts[0].depth = 0;
    let (status, text) = said(&lines, None);
    assert!(status == 1 && text.contains("the client requested (1)") && !text.contains("contradict"), "{text}");
    assert!(said(&lines, Some("--strict")).1.contains("history_length: "));
}

/// The numbering restarted between two traces. The report says so in one line, instead of the resulting contradictions.
#[test]
fn command_says_in_one_line_that_there_are_two_orders() {
    let before = model(7, 0);
    let mut after = model(3, 0);
    for line in after.iter_mut() {
        line.instance = Instance::new(78);
    }
    let traces = [Trace::of("before", &before), Trace::of("after", &after)];
    let text = ordain_cli::verify::text(&check(&traces, Options::default()).unwrap());
    let named =
        "instance 000000000000004d (before), instance 000000000000004e (after). Verify each instance separately\n";
    assert!(text.ends_with(named) && text.lines().count() == 1, "{text}");
    let both = command(&[&before[..], &after[..]].concat(), &["run.trace"]);
    let text = String::from_utf8_lossy(&both.stdout);
    assert_eq!(both.status.code(), Some(1));
    let advice = ". To extract the lines of one instance, run `grep 000000000000004d run.trace`\n";
    assert!(text.ends_with(advice), "{text}");

    let name = "-a;b\nc";
    let odd = [Trace::of(name, &before), Trace::of(name, &after)];
    let text = ordain_cli::verify::text(&check(&odd, Options::default()).unwrap());
    assert!(text.ends_with("4d \"$(printf -- './-a;b\\nc')\"`\n") && text.lines().count() == 1, "{text}");
}

/// `jq` 1.6 and JavaScript round timestamps, which exceed 2^53: in binary, and again when they print them.
#[test]
fn trace_whose_timestamps_were_rounded_is_verified_and_a_falling_one_is_still_found() {
    // Ten transactions fall within the 256 ns that round to one value.
    let stamp = |line: &mut Line| line.ts = Timestamp::new(1_798_117_146_673_257_000 + 20 * line.order.get());
    let mut lines = model(7, 0);
    lines.iter_mut().filter(|line| line.outcome == Outcome::Ordered).for_each(stamp);
    assert!(judge(lines.clone()).verified());
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "what is lost is what is tested")]
    let binary = |ts: u64| (ts as f64) as u64;
    let decimal = |ts: u64| {
        format!("{:.16e}", ts as f64).parse::<f64>().map(|_| (ts as f64).to_string().parse().unwrap()).unwrap()
    };
    for rounding in [binary as fn(u64) -> u64, decimal] {
        let mut rounded = lines.clone();
        for line in rounded.iter_mut() {
            line.ts = Timestamp::new(rounding(line.ts.get()));
        }
        let report = judge(rounded.clone());
        assert!(report.verified() && report.rounded == ["trace"], "{:?}", report.contradictions.first());
        at(&mut rounded, 300).ts = Timestamp::new(rounding(1_798_117_146_673_000_000));
        assert_eq!(judge(rounded).contradiction_counts.into_keys().collect::<Vec<_>>(), [Kind::Timestamp]);
    }
}

#[test]
fn command_names_what_it_cannot_read() {
    let missing = command(&[], &["none.trace"]);
    assert_eq!(missing.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&missing.stderr).starts_with("ordain: TRACE none.trace: no such file"));
    assert_eq!(command(&[], &[]).status.code(), Some(2));
}

#[test]
fn command_reads_a_record_with_the_longest_data() {
    // These are 64,000 zero bytes in base64.
    let data = "AAAA".repeat(21_333) + "AA==";
    let parts: Vec<_> = (0..64).map(|index| serde_json::json!({ "id": u32::MAX - index, "seq": 1 })).collect();
    let record = serde_json::json!({ "order": 1_000_000, "tx": "f".repeat(32), "parts": parts, "data": data });
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, format!("{record}\n")).unwrap();
    let output = command(&model(7, 0), &["run.trace", "--records", file.path().to_str().unwrap()]);
    // The record was read, and is another client's.
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(report.contains("none of the given records belongs to these traces"), "{output:?}");
}

#[test]
fn command_names_the_line_and_the_cause_of_a_malformed_record() {
    let refusal = |records: &str| {
        let output = command(&model(7, 0), &["run.trace", "--records", records]);
        assert_eq!(output.status.code(), Some(2));
        String::from_utf8(output.stderr).unwrap()
    };
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "\n{}\n").unwrap();
    let path = file.path().to_str().unwrap();
    let text = refusal(path);
    assert!(text.starts_with(&format!("ordain: --records {path}: line 2: missing field `order`")), "{text}");
    assert!(text.contains("must be the output of `ordain query --json`"), "{text}");
    let text = refusal("none.jsonl");
    assert!(text.starts_with("ordain: --records none.jsonl: no such file"), "{text}");
}

#[test]
fn order_of_nothing_is_not_verified() {
    let dir = tempfile::tempdir().unwrap();
    let trace = dir.path().join("trace");
    std::fs::write(&trace, "").unwrap();
    let run = std::process::Command::new(env!("CARGO_BIN_EXE_ordain")).arg("verify").arg(&trace).output().unwrap();
    let text = String::from_utf8_lossy(&run.stdout);
    assert!(run.status.code() == Some(1) && text.ends_with("nothing to verify: no request was ordered\n"), "{text}");
}
