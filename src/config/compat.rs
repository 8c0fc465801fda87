//! Methods that released programs use. Unit tests are built without them, so our own code cannot.

#[doc(hidden)]
impl crate::error::Faults {
    /// `value` if nothing is wrong.
    ///
    /// # Errors
    /// The faults, if there are any.
    pub fn none_or<T>(self, value: T) -> Result<T, Self> {
        if self.is_empty() { Ok(value) } else { Err(self) }
    }
}
