//! Which history a cluster has: the instances that it continues.
use ordain_types::{Cut, Instance};

use super::WireError;
use super::bytes::{Few, Fields, Reader};

/// How many restores a cluster remembers. To clients, an older ancestor is just another instance.
pub const CUTS_MAX: usize = 16;
const CUT_LEN: usize = 17;

/// The cuts that lead to an instance, oldest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ancestry(Few<Cut, CUTS_MAX>);

impl Ancestry {
    /// The cuts, oldest first.
    #[must_use]
    pub fn cuts(&self) -> &[Cut] {
        self.0.as_slice()
    }

    /// The latest cut; `None` if the instance began at number 1.
    #[must_use]
    pub fn parent(&self) -> Option<Cut> {
        self.cuts().last().copied()
    }

    /// The cut at which an ancestor was left.
    #[must_use]
    pub fn cut_of(&self, ancestor: Instance) -> Option<Cut> {
        self.cuts().iter().copied().find(|cut| cut.parent == ancestor)
    }

    /// Whether this instance is an ancestor.
    #[must_use]
    pub fn has(&self, instance: Instance) -> bool {
        self.cut_of(instance).is_some()
    }

    /// The ancestry of a successor.
    #[must_use]
    pub fn then(&self, cut: Cut) -> Self {
        let kept = &self.cuts()[usize::from(self.0.len() == CUTS_MAX)..];
        let mut cuts = Few::from_slice(kept).unwrap_or_default();
        let fits = cuts.push(cut);
        debug_assert!(fits.is_ok(), "the oldest has made room");
        Self(cuts)
    }

    pub(super) const fn len(&self) -> usize {
        1 + self.0.len() * CUT_LEN
    }

    pub(super) fn write<'f, 'b>(&self, f: &'f mut Fields<'b>) -> &'f mut Fields<'b> {
        let cuts = self.cuts().iter();
        cuts.fold(f.field(self.0.count()), |f, cut| f.field(cut.parent).field(cut.order).field(cut.is_lossless))
    }

    pub(super) fn read(r: &mut Reader<'_>) -> Result<Self, WireError> {
        let (count, mut cuts) = (r.field::<u8>("cuts")?, Few::new());
        for _ in 0..count {
            let cut = Cut::new(r.field("parent")?, r.field("cut")?, r.field("lossless")?);
            cuts.push(cut).map_err(|_| r.range("cuts", count, 0, CUTS_MAX))?;
        }
        Ok(Self(cuts))
    }
}
