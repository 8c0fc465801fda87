//! The calls that a replica has received, and has yet to commit.
use std::collections::VecDeque;
use std::ops::Index;
use std::sync::Arc;

use ordain_session::shared::batch::{Batch, Transaction};
use ordain_types::{LocalTime, NodeId, OrderNo, Span};
use ordain_wire::data::voting::VOTE_CALLS_MAX;

use crate::ids::{Identity, Ids};
use crate::store::{Store, StoreError};

/// Where a call's time has gone.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Timing {
    /// When it first ran. `None` if it was decided by then.
    pub(super) tried_at: Option<LocalTime>,
    /// The time of all its runs.
    pub(super) running: Span,
    /// The last shard whose vote on it was awaited.
    pub(super) awaited: Option<NodeId>,
}

#[derive(Debug)]
pub(super) struct WaitingCall {
    /// The call is the transaction with this index and offset in this batch.
    batch: Arc<Batch>,
    place: (usize, usize),
    pub(super) order: OrderNo,
    /// It names only this service.
    pub(super) is_local: bool,
    /// `None` until it has been looked up.
    pub(super) identity: Option<Identity>,
    pub(super) timing: Timing,
}

impl WaitingCall {
    pub(super) fn transaction(&self) -> Transaction<'_> {
        let (index, offset) = self.place;
        self.batch.at(index, offset).expect("the batch has this call").0
    }

    pub(super) fn participants(&self) -> impl Iterator<Item = NodeId> {
        self.transaction().parts().map(|(id, _)| id)
    }

    /// The reason with which it fails because an earlier call has its id.
    pub(super) fn why_taken(&self) -> Option<&str> {
        match &self.identity {
            Some(Identity::Taken(reason)) => Some(reason),
            Some(Identity::New(_)) | None => None,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Calls {
    waiting: VecDeque<WaitingCall>,
    /// How many of them have been looked up. Only those may run.
    pub(super) identified: usize,
    ids: Ids,
}

impl Index<usize> for Calls {
    type Output = WaitingCall;

    fn index(&self, index: usize) -> &WaitingCall {
        &self.waiting[index]
    }
}

impl Calls {
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn room(&self) -> usize {
        VOTE_CALLS_MAX.saturating_sub(self.len())
    }

    pub(super) fn get(&self, index: usize) -> Option<&WaitingCall> {
        self.waiting.get(index)
    }

    pub(super) fn first(&self, count: usize) -> impl Iterator<Item = &WaitingCall> {
        self.waiting.range(..count)
    }

    pub(super) fn timing_mut(&mut self, index: usize) -> &mut Timing {
        &mut self.waiting[index].timing
    }

    pub(super) fn add(&mut self, batch: Batch) {
        let batch = Arc::new(batch);
        let mut place = (0, 0);
        while let Some((call, next_offset)) = batch.at(place.0, place.1) {
            self.waiting.push_back(WaitingCall {
                batch: Arc::clone(&batch),
                place,
                order: call.order,
                is_local: call.parts().len() == 1,
                identity: None,
                timing: Timing::default(),
            });
            place = (place.0 + 1, next_offset);
        }
    }

    /// Identifies the calls that have come since the last batch began. The store can be read only between batches.
    pub(super) fn look_up_ids(&mut self, store: &mut dyn Store, keep_results: Span) -> Result<(), StoreError> {
        let new: Vec<_> = self.waiting.range(self.identified..).map(WaitingCall::transaction).collect();
        if new.is_empty() {
            return Ok(());
        }
        let identities = self.ids.look_up(store, &new, keep_results)?;
        for (call, identity) in self.waiting.range_mut(self.identified..).zip(identities) {
            call.identity = Some(identity);
        }
        self.identified = self.waiting.len();
        Ok(())
    }

    pub(super) fn on_committed(&mut self, count: usize) {
        for call in self.waiting.drain(..count) {
            self.ids.on_committed(&call.transaction());
        }
        self.identified -= count;
    }
}
