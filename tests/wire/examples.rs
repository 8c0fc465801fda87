//! `docs/wire-examples.txt`: every datagram there is what its fields say, what the library writes, and what it reads.

use ordain_wire::{
    BodyWriter, ClientEnvelope, ENVELOPE_LEN, Full, Notice, Opened, PAYLOAD_DEFAULT, open_client, open_server,
    transaction,
};
use std::collections::BTreeMap;

use crate::auth::cluster;
use ordain::{
    BacklogState, CursorId, Instance, Lookup, NodeId, OrderNo, ParticipantSeq, Participants, Principal, Refusal, Span,
    Timestamp, TxId,
};
use ordain_keys::aes_mac::AesKey;
use ordain_types::principal::principal_id;
use ordain_types::{RequestNo, ServerSet, SessionId};
use ordain_wire::address_validation::{AddressProof, Challenge};
use ordain_wire::answer::{AnswerHead, AnswerKind, put_parts};
use ordain_wire::answer_run::put_run;
use ordain_wire::auth::{KeyCache, PrincipalKey, TAG_LEN, tag};
use ordain_wire::bulk::{AesMac, Extras, Seal, open_client_aes, open_server_aes, pad};
use ordain_wire::client::{
    Confirmed, Credit, Open, OpenedSession, Refused, RequestView, parse_to_client, parse_to_server, put_close,
    put_draining, put_end, put_session,
};
use ordain_wire::command::Change;
use ordain_wire::connection::{Connection, Packet};
use ordain_wire::data::backlog::{Action, Backlog, BacklogsHead};
use ordain_wire::data::find::{Absent, Contents, Find};
use ordain_wire::data::missing::Missing;
use ordain_wire::data::read::{Cursor, PAGE_CHARGE, Read, Subscribe, Transactions};
use ordain_wire::data::relay::{Asker, Relay, Subject, Verb};
use ordain_wire::data::send::SendView;
use ordain_wire::history::{Ancestry, Fit, History, Landmark};
use ordain_wire::records::{Page, Query, RECORDS, RecordsWriter};
use ordain_wire::since::{as_session, put_since};
use ordain_wire::timing::{Timed, Timing};
use ordain_wire::transaction::{TRANSACTION_MAX, TransactionView};

const FILE: &str = include_str!("../../docs/wire-examples.txt");

const INSTANCE: Instance = Instance::new(0x79a4_38a5_7ffd_58d2);
const SESSION: SessionId = SessionId { created: Timestamp::new(1_800_000_000_000_000_000), nonce: 0x1122_3344 };
const READER: SessionId = SessionId { created: Timestamp::new(0x5566), nonce: 0x7788 };
const PACKET: SessionId = Packet { connection: 0xc0de, number: 2 }.as_session();
const NO_SESSION: SessionId = SessionId { created: Timestamp::new(0), nonce: 0 };
const TOKEN: OrderNo = OrderNo::new(1500);
const ORDER: OrderNo = OrderNo::new(1501);
const TS: Timestamp = Timestamp::new(1_800_000_000_000_250_000);
const TX: TxId = TxId::new(*b"0123456789abcdef");
const PARTS: [(NodeId, ParticipantSeq); 2] =
    [(NodeId::new(12), ParticipantSeq::new(7)), (NodeId::new(30), ParticipantSeq::new(1))];
const REQUEST: RequestView<'_> = RequestView {
    request: RequestNo::new(1),
    tx: TX,
    depth: 1,
    retry: false,
    participants: Participants::new(&[12, 0, 0, 0, 30, 0, 0, 0]),
};

fn alpha() -> (Principal, PrincipalKey) {
    let principal = principal_id("alpha").unwrap();
    (principal, cluster().principal(principal))
}

fn hex(text: &str) -> Vec<u8> {
    ordain_types::hex::bytes(text).unwrap()
}

