//! A standby: a client at a second site that keeps a directory ready for `ordain restore`.
//!
//! The directory has one backup, and archive files that continue it. A cursor of the whole order shows the first site
//! how far a restore would reach. `docs/internals/standby.md` has the rules.
//!
//! | file | job |
//! |---|---|
//! | `machine` | the follower's decisions, without I/O |
//! | `follower` | carries them out, on a subscription and a disk |
//! | `tasks` | the blocking calls to the servers, which run beside the following |
//! | `verifier` | reads the files again, and so finds damage before a restore does |
//! | `base` | what the follower remembers of a backup |
//! | `folder`, `marker` | the directory's backups; the file that makes it a standby's |
//! | `moving` | a planned move: ends the order, and waits until the directory has all of it |
//! | `ending` | what a restore does to the directory, and the watch for the first site afterwards |
//! | `report` | what the follower logs, and why it stops |
//!
//! **Not here**: the archive files ([`ordain_archive::Recorder`]); flags, threads and signals (`cli::backup::follow`).

mod base;
mod ending;
mod folder;
mod follower;
mod machine;
mod marker;
mod moving;
mod report;
mod tasks;
mod verifier;

pub use ending::{Standby, check_can_watch, watch};
pub(crate) use ending::{lock, standbys_among};
pub use folder::{Directory, Folder};
pub use follower::{Follower, Host};
pub use machine::Settings;
pub use marker::Marker;
pub use moving::{Move, MoveError};
pub use report::{Event, Occasion, Stop};
pub use verifier::Verification;
