//! Methods that released programs use. Unit tests are built without them, so our own code cannot.

use ordain_types::ServerId;
use ordain_wire::frame::IdShare;

use crate::{Entry, Format, Ledger, Outcome};

#[doc(hidden)]
impl Ledger {
    pub fn deliver(&mut self, entry: &Entry<'_>) -> Outcome {
        self.deliver_with(entry, IdShare::ALL)
    }

    pub fn deliver_with(&mut self, entry: &Entry<'_>, share: IdShare) -> Outcome {
        self.deliver_run(entry, &[], None, Format { share, has_runs: false }).into()
    }
}

ordain_types::released_methods! {
    impl crate::Speculation {
        fn foresee(
            self: &mut Self, ledger: &Ledger, entry: &Entry<'_>, share: IdShare, server: ServerId,
        ) -> Option<Outcome> = predict;
        fn tell_last(self: &mut Self) = mark_last_answered;
    }
}
