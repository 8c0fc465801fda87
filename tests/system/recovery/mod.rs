//! Backups, restores and resizes, by the commands of `docs/operate/recovery.md`.

mod decisions;
mod follower;
mod histories;
mod lost_site;
mod mistakes;
mod random_operator;
mod repeats;
mod runbook;
mod site;
mod sources;
mod unread;
