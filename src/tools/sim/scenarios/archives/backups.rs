//! Backups and restores while a cursor needs transactions that only the archives have.
use ordain_archive::{Files as _, Memory, Name};
use ordain_client::query::backup::Pace;
use ordain_recovery::backup::fetch::Source;
use ordain_recovery::backup::unread::{self, Gap};
use ordain_recovery::rules::Request;
use ordain_types::Span;

use super::passes;
use crate::check::{Broken, hold};
use crate::operator::Restore;
use crate::scenarios::testbed::users::PARTICIPANT;
use crate::scenarios::testbed::{AMPLE, OFF, SECOND, Setup, Testbed, id};
use crate::script::{A, B, C};

/// Leaves a cursor so far behind that neither its backlog nor the retained records have its next transaction.
fn fall_behind(cluster: &mut Testbed) {
    cluster.add_cursor(Some(PARTICIPANT));
    cluster.send(300);
    cluster.run(2 * SECOND);
    let ledger = cluster.roles(A).ledger();
    assert!(ledger.left_to_archives().is_some() && ledger.retained_from().get() > 1);
}

/// Takes a backup of server A, and returns the archive files that it would enclose.
fn back_up(cluster: &mut Testbed) -> (Memory, Option<Gap>) {
    let instance = cluster.settings.remembered;
    // Only the holder of the cluster key may take a backup.
    cluster.client_name = "local";
    cluster.call(move |connector| {
        let source = Source { connector, server: id(A), instance, timeout: Span::secs(5) };
        let contents = source.fetch(Pace::Gentle, &mut |_| Ok(())).unwrap();
        let mut files = Memory::default();
        let mut store = |name: Name, bytes: &[u8]| {
            files.create(&name)?;
            files.append(&name, bytes)?;
            files.sync(&name)
        };
        let gap = unread::fetch(&source, &contents, 0, &mut store).unwrap().gap;
        (files, gap)
    })
}

/// Restores the cluster as it is now, with no other archive than these files. Returns the refusal, if there is one.
fn refusal_with(cluster: &mut Testbed, archive: Option<Memory>, allows_gaps: bool) -> Result<Option<String>, Broken> {
    let confirmed = [cluster.settings.remembered];
    let request = Request { confirmed: &confirmed, allows_gaps, ..Request::default() };
    let restore = Restore { request, backups: cluster.backups(), archive_on_host: archive, ..Restore::default() };
    Ok(cluster.try_restore(&restore)?.err().map(|refusal| refusal.to_string()))
}

#[test]
fn a_backup_gets_what_a_cursor_needs_from_the_one_archive_that_has_it() {
    passes(Setup::of(&[OFF, AMPLE, AMPLE]), |cluster| {
        fall_behind(cluster);
        cluster.stop(B);
        cluster.run(SECOND);
        let (files, gap) = back_up(cluster);
        hold!(gap.is_none(), "I61", "the backup has {gap:?}, although C has everything");
        let refusal = refusal_with(cluster, None, false)?;
        hold!(refusal.is_some_and(|why| why.contains("--allow-gaps")), "I61", "a restore leaves a gap unasked");
        let refusal = refusal_with(cluster, Some(files), false)?;
        hold!(refusal.is_none(), "I61", "the backup's files are not enough: {refusal:?}");
        Ok(())
    });
}

#[test]
fn a_backup_and_a_restore_both_name_what_all_archives_have_lost() {
    passes(Setup::of(&[OFF, AMPLE, AMPLE]), |cluster| {
        fall_behind(cluster);
        cluster.delete_file(&[B, C], 100);
        cluster.run(5 * SECOND);
        assert!(!cluster.archived(B).contains(&100) && !cluster.archived(C).contains(&100));
        let (files, gap) = back_up(cluster);
        let refusal = refusal_with(cluster, Some(files.clone()), false)?;
        let agree = gap.as_ref().zip(refusal.as_ref()).is_some_and(|(gap, why)| why.contains(&gap.missing));
        hold!(agree, "I61", "the backup reports {gap:?}, and the restore {refusal:?}");
        let refusal = refusal_with(cluster, Some(files), true)?;
        hold!(refusal.is_none(), "I61", "a restore that may leave gaps is refused: {refusal:?}");
        Ok(())
    });
}
