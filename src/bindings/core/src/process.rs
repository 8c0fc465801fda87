//! Values of which each process has its own, so that a forked child never uses its parent's sockets or sessions.
//!
//! **Invariants**: a child neither reads nor drops its parent's value. Another thread may have been changing it at the
//! fork, and dropping it would end the parent's sessions. So its memory and descriptors stay until the child ends.
//! **Why no lock.** A fork copies a lock as it is, without the thread that holds it.
use std::marker::PhantomData;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicBool, AtomicPtr, Ordering};

use crate::error::{Error, Result};
use crate::guarded::{Owner, catch};

struct Owned<T> {
    owner: Owner,
    value: T,
}

/// A cell that is set once in each process. It is empty again in a forked child.
pub struct ProcessLocal<T> {
    /// Null, or from `Box::into_raw`. Only dropping the cell frees it.
    latest: AtomicPtr<Owned<T>>,
    /// Threads may share it under the same conditions as that cell.
    sharing: PhantomData<std::sync::OnceLock<T>>,
}

impl<T> ProcessLocal<T> {
    /// A cell without a value.
    #[must_use]
    pub const fn empty() -> Self {
        Self { latest: AtomicPtr::new(null_mut()), sharing: PhantomData }
    }

    /// This process's value, if it has one. It is async-signal-safe.
    #[inline]
    pub fn get(&self) -> Option<&T> {
        // Acquire: pairs with the exchange in `set_if_empty`.
        self.if_own(self.latest.load(Ordering::Acquire))
    }

    #[inline]
    fn if_own(&self, latest: *mut Owned<T>) -> Option<&T> {
        // SAFETY: the pointer was read from `self.latest`, so it is null or lives as long as the cell.
        let latest = unsafe { latest.as_ref() }?;
        if latest.owner.is_me() { Some(&latest.value) } else { None }
    }

    /// Returns this process's value. If another thread has set one first, `value` is dropped.
    pub fn set_if_empty(&self, value: T) -> &T {
        let mut new = Box::new(Owned { owner: Owner::claim(), value });
        loop {
            // Acquire: pairs with another thread's exchange below.
            let latest = self.latest.load(Ordering::Acquire);
            if let Some(own) = self.if_own(latest) {
                return own;
            }
            let pointer = Box::into_raw(new);
            // Release: pairs with the loads here and in `get`. Relaxed: a failure leads to another load.
            let exchanged = self.latest.compare_exchange(latest, pointer, Ordering::Release, Ordering::Relaxed);
            if exchanged.is_ok() {
                // SAFETY: the cell owns it now.
                return unsafe { &(*pointer).value };
            }
            // SAFETY: no other thread has seen it.
            new = unsafe { Box::from_raw(pointer) };
        }
    }
}

impl<T> Drop for ProcessLocal<T> {
    fn drop(&mut self) {
        if self.get().is_some() {
            // SAFETY: it came from `Box::into_raw`, and nothing borrows the cell any more.
            drop(unsafe { Box::from_raw(*self.latest.get_mut()) });
        }
    }
}

/// An object that a forked child opens again at its first use.
pub struct Reopening<T> {
    /// Has `None` in a process that has closed it without using it.
    local: ProcessLocal<Option<T>>,
    reopen: Box<dyn Fn() -> Result<T> + Send + Sync>,
    /// A child inherits this, so what is closed stays closed.
    is_closed: AtomicBool,
}

impl<T> Reopening<T> {
    /// Calls `open` now, and again in each child that uses the object.
    pub fn open(open: impl Fn() -> Result<T> + Send + Sync + 'static) -> Result<Self> {
        Ok(Self::new(catch(&open)?, open))
    }

    /// Takes this process's object. Only children call `reopen`.
    pub fn new(object: T, reopen: impl Fn() -> Result<T> + Send + Sync + 'static) -> Self {
        let local = ProcessLocal::empty();
        local.set_if_empty(Some(object));
        Self { local, reopen: Box::new(reopen), is_closed: AtomicBool::new(false) }
    }

    /// This process's object, if it has opened one.
    #[inline]
    pub fn opened(&self) -> Option<&T> {
        self.local.get()?.as_ref()
    }

    /// This process's object. If opening it fails, the next call tries again.
    #[inline]
    pub fn get(&self) -> Result<&T> {
        match self.opened() {
            Some(object) => Ok(object),
            None => self.open_in_child(),
        }
    }

    #[cold]
    fn open_in_child(&self) -> Result<&T> {
        // Relaxed: the cell decides a race with `stop_reopening`.
        if self.is_closed.load(Ordering::Relaxed) {
            return Err(Error::closed());
        }
        let object = catch(&self.reopen)?;
        self.local.set_if_empty(Some(object)).as_ref().ok_or_else(Error::closed)
    }

    /// The first step of closing. Returns this process's object, if there is one to close.
    pub fn stop_reopening(&self) -> Option<&T> {
        // Relaxed: the cell decides a race with `open_in_child`.
        self.is_closed.store(true, Ordering::Relaxed);
        // Filling an empty cell with `None` keeps another thread from opening the object afterwards.
        self.local.set_if_empty(None).as_ref()
    }
}
