//! Which history a ledger holds.

use ordain_types::{Cut, Instance};
use ordain_wire::history::Ancestry;

use super::state::Ledger;

impl Ledger {
    /// The instances that this one continues.
    #[must_use]
    pub const fn ancestry(&self) -> &Ancestry {
        &self.ancestry
    }

    /// Makes this ledger of `parent` the first state of a successor. The cut is its last number.
    pub fn succeed(&mut self, parent: Instance, is_lossless: bool) {
        self.ancestry = self.ancestry.then(Cut::new(parent, self.last_order(), is_lossless));
    }
}
