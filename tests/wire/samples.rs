//! One sample of every message, with fields that are all different, for the tests of `wire`.
//!
//! **Not here**: what the bytes must be (`golden.rs`).

use ordain_types::{
    Epoch, FrameNo, Incarnation, Instance, NodeId, OrderNo, ParticipantSeq, Participants, Principal, Reading, Refusal,
    RequestNo, ServerId, ServerSet, SessionId, Span, StreamId, Timestamp, TxId,
};
use ordain_wire::answer::{AnswerHead, AnswerKind, AnswerSource, PartHead, put_answer};
use ordain_wire::answer_run::put_run;
use ordain_wire::builder::FrameBuilder;
use ordain_wire::client::{
    Confirmed, Credit, Open, OpenedSession, Refused, RequestView, put_close, put_draining, put_session,
};
use ordain_wire::clock::{ClockMessage, DelayRequest, FollowUp, Sync};
use ordain_wire::command::{BacklogState, Change, Declined};
use ordain_wire::config::{CONFIG_LEN_MAX, ConfigBody, ConfigRow, RowState};
use ordain_wire::data::backlog::{Action, Backlog, BacklogsHead};
use ordain_wire::data::find::{Absent, Contents, Find};
use ordain_wire::data::missing::Missing;
use ordain_wire::data::read::{Cursor, Read, Subscribe, Transactions};
use ordain_wire::data::send::SendView;
use ordain_wire::frame::{EntryView, FrameView};
use ordain_wire::header::{Header, HeaderFlags, Held, OwnPart};
use ordain_wire::history::Landmark;
use ordain_wire::path::{PathMessage, Piece, Probe, Probed};
use ordain_wire::peer::{
    Accept, Accepted, Ask, Challenge, ConfigRequest, Exists, Gone, Hello, Join, Offer, Own, PeerMessage, Pledge,
    Prepare, Profile, Pull, Reason, Recovered, Refuse, Report, SetBack, SettingsMismatch, Sketch, Snap, SnapRange,
    SnapRequest, Terms, Value, ValueRequest,
};
use ordain_wire::records::{Lookup, Page, Query, RECORDS, RecordSource, RecordsWriter};
use ordain_wire::status::{Look, StateView};
use ordain_wire::stop::{Stop, StopWord};
use ordain_wire::timing::{Timed, Timing};
use ordain_wire::{BodyWriter, Few, PAYLOAD_DEFAULT, PAYLOAD_MAX, body_max, client};

pub(crate) fn server(index: usize) -> ServerId {
    ServerId::from_index(index).unwrap()
}

pub(crate) fn stream(index: usize, opened: u32) -> StreamId {
    StreamId { server: server(index), opened: Epoch::new(opened) }
}

pub(crate) fn session(created: u64, nonce: u64) -> SessionId {
    SessionId { created: Timestamp::new(created), nonce }
}

pub(crate) fn few<T: Copy + Default, const N: usize>(items: &[T]) -> Few<T, N> {
    Few::from_slice(items).unwrap()
}

pub(crate) fn header() -> Header {
    Header {
        from: server(1),
        inc: Incarnation::new(0x1011_1213_1415_1617),
        epoch: Epoch::new(7),
        own: Some(OwnPart { opened: Epoch::new(5), last: FrameNo::new(99), promise: Timestamp::new(0x2021) }),
        acks: few(&[FrameNo::new(11), FrameNo::new(99), FrameNo::new(33)]),
        ordered: OrderNo::new(1234),
        hash: 0x3031_3233_3435_3637,
        sent: Timestamp::new(0x4041),
        flags: HeaderFlags { member: true, fenced: false, want_open: false, draining: true, clock_ok: true },
        suspects: 4,
        ahead: 1,
        d_ns: 250_000,
        eta_ns: 100_000,
        load: 513,
        echo: few(&[Timestamp::new(0x51), Timestamp::new(0), Timestamp::new(0x53)]),
    }
}

pub(crate) fn config() -> ConfigBody {
    let row = |index, opened, state, ts0, base| ConfigRow {
        stream: stream(index, opened),
        state,
        ts0: Timestamp::new(ts0),
        base: FrameNo::new(base),
    };
    ConfigBody {
        epoch: Epoch::new(3),
        instance: Instance::new(0x6061),
        incs: few(&[Incarnation::new(0x71), Incarnation::new(0), Incarnation::new(0x73)]),
        rows: few(&[
            row(0, 0, RowState::Open, 0, 41),
            row(2, 1, RowState::Closed, 9, 42),
            row(2, 3, RowState::Open, 77, 0),
        ]),
    }
}

