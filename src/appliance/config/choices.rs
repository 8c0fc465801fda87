//! The settings that a server on a real address must be given explicitly: its journal, its encryption, its clients'
//! rights and its first start.
//!
//! **Why no default.** An open default would lose or leak data. A safe one would lock out the clients and peers of a
//! cluster whose file was written for the open defaults of earlier releases, and do so in the middle of an upgrade.
use std::fmt;
use std::path::PathBuf;

use crate::value::{is_loopback, literal};
use crate::{Config, Origin};

/// A setting with its two choices.
#[derive(Clone, Copy, Debug)]
pub struct Choice {
    /// The setting.
    pub key: &'static str,
    /// Its value in production.
    pub safe: &'static str,
    /// What a file that does not set it has meant so far.
    pub open: &'static str,
}

/// The setting that turns the journal on.
pub const JOURNAL: &str = "journal.on";

/// All such settings. Those without a section come first, as they must in a file.
pub const CHOICES: [Choice; 7] = [
    Choice { key: "encryption", safe: "required", open: "off" },
    Choice { key: "bootstrap", safe: "manual", open: "auto" },
    Choice { key: JOURNAL, safe: "true", open: "false" },
    Choice { key: "read.allowed", safe: "none", open: "all" },
    Choice { key: "write.allowed", safe: "none", open: "all" },
    Choice { key: "act.allowed", safe: "none", open: "inherit" },
    Choice { key: "admin.allowed", safe: "none", open: "inherit" },
];

/// A file leaves out settings that its servers need. The message has the lines to add.
#[derive(Debug)]
pub struct Unchosen {
    path: PathBuf,
    missing: Vec<Choice>,
}

impl Config {
    /// Whether other hosts can reach the servers.
    #[must_use]
    pub fn is_reachable(&self) -> bool {
        self.listens_at_all_addresses() || !self.servers.iter().all(|it| is_loopback(&it.host))
    }

    /// Whether a setting has its value only by default.
    #[must_use]
    pub fn is_unset(&self, key: &str) -> bool {
        self.rows().any(|row| row.key == key && row.origin == Origin::Default)
    }

    /// Checks that the operator has made every choice, unless only this host can reach the servers.
    ///
    /// # Errors
    /// The choices that are left open.
    pub fn check_choices(&self) -> Result<(), Unchosen> {
        let missing: Vec<_> = CHOICES.into_iter().filter(|choice| self.is_unset(choice.key)).collect();
        if self.is_reachable() && !missing.is_empty() {
            return Err(Unchosen { path: self.path.clone(), missing });
        }
        Ok(())
    }
}

impl Unchosen {
    fn write_lines(&self, f: &mut fmt::Formatter<'_>, value: fn(&Choice) -> &'static str) -> fmt::Result {
        for choice in &self.missing {
            let value = literal(value(choice));
            match choice.key.split_once('.') {
                Some((section, name)) => write!(f, "\n    [{section}]\n    {name} = {value}")?,
                None => write!(f, "\n    {} = {value}", choice.key)?,
            }
        }
        Ok(())
    }
}

impl fmt::Display for Unchosen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys: Vec<_> = self.missing.iter().map(|choice| choice.key).collect();
        write!(
            f,
            "{}: other hosts can reach this cluster, so the file must set {}. Add one of the two groups of lines below. \
             A line without a [section] belongs at the top of the file. If the file already has a section, add the \
             line there, and do not repeat the header.\nFor a new production cluster:",
            self.path.display(),
            keys.join(", ")
        )?;
        self.write_lines(f, |choice| choice.safe)?;
        f.write_str(
            "\nFor an open cluster, which is what a file without these settings meant before release 0.2.0 (if the \
             cluster already has a journal, keep it on; the manual's page on security shows how to secure an open \
             cluster):",
        )?;
        self.write_lines(f, |choice| choice.open)
    }
}

impl std::error::Error for Unchosen {}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::template::{entries, render};

    fn check(host: &str, in_file: &[(&str, &str)], overrides: &[&str]) -> Result<(), String> {
        let text = render(&entries(&[host.to_owned()], 7100).unwrap(), in_file);
        let overrides: Vec<_> = overrides.iter().map(ToString::to_string).collect();
        let config = Config::parse(Path::new("ordain.toml"), &text, &overrides).unwrap();
        config.check_choices().map_err(|unchosen| unchosen.to_string())
    }

    #[test]
    fn only_a_cluster_that_no_other_host_can_reach_may_leave_choices_open() {
        for host in ["127.0.0.1", "127.8.0.1", "::1", "localhost"] {
            assert_eq!(check(host, &[], &[]), Ok(()), "{host}");
            assert!(check(host, &[("listen", "all")], &[]).is_err(), "{host}");
        }
        for host in ["10.0.0.1", "fd00::1", "db-1"] {
            assert!(check(host, &[], &[]).is_err(), "{host}");
        }
    }

    #[test]
    fn each_choice_is_needed_and_either_value_will_do() {
        for value in [|it: Choice| (it.key, it.safe), |it: Choice| (it.key, it.open)] {
            let all = CHOICES.map(value);
            assert_eq!(check("10.0.0.1", &all, &[]), Ok(()));
            for (key, value) in all {
                let others: Vec<_> = all.into_iter().filter(|(other, _)| *other != key).collect();
                let error = check("10.0.0.1", &others, &[]).unwrap_err();
                assert!(error.contains(&format!("must set {key}. ")), "{error}");
                assert_eq!(check("10.0.0.1", &others, &[&format!("{key}={value}")]), Ok(()));
            }
        }
    }
}
