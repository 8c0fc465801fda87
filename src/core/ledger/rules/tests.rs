//! Each switch changes what it should, whatever the other switches are.
use ordain_types::{
    DATA_MAX, LONG_DATA_MAX, NodeId, ParticipantSeq, RequestNo, ServerId, ServerSet, SessionId, Span, TxId,
};
use ordain_wire::archive::Health;
use ordain_wire::command::{Change, Declined, NO_QUOTA, QUOTA_MIN, REGISTERED_MAX};
use ordain_wire::data::cursor::CursorId;
use ordain_wire::data::votes;
use ordain_wire::frame::IdShare;

use super::*;
use crate::data::roster::Roster;
use crate::{Command, DataLimits, DetailedOutcome, Entry, Limits, Participants, Why};

const SERVICE: NodeId = NodeId::new(7);
const LIMITS: DataLimits = DataLimits::new(0, 16 * QUOTA_MIN);
/// Enough transactions to overflow a backlog.
const MANY: usize = 2 * QUOTA_MIN / DATA_MAX;

/// A ledger with data in force, whose clock advances by a millisecond for each entry.
struct Bench {
    ledger: Ledger,
    now: Timestamp,
}

impl Bench {
    fn requiring(features: Features) -> Self {
        let limits = Limits { retain_entries: 128, retain_parts: 128, participants: 8, ..Limits::laptop() };
        let mut bench = Self { ledger: Ledger::new(limits), now: Timestamp::new(1) };
        bench.ledger.require(bench.now, features);
        bench.command(Command::Offer { server: ServerId::default(), limits: LIMITS, vacant: ServerSet::EMPTY });
        bench
    }

    fn wait(&mut self, span: Span) -> Timestamp {
        self.now = self.now.plus(span);
        self.now
    }

    fn command(&mut self, command: Command) {
        let ts = self.wait(Span::millis(1));
        self.ledger.deliver_command(ts, Some(command));
    }

    fn change(&mut self, cursor: CursorId, change: Change) -> Result<(), Declined> {
        if let Some(command) = self.ledger.plan_change(cursor, change, None, LIMITS)? {
            self.command(command);
        }
        Ok(())
    }

    fn add(&mut self, cursor: CursorId, drop_after: Option<Span>) -> Result<(), Declined> {
        self.change(cursor, Change::AddCursor { quota: QUOTA_MIN as u64, seen: u64::MAX, after: None, drop_after })
    }

    fn send_as(&mut self, request: RequestNo, participant: NodeId) -> DetailedOutcome {
        let ts = self.wait(Span::millis(1));
        let ids = participant.get().to_le_bytes();
        let entry = Entry {
            ts,
            principal: Default::default(),
            session: SessionId { created: Timestamp::new(1), nonce: 1 },
            request,
            tx: TxId::new(u128::from(ts.get()).to_le_bytes()),
            participants: Participants::new(&ids),
        };
        self.ledger.judge(&entry, IdShare::ALL, &[0; DATA_MAX])
    }

    fn send(&mut self, participant: NodeId) -> DetailedOutcome {
        self.send_as(RequestNo::new(self.ledger.delivered()), participant)
    }

    /// Sends more than a backlog holds. The cursor `live` acknowledges each transaction that gets a number.
    fn overflow(&mut self, live: CursorId) {
        let participant = live.participant().unwrap();
        for _ in 0..MANY {
            self.send(participant);
            let (seq, _) = self.ledger.participant(participant).unwrap();
            self.change(live, Change::Ack { seq }).unwrap();
        }
    }

    fn has_cursor(&self, cursor: CursorId) -> bool {
        self.ledger.backlogs().any(|state| state.cursor == cursor)
    }
}

fn replica(name: &str) -> CursorId {
    CursorId::new(Some(SERVICE), name).unwrap()
}

fn votes_of(name: &str) -> CursorId {
    votes::vote_cursor(replica(name)).unwrap()
}

