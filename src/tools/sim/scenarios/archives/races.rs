//! R-LATE: whatever happens between a late retry's refusal, its lookup and its next attempt, it gets one place.
use ordain_client::{Ask, Options, OrderError, RetryToken, SendError};
use ordain_os::poll;
use ordain_types::{Fix, Span, TxId};
use ordain_wire::client::ToClient;

use super::retries::{PAST_IDS, cut_off_at, forgotten_transaction};
use super::{needs_fix, passes};
use crate::check::{Broken, hold};
use crate::cluster::{MS, Transit};
use crate::scenarios::testbed::users::{DATA, PARTICIPANT};
use crate::scenarios::testbed::{AMPLE, OFF, SECOND, Setup, Testbed};
use crate::script::{A, B, C};
use crate::world::archives::disk::Condition;
use crate::world::datagrams::Endpoint;

fn is_absent(message: &ToClient<'_>) -> bool {
    matches!(message, ToClient::Absent(_))
}

/// An id that was never sent, with a token that the ledger can no longer judge.
fn unsent_transaction(cluster: &mut Testbed) -> (TxId, RetryToken) {
    cluster.send(2);
    let token = cluster.token();
    cluster.send(2 * PAST_IDS);
    (cluster.new_tx(), token)
}

fn has_one_place(cluster: &Testbed, tx: TxId, told: u64) -> Result<(), Broken> {
    let places: Vec<_> = cluster.order.iter().filter(|it| it.tx == tx).map(|it| it.order.get()).collect();
    hold!(places == [told], "I12", "the transaction is told {told}, and has the places {places:?}");
    Ok(())
}

/// One client's ABSENT is delayed, while another orders the same transaction, which is followed by so many others.
fn delay_absent(cluster: &mut Testbed, others: usize) -> Result<(), Broken> {
    let (tx, token) = unsent_transaction(cluster);
    let retry = cluster.begin_attempt(tx, DATA, Some(token));
    let absent = cut_off_at(cluster, &retry, is_absent);
    let place = cluster.attempt(tx, DATA, Some(token)).result.unwrap();
    cluster.send(others);

    // Only the delayed reply can settle the first lookup.
    let user = retry.user;
    cluster.lose(move |datagram| datagram.is_from_user(user));
    cluster.deliver_late(&absent);
    cluster.run(MS);
    cluster.heal();
    let told = cluster.join(&retry).result.unwrap();
    assert_eq!(told, place);
    has_one_place(cluster, tx, told)
}

#[test]
fn an_absent_that_is_outdated_when_it_arrives_gives_no_second_place() {
    // The ledger still has the record, or only the id, or neither.
    passes(Setup::of(&[AMPLE; 3]), |cluster| delay_absent(cluster, 1));
    passes(Setup::of(&[AMPLE; 3]), |cluster| delay_absent(cluster, 20));
    passes(Setup::of(&[AMPLE; 3]), |cluster| delay_absent(cluster, 2 * PAST_IDS));
}

#[test]
fn clients_that_retry_late_at_the_same_time_share_one_place() {
    passes(Setup::of(&[AMPLE; 3]), |cluster| {
        let (tx, token) = unsent_transaction(cluster);
        let sender = cluster.begin_send(4 * PAST_IDS);
        let retries: Vec<_> = (0..6).map(|_| cluster.begin_attempt(tx, DATA, Some(token))).collect();
        cluster.join(&sender);
        for retry in &retries {
            let told = cluster.join(retry).result.unwrap();
            has_one_place(cluster, tx, told)?;
        }
        Ok(())
    });
}

