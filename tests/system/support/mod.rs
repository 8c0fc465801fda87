//! What whole-system tests share: a cluster of real processes, and a client made from the wire's documentation alone.
//!
//! Nothing here relies on fixed sleeps: everything waits on a condition, with a deadline that fails the test.
//!
//! Any thread may stall for half a second at any time. Then healthy servers are passed over ([`STEADY`] prevents that),
//! and flow control refuses requests ([`UNLIMITED`]). The stats file and the log lag behind events, and behind each other.

pub(crate) mod load;
pub(crate) mod releases;
pub(crate) mod routed;
pub(crate) mod survival;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use ordain::engine::clock;
use ordain::types::{Instance, NodeId, OrderNo, ParticipantSeq, Refusal, RequestNo, SessionId, Span, TxId};
use ordain::wire::auth::{ClusterKey, PrincipalKey, principal_id};
use ordain::wire::client::{Open, RequestView, ToClient, parse_to_client, put_session};
use ordain::wire::{
    BodyWriter, ClientEnvelope, ENVELOPE_LEN, OVERHEAD, Opened, Participants, open_server, seal_client,
};

use crate::counted::assert_is_counter;
use crate::monitoring::status::wait_status;
use crate::wan::Wan;

/// A D so long that no stall of the host changes the configuration or costs the quorum.
pub(crate) const STEADY: &str = "insurance.fixed_d=2s";
/// For tests that need all of their load ordered.
pub(crate) const UNLIMITED: &str = "flow.enabled=false";

/// The longest any condition may take on a loaded machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// Waits until `condition` gives something.
#[track_caller]
pub(crate) fn wait_for<T>(what: &str, condition: impl FnMut() -> Option<T>) -> T {
    within_patience(condition).unwrap_or_else(|| panic!("waited {PATIENCE:?} for {what}"))
}