/// The bytes of a field `name:type=value`.
fn encode(field: &str) -> Vec<u8> {
    let (kind, value) = field.split_once(':').unwrap().1.split_once('=').unwrap();
    let Some(bits) = kind.strip_prefix('u') else { return if kind == "text" { value.into() } else { hex(value) } };
    let number = value.strip_prefix("0x").map_or_else(|| value.parse(), |digits| u64::from_str_radix(digits, 16));
    let bytes = number.unwrap().to_le_bytes();
    let (bytes, rest) = bytes.split_at(bits.parse::<usize>().unwrap() / 8);
    assert!(rest.iter().all(|byte| *byte == 0), "{field} is too large");
    bytes.to_vec()
}

/// The sections of the file by title: the bytes of their fields, and their datagram.
fn sections() -> BTreeMap<&'static str, (Vec<u8>, Vec<u8>)> {
    let section = |text: &'static str| {
        let (title, rest) = text.split_once("]\n").unwrap();
        let words = rest.lines().filter(|line| !line.starts_with('#')).flat_map(str::split_whitespace);
        let (fields, datagram): (Vec<_>, Vec<_>) = words.partition(|word| word.contains('='));
        (title, (fields.into_iter().flat_map(encode).collect(), hex(&datagram.concat())))
    };
    FILE.split("\n[").skip(1).map(section).collect()
}

/// A title, the envelope's session, and the body.
type Example = (&'static str, SessionId, Vec<u8>);

fn example(title: &'static str, of: SessionId, put: impl FnOnce(&mut BodyWriter<'_>) -> Result<(), Full>) -> Example {
    let mut buf = [0; PAYLOAD_DEFAULT];
    let mut body = BodyWriter::new(&mut buf);
    put(&mut body).unwrap();
    (title, of, body.bytes().to_vec())
}

fn relay(title: &'static str, verb: Verb, asker: Asker, bytes: &[u8]) -> Example {
    let (landmark, number) = if verb == Verb::Listen { (Landmark::NONE, 0) } else { (Landmark::of(ORDER, TS, TX), 1) };
    let subject = Subject { participant: PARTS[0].0, landmark, number };
    example(title, READER, |body| Relay { verb, subject, asker, bytes }.put(body))
}

/// Names the session of the requests, since their envelope has the PACKET.
fn in_session(body: &mut BodyWriter<'_>) -> Result<(), Full> {
    put_session(body, &mut { PACKET }, SESSION)
}

fn replica() -> CursorId {
    CursorId::new(Some(PARTS[0].0), "replica-2").unwrap()
}

