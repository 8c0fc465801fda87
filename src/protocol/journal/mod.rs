//! The journal's records, and when they are written.

pub(crate) mod record;
