//! Services and observers at real servers: what is refused and how, who may give a role, and `ordain participant
//! observe` (R-ROLES).
use std::time::Duration;

use ordain::{Client, CursorId, CursorOptions, NodeId, Options, Place, Refusal, SendError, Span, TxId};
use ordain_client::{Ask, Connector};
use ordain_types::{Cause, OrderNo, Participants, RequestNo};
use ordain_wire::client::RequestView;
use ordain_wire::data::send::SendView;
use ordain_wire::data::votes::{self, MAGIC};
use ordain_wire::data::voting::{Answer, Entry, List, Message, VERDICT_MAX, VerdictsRead, Vote};

use crate::support::data::{connect, registry_at, servers};
use crate::support::keys::expect;
use crate::support::probes::wait_check;
use crate::support::voting::{HELLO, say, sequence};
use crate::support::{Cluster, RawClient, Reply, STEADY, tx_id, wait_for};

const TIMEOUT: Span = Span::secs(60);

fn send(client: &mut Client, ids: &[u32], data: &[u8]) -> Result<Place, SendError> {
    let id = client.new_id()?;
    client.send(id, &ids.iter().copied().map(NodeId::new).collect::<Vec<_>>(), data)
}

#[test]
fn a_call_that_names_a_participant_without_a_role_has_no_place_at_its_timeout() {
    let cluster = Cluster::start_with(3, &[STEADY]);
    say(&mut connect(&cluster, "local"), 7, HELLO).unwrap();
    let options = Options { timeout: Span::secs(2), ..Options::default() };
    let mut client = Client::connect(servers(&cluster, "local"), options).unwrap();
    // A stall of the host may leave an attempt without its reply.
    let mut errors = (0..5).map(|_| send(&mut client, &[7, 8], b"call").unwrap_err());
    let error = errors.find(|error| !error.is_undecided()).unwrap();
    assert!(matches!(error, SendError::NoRole(id) if id.get() == 8) && error.may_mend(), "{error}");
    expect(&cluster, "order --participants 7,8 --timeout 1s", 1, "`ordain participant observe 8`");
}

#[test]
fn calls_that_wait_for_a_role_get_their_places_and_keep_their_order() {
    let cluster = Cluster::start_with(3, &[STEADY]);
    let mut replica = connect(&cluster, "local");
    say(&mut replica, 7, HELLO).unwrap();
    let connector = Connector::from(servers(&cluster, "local"));
    for (connector, keeps_order, late) in [(connector.clone(), false, 8), (connector.in_order(), true, 9)] {
        let mut client = connector.connect(Options { timeout: TIMEOUT, ..Options::default() }).unwrap();
        for (ids, user) in [[1, 2], [7, late], [1, 2], [late, 7]].into_iter().zip(0..) {
            let ask = Ask { tx: TxId::random().unwrap(), participants: &ids.map(NodeId::new), depth: 0, user };
            client.try_send(&ask, b"call").unwrap();
        }
        let mut places = Vec::new();
        let mut collect = |client: &mut Client| {
            client.poll(Span::millis(10)).unwrap();
            places
                .extend(std::iter::from_fn(|| client.next_sent()).map(|sent| (sent.result.unwrap().order, sent.user)));
            places.len()
        };
        assert!((0..50).map(|_| collect(&mut client)).all(|count| count <= 2));
        let hello = say(&mut replica, late, HELLO).unwrap().order;
        while collect(&mut client) < 4 {}
        places.sort_unstable();
        assert!(places.iter().all(|(order, user)| user % 2 == 0 || *order > hello), "{places:?}");
        assert!(!keeps_order || places.iter().map(|(_, user)| *user).eq(0..4), "{places:?}");
    }
}

#[test]
fn the_operator_declares_observers_for_good() {
    let cluster = Cluster::start_with(1, &[STEADY]);
    let mut client = connect(&cluster, "local");
    say(&mut client, 7, HELLO).unwrap();
    expect(&cluster, "participant observe 7", 1, "participant 7 is a service");
    expect(&cluster, "participant observe 9..5", 2, "9..5");
    expect(&cluster, "participant observe all", 2, "no new service could ever start");
    expect(&cluster, "participant observe 5..9", 0, "participants 5 to 9 are observers");
    for _ in 0..2 {
        expect(&cluster, "participant observe 4200000001", 0, "participant 4200000001 is an observer");
    }
    send(&mut client, &[5, 7, 4_200_000_001], b"call").unwrap();
    assert!(matches!(say(&mut client, 9, HELLO), Err(SendError::OtherRole(id)) if id.get() == 9));
    say(&mut client, 7, HELLO).unwrap();
}

