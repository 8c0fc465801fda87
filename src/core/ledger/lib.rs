//! The ledger derives order numbers, answers to retries, sequences and histories from the delivered entries alone.
//!
//! **Why here.** Every server feeds its ledger the same entries in the same order, so all give the same answers without
//! further messages. The ledger's only time is the entries' timestamps. It is deterministic: a table's seed affects
//! only where rows are stored.
//!
//! **An entry passes these steps in order.** The first that yields an outcome decides, and only the last uses a number:
//! 1. Content: request number from 1, 1 to 64 distinct participants. Else `malformed`, and the session is not touched.
//! 2. Session: an existing session must belong to this principal (else `session_unknown`). A new one is created if it
//!    is young enough (else `session_unknown`) and the table is not full (else `sessions_full`). The session now counts
//!    as used, whatever the outcome.
//! 3. Window: a request number below the window gets `window_exceeded`. An answered number in the window gets the same
//!    answer (`Repeated`) for the same transaction, participants and data, `request_differs` for others, and
//!    `window_exceeded` if its record is past retention. A refused number gets the same refusal for the same body, and
//!    is evaluated afresh for another body. A slot remembers only the last refusal. A request that keeps its sender's
//!    order, and whose predecessor has no place, gets `out_of_turn`, which is not remembered (`in_order`).
//! 4. Transaction: if it has a retained record, that is the answer (`Repeated`). If the participants, their order or
//!    the data differ, the outcome is `tx_differs`. If only its id is remembered, or may have been forgotten
//!    (`idempotency`), it is `window_exceeded`. The session remembers each of these outcomes.
//! 5. Participants: their roles must allow the transaction (`services`), which is remembered. Each registered one
//!    must have room in its backlog, and all new ones must fit the table and the principal's share (`quota`). Else
//!    `participants_full`, remembered; for a backlog, with the cause `backlogged`.
//!    That is also the outcome if the transaction exceeds half of a backlog's quota.
//!    A backlog that is about to get room gives `overloaded`, which is not remembered.
//! 6. The entry gets the next order number, and the next sequence number of each participant. Its data is retained,
//!    and it is copied into the backlogs. If it is a service's message, the ledger's decisions get the next numbers.
//!
//! Without a session, a refusal cannot be remembered, and need not be. A session that was too old stays too old.
//! `sessions_full`, and `session_unknown` for a session too far in the future, are temporary, so a retry may succeed.
//!
//! **Invariants**, asserted in release: stamps rise from delivery to delivery; order numbers and sequences are dense;
//! a request has at most one number, and so has a transaction, within retention or by its retry token (R-ONCE).
//! **Limits**: [`Limits`], all allocated by [`Ledger::new`]. Tables grow only through an entry that raises a limit
//! (`limits_in_force`).
//! **Reading**: [`Ledger::page`] returns a transaction's record, a participant's sequence, or the order.
//! [`Ledger::begin_snapshot`] copies the ledger to a server that has none. [`Speculation::predict`] predicts the
//! outcomes of the next entries.
//! **Not here**: bytes of answers (`wire`), when an entry is delivered.
//!
//! | files | what they hold |
//! |---|---|
//! | `state` | the [`Ledger`], and the steps above; `state::run` takes the first three once for a run; `state::replay` is for restores |
//! | `state::verdict` | what becomes of an entry, and why one is refused |
//! | `rules` | which rules are in force, and why replay needs the old ones |
//! | `sessions`, `sessions::tombstones` | the outcomes of each session's requests; the sessions that clients have ended |
//! | `records`, `tx_index`, `simd` | the retained records, and their index by transaction id |
//! | `participants`, `quota` | each participant's sequence; how many ids each principal has introduced |
//! | `data` | the data of transactions, and the backlogs of registered participants |
//! | `services` | roles, votes, and the decision of each call to a service |
//! | `idempotency` | refuses a retry that it could no longer recognise (R-ONCE) |
//! | `in_order` | R-TURN: a sender's order |
//! | `history` | the instances that this one continues; whether it has what a client has seen |
//! | `limits`, `limits_in_force` | the sizes of the tables, and how an entry changes them |
//! | `queries`, `snapshot`, `speculation` | reading: pages of records, state transfer, predicted outcomes |
//! | `hash`, `index`, `lru` | hash functions, a fixed-size hash index, least-recently-used lists |
//! | `state::harness` | entry points for tests and benchmarks |
#![expect(clippy::missing_errors_doc, reason = "an internal crate")]
#![cfg_attr(not(test), no_std)]

extern crate alloc;

pub mod data;
pub mod hash;
mod history;
mod idempotency;
mod in_order;
mod index;
mod limits;
mod limits_in_force;
mod lru;
mod participants;
mod queries;
mod quota;
mod records;
mod rules;
mod services;
mod sessions;
mod simd;
mod snapshot;
mod speculation;
mod state;
mod tx_index;

pub use data::archived::Filling;
pub use data::commands::{Command, InArchive};
pub use data::cursors::CURSOR_SLOTS;
pub use data::encoded::Encoded;
pub use data::limits::DataLimits;
pub use data::votes::Waiting;
pub use hash::Format;
pub use history::Seen;
pub use limits::{CREATED_AHEAD_MAX, Limits, LimitsError, ROWS_MAX};
pub use ordain_types::{Participants, ParticipantsError, ParticipantsIter};
/// A delivered request, in the form in which a stream stores it.
pub use ordain_wire::frame::EntryView as Entry;
pub use queries::{Filled, PAGE_RECORDS_MAX, put_record};
pub use records::{History, Part, Record, RecordParts};
pub use services::{DECISIONS_MAX, OBSERVER_RANGES_MAX, Role, SERVICES_MAX};
pub use snapshot::{Overtaken, Snapshot, SnapshotError, SnapshotLoader};
pub use speculation::{Prediction, Speculation};
pub use state::verdict::{DetailedOutcome, InSession, Lookup, Outcome, Why};
pub use state::{Counters, HASHES_KEPT, Ledger};
