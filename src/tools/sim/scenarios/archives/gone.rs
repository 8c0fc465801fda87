//! R-GONE: a reader is never told that a transaction is gone while an archive has it, and is told if none has.
use std::cell::Cell;
use std::rc::Rc;

use ordain_archive::{Files as _, Memory};
use ordain_client::{CursorOptions, QueryError, Registry, RegistryError};
use ordain_protocol::ledger::DataLimits;
use ordain_protocol::mutations::Mutation;
use ordain_types::{Fix, OrderNo, ParticipantSeq, Span};
use ordain_wire::archive::{ArchiveMessage, Health};
use ordain_wire::client::ToClient;
use ordain_wire::data::cursor::CursorId;
use ordain_wire::peer::{PeerMessage, messages};
use ordain_wire::records::Lookup;

use super::{needs_fix, passes};
use crate::check::{Broken, hold};
use crate::cluster::MS;
use crate::scenarios::testbed::users::{DATA, End, PARTICIPANT, Told, open_reader};
use crate::scenarios::testbed::{AMPLE, FULL, OFF, SECOND, SHORT, Setup, Testbed, id};
use crate::script::{A, B, C};
use crate::world::archives::disk::Condition;
use crate::world::datagrams::Endpoint;

/// So many transactions push all earlier records out of the ledgers.
const PAST_RETENTION: usize = 20;

/// A backlog's quota is a sixteenth of the limit. It then does without the archives for some 160 transactions.
const fn with_backlog(archives: &'static [Option<u64>]) -> Setup {
    Setup { data: DataLimits::new(4 << 10, 4 << 20), ..Setup::of(archives) }
}

/// Judges what A has said of a number that only C's archive has.
fn is_left_to_c(cluster: &Testbed, number: u64, told: &Told) -> Result<(), Broken> {
    let holders = [A, B, C].map(|server| cluster.archived(server).contains(&number));
    assert_eq!(holders, [false, false, true], "only C has number {number}");
    hold!(*told == Told::AskElsewhere, "R-GONE", "a reader is told {told:?} of what C has");
    Ok(())
}

/// Orders transactions for which no archive has room. Returns the last number.
fn overflow_all(cluster: &mut Testbed) -> u64 {
    let last = cluster.send(40);
    // The reports must tell of all that.
    cluster.run(300 * MS);
    assert_eq!(cluster.read(A, 1), Told::Gone, "A relies on the word of the full archives");
    last
}

/// The short archives have deleted the first number, and C still has it.
#[test]
fn s267_gone_on_the_word_of_one_archive() {
    needs_fix(Fix::AskPeersBeforeGone, "told Gone", Setup::of(&[SHORT, SHORT, AMPLE]), |cluster| {
        cluster.send(150);
        cluster.run(SECOND);
        let holders = [A, B, C].map(|server| cluster.archived(server).contains(&1));
        assert_eq!(holders, [false, false, true], "only C has the number");
        let told = cluster.read(A, 1);
        hold!(told != Told::Gone, "R-GONE", "a reader is told {told:?} of what C has");
        assert_eq!(cluster.read(C, 1), Told::Transaction);
        Ok(())
    });
}

/// A's disk is slow, so its thread judges a read by what C had said before its restart.
#[test]
fn a_full_archive_that_stores_again_after_a_restart_is_not_held_to_its_word() {
    needs_fix(Fix::ConfirmGone, "told Gone", Setup::of(&[FULL; 3]), |cluster| {
        let last = overflow_all(cluster);
        cluster.machines[A].is_disk_stalled = true;
        // The thread's next view waits in its queue from now on.
        cluster.run(150 * MS);
        cluster.stop(C);
        cluster.machines[C].archive_size = AMPLE;
        cluster.start(C);
        cluster.send(PAST_RETENTION);

        let reads = cluster.roles(A).archive_reads();
        let reader = cluster.begin_read(A, last);
        cluster.run_until("the read to be queued", |it| it.roles(A).archive_reads() > reads);
        cluster.machines[A].is_disk_stalled = false;
        let told = cluster.join(&reader);
        assert_eq!(cluster.read(C, last), Told::Transaction);
        is_left_to_c(cluster, last, &told)
    });
}

