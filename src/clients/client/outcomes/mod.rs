//! Outcomes: what a participant has made of a transaction, relayed by the servers to those who wait for it.
//!
//! | file | job |
//! |---|---|
//! | `blocking` | [`Outcomes`]: the socket, and waiting |
//! | `async_outcomes` | [`AsyncOutcomes`]: a thread that drives one |
//! | `sides`, `asker`, `responder` | the logic, without I/O |
//! | `watch` | results that come without a question |
//! | `tags` | tells the questions from before a restore from later ones |
//! | `given` | the outcomes that a responder keeps |
//! | `pieces` | joins the pieces of an outcome |
//! | `pages`, `joins` | how a long result travels, and how it is joined |
//! | `notice`, `inquiry` | why a result is late, and what the call's other participants know |
//! | `question_table` | keeps questions, their timers and their results |
//! | `id_map`, `recent`, `ring` | the maps of these |
//! | `limits` | their backoff, and how many questions may be open |

mod asker;
mod async_outcomes;
pub(crate) mod blocking;
mod given;
pub(crate) mod id_map;
mod inquiry;
mod joins;
mod limits;
mod notice;
mod pages;
pub(crate) mod pieces;
mod question_table;
mod recent;
pub(crate) mod responder;
mod ring;
pub(crate) mod sides;
mod tags;
#[cfg(test)]
mod tests;
mod watch;

pub(crate) use ordain_session::shared::{outcome_error as error, ticket};

pub use self::async_outcomes::AsyncOutcomes;
pub use self::blocking::Outcomes;
pub use self::error::OutcomeError;
pub use self::responder::Question;
pub use self::ticket::Ticket;
