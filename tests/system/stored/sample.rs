//! Packs and unpacks a sample, and compares this build's output with that of the release.
//!
//! **Invariants**: an unpacked sample has ports of its own, and its archives do not expire.
use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::str::FromStr;

use serde_json::Value;

use super::history::since;
use crate::support::releases::Program;
use crate::support::{Cluster, STEADY, ordain, printed};

const EXPECTED: &str = "expected.json";
/// A restore asks the addresses in a backup whether those servers still run. No other test's server listens here.
const WRITERS_HOST: Ipv4Addr = Ipv4Addr::new(127, 77, 0, 1);
pub(super) const NO_EXPIRY: &str = "archive.age=none";
/// The fields of commands' output that follow from the time at which the command runs.
const OF_THE_MOMENT: [&str; 2] = ["age_s", "written_ago_ms"];
/// For [`Kind::left_out`]: the servers' stats files and interval logs.
pub(super) const METRICS: &[&str] = &["*.stats", "*.hlog*"];

/// One kind of sample, which every release from `since` on has.
pub(super) struct Kind {
    pub(super) name: &'static str,
    pub(super) since: &'static str,
    pub(super) servers: u8,
    /// Groups of settings for the servers of both builds.
    pub(super) settings: &'static [&'static [&'static str]],
    /// Patterns of the files that are not packed, since they are large and other samples have them.
    pub(super) left_out: &'static [&'static str],
    /// Has the release write its files, and ends its servers.
    pub(super) write: fn(&mut Sample, Program<'_>),
    /// Has this build open them.
    pub(super) check: fn(&mut Sample),
}

/// Where the repository keeps a release's sample.
pub(super) fn path(commit: &str, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/cases/releases/{commit}/{name}.tar.gz"))
}

impl Kind {
    pub(super) fn check_kept_samples(&self) {
        for commit in since(self.since) {
            self.check_sample(commit, &path(commit, self.name));
        }
    }

    pub(super) fn write_sample(&self, commit: &'static str, release: Program<'_>, packed: &Path) {
        println!("writing `{}` with release {commit}", self.name);
        let cluster = Cluster::prepare_by(release(), self.servers, &self.settings.concat());
        let as_written = fs::read_to_string(cluster.config()).unwrap();
        let cluster = cluster.at(|_| WRITERS_HOST);
        // `at` has also added the settings that this build needs on a real address, which the release would not write.
        let hosts = format!("host = \"{WRITERS_HOST}\"");
        fs::write(cluster.config(), as_written.replace("host = \"127.0.0.1\"", &hosts)).unwrap();
        let mut sample = Sample { cluster, commit, expected: BTreeMap::new() };
        (self.write)(&mut sample, release);
        fs::write(sample.file(EXPECTED), serde_json::to_string_pretty(&sample.expected).unwrap()).unwrap();

        // A journal is mostly zeros. As holes, they take no room in the repository, and no time to unpack.
        let sparse = tempfile::tempdir().unwrap();
        printed(
            Command::new("cp")
                .args(["--archive", "--sparse=always"])
                .arg(sample.cluster.dir().join("."))
                .arg(sparse.path()),
        );
        let mut tar = Command::new("tar");
        tar.args(["--create", "--sparse", "--sort=name", "--owner=0", "--group=0", "--numeric-owner"]);
        tar.args(self.left_out.iter().map(|pattern| format!("--exclude={pattern}")));
        tar.args(["--use-compress-program=gzip -9", "--file"]).arg(packed);
        printed(tar.arg("--directory").arg(sparse.path()).arg("."));
    }

    pub(super) fn check_sample(&self, commit: &'static str, packed: &Path) {
        println!("checking `{}` of release {commit}", self.name);
        let mut sample = Sample::unpack(commit, packed, self.servers, &self.settings.concat());
        (self.check)(&mut sample);
    }
}

/// The text of the `stored` configuration, with the hosts and ports of `own`.
fn with_addresses_of(own: &str, stored: &str) -> String {
    let is_address = |line: &str| ["host = ", "peer_port = ", "client_port = "].iter().any(|key| line.starts_with(key));
    let mut addresses = own.lines().filter(|line| is_address(line));
    let mut text = String::new();
    for line in stored.lines() {
        text += if is_address(line) { addresses.next().unwrap() } else { line };
        text += "\n";
    }
    assert_eq!(addresses.next(), None, "the stored configuration has fewer addresses:\n{stored}");
    text
}

/// A cluster's directory, while a release writes it or this build checks it.
pub(super) struct Sample {
    pub(super) cluster: Cluster,
    commit: &'static str,
    /// The release's output by command, and notes by name.
    expected: BTreeMap<String, Value>,
}

impl Sample {
    /// Unpacks a sample into a new cluster, whose servers are not started yet.
    pub(super) fn unpack(commit: &'static str, packed: &Path, servers: u8, settings: &[&str]) -> Self {
        let settings = [settings, &[STEADY, NO_EXPIRY]].concat();
        let cluster = Cluster::prepare(servers, &settings);
        let mut sample = Self { cluster, commit, expected: BTreeMap::new() };
        let config = sample.cluster.config();
        let own_config = fs::read_to_string(&config).unwrap();

        let mut tar = Command::new("tar");
        tar.args(["--extract", "--gzip", "--no-same-owner", "--file"]).arg(packed);
        printed(tar.arg("--directory").arg(sample.cluster.dir()));
        fs::write(&config, with_addresses_of(&own_config, &fs::read_to_string(&config).unwrap())).unwrap();
        sample.expected = serde_json::from_slice(&fs::read(sample.file(EXPECTED)).unwrap()).unwrap();
        sample
    }

