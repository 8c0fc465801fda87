//! `ordain._native`. `package/ordain/_native.pyi` has its types and documentation.

mod calls;
mod client;
mod convert;
mod exit;
mod fresh;
mod outcomes;
mod reading;
mod registry;
mod results;
mod serve;

use pyo3::prelude::*;

#[pymodule]
mod _native {
    #[pymodule_init]
    fn init(module: &pyo3::Bound<'_, pyo3::types::PyModule>) -> pyo3::PyResult<()> {
        super::convert::Imports::get(module.py()).map(drop)
    }

    #[pymodule_export]
    use super::client::Client;
    #[pymodule_export]
    use super::exit::_fail_at_exit;
    #[pymodule_export]
    use super::fresh::Wait;
    #[pymodule_export]
    use super::outcomes::Outcomes;
    #[pymodule_export]
    use super::reading::{Reader, Subscription, principal};
    #[pymodule_export]
    use super::registry::Registry;
    #[pymodule_export]
    use super::results::{Batch, Place, Reply, SendOutcome, Transaction};
    #[pymodule_export]
    use super::serve::{_draw, _ends_transaction, _is_about_rows, _serve, Verdicts};
}