/// C's last report that arrives says that it is full.
#[test]
fn a_full_archive_that_stores_again_unheard_is_not_held_to_its_word() {
    needs_fix(Fix::ConfirmGone, "told Gone", Setup::of(&[FULL, FULL, AMPLE]), |cluster| {
        let disk = cluster.machines[C].disk.clone();
        disk.condition.set(Condition::Full { capacity: 0 });
        let last = overflow_all(cluster);
        cluster.lose(|datagram| {
            matches!(datagram.for_archive(), Some(ArchiveMessage::Report(report)) if report.health != Health::Full)
        });
        disk.repair();
        cluster.run_until("C to store again", |it| !it.lost.is_empty());
        cluster.send(PAST_RETENTION);
        let told = cluster.read(A, last);
        is_left_to_c(cluster, last, &told)
    });
}

/// Deletes the file with this number in all archives, and waits until it is gone. Returns a copy of C's files from
/// before.
fn lose_everywhere(cluster: &mut Testbed, number: u64) -> Memory {
    cluster.send(100);
    let copy = cluster.machines[C].disk.files.synced();
    let lost = cluster.delete_file(&[A, B, C], number);
    for name in copy.clone().list().unwrap().iter().filter(|name| name.first != *lost.start()) {
        copy.delete(name).unwrap();
    }
    cluster.run(3 * SECOND);
    assert_eq!(cluster.read(A, number), Told::Gone);
    copy
}

/// C gets an old file back, and its reports of that are lost. Another reader has rightly heard "gone" a moment before.
#[test]
fn what_an_archive_has_got_since_its_last_report_is_not_gone() {
    for fix in [Fix::ConfirmGone, Fix::ConfirmGoneBehindBarrier, Fix::ConfirmGoneForEachReader] {
        needs_fix(fix, "told Gone", Setup::of(&[AMPLE; 3]), |cluster| {
            let copy = lose_everywhere(cluster, 1);
            cluster.lose(|datagram| {
                matches!(datagram.for_archive(), Some(ArchiveMessage::Report(report)) if report.oldest.get() == 1)
            });
            cluster.machines[C].disk.files.copy_from(&copy);
            cluster.run_until("C to notice the file", |it| !it.lost.is_empty());
            let told = cluster.read(A, 1);
            is_left_to_c(cluster, 1, &told)
        });
    }
}

/// C has told A that it lacks the numbers. The file that brings them back cannot be read yet, so it is not in use.
#[test]
fn an_archive_takes_its_denial_back_as_soon_as_a_file_may_have_the_number() {
    needs_fix(Fix::ReviseDenials, "told Gone", Setup::of(&[AMPLE; 3]), |cluster| {
        let mut copy = lose_everywhere(cluster, 30);
        let file = Some(copy.list().unwrap()[0].first);
        cluster.machines[C].disk.condition.set(Condition::BadSector { file, offset: 0 });
        cluster.machines[C].disk.files.copy_from(&copy);
        cluster.run(SECOND);
        let told = cluster.read(A, 30);
        is_left_to_c(cluster, 30, &told)
    });
}

/// Archives otherwise report ten times a second, so a reader would be sent from server to server meanwhile.
#[test]
fn the_peers_confirm_within_a_few_round_trips_that_a_number_is_gone() {
    passes(Setup::of(&[SHORT; 3]), |cluster| {
        cluster.send(150);
        for server in [A, B, C] {
            let asked_at = cluster.now;
            let told = cluster.read(server, 1);
            let waited_ms = (cluster.now - asked_at) / MS;
            hold!(told == Told::Gone && waited_ms < 10, "R-GONE", "a reader waits {waited_ms} ms for {told:?}");
        }
        Ok(())
    });
}

/// The backlog keeps the numbers in memory for as long as its cursor stands still, but finds them by no participant.
#[test]
fn a_subscriber_hears_what_full_archives_lack_beside_a_backlog_of_the_whole_order() {
    let mut cluster = Testbed::formed(with_backlog(&[FULL; 3]), 0, Mutation::NONE);
    cluster.add_cursor(None);
    cluster.send(60);
    assert_eq!(cluster.read(A, 2), Told::Transaction, "the backlog has it");
    assert_eq!(cluster.follow(A, cluster.before(2), Span::secs(2)), End::GoneFrom(2));
}

