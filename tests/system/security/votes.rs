//! What servers do for the votes of services: rights, a replica's further cursors, and the report of a stop.
use ordain::{Client, CursorId, CursorOptions, NodeId, Registry, RegistryError, SendError, Span, TxId};
use ordain_client::query::votes::{Joined, NoVotes};
use ordain_client::{Ask, Connector};
use ordain_wire::data::votes::{self, MAGIC};
use ordain_wire::data::voting::Message;

use crate::support::data::{connect, servers};
use crate::support::keys::expect;
use crate::support::probes::wait_check;
use crate::support::{Cluster, STEADY};

const RIGHTS: [&str; 5] =
    [STEADY, "write.allowed=caller=all", "read.allowed=seven=7, caller=7", "act.allowed=seven=7", "admin.allowed=none"];
const SEQUENCE: u32 = 4_250_000_007;
const TIMEOUT: Span = Span::secs(60);

fn registry(cluster: &Cluster, name: &str) -> Registry {
    Connector::from(servers(cluster, name)).reader(TIMEOUT).unwrap().into()
}

fn add_replica(cluster: &Cluster) -> CursorId {
    let replica = CursorId::new(Some(NodeId::new(7)), "a").unwrap();
    registry(cluster, "local").add_cursor(replica, CursorOptions::default()).unwrap();
    replica
}

/// Sends the transactions in one datagram, so that they can form a run. Returns how many were forbidden.
fn forbidden(client: &mut Client, transactions: &[&[u32]], data: &[u8]) -> usize {
    for ids in transactions {
        let participants: Vec<_> = ids.iter().copied().map(NodeId::new).collect();
        let ask = Ask { tx: TxId::random().unwrap(), participants: &participants, depth: 0, user: 0 };
        client.try_send(&ask, data).unwrap();
    }
    let mut results = Vec::new();
    while results.len() < transactions.len() {
        client.poll(Span::millis(10)).unwrap();
        results.extend(std::iter::from_fn(|| client.next_sent()).map(|sent| sent.result));
    }
    assert!(results.iter().all(|result| matches!(result, Ok(_) | Err(SendError::Forbidden))), "{results:?}");
    results.iter().filter(|result| result.is_err()).count()
}

#[test]
fn only_a_services_keys_vote_and_use_its_sequence() {
    let cluster = Cluster::start_with(1, &RIGHTS);
    let mut caller = connect(&cluster, "caller");
    assert_eq!(forbidden(&mut caller, &[&[7], &[SEQUENCE], &[7]], &MAGIC), 1);

    let replica = add_replica(&cluster);
    assert!(matches!(registry(&cluster, "caller").join_votes(replica), Err(RegistryError::MayNotAct(_))));
    assert!(matches!(registry(&cluster, "seven").join_votes(replica), Ok(Joined::Yes(_))));
    assert_eq!(forbidden(&mut caller, &[&[7], &[7, SEQUENCE]], b"no vote"), 1);

    let mut seven = connect(&cluster, "seven");
    assert_eq!(forbidden(&mut seven, &[&[SEQUENCE], &[SEQUENCE, SEQUENCE + 1]], &MAGIC), 0);
    assert_eq!(forbidden(&mut seven, &[&[SEQUENCE + 1, SEQUENCE], &[SEQUENCE, 7]], &MAGIC), 2);
}

#[test]
fn a_reserved_id_that_is_in_use_stays_an_ordinary_participant() {
    let cluster = Cluster::start_with(1, &RIGHTS);
    let mut caller = connect(&cluster, "caller");
    assert_eq!(forbidden(&mut caller, &[&[SEQUENCE]], b"before"), 0);
    let joined = registry(&cluster, "seven").join_votes(add_replica(&cluster));
    assert!(matches!(joined, Ok(Joined::No(NoVotes::IdInUse))), "{joined:?}");
    assert_eq!(forbidden(&mut caller, &[&[SEQUENCE]], b"after"), 0);
}

#[test]
fn a_stopped_replica_fails_the_check_until_it_is_retired() {
    let cluster = Cluster::start_with(1, &RIGHTS);
    let replica = add_replica(&cluster);
    let mut seven = registry(&cluster, "seven");
    seven.join_votes(replica).unwrap();
    seven.add_cursor(votes::stopped_cursor(replica), CursorOptions::default()).unwrap();
    let of_nobody = CursorId::new(replica.participant(), "stopped.b").unwrap();
    assert!(matches!(seven.add_cursor(of_nobody, CursorOptions::default()), Err(RegistryError::MayNotAdminister(_))));
    for is_remote in [false, true] {
        wait_check(&cluster, is_remote, 1, &["replica a of participant 7 has stopped", "participant remove"]);
    }

    let mut operator = registry(&cluster, "local");
    operator.remove_cursor(replica).unwrap();
    assert_eq!(operator.cursors_with_votes().unwrap(), []);
    wait_check(&cluster, false, 0, &["orders"]);
}

#[test]
fn the_operator_fails_only_a_call_that_replicas_can_vote_on() {
    let cluster = Cluster::start_with(1, &RIGHTS);
    let replica = add_replica(&cluster);
    assert_eq!(forbidden(&mut connect(&cluster, "caller"), &[&[7]], b"poison"), 0);
    expect(&cluster, "participant fail 7 1", 1, "that participant has no replica that votes");
    registry(&cluster, "seven").join_votes(replica).unwrap();
    let mut hello = Vec::new();
    Message::Hello { replica: "a", process: 1 }.write(&mut hello);
    assert_eq!(forbidden(&mut connect(&cluster, "seven"), &[&[SEQUENCE]], &hello), 0);
    expect(&cluster, "participant fail 7 2", 1, "no call with that number");
    for _ in 0..2 {
        expect(&cluster, "participant fail 7 1 --reason poison", 0, "call 1 of participant 7 is now marked as failed");
    }
}

#[test]
fn a_full_vote_sequence_fails_the_check() {
    let cluster = Cluster::start_with(1, &RIGHTS);
    registry(&cluster, "seven").join_votes(add_replica(&cluster)).unwrap();
    expect(&cluster, "participant add 4250000007 --cursor votes.a --quota 16KiB", 0, "of 16 KiB");
    let vote = [&MAGIC[..], &[0; 1_016]].concat();
    assert_eq!(forbidden(&mut connect(&cluster, "seven"), &[&[SEQUENCE][..]; 14], &vote), 0);
    wait_check(&cluster, false, 1, &["service 7 may stall", "--cursor votes.a --quota"]);
}
