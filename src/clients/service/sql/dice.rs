//! The random numbers that replace SQLite's own during a call. They are the same at all replicas, in every language.
use ordain_types::{Timestamp, TxId};

/// Results depend on it, so it must never change.
const CONTEXT: &str = "ordain: the random numbers of a call";

/// Fills `bytes` for a call that has drawn `earlier` times in this run of the function.
pub fn draw(tx: TxId, ts: Timestamp, earlier: u64, bytes: &mut [u8]) {
    let mut hasher = blake3::Hasher::new_derive_key(CONTEXT);
    hasher.update(&tx.bytes()).update(&ts.get().to_le_bytes()).update(&earlier.to_le_bytes());
    hasher.finalize_xof().fill(bytes);
}
