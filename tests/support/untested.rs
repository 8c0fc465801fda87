//! The one way in which a test may leave out what this machine cannot do.
use std::io::Write as _;

/// Says that a check is left out, and how to fix that. Fails instead if `ORDAIN_TEST_REQUIRED` is set, as in `.ci/run`.
#[track_caller]
pub fn not_tested(why: &str) {
    assert!(std::env::var_os("ORDAIN_TEST_REQUIRED").is_none(), "ORDAIN_TEST_REQUIRED is set, but {why}");
    let test = std::thread::current().name().unwrap_or("a test").to_owned();
    // Write directly, because the print macros are captured when a test passes.
    drop(std::io::stderr().write_all(format!("\nNOT TESTED: {test}: {why}\n").as_bytes()));
}
