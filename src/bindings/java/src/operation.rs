//! What the operations of all objects share.

use ordain_binding::{Error, Result};

/// The JVM handles signals on threads of its own.
pub(crate) fn no_check() -> Result<()> {
    Ok(())
}

pub(crate) fn unknown(operation: i32) -> Error {
    Error::argument(format_args!("operation {operation}: the jar and its native library do not match"))
}
