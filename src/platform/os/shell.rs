//! Writes paths into the commands that messages suggest.

use std::path::Path;

/// The path as one word that a shell passes on unchanged, and that no program takes for an option.
#[must_use]
pub fn path(path: impl AsRef<Path>) -> String {
    let bytes = path.as_ref().as_os_str().as_encoded_bytes();
    // A dash alone stands for the standard input or output, and must stay so.
    let looks_like_option = bytes.starts_with(b"-") && bytes.len() > 1;
    let prefix: &[u8] = if looks_like_option { b"./" } else { b"" };
    ordain_types::shell::word(&[prefix, bytes].concat())
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_path_is_neither_an_option_nor_a_command() {
        for (name, word) in [("a/b", "a/b"), ("-rf", "./-rf"), ("-", "-"), ("--a $(b)", "'./--a $(b)'")] {
            assert_eq!(super::path(name), word);
        }
    }
}
