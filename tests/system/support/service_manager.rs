//! Stands in for systemd: receives a server's notifications.
use std::os::unix::net::UnixDatagram;
use std::time::{Duration, Instant};

use super::{ordain, wait_until};

/// A service manager's socket, and all that came so far.
pub(crate) struct Manager {
    socket: UnixDatagram,
    pub(crate) told: Vec<String>,
    _dir: tempfile::TempDir,
}

/// The watchdog's period.
const PERIOD: Duration = Duration::from_millis(800);

impl Manager {
    pub(crate) fn new() -> (Self, std::process::Command) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        socket.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
        let mut server = ordain();
        server.env("NOTIFY_SOCKET", &path).env("WATCHDOG_USEC", PERIOD.as_micros().to_string());
        (Self { socket, told: Vec::new(), _dir: dir }, server)
    }

    /// Reads pending notifications; returns whether any so far begins with `what`.
    pub(crate) fn hears(&mut self, what: &str) -> bool {
        let mut buffer = [0; 4_096];
        while let Ok(len) = self.socket.recv(&mut buffer) {
            let text = String::from_utf8(buffer[..len].to_vec()).unwrap();
            self.told.extend(text.lines().map(str::to_owned));
        }
        self.told.iter().any(|line| line.starts_with(what))
    }

    #[track_caller]
    pub(crate) fn wait(&mut self, what: &str) {
        wait_until(what, || self.hears(what));
    }

    /// Waits until `what` has come so many more times, after all that is pending.
    #[track_caller]
    pub(crate) fn wait_more(&mut self, what: &str, times: usize) {
        self.hears(what);
        let from = self.told.len();
        wait_until(what, || {
            self.hears(what);
            self.told[from..].iter().filter(|line| line.starts_with(what)).count() >= times
        });
    }

    /// How often `what` comes within a few periods of the watchdog.
    #[expect(clippy::disallowed_methods, reason = "silence can only be seen for some time")]
    pub(crate) fn count(&mut self, what: &str) -> usize {
        let begun = Instant::now();
        let from = self.told.len();
        while begun.elapsed() < 2 * PERIOD {
            self.hears(what);
        }
        self.told[from..].iter().filter(|line| line.starts_with(what)).count()
    }
}