pub(crate) fn terms() -> Terms {
    Terms { servers: 3, vacant: 2, settings: few(&[64, 1_000_000]) }
}

/// Ids as they travel.
pub(crate) fn ids(ids: &[u32]) -> Vec<u8> {
    ids.iter().flat_map(|id| id.to_le_bytes()).collect()
}

pub(crate) fn entry(ts: u64, participants: &[u8]) -> EntryView<'_> {
    EntryView {
        ts: Timestamp::new(ts),
        principal: Principal::new(0x8081),
        session: session(0x9091, 0xa0a1),
        request: RequestNo::new(41),
        tx: TxId::new([0xbb; 16]),
        participants: Participants::new(participants),
    }
}

/// Two entries: at 1000 with participants 1 and 2, at 1003 with participant 258.
pub(crate) fn frame() -> Vec<u8> {
    let mut builder = FrameBuilder::new(400);
    builder.start(stream(2, 6), FrameNo::new(17));
    builder.push(&entry(1000, &ids(&[1, 2]))).unwrap();
    builder.push(&entry(1003, &ids(&[258]))).unwrap();
    builder.finish().bytes().to_vec()
}

/// Other crates cannot construct it, so it is parsed from a header under its own type.
fn held() -> Held {
    let mut buf = [0; 256];
    let mut body = BodyWriter::new(&mut buf);
    header().put(&mut body).unwrap();
    let bytes = [&[Held::KIND], &body.bytes()[1..]].concat();
    let Some(Ok(PeerMessage::Held(held))) = ordain_wire::peer::messages(&bytes).next() else { panic!("not HELD") };
    held
}

