//! `ordain_config` and `ordain_options`.
use std::ffi::{CString, OsStr, c_char, c_void};
use std::mem::MaybeUninit;
use std::os::unix::ffi::OsStrExt as _;

use ordain_binding::ordain::{Connector, Identity, Instance, Options, Span};
use ordain_binding::{ClientOptions, Code, Error, Result};

use crate::{optional_c_str, required, text};

#[repr(C)]
pub struct Config {
    servers: *const c_char,
    key_file: *const c_char,
    timeout_ms: u32,
    in_flight_max: u32,
}

/// It grows only at its end, without padding, by fields whose default is zero.
#[repr(C)]
pub struct COptions {
    size: usize,
    flags: usize,
    on_warning: Option<unsafe extern "C" fn(*mut c_void, *const c_char)>,
    context: *mut c_void,
    instance: u64,
    silence_limit_ms: u64,
    behind: *const c_char,
}

const FOLLOW_NAMES: usize = 1;
const IN_ORDER: usize = 2;
const LONG_OUTCOMES: usize = 4;
const REOPEN_AFTER_FORK: usize = 8;
const LONG_DATA: usize = 16;
/// A larger size is not that of a later release, but was never set.
const SIZE_MAX: usize = 4_096;

impl COptions {
    /// Reads the options of a program that was built against this header, an older or a newer one.
    unsafe fn read(options: *const Self) -> Result<Self> {
        let mut bytes: &[u8] = &[];
        // SAFETY: the caller's options begin with their size.
        if let Some(&size) = unsafe { options.cast::<usize>().as_ref() } {
            if !(1..=SIZE_MAX).contains(&size) || !size.is_multiple_of(size_of::<usize>()) {
                return Err(Error::argument(format_args!("options.size is {size}; set it to sizeof(ordain_options)")));
            }
            // SAFETY: they have that many bytes.
            bytes = unsafe { std::slice::from_raw_parts(options.cast(), size) };
        }
        // An older program's struct is shorter, and the rest counts as zero. A newer one's extra fields must be zero.
        let (prefix, unknown) = bytes.split_at(bytes.len().min(size_of::<Self>()));
        let mut known = MaybeUninit::<Self>::zeroed();
        // SAFETY: the prefix fits, and zeros are valid in every field that it leaves out.
        let known = unsafe {
            known.as_mut_ptr().cast::<u8>().copy_from(prefix.as_ptr(), prefix.len());
            known.assume_init()
        };
        let unknown_flags = known.flags & !(FOLLOW_NAMES | IN_ORDER | LONG_OUTCOMES | REOPEN_AFTER_FORK | LONG_DATA);
        if unknown_flags != 0 || unknown.iter().any(|byte| *byte != 0) {
            let text = "this version of libordain does not support one of the options that you set; upgrade the \
                library, or leave the options that were added in later versions at zero";
            return Err(Error::new(Code::Unsupported, text));
        }
        Ok(known)
    }
}

pub(crate) struct Settings {
    pub(crate) connector: Connector,
    pub(crate) client: Options,
    pub(crate) silence_limit: Option<Span>,
    pub(crate) takes_long_data: bool,
    pub(crate) takes_long_outcomes: bool,
    pub(crate) reopens_after_fork: bool,
}

pub(crate) unsafe fn read_settings(config: Option<&Config>, options: *const COptions) -> Result<Settings> {
    let config = required(config, "config")?;
    // SAFETY: the caller's promise.
    let servers = unsafe { text(config.servers, "config.servers") }?;
    // SAFETY: the caller's promise.
    let options = unsafe { COptions::read(options) }?;
    // SAFETY: the caller's promise.
    let key_file = unsafe { optional_c_str(config.key_file) };
    let key_file = required(key_file, "config.key_file")?;
    let identity = Identity::read(OsStr::from_bytes(key_file.to_bytes()).as_ref())?;
    let resolve = if options.flags & FOLLOW_NAMES == 0 { Connector::without_threads } else { Connector::new };
    let mut connector = resolve(servers, &identity)?.with_instance(Instance::new(options.instance));
    if options.flags & IN_ORDER != 0 {
        connector = connector.in_order();
    }
    if !options.behind.is_null() {
        // SAFETY: the caller's promise.
        connector = connector.behind(unsafe { text(options.behind, "options.behind") }?)?;
    }
    // Programs size their buffers by ORDAIN_DATA_MAX, so none may be handed more unasked.
    let takes_long_data = options.flags & LONG_DATA != 0;
    if !takes_long_data {
        connector = connector.without_long_data();
    }
    if let Some(handler) = options.on_warning {
        // The closure must be `Send`, which a pointer is not.
        let context = options.context.expose_provenance();
        connector = connector.on_warning(move |warning| {
            let warning = CString::new(warning).unwrap_or_default();
            // SAFETY: the caller's function and context outlive the object.
            unsafe { handler(std::ptr::with_exposed_provenance_mut(context), warning.as_ptr()) }
        });
    }
    let client = ClientOptions { timeout_ms: config.timeout_ms.into(), in_flight_max: config.in_flight_max as usize };
    let limit_ns = options.silence_limit_ms.saturating_mul(1_000_000);
    let silence_limit = (limit_ns > 0).then_some(Span::new(limit_ns));
    let takes_long_outcomes = options.flags & LONG_OUTCOMES != 0;
    let reopens_after_fork = options.flags & REOPEN_AFTER_FORK != 0;
    Ok(Settings {
        connector,
        client: client.into(),
        silence_limit,
        takes_long_data,
        takes_long_outcomes,
        reopens_after_fork,
    })
}
