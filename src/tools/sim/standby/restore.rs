//! `ordain restore DIR` of a standby's directory. The decisions are those of [`ordain_recovery`]; only the disk is
//! simulated.
use std::net::SocketAddr;
use std::path::PathBuf;

use ordain_archive::Memory;
use ordain_journal::backup::{self, Header};
use ordain_journal::memory::Memory as JournalDisk;
use ordain_os::simulated;
use ordain_protocol::restore::RecoveredState;
use ordain_recovery::archives::{Archives, Origin};
use ordain_recovery::rules::Request;
use ordain_recovery::rules::choice::{Backup, Configured, choose};
use ordain_recovery::rules::parent::Parent;
use ordain_recovery::rules::plan::{Host, Plan};
use ordain_recovery::rules::sources::Newest;
use ordain_recovery::standby::{Folder as _, Marker, Standby};
use ordain_recovery::{Error, Notices};
use ordain_types::Instance;

use super::disk::{Disk, MemoryFolder};
use super::follower::KEY;
use crate::operator::Restored;

const NOTICES: Notices = Notices::IGNORED;

fn standby_on(disk: &Disk) -> Result<Standby<MemoryFolder>, Error> {
    let marker = Marker::read(&disk.folder).map_err(|cause| Error::No(cause.to_string()))?;
    let marker = marker.ok_or_else(|| Error::No("the directory has no marker".to_owned()))?;
    Ok(Standby { folder: disk.folder.clone(), marker })
}

pub(super) fn read_backup(folder: &MemoryFolder, name: &str) -> Result<(Header, RecoveredState), Error> {
    let file = folder.open(name).expect("it was listed");
    backup::read(file, ordain_client::seed(), |_| true).map_err(|error| Error::No(format!("{name}: {error}")))
}

/// What a restore would make of the directory, for a successor at these addresses. It changes nothing.
pub(super) fn plan(disk: &Disk, servers: &[SocketAddr], rng: &mut fastrand::Rng) -> Result<Plan<Memory>, Error> {
    plan_for(Request::default(), disk, servers, rng)
}

/// The same with the operator's options.
pub(super) fn plan_for(
    request: Request<'_>,
    disk: &Disk,
    servers: &[SocketAddr],
    rng: &mut fastrand::Rng,
) -> Result<Plan<Memory>, Error> {
    let instance = Instance::new(rng.u64(1..));
    simulated::Host { seed: rng.u64(..), ..simulated::Host::default() }.run(|| {
        let dir = disk.folder.path();
        let mut archives = Archives::default();
        archives.add_disk(dir, disk.files.clone(), Origin::Given)?;
        let standby = standby_on(disk)?;
        archives.note_standby(dir, standby.marker.cursor, NOTICES)?;
        let request = standby.request(request, NOTICES);

        // The follower fixes any damage before the next check, so each backup that has its name must be sound.
        let mut backups = Vec::new();
        let mut states = Vec::new();
        for name in disk.folder.backups() {
            let (header, recovered) = read_backup(&disk.folder, &name)?;
            backups.push(Backup::new(PathBuf::from(&name), header, &recovered));
            states.push((PathBuf::from(name), recovered));
        }
        if backups.is_empty() {
            return Err(Error::No("the directory has no backup".to_owned()));
        }
        let configured = Configured { keys: &[KEY], addresses: servers };
        let choice = choose(backups, configured, request, &mut archives, NOTICES)?;
        let (path, recovered) = states.into_iter().find(|(path, _)| *path == choice.base.path).expect("it is one");
        let mut newest = Newest::new(NOTICES);
        newest.add_file(path, choice.base.header.clone(), recovered)?;
        let sources = newest.finish::<JournalDisk>(Vec::new())?;
        let parent = Parent::at_cut(sources, archives, Some(&choice), request, NOTICES)?;
        let confirmed = [parent.sources.recovered.instance()];
        // The checks judge a gap themselves, since only a standby that has been ready must have none (I61).
        let request = Request { confirmed: &confirmed, allows_gaps: !request.is_lossless, ..request };

        let header = Header { instance, parent: confirmed[0], servers: servers.to_vec(), ..Header::default() };
        let host =
            Host::<JournalDisk> { holdings: Vec::new(), running: Vec::new(), in_use: None, serves_all_servers: true };
        Plan::new(parent, header, host, request, NOTICES)
    })
}

/// Makes the successor of a drill, under another cluster key.
pub(super) fn rehearse(disk: &Disk, plan: Plan<Memory>) -> Result<Restored, Error> {
    standby_on(disk)?.check_drill(&[KEY + 1])?;
    plan.approve()
}

/// Makes the successor of a failover.
pub(super) fn execute(disk: &Disk, plan: Plan<Memory>) -> Result<Restored, Error> {
    let approved = plan.approve()?;
    standby_on(disk)?.end(&approved.successor, NOTICES)?;
    Ok(approved)
}
