//! A client's request at the server that it was sent to, from admission to its answer.
//!
//! | file | what it does |
//! |---|---|
//! | `submission` | a request, as admission sees it |
//! | `admission` | accepts, deduplicates or refuses a request; appends control entries |
//! | `long_data` | stamps long data in pieces (R-LONG) |
//! | `in_flight` | the requests that are stamped but not delivered, and who waits for each |
//! | `digests` | tell a retry from another request with its number |
//! | `answer` | the view from which an answer is encoded |
//! | `deadline_mode`, `provisional` | speculative answers at a deadline, and their confirmation (R-PROVISIONAL, R-CONFIRM) |
//! | `reported_order` | how far the order has come at the other members |
//! | `control` | delivers the entries that ask for no number |
//! | `commands` | puts data in force, and changes to registered participants into the order (R-DATA, R-BACKLOG) |
//! | `barriers` | lets a reader see all that is in the order (R-BARRIER) |
//! | `participant_expiry` | the time to live of participant ids |

pub(crate) mod admission;
pub(crate) mod answer;
pub mod barriers;
pub(crate) mod commands;
pub(crate) mod control;
pub(crate) mod deadline_mode;
pub mod digests;
pub mod in_flight;
pub mod long_data;
pub(crate) mod other_senders;
pub(crate) mod participant_expiry;
mod provisional;
pub(crate) mod reported_order;
pub(crate) mod submission;
