//! `ordain._native`. `package/ordain/_native.pyi` has its types and documentation.

mod client;
mod convert;
mod reading;
mod shared;

use pyo3::prelude::*;

#[pymodule]
mod _native {
    #[pymodule_export]
    use super::client::{Client, Outcome, Place};
    #[pymodule_export]
    use super::reading::{Batch, Reader, Subscription, Transaction};
}
