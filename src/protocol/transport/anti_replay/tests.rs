//! Two processes and a recorder between them. A clone of a process is a snapshot of its virtual machine.
use super::Verdict::{Checked, Fresh, Met, Restored, Stale};
use super::*;
use crate::types::Timestamp;
use crate::wire::clock::Sync;

#[derive(Clone)]
struct Process {
    me: Sender,
    fresh: Freshness<u8>,
    now: LocalTime,
}

type Letter = (Sender, Postmark, Vec<u8>);

impl Process {
    fn new(place: usize, inc: u64) -> Self {
        let (server, incarnation) = (ServerId::from_index(place).unwrap(), Incarnation::new(inc));
        let me = Sender { server, incarnation, instance: Instance::new(1), speaks: Features::ALL };
        Self { me, fresh: Freshness::new(), now: LocalTime::new(1 << 40) }
    }

    fn wait(&mut self, ms: u64) {
        self.now = self.now.plus(Span::millis(ms));
    }

    fn write(&mut self, to: Option<ServerId>, body: &[u8]) -> Letter {
        let mark = self.fresh.marker().mark(Timestamp::new(self.now.get()), true);
        (self.me, Postmark { to, mark }, body.to_vec())
    }

    fn says(&mut self) -> Letter {
        self.write(None, &[])
    }

    fn read(&mut self, (from, postmark, body): &Letter) -> (Verdict, Option<Letter>) {
        self.wait(1);
        let got = Arrival { from: *from, postmark: *postmark, source: 0, came: self.now, body };
        let (verdict, reply) = self.fresh.judge(self.now, self.me, &got);
        (verdict, reply.map(|reply| self.write(Some(reply.to), reply.body())))
    }

    /// Sends a letter, and all replies back and forth. Returns the verdicts.
    fn send(&mut self, to: &mut Self, letter: &Letter) -> Vec<Verdict> {
        let (verdict, reply) = to.read(letter);
        [vec![verdict], reply.map(|reply| to.send(self, &reply)).unwrap_or_default()].concat()
    }

    fn talk(&mut self, to: &mut Self) -> Vec<Verdict> {
        let letter = self.says();
        self.send(to, &letter)
    }

    fn renew(&mut self, to: &mut Self) {
        let mut replies = Vec::new();
        self.fresh.renew(self.now, self.me, |_, reply| replies.push(*reply));
        for reply in replies {
            let letter = self.write(Some(reply.to), reply.body());
            assert_eq!(self.send(to, &letter), [Checked, Checked]);
        }
    }
}

fn pair() -> (Process, Process) {
    let (mut a, mut b) = (Process::new(0, 1), Process::new(1, 2));
    assert_eq!(a.talk(&mut b), [Stale, Stale, Met, Met]);
    (a, b)
}

fn live(a: &mut Process, b: &mut Process, tenths: u32) {
    for _ in 0..tenths {
        a.wait(100);
        b.wait(100);
        a.renew(b);
        b.renew(a);
    }
}

#[test]
fn datagram_counts_once_and_only_at_its_addressee() {
    let (mut a, mut b) = pair();
    let (first, second, astray) = (a.says(), a.says(), a.write(ServerId::from_index(2), &[]));
    assert_eq!([&second, &first, &first, &second, &astray].map(|it| b.read(it).0), [Fresh, Fresh, Stale, Stale, Stale]);
}

#[test]
fn withheld_datagram_expires_whether_its_sender_lives_or_not() {
    let (mut a, mut b) = pair();
    let withheld = a.says();
    live(&mut a, &mut b, 20);
    assert_eq!(b.read(&withheld).0, Stale);
    assert_eq!(a.talk(&mut b), [Fresh]);
    let last = a.says();
    b.wait(1_000);
    assert_eq!(a.send(&mut b, &last), [Stale, Stale, Met, Met]);
    assert_eq!(b.read(&last).0, Stale);
    assert_eq!(a.talk(&mut b), [Fresh]);
}

