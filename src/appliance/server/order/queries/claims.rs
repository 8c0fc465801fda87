//! Remembers which subscriber has last claimed each cursor here, so that two which share one are told (R-SOLE).
//!
//! **Why only the last.** The subscribers repeat their claims, and judge the replies. So nothing here has to expire,
//! or to survive a restart.
use ordain_protocol::ledger::{CURSOR_SLOTS, Ledger};
use ordain_wire::data::cursor::CursorId;

#[derive(Clone, Copy, Debug, Default)]
struct Claim {
    /// A slot passes to another cursor when cursors are added or removed.
    cursor: u64,
    subscriber: u64,
}

/// The latest claims, by their cursors' indices in the ledger.
#[derive(Debug)]
pub(crate) struct Claims(Box<[Claim]>);

impl Claims {
    pub(crate) const BYTES: usize = CURSOR_SLOTS * size_of::<Claim>();

    pub(crate) fn new() -> Self {
        Self(vec![Claim::default(); CURSOR_SLOTS].into())
    }

    /// Notes a claim, and returns whether the one before it was another subscriber's.
    pub(crate) fn is_contested(&mut self, ledger: &Ledger, id: CursorId, subscriber: u64) -> bool {
        let Some((index, cursor)) = ledger.cursor_slot(id) else { return false };
        let before = std::mem::replace(&mut self.0[index], Claim { cursor, subscriber });
        before.cursor == cursor && before.subscriber != subscriber
    }
}