/// Calls `with` with one of each peer message.
pub(crate) fn each_peer_message(mut with: impl FnMut(&str, PeerMessage<'_>)) {
    let mut buf = [0; CONFIG_LEN_MAX];
    let value = config().view_in(&mut buf);
    let frame = frame();
    let points = std::array::from_fn(|at| 1000 + u32::try_from(at).unwrap());
    let stream = stream(1, 2);
    let epoch = Epoch::new(3);
    let ballot = 5;
    let inc = Incarnation::new(0xc1);
    let lens = few(&[FrameNo::new(41), FrameNo::new(42)]);
    let max_ts = Timestamp::new(88);
    let suspects = 2;
    let none = Report { epoch, ballot, suspects, max_ts, lens, accepted: None };
    with("HDR", PeerMessage::Header(header()));
    with("HELD", PeerMessage::Held(held()));
    with("FRAME", PeerMessage::Frame(FrameView::parse(&frame).unwrap()));
    with("PULL", PeerMessage::Pull(Pull { stream, from: FrameNo::new(10), to: FrameNo::new(73) }));
    with("GONE", PeerMessage::Gone(Gone { stream, s: FrameNo::new(10) }));
    with("ASK", PeerMessage::Ask(Ask { stream }));
    with("OWN", PeerMessage::Own(Own { stream, last: FrameNo::new(10), promise: Timestamp::new(20) }));
    with("CONFIG_REQ", PeerMessage::ConfigRequest(ConfigRequest { have: Some(epoch) }));
    with("CONFIG_REQ none", PeerMessage::ConfigRequest(ConfigRequest { have: None }));
    with("CONFIG", PeerMessage::Config(value));
    with("HELLO", PeerMessage::Hello(Hello { inc, terms: terms() }));
    with("PLEDGE", PeerMessage::Pledge(Pledge { inc, to: Incarnation::new(0xc2), terms: terms() }));
    with("EXISTS", PeerMessage::Exists(Exists { instance: Instance::new(0xc3), standing: inc, epoch }));
    let index = 1;
    with("SETTINGS_MISMATCH", PeerMessage::SettingsMismatch(SettingsMismatch { mine: 64, yours: 32, index }));
    with("CHALLENGE", PeerMessage::Challenge(Challenge { nonce: 0xc4 }));
    with("JOIN", PeerMessage::Join(Join { inc, nonce: 0xc4, pos: 500, terms: terms() }));
    with("PREPARE", PeerMessage::Prepare(Prepare { epoch, ballot, reason: Reason::Drain }));
    with("REPORT none", PeerMessage::Report(none));
    with("REPORT", PeerMessage::Report(Report { accepted: Some((4, value)), ..none }));
    with("ACCEPT", PeerMessage::Accept(Accept { epoch, ballot, value }));
    with("ACCEPTED", PeerMessage::Accepted(Accepted { epoch, ballot, digest: 0xd1 }));
    with("VALUE_REQ", PeerMessage::ValueRequest(ValueRequest { epoch, digest: 0xd1 }));
    with("VALUE", PeerMessage::Value(Value { epoch, ballot, value }));
    with("REFUSE", PeerMessage::Refuse(Refuse { epoch, ballot, entered: Epoch::new(4) }));
    let mut recovered = Recovered::default();
    let mut set_back = SetBack::default();
    recovered.member = inc;
    recovered.epoch = epoch;
    set_back.heir = inc;
    recovered.lens.push(FrameNo::new(10)).unwrap();
    with("RECOVERED", PeerMessage::Recovered(recovered));
    with("SET_BACK", PeerMessage::SetBack(set_back));
    with("SNAP_REQ", PeerMessage::SnapRequest(SnapRequest { id: 0xd2, from: 1024, credit: 4096 }));
    with("SNAP_RANGE", PeerMessage::SnapRange(SnapRange { id: 0xd2, from: 1024, positions: 63, room: 1416 }));
    with("SNAP", PeerMessage::Snap(Snap { id: 0xd2, from: 1024, to: 1027, end: 1028, rows: b"abc" }));
    with("SKETCH", PeerMessage::Sketch(Sketch { link: server(2), samples: 300, points }));
    with("OFFER", PeerMessage::Offer(Offer { inc, wanted: 1, terms: terms() }));
    let features = ordain_wire::Features::BASELINE;
    with("PROFILE", PeerMessage::Profile(Profile { inc, features, retain_data: 4096, backlog: 16384, wanted: 1 }));
    each_clock_message(|name, message| with(name, PeerMessage::Clock(message)));
    let piece = Piece { id: 0xea, part: 1, parts: 2, whole: 5, bytes: b"de" };
    with("PROBE", PeerMessage::Path(PathMessage::Probe(Probe { nonce: 0xe9, padding: 3 })));
    with("PROBED", PeerMessage::Path(PathMessage::Probed(Probed { nonce: 0xe9, bytes: 1_372 })));
    with("PIECE", PeerMessage::Path(PathMessage::Piece(piece)));
}

pub(crate) fn peer_bodies() -> Vec<Vec<u8>> {
    let mut bodies = Vec::new();
    each_peer_message(|_, message| {
        let mut buf = [0; 1400];
        let mut body = BodyWriter::new(&mut buf);
        message.put(&mut body).unwrap();
        bodies.push(body.bytes().to_vec());
    });
    bodies
}

fn each_clock_message(mut with: impl FnMut(&str, ClockMessage)) {
    let asker = Incarnation::new(0xc1);
    let asked = Reading::new(0x101);
    let sent = Reading::new(0x203);
    let sync = Sync {
        asker,
        asked,
        received: Reading::new(0x202),
        sent,
        cluster: Timestamp::new(0x4041),
        rate_ppb: -2,
        eps_ns: Some(500),
        reference: Some(server(2)),
        is_member: true,
    };
    with("DELAY_REQ", ClockMessage::Request(DelayRequest { sent: asked }));
    with("SYNC", ClockMessage::Sync(sync));
    with("SYNC not trusted", ClockMessage::Sync(Sync { eps_ns: None, reference: None, is_member: false, ..sync }));
    with("FOLLOW_UP", ClockMessage::FollowUp(FollowUp { asker, asked, sent }));
}

/// An answer: participants `first id`.., each with a history of its own depth.
pub(crate) struct Sample {
    pub(crate) depths: Vec<u8>,
}

impl AnswerSource for Sample {
    fn total(&self) -> u8 {
        u8::try_from(self.depths.len()).unwrap()
    }
    fn part(&self, index: u8) -> PartHead {
        let depth = self.depths[usize::from(index)];
        PartHead { id: NodeId::new(100 + u32::from(index)), seq: ParticipantSeq::new(50 + u64::from(index)), depth }
    }
    fn step(&self, index: u8, back: u8) -> (OrderNo, TxId) {
        (OrderNo::new(5000 - 64 * u64::from(back) - u64::from(index)), TxId::new([index.wrapping_mul(16) + back; 16]))
    }
}

impl RecordSource for Sample {
    fn head(&self) -> (OrderNo, Timestamp, TxId) {
        (OrderNo::new(2000), Timestamp::new(0x4041), TxId::new([0xbb; 16]))
    }
    fn total(&self) -> u8 {
        AnswerSource::total(self)
    }
    fn part(&self, index: u8) -> (NodeId, ParticipantSeq) {
        let part = AnswerSource::part(self, index);
        (part.id, part.seq)
    }
}

pub(crate) fn answer_head() -> AnswerHead {
    AnswerHead {
        request: RequestNo::new(41),
        order: OrderNo::new(2000),
        ts: Timestamp::new(0x4041),
        instance: Instance::new(0x6061),
        provisional: true,
    }
}

/// Appends ANSWERS with as many of these answers as fit, and returns their number.
pub(crate) fn put_samples(body: &mut BodyWriter<'_>, first: &AnswerHead, answers: &[Sample]) -> u8 {
    let answers = answers.iter().map(|sample| {
        (0..AnswerSource::total(sample)).map(move |index| {
            let PartHead { id, seq, depth } = AnswerSource::part(sample, index);
            (id, seq, (0..depth).map(move |back| sample.step(index, back)))
        })
    });
    put_run(body, first, answers)
}

pub(crate) fn request(participants: &[u8]) -> RequestView<'_> {
    RequestView {
        request: RequestNo::new(41),
        tx: TxId::new([0xbb; 16]),
        depth: 4,
        retry: true,
        participants: Participants::new(participants),
    }
}

