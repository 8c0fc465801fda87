//! A user's host, on which one program after another runs.
use std::cell::Cell;
use std::rc::Rc;

use corosensei::CoroutineResult;
use ordain_os::simulated::{Host, Ports};
use ordain_types::LocalTime;

use super::cluster::Cluster;
use crate::coroutine::{Running, suspend};
use crate::journaled::Transit;
use crate::world::datagrams::Endpoint;

/// How many times too fast users' clocks run, so that a schedule does not spend its steps waiting for their timeouts.
pub(super) const SPEED: u64 = 16;
const BOOT_NS: u64 = 1 << 40;
/// How long a program takes to wake up.
const WAKE_NS: u64 = 20_000;

/// Whether a process has crashed. Its program still runs to its end, but must have no more effects.
pub(super) type Crashed = Rc<Cell<bool>>;

/// How a step of a process ends.
pub(super) enum Step<T> {
    Waits,
    Crashed,
    Returned(T),
}

pub(super) struct Process<T: 'static> {
    /// Its number in the network.
    pub(super) user: usize,
    host: Host,
    running: Option<Running<T>>,
    crashed: Crashed,
    /// When its program goes on, or the next is to be started.
    pub(super) wake_at: u64,
    paused_until: u64,
    /// A socket whose datagrams are lost in both directions, and until when.
    blocked: Option<(u16, u64)>,
    /// If it is set, the datagrams of all other sockets are lost.
    pub(super) only_port: Option<u16>,
    /// What it has sent in its last step.
    pub(super) sent: Vec<Rc<[u8]>>,
}

impl<T> Process<T> {
    pub(super) fn new(user: usize, seed: u64) -> Self {
        let host = Host { seed, ports: Some(Ports::default()), ..Host::default() };
        Self {
            user,
            host,
            running: None,
            crashed: Crashed::default(),
            wake_at: u64::MAX,
            paused_until: 0,
            blocked: None,
            only_port: None,
            sent: Vec::new(),
        }
    }

    pub(super) const fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub(super) fn start(&mut self, program: impl FnOnce(Crashed) -> T + 'static) {
        assert!(!self.is_running(), "a host runs one program at a time");
        let crashed = Crashed::default();
        self.crashed = Rc::clone(&crashed);
        self.wake_at = 0;
        self.host.suspend = Some(suspend);
        self.running = Some(Running::new(move || program(crashed)));
    }

    /// Chooses the release of the next program: today's, or one that cannot read windows.
    pub(super) const fn set_predates_windows(&mut self, predates_windows: bool) {
        self.host.predates_windows = predates_windows;
    }

    pub(super) fn kill(&mut self) {
        self.crashed.set(true);
        self.host.suspend = None;
        let running = self.running.take();
        self.host.run(|| drop(running));
        self.ports().sent.clear();
        self.wake_at = u64::MAX;
    }

    pub(super) fn pause(&mut self, until: u64) {
        self.paused_until = until;
        self.wake_at = self.wake_at.max(until);
    }

    /// Ends a pause, or has the next program started.
    #[cfg(test)]
    pub(super) const fn resume(&mut self, now: u64) {
        self.paused_until = now;
        self.wake_at = now;
    }

    /// Cuts off one socket, so that a replica may answer without voting, or get calls without the votes.
    pub(super) fn block_socket(&mut self, rng: &mut fastrand::Rng, until: u64) {
        self.blocked = rng.choice(self.ports().received.keys()).map(|port| (*port, until));
    }

    #[cfg(test)]
    pub(super) fn block_newest_socket(&mut self, until: u64) {
        self.blocked = self.ports().received.keys().max().map(|port| (*port, until));
    }

    fn is_blocked(&self, port: u16, now: u64) -> bool {
        let is_left_out = self.only_port.is_some_and(|only| only != port);
        is_left_out || self.blocked.is_some_and(|(blocked, until)| blocked == port && now < until)
    }

    pub(super) fn receive(&mut self, now: u64, port: u16, datagram: Transit) {
        if self.is_blocked(port, now) {
            return;
        }
        let Some(queue) = self.ports().received.get_mut(&port) else { return };
        queue.push_back((datagram.from, datagram.bytes));
        self.wake_at = self.wake_at.min(now + WAKE_NS).max(self.paused_until);
    }

    /// Runs the program until it waits, and passes its datagrams to the network.
    pub(super) fn step(&mut self, cluster: &mut Cluster) -> Step<T> {
        self.host.monotonic = LocalTime::new(BOOT_NS + cluster.now * SPEED);
        self.sent.clear();
        let running = self.running.as_mut().expect("a program was started");
        let result = self.host.run(|| running.resume());
        if self.crashed.get() {
            self.kill();
            return Step::Crashed;
        }
        for (port, (to, bytes)) in std::mem::take(&mut self.ports().sent) {
            if !self.is_blocked(port, cluster.now) {
                cluster.send(Endpoint::User(self.user, port), to, &bytes);
                self.sent.push(bytes);
            }
        }
        match result {
            CoroutineResult::Yield(until) => {
                // `until` is on the host's clock, which starts at `BOOT_NS` and runs `SPEED` times as fast as the
                // cluster's.
                self.wake_at = until.get().saturating_sub(BOOT_NS).div_ceil(SPEED).max(cluster.now + WAKE_NS);
                Step::Waits
            }
            CoroutineResult::Return(value) => {
                self.kill();
                Step::Returned(value)
            }
        }
    }

    const fn ports(&mut self) -> &mut Ports {
        self.host.ports.as_mut().expect("the host was made with ports")
    }
}

/// Off their host, the library's destructors would wait in real time.
impl<T> Drop for Process<T> {
    fn drop(&mut self) {
        self.kill();
    }
}
