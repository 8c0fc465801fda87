//! The values that the crates `client` and `service` both work with.
//!
//! | file | holds |
//! |---|---|
//! | `batch`, `bookmark` | ordered transactions, and a reader's position among them |
//! | `ticket`, `outcome_error` | the name of a transaction whose outcome is wanted, and why it did not come |
//! | `decline` | tells a decline from another failure |
//! | `short_list` | a list without an allocation |

pub mod batch;
pub mod bookmark;
pub mod decline;
pub mod outcome_error;
pub mod short_list;
pub mod ticket;
