//! Small disks of a test's own, which can be filled, frozen, and cut from their power.
//!
//! **How.** A disk is an ext4 file system on a loop device, whose image is in memory. The image has only what the file
//! system has written back, so a copy of it is what a power cut would leave.
//! **Invariants**: only the test's thread and its processes see the mounts. A disk is thawed and unmounted when it is
//! dropped, which must happen before its cluster is: a process cannot end while it writes to a frozen disk.
//! **Limits**: needs root, loop devices and e2fsprogs; without them the test reports that it did not run.
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use nix::sched::{CloneFlags, unshare};

use super::network::{in_own_thread, run};
use crate::untested::not_tested;

/// Shows that this thread has mounts of its own.
pub(crate) struct Disks(());

/// Runs a test that may mount disks.
pub(crate) fn with_disks(test: impl FnOnce(&Disks) + Send) {
    let prepare = || {
        unshare(CloneFlags::CLONE_NEWNS).map_err(|errno| format!("no mount namespace: {errno}"))?;
        run("mount", &["--make-rprivate", "/"])?;
        Disk::new(tempfile::tempdir().unwrap().path()).map(drop)
    };
    in_own_thread(|| match prepare() {
        Ok(()) => test(&Disks(())),
        Err(why) => not_tested(&format!("disks cannot be mounted (run as root, install e2fsprogs): {why}")),
    });
}

impl Disks {
    /// Mounts an empty disk of 64 MiB on a new directory.
    pub(crate) fn mount(&self, at: &Path) -> Disk {
        fs::create_dir_all(at).unwrap();
        Disk::new(at).unwrap()
    }
}

pub(crate) struct Disk {
    at: PathBuf,
    /// A tmpfs for the image, so that other users of the host's disk do not delay a sync.
    memory: tempfile::TempDir,
    is_frozen: bool,
}

fn name(path: &Path) -> &str {
    path.to_str().unwrap()
}

impl Disk {
    fn new(at: &Path) -> Result<Self, String> {
        let disk = Self { at: at.to_owned(), memory: tempfile::tempdir().unwrap(), is_frozen: false };
        run("mount", &["-t", "tmpfs", "none", name(disk.memory.path())])?;
        run("mkfs.ext4", &["-q", "-b", "4096", "-m", "0", "-E", "lazy_itable_init=0", name(&disk.image()), "64M"])?;
        disk.attach()?;
        Ok(disk)
    }

    fn image(&self) -> PathBuf {
        self.memory.path().join("image")
    }

    fn attach(&self) -> Result<(), String> {
        // A periodic commit would change the image while it is copied.
        run("mount", &["-t", "ext4", "-o", "loop,commit=600", name(&self.image()), name(&self.at)])
    }

    fn is_mounted(&self) -> bool {
        let device = |path: &Path| fs::metadata(path).map(|found| found.dev()).ok();
        device(&self.at) != device(self.at.parent().unwrap())
    }

    /// Discards all that was not synced. No process may be using the disk.
    pub(crate) fn cut_power(&self) {
        let copy = self.image().with_extension("copy");
        run("cp", &["--sparse=always", name(&self.image()), name(&copy)]).unwrap();
        run("umount", &[name(&self.at)]).unwrap();
        fs::rename(copy, self.image()).unwrap();
        self.attach().unwrap();
    }

    /// Writes everything back, as the kernel does in its own time.
    pub(crate) fn write_back(&self) {
        run("sync", &["--file-system", name(&self.at)]).unwrap();
    }

    /// Takes all free space.
    pub(crate) fn fill(&self) {
        assert!(self.is_mounted());
        let mut filler = File::options().create(true).append(true).open(self.at.join("filler")).unwrap();
        // Once its blocks are allocated, the file system frees what it had set aside for them.
        for _ in 0..2 {
            assert_eq!(io::copy(&mut io::repeat(0), &mut filler).unwrap_err().kind(), io::ErrorKind::StorageFull);
            self.write_back();
        }
    }

    pub(crate) fn make_room(&self) {
        fs::remove_file(self.at.join("filler")).unwrap();
        self.write_back();
    }

    /// Makes every write wait until [`Disk::thaw`].
    pub(crate) fn freeze(&mut self) {
        // On a plain directory, `fsfreeze` would freeze the host's file system.
        assert!(self.is_mounted());
        run("fsfreeze", &["--freeze", name(&self.at)]).unwrap();
        self.is_frozen = true;
    }

    pub(crate) fn thaw(&mut self) {
        self.is_frozen = false;
        run("fsfreeze", &["--unfreeze", name(&self.at)]).unwrap();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if self.is_frozen {
            self.thaw();
        }
        // The loop device is released with its last user.
        for mount in [&self.at, self.memory.path()] {
            drop(run("umount", &["--lazy", name(mount)]));
        }
    }
}
