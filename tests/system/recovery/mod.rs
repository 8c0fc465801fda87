//! Backups, restores and resizes, by the commands of `docs/operate/recovery.md`.

mod mistakes;
mod runbook;
mod site;
