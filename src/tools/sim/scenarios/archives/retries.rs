//! R-LATE: what a repeat or a late retry is told, and what that costs.
use std::sync::{Arc, Mutex};

use ordain_client::{Choice, Options, OrderError, RetryToken, SendError};
use ordain_protocol::mutations::{Mutation, RemovedRule};
use ordain_types::{Refusal, Span, TxId};
use ordain_wire::archive::ArchiveMessage;
use ordain_wire::client::ToClient;

use super::{needs_rule, passes};
use crate::check::{Broken, hold};
use crate::cluster::{MS, Transit};
use crate::scenarios::testbed::users::{Attempt, DATA, PARTICIPANT, Task, Told};
use crate::scenarios::testbed::{AMPLE, FULL, OFF, SECOND, SHORT, Setup, Testbed, id};
use crate::script::{A, B, C};
use crate::world::archives::disk::Condition;

/// So many transactions push all earlier ids out of the ledger.
pub(super) const PAST_IDS: usize = 40;

/// Loses the first such reply to a request, and from then on all datagrams of its client. Returns that reply.
pub(super) fn cut_off_at(
    cluster: &mut Testbed,
    attempt: &Task<Attempt>,
    is_reply: fn(&ToClient<'_>) -> bool,
) -> Transit {
    let user = attempt.user;
    cluster.lose(move |datagram| datagram.is_of_user(user) && datagram.tells(is_reply));
    cluster.run_until("the reply", |it| !it.lost.is_empty());
    let reply = cluster.lost[0].clone();
    cluster.lose(move |datagram| datagram.is_of_user(user));
    reply
}

/// A token after which transactions are gone, so that a retry with it can only be refused.
fn token_before_what_is_gone(cluster: &mut Testbed) -> RetryToken {
    let last = cluster.send(5);
    let token = cluster.token();
    cluster.send(150);
    assert_eq!(cluster.read(A, last + 1), Told::Gone);
    token
}

fn assert_window_exceeded(attempt: &Attempt) {
    assert!(matches!(attempt.result, Err(SendError::Order(OrderError::WindowExceeded))), "{attempt:?}");
}

#[test]
fn a_repeat_without_its_token_gets_the_place_of_an_id_whose_record_is_archived() {
    needs_rule(RemovedRule::SearchOnlyAfterToken, "can no longer tell", Setup::of(&[AMPLE]), |cluster| {
        let tx = cluster.new_tx();
        let place = cluster.attempt(tx, DATA, None).result.unwrap();
        cluster.send(20);
        let ledger = cluster.roles(A).ledger();
        assert!(ledger.has_id(tx) && ledger.by_tx(tx).is_none());

        let told = cluster.attempt(tx, DATA, None).result;
        hold!(matches!(told, Ok(order) if order == place), "R-LATE", "the repeat of {place} is told {told:?}");
        Ok(())
    });
}

/// Orders two transactions whose records then leave the ledger, and repeats the first. Returns the second, and its
/// place.
fn second_id_after_a_repeat(cluster: &mut Testbed) -> (TxId, u64) {
    let ids = [cluster.new_tx(), cluster.new_tx()];
    let places = ids.map(|tx| cluster.attempt(tx, DATA, None).result.unwrap());
    cluster.send(20);
    let ledger = cluster.roles(A).ledger();
    assert!(ids.iter().all(|tx| ledger.has_id(*tx) && ledger.by_tx(*tx).is_none()));
    assert_eq!(cluster.attempt(ids[0], DATA, None).result.unwrap(), places[0]);
    (ids[1], places[1])
}

#[test]
fn a_repeat_without_its_token_costs_no_timeout() {
    passes(Setup::of(&[AMPLE]), |cluster| {
        let (tx, place) = second_id_after_a_repeat(cluster);
        let repeat = cluster.attempt(tx, DATA, None);
        assert_eq!(repeat.result.unwrap(), place);
        hold!(repeat.timeouts == 0, "R-LATE", "the client finds a healthy server silent");
        Ok(())
    });
}

#[test]
fn an_archived_id_with_other_data_is_refused_without_a_retransmission() {
    passes(Setup::of(&[AMPLE]), |cluster| {
        let (tx, _) = second_id_after_a_repeat(cluster);
        let reuse = cluster.attempt(tx, b"other data", None);
        let told = reuse.result.unwrap_err().to_string();
        assert!(told.contains("or another payload"), "{told}");
        hold!(reuse.timeouts == 0, "R-LATE", "the client finds a healthy server silent");
        Ok(())
    });
}

/// Retries a transaction whose id the ledger has without its record, and whose search ends at what is gone. A client
/// that gets no reply takes the server for silent, and then asks it only once in a second.
fn retry_across_what_is_gone(cluster: &mut Testbed, token: Option<RetryToken>) -> Result<(), Broken> {
    let tx = cluster.new_tx();
    cluster.attempt(tx, DATA, None).result.unwrap();
    cluster.send(20);
    let ledger = cluster.roles(A).ledger();
    assert!(ledger.has_id(tx) && ledger.by_tx(tx).is_none());

    let retry = cluster.attempt(tx, DATA, token);
    assert_window_exceeded(&retry);
    hold!(retry.timeouts == 0, "R-LATE", "the client finds a healthy server silent");
    Ok(())
}

#[test]
fn a_retry_whose_token_is_before_what_is_gone_is_refused_without_a_retransmission() {
    passes(Setup::of(&[SHORT; 3]), |cluster| {
        let token = token_before_what_is_gone(cluster);
        retry_across_what_is_gone(cluster, Some(token))
    });
}

#[test]
fn a_repeat_whose_place_is_gone_is_refused_without_a_retransmission() {
    passes(Setup::of(&[FULL; 3]), |cluster| retry_across_what_is_gone(cluster, None));
}

/// Orders a transaction, and pushes its id out of the ledger. Returns it with its token and its place.
pub(super) fn forgotten_transaction(cluster: &mut Testbed) -> (TxId, RetryToken, u64) {
    let tx = cluster.new_tx();
    let token = cluster.token();
    let place = cluster.attempt(tx, DATA, None).result.unwrap();
    cluster.send(2 * PAST_IDS);
    (tx, token, place)
}

/// The archive also withdraws a file that turns out to be of a lost branch, whose places are wrong.
#[test]
fn a_place_is_not_told_from_a_file_that_the_archive_has_withdrawn() {
    passes(Setup::of(&[AMPLE]), |cluster| {
        let (tx, token, place) = forgotten_transaction(cluster);
        assert_eq!(cluster.attempt(tx, DATA, Some(token)).result.unwrap(), place);
        cluster.delete_file(&[A], place);
        cluster.read(A, place);
        cluster.run(2 * SECOND);
        assert_eq!(cluster.read(A, place), Told::Gone);

        let attempt = cluster.attempt(tx, DATA, Some(token));
        hold!(attempt.result.is_err(), "R-LATE", "a retry is told a place from a withdrawn file");
        assert_window_exceeded(&attempt);
        Ok(())
    });
}

/// The repeat's session has its place, but the answer is lost. Its retransmission comes after the id was used again.
#[test]
fn a_repeat_whose_place_is_before_its_token_is_not_refused_for_a_later_use_of_its_id() {
    needs_rule(RemovedRule::SearchOnlyAfterToken, "or another payload", Setup::of(&[AMPLE]), |cluster| {
        let tx = cluster.new_tx();
        let place = cluster.attempt(tx, DATA, None).result.unwrap();
        cluster.send(2);
        let repeat = cluster.begin_attempt(tx, DATA, None);
        cut_off_at(cluster, &repeat, |message| matches!(message, ToClient::Answer(_)));
        cluster.send(PAST_IDS);
        let later_place = cluster.attempt(tx, b"other data", None).result.unwrap();
        assert!(later_place > place);
        cluster.send(PAST_IDS);

        cluster.heal();
        let told = cluster.join(&repeat).result;
        hold!(matches!(told, Ok(order) if order == place), "R-LATE", "the repeat of {place} is told {told:?}");
        Ok(())
    });
}

#[test]
fn a_token_that_is_too_old_is_refused_without_a_timeout() {
    passes(Setup::of(&[SHORT]), |cluster| {
        let token = token_before_what_is_gone(cluster);
        let ledger = cluster.roles(A).ledger();
        assert!(ledger.ids_from() < ledger.retained_from());

        let tx = cluster.new_tx();
        let attempt = cluster.attempt(tx, DATA, Some(token));
        assert_window_exceeded(&attempt);
        hold!(attempt.timeouts == 0, "R-LATE", "the client finds a healthy server silent: {attempt:?}");
        Ok(())
    });
}

/// A admits a first attempt, and is cut off before its peers hear of it. They push its token out of the ledger. A then
/// stamps the request again, and the ledger refuses it.
#[test]
fn a_first_attempt_that_is_overtaken_in_flight_gets_a_place() {
    passes(Setup::of(&[AMPLE; 3]), |cluster| {
        cluster.send(2);
        let tx = cluster.new_tx();
        let attempt = cluster.begin_attempt(tx, DATA, None);
        let user = attempt.user;
        cluster.lose(move |datagram| datagram.is_of_server(A) && !datagram.is_of_user(user));
        cluster.run(2 * MS);
        cluster.lose(move |datagram| datagram.is_of_server(A) || datagram.is_of_user(user));
        let last = cluster.send(PAST_IDS);
        cluster.lose(move |datagram| datagram.is_from_user(user));
        cluster.run(1_000 * MS);
        assert_eq!(cluster.roles(A).ledger().last_order().get(), last);

        cluster.heal();
        let told = cluster.join(&attempt).result.map_err(|error| error.to_string());
        hold!(told == Ok(last + 1), "R-LATE", "a first attempt is told {told:?}");
        Ok(())
    });
}

/// S354: A admits a retry while it has the record, and is cut off before its peers hear of it. They push the record out
/// of the ledger, but not the id. A then stamps the retry again, and the ledger refuses it.
#[test]
fn a_retry_that_is_overtaken_in_flight_gets_its_place() {
    passes(Setup::of(&[AMPLE; 3]), |cluster| {
        cluster.send(2);
        let tx = cluster.new_tx();
        let token = cluster.token();
        let place = cluster.attempt(tx, DATA, Some(token)).result.unwrap();
        let retry = cluster.begin_attempt(tx, DATA, Some(token));
        let user = retry.user;
        cluster.lose(move |datagram| datagram.is_of_server(A) && !datagram.is_of_user(user));
        cluster.run(2 * MS);
        cluster.lose(move |datagram| datagram.is_of_server(A) || datagram.is_of_user(user));
        cluster.send(20);
        cluster.lose(move |datagram| datagram.is_from_user(user));
        cluster.run(1_000 * MS);
        let ledger = cluster.roles(A).ledger();
        assert!(ledger.has_id(tx) && ledger.by_tx(tx).is_none());

        cluster.heal();
        let told = cluster.join(&retry).result.map_err(|error| error.to_string());
        hold!(told == Ok(place), "R-LATE", "the retry of {place} is told {told:?}");
        Ok(())
    });
}

/// Only C has the first use of the id, and only A and B have the second. No archive has room to fetch what it lacks.
#[test]
fn a_retry_is_answered_although_no_archive_has_both_uses_of_its_id() {
    passes(Setup::of(&[AMPLE; 3]), |cluster| {
        let tx = cluster.new_tx();
        cluster.send(PAST_IDS);
        let token = cluster.token();
        let first = cluster.attempt(tx, &[1; 200], None).result.unwrap();
        cluster.send(2 * PAST_IDS);
        let second = cluster.attempt(tx, DATA, None).result.unwrap();
        cluster.send(2 * PAST_IDS);
        for machine in &cluster.machines {
            machine.disk.condition.set(Condition::Full { capacity: 0 });
        }
        cluster.delete_file(&[A, B], first);
        cluster.delete_file(&[C], second);
        cluster.run(2 * SECOND);
        assert!(!cluster.archived(A).contains(&first) && !cluster.archived(C).contains(&second));

        let retry = cluster.begin_attempt(tx, DATA, Some(token));
        cluster.run(3 * SECOND);
        let is_done = retry.is_done();
        for machine in &cluster.machines {
            machine.disk.repair();
        }
        assert_eq!(cluster.join(&retry).result.unwrap(), second);
        hold!(is_done, "R-LATE", "the retry goes from server to server");
        Ok(())
    });
}

/// The same, while each archive spends over 7 s asking for newer holes, about which no peer answers.
#[test]
fn a_retry_does_not_wait_until_the_archives_have_filled_their_holes() {
    passes(Setup::of(&[AMPLE; 3]), |cluster| {
        let tx = cluster.new_tx();
        cluster.send(PAST_IDS);
        let token = cluster.token();
        let first = cluster.attempt(tx, &[1; 200], None).result.unwrap();
        cluster.send(2 * PAST_IDS);
        let second = cluster.attempt(tx, DATA, None).result.unwrap();
        cluster.send(2 * PAST_IDS);
        let file_len = cluster.file_with(A, second).count();
        let later: Vec<_> = (0..6).map(|_| cluster.send(2 * file_len)).collect();
        cluster.send(PAST_IDS);
        for machine in &cluster.machines {
            machine.disk.condition.set(Condition::Full { capacity: 0 });
        }
        let hole = cluster.file_with(A, later[0]);
        cluster.lose(move |datagram| {
            matches!(datagram.for_archive(), Some(ArchiveMessage::Fetch(fetch)) if fetch.last.get() >= *hole.end())
        });
        for number in later {
            cluster.delete_file(&[A, B, C], number);
        }
        cluster.delete_file(&[A, B], first);
        cluster.delete_file(&[C], second);
        cluster.run(2 * SECOND);

        let retry = cluster.begin_attempt(tx, DATA, Some(token));
        cluster.run(5 * SECOND);
        let is_done = retry.is_done();
        cluster.heal();
        assert_eq!(cluster.join(&retry).result.unwrap(), second);
        for machine in &cluster.machines {
            machine.disk.repair();
        }
        hold!(is_done, "R-LATE", "the retry waits for holes that it does not need");
        Ok(())
    });
}

/// B and C turn a late retry away while they cannot read their files, and A is silent. The retry must keep
/// coming to B and C, since they may be the first to recover.
fn turn_retry_away(cluster: &mut Testbed) -> Result<(), Broken> {
    let tx = cluster.new_tx();
    let token = cluster.token();
    let place = cluster.attempt(tx, DATA, None).result.unwrap();
    cluster.send(2 * PAST_IDS);
    cluster.lose(|datagram| datagram.is_of_server(A));
    for server in [B, C] {
        cluster.machines[server].disk.condition.set(Condition::FilesUnreadable);
    }
    let retry = cluster.begin_attempt(tx, DATA, Some(token));
    cluster.run(3 * SECOND);
    assert!(!retry.is_done());

    let before = cluster.arrived.len();
    cluster.run(SECOND);
    let is_turned_away =
        |message: &ToClient<'_>| matches!(message, ToClient::Refused(it) if it.reason == Refusal::NotMember);
    let refusals = cluster.arrived[before..].iter().filter(|datagram| datagram.tells(is_turned_away)).count();
    for machine in &cluster.machines {
        machine.disk.repair();
    }
    cluster.heal();
    assert_eq!(cluster.join(&retry).result.unwrap(), place);
    hold!(refusals > 4, "R-LATE", "the retry stays at A: B and C get it {refusals} times in a second");
    Ok(())
}

#[test]
fn a_retry_that_was_turned_away_does_not_stay_at_a_silent_server() {
    passes(Setup::of(&[AMPLE; 3]), turn_retry_away);
}

/// Only A has an archive, and it misses the retry. B and C turn the retry away, so the client avoids all three servers.
#[test]
fn a_silent_server_is_checked_while_all_others_turn_a_retry_away() {
    passes(Setup::of(&[AMPLE, OFF, OFF]), |cluster| {
        let (tx, token, place) = forgotten_transaction(cluster);
        let retry = cluster.spawn(move |connector| {
            let options = Options { timeout: Span::secs(4), choice: Choice::Server(id(A)), ..Options::default() };
            connector.connect(options).unwrap().send_with(token, tx, &[PARTICIPANT], DATA)
        });
        let user = retry.user;
        cluster.lose(move |datagram| datagram.is_of_user(user) && datagram.is_of_server(A));
        cluster.run(2 * SECOND);
        let is_turned_away =
            |message: &ToClient<'_>| matches!(message, ToClient::Refused(it) if it.reason == Refusal::NotMember);
        for server in [B, C] {
            assert!(
                cluster.arrived.iter().any(|datagram| datagram.is_of_server(server) && datagram.tells(is_turned_away))
            );
        }
        assert!(!retry.is_done());

        cluster.heal();
        let told = cluster.join(&retry).map(|place| place.order.get());
        hold!(told.is_ok(), "R-HEALTH-CHECK", "the client never asks A again, and is told {told:?}");
        assert_eq!(told.unwrap(), place);
        Ok(())
    });
}

/// Retries through a client that gives up after a second, and takes a refusal by all servers as final. Returns its
/// result and its warnings.
pub(super) fn retry_once(cluster: &mut Testbed, tx: TxId, token: RetryToken) -> (Result<u64, SendError>, Vec<String>) {
    cluster.call(move |connector| {
        let warnings = Arc::new(Mutex::new(Vec::new()));
        let heard = Arc::clone(&warnings);
        let connector = connector.clone().on_warning(move |text| heard.lock().unwrap().push(text.to_owned()));
        let options = Options { timeout: Span::secs(1), insist: false, ..Options::default() };
        let result = connector.connect(options).unwrap().send_with(token, tx, &[PARTICIPANT], DATA);
        (result.map(|place| place.order.get()), warnings.lock().unwrap().clone())
    })
}

/// Only C has the retry's place, in a file that it cannot read. B has no archive.
#[test]
fn a_late_retry_at_a_gap_that_may_be_filled_stays_undecided() {
    passes(Setup::of(&[AMPLE, OFF, AMPLE]), |cluster| {
        let (tx, token, place) = forgotten_transaction(cluster);
        let disk = cluster.machines[C].disk.clone();
        disk.condition.set(Condition::BadSector { file: Some(*cluster.file_with(C, place).start()), offset: 0 });
        cluster.delete_file(&[A], place);
        cluster.run(2 * SECOND);

        let (told, warnings) = retry_once(cluster, tx, token);
        let is_undecided = matches!(told, Err(SendError::Order(OrderError::Deadline(None))));
        hold!(is_undecided, "R-LATE", "a retry that has a place is told {told:?}");
        assert!(
            warnings.len() == 1 && warnings[0].contains("retry token was issued, but part of that history"),
            "{warnings:?}"
        );

        disk.repair();
        cluster.run(2 * SECOND);
        assert_eq!(retry_once(cluster, tx, token).0.unwrap(), place);
        Ok(())
    });
}

/// The archives are full, and the order goes on. So no report is ever as new as the gap.
#[test]
fn a_late_retry_at_a_growing_gap_is_told_that_no_server_can_tell() {
    let cluster = &mut Testbed::formed(Setup::of(&[FULL; 3]), 0, Mutation::NONE);
    let (tx, token, _) = forgotten_transaction(cluster);
    let sender = cluster.begin_send(500);
    cluster.run(5 * MS);
    let before = cluster.arrived.len();
    let (told, warnings) = retry_once(cluster, tx, token);
    assert!(!sender.is_done());
    cluster.join(&sender);
    assert!(matches!(told, Err(SendError::Order(OrderError::WindowExceeded))) && warnings.is_empty(), "{told:?}");
    // No server sends the client elsewhere, so the answer does not depend on how the client handles that.
    let is_turned_away =
        |message: &ToClient<'_>| matches!(message, ToClient::Refused(it) if it.reason == Refusal::NotMember);
    assert!(!cluster.arrived[before..].iter().any(|datagram| datagram.tells(is_turned_away)));
}

/// A simulated schedule is shorter than the default timeout, so servers without an archive must take a shorter one too.
#[test]
fn servers_without_an_archive_wait_for_a_silent_one_until_the_timeout() {
    let cluster = &mut Testbed::formed(Setup::of(&[AMPLE, OFF, OFF]), 0, Mutation::NONE);
    let (tx, token, _) = forgotten_transaction(cluster);
    for server in [B, C] {
        cluster.roles(server).set_archive_timeout(Span::secs(3));
    }
    cluster.stop(A);
    let retry = cluster.begin_attempt(tx, DATA, Some(token));
    cluster.run(2 * SECOND);
    assert!(!retry.is_done());
    let told = cluster.join(&retry).result;
    assert!(matches!(told, Err(SendError::Order(OrderError::WindowExceeded))), "{told:?}");
}