fn archives_relieve_backlogs(bench: &mut Bench) -> bool {
    bench.command(Command::Archives(Health::Working));
    bench.ledger.is_archiving()
}

fn an_outage_drops_no_cursor(bench: &mut Bench) -> bool {
    bench.add(replica("dead"), Some(Span::secs(5))).unwrap();
    bench.add(replica("live"), None).unwrap();
    bench.overflow(replica("live"));
    assert!(bench.has_cursor(replica("dead")), "its time is not up yet");
    bench.wait(Span::secs(6));
    bench.overflow(replica("live"));
    bench.has_cursor(replica("dead"))
}

fn a_full_backlog_waits_for_a_sign_of_life(bench: &mut Bench) -> bool {
    bench.add(replica("dead"), Some(Span::secs(1))).unwrap();
    bench.add(replica("silent"), None).unwrap();
    // The silent cursor moves once, to just before the end of a backlog that is full.
    while matches!(bench.send(SERVICE), DetailedOutcome::Numbered(_)) {}
    let (last, _) = bench.ledger.participant(SERVICE).unwrap();
    bench.change(replica("silent"), Change::Ack { seq: ParticipantSeq::new(last.get() - 1) }).unwrap();
    for _ in 0..3 {
        bench.wait(Span::millis(500));
        bench.send(NodeId::new(8));
    }
    matches!(bench.send(SERVICE), DetailedOutcome::Refused(Why::NoRoomYet { .. }))
}

fn an_add_outdates_no_remove_of_another_cursor(bench: &mut Bench) -> bool {
    bench.add(replica("a"), None).unwrap();
    let seen = bench.ledger.delivered();
    bench.add(replica("b"), None).unwrap();
    bench.change(replica("a"), Change::Remove { seen }).is_ok()
}

fn votes_have_their_own_pool(bench: &mut Bench) -> bool {
    bench.add(replica("a"), None).unwrap();
    bench.add(votes_of("a"), None).unwrap();
    bench.ledger.quotas() == QUOTA_MIN as u64
}

fn a_vote_cursor_needs_its_replica(bench: &mut Bench) -> bool {
    bench.add(votes_of("a"), None) == Err(Declined::NotRegistered)
}

fn a_replica_is_dropped_with_its_vote_cursor(bench: &mut Bench) -> bool {
    for (name, drop_after) in [("dead", Some(Span::millis(1))), ("live", None)] {
        bench.add(replica(name), drop_after).unwrap();
        bench.add(votes_of(name), drop_after).unwrap();
    }
    bench.overflow(votes_of("live"));
    !bench.has_cursor(replica("dead"))
}

fn a_request_out_of_turn_is_refused(bench: &mut Bench) -> bool {
    let second = RequestNo::new(RequestNo::FIRST_IN_ORDER.get() + 1);
    matches!(bench.send_as(second, SERVICE), DetailedOutcome::Refused(_))
}

fn retention_allows_for_long_data(bench: &mut Bench) -> bool {
    bench.ledger.data_limits().unwrap().retain_data == DataLimits::LEAST_WITH_LONG_DATA.retain_data
}

const SHARED_ID: TxId = TxId::new([7; 16]);

const fn session(nonce: u64) -> SessionId {
    SessionId { created: Timestamp::new(1), nonce }
}

/// Sends the same transaction for any principal, as the first request of a session.
fn send_shared(bench: &mut Bench, principal: u64, session: SessionId) -> DetailedOutcome {
    let ids = SERVICE.get().to_le_bytes();
    let entry = Entry {
        ts: bench.wait(Span::millis(1)),
        principal: ordain_types::Principal::new(principal),
        session,
        request: RequestNo::new(1),
        tx: SHARED_ID,
        participants: Participants::new(&ids),
    };
    bench.ledger.judge(&entry, IdShare::ALL, b"yes")
}