/// The hole grows with each transaction, so no report is ever as new as its end.
#[test]
fn a_reader_that_skips_a_growing_hole_reaches_the_ledger() {
    passes(Setup::of(&[FULL; 3]), |cluster| {
        overflow_all(cluster);
        // With fewer transactions in each second, the script is quicker.
        for machine in &mut cluster.machines {
            machine.distance_ns = MS / 2;
        }
        let sender = cluster.begin_send(1_000);
        cluster.run(20 * MS);
        let reader = cluster.spawn(|connector| {
            let mut reader = open_reader(connector, A);
            let mut records = Vec::new();
            let mut next = 1;
            while records.is_empty() {
                let page = reader.page(Lookup::Order(OrderNo::new(next)), 1, &mut records);
                next = page.map_or(next, |page| page.from);
            }
        });
        cluster.run(2 * SECOND);
        let is_done = reader.is_done();
        assert!(!sender.is_done(), "the hole still grows");
        cluster.join(&sender);
        cluster.join(&reader);
        hold!(is_done, "R-GONE", "the reader is still at the end of the hole");
        Ok(())
    });
}

/// C stores again just after it has confirmed the hole, and its reports of that are lost. The ledger then moves on.
#[test]
fn a_reader_skips_a_growing_hole_only_as_far_as_it_is_confirmed() {
    needs_fix(Fix::ConfirmEndOfHole, "told to skip", Setup::of(&[FULL, FULL, AMPLE]), |cluster| {
        let disk = cluster.machines[C].disk.clone();
        disk.condition.set(Condition::Full { capacity: 0 });
        overflow_all(cluster);
        // The first question gets no answer in time, so its confirmation is kept for the second.
        cluster.lose(|datagram| datagram.for_archive().is_some());
        let has_asked = Rc::new(Cell::new(false));
        let may_repeat = Rc::new(Cell::new(false));
        let signals = (Rc::clone(&has_asked), Rc::clone(&may_repeat));
        let reader = cluster.spawn(move |connector| {
            let (has_asked, may_repeat) = signals;
            let mut reader = open_reader(connector, A);
            let mut page_from = |number| reader.page(Lookup::Order(OrderNo::new(number)), 1, &mut Vec::new());
            assert!(page_from(1).is_err());
            has_asked.set(true);
            while !may_repeat.get() {
                // Only time passes, since the order does not reach this number.
                page_from(1_000).unwrap();
            }
            page_from(1).unwrap().from
        });
        cluster.run_until("the first question to fail", |_| has_asked.get());
        cluster.heal();
        cluster.run(200 * MS);
        cluster.lose(|datagram| {
            matches!(datagram.for_archive(), Some(ArchiveMessage::Report(report)) if report.health != Health::Full)
        });
        disk.repair();
        cluster.run_until("C to store again", |it| !it.lost.is_empty());
        cluster.send(PAST_RETENTION);
        may_repeat.set(true);
        let skipped_to = cluster.join(&reader);
        let first = cluster.archived(C).pop_first().unwrap();
        assert!(skipped_to > 1, "the reader has heard of the hole");
        hold!(skipped_to <= first, "R-GONE", "a reader is told to skip to {skipped_to}, but C has {first}");
        Ok(())
    });
}

/// Stops C, whose full archive then stores the last number. A is asked for that while C's last report still counts.
fn read_what_c_stores_at_its_stop(cluster: &mut Testbed, last: u64) -> Result<(), Broken> {
    assert!(cluster.archived(C).is_empty());
    let stopped_at = cluster.now;
    cluster.stop(C);
    cluster.send(PAST_RETENTION);
    let told = cluster.read(A, last);
    assert!(cluster.now < stopped_at + 800 * MS);
    is_left_to_c(cluster, last, &told)
}

#[test]
fn what_a_full_archive_stores_at_its_stop_is_not_gone() {
    needs_fix(Fix::ConfirmGone, "told Gone", Setup::of(&[FULL; 3]), |cluster| {
        let last = overflow_all(cluster);
        read_what_c_stores_at_its_stop(cluster, last)
    });
}

/// Moves C far away, and keeps the cluster busy until C has no stream.
fn set_c_aside(cluster: &mut Testbed) {
    cluster.machines[C].distance_ns = 20 * MS;
    while cluster.roles(A).writers().contains(id(C)) {
        assert!(cluster.now < 30 * SECOND, "C is not set aside");
        cluster.send(20);
    }
}

/// C goes on reporting that it is full, and its stop then changes no epoch.
#[test]
fn what_a_full_archive_stores_at_its_stop_is_not_gone_if_its_server_was_set_aside() {
    needs_fix(Fix::ConfirmGone, "told Gone", Setup::of(&[FULL; 3]), |cluster| {
        overflow_all(cluster);
        set_c_aside(cluster);
        let last = cluster.send(1);
        cluster.run(200 * MS);
        assert!(cluster.roles(A).why_set_aside(id(C)).is_some());
        read_what_c_stores_at_its_stop(cluster, last)
    });
}