fn message(name: &'static str, write: impl FnOnce(&mut BodyWriter<'_>)) -> (&'static str, Vec<u8>) {
    let mut buf = vec![0xee; body_max(PAYLOAD_MAX)];
    let mut body = BodyWriter::new(&mut buf);
    write(&mut body);
    (name, body.bytes().to_vec())
}

pub(crate) fn backlog_state(id: u32, has_oldest: bool) -> BacklogState {
    let mut state = BacklogState::default();
    state.id = NodeId::new(id);
    state.acked = ParticipantSeq::new(50);
    state.last = ParticipantSeq::new(51);
    state.bytes = 64;
    state.quota = 1 << 16;
    state.oldest = has_oldest.then_some(Timestamp::new(0x4041));
    state.cursor = state.id.into();
    state
}

pub(crate) fn backlogs_head() -> BacklogsHead {
    let mut head = BacklogsHead::default();
    head.id = 9;
    head.declined = Some(Declined::NotNow);
    head.seen = 2000;
    head.default_quota = 1 << 19;
    head.free_quota = 7 << 20;
    head
}

/// One of each message of a client, as bodies.
pub(crate) fn to_server() -> Vec<(&'static str, Vec<u8>)> {
    let query = |lookup| Query { id: 9, limit: 100, lookup };
    let backlog = |name, action| message(name, |body| Backlog::new(9, NodeId::new(258), action).put(body).unwrap());
    vec![
        message("OPEN", |body| Open { nonce: 0xe1, name: "tx-host.7" }.put(body).unwrap()),
        message("SESSION", |body| {
            put_session(body, &mut SessionId::default(), session(0x9091, 0xa0a1)).unwrap();
        }),
        message("REQUEST", |body| request(&ids(&[7, 258])).put(body).unwrap()),
        message("SEND", |body| SendView::new(request(&ids(&[7, 258])), b"abc").put(body).unwrap()),
        message("SEND piece", |body| {
            SendView::new(request(&ids(&[7, 258])), b"abc").pieces(42).last().unwrap().put(body).unwrap();
        }),
        message("QUERY tx", |body| query(Lookup::Tx(TxId::new([0xbb; 16]))).put(body).unwrap()),
        message("QUERY participant", |body| {
            query(Lookup::Participant(NodeId::new(258), ParticipantSeq::new(50))).put(body).unwrap();
        }),
        message("QUERY order", |body| query(Lookup::Order(OrderNo::new(2000))).put(body).unwrap()),
        message("READ", |body| Read::new(query(Lookup::Order(OrderNo::new(2000))), 300).put(body).unwrap()),
        message("SUBSCRIBE participant", |body| {
            let mut subscribe = Subscribe::default();
            subscribe.id = 9;
            subscribe.participant = Some(NodeId::new(258));
            subscribe.from = Cursor::new(50, 300);
            subscribe.spent = 0x4041;
            subscribe.credit = 0x1_0000;
            subscribe.put(body).unwrap();
        }),
        message("SUBSCRIBE order, cancel", |body| {
            let mut subscribe = Subscribe::default();
            subscribe.id = 9;
            subscribe.cancel = true;
            subscribe.put(body).unwrap();
        }),
        message("TIMED", |body| Timed { echo: 0x102 }.put(body, &mut SessionId::default()).unwrap()),
        message("CLOSE", |body| put_close(body).unwrap()),
        backlog("BACKLOG show", Action::Show),
        backlog("BACKLOG list", Action::List),
        backlog("BACKLOG add", Action::Change(Change::Add { quota: 1 << 16, seen: 2000 })),
        backlog("BACKLOG remove", Action::Change(Change::Remove { seen: 2000 })),
        backlog("BACKLOG ack", Action::Change(Change::Ack { seq: ParticipantSeq::new(50) })),
        message("FIND", |body| {
            let landmark = Landmark { order: OrderNo::new(6), stamp: 0x708 };
            let request = RequestNo::new(41);
            let after = OrderNo::new(5);
            let find = Find { request, tx: TxId::new([1; 16]), contents: Contents([2; 16]), after, landmark, depth: 3 };
            find.put(body).unwrap();
        }),
        message("STOP", |body| Stop { word: 0x102 }.put(body).unwrap()),
        message("LOOK", |body| Look { nonce: 0xe1, room: 6 }.put(body).unwrap()),
    ]
}

