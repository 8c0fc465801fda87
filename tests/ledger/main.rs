//! The ledger against recorded cases and a model.
#![cfg(test)]

mod cases;
mod model;
mod queries;
mod rules;
