//! The limits that askers, responders and their errors share.

use ordain_types::Span;

/// The first pause before a question or a renewal is repeated, and the longest between renewals.
pub(super) const BACKOFF: (Span, Span) = (Span::millis(20), Span::millis(500));

pub(super) const OPEN_MAX: usize = 1 << 20;
