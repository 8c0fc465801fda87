//! Two sites, and an operator who types the page's commands there.
//!
//! Each site is one directory, which stands for `/etc/ordain` and `/var/lib` of all its hosts. Both use the same ports,
//! at addresses of their own.
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;

use ordain::{Connector, Span};
use ordain_server::launch::Ports;

use crate::support::outage::JOURNAL;
use crate::support::{Cluster, Run, Running, addresses_in, ordain, signal, wait_for};

const PAGE: &str = include_str!("../../../docs/operate/standby.md");
const UNIT: &str = include_str!("../../../systemd/ordain-standby@.service");
const SETTINGS: [&str; 4] = [JOURNAL, "encryption=required", "bootstrap=manual", "ledger.profile=laptop"];
pub(super) const TIMEOUT: Span = Span::secs(60);

pub(super) struct Site {
    pub(super) cluster: Cluster,
    pub(super) follower: Option<Running>,
    /// The page's words, and what stands for them here.
    stand_ins: Vec<(&'static str, String)>,
}

/// A first site that orders, and a second whose hosts are empty.
pub(super) fn two_sites() -> [Site; 2] {
    let mut first = Cluster::generate(3, &SETTINGS).at(|id| Ipv4Addr::new(127, 0, 2, id));
    for id in first.ids() {
        first.run(&format!("new-instance --id {id}")).expect(0, "");
    }
    first.restart_as_configured().unwrap();
    let second = Cluster::empty(tempfile::tempdir().unwrap(), 3, &[]);
    fs::create_dir(second.dir()).unwrap();
    for cluster in [&first, &second] {
        fs::create_dir(cluster.file("ordain-standby")).unwrap();
    }

    let instance = first.log(1).split_once("ready: instance ").unwrap().1[..16].to_owned();
    let stand_ins = vec![
        ("scp -p root@10.0.0.1:/etc/ordain", format!("cp -p {}", first.dir().display())),
        ("scp -p root@10.1.0.1:/etc/ordain", format!("cp -p {}", second.dir().display())),
        ("10.0.0.", "127.0.2.".to_owned()),
        ("10.1.0.", "127.0.3.".to_owned()),
        ("/etc/ordain/", String::new()),
        ("/var/lib/", String::new()),
        ("/usr/bin/", String::new()),
        ("--base-port 7300", format!("--base-port {}", first.first_port() + Ports::COUNT - 2)),
        ("79a438a57ffd58d2", instance),
    ];
    let sites = [first, second].map(|cluster| Site { cluster, follower: None, stand_ins: stand_ins.clone() });
    sites[0].repeat("ordain status --check");
    sites
}

impl Site {
    pub(super) fn connector(&self) -> Connector {
        addresses_in(&self.cluster.config(), "local").into()
    }

    fn shell(&self, line: &str) -> Command {
        let line = self.stand_ins.iter().fold(line.to_owned(), |line, (from, to)| line.replace(from, to));
        let program = ordain();
        let programs = Path::new(program.get_program()).parent().unwrap().display();
        let mut shell = Command::new("sh");
        shell.env("PATH", format!("{programs}:{}", std::env::var("PATH").unwrap()));
        shell.args(["-c", &line]).current_dir(self.cluster.dir()).env("ORDAIN_CONFIG", self.cluster.config());
        shell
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

    /// Runs the first commands under this heading of the page. Returns what they print.
    #[track_caller]
    pub(super) fn follow(&mut self, heading: &str) -> String {
        let section = PAGE.split_once(&format!("# {heading}\n")).unwrap().1.split("\n##").next().unwrap();
        let commands = section.split_once("```sh\n").unwrap().1.split_once("```").unwrap().0;
        let mut said = String::new();
        let mut background = Vec::new();
        for line in commands.lines() {
            if let Some(request) = line.strip_prefix("systemctl ") {
                self.systemctl(request);
            } else if let Some(command) = line.strip_suffix(" &") {
                background.push(self.start(command, "background.log"));
            } else if let Some(command) = line.strip_suffix(" N") {
                for id in self.cluster.ids() {
                    said += &self.expect(&format!("{command} {id}"), 0, "");
                }
            } else if line.ends_with("# only shows the cut") {
                said += &self.expect(line, 2, "--yes ");
            } else if line.ends_with("# repeat until it passes") {
                said += &self.repeat(line);
            } else {
                said += &self.expect(line, 0, "");
            }
        }
        said
    }

    fn start(&self, command: &str, log: &str) -> Running {
        Running::start(&mut self.shell(&format!("exec {command}")), &self.cluster.file(log)).unwrap()
    }

    /// Does what systemd would, on all hosts of the site.
    pub(super) fn systemctl(&mut self, request: &str) {
        let (verb, unit) = request.rsplit_once(' ').unwrap();
        match (verb, unit.split_once('@').unwrap()) {
            ("start" | "enable --now", ("ordain-standby", name)) => {
                let command = UNIT.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap();
                self.follower = Some(self.start(&command.replace("%i", name), "follower.log"));
            }
            ("stop", ("ordain-standby", _)) => {
                // One that was killed, as by a power cut, needs no stop.
                let Some(mut follower) = self.follower.take() else { return };
                signal("-TERM", [follower.pid()]);
                let status = wait_for("the follower to stop", || follower.ended());
                assert!(status.success(), "{status}: {}", self.follower_log());
            }
            ("enable --now --no-block", ("ordain", "N")) => self.cluster.restart_as_configured().unwrap(),
            ("disable --now", ("ordain", "N")) => self.cluster.terminate_all(TIMEOUT).unwrap(),
            _ => panic!("no stand-in for `systemctl {request}`"),
        }
    }

    pub(super) fn follower_log(&self) -> String {
        fs::read_to_string(self.cluster.file("follower.log")).unwrap()
    }
}