#[test]
fn recorded_answer_proves_nothing_later_or_to_another_life_or_after_its_life_was_forgotten() {
    let (mut a, mut b) = (Process::new(0, 1), Process::new(1, 2));
    let question = b.read(&a.says()).1.unwrap();
    let recording = [a.read(&question).1.unwrap(), a.says()];
    let replay = |to: &mut Process| recording.each_ref().map(|letter| to.read(letter).0);
    let mut late = b.clone();
    late.wait(1_000);
    assert_eq!(replay(&mut late), [Stale, Stale]);
    assert_eq!(replay(&mut Process::new(1, 3)), [Stale, Stale]);
    assert_eq!(replay(&mut b), [Met, Fresh]);
    (10..).take(LIVES).for_each(|inc| drop(Process::new(0, inc).talk(&mut b)));
    assert_eq!(replay(&mut b), [Stale, Stale]);
}

#[test]
fn address_counts_only_when_the_question_that_went_there_is_answered() {
    let (mut a, mut b) = pair();
    let (from, postmark, _) = a.says();
    let at = |b: &mut Process, source| {
        b.fresh.receives_at(b.now, b.me, &Arrival { from, postmark, source, came: b.now, body: &[] })
    };
    let question = at(&mut b, 7).1.unwrap();
    b.renew(&mut a);
    assert!(!at(&mut b, 7).0, "the answer to another question of the same moment");
    let question = b.write(Some(question.to), question.body());
    b.send(&mut a, &question);
    assert!(at(&mut b, 7).0 && !at(&mut b, 8).0);
}

#[test]
fn s54_restored_process_is_not_heard_and_learns_it_from_the_first_reply() {
    let (mut a, mut b) = pair();
    let snapshot = a.clone();
    live(&mut a, &mut b, 20);
    assert_eq!(snapshot.clone().talk(&mut b), [Stale, Restored]);
    assert_eq!(b.talk(&mut snapshot.clone()), [Stale, Stale, Restored], "it believes no peer before");
}

#[test]
fn s54_restored_process_learns_it_by_its_marks_alone_and_by_its_proofs_alone() {
    for (lived, cut_off) in [(0, 0), (10, 60_000)] {
        let (mut a, mut b) = pair();
        let mut snapshot = a.clone();
        live(&mut a, &mut b, lived);
        a.wait(10);
        a.talk(&mut b);
        b.wait(60_000);
        snapshot.wait(cut_off);
        assert_eq!(snapshot.talk(&mut b), [Stale, Restored]);
    }
}

#[test]
fn paused_process_is_not_taken_for_restored() {
    let (mut a, mut b) = pair();
    live(&mut a, &mut b, 20);
    b.wait(60_000);
    assert_eq!(a.talk(&mut b), [Stale, Stale, Met, Met]);
    assert_eq!([a.talk(&mut b), b.talk(&mut a)], [[Fresh], [Fresh]]);
}

/// An older build says something and answers the question that comes back. Returns the answer.
fn older_answers(older: &mut Process, to: &mut Process) -> Letter {
    let (verdict, question) = to.read(&older.says());
    assert_eq!(verdict, Stale);
    let Some(ClockMessage::Request(request)) = clock_message(&question.unwrap().2) else { panic!("no DELAY_REQ") };
    let (received, sent, cluster, rate_ppb, eps_ns, reference, is_member) = Default::default();
    let (asker, asked) = (to.me.incarnation, request.sent);
    let sync = Sync { asker, asked, received, sent, cluster, rate_ppb, eps_ns, reference, is_member };
    older.write(None, Reply::new(to.me.server, older.me, |body| sync.put(body)).body())
}

#[test]
fn no_replay_undoes_an_upgrade_but_a_living_older_build_can() {
    let (mut older, mut b) = (Process::new(0, 1), Process::new(1, 2));
    older.me.speaks = Features::NOTHING;
    let blank = (Sender { instance: Instance::NONE, ..older.me }, Postmark::default(), Vec::new());
    let recording = [blank, older_answers(&mut older, &mut b), older.says()];
    assert_eq!(recording.each_ref().map(|letter| b.read(letter).0), [Fresh, Met, Fresh]);
    let mut upgraded = Process::new(0, 3);
    upgraded.talk(&mut b);
    assert_eq!(upgraded.read(&b.read(&recording[2]).1.unwrap()).0, Stale, "the question is not for its clock");
    for silence in [0, 60_000] {
        b.wait(silence);
        assert_eq!(recording.each_ref().map(|letter| b.read(letter).0), [Stale; 3]);
    }
    older.me.incarnation = Incarnation::new(4);
    let answer = older_answers(&mut older, &mut b);
    assert_eq!([b.read(&answer).0, b.read(&older.says()).0], [Met, Fresh]);
}
