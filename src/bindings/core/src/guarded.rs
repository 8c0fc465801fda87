//! The guard around every object of a binding: it turns a panic, use after close and use after fork into errors.
use std::panic::{AssertUnwindSafe, catch_unwind};

pub(crate) use ordain_os::fork::Owner;

use crate::error::{Code, Error, Result};

/// Runs `call`, and turns a panic into an error. Whatever was in flight may have a place.
///
/// # Errors
/// That of `call`, or [`Code::Internal`].
pub fn catch<T>(call: impl FnOnce() -> Result<T>) -> Result<T> {
    catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref().copied());
        Err(internal(text.unwrap_or("a panic")))
    })
}

fn internal(what: &str) -> Error {
    let text = format_args!(
        "Ordain's client library has hit a bug ({what}); create a new object to replace this one, and please report \
         the bug"
    );
    Error::new(Code::Internal, text).undecided()
}

/// A client, subscription or reader that belongs to the process that made it.
#[derive(Debug)]
pub struct Guarded<T> {
    inner: Option<T>,
    owner: Owner,
    /// A call has not returned, so the state may be half changed.
    is_broken: bool,
}

impl<T> Guarded<T> {
    /// Guards what `open` returns.
    ///
    /// # Errors
    /// That of `open`, or [`Code::Internal`].
    pub fn open(open: impl FnOnce() -> Result<T>) -> Result<Self> {
        catch(|| Ok(Self { inner: Some(open()?), owner: Owner::claim(), is_broken: false }))
    }

    /// Calls the object.
    ///
    /// # Errors
    /// That of `call`, or [`Code::Forked`], [`Code::Closed`] or [`Code::Internal`].
    #[inline]
    pub fn with<R>(&mut self, call: impl FnOnce(&mut T) -> Result<R>) -> Result<R> {
        let is_usable = self.owner.is_me() && !self.is_broken;
        let inner = match &mut self.inner {
            Some(inner) if is_usable => inner,
            _ => return Err(self.why_not()),
        };
        // A panic leaves this set.
        self.is_broken = true;
        catch(|| {
            let result = call(inner);
            self.is_broken = false;
            result
        })
    }

    #[cold]
    fn why_not(&self) -> Error {
        if let Err(forked) = check_not_forked(&self.owner) {
            forked
        } else if self.inner.is_none() {
            Error::closed()
        } else {
            internal("an earlier call failed")
        }
    }

    /// Closes the object. A second call does nothing.
    pub fn close(&mut self) {
        let inner = self.inner.take();
        if self.owner.is_me() {
            // After a panic in closing, nothing is left to do.
            let _ = catch_unwind(AssertUnwindSafe(|| drop(inner)));
        } else {
            // Dropping it would end the parent's sessions or subscription.
            std::mem::forget(inner);
        }
    }
}

impl<T> Drop for Guarded<T> {
    fn drop(&mut self) {
        self.close();
    }
}

/// Fails in a child of the process that made `owner`.
pub(crate) fn check_not_forked(owner: &Owner) -> Result<()> {
    let text = "this object belongs to the parent process; open a new one after fork";
    if owner.is_me() { Ok(()) } else { Err(Error::new(Code::Forked, text)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn code<T>(result: Result<T>) -> Option<Code> {
        result.err().map(|error| error.code)
    }

    #[test]
    fn panic_is_an_error_and_so_is_every_later_call() -> Result<()> {
        let mut guarded = Guarded::open(|| Ok(1))?;
        assert_eq!(code(guarded.with(|_| Err::<(), _>(Error::argument("no")))), Some(Code::InvalidArgument));
        let error = guarded.with(|number| -> Result<()> { panic!("number {number}") }).expect_err("it panics");
        assert!(error.code == Code::Internal && error.may_have_place && error.text.contains("number 1"), "{error}");
        assert_eq!(code(guarded.with(|_| Ok(()))), Some(Code::Internal));
        guarded.close();
        assert_eq!(code(guarded.with(|_| Ok(()))), Some(Code::Closed));
        Ok(())
    }

    #[test]
    fn child_can_neither_use_nor_drop_its_parents_object() -> Result<()> {
        struct ExitsIfDropped(u32);
        impl Drop for ExitsIfDropped {
            fn drop(&mut self) {
                if self.0 != std::process::id() {
                    // SAFETY: ends the child.
                    unsafe { libc::_exit(2) }
                }
            }
        }
        let mut guarded = Guarded::open(|| Ok(ExitsIfDropped(std::process::id())))?;
        let mut status = -1;
        // SAFETY: the child ends without returning.
        unsafe {
            let child = libc::fork();
            if child == 0 {
                let is_refused = code(guarded.with(|_| Ok(()))) == Some(Code::Forked);
                drop(guarded);
                libc::_exit(i32::from(!is_refused));
            }
            libc::waitpid(child, &raw mut status, 0);
        }
        assert_eq!(status, 0);
        guarded.with(|_| Ok(()))
    }
}
