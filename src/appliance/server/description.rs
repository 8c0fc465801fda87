//! A server's hardware and settings, which `ordain load` puts into its report.
//!
//! A client asks for them with a LOOK whose nonce is [`NONCE`]. The STATE then has this text in place of metrics:
//!
//! ```text
//! CPU<tab>AMD EPYC 9354        one line for each fact about the host
//!                              an empty line
//! journal.on<tab>true          one line for each setting
//!                              an empty line, unless the reply was cut off
//! ```
//!
//! **Invariants.** Any principal may ask, since a load generator's key is an ordinary one. So the text has no name of a
//! host or principal, no path, no right, and no patch level of the kernel. It never changes, so a replay does no harm.
use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use nix::sys::stat::{major, minor};
use ordain_engine::device;
use ordain_journal::space::nearest;
use ordain_types::ServerId;

use crate::config::thread_map::Map;
use crate::config::value::Kind;
use crate::config::{Config, Origin, schema};

/// The nonce that asks for the description.
pub const NONCE: u32 = 0;
/// The settings that are stated even if they have their defaults, because they decide so much of the speed.
const ALWAYS: [&str; 6] = ["encryption", "journal.on", "archive.size", "engine.path", "engine.waiting", "flow.target"];

/// Names, each with its value.
pub type Facts = Vec<(String, String)>;

/// What a server says of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Description {
    /// Its host, threads and release.
    pub hardware: Facts,
    /// The main settings, and all others that were set.
    pub settings: Facts,
    /// Whether the reply had no space for all settings.
    pub is_cut_off: bool,
}

impl Description {
    /// Describes server `id`, which listens at `address`, and runs these `threads`.
    pub(crate) fn of(config: &Config, id: ServerId, address: Option<IpAddr>, threads: &Map) -> Self {
        let kernel = read("/proc/sys/kernel/osrelease");
        let network = address.and_then(device::describe);
        let disk = config.settings().journal.on.then(|| disk_of(&config.journal_dir(id))).flatten();
        let more = [
            ("network", network),
            ("journal's disk", disk),
            ("threads", Some(threads.to_string())),
            ("Linux", Some(kernel.split('.').take(2).collect::<Vec<_>>().join("."))),
            ("ordain", Some(env!("CARGO_PKG_VERSION").to_owned())),
        ];
        let mut hardware = processor_and_memory();
        hardware.extend(more.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))));
        Self { hardware, settings: public_settings(config), is_cut_off: false }
    }

    /// The text of the reply.
    #[must_use]
    pub fn text(&self) -> String {
        let lines = |facts: &Facts| -> String {
            facts.iter().map(|(name, value)| format!("{name}\t{}\n", value.replace(['\t', '\n'], " "))).collect()
        };
        format!("{}\n{}\n", lines(&self.hardware), lines(&self.settings))
    }

    /// Reads a reply, which may end anywhere. Returns `None` for the metrics that an older server sends instead.
    #[must_use]
    pub fn parse(reply: &[u8]) -> Option<Self> {
        let whole_lines = &reply[..=reply.iter().rposition(|byte| *byte == b'\n')?];
        let text = str::from_utf8(whole_lines).ok().filter(|text| text.starts_with("CPU\t"))?;
        let facts = |lines: &str| -> Facts {
            let pairs = lines.lines().filter_map(|line| line.split_once('\t'));
            pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
        };
        let (hardware, settings) = text.split_once("\n\n").unwrap_or((text, ""));
        Some(Self { hardware: facts(hardware), settings: facts(settings), is_cut_off: !settings.ends_with("\n\n") })
    }
}

/// A file of the kernel without the white space around it; empty if it cannot be read.
fn read(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default().trim().to_owned()
}

/// The processor and the memory of this host.
#[must_use]
pub fn processor_and_memory() -> Facts {
    let field = |text: &str, name: &str| {
        text.lines().find_map(|line| Some(line.strip_prefix(name)?.split_once(':')?.1.trim().to_owned()))
    };
    let cpus = read("/proc/cpuinfo");
    let mut count = cpus.lines().filter(|line| line.starts_with("processor")).count().to_string();
    // A container's limit, or cores that are isolated, leave the process fewer.
    if let Some(usable) = std::thread::available_parallelism().ok().filter(|usable| usable.to_string() != count) {
        count += &format!(", of which {usable} are available to unpinned threads");
    }
    if cpus.contains(" hypervisor") {
        count += " (virtual machine)";
    }
    let memory_kib = field(&read("/proc/meminfo"), "MemTotal").and_then(|kib| kib.strip_suffix(" kB")?.parse().ok());
    let memory = memory_kib.map(|kib: f64| format!("{:.1} GiB", kib / 1_024.0 / 1_024.0));
    [("CPU", field(&cpus, "model name")), ("logical CPUs", Some(count)), ("memory", memory)]
        .map(|(name, value)| (name.to_owned(), value.unwrap_or_else(|| "unknown".to_owned())))
        .into()
}

/// The file system under a directory, and the model of its disk if the kernel names one.
fn disk_of(dir: &Path) -> Option<String> {
    let device = fs::metadata(nearest(dir)).ok()?.dev();
    let number = format!("{}:{}", major(device), minor(device));
    // The third field of a mount is its device. Its type follows a lone dash.
    let mounts = read("/proc/self/mountinfo");
    let mount = mounts.lines().find(|line| line.split(' ').nth(2) == Some(&number))?;
    let kind = mount.split_once(" - ")?.1.split(' ').next()?;
    // The model of a partition is that of the device above it.
    let models = ["device/model", "../device/model"].map(|file| read(&format!("/sys/dev/block/{number}/{file}")));
    Some(match models.iter().find(|model| !model.is_empty()) {
        Some(model) => format!("{kind} on {model}"),
        None => kind.to_owned(),
    })
}

fn public_settings(config: &Config) -> Facts {
    let is_private = |key| {
        let kind = schema::find(key).map(|(_, setting)| &setting.kind);
        matches!(kind, None | Some(Kind::Path | Kind::Allowed | Kind::AllowedOrInherit | Kind::Weights))
    };
    let is_set = |origin: &Origin| !matches!(origin, Origin::Default | Origin::Profile);
    let rows = config.rows().filter(|row| (ALWAYS.contains(&row.key) || is_set(&row.origin)) && !is_private(row.key));
    rows.map(|row| (row.key.to_owned(), row.value)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_description_has_no_names_or_paths_and_may_be_cut_anywhere() {
        const ONE: &str = "[[server]]\nid = 1\nhost = \"127.0.0.1\"\npeer_port = 7100\nclient_port = 7101\n";
        let set = ["write.allowed=secret=7", "flow.weights=secret=2", "journal.dir=/secret", "wire.payload=1400"];
        let config = Config::parse(Path::new("ordain.toml"), ONE, &set.map(str::to_owned)).unwrap();
        let whole =
            Description { hardware: processor_and_memory(), settings: public_settings(&config), is_cut_off: false };
        let text = whole.text();
        assert!(!text.contains("secret") && text.contains("wire.payload\t1400"), "{text}");
        assert_eq!(whole.settings.len(), ALWAYS.len() + 1);
        assert_eq!(Description::parse(text.as_bytes()).as_ref(), Some(&whole));
        for part in (0..text.len()).filter_map(|len| Description::parse(&text.as_bytes()[..len])) {
            assert!(part.is_cut_off && whole.settings.starts_with(&part.settings), "{part:?}");
        }
        assert_eq!(Description::parse(b"\x01\x02\x01\n"), None);
    }
}
