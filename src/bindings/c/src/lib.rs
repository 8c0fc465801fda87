//! `libordain`. `include/ordain.h` declares these functions and types, and says what each does.
//!
//! **Safety.** Pointers are NULL, or valid as the header says. `Option<&T>` and `Option<Box<T>>` are such pointers.
#![expect(missing_docs, reason = "the header is the documentation")]

mod client;
mod config;
mod object;
mod outcomes;
mod reading;
mod registry;

use std::ffi::{CStr, c_char, c_int};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd as _};
use std::time::Duration;

use ordain_binding::ordain::TxId;
use ordain_binding::{Code, Error, Fact, Result, catch};

/// Where a function writes a result.
type Out<'a, T> = Option<&'a mut MaybeUninit<T>>;

const TEXT_LEN: usize = 502;
/// Callers allocate the error, so it cannot grow. Two facts, each a number and 8 bytes, lie behind the end of its text.
const FACTS_AT: usize = TEXT_LEN - 2 * FACT_LEN;
const FACT_LEN: usize = 9;

#[repr(C)]
pub struct CError {
    code: c_int,
    participant: u32,
    may_have_place: bool,
    retry: bool,
    text: [u8; TEXT_LEN],
}

impl From<&Error> for CError {
    fn from(error: &Error) -> Self {
        // Callers allocate the error, so it cannot grow. Facts take the end of the text's buffer: each has one byte for
        // its kind, and eight for its value.
        let room = if error.facts.is_empty() { TEXT_LEN } else { FACTS_AT };
        let mut text = [0; TEXT_LEN];
        // One byte is left for the zero that ends the text.
        let len = error.text.floor_char_boundary(room - 1);
        text[..len].copy_from_slice(&error.text.as_bytes()[..len]);
        let (slots, _) = text[FACTS_AT..].as_chunks_mut::<FACT_LEN>();
        for (slot, (fact, value)) in slots.iter_mut().zip(&error.facts) {
            slot[0] = *fact as u8;
            slot[1..].copy_from_slice(&value.to_ne_bytes());
        }
        let Error { code, may_have_place, retry, participant, .. } = *error;
        Self { code: code as c_int, participant: participant.unwrap_or(0), may_have_place, retry, text }
    }
}

/// Runs the body of a function, and returns its code.
#[inline]
fn report(out: Out<'_, CError>, call: impl FnOnce() -> Result<()>) -> c_int {
    let Err(error) = catch(call) else { return 0 };
    if let Some(out) = out {
        out.write((&error).into());
    }
    error.code as c_int
}

/// Refuses an argument that is NULL.
#[inline]
fn required<T>(pointer: Option<T>, name: &str) -> Result<T> {
    pointer.ok_or_else(|| Error::argument(format_args!("{name} is NULL")))
}

/// Sets a pointer that is returned to NULL, so that it is defined after any failure.
#[inline]
fn set_to_null<'a, T>(out: Out<'a, *const T>, name: &str) -> Result<&'a mut *const T> {
    Ok(required(out, name)?.write(std::ptr::null()))
}

unsafe fn slice<'a, T>(pointer: *const T, len: usize, name: &str) -> Result<&'a [T]> {
    if len == 0 {
        return Ok(&[]);
    }
    if pointer.is_null() {
        return required(None, name);
    }
    // SAFETY: the caller's array has `len` elements.
    Ok(unsafe { std::slice::from_raw_parts(pointer, len) })
}

unsafe fn optional_c_str<'a>(pointer: *const c_char) -> Option<&'a CStr> {
    // SAFETY: the caller's strings end with a zero.
    (!pointer.is_null()).then(|| unsafe { CStr::from_ptr(pointer) })
}

fn utf8<'a>(text: &'a CStr, name: &str) -> Result<&'a str> {
    text.to_str().map_err(|_| Error::argument(format_args!("{name} is not UTF-8")))
}

/// A string argument, which must be UTF-8 and not NULL.
unsafe fn text<'a>(pointer: *const c_char, name: &str) -> Result<&'a str> {
    // SAFETY: the caller's promise.
    let string = unsafe { optional_c_str(pointer) };
    utf8(required(string, name)?, name)
}

#[repr(C)]
pub struct Earlier {
    order: u64,
    tx: [u8; 16],
}

#[repr(C)]
pub struct Part {
    id: u32,
    seq: u64,
    history: *const Earlier,
    history_count: usize,
}

#[repr(C)]
pub struct Wait {
    fd: c_int,
    timeout_ms: c_int,
}

impl Wait {
    /// Rounds the time up, or a loop would spin through the last millisecond.
    fn of(socket: &impl AsFd, sleep_max: Option<Duration>) -> Self {
        let millis = |sleep: Duration| c_int::try_from(sleep.as_nanos().div_ceil(1_000_000)).unwrap_or(c_int::MAX);
        Self { fd: socket.as_fd().as_raw_fd(), timeout_ms: sleep_max.map_or(-1, millis) }
    }
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_code_name(code: c_int) -> *const c_char {
    let known = Code::ALL.iter().find(|known| **known as c_int == code);
    let name = match known {
        Some(known) => known.name(),
        None if code == 0 => c"ok",
        None => c"unknown",
    };
    name.as_ptr()
}

/// # Safety
/// As the crate's comment says.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_error_fact(error: Option<&CError>, name: *const c_char, value: Out<'_, u64>) -> bool {
    // SAFETY: the caller's promise.
    let name = unsafe { optional_c_str(name) }.map(CStr::to_bytes);
    let fact = Fact::ALL.into_iter().find(|fact| Some(fact.name().as_bytes()) == name);
    let (Some(error), Some(fact)) = (error, fact) else { return false };
    // The text of an error without facts may reach into their slots.
    if error.text[FACTS_AT - 1] != 0 {
        return false;
    }
    let (slots, _) = error.text[FACTS_AT..].as_chunks::<FACT_LEN>();
    let Some([_, bytes @ ..]) = slots.iter().find(|slot| slot[0] == fact as u8) else { return false };
    if let Some(value) = value {
        value.write(u64::from_ne_bytes(*bytes));
    }
    true
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_random_tx_id(tx: Out<'_, [u8; 16]>, error: Out<'_, CError>) -> c_int {
    report(error, || {
        required(tx, "tx")?.write(TxId::random()?.bytes());
        Ok(())
    })
}
