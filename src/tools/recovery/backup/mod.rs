//! The files that a later restore starts from.
//!
//! | file | job |
//! |---|---|
//! | `fetch`, `needs` | gets a server's snapshot; works out what its cursors need of the archives |
//! | `unread` | gets those transactions |
//! | `file`, `enclosed` | writes and reads a backup; reads the archive files within one |
//! | `folder` | keeps several backups |
//! | `copy`, `mirror`, `inspect` | copies journals; copies archives; checks archives |
//!
//! **Not here**: the format ([`ordain_journal::backup`]), the transfer from a server (`client::query::backup`).

pub mod copy;
pub mod enclosed;
pub mod fetch;
pub mod file;
pub mod folder;
pub mod inspect;
pub mod mirror;
mod needs;
pub mod unread;
