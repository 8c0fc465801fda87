//! Keys as files: the cluster key (32 bytes), the key of one principal, derived from it by name, and the key between a
//! principal and one participant, derived from that.
//!
//! Cluster key: 64 hexadecimal digits and a newline. Principal's key: two lines, `name = NAME` and `key = HEX`; the key
//! to a participant has a third, `participant = ID`. Empty lines and those that begin with `#` are skipped in all; any
//! other line is refused. A cluster's file may also have a second key and revoked principals: see [`keyring`].
//!
//! **Why text.** An operator can see, copy and compare it, and a truncated copy is noticed.
//! **Invariants.** A key file is created with mode 0600 and never overwritten; one that others can read is refused,
//! since a key that leaked is no key. Only root may let a group read one.
//! Neither kind of key is ever printed, `Debug` included.
//! **Limits.** A file of more than [`FILE_BYTES_MAX`] bytes is no key file.
//! **Not here**: how keys are derived, and what for (`wire::auth`).
#![expect(clippy::missing_errors_doc, reason = "an internal crate")]

use std::error::Error;
use std::hash::{BuildHasher as _, RandomState};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

use ordain_os::text;
#[cfg(feature = "server")]
use ordain_types::hex::Hex;
use ordain_types::{NodeId, Principal, hex};
use ordain_wire::auth::{self, ClusterKey, ForwardKey, KEY_LEN, NameError, PrincipalKey};
use ordain_wire::encryption::Nonces;

#[cfg(feature = "server")]
pub mod accepted;
#[cfg(feature = "aes-tag")]
pub mod aes_mac;
#[cfg(feature = "server")]
pub mod digest;
pub mod keyring;
pub mod regular;

/// Maximum size of a key file.
pub const FILE_BYTES_MAX: u64 = 32_768;

/// A new cluster key would cut a host off from a cluster that runs.
const ONLY_NEW: &str = "Do not generate a new cluster key with `ordain keygen` if the cluster already exists";

/// A mounted secret cannot be changed by the process that reads it.
const SHARING: &str = "Mode 440 is also accepted if root owns the file and this process is in the file's group (in \
    Kubernetes, set `defaultMode: 0440` and `fsGroup`)";

