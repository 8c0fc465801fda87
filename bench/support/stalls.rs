//! Measures how long the host stalls.
//!
//! **How.** One thread on each processor sleeps a millisecond at a time. A stall is the time by which such a thread
//! wakes late: other programs had the processor, or the hypervisor had.
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use ordain::types::Span;
use ordain_engine::{affinity, clock};

const TICK: Span = Span::millis(1);

/// Runs `work`, and also returns the longest stall meanwhile.
pub(crate) fn with_longest_stall<T>(work: impl FnOnce() -> T) -> (T, Span) {
    thread::scope(|scope| {
        let cpus = affinity::allowed_cpus().expect("the processors of this process");
        // The senders are dropped by a panic too, which ends the probes.
        let mut running = Vec::new();
        let mut probes = Vec::new();
        for cpu in cpus {
            let (sender, ended) = mpsc::channel();
            running.push(sender);
            probes.push(scope.spawn(move || longest_stall(cpu, &ended)));
        }
        let result = work();
        drop(running);
        let stalls = probes.into_iter().map(|probe| probe.join().expect("a probe does not panic"));
        (result, stalls.max().expect("a processor"))
    })
}

fn longest_stall(cpu: usize, ended: &Receiver<()>) -> Span {
    let placed = affinity::pin_and_prioritize(Some(cpu), None);
    assert!(placed.is_granted(), "a thread cannot be pinned to processor {cpu}");
    let mut longest = Span::default();
    let mut due = clock::monotonic().plus(TICK);
    loop {
        let has_ended = ended.recv_timeout(Duration::from_nanos(TICK.get())) != Err(RecvTimeoutError::Timeout);
        let now = clock::monotonic();
        longest = longest.max(now.since(due));
        due = now.plus(TICK);
        if has_ended {
            return longest;
        }
    }
}
