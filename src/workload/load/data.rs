//! The data of a load's transactions. It follows from the id, so no two are alike and none has to be remembered.
use ordain_types::{DATA_MAX, TxId};

/// The bytes between two copies of the id. Every piece of the data on any path has one.
const STRIDE: usize = 128;

/// The buffer in which each transaction's data is made.
#[derive(Clone, Debug, Default)]
pub(super) struct Data(Vec<u8>);

impl Data {
    pub(super) fn new(bytes: usize) -> Self {
        let mut random = fastrand::Rng::with_seed(0);
        Self((0..bytes.min(DATA_MAX)).map(|_| random.u8(..)).collect())
    }

    #[inline]
    pub(super) fn of(&mut self, tx: TxId) -> &[u8] {
        for chunk in self.0.chunks_mut(STRIDE) {
            // The end of an id is what changes.
            match chunk.first_chunk_mut() {
                Some(whole) => *whole = tx.bytes(),
                None => chunk.copy_from_slice(&tx.bytes()[size_of::<TxId>() - chunk.len()..]),
            }
        }
        &self.0
    }
}