/// An archive that has reached its size must delete a file for each new one.
#[test]
fn the_archive_of_a_server_that_is_set_aside_goes_on_storing() {
    needs_fix(Fix::DeleteWhileAside, "ends at", Setup::of(&[SHORT; 3]), |cluster| {
        set_c_aside(cluster);
        let last = cluster.send(150);
        assert!(cluster.roles(A).why_set_aside(id(C)).is_some());
        let newest = cluster.archived(C).pop_last();
        hold!(newest == Some(last), "R-ARCHIVED", "C's archive ends at {newest:?}, and the order at {last}");
        Ok(())
    });
}

#[test]
fn what_only_a_restarting_server_has_is_not_gone() {
    needs_fix(Fix::OutlastRestart, "told Gone", Setup::of(&[SHORT, SHORT, AMPLE]), |cluster| {
        cluster.send(150);
        cluster.stop(C);
        cluster.run(5 * SECOND);
        let told = cluster.read(A, 1);
        cluster.start(C);
        assert_eq!(cluster.read(C, 1), Told::Transaction);
        is_left_to_c(cluster, 1, &told)
    });
}

/// C says all along that its archive can be read, but never hears the question whether it has the number.
#[test]
fn a_deaf_server_holds_readers_up_no_longer_than_a_dead_one() {
    passes(Setup::of(&[AMPLE; 3]), |cluster| {
        cluster.send(100);
        cluster.lose(|datagram| matches!(datagram.to, Endpoint::ForPeers(C, _)));
        cluster.delete_file(&[A, B, C], 30);
        cluster.run(3 * SECOND);
        assert_eq!(cluster.read(A, 30), Told::AskElsewhere);

        cluster.machines[A].disk.skipped.set(Span::secs(600));
        cluster.run(SECOND);
        let told = cluster.read(A, 30);
        hold!(told == Told::Gone, "R-GONE", "after ten minutes, a reader is still told {told:?}");
        Ok(())
    });
}

/// C gets only heartbeats and reports, as on a link that loses nearly everything. It learns neither of A's barrier nor
/// that it was excluded.
#[test]
fn a_server_that_hears_but_cannot_follow_stops_reporting() {
    passes(Setup::of(&[SHORT; 3]), |cluster| {
        cluster.send(150);
        cluster.run(SECOND);
        cluster.lose(|datagram| {
            let is_news =
                |message| matches!(message, Ok(PeerMessage::Frame(_) | PeerMessage::Config(_) | PeerMessage::Gone(_)));
            let has_news = messages(datagram.body()).any(is_news);
            matches!(datagram.to, Endpoint::ForPeers(C, _)) && has_news
        });
        cluster.send(1);
        cluster.run(3 * SECOND);
        assert!(cluster.roles(C).is_member());
        let told = cluster.read(A, 1);
        hold!(told == Told::Gone, "R-GONE", "after three seconds, a reader is still told {told:?}");
        Ok(())
    });
}

/// After a restart of all, C becomes a member, and goes deaf before any peer has echoed it. It never sees A's barrier,
/// so A can call nothing gone for as long as C reports.
#[test]
fn s357_a_deaf_server_that_stutters_stops_reporting_although_it_was_never_echoed() {
    passes(Setup::of(&[SHORT; 3]), |cluster| {
        cluster.send(150);
        cluster.run(SECOND);
        for server in [A, B, C] {
            cluster.stop(server);
        }
        for server in [A, B, C] {
            cluster.boot(server).unwrap();
        }
        cluster.run_until("C to rejoin", |it| it.roles(C).is_member());
        cluster.lose(|datagram| matches!(datagram.to, Endpoint::ForPeers(C, _)));
        cluster.transit.retain(|_, datagram| datagram.to.server() != Some(C));

        for _ in 0..6 {
            cluster.run(300 * MS);
            cluster.machines[C].paused_until = cluster.now + 200 * MS;
            cluster.run(200 * MS);
        }
        let told = cluster.read(A, 1);
        hold!(told == Told::Gone, "R-GONE", "after three seconds, a reader is still told {told:?}");
        Ok(())
    });
}