/// What can be wrong with a key file or a principal's name.
pub enum KeyError {
    /// No such file.
    Missing(PathBuf),
    /// No such file, for a principal.
    MissingPrincipal(PathBuf),
    /// Others have access, or a group has more than root may give it: reading.
    Exposed {
        /// The file.
        path: PathBuf,
        /// Its mode.
        mode: u32,
    },
    /// Wrong number of digits.
    Length {
        /// The file.
        path: PathBuf,
        /// Characters found.
        got: usize,
    },
    /// A character that is not a hexadecimal digit.
    Digit {
        /// The file.
        path: PathBuf,
        /// Which character, from 1.
        at: usize,
    },
    /// The file is not text, or is too long.
    NotText(PathBuf),
    /// The file holds a forwarding key for a participant, but the principal's own key is needed.
    OfParticipant(PathBuf),
    /// A principal's file without its two lines.
    Line {
        /// The file.
        path: PathBuf,
        /// What is missing.
        line: &'static str,
    },
    /// An unknown or repeated line.
    Surplus {
        /// The file.
        path: PathBuf,
        /// Which line, from 1.
        line: usize,
        /// What the file should contain.
        what: &'static str,
    },
    /// An invalid participant id.
    Participant {
        /// The file.
        path: PathBuf,
        /// The value in the file.
        value: String,
    },
    /// The file already exists.
    Exists(PathBuf),
    /// A name that is not allowed.
    Name(NameError),
    /// The file contains an invalid principal name.
    NameInFile {
        /// The file.
        path: PathBuf,
        /// What is wrong with the name.
        source: NameError,
    },
    /// An I/O error.
    Io {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
}

impl fmt::Display for KeyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing(path) => write!(
                f,
                "{}: no such key file; copy it from another host of the cluster. For a new cluster, create the key \
                 with `ordain keygen {}` and copy it to every host",
                path.display(),
                ordain_os::shell::path(path)
            ),
            Self::MissingPrincipal(path) => write!(
                f,
                "{}: no such key file; create the key with `ordain keygen --client NAME --config FILE {}` on a host of \
                 the cluster",
                path.display(),
                ordain_os::shell::path(path)
            ),
            Self::Exposed { path, mode } => write!(
                f,
                "{}: mode {mode:04o} gives other users access to the key; run `chmod 600 {}`. {SHARING}",
                path.display(),
                ordain_os::shell::path(path)
            ),
            Self::Length { path, got } => write!(
                f,
                "{}: the key has {got} characters, but must have 64 hexadecimal digits (32 bytes); copy the file \
                 again. {ONLY_NEW}",
                path.display()
            ),
            Self::Digit { path, at } => write!(
                f,
                "{}: character {at} is not a hexadecimal digit (a key has 64 hexadecimal digits); copy the file again. \
                 {ONLY_NEW}",
                path.display()
            ),
            Self::NotText(path) => write!(
                f,
                "{}: not a key file (a key file is UTF-8 or UTF-16 text of at most {FILE_BYTES_MAX} bytes); copy the \
                 file again. {ONLY_NEW}",
                path.display()
            ),
            Self::OfParticipant(path) => write!(
                f,
                "{}: this is a participant's key. It only verifies forwarded transactions, and cannot be used to \
                 connect to a server. Create a client key with `ordain keygen --client NAME --config FILE OUT`",
                path.display()
            ),
            Self::Line { path, line } => write!(
                f,
                "{}: not a client key file, because the line `{line} = ..` is missing; create a key file with \
                 `ordain keygen --client NAME --config FILE OUT`",
                path.display()
            ),
            Self::Surplus { path, line, what } => {
                write!(f, "{}:{line}: unexpected line: {what}; remove the line, or copy the file again", path.display())
            }
            Self::Participant { path, value } => write!(
                f,
                "{}: `participant = {value}` is invalid, because the id must be a whole number from 0 to 4294967295; \
                 create the file again with `ordain keygen --client NAME --participant ID --config FILE OUT`",
                path.display()
            ),
            Self::Exists(path) => write!(
                f,
                "{}: already exists and was not overwritten; remove it first, or choose another name",
                path.display()
            ),
            Self::Name(error) => write!(f, "{error}; choose another name"),
            Self::NameInFile { path, source } => write!(f, "{}: {source}; copy the file again", path.display()),
            Self::Io { path, source } => write!(f, "{}: {source}", path.display()),
        }
    }
}

impl Error for KeyError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Name(error) => Some(error),
            Self::NameInFile { source, .. } => Some(source),
            Self::Io { source, .. } => Some(source),
            _ => None,
        }
    }
}

ordain_types::error_from!(KeyError: Name(NameError));

ordain_types::debug_as_text!(KeyError);

impl KeyError {
    /// The underlying I/O error, if there is one.
    #[must_use]
    pub const fn io(&self) -> Option<&io::Error> {
        if let Self::Io { source, .. } = self { Some(source) } else { None }
    }
}

/// A new cluster key from the system's random numbers.
///
/// # Errors
/// If the system gives none.
pub fn generate() -> Result<ClusterKey, KeyError> {
    let mut bytes = [0; KEY_LEN];
    getrandom::fill(&mut bytes).map_err(|source| io_error(Path::new("getrandom"), source.into()))?;
    Ok(ClusterKey::from_bytes(bytes))
}

/// Nonces with a random start.
#[must_use]
pub fn nonces() -> Nonces {
    Nonces::starting_at(u128::from(random_bits()) << 64 | u128::from(random_bits()))
}

/// Random bits from the system. The process keeps no state for them, so a fork shares none with its parent.
#[must_use]
pub fn random_bits() -> u64 {
    // A sandbox may forbid the system call after the program has started. A fork inherits the hasher's keys, and in a
    // container may have a sibling's pid, so the time is hashed too.
    getrandom::u64()
        .unwrap_or_else(|_| RandomState::new().hash_one((std::process::id(), std::time::UNIX_EPOCH.elapsed().ok())))
}

/// Reads a cluster key, after checking the file's permissions.
///
/// # Errors
/// If it is missing, exposed, or not a key.
pub fn read_cluster(path: &Path) -> Result<ClusterKey, KeyError> {
    keyring::Keyring::read(path).map(|ring| *ring.current())
}

