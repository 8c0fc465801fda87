//! Backups, restores and resizes, by the commands of `docs/operate/recovery.md`.

mod mistakes;
mod repeats;
mod runbook;
mod site;
mod sources;
