//! One error type for all bindings. Its codes are the library's, which the HTTP gateway uses too.

pub use ordain_client::error_codes::{Code, Error, Fact};

/// The result of every call of a binding.
pub type Result<T> = std::result::Result<T, Error>;

pub(crate) fn store_error(exception: ordain_service::sql::Exception) -> Error {
    Error::new(Code::Store, exception)
}
