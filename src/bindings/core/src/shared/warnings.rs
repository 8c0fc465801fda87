//! Warnings wait here until a caller is outside every lock, since a log handler may do anything.
use std::collections::VecDeque;
use std::io::Write as _;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use super::waiting::lock;

const WAITING_MAX: usize = 64;
/// The library's thread that watches a service during long calls.
const PRESENCE_THREAD: &str = "ordain-presence";

/// The warnings, and how many more were dropped.
static WAITING: Mutex<(VecDeque<String>, u64)> = Mutex::new((VecDeque::new(), 0));
static HAS_ANY: AtomicBool = AtomicBool::new(false);

pub(crate) fn push(text: &str) {
    if std::thread::current().name() == Some(PRESENCE_THREAD) {
        // It warns of a call that hangs, so the thread that would log this may never come back.
        _ = std::io::stderr().write_all(format!("ordain: warning: {text}\n").as_bytes());
        return;
    }
    let (texts, dropped) = &mut *lock(&WAITING);
    if texts.len() == WAITING_MAX {
        texts.pop_front();
        *dropped += 1;
    }
    texts.push_back(text.to_owned());
    // Relaxed: a hint for `take`; the lock guards the texts.
    HAS_ANY.store(true, Ordering::Relaxed);
}

/// Takes the warnings of all objects, oldest first.
pub fn take() -> Vec<String> {
    if !HAS_ANY.load(Ordering::Relaxed) {
        return Vec::new();
    }
    HAS_ANY.store(false, Ordering::Relaxed);
    let (texts, dropped) = std::mem::take(&mut *lock(&WAITING));
    (dropped > 0).then(|| format!("{dropped} earlier warnings were dropped")).into_iter().chain(texts).collect()
}