fn from_client() -> Vec<Example> {
    let (id, seq) = PARTS[0];
    let query = |lookup| Query { id: 9, limit: 100, lookup };
    let backlog = |title, action| example(title, READER, |body| Backlog::new(9, id, action).put(body));
    let send = SendView::new(REQUEST, b"hello");
    let mut subscribe = Subscribe::default();
    subscribe.id = 9;
    subscribe.participant = Some(id);
    subscribe.from = Cursor::new(seq.get(), 0);
    subscribe.credit = 65_536;
    let mut cancel = subscribe;
    cancel.participant = None;
    cancel.cancel = true;
    vec![
        example("OPEN", Packet { connection: 0, number: 1 }.as_session(), |body| {
            Open { nonce: 1, name: "alpha" }.put(body)
        }),
        example("PROOF", NO_SESSION, |body| AddressProof { cookie: 0xc00c1e }.put(body)),
        example("REQUEST", PACKET, |body| in_session(body).and(REQUEST.put(body))),
        example("REQUEST, a retry with PAD and the AES MAC", PACKET, |body| {
            in_session(body)?;
            RequestView { retry: true, ..REQUEST }.put(body).map(|()| pad(body, 68))
        }),
        example("SEND, after SINCE and SESSION", PACKET, |body| {
            put_since(body, &mut { PACKET }, TOKEN)?;
            in_session(body).and(send.put(body))
        }),
        example("SEND, the second of two pieces", PACKET, |body| {
            in_session(body).and(send.pieces(43).last().unwrap().put(body))
        }),
        example("FIND", PACKET, |body| {
            let RequestView { request, tx, depth, participants, .. } = REQUEST;
            let contents = Contents::of(participants.iter(), b"");
            let find = Find { request, tx, contents, after: OrderNo::new(500), landmark: Landmark::NONE, depth };
            in_session(body).and(find.put(body))
        }),
        example("REQUEST, after LANDMARK and SESSION", PACKET, |body| {
            Landmark::of(ORDER, TS, TX).put_for(body, SESSION).and(REQUEST.put(body))
        }),
        example("REQUEST, after TIMED and SESSION", PACKET, |body| {
            Timed { echo: 77 }.put(body, &mut { PACKET })?;
            in_session(body).and(REQUEST.put(body))
        }),
        example("CLOSE", SESSION, put_close),
        example("END", SESSION, put_end),
        example("QUERY, a transaction", READER, |body| query(Lookup::Tx(TX)).put(body)),
        example("QUERY, the order", READER, |body| query(Lookup::Order(ORDER)).put(body)),
        example("READ, a participant", READER, |body| Read::new(query(Lookup::Participant(id, seq)), 0).put(body)),
        example("SUBSCRIBE, a participant", READER, |body| subscribe.put(body)),
        example("SUBSCRIBE, cancel of the order", READER, |body| cancel.put(body)),
        backlog("BACKLOG, show", Action::Show),
        backlog("BACKLOG, list", Action::List),
        backlog("BACKLOG, add", Action::Change(Change::Add { quota: 65_536, seen: 1600 })),
        backlog("BACKLOG, remove", Action::Change(Change::Remove { seen: 1600 })),
        backlog("BACKLOG, acknowledge", Action::Change(Change::Ack { seq })),
        example("BACKLOG, add a named cursor", READER, |body| {
            let add = Change::AddCursor { quota: 0, seen: 1600, after: Some(seq), drop_after: Some(Span::secs(30)) };
            Backlog::long(9, replica(), Action::Change(add)).put(body)
        }),
        relay("RELAY, listen", Verb::Listen, Asker::default(), &[]),
        relay("RELAY, a question", Verb::Ask, Asker { id: 9, ..Asker::default() }, &[12, 0, 0, 0, 30, 0, 0, 0]),
    ]
}

fn answer(title: &'static str, kind: AnswerKind, provisional: bool) -> Example {
    let head = AnswerHead { request: REQUEST.request, order: ORDER, ts: TS, instance: INSTANCE, provisional };
    let histories = [Some((OrderNo::new(1490), TxId::new([0xbb; 16]))), None];
    let parts = PARTS.into_iter().zip(histories).map(|((id, seq), history)| (id, seq, history.into_iter()));
    example(title, SESSION, |body| {
        assert_eq!(put_parts(body, kind, &head, 0..2, parts), Some(2));
        Ok(())
    })
}

