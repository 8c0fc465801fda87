//! Printing: results to stdout, everything else to stderr, and a reader that goes away is no error.
//!
//! **Why not `println!`.** It panics when the pipe is closed (`ordain config show .. | head -1`). Here the caller gets
//! [`Broken`], which `?` turns into a silent, successful exit, so that destructors still run (and stop a demo's
//! servers).
//! **Invariants.** A line is written whole, with its newline, in one call. No control character of a name, an argument
//! or a file reaches a terminal: it is written as JSON writes it, `\u001b`, so that JSON stays JSON.

use std::borrow::Cow;
use std::ffi::OsStr;
use std::fmt;
use std::io::{self, Write as _};
use std::path::Path;

use ordain_recovery::Notices;
use ordain_recovery::backup::file::is_standard;
use tracing::Level;

pub(crate) mod journald;
pub(crate) mod table;
pub(crate) mod transaction;

/// Why a write to stdout failed.
#[derive(Debug, thiserror::Error)]
pub enum Broken {
    /// The reader has gone: nothing more to do, and not an error.
    #[error("stdout: the reader has closed the pipe")]
    Closed,
    /// Anything else, such as a full disk.
    #[error("stdout: {0}: send the output elsewhere")]
    Failed(#[source] io::Error),
}

impl From<io::Error> for Broken {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::BrokenPipe { Self::Closed } else { Self::Failed(error) }
    }
}

/// Writes one line of results to stdout.
///
/// # Errors
/// If the write fails; a command should propagate it with `?`.
pub fn line(text: impl fmt::Display) -> Result<(), Broken> {
    write_stdout(format!("{}\n", plain(&text.to_string(), &['\t'])).as_bytes())
}

/// Writes text of any number of lines to stdout.
///
/// # Errors
/// If the write fails; a command should propagate it with `?`.
pub fn text(text: impl fmt::Display) -> Result<(), Broken> {
    write_stdout(plain(&text.to_string(), &['\t', '\n']).as_bytes())
}

/// Passes on the result of a write, for a command whose exit status is a verdict. A reader that has gone must not
/// turn that verdict into a success.
pub(crate) fn before_verdict(written: Result<(), Broken>) -> Result<(), Broken> {
    match written {
        Err(Broken::Closed) => Ok(()),
        other => other,
    }
}

/// Writes one line to stderr: a warning, progress, what was done. If nobody can read it, it is dropped.
pub fn note(text: impl fmt::Display) {
    write_stderr(&plain(&text.to_string(), &['\t']));
}

/// As [`note`], and the journal of systemd gets it as an error.
pub(super) fn error(text: impl fmt::Display) {
    note_at(Level::ERROR, &text.to_string());
}

/// As [`error`], for a message that is meant to have several lines.
pub(super) fn error_lines(text: impl fmt::Display) {
    text.to_string().lines().for_each(error);
}

/// As [`note`], and the journal of systemd gets it as a warning.
pub(super) fn warning(text: impl fmt::Display) {
    note_at(Level::WARN, &text.to_string());
}

/// Prints what a backup or a restore finds on its way.
pub(crate) const NOTICES: Notices = Notices(|level, text| match level {
    ordain_recovery::Level::Note => note(format_args!("ordain: {text}")),
    ordain_recovery::Level::Warning => warning(format_args!("ordain: warning: {text}")),
});

/// Prints the result of a command that has written `file`, where it does not end up in that.
pub(crate) fn result_beside(file: &Path, result: impl fmt::Display) -> Result<(), Broken> {
    if is_standard(file) {
        notes(result);
        return Ok(());
    }
    text(format_args!("{result}\n"))
}

fn note_at(level: Level, text: &str) {
    let line = plain(text, &['\t']);
    if journald::is_stderr() {
        write_stderr(&String::from_utf8_lossy(&journald::marked(level, line.as_bytes())));
    } else {
        write_stderr(&line);
    }
}

/// Writes several lines to stderr, as [`note`] does one.
pub fn notes(text: impl fmt::Display) {
    write_stderr(&plain(&text.to_string(), &['\t', '\n']));
}

fn write_stderr(text: &str) {
    // There is nowhere left to report a failure.
    let _ = io::stderr().lock().write_all(format!("{text}\n").as_bytes());
}

fn write_stdout(text: &[u8]) -> Result<(), Broken> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(text)?;
    Ok(stdout.flush()?)
}

/// A file's name, or a line that has one, for a text of several lines. There, a line break in the name must
/// not begin a line.
pub(super) fn name(path: impl AsRef<Path>) -> String {
    one_line(path.as_ref().display())
}

/// Text as it is written in HTML, on one line.
pub(super) fn escaped(text: &str) -> String {
    let line = ordain_hist::plot::plain(text);
    line.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

/// Text from a file or its name, for use within one line of [`text`]: it can begin no line or column of its own.
pub(super) fn one_line(text: impl fmt::Display) -> String {
    plain(&text.to_string(), &[]).into_owned()
}

/// A word of a command, as a shell takes it.
pub(super) fn quoted(word: &(impl AsRef<OsStr> + ?Sized)) -> String {
    ordain_types::shell::word(word.as_ref().as_encoded_bytes())
}

/// Breaks `text` at its spaces into lines of at most `width` characters. A longer word gets a line of its own.
pub(super) fn wrap(text: &str, width: usize) -> Vec<Cow<'_, str>> {
    textwrap::wrap(text, wrapping(width).break_words(false))
}

/// Options that break a line only at a space. A break at a hyphen would split flags and names.
pub(super) fn wrapping(width: usize) -> textwrap::Options<'static> {
    textwrap::Options::new(width).word_splitter(textwrap::WordSplitter::NoHyphenation)
}

/// Escapes every control character except those in `kept`.
fn plain<'t>(text: &'t str, kept: &[char]) -> Cow<'t, str> {
    let needs_escape = |c: char| c.is_control() && !kept.contains(&c);
    if !text.contains(needs_escape) {
        return Cow::Borrowed(text);
    }
    let mut plain = String::with_capacity(text.len() + 16);
    for c in text.chars() {
        match c {
            '\n' if needs_escape(c) => plain.push_str("\\n"),
            c if needs_escape(c) => plain.push_str(&format!("\\u{:04x}", u32::from(c))),
            c => plain.push(c),
        }
    }
    Cow::Owned(plain)
}

#[cfg(test)]
mod tests {
    use super::plain;

    #[test]
    fn control_characters_are_spelled_out_and_all_else_is_left() {
        assert_eq!(plain("\x1b[31mred\r\n", &['\n']), "\\u001b[31mred\\u000d\n");
        assert_eq!(plain("two\nlines\u{9b}0m\x7f\t", &['\t']), "two\\nlines\\u009b0m\\u007f\t");
        assert_eq!(plain("Zürich, 5 µs, 日本", &[]), "Zürich, 5 µs, 日本");
        // Inside a JSON string the escape decodes to the same character.
        let json = serde_json::to_string("a\u{9b}\x7fb").unwrap();
        assert_eq!(serde_json::from_str::<String>(&plain(&json, &[])).unwrap(), "a\u{9b}\x7fb");
    }
}