fn timing() -> Timing {
    let [queues, network, disk, peer] = [0x11, 0x22, 0x33, 0x44].map(Span::new);
    let [slow_links, slow_disks, slow_peers] = [6, 7, 4].map(ServerSet::from_bits);
    Timing { request: RequestNo::new(41), echo: 0x102, queues, network, disk, peer, slow_links, slow_disks, slow_peers }
}

/// One of each message of a server, as bodies.
pub(crate) fn to_client() -> Vec<(&'static str, Vec<u8>)> {
    let opened = OpenedSession {
        nonce: 0xe1,
        session: session(0x9091, 0xa0a1),
        window: 64,
        payload_max: u16::try_from(PAYLOAD_DEFAULT).unwrap(),
        credit: 512,
        server: 2,
        servers: 3,
    };
    let refused = Refused {
        request: RequestNo::new(41),
        retry_after_us: 1500,
        reason: Refusal::Malformed,
        is_final: true,
        detail: client::Fault::DuplicateParticipant.code(),
    };
    let sample = Sample { depths: vec![2, 0] };
    vec![
        message("OPENED", |body| opened.put(body).unwrap()),
        message("SESSION", |body| {
            put_session(body, &mut SessionId::default(), session(0x9091, 0xa0a1)).unwrap();
        }),
        message("ANSWER", |body| {
            assert_eq!(put_answer(body, AnswerKind::Answer, &answer_head(), &sample, 0), Ok(2));
        }),
        message("ANSWERS", |body| {
            let head = AnswerHead { provisional: false, ..answer_head() };
            assert_eq!(put_samples(body, &head, &[Sample { depths: vec![2, 0] }, Sample { depths: vec![0] }]), 2);
        }),
        message("CONFIRMED", |body| Confirmed { request: RequestNo::new(41) }.put(body).unwrap()),
        message("CORRECTED", |body| {
            let head = AnswerHead { provisional: false, ..answer_head() };
            assert_eq!(put_answer(body, AnswerKind::Corrected, &head, &sample, 1), Ok(2));
        }),
        message("REFUSED", |body| refused.put(body).unwrap()),
        message("CREDIT", |body| Credit { amount: 512, until: Timestamp::new(0x4041) }.put(body).unwrap()),
        message("RECORDS", |body| {
            let mut buf = [0xee; 200];
            let mut page = RecordsWriter::new(&mut buf, 9);
            assert_eq!(page.push(&sample, 0), Ok(2));
            let len = page.finish(&Page { more: true, gone_below: true, from: 2000, next: 2001 });
            body.put_payload(RECORDS, 0, &buf[..len]).unwrap();
        }),
        message("BACKLOGS", |body| backlogs_head().put(body, [backlog_state(258, true)]).unwrap()),
        message("TRANSACTIONS", |body| {
            let mut page = Transactions::default();
            page.id = 9;
            page.more = true;
            page.stalled = true;
            page.end = 60;
            page.spent = 0x4041;
            page.from = Cursor::new(50, 300);
            page.next = Cursor::new(50, 303);
            page.bytes = b"abc";
            page.put(body).unwrap();
        }),
        message("TIMING", |body| timing().put(body).unwrap()),
        message("ABSENT", |body| {
            let through = Landmark { order: OrderNo::new(6), stamp: 0x708 };
            Absent { request: RequestNo::new(41), through }.put(body).unwrap();
        }),
        message("MISSING", |body| Missing::put(RequestNo::new(0x29), [1..2, 0x304..0x506].into_iter(), body).unwrap()),
        message("DRAINING", |body| put_draining(body).unwrap()),
        message("STOP_WORD", |body| StopWord { word: 0x102 }.put(body).unwrap()),
        message("STATE", |body| {
            let started_ns = 0x0101;
            let now_ns = 0x0202;
            let figures = &[1, 2][..];
            let state =
                StateView { nonce: 0xe1, server: 2, servers: 3, version: [1, 2, 3], started_ns, now_ns, figures };
            state.put(body).unwrap();
        }),
    ]
}
