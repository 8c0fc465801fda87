//! State transfer: a member sends a snapshot to a server that has no state, or that is too far behind.

pub(crate) mod lagging;
pub(crate) mod ranges;
pub(crate) mod receiver;
pub(crate) mod sender;
pub(crate) mod throttle;