#[test]
fn a_role_needs_the_right_to_act_or_to_administer() {
    let rights = [STEADY, "write.allowed=caller=all", "act.allowed=seven=7", "admin.allowed=operator=8..9"];
    let cluster = Cluster::start_with(1, &rights);
    let observe = |name, last| {
        Connector::from(servers(&cluster, name)).declare_observers(NodeId::new(8)..=NodeId::new(last), TIMEOUT)
    };
    for (name, last) in [("caller", 8), ("seven", 8), ("operator", 10)] {
        assert!(matches!(observe(name, last), Err(SendError::Forbidden)), "{name}");
    }
    observe("operator", 9).unwrap();
    let borrowed = Message::Observers(NodeId::new(8), NodeId::new(9));
    for (name, message) in [("caller", HELLO), ("operator", HELLO), ("operator", borrowed), ("seven", borrowed)] {
        assert!(matches!(say(&mut connect(&cluster, name), 7, message), Err(SendError::Forbidden)), "{name}");
    }

    let mut seven = connect(&cluster, "seven");
    let old_vote = [&MAGIC[..], &[1]].concat();
    send(&mut seven, &[sequence(7).get()], &old_vote).unwrap();
    say(&mut seven, 7, HELLO).unwrap();
    assert!(matches!(send(&mut seven, &[sequence(7).get()], &old_vote), Err(SendError::Forbidden)));
}

/// Only a final refusal ends a request that its client has sent twice, as it does after any delay.
#[test]
fn the_refusal_of_an_old_vote_is_final_for_each_attempt() {
    let cluster = Cluster::start_with(1, &[STEADY]);
    say(&mut connect(&cluster, "local"), 7, HELLO).unwrap();
    let to = cluster.client_address(1);
    let mut client = RawClient::connect(&cluster, "local", to);
    let old_vote = [&MAGIC[..], &[1]].concat();
    let ids = sequence(7).get().to_le_bytes();
    let participants = Participants::new(&ids);
    let request = RequestView { request: RequestNo::new(1), tx: tx_id(1), depth: 0, retry: false, participants };
    let datagram = client.seal(|body| SendView::new(request, &old_vote).put(body).unwrap());
    let forbidden = Reply::Refused { why: Refusal::Malformed, is_final: true, detail: Cause::Forbidden.detail() };
    // The first attempt is refused at its place in the order, and the second from the session's memory.
    for _ in 0..2 {
        let reply = wait_for("the ledger's refusal", || {
            client.send(to, &datagram);
            let reply = client.reply_within(1, Duration::from_secs(1));
            reply.filter(|reply| !matches!(reply, Reply::Refused { why: Refusal::Overloaded, .. }))
        });
        assert_eq!(reply, forbidden);
    }
}

#[test]
fn a_vote_may_be_longer_than_write_data_max() {
    let cluster = Cluster::start_with(3, &[STEADY, "write.data_max=1KiB"]);
    let mut client = connect(&cluster, "local");
    let entry = Entry {
        order: OrderNo::new(1),
        calls: 1,
        participants: Participants::default(),
        answer: Answer::Yes { digest: 1, verdict: Some(&[0; VERDICT_MAX]) },
        is_kept: true,
        is_news: false,
        read: VerdictsRead::default(),
        strangers: 0,
    };
    let mut entries = Vec::new();
    entry.write(&mut entries);
    let vote = Vote { replica: "a", after: 0, checksum: 0, entries: List::trusted(&entries) };
    say(&mut client, 7, Message::Vote(vote)).unwrap();
    for id in [7, sequence(7).get()] {
        let sent = send(&mut client, &[id], &entries);
        assert!(matches!(sent, Err(SendError::DataTooLong { max: 1_024, .. })), "{id}: {sent:?}");
    }
}

#[test]
fn the_status_names_the_peer_that_has_overruled_a_replica() {
    let cluster = Cluster::start_with(1, &[STEADY]);
    let mut client = connect(&cluster, "local");
    let replica = CursorId::new(Some(NodeId::new(7)), "a").unwrap();
    say(&mut client, 7, HELLO).unwrap();
    say(&mut client, 7, Message::Overruled { replica: "a", by: "outdated" }).unwrap();
    let mut registry = registry_at(&cluster, None);
    for cursor in [replica, votes::stopped_cursor(replica)] {
        registry.add_cursor(cursor, CursorOptions::default()).unwrap();
    }
    for is_remote in [false, true] {
        wait_check(&cluster, is_remote, 1, &["replica outdated of participant 7 has overruled replica a"]);
    }
    expect(&cluster, "status --json", 0, r#""overruled_by":"outdated""#);
    say(&mut client, 7, HELLO).unwrap();
    wait_check(&cluster, false, 1, &["replica a of participant 7 has stopped"]);
}
