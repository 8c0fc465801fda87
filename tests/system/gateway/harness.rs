//! Runs gateways, and speaks HTTP to them byte by byte, so that a test can also be slow or break off.
use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, ExitStatus};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::support::status::text;
use crate::support::{Cluster, NO_ARCHIVE, Run, Running, STEADY, TIMEOUT, ordain, signal, wait_for, wait_until};

pub(super) const SECRET: &str = "the-secret-of-the-shop";
/// A timeout that outlasts the stalls of a busy host.
pub(super) const PATIENT: &str = "--timeout=60s";

/// One small server.
pub(super) fn start_cluster(settings: &[&str]) -> Cluster {
    Cluster::start_with(1, &[&["ledger.profile=laptop", NO_ARCHIVE, STEADY], settings].concat())
}

/// Runs a command with the cluster's configuration, and returns its exit status and all that it prints.
pub(super) fn run(cluster: &Cluster, words: &str) -> (Option<i32>, String) {
    let run = Run::of(ordain().args(words.split(' ')).arg("--config").arg(cluster.config()));
    (run.status, run.said())
}

pub(super) fn write_secrets(path: &Path, secrets: &str, mode: u32) {
    fs::write(path, secrets).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

/// A gateway's process, which ends with this.
pub(super) struct Gateway {
    process: Running,
    dir: tempfile::TempDir,
    pub(super) address: SocketAddr,
}

impl Gateway {
    /// A gateway of the principal `shop`.
    pub(super) fn start(cluster: &Cluster) -> Self {
        Self::start_with(cluster, "shop", SECRET, &[PATIENT])
    }

    pub(super) fn start_with(cluster: &Cluster, principal: &str, secrets: &str, flags: &[&str]) -> Self {
        Self::start_by(ordain(), cluster, principal, secrets, flags)
    }

    /// Starts it by a command that ends in the program's name.
    pub(super) fn start_by(mut by: Command, cluster: &Cluster, principal: &str, secrets: &str, flags: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        write_secrets(&dir.path().join("secret"), secrets, 0o600);
        let servers: Vec<String> = cluster.ids().map(|id| cluster.client_address(id).to_string()).collect();
        by.args(["gateway", "--servers", &servers.join(",")]).args(flags);
        if !flags.contains(&"--listen") {
            by.args(["--listen", "127.0.0.1:0"]);
        }
        by.arg("--key").arg(cluster.key_file(principal)).arg("--secret-file").arg(dir.path().join("secret"));
        let log = dir.path().join("log");
        let mut process = Running::start(&mut by, &log).unwrap();
        let address = wait_for("the gateway to listen", || {
            let log = fs::read_to_string(&log).unwrap();
            assert!(process.ended().is_none(), "{log}");
            log.split_once("listening on http://")?.1.split_once(' ')?.0.parse().ok()
        });
        Self { process, dir, address }
    }

    pub(super) fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap()
    }

    pub(super) fn signal(&self, name: &str) {
        signal(name, [self.process.pid()]);
    }

    pub(super) fn ended(&mut self) -> ExitStatus {
        wait_for("the gateway to end", || self.process.ended())
    }

    /// The most memory that it has had, in MiB.
    pub(super) fn peak_mib(&self) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.process.pid())).unwrap();
        let line = status.lines().find(|line| line.starts_with("VmHWM:")).unwrap();
        line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() / 1_024
    }

    pub(super) fn connect(&self) -> Connection {
        let stream = TcpStream::connect(self.address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Connection(BufReader::with_capacity(512, stream))
    }

    /// Sends a request on a new connection, without waiting for the answer.
    pub(super) fn begin(&self, request: &Request) -> Connection {
        let mut connection = self.connect();
        connection.write(&request.bytes());
        connection
    }

    #[track_caller]
    pub(super) fn ask(&self, request: &Request) -> Answer {
        self.begin(request).answer()
    }

    /// Repeats a request for as long as its status says so, as a program does.
    #[track_caller]
    pub(super) fn insist(&self, request: &Request) -> Answer {
        wait_for("a final answer", || Some(self.ask(request)).filter(|answer| ![429, 503].contains(&answer.status)))
    }

    #[track_caller]
    pub(super) fn token(&self) -> String {
        self.insist(&Request::get("/v1/retry-token")).text()
    }

    /// Orders a new transaction, whose data is its key, and returns its order number.
    #[track_caller]
    pub(super) fn order(&self, participants: &str, key: &str) -> u64 {
        self.insist(&Request::send(participants, key, &self.token())).order()
    }

    /// The value of a series; 0 if there is none yet.
    pub(super) fn metric(&self, series: &str) -> u64 {
        metric(&self.ask(&Request::get("/metrics")).text(), series)
    }

    #[track_caller]
    pub(super) fn wait_in_flight(&self, count: u64) {
        wait_until(&format!("{count} requests in flight"), || self.metric("requests_in_flight") == count);
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("the gateway at {}:\n{}", self.address, self.log());
        }
    }
}

pub(super) fn metric(page: &str, series: &str) -> u64 {
    let value = page.lines().find_map(|line| line.strip_prefix(&format!("ordain_gateway_{series} ")));
    value.map_or(0, |value| value.parse().unwrap())
}

#[derive(Clone, Debug)]
pub(super) struct Request {
    line: String,
    headers: Vec<(&'static str, String)>,
    body: Vec<u8>,
}

impl Request {
    pub(super) fn new(method: &str, path: &str) -> Self {
        let headers = vec![("Host", "gateway".to_owned()), ("Authorization", format!("Bearer {SECRET}"))];
        Self { line: format!("{method} {path} HTTP/1.1"), headers, body: Vec::new() }
    }

