//! Runs a program to its end, and checks what it has printed.
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use serde_json::Value;

/// This build's program, or the one whose absolute path is in `ORDAIN_TEST_PROGRAM`, such as the build that ships.
pub fn ordain() -> Command {
    crate::wait::note_program();
    let named = std::env::var_os("ORDAIN_TEST_PROGRAM").or_else(|| std::env::var_os("CARGO_BIN_EXE_ordain"));
    Command::new(named.map_or_else(built_program, PathBuf::from))
}

/// Cargo puts tests and examples one folder below programs.
pub fn built_program() -> PathBuf {
    std::env::current_exe().unwrap().parent().unwrap().with_file_name("ordain")
}

/// Sends a signal, such as `-TERM`, to these processes with one command.
#[track_caller]
pub fn signal(signal: &str, pids: impl IntoIterator<Item = u32>) {
    printed(Command::new("kill").arg(signal).args(pids.into_iter().map(|pid| pid.to_string())));
}

/// The standard output of a command that must succeed.
#[track_caller]
pub fn printed(command: &mut Command) -> String {
    Run::of(command).printed()
}

/// A command that has ended.
#[derive(Debug)]
pub struct Run {
    command: String,
    /// `None` if a signal has ended it.
    pub status: Option<i32>,
    pub out: String,
    pub err: String,
}

impl Run {
    pub fn of(command: &mut Command) -> Self {
        let output = command.output().unwrap();
        Self::new(command, output)
    }

    /// Runs a command that finds `input` in a pipe.
    pub fn with_input(command: &mut Command, input: &[u8]) -> Self {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(input).unwrap();
        Self::new(command, child.wait_with_output().unwrap())
    }

    fn new(command: &Command, output: Output) -> Self {
        Self {
            command: format!("{command:?}"),
            status: output.status.code(),
            out: String::from_utf8(output.stdout).unwrap(),
            err: String::from_utf8(output.stderr).unwrap(),
        }
    }

    pub fn is_success(&self) -> bool {
        self.status == Some(0)
    }

    /// All that it has printed, on either stream.
    pub fn said(&self) -> String {
        format!("{}{}", self.out, self.err)
    }

    /// Checks that it has succeeded, and returns its standard output.
    #[track_caller]
    pub fn printed(self) -> String {
        self.expect(0, "");
        self.out
    }

    /// Checks the exit status, and that either stream has these words. Returns both streams.
    #[track_caller]
    pub fn expect(&self, status: i32, words: &str) -> String {
        self.expect_in(self.said(), status, words)
    }

    /// Checks the exit status, and that the standard error has these words. Returns that stream.
    #[track_caller]
    pub fn expect_err(&self, status: i32, words: &str) -> String {
        self.expect_in(self.err.clone(), status, words)
    }

    #[track_caller]
    fn expect_in(&self, text: String, status: i32, words: &str) -> String {
        assert!(
            self.status == Some(status) && text.contains(words),
            "{}: expected status {status} and `{words}`, but got {:?}:\n{}",
            self.command,
            self.status,
            self.said()
        );
        text
    }

    /// The one JSON value that it has printed, whatever its exit status.
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.out).unwrap_or_else(|cause| panic!("{cause}: {self:?}"))
    }
}
