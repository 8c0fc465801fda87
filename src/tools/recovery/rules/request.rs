//! What the operator has asked for, and what a server has answered.

use std::net::SocketAddr;

use ordain_types::{Instance, Timestamp};

/// Where a restore ends.
#[derive(Clone, Copy, Debug)]
pub enum Point {
    Number(u64),
    Time(Timestamp),
}

impl Point {
    pub(super) fn is_before(self, order: u64, ts: Timestamp) -> bool {
        match self {
            Self::Number(last) => last < order,
            Self::Time(time) => time < ts,
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Request<'a> {
    pub to: Option<Point>,
    pub is_lossless: bool,
    /// The operator accepts that cursors miss transactions which no source has.
    pub allows_gaps: bool,
    /// The instances that have ended.
    pub confirmed: &'a [Instance],
}

/// A server that runs, and belongs to an instance.
#[derive(Clone, Copy, Debug)]
pub struct Running {
    pub at: SocketAddr,
    pub instance: Instance,
    /// It has got past the first epoch of that.
    pub has_begun: bool,
    /// It is a member or an heir.
    pub has_state: bool,
}