/// Writes a cluster key to a new file, mode 0600.
///
/// # Errors
/// If the file is there already or cannot be written.
#[cfg(feature = "server")]
pub fn create_cluster(path: &Path, key: &ClusterKey) -> Result<(), KeyError> {
    create_private(path, &format!("{}\n", Hex(key.expose())))
}

/// A client's identity: the name of a principal, and its key. `ordain keygen --client NAME` writes it to a file.
#[derive(Clone, Debug)]
pub struct Identity {
    name: String,
    principal: Principal,
    key: PrincipalKey,
}

/// The principal used by any client that has the cluster's configuration and key.
pub const LOCAL: &str = "local";

impl Identity {
    /// The principal called `name` in the cluster of `key`. The result is not valid if the principal was revoked.
    ///
    /// # Errors
    /// If `name` is not a valid principal name.
    pub fn derive(key: &ClusterKey, name: &str) -> Result<Self, KeyError> {
        let principal = auth::principal_id(name)?;
        Ok(Self { name: name.to_owned(), principal, key: key.principal(principal) })
    }

    /// Reads a principal's key file, after checking its permissions.
    ///
    /// # Errors
    /// If the file is missing, accessible to other users, or of another kind.
    pub fn read(path: &Path) -> Result<Self, KeyError> {
        let text = read_private(path, KeyError::MissingPrincipal)?;
        if line(path, &text, "participant").is_ok() {
            return Err(KeyError::OfParticipant(path.to_owned()));
        }
        let name = line(path, &text, "name")?;
        let principal = principal(path, name)?;
        let key = PrincipalKey::from_bytes(parse_hex(path, line(path, &text, "key")?)?);
        only_lines(
            path,
            &text,
            &["name", "key"],
            "a client key file must have one `name = ..` line and one `key = ..` line",
        )?;
        Ok(Self { name: name.to_owned(), principal, key })
    }

    /// Derives the forwarding key that this principal shares with `participant`.
    #[must_use]
    pub fn forwarding(&self, participant: NodeId) -> Forwarding {
        Forwarding {
            name: self.name.clone(),
            principal: self.principal,
            participant,
            key: self.key.forward(participant),
        }
    }

    /// Writes it to a new file, mode 0600.
    ///
    /// # Errors
    /// If the file is there already or cannot be written.
    #[cfg(feature = "server")]
    pub fn create(&self, path: &Path) -> Result<(), KeyError> {
        let name = &self.name;
        let key = Hex(self.key.expose());
        let head = "# A client key for an Ordain cluster: keep it secret.";
        create_private(path, &format!("{head}\nname = {name}\nkey = {key}\n"))
    }

    /// The principal's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The principal's id: the digest of its name.
    #[must_use]
    pub const fn principal(&self) -> Principal {
        self.principal
    }

    /// The principal's key.
    #[must_use]
    pub const fn key(&self) -> &PrincipalKey {
        &self.key
    }
}

/// The key that one Tx host shares with one participant, which uses it to verify that host's forwards.
#[derive(Clone, Debug)]
pub struct Forwarding {
    name: String,
    principal: Principal,
    participant: NodeId,
    key: ForwardKey,
}

impl Forwarding {
    /// Reads a forwarding key file, after checking its permissions.
    ///
    /// # Errors
    /// If the file is missing, accessible to other users, or of another kind.
    pub fn read(path: &Path) -> Result<Self, KeyError> {
        let text = read_private(path, KeyError::MissingPrincipal)?;
        let name = line(path, &text, "name")?;
        let principal = principal(path, name)?;
        let value = line(path, &text, "participant")?;
        let wrong = |_| KeyError::Participant { path: path.to_owned(), value: value.to_owned() };
        let participant = NodeId::new(value.parse().map_err(wrong)?);
        let key = ForwardKey::from_bytes(parse_hex(path, line(path, &text, "key")?)?);
        let what = "a participant's key file must have one `name = ..`, one `participant = ..` and one `key = ..`";
        only_lines(path, &text, &["name", "participant", "key"], what)?;
        Ok(Self { name: name.to_owned(), principal, participant, key })
    }

