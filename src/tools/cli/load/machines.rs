//! The hardware and settings that a load's results were measured with.
//!
//! **Why the servers are asked.** The generator belongs on another host, and its configuration file, if it has one,
//! need not be what the servers run with.

use std::fs;
use std::net::SocketAddr;

use ordain_client::cluster::Cluster;
use ordain_server::description::{Description, Facts, processor_and_memory};

use crate::out::escaped;
use crate::status::remote;

/// What the servers say of themselves, in the order of their ids.
#[derive(Debug, Default)]
pub(super) struct Servers(Vec<(SocketAddr, Option<Description>)>);

impl Servers {
    pub(super) fn ask(cluster: &Cluster) -> Self {
        Self(cluster.servers.iter().copied().zip(remote::descriptions(cluster)).collect())
    }

    fn described(&self) -> impl Iterator<Item = &Description> {
        self.0.iter().filter_map(|(_, description)| description.as_ref())
    }

    /// The section of the page.
    pub(super) fn html(&self) -> String {
        let mut page = "<h2>Servers</h2>\n<table><tr><th>".to_owned();
        page.extend((1..=self.0.len()).map(|id| format!("<th>server {id}")));
        page += "</tr>\n";
        page += &row("address", &self.0.iter().map(|(address, _)| address.to_string()).collect::<Vec<_>>());
        page += &self.rows(|description| &description.hardware, "unknown");
        page += &self.rows(|description| &description.settings, "default");
        page += "</table>\n";
        if self.described().next().is_some() {
            page += "<p>A value that stands alone holds for all servers. Settings that are not listed have their \
                     defaults, except for paths, access rights and weights, which are never shown.</p>\n";
        }
        for (id, (_, description)) in (1..).zip(&self.0) {
            let problem = match description {
                None => "did not describe itself. It was down or unreachable, or its release is older than 0.2.0",
                Some(description) if description.is_cut_off => "has more settings than fit into its reply",
                Some(_) => continue,
            };
            page += &format!("<p class=\"bad\">Server {id} {problem}.</p>\n");
        }
        page
    }

    /// A row for each name that any server has among these `facts`. `missing` stands in where another has not.
    fn rows(&self, facts: fn(&Description) -> &Facts, missing: &str) -> String {
        let mut names: Vec<&str> = Vec::new();
        for (name, _) in self.described().flat_map(facts) {
            if !names.contains(&name.as_str()) {
                names.push(name);
            }
        }
        let value = |name: &str, description: Option<&Description>| match description {
            Some(description) => match value_of(facts(description), name) {
                Some(value) => value.to_owned(),
                None if description.is_cut_off => "unknown".to_owned(),
                None => missing.to_owned(),
            },
            None => "unknown".to_owned(),
        };
        let values = |name| self.0.iter().map(|(_, description)| value(name, description.as_ref())).collect::<Vec<_>>();
        names.into_iter().map(|name| row(name, &values(name))).collect()
    }

    /// The main facts in one sentence, for a picture.
    pub(super) fn summary(&self) -> String {
        let mut facts = Vec::new();
        for name in ["CPU", "logical CPUs", "memory", "journal.on", "encryption"] {
            let lists = self.described().flat_map(|description| [&description.hardware, &description.settings]);
            let mut values: Vec<&str> = lists.filter_map(|list| value_of(list, name)).collect();
            values.sort_unstable();
            values.dedup();
            if !values.is_empty() {
                facts.push(format!("{name}: {}", values.join(" or ")));
            }
        }
        let silent = self.0.len() - self.described().count();
        if silent > 0 {
            facts.push(format!("the hardware and settings of {silent} are unknown"));
        }
        format!("Servers: {}; {}", self.0.len(), facts.join("; "))
    }
}

fn value_of<'a>(facts: &'a Facts, name: &str) -> Option<&'a str> {
    facts.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
}

/// A row with a cell for each server, or with one for all if they agree.
fn row(name: &str, values: &[String]) -> String {
    let cells = match values {
        [first, ..] if values.iter().all(|value| value == first) => {
            format!("<td colspan=\"{}\">{}", values.len(), escaped(first))
        }
        _ => values.iter().map(|value| format!("<td>{}", escaped(value))).collect(),
    };
    format!("<tr><td>{}{cells}</tr>\n", escaped(name))
}

/// Describes the host of the load generator.
pub(super) fn own() -> Facts {
    let fact = |name: &str, path| (name.to_owned(), fs::read_to_string(path).unwrap_or_default().trim().to_owned());
    let mut facts = vec![fact("host name", "/proc/sys/kernel/hostname")];
    facts.extend(processor_and_memory());
    facts.push(fact("Linux", "/proc/sys/kernel/osrelease"));
    facts.push(("ordain".to_owned(), env!("CARGO_PKG_VERSION").to_owned()));
    facts
}
