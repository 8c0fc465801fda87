//! Repeats a measurement that a stall of the host has spoilt, and no other.
use std::fmt::Display;
use std::fs::File;
use std::io::Write as _;
use std::thread;
use std::time::Duration;

use ordain::types::Span;

#[path = "stalls.rs"]
pub(crate) mod stalls;

use stalls::with_longest_stall;

/// A stall of this length makes flow control refuse requests, and turns a steady load into a burst.
pub(crate) const STALL: Span = Span::millis(10);
const ATTEMPTS_MAX: u32 = 5;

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
            format!("REPEATED: {test} missed its target in attempt {number}; the host stalled for {stall:.1?}\n");
        // Write directly, because the print macros are captured when a test passes.
        drop(std::io::stderr().write_all(format!("\n{text}").as_bytes()));
        // `.ci/run` counts them.
        if let Some(log) = std::env::var_os("ORDAIN_TEST_REPEATED") {
            let written =
                File::options().create(true).append(true).open(log).and_then(|mut log| log.write_all(text.as_bytes()));
            written.expect("ORDAIN_TEST_REPEATED names a file that can be written");
        }
    }
}
