//! A cluster whose size may change, and an operator who types the runbook's commands.
use std::fs;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::Command;

use ordain::{Client, Connector, NodeId, Options, Span};
use ordain_server::launch::{Ports, Process};

use crate::support::data::send;
use crate::support::outage::SMALL;
use crate::support::{Cluster, Run, addresses_in, ordain, wait_for};

const RUNBOOK: &str = include_str!("../../../docs/operate/recovery.md");
/// The registered participant, whom every transaction names.
pub(super) const SHARD: NodeId = NodeId::new(1);
pub(super) const DATA_LEN: usize = 100;
pub(super) const TIMEOUT: Span = Span::secs(60);

pub(super) struct Site {
    pub(super) cluster: Cluster,
    /// The instance that has run last.
    pub(super) instance: String,
}

impl Site {
    pub(super) fn start(servers: u8, settings: &[&str]) -> Self {
        let is_free = |small: &&str| !settings.iter().any(|it| it.split('=').next() == small.split('=').next());
        let settings: Vec<_> = settings.iter().copied().chain(SMALL.into_iter().filter(is_free)).collect();
        let mut site = Self { cluster: Cluster::generate(servers, &settings), instance: String::new() };
        site.start_all();
        site.repeat("ordain status --check");
        site.repeat("ordain participant add 1 --quota 1MiB");
        site
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.cluster.file(name)
    }

    pub(super) fn connector(&self) -> Connector {
        addresses_in(&self.cluster.config(), "app").into()
    }

    pub(super) fn client(&self) -> Client {
        self.connector().connect(Options { timeout: TIMEOUT, insist: true, ..Options::default() }).unwrap()
    }

    /// Sends these transactions, and returns their numbers.
    pub(super) fn send(&self, transactions: RangeInclusive<u64>) -> Vec<u64> {
        let mut client = self.client();
        transactions.map(|tx| send(&mut client, tx, 1, DATA_LEN).unwrap().order.get()).collect()
    }

    pub(super) fn start_all(&mut self) {
        self.cluster.restart_as_configured().unwrap();
        self.instance = self.cluster.log(1).split_once("ready: instance ").unwrap().1[..16].to_owned();
    }

    pub(super) fn stop_all(&mut self) {
        self.cluster.terminate_all(TIMEOUT).unwrap();
    }

    /// These hosts are destroyed, and replaced by empty ones.
    pub(super) fn lose(&mut self, ids: &[u8]) {
        for id in ids.iter() {
            self.cluster.kill(*id);
        }
        for id in ids.iter() {
            fs::remove_dir_all(self.path(&format!("state-{id}"))).unwrap();
        }
    }

    /// A shell in the site's directory. `$ID` is the instance.
    fn shell(&self, line: &str) -> Command {
        let program = ordain();
        let mut shell = Command::new("sh");
        let programs = Path::new(program.get_program()).parent().unwrap().display();
        shell.env("PATH", format!("{programs}:{}", std::env::var("PATH").unwrap())).env("ID", &self.instance);
        shell.args(["-c", line]).current_dir(self.cluster.dir()).env("ORDAIN_CONFIG", self.path("ordain.toml"));
        shell
    }

    pub(super) fn has(&self, program: &str) -> bool {
        self.shell(&format!("command -v {program}")).output().unwrap().status.success()
    }

    /// Runs a command, and returns all that it prints.
    #[track_caller]
    pub(super) fn expect(&self, line: &str, code: i32, words: &str) -> String {
        Run::of(&mut self.shell(line)).expect(code, words)
    }

    #[track_caller]
    pub(super) fn repeat(&self, line: &str) -> String {
        wait_for(line, || Some(Run::of(&mut self.shell(line))).filter(Run::is_success)).out
    }

    /// Runs the commands under this heading of the runbook, in the place of systemd too. Returns what they print.
    #[track_caller]
    pub(super) fn follow(&mut self, heading: &str) -> String {
        let section = RUNBOOK.split_once(&format!("# {heading}\n")).unwrap().1.split("\n##").next().unwrap();
        let commands = section.split_once("```sh\n").unwrap().1.split_once("```").unwrap().0;
        let port = (self.cluster.first_port() + Ports::COUNT - 2).to_string();
        let here = [("/var/lib/ordain/", ""), ("/etc/ordain/", ""), ("79a438a57ffd58d2", "$ID"), ("7300", &port)];
        let mut said = String::new();
        let mut background = Vec::new();
        for line in here.iter().fold(commands.to_owned(), |all, (from, to)| all.replace(from, to)).lines() {
            match line {
                _ if line.starts_with('#') => {}
                "systemctl stop ordain@N" => self.stop_all(),
                // The host may be new, so a unit that is only started would stay down after a reboot.
                "systemctl enable --now --no-block ordain@N" => self.start_all(),
                _ if line.starts_with("systemctl") => panic!("no stand-in for `{line}`"),
                _ if line.ends_with(" &") => {
                    let mut server = self.shell(&format!("exec {}", line.trim_end_matches('&')));
                    background.push(Process::start(&mut server, &self.path("log")).unwrap());
                }
                _ if line.ends_with(" N") => {
                    // The configuration may have been replaced since the servers ran.
                    let ids = 1..=self.cluster.addresses().servers.len();
                    said.extend(ids.map(|id| self.expect(&line.replace('N', &id.to_string()), 0, "")))
                }
                _ if line.ends_with("# only shows the cut") => {
                    said += &self.expect(line, 2, &format!("--yes {}", self.instance))
                }
                _ if line.ends_with("# repeat until it passes") => said += &self.repeat(line),
                _ => said += &self.expect(line, 0, ""),
            }
        }
        said
    }
}

/// Runs a command whose reads of one file all fail. It needs strace.
pub(super) fn unreadable(file: &str, line: &str) -> String {
    failing("read", file, line)
}

/// The same for other system calls.
pub(super) fn failing(calls: &str, file: &str, line: &str) -> String {
    format!("strace -f -o /dev/null -P {file} -e inject={calls}:error=EIO {line}")
}