fn from_server() -> Vec<Example> {
    let request = REQUEST.request;
    let credit = u32::MAX;
    let opened =
        OpenedSession { nonce: 1, session: SESSION, window: 64, payload_max: 1472, credit, server: 2, servers: 3 };
    let busy = Refused { request, retry_after_us: 5000, reason: Refusal::Overloaded, is_final: false, detail: 0 };
    let full = Refused { request, retry_after_us: 0, reason: Refusal::ParticipantsFull, is_final: true, detail: 2 };

    let mut buf = [0; TRANSACTION_MAX];
    let bytes = transaction::write(&mut buf, (ORDER, TS, TX), PARTS.into_iter(), alpha().0, b"hello");
    let mut page = Transactions::default();
    page.id = 9;
    page.from = Cursor::new(7, 0);
    page.next = Cursor::new(8, 0);
    page.end = 8;
    page.spent = PAGE_CHARGE + bytes.len() as u64;
    page.bytes = bytes;

    let mut records = [0; 100];
    let mut writer = RecordsWriter::new(&mut records, 9);
    writer.push(&TransactionView::split(bytes).unwrap().unwrap().0, 0).unwrap();
    let len = writer.finish(&Page { more: false, gone_below: false, from: 1501, next: 1502 });

    let mut head = BacklogsHead::default();
    let mut state = BacklogState::default();
    head.id = 9;
    head.seen = 1600;
    head.default_quota = 1 << 20;
    head.free_quota = 1 << 24;
    state.id = PARTS[0].0;
    state.last = PARTS[0].1;
    state.acked = ParticipantSeq::new(6);
    state.bytes = 128;
    state.quota = 65_536;
    state.oldest = Some(TS);
    let asker = Asker { principal: alpha().0, nonce: READER.nonce, id: 9 };
    vec![
        example("CHALLENGE", NO_SESSION, |body| Challenge { cookie: 0xc00c1e }.put(body)),
        example("CONNECTION", Packet { connection: 0, number: 1 }.as_session(), |body| {
            Connection { id: 0xc0de, answers: 1, highest: 0, process: 7 }.put(body)
        }),
        example("OPENED, with a retry token", as_session(TOKEN), |body| opened.put(body)),
        answer("ANSWER", AnswerKind::Answer, false),
        answer("ANSWER, provisional and with the AES MAC", AnswerKind::Answer, true),
        example("ANSWERS", SESSION, |body| {
            let head = AnswerHead { request, order: ORDER, ts: TS, instance: INSTANCE, provisional: false };
            let first = PARTS.map(|(id, seq)| (id, seq, None.into_iter())).to_vec();
            let second = vec![(PARTS[0].0, ParticipantSeq::new(8), Some((ORDER, TX)).into_iter())];
            assert_eq!(put_run(body, &head, [first, second].into_iter().map(Vec::into_iter)), 2);
            Ok(())
        }),
        example("TIMING", SESSION, |body| {
            let [queues, network, disk, peer] = [20, 100, 500, 30].map(Span::micros);
            let [slow_links, slow_disks, slow_peers] = [5, 7, 4].map(ServerSet::from_bits);
            Timing { request, echo: 77, queues, network, disk, peer, slow_links, slow_disks, slow_peers }.put(body)
        }),
        example("ABSENT", SESSION, |body| Absent { request, through: Landmark::of(ORDER, TS, TX) }.put(body)),
        example("MISSING", SESSION, |body| Missing::put(request, [1_024..2_048, 5_120..9_000].into_iter(), body)),
        example("CONFIRMED", SESSION, |body| Confirmed { request }.put(body)),
        answer("CORRECTED", AnswerKind::Corrected, false),
        example("REFUSED, overloaded", SESSION, |body| busy.put(body)),
        example("REFUSED, participant 30 is backlogged", SESSION, |body| full.put(body)),
        example("CREDIT", SESSION, |body| Credit { amount: 512, until: TS }.put(body)),
        example("DRAINING", SESSION, put_draining),
        example("HISTORY", READER, |body| {
            let history = History { asked: Landmark::NONE, newest: Landmark::of(ORDER, TS, TX), fit: Fit::BeyondCut };
            history.put(body, &Ancestry::default().then(ordain::Cut::new(Instance::new(0xc0ffee), TOKEN, false)))
        }),
        example("RECORDS", READER, |body| body.put_payload(RECORDS, 0, &records[..len])),
        example("TRANSACTIONS", READER, |body| page.put(body)),
        example("BACKLOGS", READER, |body| head.put(body, [state])),
        example("BACKLOGS, a named cursor", READER, |body| {
            state.cursor = replica();
            state.drop_after = Some(Span::secs(30));
            head.put_as(body, true, [state])
        }),
        relay("RELAY, a question passed on", Verb::Ask, asker, &[12, 0, 0, 0]),
        relay("RELAY, an outcome", Verb::Outcome, asker, b"paid"),
    ]
}

