//! Paths that released programs use. Unit tests are built without them, so our own code cannot.

pub use crate::serve::log;

/// `ordain manual`, with the signature of the other commands.
///
/// # Errors
/// If a file cannot be written.
pub fn run_manual(args: &crate::manual::Args) -> Result<std::process::ExitCode, crate::error::Error> {
    crate::manual::run(args, crate::definition())
}

#[doc(hidden)]
impl crate::status::report::Report {
    #[must_use]
    pub fn untold(id: u8, servers: usize, why: &'static str) -> Self {
        Self::unavailable(id, servers, why)
    }
}