    /// Writes it to a new file, mode 0600.
    ///
    /// # Errors
    /// If the file is there already or cannot be written.
    #[cfg(feature = "server")]
    pub fn create(&self, path: &Path) -> Result<(), KeyError> {
        let name = &self.name;
        let participant = self.participant;
        let key = Hex(self.key.expose());
        let head = "# A key shared by one client and one participant of an Ordain cluster: keep it secret.";
        create_private(path, &format!("{head}\nname = {name}\nparticipant = {participant}\nkey = {key}\n"))
    }

    /// The Tx host's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The Tx host's id: the digest of its name.
    #[must_use]
    pub const fn principal(&self) -> Principal {
        self.principal
    }

    /// The participant.
    #[must_use]
    pub const fn participant(&self) -> NodeId {
        self.participant
    }

    /// The key between them.
    #[must_use]
    pub const fn key(&self) -> &ForwardKey {
        &self.key
    }
}

fn principal(path: &Path, name: &str) -> Result<Principal, KeyError> {
    auth::principal_id(name).map_err(|source| KeyError::NameInFile { path: path.to_owned(), source })
}

/// The lines of a key file with their numbers, without comments.
fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = text::lines(text);
    let lines = lines.map(|(number, line)| (number, line.split_once('#').map_or(line, |(before, _)| before).trim()));
    lines.filter(|(_, line)| !line.is_empty())
}

/// Strips the surrounding quotes that other configuration files require.
fn unquoted(value: &str) -> &str {
    let inside = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
    inside('"').or_else(|| inside('\'')).unwrap_or(value)
}

/// The value of the line `key = ..` of a key file.
fn line<'a>(path: &Path, text: &'a str, key: &'static str) -> Result<&'a str, KeyError> {
    let fields = lines(text).filter_map(|(_, line)| line.split_once('='));
    let mut found = fields.filter(|(name, _)| name.trim() == key).map(|(_, value)| unquoted(value.trim()));
    found.next().ok_or(KeyError::Line { path: path.to_owned(), line: key })
}

/// Checks that the file has one line for each of `keys` and no other. With two keys, the wrong one might be read.
fn only_lines(path: &Path, text: &str, keys: &[&str], what: &'static str) -> Result<(), KeyError> {
    let mut expected = keys.to_vec();
    for (number, line) in lines(text) {
        let name = line.split_once('=').map(|(name, _)| name.trim());
        let Some(index) = expected.iter().position(|key| Some(*key) == name) else {
            return Err(KeyError::Surplus { path: path.to_owned(), line: number, what });
        };
        expected.remove(index);
    }
    Ok(())
}

fn io_error(path: &Path, source: io::Error) -> KeyError {
    KeyError::Io { path: path.to_owned(), source }
}

fn parse_hex(path: &Path, text: &str) -> Result<[u8; KEY_LEN], KeyError> {
    if let Some(at) = text.chars().position(|c| !c.is_ascii_hexdigit()) {
        return Err(KeyError::Digit { path: path.to_owned(), at: at + 1 });
    }
    hex::array(text).ok_or_else(|| KeyError::Length { path: path.to_owned(), got: text.len() })
}

/// Reads a file that only its owner may read, or root and a group; `missing` makes the error if it is not there.
pub fn read_private(path: &Path, missing: impl Fn(PathBuf) -> KeyError) -> Result<String, KeyError> {
    const GROUP_OR_OTHERS: u32 = 0o077;
    const GROUP_READS: u32 = 0o040;
    let fail = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => missing(path.to_owned()),
        _ => io_error(path, error),
    };
    let file = match regular::open(path) {
        Ok(file) => {
            let metadata = file.metadata().map_err(fail)?;
            // Whoever has opened root's file is root, or in its group.
            let forbidden_bits = if metadata.uid() == 0 { GROUP_OR_OTHERS & !GROUP_READS } else { GROUP_OR_OTHERS };
            refuse_exposed(path, &metadata, forbidden_bits)?;
            file
        }
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            let copy = systemd_credential(path).ok_or_else(|| fail(error))?;
            // systemd's copy is always private, so check the permissions of the configured file, if they can be read.
            if let Ok(metadata) = fs::metadata(path) {
                refuse_exposed(path, &metadata, GROUP_OR_OTHERS)?;
            }
            copy
        }
        Err(error) => return Err(fail(error)),
    };
    text::read(file, FILE_BYTES_MAX).map_err(|error| match error.kind() {
        io::ErrorKind::FileTooLarge | io::ErrorKind::InvalidData => KeyError::NotText(path.to_owned()),
        _ => fail(error),
    })
}