/// A is cut off from its peers before they order the transaction. Its ABSENT is true only as far as it has come.
#[test]
fn a_server_that_lags_cannot_vouch_for_what_it_has_missed() {
    passes(Setup::of(&[AMPLE; 3]), |cluster| {
        let (tx, token) = unsent_transaction(cluster);
        let is_between_a_and_peers =
            |datagram: &Transit| matches!(datagram.to, Endpoint::ForPeers(..)) && datagram.is_of_server(A);
        cluster.lose(|datagram| datagram.is_of_server(A));
        let place = cluster.attempt(tx, DATA, Some(token)).result.unwrap();
        cluster.send(2 * PAST_IDS);
        cluster.lose(is_between_a_and_peers);
        for server in [B, C] {
            cluster.machines[server].is_disk_stalled = true;
        }
        let before = cluster.arrived.len();
        let retry = cluster.begin_attempt(tx, DATA, Some(token));
        cluster.run_until("A's reply", |it| it.arrived[before..].iter().any(|datagram| datagram.tells(is_absent)));
        cluster.run(SECOND);
        assert!(!retry.is_done());

        for server in [B, C] {
            cluster.machines[server].is_disk_stalled = false;
        }
        assert_eq!(cluster.join(&retry).result.unwrap(), place);
        cluster.heal();
        has_one_place(cluster, tx, place)
    });
}

/// The ledger recognizes a repeat whose token is later than its place, and forgets the id before the lookup arrives.
#[test]
fn a_repeat_without_its_token_is_not_numbered_again_once_the_ledger_has_recognized_it() {
    needs_fix(Fix::KeepTokenOfKnownId, "has the places", Setup::of(&[AMPLE; 3]), |cluster| {
        let tx = cluster.new_tx();
        cluster.attempt(tx, DATA, None).result.unwrap();
        cluster.send(20);
        assert!(cluster.roles(A).ledger().has_id(tx) && cluster.roles(A).ledger().by_tx(tx).is_none());
        let repeat = cluster.begin_attempt(tx, DATA, None);
        let refusal = cut_off_at(cluster, &repeat, |message| matches!(message, ToClient::Refused(_)));
        cluster.send(PAST_IDS);
        assert!(!cluster.roles(A).ledger().has_id(tx));

        let user = repeat.user;
        cluster.lose(move |datagram| datagram.is_from_user(user));
        cluster.deliver_late(&refusal);
        cluster.run(MS);
        cluster.heal();
        let told = cluster.join(&repeat).result.unwrap();
        has_one_place(cluster, tx, told)
    });
}

/// Only A can read its archive, and A hears no peer.
#[test]
fn a_lookup_needs_no_quorum() {
    passes(Setup::of(&[AMPLE; 3]), |cluster| {
        let (tx, token, place) = forgotten_transaction(cluster);
        cluster.run(2 * SECOND);
        cluster.lose(|datagram| matches!(datagram.to, Endpoint::ForPeers(..)) && datagram.is_of_server(A));
        for server in [B, C] {
            cluster.machines[server].disk.condition.set(Condition::FilesUnreadable);
        }
        let told = cluster.attempt(tx, DATA, Some(token)).result;
        hold!(matches!(told, Ok(order) if order == place), "R-LATE", "the retry of {place} is told {told:?}");
        Ok(())
    });
}

/// An outbox in which the first half has places and the rest has none, all with tokens that are too old.
#[test]
fn a_sender_in_order_looks_its_outbox_up_in_one_batch_and_keeps_its_order() {
    const HALF: usize = 12;
    passes(Setup::of(&[OFF, OFF, AMPLE]), |cluster| {
        let token = cluster.token();
        let outbox: Vec<_> = (0..2 * HALF).map(|_| cluster.new_tx()).collect();
        for tx in &outbox[..HALF] {
            cluster.attempt(*tx, DATA, Some(token)).result.unwrap();
        }
        cluster.send(2 * PAST_IDS);
        let entries_before = cluster.roles(A).ledger().delivered();

        let to_send = outbox.clone();
        let sent = cluster.call(move |connector| {
            let mut client = connector.clone().in_order().connect(Options::default()).unwrap();
            for tx in to_send {
                let ask = Ask { tx, participants: &[PARTICIPANT], depth: 0, user: 0 };
                while client.try_send_with(token, &ask, DATA).is_err() {
                    client.poll(Span::millis(1)).unwrap();
                }
            }
            client.drain(Span::secs(20))
        });
        assert_eq!(sent.len(), outbox.len());
        for sent in sent {
            has_one_place(cluster, sent.tx, sent.result.unwrap().order.get())?;
        }
        let ordered: Vec<_> = cluster.order.iter().map(|it| it.tx).filter(|tx| outbox.contains(tx)).collect();
        assert_eq!(ordered, outbox);
        // Each is sent about once in vain, and each of the second half once more.
        let entries = cluster.roles(A).ledger().delivered() - entries_before;
        hold!(entries <= 5 * HALF as u64, "R-LATE", "the outbox takes {entries} entries");
        Ok(())
    });
}