    /// Whether it is of release `first`, or of a later one.
    pub(super) fn is_since(&self, first: &str) -> bool {
        since(first).contains(&self.commit)
    }

    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.cluster.file(name)
    }

    /// Starts all servers, and waits until they are ready.
    pub(super) fn start(&mut self, program: Program<'_>) {
        self.cluster.spawn_all_by(|_| program());
        self.cluster.wait_ready();
    }

    /// Stops all servers gracefully.
    pub(super) fn stop(&mut self) {
        self.cluster.signal_together(&Vec::from_iter(self.cluster.ids()), "-TERM");
        self.cluster.assert_all_end();
    }

    /// Runs a command that must succeed in the cluster's directory, and returns what it prints.
    #[track_caller]
    pub(super) fn run(&self, program: Program<'_>, words: &str) -> String {
        printed(program().current_dir(self.cluster.dir()).args(words.split(' ')))
    }

    /// The JSON objects that such a command prints, as a list.
    #[track_caller]
    pub(super) fn output(&self, program: Program<'_>, words: &str) -> Value {
        let text = self.run(program, words);
        serde_json::Deserializer::from_str(&text).into_iter::<Value>().map(Result::unwrap).collect()
    }

    /// Keeps the release's output of a command, for [`Self::assert_same_output`].
    #[track_caller]
    pub(super) fn keep_output(&mut self, release: Program<'_>, words: &str) {
        let output = self.output(release, words);
        assert!(output[0].is_object(), "`{words}` has printed nothing");
        self.keep(words, output);
    }

    /// Checks that this build prints each field that the release has printed, with the same value.
    #[track_caller]
    pub(super) fn assert_same_output(&self, words: &str) {
        self.assert_prints(words, words);
    }

    /// The same, for the release's output of the command `kept`.
    #[track_caller]
    pub(super) fn assert_prints(&self, words: &str, kept: &str) {
        let mut differences = Vec::new();
        compare("", self.kept(kept), &self.output(&ordain, words), &mut differences);
        assert!(differences.is_empty(), "`{words}` of release {}:\n{}", self.commit, differences.join("\n"));
    }

    pub(super) fn keep(&mut self, name: &str, value: impl Into<Value>) {
        self.expected.insert(name.to_owned(), value.into());
    }

    #[track_caller]
    pub(super) fn kept(&self, name: &str) -> &Value {
        self.expected.get(name).unwrap_or_else(|| panic!("the sample has no `{name}`"))
    }

    /// Parses a kept text.
    #[track_caller]
    pub(super) fn parsed<T: FromStr<Err: std::fmt::Debug>>(&self, name: &str) -> T {
        self.kept(name).as_str().unwrap().parse().unwrap()
    }
}

/// Lists where `now` differs from `then`. An object may have gained fields.
fn compare(path: &str, then: &Value, now: &Value, differences: &mut Vec<String>) {
    match (then, now) {
        (Value::Object(then), Value::Object(now)) => {
            for (name, value) in then {
                match now.get(name) {
                    None => differences.push(format!("{path}/{name} is gone")),
                    Some(_) if OF_THE_MOMENT.contains(&name.as_str()) => {}
                    Some(now) => compare(&format!("{path}/{name}"), value, now, differences),
                }
            }
        }
        (Value::Array(then), Value::Array(now)) if then.len() == now.len() => {
            for (index, (then, now)) in then.iter().zip(now).enumerate() {
                compare(&format!("{path}/{index}"), then, now, differences);
            }
        }
        _ if then == now => {}
        // 713c5e6 prints a metric's raw word, also if that is negative or stands for "unknown".
        (Value::Number(word), _)
            if path.starts_with("/0/metrics/") && word.as_u64().is_some_and(|it| means(it, now)) => {}
        _ => differences.push(format!("{path} was {then}, and is {now}")),
    }
}

fn means(word: u64, printed: &Value) -> bool {
    if printed.is_null() { word == u64::MAX } else { printed.as_i64() == Some(word.cast_signed()) }
}

#[test]
fn output_may_gain_a_field_but_not_lose_or_change_one() {
    let count = |now: &str| {
        let mut differences = Vec::new();
        compare("", &r#"[{"a":1,"age_s":1}]"#.parse().unwrap(), &now.parse().unwrap(), &mut differences);
        differences.len()
    };
    assert_eq!(count(r#"[{"a":1,"age_s":2,"b":3}]"#), 0);
    for now in [r#"[{"a":2,"age_s":1}]"#, r#"[{"age_s":1}]"#, r#"[{"a":1}]"#, "[]", r#"[{"a":1,"age_s":1},{}]"#] {
        assert_eq!(count(now), 1, "{now}");
    }
}
