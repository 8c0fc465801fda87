//! Random ids, for clients. The pure crates are checked without this file.

extern crate std;

use crate::TxId;

impl TxId {
    /// A random id, so that no other client can order it first.
    ///
    /// # Errors
    /// If the system gives no random bytes.
    pub fn random() -> std::io::Result<Self> {
        let mut id = [0; 16];
        getrandom::fill(&mut id)?;
        Ok(Self::new(id))
    }
}
