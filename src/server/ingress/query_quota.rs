//! The ring of queries to the role `order`, of which each principal may fill only its quota.
//!
//! **Why unproved addresses count apart.** Otherwise replays of a principal's query would use up that principal's quota.
//! **Limits**: `read.queries_per_key`. **Not here**: the quota of followers (`readers`).
use std::collections::VecDeque;

use crate::engine::link::Outlet;
use crate::server::messages::{Inquiry, Trust};
use crate::types::Principal;

pub(super) struct Inquiries {
    outlet: Outlet<Inquiry>,
    /// For each inquiry in the ring, oldest first: who asked, and whether from a proved address.
    askers: VecDeque<(Principal, bool)>,
    per_key: usize,
}

impl Inquiries {
    pub(super) fn new(outlet: Outlet<Inquiry>, per_key: usize) -> Self {
        Self { askers: VecDeque::with_capacity(outlet.ring().capacity() + 1), outlet, per_key }
    }

    /// Queues an inquiry for `order`. Returns false if its principal's quota or the ring is full.
    pub(super) fn push(&mut self, inquiry: Inquiry) -> bool {
        let taken = self.askers.len().saturating_sub(self.outlet.ring().len());
        self.askers.drain(..taken);
        let asker = (inquiry.reply.principal, inquiry.reply.trust == Trust::Proved);
        let waiting = self.askers.iter().filter(|other| **other == asker).count();
        let is_pushed = waiting < self.per_key && self.outlet.push(inquiry).is_ok();
        if is_pushed {
            self.askers.push_back(asker);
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
        let mut inquiries = Inquiries::new(outlet, 4);
        let mut taken = |principal, trust| {
            let reply = Reply { principal: Principal::new(principal), trust, ..Reply::default() };
            (0..20).filter(|_| inquiries.push(Inquiry { reply, ..Inquiry::default() })).count()
        };
        assert_eq!([taken(1, Trust::Proved), taken(2, Trust::Unproved), taken(2, Trust::Proved)], [4; 3]);
        assert_eq!(order.pop_batch(3, |_| {}), 3);
        assert_eq!([taken(1, Trust::Proved), taken(2, Trust::Proved)], [3, 0]);
    }
}