#[expect(clippy::disallowed_methods, reason = "a poll between two looks at a condition, with a deadline")]
pub(crate) fn within_patience<T>(mut condition: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let got = condition();
        if got.is_some() || Instant::now() >= deadline {
            return got;
        }
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Runs `check` again and again for this long, for what must stay as it is.
pub(crate) fn keep_checking(long: Span, mut check: impl FnMut()) {
    let until = clock::monotonic().plus(long);
    wait_for("the time to pass", || {
        check();
        (clock::monotonic() >= until).then_some(())
    });
}

/// Checks that `ordain verify` accepts these traces together.
#[track_caller]
pub(crate) fn assert_verified(traces: &[impl AsRef<OsStr>]) {
    let verify = ordain().arg("verify").args(traces).output().unwrap();
    assert_eq!(verify.status.code(), Some(0), "{}", String::from_utf8_lossy(&[verify.stdout, verify.stderr].concat()));
}

/// A cluster of real processes on the loopback; its processes end with it.
pub(crate) struct Cluster {
    dir: tempfile::TempDir,
    base_port: u16,
    /// The address of a server, by its id.
    host: fn(u8) -> Ipv4Addr,
    servers: Vec<Option<Child>>,
    settings: Vec<String>,
}

/// Finds ports that no other test of this process and no other process uses. All are below the ephemeral range (32768
/// on), so a killed server finds its ports free when it restarts.
pub(crate) fn free_ports(count: u16) -> u16 {
    const RANGE: std::ops::Range<u16> = 20_000..32_000;
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let start = u16::try_from(std::process::id() % 20).unwrap() * 600;
    for _ in 0..100 {
        // Relaxed: a counter alone, shared by the tests of this process.
        let base = RANGE.start + (start + NEXT.fetch_add(count, Ordering::Relaxed)) % (RANGE.end - RANGE.start - count);
        if (base..base + count).all(|port| UdpSocket::bind(("127.0.0.1", port)).is_ok()) {
            return base;
        }
    }
    panic!("no {count} free ports in a row");
}

/// A transaction's id from a small number.
pub(crate) fn tx_id(number: u64) -> TxId {
    TxId::new(u128::from(number).to_le_bytes())
}

pub(crate) fn ordain() -> Command {
    Command::new(env!("CARGO_BIN_EXE_ordain"))
}

impl Cluster {
    /// `n` servers, started and ready.
    pub(crate) fn start(n: u8) -> Self {
        Self::start_with(n, &[])
    }

    /// `n` servers with settings overridden, started and ready. Their figures show that they count on each other.
    pub(crate) fn start_with(n: u8, settings: &[&str]) -> Self {
        Self::prepare(n, settings).started()
    }

    /// The same on an emulated network, where each server is the host of its id.
    pub(crate) fn start_on(wan: &Wan, n: u8, settings: &[&str]) -> Self {
        Self::prepare(n, settings).moved_to(wan).started()
    }

    /// Gives each server of a prepared cluster its own host. It keeps its ports, by which links are cut.
    pub(crate) fn moved_to(mut self, _: &Wan) -> Self {
        let line = |host: Ipv4Addr| format!("host = \"{host}\"");
        let mut text = fs::read_to_string(self.config()).unwrap();
        for id in self.ids() {
            text = text.replacen(&line(Ipv4Addr::LOCALHOST), &line(Wan::address(id)), 1);
        }
        fs::write(self.config(), text).unwrap();
        self.host = Wan::address;
        self
    }

    fn started(mut self) -> Self {
        self.ids().for_each(|id| self.spawn(id, &[]));
        self.ids().for_each(|id| self.wait_log(id, "ready: instance"));
        let is_insured = self.servers.len() > 1 && !self.settings.iter().any(|set| set == "insurance.mode=off");
        for id in self.ids() {
            wait_status(&self, id, |server| server["state"] == "member" && server["safe_to_stop"] == is_insured);
        }
        self
    }

    /// A configuration, and nothing started.
    pub(crate) fn prepare(n: u8, settings: &[&str]) -> Self {
        Self::prepare_by(ordain(), n, settings)
    }

    /// The same, written by another build.
    pub(crate) fn prepare_by(mut program: Command, n: u8, settings: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let base_port = free_ports(2 * u16::from(n));
        let config = dir.path().join("c");
        let status = program
            .args([
                "init",
                config.to_str().unwrap(),
                "--servers",
                &n.to_string(),
                "--base-port",
                &base_port.to_string(),
            ])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status()
            .unwrap();
        assert!(status.success());
        let settings = settings.iter().map(|text| (*text).to_owned()).collect();
        Self { dir, base_port, host: |_| Ipv4Addr::LOCALHOST, servers: (0..n).map(|_| None).collect(), settings }
    }

    /// Starts one server; its log is a file of its own, made anew.
    pub(crate) fn spawn(&mut self, id: u8, more: &[&str]) {
        self.spawn_by(ordain(), id, more);
    }

    /// As [`Cluster::spawn`], by a command that ends in the program's name.
    pub(crate) fn spawn_by(&mut self, mut command: Command, id: u8, more: &[&str]) {
        let log = File::create(self.log_path(id)).unwrap();
        command.args(["serve", "--id", &id.to_string(), "--config"]).arg(self.config());
        for setting in self.settings.iter().map(String::as_str).chain(more.iter().copied()) {
            command.args(["--set", setting]);
        }
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().unwrap();
        self.servers[usize::from(id) - 1] = Some(child);
    }

    /// The ids of all servers, running or not.
    pub(crate) fn ids(&self) -> std::ops::RangeInclusive<u8> {
        1..=u8::try_from(self.servers.len()).unwrap()
    }

    pub(crate) fn config(&self) -> PathBuf {
        self.dir.path().join("c/ordain.toml")
    }

    pub(crate) fn key(&self) -> ClusterKey {
        let text = fs::read_to_string(self.dir.path().join("c/cluster.key")).unwrap();
        let mut bytes = [0; 32];
        for (at, byte) in bytes.iter_mut().enumerate() {
            *byte = u8::from_str_radix(&text.trim()[2 * at..2 * at + 2], 16).unwrap();
        }
        ClusterKey::from_bytes(bytes)
    }

    /// The key file of the principal `name`, which is made if it is not there.
    pub(crate) fn key_file(&self, name: &str) -> PathBuf {
        let file = self.config().with_file_name(format!("{name}.key"));
        if !file.exists() {
            let made = ordain().args(["keygen", "--client", name, "--config"]).arg(self.config()).arg(&file).output();
            assert!(made.unwrap().status.success());
        }
        file
    }

    pub(crate) fn peer_address(&self, id: u8) -> SocketAddr {
        SocketAddr::from(((self.host)(id), self.base_port + 2 * (u16::from(id) - 1)))
    }

    pub(crate) fn client_address(&self, id: u8) -> SocketAddr {
        SocketAddr::from(((self.host)(id), self.base_port + 2 * (u16::from(id) - 1) + 1))
    }

    fn log_path(&self, id: u8) -> PathBuf {
        self.dir.path().join(format!("log-{id}"))
    }

    pub(crate) fn log(&self, id: u8) -> String {
        fs::read_to_string(self.log_path(id)).unwrap_or_default()
    }

    #[track_caller]
    pub(crate) fn wait_log(&self, id: u8, text: &str) {
        let found = within_patience(|| self.log(id).contains(text).then_some(()));
        assert!(found.is_some(), "waited {PATIENCE:?} for `{text}` in the log of server {id}:\n{}", self.log(id));
    }

    /// One figure of the `counted:` line a server writes when it ends.
    #[track_caller]
    pub(crate) fn counted(&self, id: u8, name: &str) -> u64 {
        assert_is_counter(name);
        let log = self.log(id);
        let line = log.lines().rfind(|line| line.contains("counted:"));
        let line = line.unwrap_or_else(|| panic!("server {id} has not said what it counted:\n{log}"));
        let mut fields = line.split_whitespace().filter_map(|word| word.strip_prefix(&format!("{name}=")));
        let value = fields.next().map_or(0, |value| value.parse().unwrap());
        assert_eq!(fields.next(), None, "two figures are named {name}: {line}");
        value
    }

    pub(crate) fn pid(&self, id: u8) -> u32 {
        self.servers[usize::from(id) - 1].as_ref().unwrap().id()
    }

    pub(crate) fn signal(&self, id: u8, signal: &str) {
        let status = Command::new("kill").args([signal, &self.pid(id).to_string()]).status().unwrap();
        assert!(status.success());
    }

    /// Sends SIGSTOP and waits until every thread has stopped, which takes the kernel a moment.
    pub(crate) fn stop(&self, id: u8) {
        self.signal(id, "-STOP");
        let tasks = format!("/proc/{}/task", self.pid(id));
        let stopped = |task: fs::DirEntry| {
            let stat = fs::read_to_string(task.path().join("stat")).unwrap_or_default();
            stat.rsplit_once(") ").is_none_or(|(_, rest)| rest.starts_with('T'))
        };
        wait_for("every thread to stop", || fs::read_dir(&tasks).unwrap().flatten().all(stopped).then_some(()));
    }

    /// Sends SIGKILL and waits for the exit.
    pub(crate) fn kill(&mut self, id: u8) {
        let mut child = self.servers[usize::from(id) - 1].take().unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// Sends SIGTERM and returns the exit status.
    pub(crate) fn terminate(&mut self, id: u8) -> ExitStatus {
        self.signal(id, "-TERM");
        self.ended(id)
    }

    /// Whether it has ended by now.
    pub(crate) fn has_ended(&mut self, id: u8) -> bool {
        self.servers[usize::from(id) - 1].as_mut().unwrap().try_wait().unwrap().is_some()
    }

    /// The exit status, once it has ended.
    pub(crate) fn ended(&mut self, id: u8) -> ExitStatus {
        wait_for(&format!("server {id} to end"), || self.has_ended(id).then_some(()));
        self.servers[usize::from(id) - 1].take().unwrap().wait().unwrap()
    }

    /// Resident memory, in KiB.
    pub(crate) fn resident_kib(&self, id: u8) -> u64 {
        self.status_kib(id, "VmRSS:")
    }

    /// Memory of a server's own: without pages of files, such as the program, which all servers of a host share.
    pub(crate) fn own_kib(&self, id: u8) -> u64 {
        self.status_kib(id, "RssAnon:") + self.status_kib(id, "RssShmem:")
    }

    fn status_kib(&self, id: u8, name: &str) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid(id))).unwrap();
        let line = status.lines().find(|line| line.starts_with(name)).unwrap();
        line.split_whitespace().nth(1).unwrap().parse().unwrap()
    }
}

