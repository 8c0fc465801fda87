//! The limits that askers, responders and their errors share.

pub(super) use ordain_session::shared::outcome_error::OPEN_MAX;
use ordain_types::Span;

/// The first pause before a question or a renewal is repeated.
pub(super) const PAUSE_MIN: Span = Span::millis(20);
/// The longest pause between a responder's renewals.
pub(super) const RENEW_PAUSE_MAX: Span = Span::millis(500);

/// The most that a responder keeps of each: outcomes, waiting askers, and questions for the program.
pub(super) const KEPT_MAX: usize = 16_384;