/// "Gone" is true of the archives that are on, and only for now: a backlog that fills up is written to them.
#[test]
fn what_only_an_archive_has_that_is_off_is_gone_until_a_backlog_brings_it_back() {
    passes(with_backlog(&[AMPLE; 3]), |cluster| {
        cluster.add_cursor(Some(PARTICIPANT));
        cluster.send(80);
        cluster.stop(C);
        cluster.machines[C].archive_size = OFF;
        cluster.start(C);
        cluster.delete_file(&[A, B], 30);
        cluster.run(2 * SECOND);
        assert!(cluster.archived(C).contains(&30));
        let told = cluster.read(A, 30);
        hold!(told == Told::Gone, "R-GONE", "a reader is told {told:?} of what no archive that is on has");

        cluster.send(300);
        let told = cluster.read(A, 30);
        hold!(told == Told::Transaction, "R-ARCHIVED", "the full backlog has not brought it back: {told:?}");
        Ok(())
    });
}

/// A and C have deleted what B has a hole in, so they search B for the subscriber. If B sent them the transaction from
/// that backlog, they would leave the subscriber to B, which finds it by no participant.
#[test]
fn a_subscriber_is_not_sent_round_for_what_only_the_backlog_of_the_whole_order_has() {
    needs_fix(Fix::HideBacklogFromPeers, "Silence", with_backlog(&[SHORT, AMPLE, SHORT]), |cluster| {
        cluster.add_cursor(None);
        cluster.send(150);
        let first = *cluster.delete_file(&[B], 30).start();
        cluster.run(2 * SECOND);
        assert!([A, B, C].into_iter().all(|server| !cluster.archived(server).contains(&first)));
        assert_eq!(cluster.read(B, first), Told::Transaction, "the backlog has it");

        let end = cluster.follow(A, cluster.before(first), Span::secs(5));
        hold!(end == End::GoneFrom(first), "R-GONE", "the subscription ends with {end:?}");
        Ok(())
    });
}

#[test]
fn a_page_that_is_lost_just_before_a_hole_is_not_gone() {
    needs_fix(Fix::NoticeMissedPages, "before the hole", Setup::of(&[AMPLE]), |cluster| {
        cluster.send(100);
        let first = *cluster.delete_file(&[A], 50).start();
        cluster.run(SECOND);

        cluster.lose(move |datagram| {
            datagram.tells(|message| match message {
                ToClient::Transactions(page) => !page.bytes.is_empty() && page.next.number == first,
                _ => false,
            })
        });
        let subscriber = cluster.begin_follow(A, cluster.before(first - 15), Span::secs(1));
        cluster.run_until("the last page before the hole", |it| !it.lost.is_empty());
        cluster.heal();
        let end = cluster.join(&subscriber);
        let End::GoneFrom(gone) = end else { panic!("the subscription ends with {end:?}") };
        hold!(gone == first, "R-GONE", "{gone} is said to be gone, which is before the hole at {first}");
        Ok(())
    });
}

/// B's stalled pages do not say that it has no archive. Without that, the subscriber waits 5 s for B's word.
#[test]
fn a_subscriber_hears_what_is_gone_if_only_another_server_has_an_archive() {
    passes(Setup::of(&[SHORT, OFF, OFF]), |cluster| {
        cluster.send(150);
        assert_eq!(cluster.read(A, 2), Told::Gone);
        let end = cluster.follow(B, cluster.before(2), Span::secs(2));
        hold!(end == End::GoneFrom(2), "R-GONE", "the subscription ends with {end:?}");
        Ok(())
    });
}

/// A silent server gets 600 ms. A subscriber that reads across many holes would spend that time at each.
#[test]
fn a_subscriber_hears_at_once_what_is_gone_if_a_server_without_an_archive_has_replied() {
    passes(Setup::of(&[SHORT, SHORT, OFF]), |cluster| {
        cluster.send(150);
        assert_eq!(cluster.read(A, 2), Told::Gone);
        assert_eq!(cluster.read(B, 2), Told::Gone);
        let end = cluster.follow(A, cluster.before(2), Span::millis(200));
        hold!(end == End::GoneFrom(2), "R-GONE", "the subscription ends with {end:?}");
        Ok(())
    });
}

