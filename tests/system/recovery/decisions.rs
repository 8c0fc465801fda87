//! The ledger's decisions in backups, archives and a standby, and a restore that is cut in their midst (R-DERIVED).
use ordain::{Bookmark, Client, NodeId, OrderNo};
use ordain_types::Participants;
use ordain_wire::data::voting::{Answer, Entry, LEDGER, List, Message, Note, VerdictsRead, Vote};

use super::follower::ready;
use super::site::{Site, TIMEOUT};
use crate::support::data::connect;
use crate::support::outage::JOURNAL;
use crate::support::voting::{HELLO, say, sequence};

const SERVICES: [u32; 2] = [7, 8];

/// Votes on the first call, which names both services. Returns the vote's order number.
fn vote(client: &mut Client, service: u32, order: OrderNo, answer: Answer<'_>) -> u64 {
    let ids = SERVICES.map(u32::to_le_bytes);
    let participants = Participants::held(&ids);
    let read = VerdictsRead::default();
    let mut entries = Vec::new();
    Entry { order, calls: 1, participants, answer, is_kept: false, is_news: false, read, strangers: 0 }
        .write(&mut entries);
    let vote = Vote { replica: "a", after: 0, checksum: 0, entries: List::trusted(&entries) };
    say(client, service, Message::Vote(vote)).unwrap().order.get()
}

/// Reads a service's decisions up to the first that decides a call. Returns its checksum, and whether it has a failure.
fn first_outcome(site: &Site, service: u32) -> (u64, bool) {
    let mut feed = site.connector().subscribe(Some(sequence(service)), Bookmark::START).unwrap();
    loop {
        let batch = feed.next_batch(1, TIMEOUT).unwrap();
        let transaction = batch.iter().next().expect("a decision comes");
        if let Some(Message::Decision(mut decision)) = Message::parse(transaction.data)
            && decision.standing.decided == 1
        {
            assert_eq!(transaction.sender, Some(LEDGER));
            return (decision.standing.checksum, decision.notes.any(|note| matches!(note, Note::Failed(_))));
        }
    }
}

#[test]
fn a_call_succeeds_at_all_its_services_wherever_a_restore_cuts_its_decisions() {
    let mut site = Site::start(1, &[JOURNAL, "ledger.backlog=8MiB"]);
    // The standby's backup is from before the first role, so the restore derives all from the transactions.
    let mut follower = ready(&site.cluster, "--quota 1MiB");
    let mut client = connect(&site.cluster, "local");
    for service in SERVICES {
        say(&mut client, service, HELLO).unwrap();
    }
    let id = client.new_id().unwrap();
    let call = client.send(id, &SERVICES.map(NodeId::new), b"call").unwrap().order;
    vote(&mut client, 7, call, Answer::Yes { digest: 70, verdict: None });
    let last_vote = vote(&mut client, 8, call, Answer::Yes { digest: 80, verdict: None });
    follower.wait_acked(&site.cluster, last_vote + 2);
    follower.stop();

    let is_decision = |line: &&str| line.contains(r#""sender":"0000000000000000""#);
    let queried = site.expect("ordain query stream --from 1 --json", 0, "");
    assert_eq!(queried.lines().filter(is_decision).count(), 5, "{queried}");
    site.expect("ordain backup file --timeout 60s", 0, "");
    site.stop_all();
    site.expect("ordain journal check state-1", 0, "");
    let exported = site.expect("ordain journal export state-1 --json", 0, "");
    assert!(exported.lines().filter(is_decision).eq(queried.lines().filter(is_decision)), "{exported}");

    let parent = site.instance.clone();
    let cuts = (last_vote..=last_vote + 2).map(|cut| (format!("source --to {cut}"), cut));
    for (source, cut) in cuts.chain([("file".to_owned(), last_vote + 2)]) {
        let restore =
            format!("rm -rf state-1 source && cp -a standby source && ordain restore {source} --yes {parent}");
        site.expect(&restore, 0, &format!("number {cut}"));
        site.start_all();
        say(&mut connect(&site.cluster, "local"), 8, HELLO).unwrap();
        assert_eq!(SERVICES.map(|service| first_outcome(&site, service)), [(70, false), (80, false)], "{source}");
        site.stop_all();
    }
}
