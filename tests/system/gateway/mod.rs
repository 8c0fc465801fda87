//! `ordain gateway`, as programs in other languages see it.

mod harness;
mod histories;
mod limits;
mod operation;
mod reads;
mod transactions;