/// Also prints the end of the servers' logs when a test fails.
impl Drop for Cluster {
    fn drop(&mut self) {
        for child in self.servers.iter_mut().flatten() {
            drop(child.kill());
            drop(child.wait());
        }
        if std::thread::panicking() {
            for (id, _) in (1..).zip(&self.servers) {
                let log = self.log(id);
                let lines: Vec<&str> = log.lines().rev().take(30).collect();
                println!("server {id}, latest first:\n{}\n", lines.join("\n"));
            }
        }
    }
}

/// A participant's id, sequence number and history.
pub(crate) type Part = (NodeId, ParticipantSeq, Vec<(OrderNo, TxId)>);

/// A server's reply to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Said {
    /// Its place, and for each participant id, sequence number and history.
    Ordered { order: OrderNo, parts: Vec<Part> },
    /// No number, and why.
    Refused { why: Refusal, is_final: bool, detail: u8 },
}

/// A client made from the wire's documentation: one socket, no retries, no packing.
pub(crate) struct RawClient {
    socket: UdpSocket,
    name: String,
    key: PrincipalKey,
    pub(crate) instance: Instance,
    pub(crate) session: SessionId,
}

impl RawClient {
    /// For the principal `name` of the cluster.
    pub(crate) fn new(cluster: &Cluster, name: &str) -> Self {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        let key = cluster.key().principal(principal_id(name).unwrap());
        Self { socket, name: name.to_owned(), key, instance: Instance::NONE, session: SessionId::default() }
    }

