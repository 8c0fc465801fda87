//! FIND and ABSENT: a client asks where a transaction was placed, without sending it again (R-LATE).
//!
//! `docs/reference/wire.md` has the layout and the rules.
//!
//! **Compatibility**: a server of 0.1.5 cannot read a datagram with a FIND, so clients send it none.
use ordain_types::{NodeId, OrderNo, RequestNo, TxId, mutate};

use crate::WireError;
use crate::bytes::{Field, Fields, Reader, fixed_message};
use crate::history::Landmark;

/// A digest of a transaction's participants and data. It spares a FIND even long data (R-LONG-ARCHIVE).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contents(pub [u8; 16]);

impl Contents {
    /// The digest of these participants, in this order, and this data.
    #[must_use]
    pub fn of(participants: impl Iterator<Item = NodeId>, data: &[u8]) -> Self {
        mutate!(CompareDataOfLateRetry => let data = &data[..data.len().min(ordain_types::DATA_MAX)]);
        let mut hasher = blake3::Hasher::new();
        // The length shows where the data ends, and the participants begin.
        hasher.update(&(data.len() as u64).to_le_bytes());
        hasher.update(data);
        for id in participants {
            hasher.update(&id.get().to_le_bytes());
        }
        let mut digest = Self::default();
        hasher.finalize_xof().fill(&mut digest.0);
        digest
    }
}

impl Field for Contents {
    const LEN: usize = TxId::LEN;
    fn read(r: &mut Reader<'_>, name: &'static str) -> Result<Self, WireError> {
        r.field::<TxId>(name).map(|bytes| Self(bytes.bytes()))
    }
    fn write(self, f: &mut Fields<'_>) {
        f.bytes(&self.0);
    }
}

fixed_message! {
    /// FIND: asks for the first place after an order number that has this id and these contents.
    ///
    /// **Replay**: it changes nothing.
    Find = 0x50, 65 {
        /// Any number but 0. The reply names it.
        request: RequestNo,
        /// The transaction's id.
        tx: TxId,
        /// Its participants and data.
        contents: Contents,
        /// The search begins after this number.
        after: OrderNo,
        /// A transaction that the order must have, or a cut at which the search ends.
        landmark: Landmark,
        /// The depth of the histories, which only a place in the ledger has. More than 16 counts as 16.
        depth: u8,
    }
}

fixed_message! {
    /// ABSENT: no transaction has the id of a FIND, from where the search began up to this one.
    ///
    /// **Replay**: it names one FIND of one client, and stays true in every history that has the landmark.
    Absent = 0x74, 24 {
        /// Which FIND.
        request: RequestNo,
        /// The server's last transaction. Its number serves as a retry token.
        through: Landmark,
    }
}
