//! The rights in force in `order`, and how they change while it runs (R-RIGHTS).
//!
//! **Why a change takes care.** A client takes `forbidden` to mean that no attempt of its transaction is ordered through
//! this server. So a request is left unanswered, as if it were lost, in three cases:
//! - After a change, nothing is forbidden until what was admitted before has its place.
//! - A principal that was forbidden something before a change must have its datagrams arrive in order. One that is
//!   overtaken may hold an earlier attempt at the forbidden request.
//! - Clients up to `8ceff1d` number no datagrams. For them a new right waits until copies of the last forbidden request
//!   are unlikely to be on their way.
//!
//! **Invariants**: nothing is allocated or freed here. The supervisor holds the old rights until this lets go of them.
use std::sync::Arc;

use ordain_engine::ring::{Consumer, ring};
use ordain_types::{LocalTime, Participants, Principal, Span};

use super::denials::Denials;
use super::{Right, Rights};

/// How long a copy of a request is taken to be on its way at most.
const COPIES_LIVE: Span = Span::secs(1);

pub(crate) struct Guard {
    pub(crate) rights: Arc<Rights>,
    pub(crate) denials: Denials,
    incoming: Consumer<Option<Arc<Rights>>>,
    /// The next rights, and when they come into force.
    next: Option<(Arc<Rights>, LocalTime)>,
    copies_until: LocalTime,
    /// How many requests had been admitted at the last change.
    admitted_before: Option<u64>,
    /// The principals that were forbidden something: ever, and before the last change. Several may share a bit.
    forbidden: u64,
    forbidden_before: u64,
}

const fn bit(principal: Principal) -> u64 {
    1 << (principal.get() % 64)
}

impl Default for Guard {
    fn default() -> Self {
        Self::new(Arc::default(), ring(1).1, Denials::default())
    }
}

impl Guard {
    pub(crate) fn new(rights: Arc<Rights>, incoming: Consumer<Option<Arc<Rights>>>, denials: Denials) -> Self {
        let (next, copies_until, admitted_before, forbidden, forbidden_before) = Default::default();
        Self { rights, denials, incoming, next, copies_until, admitted_before, forbidden, forbidden_before }
    }

    #[inline]
    pub(crate) fn is_changing(&self) -> bool {
        self.next.is_some() || !self.incoming.is_empty()
    }

    /// Puts new rights in force once that is safe, and then returns the old ones.
    pub(crate) fn change(&mut self, now: LocalTime, admitted: u64) -> Option<Arc<Rights>> {
        self.incoming.pop_batch(1, |new| self.next = new.take().map(|new| (new, self.copies_until)));
        let (new, _) = self.next.take_if(|(_, at)| now >= *at)?;
        (self.admitted_before, self.forbidden_before) = (Some(admitted), self.forbidden);
        Some(std::mem::replace(&mut self.rights, new))
    }

    /// Whether a request of this principal may be admitted although a later datagram has overtaken it.
    #[inline]
    pub(crate) const fn admits_overtaken(&self, principal: Principal) -> bool {
        self.forbidden_before & bit(principal) == 0
    }

    /// Whether a request that lacks the right to write may be told so now. Requests in flight end in their order.
    pub(crate) fn may_forbid(
        &mut self,
        now: LocalTime,
        (principal, participants): (Principal, Participants<'_>),
        (admitted, in_flight): (u64, u64),
    ) -> bool {
        self.admitted_before.take_if(|before| in_flight <= admitted.saturating_sub(*before));
        let is_granted =
            self.next.as_ref().is_some_and(|(next, _)| next.to(Right::Write).permits_naming(principal, participants));
        (self.copies_until, self.forbidden) = (now.plus(COPIES_LIVE), self.forbidden | bit(principal));
        !is_granted && self.admitted_before.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::acl::Allowed;

    #[test]
    fn no_request_is_both_forbidden_and_admitted_around_a_change() {
        let rights =
            |text| Arc::new(Rights { lists: [(); 4].map(|()| Allowed::read(text).unwrap()), ..Rights::default() });
        let of = |name| (Principal::of(name).unwrap(), Participants::new(&[7, 0, 0, 0]));
        let ms = |ms: u64| LocalTime::new(ms * 1_000_000);
        let (mut new, incoming) = ring(1);
        let mut guard = Guard::new(rights("old=7"), incoming, Denials::default());
        assert!(guard.may_forbid(ms(100), of("new"), (5, 2)));
        new.push(Some(rights("new=7"))).unwrap();
        assert!(guard.change(ms(200), 5).is_none() && guard.is_changing());
        assert!(!guard.may_forbid(ms(300), of("new"), (5, 2)) && guard.may_forbid(ms(900), of("other"), (5, 2)));
        assert!(guard.change(ms(1_099), 5).is_none());
        assert!(guard.admits_overtaken(of("new").0));
        assert!(guard.change(ms(1_100), 5).is_some(), "other refusals do not put it off");
        assert!(!guard.admits_overtaken(of("new").0) && guard.admits_overtaken(of("old").0));
        assert!(!guard.may_forbid(ms(9_000), of("old"), (8, 4)), "one from before is in flight");
        assert!(guard.may_forbid(ms(9_000), of("old"), (8, 3)));
    }
}
