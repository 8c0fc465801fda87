//! The ring of queries to the role `order`, of which each principal may fill only its quota.
//!
//! **Why unvalidated addresses count apart.** Otherwise replays of a principal's query would use up that principal's
//! quota.
//! **Limits**: `read.queries_per_key`. **Not here**: the quota of subscribers (`order::queries`).
use std::collections::VecDeque;

use crate::engine::link::Outlet;
use crate::server::messages::{QuerySlot, Trust};
use crate::types::Principal;

pub(super) struct QueryRing {
    outlet: Outlet<QuerySlot>,
    /// For each query in the ring, oldest first: its principal, and whether its address is validated.
    senders: VecDeque<(Principal, bool)>,
    per_key: usize,
}

impl QueryRing {
    pub(super) fn new(outlet: Outlet<QuerySlot>, per_key: usize) -> Self {
        Self { senders: VecDeque::with_capacity(outlet.ring().capacity() + 1), outlet, per_key }
    }

    /// Queues a query for `order`. Returns false if its principal's quota or the ring is full.
    pub(super) fn push(&mut self, query: QuerySlot) -> bool {
        let taken = self.senders.len().saturating_sub(self.outlet.ring().len());
        self.senders.drain(..taken);
        let sender = (query.reply.principal, query.reply.trust == Trust::Proved);
        let waiting = self.senders.iter().filter(|other| **other == sender).count();
        let is_pushed = waiting < self.per_key && self.outlet.push(query).is_ok();
        if is_pushed {
            self.senders.push_back(sender);
        }
        is_pushed
    }

    pub(super) fn flush(&mut self) {
        self.outlet.flush();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::link::local_link;
    use crate::server::messages::Reply;

    #[test]
    fn each_principal_fills_its_quota_and_gets_back_what_was_answered() {
        let (outlet, mut order) = local_link(16);
        let mut queries = QueryRing::new(outlet, 4);
        let mut taken = |principal, trust| {
            let reply = Reply { principal: Principal::new(principal), trust, ..Reply::default() };
            (0..20).filter(|_| queries.push(QuerySlot { reply, ..QuerySlot::default() })).count()
        };
        assert_eq!([taken(1, Trust::Proved), taken(2, Trust::Unproved), taken(2, Trust::Proved)], [4; 3]);
        assert_eq!(order.pop_batch(3, |_| {}), 3);
        assert_eq!([taken(1, Trust::Proved), taken(2, Trust::Proved)], [3, 0]);
    }
}
