//! Paths that released programs use. Unit tests are built without them, so our own code cannot.
#![expect(missing_docs, reason = "hidden from the documentation")]

pub use crate::features::Features as Speaks;
pub use crate::{
    address_validation as proof, anti_replay as fresh, bootstrap as genesis, epoch_change as change, status as state,
};

ordain_types::released_modules! {
    participants = ordain_types { Participants }
    speaks = crate::features { Features as Speaks, * }
}

#[doc(hidden)]
impl crate::Features {
    pub const ONCE_IN_FORCE: Self = crate::StateFlags::ONCE_IN_FORCE.beside(Self::NOTHING);
    pub const ASIDE: Self = crate::StateFlags::ASIDE.beside(Self::NOTHING);
}