/// Fails if the mode of the file at `path` has any of the `forbidden_bits`.
fn refuse_exposed(path: &Path, metadata: &fs::Metadata, forbidden_bits: u32) -> Result<(), KeyError> {
    let mode = metadata.mode() & 0o7777;
    if mode & forbidden_bits != 0 {
        return Err(KeyError::Exposed { path: path.to_owned(), mode });
    }
    Ok(())
}

/// The copy of a private file that systemd hands to a service which may not read the file itself (`LoadCredential=`).
fn systemd_credential(path: &Path) -> Option<fs::File> {
    let dir = std::env::var_os("CREDENTIALS_DIRECTORY")?;
    regular::open(&Path::new(&dir).join(path.file_name()?)).ok()
}

/// Writes a new file that only its owner may read.
#[cfg(feature = "server")]
fn create_private(path: &Path, text: &str) -> Result<(), KeyError> {
    let fail = |error: io::Error| match error.kind() {
        io::ErrorKind::AlreadyExists => KeyError::Exists(path.to_owned()),
        _ => io_error(path, error),
    };
    ordain_os::durable::create_new(path, text, 0o600).map_err(fail)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn keys_read_back_as_written() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = dir.path().join("c");
        let principal = dir.path().join("p");
        let key = generate().unwrap();
        create_cluster(&cluster, &key).unwrap();
        assert!(read_cluster(&cluster).unwrap() == key);
        let identity = Identity::derive(&key, "tx-host.1").unwrap();
        identity.create(&principal).unwrap();
        let read = Identity::read(&principal).unwrap();
        assert!(read.key() == identity.key() && read.principal() == identity.principal() && read.name() == "tx-host.1");
        assert!(!format!("{identity:?}").contains(&Hex(identity.key().expose()).to_string()));
    }

    #[test]
    fn key_to_a_participant_reads_back_as_written() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        let identity = Identity::derive(&ClusterKey::PUBLIC, "tx-host.1").unwrap();
        let forwarding = identity.forwarding(NodeId::new(u32::MAX));
        forwarding.create(&path).unwrap();
        let read = Forwarding::read(&path).unwrap();
        assert!(read.key() == forwarding.key() && *read.key() == identity.key().forward(NodeId::new(u32::MAX)));
        assert_eq!((read.name(), read.participant()), ("tx-host.1", NodeId::new(u32::MAX)));
        assert_eq!(read.principal(), identity.principal());
        assert!(!format!("{read:?}").contains(&Hex(read.key().expose()).to_string()));
        let text = fs::read_to_string(&path).unwrap().replace("4294967295", "4294967296");
        fs::write(&path, text).unwrap();
        assert!(matches!(Forwarding::read(&path), Err(KeyError::Participant { value, .. }) if value == "4294967296"));
    }

    #[test]
    fn one_kind_of_key_file_is_not_taken_for_the_other() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = dir.path().join("c");
        let principal = dir.path().join("p");
        let key = generate().unwrap();
        create_cluster(&cluster, &key).unwrap();
        Identity::derive(&key, LOCAL).unwrap().create(&principal).unwrap();
        assert!(matches!(read_cluster(&principal), Err(KeyError::Digit { at: 1, .. })));
        assert!(matches!(Identity::read(&cluster), Err(KeyError::Line { line: "name", .. })));
        assert!(matches!(Forwarding::read(&principal), Err(KeyError::Line { line: "participant", .. })));
        let forwarding = dir.path().join("f");
        Identity::derive(&key, LOCAL).unwrap().forwarding(NodeId::new(7)).create(&forwarding).unwrap();
        assert!(matches!(Identity::read(&forwarding), Err(KeyError::OfParticipant(_))));
    }

    #[test]
    fn key_file_reads_the_same_however_it_was_copied_by_hand() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.key");
        Identity::derive(&generate().unwrap(), "billing-7").unwrap().create(&path).unwrap();
        let text = fs::read_to_string(&path).unwrap();
        let want = Identity::read(&path).unwrap();
        let read = |text: &str| {
            fs::write(&path, text).unwrap();
            Identity::read(&path)
        };
        for same in [
            text.replace('\n', "\r\n"),
            text.replace('\n', "\r"),
            format!("\u{feff}{text}"),
            text.replace("billing-7", "\"billing-7\""),
            text.replace("billing-7", "'billing-7' # of host 7"),
        ] {
            let found = read(&same).unwrap();
            assert_eq!((found.name(), found.key().expose()), (want.name(), want.key().expose()), "{same}");
        }
        let error = read(&text.replace("billing-7", "billing 7")).unwrap_err().to_string();
        assert!(error.contains("a.key: ") && error.contains("position 7"), "{error}");
    }

    #[test]
    fn every_kind_of_key_file_is_read_in_every_usual_encoding() {
        let dir = tempfile::tempdir().unwrap();
        let [cluster, principal, forwarding] = ["c", "p", "f"].map(|name| dir.path().join(name));
        let ring = keyring::Keyring::new(generate().unwrap()).revoke("a").unwrap();
        create_private(&cluster, &ring.expose()).unwrap();
        let identity = ring.identity("a").unwrap();
        identity.create(&principal).unwrap();
        identity.forwarding(NodeId::new(7)).create(&forwarding).unwrap();
        let texts = [&cluster, &principal, &forwarding].map(|path| (path, fs::read_to_string(path).unwrap()));
        let save = |mark: &str, encode: fn(&str) -> Vec<u8>| {
            for (path, text) in &texts {
                fs::write(path, encode(&format!("{mark}{}", text.replace('\n', "\r\n")))).unwrap();
            }
        };
        let encodings: [fn(&str) -> Vec<u8>; 3] = [
            |text| text.into(),
            |text| text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            |text| text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        ];
        for (mark, encode) in ["", "\u{feff}"].into_iter().flat_map(|mark| encodings.map(|encode| (mark, encode))) {
            save(mark, encode);
            assert_eq!(keyring::Keyring::read(&cluster).unwrap(), ring);
            assert_eq!(Identity::read(&principal).unwrap().key(), identity.key());
            assert_eq!(*Forwarding::read(&forwarding).unwrap().key(), identity.key().forward(NodeId::new(7)));
        }
        save("\u{feff}", |text| text.chars().flat_map(|c| u32::from(c).to_le_bytes()).collect());
        assert!(read_cluster(&cluster).unwrap_err().to_string().contains("is UTF-8 or UTF-16 text"));
    }

    #[test]
    fn line_too_many_is_refused_by_its_number() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("k");
        let refused_line = |text: &str, read: &dyn Fn(&Path) -> Option<KeyError>| {
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
            match read(&path) {
                Some(KeyError::Surplus { line, .. }) => Some(line),
                Some(other) => panic!("{text}: {other}"),
                None => None,
            }
        };
        let digits = "ab".repeat(32);
        let other = "cd".repeat(32);
        let cluster = |path: &Path| read_cluster(path).err();
        assert_eq!(refused_line(&format!("# a comment\n\n{digits}\n\n"), &cluster), None);
        assert_eq!(refused_line(&format!("{digits}\n# another\n{other}\n"), &cluster), Some(3));
        let principal = |path: &Path| Identity::read(path).err();
        let whole = format!("name = a\nkey = {digits}\n");
        assert_eq!(refused_line(&format!("# a comment\n\n{whole}"), &principal), None);
        for surplus in [format!("key = {other}"), "name = b".to_owned(), "kye = 1".to_owned(), other.clone()] {
            assert_eq!(refused_line(&format!("{whole}{surplus}\n"), &principal), Some(3), "{surplus}");
        }
        let forwarding = |path: &Path| Forwarding::read(path).err();
        assert_eq!(refused_line(&format!("{whole}participant = 7\n"), &forwarding), None);
        assert_eq!(refused_line(&format!("{whole}participant = 7\nparticipant = 8\n"), &forwarding), Some(4));
    }

    #[test]
    fn hexadecimal_digits_of_both_cases_are_read() {
        let path = Path::new("k");
        let key = parse_hex(path, &"aF".repeat(32)).unwrap();
        assert_eq!(key, [0xaf; 32]);
        assert!(matches!(parse_hex(path, &"aF".repeat(33)), Err(KeyError::Length { got: 66, .. })));
    }
}
