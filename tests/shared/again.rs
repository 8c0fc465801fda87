//! Repeats a measurement that a stall of the host has spoilt, and no other.
//!
//! **How a stall is measured.** During an attempt, one thread on each processor sleeps a millisecond at a time. A stall
//! is the time by which such a thread wakes late: other programs had the processor, or the hypervisor had.
use std::fmt::Display;
use std::io::Write as _;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use ordain::engine::{clock, place};
use ordain::types::Span;

/// A stall of this length makes flow control refuse requests, and turns a steady load into a burst.
const STALL: Span = Span::millis(10);
const ATTEMPTS_MAX: u32 = 10;
const TICK: Span = Span::millis(1);

/// Runs `attempt`, which returns whether it met its target, and what it saw. A miss fails the test unless the host
/// stalled for [`STALL`] meanwhile. What must hold on any host, the attempt asserts itself: a panic is never retried.
#[track_caller]
pub(crate) fn until_undisturbed<T: Display>(mut attempt: impl FnMut() -> (bool, T)) {
    until_no_stall_explains(|| match attempt() {
        (true, _) => Ok(()),
        (false, seen) => Err((STALL, seen)),
    });
}

/// The same for an attempt that says, with a miss, the shortest stall that would explain it.
#[track_caller]
pub(crate) fn until_no_stall_explains<T: Display>(mut attempt: impl FnMut() -> Result<(), (Span, T)>) {
    for number in 1.. {
        let (result, stall) = with_longest_stall(&mut attempt);
        let Err((least, seen)) = result else { return };
        let [stall, least] = [stall, least].map(|span| Duration::from_nanos(span.get()));
        assert!(
            stall >= least,
            "missed the target, and the host stalled for only {stall:.1?}, less than {least:.1?}: {seen}"
        );
        assert!(number < ATTEMPTS_MAX, "missed the target {number} times, while the host stalled each time: {seen}");
        let test = thread::current().name().unwrap_or("a test").to_owned();
        let text =
            format!("\nREPEATED: {test} missed its target in attempt {number}; the host stalled for {stall:.1?}\n");
        // Write directly, because the print macros are captured when a test passes.
        drop(std::io::stderr().write_all(text.as_bytes()));
    }
}

fn with_longest_stall<T>(work: impl FnOnce() -> T) -> (T, Span) {
    thread::scope(|scope| {
        let probe = |cpu: core_affinity::CoreId| {
            let (running, ended) = mpsc::channel();
            (running, scope.spawn(move || longest_stall(cpu.id, &ended)))
        };
        let cpus = core_affinity::get_core_ids().expect("the processors of this process");
        // The senders are dropped by a panic too, which ends the probes.
        let (running, probes): (Vec<_>, Vec<_>) = cpus.into_iter().map(probe).unzip();
        let result = work();
        drop(running);
        let stalls = probes.into_iter().map(|probe| probe.join().expect("a probe does not panic"));
        (result, stalls.max().expect("a processor"))
    })
}

fn longest_stall(cpu: usize, ended: &Receiver<()>) -> Span {
    assert!(place::place(Some(cpu), None).is_granted(), "a thread cannot be pinned to processor {cpu}");
    let (mut longest, mut due) = (Span::default(), clock::monotonic().plus(TICK));
    loop {
        let has_ended = ended.recv_timeout(Duration::from_nanos(TICK.get())) != Err(RecvTimeoutError::Timeout);
        let now = clock::monotonic();
        (longest, due) = (longest.max(now.since(due)), now.plus(TICK));
        if has_ended {
            return longest;
        }
    }
}
