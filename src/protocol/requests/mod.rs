//! A client's request, from admission to its answer.

pub(crate) mod admission;
pub(crate) mod answer;
pub(crate) mod idempotency;
pub mod in_flight;
pub(crate) mod participant_expiry;
pub(crate) mod provisional;
