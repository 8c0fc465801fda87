//! Repeats a measurement that a stall of the host can spoil.

/// Runs `attempt` until it meets its target, five times at most. It returns whether it did, and what it saw. What must hold
/// on any host, it asserts itself: a panic is never retried.
#[track_caller]
pub(crate) fn until_undisturbed<T: std::fmt::Display>(mut attempt: impl FnMut() -> (bool, T)) {
    let mut missed = Vec::new();
    for _ in 0..5 {
        match attempt() {
            (true, _) => return,
            (false, seen) => missed.push(seen.to_string()),
        }
    }
    panic!("every attempt missed the target:\n{}", missed.join("\n"));
}
