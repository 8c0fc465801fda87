//! Methods that released programs use. Unit tests are built without them, so our own code cannot.

#[doc(hidden)]
impl super::trace::Writer {
    /// Creates or empties the file.
    ///
    /// # Errors
    /// If it cannot be created.
    pub fn create(path: &std::path::Path) -> std::io::Result<Self> {
        std::fs::File::create(path).map(Self::begin)
    }
}
