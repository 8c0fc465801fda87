//! An operator with archives: takes backups and copies, rolls all disks back, replaces hosts, resizes, and restores to
//! any point. Before it stops or erases a server, it waits for nothing but `ordain status --check`, as the manual says.
//!
//! **What must hold.** A participant that never acknowledges can read its whole history at any time. A restore gives
//! the beginning of an order that has existed, with its registrations; without a rollback, it gives the newest, and
//! refuses nothing.
use std::fmt::Write as _;
use std::path::PathBuf;
use std::{fs, thread};

use fastrand::Rng;
use ordain::{Ask, Bookmark, NodeId, Options, SendError, Span, TxId};

use super::clients::read;
use super::commands::between;
use super::hosts::{HOSTS, Layout, Site, copy, remove};
use crate::support::status::text;
use crate::support::{ordain, tx_id, wait_until};

const STEPS: u32 = 7;
const AWAY: NodeId = NodeId::new(1);

/// One transaction of a history.
#[derive(Clone, Copy, Debug)]
struct Ordered {
    tx: TxId,
    /// Whether participant 5 was registered; `None` right after a change, which an archive records a moment later.
    had_fifth: Option<bool>,
}

pub(crate) struct Archivist {
    rng: Rng,
    site: Site,
    sent: u64,
    has_fifth: bool,
    history: Vec<Ordered>,
    /// The histories that rollbacks have lost, or that were given up after one.
    branches: Vec<Vec<Ordered>>,
    /// What the snapshot of the disks holds, if it is of this instance and these hosts.
    snapshot: Option<Vec<Ordered>>,
    /// The last number in the newest backup.
    backed_up: usize,
    transcript: String,
    dir: tempfile::TempDir,
}

impl Archivist {
    /// Starts a cluster in which participant 1 is registered, and has ten transactions.
    pub(crate) fn new(seed: u64, size: u8, has_own_disk: bool) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout { is_one_host: false, has_journal: true, has_own_disk, has_archive: true };
        let mut archivist = Self {
            rng: Rng::with_seed(seed),
            site: Site::new(dir.path().join("site"), layout, size),
            sent: 0,
            has_fifth: false,
            history: Vec::new(),
            branches: Vec::new(),
            snapshot: None,
            backed_up: 0,
            transcript: format!("seed {seed}: {layout:?}, {size} servers\n"),
            dir,
        };
        fs::create_dir(archivist.path("copies")).unwrap();
        archivist.expect("keygen key", 0, "");
        archivist.site.give_key(&archivist.path("key"));
        archivist.start();
        archivist.expect("participant add 1 --timeout 60s", 0, "");
        archivist.send(10);
        archivist
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn archive(&self, id: u8) -> String {
        self.site.archive_dir(id).display().to_string()
    }

    fn say(&mut self, text: impl std::fmt::Display) {
        writeln!(self.transcript, "{text}").unwrap();
    }

    /// Returns a command's exit status, and all that it has said.
    fn run(&mut self, host: u8, line: &str) -> (i32, String) {
        let mut command = ordain();
        command.args(line.split_whitespace()).env("ORDAIN_CONFIG", self.site.config(host)).current_dir(self.dir.path());
        let output = command.output().unwrap();
        let said = text(&output.stderr) + &text(&output.stdout);
        let entry = format!("host {host}$ ordain {line}\n{said:.3000}{}\n", output.status);
        if !self.transcript.ends_with(&entry) {
            self.transcript += &entry;
        }
        (output.status.code().expect("the command has crashed"), said)
    }

    #[track_caller]
    pub(crate) fn expect(&mut self, line: &str, status: i32, words: &str) -> String {
        let (found, said) = self.run(1, line);
        assert!(found == status && said.contains(words), "`{line}` should exit with {status}, and say `{words}`");
        said
    }

    pub(crate) fn start(&mut self) {
        for id in 1..=self.site.size {
            self.site.start(id);
        }
        self.wait_for_check(1);
    }

    fn wait_for_check(&mut self, host: u8) {
        wait_until("`status --check`", || self.run(host, "status --check").0 == 0);
    }

    pub(crate) fn stop(&mut self) {
        self.say("all servers are stopped");
        self.site.stop(true);
    }

    pub(crate) fn send(&mut self, count: usize) {
        let options = Options { timeout: Span::secs(60), insist: true, ..Options::default() };
        let mut client = self.site.connector().connect(options).unwrap();
        let mut places = Vec::new();
        let mut submitted = 0;
        while places.len() < count {
            while submitted < count.min(places.len() + 32) {
                self.sent += 1;
                match client
                    .try_send(&Ask { tx: tx_id(self.sent), participants: &[AWAY], depth: 0, user: 0 }, &[7; 200])
                {
                    Ok(_) => submitted += 1,
                    Err(SendError::Submit(_)) => break,
                    Err(error) => panic!("{error}"),
                }
            }
            client.poll(Span::millis(5)).unwrap();
            while let Some(sent) = client.next_sent() {
                places.push(sent.result.unwrap());
            }
        }
        places.sort_by_key(|place| place.order);
        for place in places {
            self.history.push(Ordered { tx: place.tx, had_fifth: Some(self.has_fifth) });
            assert_eq!(place.order.get(), self.history.len() as u64, "the order goes on where it has ended");
        }
        self.say(format!("the order reaches {}", self.history.len()));
    }

