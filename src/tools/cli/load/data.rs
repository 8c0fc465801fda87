//! Reads the user's data for `--data-from`: the lines of a file, or the files of a directory.
//!
//! **Why all at once.** A disk must not delay a request, and a mistake is found before anything is sent.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use ordain_os::text;
use ordain_types::LONG_DATA_MAX;
use ordain_workload::load::{LinesError, Payloads};

use crate::error::Error;

const FLAG: &str = "--data-from";
/// The most that is read. The input may be endless.
const BYTES_MAX: usize = 256 << 20;

/// The data of one transaction after the other. There is at least one, and each fits a transaction.
pub(super) fn read(path: &Path) -> Result<Payloads, Error> {
    let all = if path.is_dir() { files(path)? } else { lines(path)? };
    if all.is_empty() {
        return Err(invalid(path, "the input is empty; provide at least one payload"));
    }
    Ok(all)
}

/// The lines without their ends. Blank lines are left out.
fn lines(path: &Path) -> Result<Payloads, Error> {
    let opened = File::open(path).and_then(text::decode);
    // Nothing shows which bytes the service expects, and binary lines can pass for UTF-16.
    if opened.as_ref().is_ok_and(text::Text::is_utf16) {
        return Err(invalid(
            path,
            "the file looks like UTF-16; save it as UTF-8, or use a directory for binary payloads",
        ));
    }
    let opened = opened.map_err(|cause| unreadable(path, &cause))?;
    Payloads::of_lines(opened, BYTES_MAX).map_err(|error| match error {
        LinesError::Unreadable(cause) => unreadable(path, &cause),
        LinesError::TooMuch => too_much(path),
        LinesError::Long { number, bytes } => {
            invalid(path, &format!("line {number} has {bytes} bytes, but a payload can have at most {LONG_DATA_MAX}"))
        }
    })
}

/// The contents of a directory's files, in the order of their names. Hidden files are those of editors and the like.
fn files(dir: &Path) -> Result<Payloads, Error> {
    let entries = fs::read_dir(dir).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let entries = entries.map_err(|cause| unreadable(dir, &cause))?;
    let visible = entries.iter().filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
    let mut paths: Vec<_> = visible.map(fs::DirEntry::path).filter(|path| path.is_file()).collect();
    paths.sort();
    let mut all = Payloads::default();
    let mut bytes = 0;
    for path in paths {
        let data = read_up_to(File::open(&path), &path, LONG_DATA_MAX + 1)?;
        if data.len() > LONG_DATA_MAX {
            return Err(invalid(
                &path,
                &format!("the file is too large; a payload can have at most {LONG_DATA_MAX} bytes"),
            ));
        }
        bytes += data.len();
        if bytes > BYTES_MAX {
            return Err(too_much(dir));
        }
        all.push(&data);
    }
    Ok(all)
}

fn read_up_to(opened: io::Result<impl Read>, path: &Path, most: usize) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    let read = opened.and_then(|input| input.take(most as u64).read_to_end(&mut bytes));
    read.map_err(|cause| unreadable(path, &cause))?;
    Ok(bytes)
}

fn unreadable(path: &Path, cause: &io::Error) -> Error {
    if cause.kind() == io::ErrorKind::NotFound { invalid(path, "no such file") } else { Error::file(FLAG, path, cause) }
}

fn too_much(path: &Path) -> Error {
    invalid(
        path,
        &format!(
            "the payloads exceed {} MiB in total; provide fewer, and the load test will repeat them",
            BYTES_MAX >> 20
        ),
    )
}

fn invalid(path: &Path, why: &str) -> Error {
    Error::usage(format!("{FLAG} {}: {why}", path.display()))
}
