//! Tests of the rules by which the ledger decides calls. They run a whole ledger, and read what it tells the services.

mod bench;
mod deciding;
mod hostile;
mod roles;
mod telling;
