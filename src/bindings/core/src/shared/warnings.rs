//! Warnings wait here until a caller is outside every lock, since a log handler may do anything.
use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use super::waiting::lock;
use crate::process::ProcessLocal;

const WAITING_MAX: usize = 64;

#[derive(Default)]
struct Waiting {
    texts: VecDeque<String>,
    dropped: u64,
}

static WAITING: ProcessLocal<Mutex<Waiting>> = ProcessLocal::empty();
static HAS_ANY: AtomicBool = AtomicBool::new(false);

fn waiting() -> &'static Mutex<Waiting> {
    WAITING.get().unwrap_or_else(|| WAITING.set_if_empty(Mutex::default()))
}

pub(crate) fn push(text: &str) {
    let Waiting { texts, dropped } = &mut *lock(waiting());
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
    let Waiting { texts, dropped } = std::mem::take(&mut *lock(waiting()));
    let mut warnings = Vec::from(texts);
    if dropped > 0 {
        warnings.insert(0, format!("{dropped} earlier warnings were dropped"));
    }
    warnings
}
