//! One service sends arbitrary messages, while three others vote as replicas do. The bench checks all along that
//! snapshots and the replay agree with the ledger.

use fastrand::Rng;
use ordain_types::{Mutation, OrderNo, ParticipantSeq};
use ordain_wire::command::{Change, QUOTA_MIN};
use ordain_wire::data::voting::{Answer, Entry, List, Message, Note, REASON_MAX, Verdict, VerdictsRead, Vote};

use super::bench::{Bench, Call, LIMITS, id, sequence};
use crate::Limits;

const HONEST: [u32; 3] = [1, 2, 3];
const HOSTILE: u32 = 4;
/// The verdict of every call that does not name the hostile service.
const SECRET: &[u8] = b"secret";

struct World {
    bench: Bench,
    random: Rng,
    calls: Vec<(Call, Vec<u32>)>,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut random = Rng::with_seed(seed);
        // The smaller retention allows one decision after each message, so that outboxes fill.
        let retain_entries = [64, 512][random.usize(..2)];
        let limits = Limits { retain_entries, retain_parts: 1_024, participants: 16, ..LIMITS };
        let mut bench = Bench::with(limits, Mutation::NONE);
        bench.start(&[1, 2, 3, HOSTILE]);
        if random.bool() {
            // Nobody acknowledges this backlog unless the hostile service feels like it.
            bench.change(id(sequence(HOSTILE)).into(), Change::Add { quota: QUOTA_MIN as u64, seen: u64::MAX });
        }
        Self { bench, random, calls: Vec::new() }
    }

    fn some_ids(&mut self) -> Vec<u32> {
        let mut ids = vec![1, 2, 3, HOSTILE];
        self.random.shuffle(&mut ids);
        ids.truncate(self.random.usize(1..=4));
        ids
    }

    fn call(&mut self) {
        let ids = self.some_ids();
        self.calls.push((self.bench.call(&ids), ids));
    }

    /// A service's calls that are not decided.
    fn waiting(&self, service: u32) -> Vec<(Call, Vec<u32>)> {
        let decided = self.bench.ledger.standing(id(service)).unwrap().decided;
        let own = self.calls.iter().filter(|(_, ids)| ids.contains(&service));
        own.skip(usize::try_from(decided).unwrap()).cloned().collect()
    }

    /// Says yes to all waiting calls, except that it may abandon those which name the hostile service.
    fn vote_honestly(&mut self, service: u32, has_given_up: bool) {
        let waiting = self.waiting(service);
        let entries = waiting.iter().map(|(call, ids)| match (ids.contains(&HOSTILE), has_given_up) {
            (true, true) => call.answer(Answer::Abandon("it takes too long")),
            (true, false) => Entry { is_news: true, ..call.gives(b"public") },
            (false, _) => Entry { is_news: true, ..call.gives(SECRET) },
        });
        self.bench.vote(service, &entries.collect::<Vec<_>>());
    }

    /// Mostly the call itself, and otherwise some call with any participants.
    fn distort(&mut self, call: Call) -> Call {
        if self.random.u8(..4) > 0 {
            return call;
        }
        let order = self.random.choice(&self.calls).map_or(call.order, |(other, _)| other.order);
        let ids = self.some_ids();
        Call::claimed(order, &ids)
    }

    fn any_entry<'a>(&mut self, call: &'a Call, text: &'a str) -> Entry<'a> {
        let answer = match self.random.u8(..8) {
            0 => Answer::No(text),
            1 => Answer::Abandon(text),
            2 => Answer::Missing,
            3 => Answer::Yes { digest: u64::MAX, verdict: Some(text.as_bytes()) },
            _ => Answer::Yes { digest: self.random.u64(..), verdict: None },
        };
        let entry = call.answer(answer);
        let seats = 1 << entry.participants.len();
        let mut mask = |one_in| if self.random.u8(..one_in) == 0 { self.random.u64(..seats) } else { 0 };
        let read = VerdictsRead { givers: mask(2), hash: 0 };
        let strangers = mask(8);
        let is_kept = entry.is_kept && self.random.u8(..4) > 0;
        let calls = if is_kept && entry.participants.is_empty() { self.random.u16(1..3) } else { 1 };
        Entry { calls, is_kept, is_news: self.random.bool(), read, strangers, ..entry }
    }

    /// A message that comes close to what a replica or the operator would send.
    fn plausible_message(&mut self) -> Vec<u8> {
        let standing = self.bench.ledger.standing(id(HOSTILE)).unwrap();
        let calls: Vec<_> = self.waiting(HOSTILE).into_iter().take(6).map(|(call, _)| self.distort(call)).collect();
        let next = calls.first().cloned().unwrap_or_else(|| Call::claimed(OrderNo::new(1), &[HOSTILE]));
        let position = standing.decided + self.random.u64(..3);
        let text = "x".repeat([1, REASON_MAX][self.random.usize(..2)]);
        let mut entries = Vec::new();
        for call in &calls {
            self.any_entry(call, &text).write(&mut entries);
        }
        let vote = Vote {
            replica: "a",
            after: standing.decided,
            checksum: standing.checksum,
            entries: List::parse(&entries).unwrap(),
        };
        Message::to_vec(match self.random.u8(..12) {
            0 => next.veto(position),
            1 => Message::Skip { decided: standing.decided, through: position, order: next.order },
            2 => Message::Overruled { replica: "a", by: "b" },
            3 => Message::Decision(self.bench.decisions(1)[0]),
            _ => Message::Vote(vote),
        })
    }

    fn send_hostile_message(&mut self) {
        let mut bytes = self.plausible_message();
        let at = self.random.usize(9..bytes.len().min(80));
        match self.random.u8(..10) {
            0 => bytes[at] ^= 1 << self.random.u8(..8),
            1 => bytes[at..].iter_mut().take(8).for_each(|byte| *byte = u8::MAX),
            2 => bytes.truncate(at),
            3 => self.random.fill(&mut bytes[at..]),
            _ => {}
        }
        self.bench.send(&[sequence(HOSTILE)], &bytes);
    }

    fn step(&mut self) {
        // A snapshot takes much longer than the rest.
        self.bench.checks_snapshots = self.random.u8(..8) == 0;
        let votes = id(sequence(HOSTILE));
        let service = HONEST[self.random.usize(..HONEST.len())];
        let has_given_up = self.random.u8(..4) == 0;
        match self.random.u8(..40) {
            0 if self.bench.ledger.backlog(votes).is_some() => {
                let seq = ParticipantSeq::new(self.bench.ledger.last_of(Some(votes)));
                self.bench.change(votes.into(), Change::Ack { seq });
            }
            0..10 => self.call(),
            10..22 => self.vote_honestly(service, has_given_up),
            _ => self.send_hostile_message(),
        }
    }

    /// The order numbers of the calls that have failed at a service.
    fn failed_at(&self, service: u32) -> Vec<OrderNo> {
        self.bench.failures(service).iter().map(|failure| failure.order).collect()
    }

    /// Decides the rest without the hostile service, and checks all outcomes. Returns how many of its calls succeeded.
    fn finish(mut self) -> usize {
        for _ in 0..=self.calls.len() {
            if HONEST.iter().all(|service| self.waiting(*service).is_empty()) {
                break;
            }
            HONEST.into_iter().for_each(|service| self.vote_honestly(service, true));
        }
        for service in HONEST {
            assert!(self.waiting(service).is_empty(), "service {service} is stalled");
            self.vote_honestly(service, true);
        }
        let failed = HONEST.map(|service| self.failed_at(service));
        let mut shared_successes = 0;
        for (call, ids) in &self.calls {
            let at_honest = HONEST.iter().zip(&failed).filter(|(service, _)| ids.contains(service));
            let outcomes: Vec<_> = at_honest.map(|(_, failed)| !failed.contains(&call.order)).collect();
            assert!(outcomes.iter().all(|it| *it == outcomes[0]), "{call:?} is split");
            assert!(ids.contains(&HOSTILE) || outcomes[0], "{call:?} has failed");
            shared_successes += usize::from(ids.contains(&HOSTILE) && outcomes.contains(&true));
        }
        for note in self.bench.decisions(HOSTILE).into_iter().flat_map(|decision| decision.notes) {
            let mut bytes = Vec::new();
            note.write(&mut bytes);
            assert!(!bytes.ends_with(SECRET), "{note:?}");
        }
        shared_successes
    }
}

#[test]
fn no_message_stops_a_ledger_or_changes_a_call_that_does_not_name_its_sender() {
    let mut shared_successes = 0;
    let mut verdicts_told = 0;
    for seed in 0..80 {
        let mut world = World::new(seed);
        for _ in 0..200 {
            world.step();
        }
        let notes = world.bench.decisions(HOSTILE).into_iter().flat_map(|decision| decision.notes);
        verdicts_told += notes.filter(|note| matches!(note, Note::Verdict { verdict: Verdict::Given(_), .. })).count();
        shared_successes += world.finish();
    }
    assert!(shared_successes >= 10 && verdicts_told >= 5, "too many were void: {shared_successes}, {verdicts_told}");
}