/// The feed has passed the numbers that A deletes to make room, and does not go back for them.
#[test]
fn a_full_disk_leaves_no_lasting_hole_within_retention() {
    let setup = Setup { retain_entries: 256, data: DataLimits::new(256 << 10, 1 << 20), ..Setup::of(&[AMPLE; 3]) };
    passes(setup, |cluster| {
        cluster.send(130);
        let disk = cluster.machines[A].disk.clone();
        disk.condition.set(Condition::Full { capacity: disk.files.bytes() + (16 << 10) });
        let last = cluster.send(60);
        assert!(!cluster.archived(A).contains(&1), "A has deleted its oldest file");
        assert_eq!(cluster.roles(A).ledger().retained_from().get(), 1);

        disk.repair();
        cluster.run(3 * SECOND);
        let archived = cluster.archived(A);
        let missing: Vec<_> = (1..=last).filter(|number| !archived.contains(number)).collect();
        hold!(missing.is_empty(), "I39", "A still lacks {missing:?}");
        Ok(())
    });
}

/// Leaves number 1 and its id to A's archive. C and then B restart, and get no report. B has only just joined.
fn rejoin_without_reports(cluster: &mut Testbed) {
    cluster.send(2 * PAST_RETENTION);
    cluster.lose(|datagram| datagram.for_archive().is_some());
    cluster.stop(C);
    cluster.start(C);
    cluster.stop(B);
    cluster.rejoin(B);
    assert!(cluster.archived(A).contains(&1) && !cluster.roles(B).ledger().is_archiving());
}

#[test]
fn a_server_that_has_just_joined_calls_nothing_gone_before_the_word_of_its_peers() {
    let cluster = &mut Testbed::formed(Setup::of(&[AMPLE, OFF, OFF]), 0, Mutation::NONE);
    rejoin_without_reports(cluster);
    let told = cluster.read(B, 1);
    assert_eq!(told, Told::AskElsewhere);
}

#[test]
fn a_server_that_has_just_joined_ends_no_late_retry_before_the_word_of_its_peers() {
    let cluster = &mut Testbed::formed(Setup::of(&[AMPLE, OFF, OFF]), 0, Mutation::NONE);
    let tx = cluster.new_tx();
    let token = cluster.token();
    let place = cluster.attempt(tx, DATA, None).result.unwrap();
    rejoin_without_reports(cluster);
    // At first, the retry reaches only B.
    cluster.lose(|datagram| match datagram.to {
        Endpoint::ForClients(to) => to != B && datagram.bytes.len() > DATA.len(),
        _ => datagram.for_archive().is_some(),
    });
    let retry = cluster.begin_attempt(tx, DATA, Some(token));
    cluster.run(80 * MS);
    cluster.lose(|datagram| datagram.to == Endpoint::ForClients(C));
    let told = cluster.join(&retry).result.map_err(|error| error.to_string());
    assert_eq!(told, Ok(place));
}

#[test]
fn s364_nothing_is_called_gone_before_the_first_report_of_the_only_archive_after_its_restart() {
    needs_fix(Fix::AwaitRestartedArchive, "told Gone", Setup::of(&[AMPLE, OFF, OFF]), |cluster| {
        cluster.send(2 * PAST_RETENTION);
        // B has been a member for longer than it waits for an archive.
        cluster.roles(B).set_archive_timeout(Span::secs(3));
        cluster.run(4 * SECOND);
        cluster.lose(|datagram| datagram.for_archive().is_some());
        cluster.stop(A);
        cluster.start(A);
        let told = cluster.read(B, 1);
        hold!(told == Told::AskElsewhere, "R-GONE", "a reader is told {told:?} of what A has");
        Ok(())
    });
}

/// C has restarted, and knows of the archives only from its peers' envelopes.
#[test]
fn the_first_cursor_is_not_refused_as_gone_by_a_server_without_reports() {
    passes(Setup::of(&[AMPLE, AMPLE, OFF]), |cluster| {
        cluster.send(2 * PAST_RETENTION);
        cluster.lose(|datagram| datagram.for_archive().is_some() && datagram.is_of_server(C));
        cluster.stop(C);
        cluster.start(C);
        let told = cluster.call(|connector| {
            let cursor = CursorId::new(Some(PARTICIPANT), "late").unwrap();
            let options = CursorOptions::default().with_after(ParticipantSeq::new(0));
            Registry::from(open_reader(connector, C)).add_cursor(cursor, options)
        });
        let is_sent_elsewhere = matches!(told, Err(RegistryError::Query(QueryError::NotMember(_))));
        hold!(is_sent_elsewhere, "R-GONE", "the operator is told {told:?}");
        Ok(())
    });
}
