//! A process that gets a part of its processor time only, as a container over its quota does.
//!
//! **How.** The process is stopped and continued in turn.
#![expect(unsafe_code, reason = "kill, which has no safe name")]
use std::time::Duration;

use ordain::engine::clock;
use ordain::protocol::Span;

/// Lets the process run only 1/`parts` of the time, `run` at a time, for `span`. It runs freely afterwards.
pub(crate) fn throttle(pid: u32, run: Duration, parts: u32, span: Span) {
    let until = clock::monotonic().plus(span);
    while clock::monotonic() < until {
        signal(pid, libc::SIGSTOP);
        std::thread::park_timeout(run * (parts - 1));
        signal(pid, libc::SIGCONT);
        std::thread::park_timeout(run);
    }
}

fn signal(pid: u32, signal: libc::c_int) {
    let Some(pid) = libc::pid_t::try_from(pid).ok().filter(|pid| *pid > 1) else { return };
    // SAFETY: it takes no pointers. The process is an unreaped child of this one, so its id has not been reused.
    let sent = unsafe { libc::kill(pid, signal) };
    debug_assert!(sent == 0, "a child takes signals");
}
