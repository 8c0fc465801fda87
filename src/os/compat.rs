//! Released paths.
#![expect(missing_docs, reason = "hidden from the documentation")]

pub mod names {
    pub use crate::resolver::{Resolver as Names, *};
}
