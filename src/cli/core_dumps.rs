//! Keeps keys out of core dumps, which end up in crash reporters, backups and bug reports.
//!
//! **Why not `PR_SET_DUMPABLE`.** It also hides the process from its own user's profiler and from `ordain load`, and that
//! user can read the key file anyway.
//! **Not here**: programs that use the library. They decide about their own process.

/// Tells the kernel to write no core dump of this process, and to leave all memory out if it writes one nevertheless.
#[expect(unsafe_code, reason = "one system call")]
pub(super) fn forbid() {
    // Linux ignores a limit of 0 when it pipes dumps to a program. A limit of 1 stops those, and is too small for a file.
    let limit = libc::rlimit { rlim_cur: 1, rlim_max: 1 };
    // SAFETY: the call only reads `limit`, which outlives it.
    let _fails_if_the_limit_is_zero = unsafe { libc::setrlimit(libc::RLIMIT_CORE, &raw const limit) };
    let _fails_if_not_dumpable = std::fs::write("/proc/self/coredump_filter", "0");
}
