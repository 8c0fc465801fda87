//! A user's host, and the blocking programs that run on it one after another.
use std::cell::Cell;
use std::ops::{Deref, DerefMut};
use std::rc::Rc;

use corosensei::CoroutineResult;
use ordain_os::simulated::{Host, Ports};

use super::{BOOT_NS, Cluster, NEVER, Transit, WAKE_NS};
use crate::clock::Clock;
use crate::coroutine::{Running, suspend};
use crate::world::datagrams::Endpoint;

/// A user's clocks and sockets.
pub(crate) struct UserHost {
    /// Its number in the network.
    pub(crate) user: usize,
    host: Host,
    /// How many times too fast its clocks run.
    speed: u64,
    /// When its program goes on, or the next is to be started.
    pub(crate) wake_at: u64,
    paused_until: u64,
    /// A socket whose datagrams are lost in both directions, and until when.
    blocked: Option<(u16, u64)>,
    /// If it is set, the datagrams of all other sockets are lost.
    pub(crate) only_port: Option<u16>,
    /// What it has sent in its last step.
    pub(crate) sent: Vec<Rc<[u8]>>,
}

impl UserHost {
    pub(crate) fn new(user: usize, seed: u64, speed: u64) -> Self {
        let host = Host { seed, ports: Some(Ports::default()), ..Host::default() };
        Self { user, host, speed, wake_at: NEVER, paused_until: 0, blocked: None, only_port: None, sent: Vec::new() }
    }

    /// Has its program go on at this time at the latest, unless it is paused.
    pub(crate) fn wake(&mut self, at: u64) {
        self.wake_at = self.wake_at.min(at).max(self.paused_until);
    }

    pub(crate) fn pause(&mut self, until: u64) {
        self.paused_until = until;
        self.wake_at = self.wake_at.max(until);
    }

    /// Ends a pause, or has the next program started.
    #[cfg(test)]
    pub(crate) const fn resume(&mut self, now: u64) {
        self.paused_until = now;
        self.wake_at = now;
    }

    /// Cuts off one socket, so that a replica cannot vote, or gets calls without the decisions.
    pub(crate) fn block_socket(&mut self, rng: &mut fastrand::Rng, until: u64) {
        self.blocked = rng.choice(self.ports().received.keys()).map(|port| (*port, until));
    }

    fn is_blocked(&self, port: u16, now: u64) -> bool {
        let is_left_out = self.only_port.is_some_and(|only| only != port);
        is_left_out || self.blocked.is_some_and(|(blocked, until)| blocked == port && now < until)
    }

    pub(crate) fn receive(&mut self, now: u64, port: u16, datagram: &Transit) {
        if self.is_blocked(port, now) {
            return;
        }
        let Some(queue) = self.ports().received.get_mut(&port) else { return };
        queue.push_back((datagram.from.address(), Rc::clone(&datagram.bytes)));
        self.wake(now + WAKE_NS);
    }

    /// Runs a part of a program. Its datagrams wait for [`Self::transmit`].
    pub(crate) fn run<T>(&mut self, now: u64, part: impl FnOnce() -> T) -> T {
        Clock::exact(BOOT_NS).set(&mut self.host, now * self.speed);
        self.host.run(part)
    }

    pub(crate) fn transmit(&mut self, cluster: &mut Cluster) {
        self.sent.clear();
        for (port, (to, bytes)) in std::mem::take(&mut self.ports().sent) {
            if !self.is_blocked(port, cluster.now) {
                cluster.send(Endpoint::User(self.user, port), to, &bytes);
                self.sent.push(bytes);
            }
        }
    }

    /// Drops what a process that has crashed leaves behind. Off their host, the library's destructors would wait in
    /// real time. Here their waits are interrupted, and their datagrams are lost.
    pub(crate) fn discard<T>(&mut self, state: T) {
        self.host.suspend = None;
        self.host.run(|| drop(state));
        self.ports().sent.clear();
    }

    const fn ports(&mut self) -> &mut Ports {
        self.host.ports.as_mut().expect("the host was made with ports")
    }
}

/// Whether a process has crashed. Its program still runs to its end, but must have no more effects.
pub(crate) type Crashed = Rc<Cell<bool>>;

/// How a step of a process ends.
pub(crate) enum Step<T> {
    Waits,
    Crashed,
    Returned(T),
}

/// A host with the blocking program that runs on it, if any. It dereferences to the host.
pub(crate) struct Process<T: 'static> {
    host: UserHost,
    running: Option<Running<T>>,
    crashed: Crashed,
}

impl<T> Process<T> {
    pub(crate) fn new(user: usize, seed: u64, speed: u64) -> Self {
        Self { host: UserHost::new(user, seed, speed), running: None, crashed: Crashed::default() }
    }

    pub(crate) const fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub(crate) fn start(&mut self, program: impl FnOnce(Crashed) -> T + 'static) {
        assert!(!self.is_running(), "a host runs one program at a time");
        let crashed = Crashed::default();
        self.crashed = Rc::clone(&crashed);
        self.host.wake_at = 0;
        self.host.host.suspend = Some(suspend);
        self.running = Some(Running::new(move || program(crashed)));
    }

    pub(crate) fn kill(&mut self) {
        self.crashed.set(true);
        self.host.discard(self.running.take());
        self.host.wake_at = NEVER;
    }

    /// Runs the program until it waits, and passes its datagrams to the network.
    pub(crate) fn step(&mut self, cluster: &mut Cluster) -> Step<T> {
        let running = self.running.as_mut().expect("a program was started");
        let result = self.host.run(cluster.now, || running.resume());
        if self.crashed.get() {
            self.kill();
            self.host.sent.clear();
            return Step::Crashed;
        }
        self.host.transmit(cluster);
        match result {
            CoroutineResult::Yield(until) => {
                let due_at = until.get().saturating_sub(BOOT_NS).div_ceil(self.host.speed);
                self.host.wake_at = due_at.max(cluster.now + WAKE_NS);
                Step::Waits
            }
            CoroutineResult::Return(value) => {
                self.kill();
                Step::Returned(value)
            }
        }
    }
}

impl<T> Deref for Process<T> {
    type Target = UserHost;

    fn deref(&self) -> &UserHost {
        &self.host
    }
}

impl<T> DerefMut for Process<T> {
    fn deref_mut(&mut self) -> &mut UserHost {
        &mut self.host
    }
}

impl<T> Drop for Process<T> {
    fn drop(&mut self) {
        self.kill();
    }
}
