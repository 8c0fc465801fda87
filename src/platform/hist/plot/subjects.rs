//! Chooses what a plot shows of the logs that it is given.
//!
//! A load's log is a run, and is drawn as it is. Servers' logs of the same time are a cluster: they are merged, and of
//! their stages only the one that includes most is drawn, unless others are asked for.

use std::collections::{BTreeMap, BTreeSet};

use ordain_types::Timestamp;

use crate::HICCUPS;
use crate::activity::{ORDER, TOTAL};
use crate::losses::UNFINISHED_NOTE;
use crate::merge::merged_log;
use crate::read::ReadError;
use crate::select::Source;
use crate::series::Log;

/// How the logs of a cluster's servers are drawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Servers {
    /// As one curve.
    Merged,
    /// As one curve each.
    Separate,
}

/// What is drawn.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Subjects {
    /// Each run or cluster, with its name.
    pub logs: Vec<(String, Log)>,
    /// The time that each counts from.
    pub zeros: Vec<Timestamp>,
    /// Lines under the plot, which say how to see the rest, and what the logs remark on their runs.
    pub notes: Vec<String>,
}

/// The stage that is drawn of a server's file; `None` if it has no requests in the chosen time. Only a sample of the
/// requests has a total, but it includes their wait for a paused server. Logs of 0.1.5 and earlier have none.
fn main_stage(source: &Source) -> Option<&'static str> {
    [TOTAL, ORDER].into_iter().find(|tag| source.has_row_of(tag))
}

impl Subjects {
    /// Of the chosen parts of `sources`, whose times count from `zeros`.
    pub fn of(sources: Vec<Source>, zeros: &[Timestamp], servers: Servers) -> Result<Self, ReadError> {
        let mut subjects = Self::default();
        let mut clusters: BTreeMap<Timestamp, Vec<Source>> = BTreeMap::new();
        let mut stages = BTreeSet::new();
        for (mut source, zero) in sources.into_iter().zip(zeros) {
            let is_of_server = source.log.is_of_server();
            if is_of_server && !source.has_chosen_tags() {
                let stage = main_stage(&source);
                stages.extend(stage);
                // Rows without a tag, and hiccups, are those of a load that was merged with the server's.
                source.choose_tags(vec![None, Some(HICCUPS.to_owned()), Some(stage.unwrap_or(TOTAL).to_owned())]);
            }
            for remark in &source.about.remarks {
                subjects.notes.push(super::plain(&format!("{}: {}.", source.path.display(), remark.text())));
            }
            if is_of_server && servers == Servers::Merged {
                clusters.entry(*zero).or_default().push(source);
            } else {
                subjects.add(source, *zero)?;
            }
        }
        if let Some(first) = stages.first() {
            let shown = if stages.len() == 1 {
                format!("`{first}`")
            } else {
                format!("`{TOTAL}`, or `{ORDER}` where a file lacks it")
            };
            subjects.notes.push(format!("The servers' curves show the tag {shown}; choose other tags with --tag."));
        }
        if clusters.values().any(|cluster| cluster.len() > 1) {
            subjects
                .notes
                .push("The servers' logs are merged; use --separate to draw one curve per server.".to_owned());
        }
        for (zero, cluster) in clusters {
            subjects.add_cluster(cluster, zero)?;
        }
        if let Some((name, _)) = subjects.logs.iter().find(|(_, log)| log.losses().is_unfinished) {
            subjects.notes.push(super::plain(&format!("{name}: {UNFINISHED_NOTE}.")));
        }
        Ok(subjects)
    }

    fn add(&mut self, source: Source, zero: Timestamp) -> Result<(), ReadError> {
        self.logs.push((source.path.display().to_string(), source.into_chosen()?));
        self.zeros.push(zero);
        Ok(())
    }

    fn add_cluster(&mut self, cluster: Vec<Source>, zero: Timestamp) -> Result<(), ReadError> {
        let cluster = match <[Source; 1]>::try_from(cluster) {
            Ok([only]) => return self.add(only, zero),
            Err(several) => several,
        };
        let name = format!("{} and {} more, merged", cluster[0].path.display(), cluster.len() - 1);
        let readers = cluster.iter().map(Source::reader).collect::<Result<_, _>>()?;
        self.logs.push((name, merged_log(readers)?));
        self.zeros.push(zero);
        Ok(())
    }
}
