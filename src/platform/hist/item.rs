//! The rows and events that a log consists of.

use hdrhistogram::Histogram;
use ordain_types::{Span, Timestamp};

use super::activity::Activity;
use super::losses::Losses;

/// A row.
#[derive(Debug)]
pub struct Row {
    /// The tag, in logs that hold several histograms.
    pub tag: Option<String>,
    /// Its start as written in the file: relative to the base if there is one, else in seconds since 1970.
    pub start: Span,
    /// Its beginning by the wall clock, as far as the log tells.
    pub at: Timestamp,
    /// How long it lasts.
    pub length: Span,
    /// What was recorded.
    pub histogram: Histogram<u64>,
    /// The requests that ended without an answer.
    pub losses: Losses,
}

/// One item of a log.
#[derive(Debug)]
pub enum Item {
    /// A row.
    Row(Row),
    /// An event, with its wall clock time.
    Event(Timestamp, String),
    /// What a server has noted about an interval.
    Activity(Box<Activity>),
}