/// Seals an example, compares it with the file, and opens the file's datagram.
fn seal_and_open((title, session, body): &Example, is_client: bool) {
    let (principal, key) = alpha();
    let aes = AesKey::of_principal(&key);
    let is_aes = title.contains("AES");
    let seal = Seal { key: &key, aes: is_aes.then_some(&aes), offer: Extras::offer(is_aes) };
    let is_first = *session == NO_SESSION || Packet::of(*session, &[]).is_some_and(|packet| packet.connection == 0);
    let instance = if is_first { Instance::NONE } else { INSTANCE };
    let envelope = ClientEnvelope { instance, principal, session: *session };
    let mut built = [&[0; ENVELOPE_LEN], &body[..], &[0; TAG_LEN]].concat();
    if is_client {
        assert_eq!(seal.for_server(&mut built, &envelope, 1472, body.len()), built.len());
    } else {
        let notice = Notice { grant: 256, ends_sessions: true };
        assert_eq!(seal.for_client(&mut built, &envelope, notice, body.len()), built.len());
    }
    let (fields, datagram) = sections().remove(title).expect(title);
    assert_eq!(datagram, built, "{title}");
    assert_eq!(fields, built, "the fields of {title}");
    let opened = match (is_client, is_aes) {
        (true, false) => open_client(&datagram, &mut KeyCache::new(&cluster())),
        (true, true) => open_client_aes(&datagram, |_, covered| aes.aes_tag(covered)),
        (false, false) => open_server(&datagram, principal, &key),
        (false, true) => open_server_aes(&datagram, principal, &aes),
    };
    assert_eq!(opened, Ok(Opened::Body(envelope, body)), "{title}");
}

/// Checks that a body has one message: the one that the title names, in the envelope's session or that of the requests.
fn assert_named<T: std::fmt::Debug>((title, session, _): &Example, messages: impl Iterator<Item = (SessionId, T)>) {
    let name = |message: T| format!("{message:?}").split('(').next().unwrap().to_uppercase();
    let names: Vec<_> = messages.map(|(session, message)| (session, name(message))).collect();
    let session = if *session == PACKET { SESSION } else { *session };
    assert_eq!(names, [(session, title.split(',').next().unwrap().to_owned())]);
}

#[test]
fn datagrams_of_a_client_are_as_documented() {
    for example @ (title, session, body) in &from_client() {
        seal_and_open(example, true);
        if AddressProof::of(body).is_none() {
            let mut messages = parse_to_server(body, *session).expect(title);
            assert_named(example, &mut messages);
            assert_eq!(messages.since(), title.contains("SINCE").then_some(TOKEN), "{title}");
            assert_eq!(messages.take_timed(), title.contains("TIMED").then_some(Timed { echo: 77 }), "{title}");
        }
    }
}

#[test]
fn datagrams_of_a_server_are_as_documented() {
    for example @ (title, session, body) in &from_server() {
        seal_and_open(example, false);
        if Challenge::of(body).is_none() && Connection::of(body).is_none() {
            assert_named(example, parse_to_client(body, *session).expect(title));
        }
    }
}

#[test]
fn keys_are_as_documented() {
    let (principal, key) = alpha();
    let revoked = KeyCache::with_revoked(&cluster(), [(principal, 1)]).key(principal);
    let reference = PrincipalKey::from_bytes(*cluster().expose());
    let expected = [
        &cluster().expose()[..],
        b"alpha",
        &principal.get().to_le_bytes(),
        key.expose(),
        revoked.expose(),
        &tag(&reference, b""),
        &tag(&key, b""),
        &AesKey::of_principal(&key).aes_tag(b""),
    ]
    .concat();
    assert_eq!(sections()["keys"].0, expected);
}

#[test]
fn every_section_is_checked() {
    assert_eq!(FILE.matches("\n[").count(), 1 + from_client().len() + from_server().len());
}