    /// A datagram of messages, sealed.
    pub(crate) fn seal(&self, write: impl FnOnce(&mut BodyWriter<'_>)) -> Vec<u8> {
        let mut buf = vec![0; 1472];
        let mut body = BodyWriter::new(&mut buf[ENVELOPE_LEN..1472 - (OVERHEAD - ENVELOPE_LEN)]);
        let mut in_force = SessionId::default();
        put_session(&mut body, &mut in_force, self.session).unwrap();
        write(&mut body);
        let len = body.len();
        let principal = principal_id(&self.name).unwrap();
        let envelope = ClientEnvelope { instance: self.instance, principal, session: SessionId::default() };
        let len = seal_client(&mut buf, &envelope, len, &self.key);
        buf.truncate(len);
        buf
    }

    pub(crate) fn send(&self, to: SocketAddr, datagram: &[u8]) {
        self.socket.send_to(datagram, to).unwrap();
    }

    /// Opens a session at a server, asking again until it answers.
    pub(crate) fn open(&mut self, to: SocketAddr) {
        let nonce = 77;
        let datagram = self.seal(|body| Open { nonce, name: &self.name }.put(body).unwrap());
        self.session = wait_for("a session", || {
            self.send(to, &datagram);
            let mut session = None;
            self.receive(|_, message| {
                if let ToClient::Opened(opened) = message
                    && opened.nonce == nonce
                {
                    session = Some(opened.session);
                }
            });
            session
        });
    }

    /// Hands the messages of the next datagram, if one comes, to `take`.
    pub(crate) fn receive(&mut self, mut take: impl FnMut(SessionId, ToClient<'_>)) -> bool {
        let mut buf = [0; 2048];
        let Ok((len, _)) = self.socket.recv_from(&mut buf) else { return false };
        let principal = principal_id(&self.name).unwrap();
        let Ok(Opened::Body(envelope, body)) = open_server(&buf[..len], principal, &self.key) else {
            panic!("a server's datagram does not open");
        };
        if envelope.instance != Instance::NONE {
            self.instance = envelope.instance;
        }
        parse_to_client(body, envelope.session).unwrap().for_each(|(session, message)| take(session, message));
        true
    }

    /// A request as a datagram.
    pub(crate) fn request(&self, request: u64, tx: u64, participants: &[u32], depth: u8) -> Vec<u8> {
        let bytes: Vec<u8> = participants.iter().flat_map(|id| id.to_le_bytes()).collect();
        self.seal(|body| {
            let view = RequestView {
                request: RequestNo::new(request),
                tx: tx_id(tx),
                depth,
                retry: false,
                participants: Participants::new(&bytes),
            };
            view.put(body).unwrap();
        })
    }

    /// The reply to `request`, if one comes within `patience`.
    #[expect(clippy::disallowed_methods, reason = "a deadline of the test")]
    pub(crate) fn said_within(&mut self, request: u64, patience: Duration) -> Option<Said> {
        let deadline = Instant::now() + patience;
        let mut said = None;
        while said.is_none() && Instant::now() < deadline {
            let session = self.session;
            self.receive(|of, message| match message {
                ToClient::Answer(answer) if of == session && answer.head().request.get() == request => {
                    let parts = answer.parts().map(|part| (part.id, part.seq, part.history.iter().collect())).collect();
                    said = Some(Said::Ordered { order: answer.head().order, parts });
                }
                ToClient::Refused(refused) if refused.request.get() == request => {
                    said =
                        Some(Said::Refused { why: refused.reason, is_final: refused.is_final, detail: refused.detail });
                }
                _ => {}
            });
        }
        said
    }

    /// Sends a request until there is a reply other than the refusals that a stall of the host can cause.
    pub(crate) fn order(&mut self, to: SocketAddr, request: u64, tx: u64, participants: &[u32], depth: u8) -> Said {
        wait_for("room and a quorum", || match self.ask(to, request, tx, participants, depth) {
            Said::Refused { why: Refusal::Overloaded | Refusal::NoQuorum, is_final: false, .. } => None,
            said => Some(said),
        })
    }

    /// Sends a request until there is a reply.
    pub(crate) fn ask(&mut self, to: SocketAddr, request: u64, tx: u64, participants: &[u32], depth: u8) -> Said {
        // A second reply to an earlier attempt must not pass for the reply to this one.
        self.socket.set_nonblocking(true).unwrap();
        while self.socket.recv(&mut [0]).is_ok() {}
        self.socket.set_nonblocking(false).unwrap();
        let datagram = self.request(request, tx, participants, depth);
        wait_for("an answer", || {
            self.send(to, &datagram);
            self.said_within(request, Duration::from_secs(1))
        })
    }
}