fn a_right_guess_of_another_senders_data_is_refused(bench: &mut Bench) -> bool {
    let mut send = |principal| {
        let new_session = session(bench.ledger.delivered());
        send_shared(bench, principal, new_session)
    };
    assert!(matches!([send(1), send(1)], [DetailedOutcome::Numbered(_), DetailedOutcome::Repeated(_)]));
    send(2) == DetailedOutcome::Refused(ordain_types::Refusal::TxDiffers.into())
}

#[test]
fn the_refusal_of_another_senders_id_ends_with_its_record() {
    let mut bench = Bench::requiring(Features::LATEST);
    let send = |bench: &mut Bench, principal| send_shared(bench, principal, session(principal));
    let differs = DetailedOutcome::Refused(ordain_types::Refusal::TxDiffers.into());
    let too_old = DetailedOutcome::Refused(ordain_types::Refusal::WindowExceeded.into());
    let DetailedOutcome::Numbered(place) = send(&mut bench, 11) else { panic!("the id is new") };
    assert_eq!(send(&mut bench, 12), differs);
    // The session must keep the place through a snapshot.
    bench.ledger.move_into(bench.ledger.capacity, None);
    assert_eq!(send(&mut bench, 12), differs);

    while bench.ledger.has_id(SHARED_ID) {
        bench.send(SERVICE);
    }
    assert_eq!(send(&mut bench, 12), too_old, "only the archive can tell whether the data is the same");
    assert!(matches!(send(&mut bench, 13), DetailedOutcome::Numbered(_)), "a repeat without a token");
    assert_eq!(send(&mut bench, 12), too_old, "a server must not answer with the second place");
    let remembered = bench.ledger.in_session(ordain_types::Principal::new(12), session(12), RequestNo::new(1));
    assert_eq!(remembered, crate::InSession::Placed(place));
}

fn empty_buffers_make_room_for_a_quota(bench: &mut Bench) -> bool {
    bench.command(Command::Archives(Health::Working));
    let add = |quota: usize| Change::Add { quota: quota as u64, seen: u64::MAX };
    bench.change(SERVICE.into(), add(LIMITS.backlog)).unwrap();
    let is_buffer = bench.change(SERVICE.into(), Change::Add { quota: NO_QUOTA, seen: u64::MAX }).is_ok();
    let is_granted = bench.change(NodeId::new(8).into(), add(LIMITS.backlog - QUOTA_MIN)).is_ok();
    assert_eq!(bench.ledger.quotas(), LIMITS.backlog as u64);
    assert_eq!(bench.change(NodeId::new(9).into(), add(QUOTA_MIN)), Err(Declined::NoMemory));
    is_buffer && is_granted
}

fn a_move_ends_the_order_until_it_is_called_off(bench: &mut Bench) -> bool {
    bench.add(CursorId::MOVING, None).unwrap();
    bench.ledger.move_into(bench.ledger.capacity, None);
    let is_refused = matches!(bench.send(SERVICE), DetailedOutcome::Refused(Why::NoRoomYet { .. }));
    bench.change(CursorId::MOVING, Change::Remove { seen: u64::MAX }).unwrap();
    assert!(matches!(bench.send(SERVICE), DetailedOutcome::Numbered(_)));
    is_refused
}

