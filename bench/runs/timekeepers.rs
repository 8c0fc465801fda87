//! Measures other time daemons on this host: ptp4l with software stamps and chrony, each between two bridged
//! namespaces.
//!
//! **What is compared.** Both ends share one clock, so the true offset is zero and any reported offset is an error.
//! Neither daemon adjusts the system's clock (`free_running`, `-x`), so their filters and stamps are measured, but not
//! their servos. Ordain's own metrics include its servo, with drifting oscillators.
//! **Limits**: needs root, `ip netns`, and Debian's linuxptp and chrony; says plainly what is missing.
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use ordain::engine::clock;
use ordain::types::{LocalTime, Span};
use serde_json::{Value, json};

use crate::support::metrics::{count, round};
use crate::support::process::{self, Process};
use crate::support::{Failure, output_of};

/// How long both daemons' filters need to converge.
const LOCK: Span = Span::secs(7);
const NAMES: [&str; 3] = ["ordain-sw", "ordain-c1", "ordain-c2"];

/// The running daemons, or why they did not start. Other measurements may run while they converge.
pub(crate) struct Timekeepers {
    ptp4l: Result<Pair, Failure>,
    chrony: Result<Pair, Failure>,
    since: LocalTime,
    // Dropped last: the namespaces that all run in.
    hosts: Result<Hosts, Failure>,
}

/// Two daemons and their files.
struct Pair {
    _servers: [Process; 2],
    dir: tempfile::TempDir,
}

impl Pair {
    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }
}

impl Timekeepers {
    /// Starts both.
    pub(crate) fn start() -> Self {
        let hosts = Hosts::new();
        let (ptp4l, chrony) = match &hosts {
            Ok(_) => (ptp4l(), chrony()),
            Err(_) => (Err("no namespaces".into()), Err("no namespaces".into())),
        };
        Self { ptp4l, chrony, since: clock::monotonic(), hosts }
    }

    /// The daemons' results. ptp4l is polled for `seconds`.
    pub(crate) fn told(self, seconds: u64) -> Value {
        let Self { ptp4l, chrony, since, hosts } = self;
        if let Err(cause) = &hosts {
            return json!({"not_compared": cause.to_string()});
        }
        let left = since.plus(LOCK).since(clock::monotonic());
        std::thread::park_timeout(Duration::from_nanos(left.get()));
        json!({
            "ptp4l_software_stamps": told(ptp4l.and_then(|pair| offsets(&pair, seconds))),
            "chrony": told(chrony.and_then(|pair| tracking(&pair))),
        })
    }
}

fn told(found: Result<Value, Failure>) -> Value {
    found.unwrap_or_else(|cause| json!({"not_compared": cause.to_string()}))
}

/// Two namespaces on a bridge; gone when dropped.
struct Hosts;

impl Hosts {
    fn new() -> Result<Self, Failure> {
        remove();
        let script = "ip netns add ordain-sw && ip -n ordain-sw link add br0 type bridge && \
            ip -n ordain-sw link set br0 up && for n in 1 2; do ip netns add ordain-c$n && \
            ip -n ordain-c$n link set lo up && \
            ip link add e0 netns ordain-c$n type veth peer name p$n netns ordain-sw && \
            ip -n ordain-sw link set p$n master br0 up && ip -n ordain-c$n link set e0 up && \
            ip -n ordain-c$n addr add 10.79.0.$n/24 dev e0 || exit 1; done";
        let made = Command::new("sh").args(["-c", script]).stdin(Stdio::null()).output()?;
        if !made.status.success() {
            remove();
            return Err(format!("no namespaces: {}", String::from_utf8_lossy(&made.stderr).trim()).into());
        }
        Ok(Self)
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        remove();
    }
}

fn remove() {
    for name in NAMES {
        drop(Command::new("ip").args(["netns", "del", name]).stderr(Stdio::null()).status());
    }
}

/// A directory that only its owner can access, as chronyd requires.
fn private() -> Result<tempfile::TempDir, Failure> {
    let dir = tempfile::tempdir()?;
    std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(0o700))?;
    Ok(dir)
}

fn installed(program: &str) -> Result<(), Failure> {
    let found = ["/usr/sbin", "/usr/bin", "/sbin"].iter().any(|dir| Path::new(dir).join(program).exists());
    if found { Ok(()) } else { Err(format!("{program} is not installed").into()) }
}

