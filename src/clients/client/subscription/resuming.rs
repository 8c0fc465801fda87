//! The state of a subscription that begins at its cursor, until a server has said where that stands.

use ordain_types::LocalTime;

/// A subscription that does not know yet where it begins.
#[derive(Debug, Default)]
pub(super) struct Resuming {
    pub(super) ask_at: LocalTime,
    /// Why the last reply gave no position, until the caller is told. The servers are asked again meanwhile.
    pub(super) error: Option<NoPosition>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum NoPosition {
    Missing,
    NameNeeded,
}