#[test]
fn the_most_participants_and_their_votes_fit_beside_a_standby_in_each_profile() {
    let standby = CursorId::new(None, "site-b").unwrap();
    let of = |id: usize| CursorId::new(Some(NodeId::new(id.try_into().unwrap())), "a").unwrap();
    for limits in [DataLimits::LAPTOP, DataLimits::DEFAULT] {
        let mut bench = Bench::requiring(Features::ALL);
        bench.command(Command::Offer { server: ServerId::default(), limits, vacant: ServerSet::EMPTY });
        bench.command(Command::Archives(Health::Working));
        bench.ledger.reserve_data(limits);
        let add = |bench: &mut Bench, cursor| {
            let add = Change::AddCursor { quota: 0, seen: u64::MAX, after: None, drop_after: None };
            let command = bench.ledger.plan_change(cursor, add, None, limits)?;
            bench.command(command.unwrap());
            Ok(bench.ledger.backlog(cursor).unwrap().quota)
        };
        for id in 0..REGISTERED_MAX {
            add(&mut bench, of(id)).unwrap();
        }
        assert_eq!(add(&mut bench, of(REGISTERED_MAX)), Err(Declined::TooMany));
        assert_eq!(add(&mut bench, standby), Ok(limits.backlog as u64 / 32));
        for id in 0..REGISTERED_MAX {
            let ids = [u32::try_from(id).unwrap().to_le_bytes()];
            assert_eq!(bench.ledger.first_full(Participants::held(&ids), LONG_DATA_MAX), None, "participant {id}");
        }
        for id in 0..REGISTERED_MAX {
            add(&mut bench, votes::vote_cursor(of(id)).unwrap()).unwrap();
        }
        // Even a buffer that has shrunk takes another cursor.
        let smallest = bench.ledger.backlogs().min_by_key(|state| state.quota).unwrap();
        assert_eq!(add(&mut bench, CursorId::new(smallest.cursor.participant(), "b").unwrap()), Ok(smallest.quota));
        assert!(bench.ledger.quotas() <= limits.backlog as u64);

        let mut roster = Vec::new();
        Roster::write(&bench.ledger, &mut roster);
        assert!(Roster::read(&roster).is_some());
        bench.ledger.move_into(bench.ledger.capacity, None);
        assert_eq!(bench.ledger.registered(), 2 * REGISTERED_MAX);
    }
}

#[test]
fn each_switch_changes_its_own_rules_and_no_others() {
    type Probe = fn(&mut Bench) -> bool;
    let switches = [
        Features::ARCHIVE_FORMAT,
        Features::VOTES,
        Features::DROP_VOTERS,
        Features::IN_ORDER,
        Features::LONG_DATA,
        Features::LATEST,
    ];
    let rules: [(&str, Features, Probe); 12] = [
        ("buffers", Features::LATEST.with(Features::ARCHIVE_FORMAT), empty_buffers_make_room_for_a_quota),
        ("moves", Features::LATEST, a_move_ends_the_order_until_it_is_called_off),
        ("senders", Features::LATEST, a_right_guess_of_another_senders_data_is_refused),
        ("archives", Features::ARCHIVE_FORMAT, archives_relieve_backlogs),
        ("outages", Features::ARCHIVE_FORMAT, an_outage_drops_no_cursor),
        ("grace period", Features::ARCHIVE_FORMAT, a_full_backlog_waits_for_a_sign_of_life),
        ("stale commands", Features::ARCHIVE_FORMAT, an_add_outdates_no_remove_of_another_cursor),
        ("pools", Features::VOTES, votes_have_their_own_pool),
        ("companions", Features::VOTES, a_vote_cursor_needs_its_replica),
        ("dropped voters", Features::VOTES.with(Features::DROP_VOTERS), a_replica_is_dropped_with_its_vote_cursor),
        ("turns", Features::IN_ORDER, a_request_out_of_turn_is_refused),
        ("retention", Features::LONG_DATA, retention_allows_for_long_data),
    ];
    for combination in 0..1_u32 << switches.len() {
        let on = (0..switches.len()).filter(|index| combination & (1 << index) != 0);
        let features = on.map(|index| switches[index]).fold(Features::NOTHING, Features::with);
        for (rule, needs, holds) in rules {
            let mut bench = Bench::requiring(features);
            // The ledger passes through a snapshot, which must carry the switches.
            bench.ledger.move_into(bench.ledger.capacity, None);
            assert_eq!(holds(&mut bench), features.has(needs), "{rule}, with the switches {combination:06b}");
        }
    }
}
