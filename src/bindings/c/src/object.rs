//! What the caller's pointers lead to: a part for one thread at a time, and a part by which any thread interrupts it.
use std::cell::UnsafeCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ordain_binding::ordain::Interrupter;
use ordain_binding::{Code, Error, Guarded, ProcessLocal, Reopening, Result};

use crate::config::Settings;

pub struct Object<T, R> {
    interrupts: Arc<Interrupts>,
    state: Reopening<UnsafeCell<State<T, R>>>,
}

struct State<T, R> {
    object: Guarded<T>,
    /// What the last call has returned by pointer.
    returned: R,
}

struct Interrupts {
    /// A child that shared its parent's would take the datagrams that are to wake the parent.
    interrupter: ProcessLocal<Interrupter>,
    /// A child was interrupted before it had an interrupter.
    is_early: AtomicBool,
}

impl Interrupts {
    #[inline]
    fn interrupter(&self) -> Result<&Interrupter> {
        if let Some(interrupter) = self.interrupter.get() {
            return Ok(interrupter);
        }
        let interrupter = self.interrupter.set_if_empty(Interrupter::new()?);
        self.pass_on(interrupter);
        Ok(interrupter)
    }

    /// It is async-signal-safe.
    fn interrupt(&self) {
        // AcqRel: pairs with `pass_on`. Either that sees the flag, or this sees the new interrupter.
        self.is_early.swap(true, Ordering::AcqRel);
        if let Some(interrupter) = self.interrupter.get() {
            self.pass_on(interrupter);
        }
    }

    fn pass_on(&self, interrupter: &Interrupter) {
        // AcqRel: pairs with `interrupt`.
        let was_interrupted = self.is_early.swap(false, Ordering::AcqRel);
        if was_interrupted {
            interrupter.interrupt();
        }
    }
}

/// What an object has returned by pointer.
pub(crate) trait Returns: Default {
    /// Its state before the first call.
    fn new(_settings: &Settings) -> Self {
        Self::default()
    }
}

impl<T, R> Object<T, R> {
    /// Opens an object, which a forked child opens again if the settings say so.
    pub(crate) fn open(
        settings: Settings,
        open: impl Fn(&Settings) -> Result<T> + Send + Sync + 'static,
    ) -> Result<Box<Self>>
    where
        R: Returns,
    {
        let reopens = settings.reopens_after_fork;
        let open_state = move || {
            let object = Guarded::open(|| open(&settings))?;
            Ok(UnsafeCell::new(State { object, returned: R::new(&settings) }))
        };
        let state =
            if reopens { Reopening::open(open_state)? } else { Reopening::new(open_state()?, || Err(forked())) };
        let interrupts = Arc::new(Interrupts { interrupter: ProcessLocal::empty(), is_early: AtomicBool::new(false) });
        // A lack of descriptors is reported now, and not by the first wait.
        interrupts.interrupter()?;
        Ok(Box::new(Self { interrupts, state }))
    }

    #[inline]
    pub(crate) fn with<V>(&self, call: impl FnOnce(&mut T, &mut R) -> Result<V>) -> Result<V> {
        let state = self.state.get()?;
        // SAFETY: the header allows one call at a time.
        let State { object, returned } = unsafe { &mut *state.get() };
        object.with(|object| call(object, returned))
    }

    /// Like [`Self::with`], for a call that an interrupt ends, also one that came before.
    #[inline]
    pub(crate) fn waiting<V>(&self, call: impl FnOnce(&mut T, &mut R) -> Result<V>) -> Result<V> {
        let interrupter = self.interrupts.interrupter()?;
        let was_interrupted = interrupter.take();
        if was_interrupted {
            let mut error = Error::new(Code::Interrupted, "interrupted before the call began");
            error.retry = true;
            return Err(error);
        }
        interrupter.watch(|| self.with(call))
    }

    /// Like [`Self::waiting`], but a call that does not wait leaves an interrupt for the next one.
    #[inline]
    pub(crate) fn waiting_for<V>(&self, wait_ms: u32, call: impl FnOnce(&mut T, &mut R) -> Result<V>) -> Result<V> {
        if wait_ms == 0 { self.with(call) } else { self.waiting(call) }
    }

    pub(crate) unsafe fn interrupt(object: *const Self) {
        // SAFETY: the object is open. The clone outlives it if the thread that wakes closes it at once.
        if let Some(interrupts) = unsafe { object.as_ref() }.map(|object| Arc::clone(&object.interrupts)) {
            interrupts.interrupt();
        }
    }
}

fn forked() -> Error {
    let text = "this object belongs to the parent process; open a new one after fork. To reopen objects automatically, set \
         ORDAIN_REOPEN_AFTER_FORK (not supported for subscriptions)";
    Error::new(Code::Forked, text)
}