fn inside(name: &str, program: &str, arguments: &[&str], log: &Path) -> Result<Process, Failure> {
    let mut command = process::command("ip");
    command.args(["netns", "exec", name, program]).args(arguments);
    Ok(Process::start(&mut command, log)?)
}

fn ptp4l() -> Result<Pair, Failure> {
    installed("ptp4l")?;
    let dir = private()?;
    let path = |name: &str| dir.path().join(name);
    for (n, role) in [(1, "priority1 100"), (2, "slaveOnly 1")] {
        let text = format!(
            "[global]\n{role}\ntime_stamping software\nfree_running 1\nnetwork_transport UDPv4\nlogSyncInterval -4\n\
             logMinDelayReqInterval -4\nlogAnnounceInterval -1\ntx_timestamp_timeout 20\n\
             uds_address {}\n[e0]\n",
            path(&format!("uds{n}")).display()
        );
        std::fs::write(path(&format!("ptp{n}.conf")), text)?;
    }
    let start = |n: u8| {
        let config = path(&format!("ptp{n}.conf"));
        let config = config.to_string_lossy();
        inside(NAMES[usize::from(n)], "ptp4l", &["-f", &config, "-m"], &path(&format!("log{n}")))
    };
    Ok(Pair { _servers: [start(1)?, start(2)?], dir })
}

fn offsets(pair: &Pair, seconds: u64) -> Result<Value, Failure> {
    // Poll the daemon, because it logs too rarely.
    let until = clock::monotonic().plus(Span::secs(seconds));
    let config = pair.path("ptp2.conf").display().to_string();
    let mut errors: Vec<u64> = Vec::new();
    while clock::monotonic() < until {
        let told = output_of("pmc", &["-u", "-b", "0", "-f", &config, "GET CURRENT_DATA_SET"]);
        let line = told.lines().find_map(|line| line.trim().strip_prefix("offsetFromMaster"));
        let offset = line.and_then(|value| value.trim().parse::<f64>().ok());
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "an offset in ns")]
        errors.extend(offset.map(|offset| offset.abs() as u64));
    }
    let text = std::fs::read_to_string(pair.path("log2"))?;
    if errors.len() < 20 {
        return Err(format!("ptp4l gave {} offsets: {}", errors.len(), text.lines().last().unwrap_or_default()).into());
    }
    errors.sort_unstable();
    let at = |percent: usize| round(count(errors[(errors.len() - 1) * percent / 100]) / 1e3);
    Ok(
        json!({"samples": errors.len(), "error_us": {"p50": at(50), "p99": at(99), "max": at(100)}, "bound": "states none"}),
    )
}

fn chrony() -> Result<Pair, Failure> {
    installed("chronyd")?;
    let dir = private()?;
    let path = |name: &str| dir.path().join(name);
    for (n, role) in [(1, "local stratum 1\nallow 10.79.0.0/24"), (2, "server 10.79.0.1 minpoll -4 maxpoll -4 xleave")]
    {
        let at = |name: &str| path(&format!("{name}{n}")).display().to_string();
        let text = format!(
            "{role}\ncmdport 0\nbindcmdaddress {}\npidfile {}\ndriftfile {}\n",
            at("sock"),
            at("pid"),
            at("drift")
        );
        std::fs::write(path(&format!("c{n}.conf")), text)?;
    }
    let start = |n: u8| {
        let config = path(&format!("c{n}.conf"));
        let config = config.to_string_lossy();
        inside(NAMES[usize::from(n)], "chronyd", &["-x", "-d", "-u", "root", "-f", &config], &path(&format!("clog{n}")))
    };
    Ok(Pair { _servers: [start(1)?, start(2)?], dir })
}

fn tracking(pair: &Pair) -> Result<Value, Failure> {
    let socket = pair.path("sock2").display().to_string();
    let tracking = output_of("chronyc", &["-h", &socket, "tracking"]);
    let seconds_of = |name: &str| {
        let line = tracking.lines().find(|line| line.starts_with(name))?;
        line.split_once(':')?.1.split_whitespace().next()?.parse::<f64>().ok()
    };
    let (Some(rms), Some(delay)) = (seconds_of("RMS offset"), seconds_of("Root delay")) else {
        return Err(format!("chrony gave no tracking: {tracking}").into());
    };
    let dispersion = seconds_of("Root dispersion").unwrap_or(0.0);
    Ok(json!({
        "rms_offset_us": round(rms * 1e6),
        "bound_us": round((delay / 2.0 + dispersion) * 1e6),
        "bound": "half the root delay and the root dispersion",
    }))
}