    pub(super) fn get(path: &str) -> Self {
        Self::new("GET", path)
    }

    /// A send whose data is its key.
    pub(super) fn send(participants: &str, key: &str, token: &str) -> Self {
        let request = Self::new("POST", &format!("/v1/send?participants={participants}"));
        request.with("Idempotency-Key", key).with_token(token).with_body(key)
    }

    pub(super) fn call(participants: &str, key: &str, data: &str) -> Self {
        Self::new("POST", &format!("/v1/call?participants={participants}")).with("Idempotency-Key", key).with_body(data)
    }

    pub(super) fn read(body: &Value) -> Self {
        Self::new("POST", "/v1/read").with_body(body.to_string())
    }

    /// A read of participant 7.
    pub(super) fn read_after(after: &str) -> Self {
        Self::read(&json!({"participant": 7, "after": after}))
    }

    pub(super) fn fresh(body: &Value) -> Self {
        Self::new("POST", "/v1/fresh").with_body(body.to_string())
    }

    pub(super) fn without(mut self, name: &str) -> Self {
        self.headers.retain(|(other, _)| *other != name);
        self
    }

    pub(super) fn with(self, name: &'static str, value: &str) -> Self {
        let mut request = self.without(name);
        request.headers.push((name, value.to_owned()));
        request
    }

    pub(super) fn with_token(self, token: &str) -> Self {
        self.with("Ordain-Retry-Token", token)
    }

    pub(super) fn with_body(self, body: impl Into<Vec<u8>>) -> Self {
        Self { body: body.into(), ..self }
    }

    pub(super) fn bytes(&self) -> Vec<u8> {
        let mut head = format!("{}\r\n", self.line);
        for (name, value) in &self.headers {
            head += &format!("{name}: {value}\r\n");
        }
        if self.headers.iter().all(|(name, _)| *name != "Transfer-Encoding") {
            head += &format!("Content-Length: {}\r\n", self.body.len());
        }
        [head.as_bytes(), b"\r\n", &self.body].concat()
    }
}

pub(super) struct Connection(BufReader<TcpStream>);

impl Connection {
    pub(super) fn write(&mut self, bytes: &[u8]) {
        self.0.get_mut().write_all(bytes).unwrap();
    }

    #[track_caller]
    /// Closes the sending side, as `nc -N` does.
    pub(super) fn half_close(&mut self) {
        self.0.get_ref().shutdown(std::net::Shutdown::Write).unwrap();
    }

    /// Waits for the first bytes of an answer, and leaves them to be read.
    pub(super) fn wait_for_bytes(&mut self) {
        assert!(!self.0.fill_buf().unwrap().is_empty());
    }

    pub(super) fn ask(&mut self, request: &Request) -> Answer {
        self.write(&request.bytes());
        self.answer()
    }

    #[track_caller]
    pub(super) fn answer(&mut self) -> Answer {
        self.answer_or_end().expect("the gateway has closed the connection")
    }

    /// The next answer; `None` if the gateway closes the connection first.
    #[track_caller]
    pub(super) fn answer_or_end(&mut self) -> Option<Answer> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            match self.0.read_line(&mut head) {
                Ok(0) => return None,
                Ok(_) => {}
                Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => return None,
                Err(error) => panic!("no answer: {error}"),
            }
        }
        let mut answer = Answer { status: head[9..12].parse().unwrap(), head, body: Vec::new() };
        answer.body.resize(answer.header("content-length").unwrap().parse().unwrap(), 0);
        self.0.read_exact(&mut answer.body).unwrap();
        Some(answer)
    }
}

pub(super) struct Answer {
    pub(super) status: u16,
    head: String,
    pub(super) body: Vec<u8>,
}

impl std::fmt::Debug for Answer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}{}", self.head, String::from_utf8_lossy(&self.body))
    }
}

impl Answer {
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    /// The body of a success.
    #[track_caller]
    pub(super) fn text(&self) -> String {
        assert_eq!(self.status, 200, "{self:?}");
        text(&self.body)
    }

    #[track_caller]
    pub(super) fn json(&self) -> Value {
        let json = serde_json::from_str(&self.text()).unwrap();
        assert_eq!(self.header("content-type"), Some("application/json"));
        json
    }

    #[track_caller]
    pub(super) fn order(&self) -> u64 {
        self.json()["order"].as_u64().unwrap()
    }

    /// The data of a read's transactions, and its bookmark.
    #[track_caller]
    pub(super) fn batch(&self) -> (Vec<String>, String) {
        let json = self.json();
        let data = |transaction: &Value| text(&STANDARD.decode(transaction["data"].as_str().unwrap()).unwrap());
        (json["transactions"].as_array().unwrap().iter().map(data).collect(), json["bookmark"].as_str().unwrap().into())
    }

    /// Checks that this is that error, in the form that every error has. Returns its members.
    #[track_caller]
    pub(super) fn expect(&self, status: u16, code: &str) -> Value {
        assert_eq!((self.status, self.header("content-type")), (status, Some("application/problem+json")), "{self:?}");
        let problem: Value = serde_json::from_slice(&self.body).unwrap();
        assert!(problem["code"] == code && problem["status"] == status && problem["detail"].is_string(), "{self:?}");
        assert_eq!(problem.get("may_have_place"), None, "another gateway may have ordered it");
        assert_eq!(self.header("retry-after").is_some(), [429, 503].contains(&status), "{self:?}");
        problem
    }
}