/// Sends these transactions at once, so that they travel as a run. Returns their results in the same order.
fn send_as_run(cluster: &mut Testbed, run: Vec<(TxId, &'static [u8])>) -> Vec<Result<u64, SendError>> {
    cluster.call(move |connector| {
        let mut client = connector.connect(Options::default()).unwrap();
        for (user, (tx, data)) in (0..).zip(run) {
            client.try_send(&Ask { tx, participants: &[PARTICIPANT], depth: 0, user }, data).unwrap();
        }
        let mut sent = client.drain(Span::secs(20));
        sent.sort_by_key(|sent| sent.user);
        sent.into_iter().map(|sent| sent.result.map(|place| place.order.get())).collect()
    })
}

/// The requests of a run share a row in the server, but a refusal depends on each one's own id and data.
#[test]
fn each_refused_request_of_a_run_is_judged_by_its_own_id_and_data() {
    // Another principal repeats them from the ledger's records, or the sender does when only their ids are left.
    let script = |cluster: &mut Testbed, repeater: &'static str, others: usize| {
        let ids: Vec<_> = (0..5).map(|_| cluster.new_tx()).collect();
        let places: Vec<_> = ids.iter().map(|tx| cluster.attempt(*tx, b"same", None).result.unwrap()).collect();
        cluster.send(others);
        cluster.client_name = repeater;
        let data: [&[u8]; 5] = [b"same", b"else", b"same", b"else", b"same"];
        let told = send_as_run(cluster, ids.into_iter().zip(data).collect());
        for ((told, place), data) in told.iter().zip(places).zip(data) {
            let is_right = match told {
                Ok(order) => data == b"same" && *order == place,
                Err(error) => data != b"same" && matches!(error, SendError::Order(OrderError::TxDiffers)),
            };
            assert!(is_right, "the repeat of {place} by {repeater} is told {told:?}");
        }
    };
    let formed = || Testbed::formed(Setup::of(&[AMPLE; 3]), 0, Default::default());
    script(&mut formed(), "other", 1);
    let mut cluster = formed();
    let sender = cluster.client_name;
    script(&mut cluster, sender, 20);
}

/// Another sender repeats the id without its token, long enough afterwards to get a second place. The archive loses
/// the first, so a lookup finds the second. The first answer, which comes last, is then no sign of a broken cluster.
#[test]
fn a_place_that_a_lookup_has_found_does_not_contradict_a_late_answer() {
    passes(Setup::of(&[AMPLE]), |cluster| {
        let tx = cluster.new_tx();
        let sender = cluster.spawn(move |connector| {
            let mut client = connector.connect(Options::default()).unwrap();
            let place = client.send(tx, &[PARTICIPANT], DATA).unwrap();
            poll::pause(Span::secs(2)).unwrap();
            client.poll(Span::millis(1)).unwrap();
            (place.order.get(), client.counters().machine)
        });
        let user = sender.user;
        cluster.lose(move |datagram| datagram.tells(|message| matches!(message, ToClient::Answer(_))));
        cluster.run_until("the answer", |it| !it.lost.is_empty());
        let answer = cluster.lost[0].clone();
        cluster.lose(move |datagram| datagram.is_of_user(user));
        cluster.send(2 * PAST_IDS);
        let second = cluster.attempt(tx, DATA, None).result.unwrap();
        cluster.delete_file(&[A], 1);
        cluster.heal();
        cluster.run(SECOND);
        cluster.deliver_late(&answer);
        let (told, counters) = cluster.join(&sender);
        assert!(told == second && counters.late > 0, "the sender is told {told}: {counters:?}");
        hold!(counters.duplicates == 0, "I20", "the client reports two places for one request");
        Ok(())
    });
}
