//! The secret that callers present as `Authorization: Bearer SECRET`.
//!
//! **Format.** The file has one secret, or two while one replaces the other, each on a line of its own.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE;
use ordain_keys::KeyError;
use ordain_os::{durable, text};

const SECRETS_MAX: usize = 2;
/// The fewest characters of a secret. The gateway does not slow down guessing, so the length must.
const LEN_MIN: usize = 16;

/// The secrets that a gateway accepts.
pub struct Secrets {
    /// Hashes compare in constant time, and their length gives nothing away.
    hashes: Vec<blake3::Hash>,
}

/// Why a file of secrets cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SecretError {
    /// The file cannot be read, or others can read it.
    #[error("{0}")]
    File(KeyError),
    /// The file is missing, or does not hold one or two secrets.
    #[error(
        "{}: {fault}. To generate a new secret, run `(umask 077; head -c 24 /dev/urandom | base64 > {})`",
        path.display(),
        ordain_os::shell::path(path)
    )]
    Invalid {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        fault: String,
    },
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secrets").finish_non_exhaustive()
    }
}

impl Secrets {
    /// Reads a file of secrets, which needs the permissions of a key file.
    ///
    /// # Errors
    /// If the file cannot be read, others can read it, or it does not hold one or two secrets.
    pub fn read(path: &Path) -> Result<Self, SecretError> {
        let invalid = |fault: String| SecretError::Invalid { path: path.to_owned(), fault };
        match ordain_keys::read_private(path, KeyError::Missing) {
            Ok(text) => {
                // The gateway answers a header that has a carriage return with a 400, and without any hint.
                if text.contains('\r') {
                    tracing::warn!(
                        "{}: the file has Windows line endings (CR LF). A script that reads the secret with `cat` must \
                         remove the carriage return",
                        path.display()
                    );
                }
                Self::parse(&text).map_err(invalid)
            }
            Err(KeyError::Missing(_)) => Err(invalid("no such file".to_owned())),
            Err(KeyError::NotText(_)) => Err(invalid("the file is not text, or is too long".to_owned())),
            Err(error) => Err(SecretError::File(error)),
        }
    }

    /// Writes a new file with a random secret, which only its owner can read.
    ///
    /// # Errors
    /// If the file exists, or cannot be written.
    pub fn create(path: &Path) -> io::Result<()> {
        let mut bytes = [0; 24];
        getrandom::fill(&mut bytes)?;
        durable::create_new(path, &format!("{}\n", URL_SAFE.encode(bytes)), 0o600)
    }

    fn parse(text: &str) -> Result<Self, String> {
        let secrets: Vec<&str> = text::lines(text).map(|(_, line)| line.trim()).collect();
        if !(1..=SECRETS_MAX).contains(&secrets.len()) {
            return Err(format!(
                "the file has {} lines, but needs one secret, or two during a rotation",
                secrets.len()
            ));
        }
        for secret in &secrets {
            if !secret.bytes().all(|byte| byte.is_ascii_graphic()) {
                return Err("a secret may contain only printable ASCII characters, and no spaces".to_owned());
            }
            if secret.len() < LEN_MIN {
                return Err(format!("a secret has {} characters, but needs at least {LEN_MIN}", secret.len()));
            }
        }
        Ok(Self { hashes: secrets.iter().map(|secret| blake3::hash(secret.as_bytes())).collect() })
    }

    /// Whether the value of an `Authorization` header has one of the secrets.
    pub(crate) fn accept(&self, authorization: &[u8]) -> bool {
        let Some((scheme, secret)) = authorization.split_at_checked("Bearer ".len()) else { return false };
        scheme.eq_ignore_ascii_case(b"Bearer ") && self.hashes.contains(&blake3::hash(secret.trim_ascii()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn either_secret_is_accepted_and_nothing_else() {
        let secrets = Secrets::parse("0123456789abcdef\r\n\n  the-next-secret-of-two \n").unwrap();
        for (header, is_accepted) in [
            ("Bearer 0123456789abcdef", true),
            ("bearer  the-next-secret-of-two", true),
            ("Bearer 0123456789abcde", false),
            ("Bearer 0123456789abcdef0", false),
            ("Basic  0123456789abcdef", false),
            ("0123456789abcdef", false),
            ("Bearer ", false),
            ("", false),
        ] {
            assert_eq!(secrets.accept(header.as_bytes()), is_accepted, "{header}");
        }
    }

    #[test]
    fn a_file_without_one_or_two_good_secrets_is_refused() {
        for (text, fault) in [
            ("\n", "has 0 lines"),
            ("a\nb\nc\n", "has 3 lines"),
            ("short", "has 5 characters"),
            ("name = shop-0123456789\nkey = 0123456789abcdef", "no spaces"),
        ] {
            let error = Secrets::parse(text).unwrap_err();
            assert!(error.contains(fault), "{text}: {error}");
        }
    }
}
