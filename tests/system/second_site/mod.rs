//! A standby at a second site, by the commands of `docs/operate/standby.md`.
//!
//! These tests are apart from `recovery`, all of whose long tests run on each push.

mod failovers;
mod moves;
mod page;
mod sites;
