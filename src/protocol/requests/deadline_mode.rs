//! Deadline mode, as the rest of the replica sees it. Only `provisional` looks inside.
use alloc::boxed::Box;

use crate::interface::settings::Settings;
use crate::ledger::Speculation;

/// What the delivery of an entry means for its provisional answer (R-CONFIRM).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Prediction {
    /// It had none, or that one needs a correction.
    Unconfirmed,
    /// This entry and all numbered ones before it came in the predicted order, with the predicted outcomes.
    Confirmed,
}

#[derive(Debug)]
pub(crate) struct DeadlineMode {
    /// The predicted records behind provisional answers, if the settings allow those.
    pub(super) overlay: Option<Box<Speculation>>,
}

impl DeadlineMode {
    pub(crate) fn new(settings: &Settings) -> Self {
        let overlay = || Box::new(Speculation::new(settings.provisional_max, settings.table_seed));
        Self { overlay: settings.has_deadline_mode().then(overlay) }
    }

    pub(crate) const fn memory(settings: &Settings) -> usize {
        if settings.has_deadline_mode() { Speculation::bytes(settings.provisional_max) } else { 0 }
    }

    /// Whether delivered entries must be compared with predictions, one by one.
    #[inline(always)]
    pub(crate) fn has_predictions(&self) -> bool {
        self.overlay.as_ref().is_some_and(|overlay| overlay.first().is_some())
    }
}
