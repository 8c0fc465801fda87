//! Late retries that reach a server which is set aside as slow (R-ASIDE, R-LATE, S362).
use ordain_recovery::rules::Request;

use super::passes;
use super::retries::{forgotten_transaction, retry_once};
use crate::check::{Broken, hold};
use crate::cluster::MS;
use crate::operator;
use crate::scenarios::testbed::{AMPLE, OFF, SECOND, Setup, Testbed, id};
use crate::script::{A, B};

/// Moves A so far away that its peers find it slow.
fn set_first_server_aside(cluster: &mut Testbed) {
    cluster.machines[A].distance_ns = 10 * MS;
    // The peers time A only while it delays their own entries, so the sender must use one of them.
    let sender = cluster.begin_send(400);
    let user = sender.user;
    cluster.lose(move |datagram| datagram.is_of_user(user) && datagram.is_of_server(A));
    cluster.run_until("A to lose its stream", |it| !it.roles(B).writers().contains(id(A)));
    cluster.join(&sender);
    cluster.heal();
    cluster.run(SECOND);
    assert!(cluster.roles(A).steps_aside());
}

#[test]
fn s362_a_slow_server_settles_a_late_retry_without_returning() {
    passes(Setup::of(&[AMPLE, OFF, OFF]), |cluster| {
        let (tx, token, place) = forgotten_transaction(cluster);
        set_first_server_aside(cluster);

        let (told, _) = retry_once(cluster, tx, token);
        hold!(matches!(told, Ok(order) if order == place), "R-ASIDE", "the retry of {place} is told {told:?}");
        hold!(cluster.roles(A).steps_aside(), "R-ASIDE", "A has returned for a read");
        Ok(())
    });
}

#[test]
fn s362_a_slow_server_searches_its_archive_for_a_retry_from_before_a_restore() {
    passes(Setup::of(&[AMPLE, OFF, OFF]), |cluster| {
        let (tx, token, place) = forgotten_transaction(cluster);
        cluster.run(2 * SECOND);
        let backups = cluster.backups();
        cluster.cut_all_power();
        let confirmed = [cluster.settings.remembered];
        let request = Request { confirmed: &confirmed, ..Request::default() };
        let file = cluster.try_restore(&operator::Restore { request, backups, ..Default::default() })?.unwrap();
        let journals = operator::Install::at_once(&file).run(&file, &mut cluster.rng).unwrap();
        let boots_at = cluster.now + 150 * MS;
        cluster.start_from(journals, boots_at);
        cluster.run_until("the successor", |it| it.is_ready());
        cluster.run(SECOND);
        set_first_server_aside(cluster);

        let (told, _) = retry_once(cluster, tx, token);
        hold!(matches!(told, Ok(order) if order == place), "R-LATE", "the retry of {place} is told {told:?}");
        Ok(())
    });
}
