//! What the caller's pointers lead to: a part for one thread at a time, and a part by which any thread interrupts it.
use std::cell::UnsafeCell;

use ordain_binding::ordain::Interrupter;
use ordain_binding::{Code, Error, Guarded, Result};

use crate::{Out, given};

pub struct Object<T, R> {
    interrupter: Interrupter,
    /// The Rust object, and what its last call has returned by pointer.
    own: UnsafeCell<(Guarded<T>, R)>,
}

impl<T, R: Default> Object<T, R> {
    /// Hands a new object to the caller.
    pub(crate) fn create(out: Out<'_, Option<Box<Self>>>, name: &str, open: impl FnOnce() -> Result<T>) -> Result<()> {
        Self::create_with(out, name, || Ok((open()?, R::default())))
    }

    pub(crate) fn create_with(
        out: Out<'_, Option<Box<Self>>>,
        name: &str,
        open: impl FnOnce() -> Result<(T, R)>,
    ) -> Result<()> {
        let out = given(out, name)?.write(None);
        let (object, returned) = open()?;
        let own = UnsafeCell::new((Guarded::open(|| Ok(object))?, returned));
        *out = Some(Box::new(Self { interrupter: Interrupter::new()?, own }));
        Ok(())
    }

    #[inline]
    pub(crate) fn with<V>(&self, call: impl FnOnce(&mut T, &mut R) -> Result<V>) -> Result<V> {
        // SAFETY: the header allows one call at a time.
        let (guarded, returned) = unsafe { &mut *self.own.get() };
        guarded.with(|object| call(object, returned))
    }

    /// Like [`Self::with`]. If the call `may_wait`, an interrupt ends it, also one that came before.
    #[inline]
    pub(crate) fn waiting<V>(&self, may_wait: bool, call: impl FnOnce(&mut T, &mut R) -> Result<V>) -> Result<V> {
        if !may_wait {
            return self.with(call);
        }
        if self.interrupter.take() {
            let mut error = Error::new(Code::Interrupted, "interrupted before the call began");
            error.retry = true;
            return Err(error);
        }
        self.interrupter.watch(|| self.with(call))
    }

    pub(crate) unsafe fn interrupt(object: *const Self) {
        // SAFETY: the object is open. The clone outlives it if the thread that wakes closes it at once.
        if let Some(interrupter) = unsafe { object.as_ref() }.map(|object| object.interrupter.clone()) {
            interrupter.interrupt();
        }
    }
}