    /// Adds or removes participant 5.
    pub(crate) fn change_registration(&mut self) {
        self.has_fifth = !self.has_fifth;
        self.expect(&format!("participant {} 5 --timeout 60s", if self.has_fifth { "add" } else { "remove" }), 0, "");
        self.send(1);
        self.history.last_mut().unwrap().had_fifth = None;
        self.send(5);
    }

    fn look_up_fifth(&mut self) {
        self.has_fifth = self.expect("participant list --json --timeout 60s", 0, "").contains(r#""participant":5,"#);
    }

    /// What the participant gets, up to a transaction that is sent now.
    fn read_all(&mut self) -> Vec<TxId> {
        self.send(1);
        let (got, error) = read(&self.site.connector(), Bookmark::START, self.history.last().unwrap().tx);
        assert!(error.is_none(), "after {} transactions, the participant is told: {error:?}", got.len());
        got.into_iter().map(|(_, tx, _)| tx).collect()
    }

    pub(crate) fn assert_participant_gets_all(&mut self) {
        let got = self.read_all();
        assert!(
            got.len() == self.history.len() && begins_with(&self.history, &got),
            "the participant gets another order"
        );
    }

    pub(crate) fn back_up(&mut self) {
        self.expect("backup copies --keep 3 --timeout 60s", 0, "");
        self.backed_up = self.history.len();
    }

    /// Copies each server's archive, and begins a new directory if it is told to.
    fn copy_archives(&mut self) {
        let mut problem = None;
        for id in 1..=self.site.size {
            // A start does not wait for the archive, and `copy` takes an empty one for a disk that is not mounted.
            wait_until("the archive's first file", || {
                fs::read_dir(self.site.archive_dir(id)).is_ok_and(|mut files| files.next().is_some())
            });
            let (status, said) = self.run(id, &format!("journal copy {} copies/archive", self.archive(id)));
            if said.contains("would hold two histories") {
                assert!(!self.branches.is_empty(), "a fork without a rollback");
                assert!(self.path("copies/archive").exists(), "a server's own archive has two histories");
                remove(&self.path("copies"));
                fs::create_dir(self.path("copies")).unwrap();
                self.back_up();
                return self.copy_archives();
            }
            // A server that is still fetching may leave a hole, which the next one fills.
            problem = (status != 0).then_some(said);
        }
        assert_eq!(problem, None, "all archives together give no whole copy");
    }

    /// Copies a stopped server's archive as rsync does, which compares no histories.
    pub(crate) fn copy_blindly(&mut self, id: u8) {
        self.say(format!("the archive of server {id} is copied with cp"));
        copy(&self.site.archive_dir(id).join("."), &self.path("copies/archive"));
    }

    pub(crate) fn take_snapshot(&mut self) {
        self.stop();
        self.say("all disks get a snapshot");
        for id in 1..=self.site.size {
            let snapshot = self.path(&format!("snapshot-{id}"));
            remove(&snapshot);
            copy(&self.site.host(id), &snapshot);
        }
        self.snapshot = Some(self.history.clone());
        self.start();
    }

    pub(crate) fn roll_back(&mut self) {
        self.site.stop(false);
        self.say("all disks go back to the snapshot");
        for id in 1..=self.site.size {
            remove(&self.site.host(id));
            copy(&self.path(&format!("snapshot-{id}")), &self.site.host(id));
        }
        let lost = std::mem::replace(&mut self.history, self.snapshot.clone().unwrap());
        self.branches.push(lost);
        self.start();
        self.look_up_fifth();
    }

    fn give_new_host(&mut self, id: u8) {
        self.say(format!("server {id} gets a new host"));
        self.site.wipe(id);
        self.snapshot = None;
    }

    fn replace_hosts(&mut self) {
        for id in 1..=self.rng.u8(1..=HOSTS) {
            self.wait_for_check(id);
            self.site.servers.kill(id);
            self.give_new_host(id);
            self.site.start(id);
            self.wait_for_check(id);
        }
    }

    pub(crate) fn lose_all_hosts(&mut self) {
        self.site.stop(false);
        for id in 1..=HOSTS {
            self.give_new_host(id);
        }
    }

    /// Confirms a restore, installs its successor on each host, and starts that. Returns the cut.
    pub(crate) fn restore(&mut self, sources: &str) -> usize {
        remove(&self.path("successor"));
        let shown = self.expect(&format!("restore {sources} --out successor"), 2, "add --yes");
        let parent = between(&shown, "add --yes ", "\n").unwrap();
        let said = self.expect(&format!("restore {sources} --yes {parent} --out successor"), 0, "continues");
        assert!(!said.contains("the available archives lack"), "the sources lack what the cursor needs");
        for id in 1..=self.site.size {
            assert_eq!(self.run(id, &format!("install-successor successor --id {id}")).0, 0);
        }
        self.start();
        let cut = between(&said, "cut      number ", ",").unwrap().parse().unwrap();
        self.judge_successor(cut);
        cut
    }

    fn judge_successor(&mut self, cut: usize) {
        self.look_up_fifth();
        let newest = self.history.clone();
        // The reader will show which history this is.
        self.history.resize(cut, newest[0]);
        let got = self.read_all();
        assert_eq!(got.len(), cut + 1, "the participant gets all up to the cut");
        let restored = [&newest].into_iter().chain(&self.branches).find(|known| begins_with(known, &got[..cut]));
        self.history[..cut].copy_from_slice(&restored.expect("this order has never existed")[..cut]);
        assert_ne!(
            self.history[cut - 1].had_fifth,
            Some(!self.has_fifth),
            "the registrations are not those at the cut"
        );
        if !begins_with(&newest, &got[..cut]) {
            self.branches.push(newest);
        }
    }

    /// Moves to other hosts, and wipes the old ones first.
    pub(crate) fn resize(&mut self, size: u8) {
        self.stop();
        remove(&self.path("saved"));
        let mut sources = "--lossless".to_owned();
        for id in 1..=self.site.size {
            let disk = self.site.disks(id).pop().unwrap();
            let said = self.expect(&format!("journal copy {} saved/state-{id}", disk.display()), 0, "copied the state");
            write!(sources, " saved/state-{id}").unwrap();
            if said.contains("Copy archive.dir too") {
                self.run(id, &format!("journal copy {} saved/archive", self.archive(id)));
            }
        }
        self.lose_all_hosts();
        self.site.configure(size);
        if self.run(1, &format!("restore {sources}")).1.contains("Add a server's archive.dir") {
            sources += " saved/archive";
        }
        let last = self.history.len();
        assert_eq!(self.restore(&sources), last, "a resize loses nothing");
    }

    fn recover_from_copies(&mut self) {
        self.lose_all_hosts();
        let to = self.rng.bool().then(|| self.rng.usize(1..=self.history.len()));
        let mut sources = to.map_or("copies".to_owned(), |to| format!("copies --to {to}"));
        let mut said = self.run(1, &format!("restore {sources}")).1;
        let is_out_of_reach = said.contains("give an older backup") || said.contains("give a newer copy");
        if is_out_of_reach {
            sources = "copies".to_owned();
            said = self.run(1, "restore copies").1;
        }
        let advised = between(&said, "or restore with --to ", "\n");
        if let Some(last) = advised {
            // A backup may be a moment ahead of the archives.
            let is_behind_backup = said.contains("the archive is missing") && to.is_some_and(|to| to < self.backed_up);
            assert!(is_behind_backup || !self.branches.is_empty(), "a restore is refused without a rollback");
            sources = format!("copies --to {last}");
        }
        let cut = self.restore(&sources);
        match to {
            _ if advised.is_some() => {}
            Some(to) if !is_out_of_reach => assert_eq!(cut, to),
            _ => assert!(cut >= self.backed_up, "the newest backup was not used"),
        }
    }

    fn run_schedule(&mut self) {
        self.back_up();
        self.copy_archives();
    }

    fn work(&mut self) {
        let count = if self.rng.bool() { self.rng.usize(1..50) } else { self.rng.usize(500..1_500) };
        self.send(count);
    }

    fn step(&mut self) {
        match self.rng.u32(0..10) {
            0 => self.run_schedule(),
            1 | 2 => {
                if self.snapshot.is_none() {
                    self.take_snapshot();
                }
                self.work();
                if self.rng.bool() {
                    self.back_up();
                }
                self.copy_archives();
                self.roll_back();
            }
            3 => {
                self.stop();
                self.copy_blindly(1);
                self.start();
            }
            4 if self.site.size > 1 => self.replace_hosts(),
            5 => {
                self.resize(HOSTS + 1 - self.site.size);
                self.run_schedule();
            }
            6 => {
                self.recover_from_copies();
                self.run_schedule();
            }
            7 => self.copy_archives(),
            _ => {
                self.change_registration();
                self.work();
                self.copy_archives();
            }
        }
    }

    pub(super) fn play(seed: u64) {
        let mut rng = Rng::with_seed(!seed);
        let mut archivist = Self::new(seed, [1, HOSTS][rng.usize(..2)], rng.bool());
        archivist.run_schedule();
        for _ in 0..STEPS {
            archivist.work();
            archivist.step();
        }
        archivist.assert_participant_gets_all();
        archivist.recover_from_copies();
    }
}

fn begins_with(history: &[Ordered], beginning: &[TxId]) -> bool {
    history.iter().map(|ordered| &ordered.tx).take(beginning.len()).eq(beginning)
}

impl Drop for Archivist {
    fn drop(&mut self) {
        if thread::panicking() || super::is_single_seed() {
            println!("{}", self.transcript.replace(&format!("{}/", self.dir.path().display()), ""));
            for id in 1..=HOSTS {
                for line in self.site.servers.log(id).lines().filter(|line| line.contains("archive")) {
                    println!("server {id}: {line}");
                }
            }
        }
    }
}
