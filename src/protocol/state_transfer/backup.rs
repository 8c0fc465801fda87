//! Sends a snapshot of the ledger to an operator, as a backup ([`ordain_wire::backup`]).
//!
//! **Limits**: a ledger has one snapshot at a time, and a backup ranks last. It waits for a checkpoint or a transfer. A
//! peer's request ends it, and so does a checkpoint that is overdue. It never slows clients down.
use ordain_types::{LocalTime, SessionId, Span};
use ordain_wire::backup::{Backup, BackupRows};
use ordain_wire::snapshot::{LimitsRow, Row};
use ordain_wire::transfer::STRIDE_MAX;

use crate::ledger::{Ledger, Snapshot};

/// Others may take the ledger's snapshot once the operator has requested nothing for this long.
const IDLE_TIMEOUT: Span = Span::secs(2);

#[derive(Debug, Default)]
pub(crate) struct BackupSender {
    current: Option<(SessionId, LimitsRow, Snapshot)>,
    active_until: LocalTime,
}

impl BackupSender {
    #[inline]
    pub(crate) fn is_active(&self, now: LocalTime) -> bool {
        now < self.active_until
    }

    /// Writes the requested rows to `buffer`. Returns `None` if the backup must wait: for another, or because the
    /// ledger's snapshot `is_needed`.
    pub(crate) fn on_request<'b>(
        &mut self,
        now: LocalTime,
        (from, request): (SessionId, Backup),
        is_needed: bool,
        ledger: &mut Ledger,
        buffer: &'b mut [u8],
    ) -> Option<BackupRows<'b>> {
        if self.current.is_some_and(|(.., snapshot)| ledger.tell(&snapshot, 0, 0, |_| false).is_err()) {
            *self = Self::default();
        }
        if request.id == 0 && self.current.is_none_or(|(owner, ..)| owner != from) {
            if is_needed || self.is_active(now) {
                return None;
            }
            self.current = Some((from, ledger.limits_row(), ledger.begin_snapshot()));
        }
        let over = BackupRows { id: request.id, from: 0, to: 0, end: 0, rows: &[] };
        let own =
            self.current.filter(|(owner, _, snapshot)| *owner == from && [0, snapshot.number()].contains(&request.id));
        let Some((_, limits, snapshot)) = own else { return Some(over) };
        let mut len = 0;
        let mut put = |row: &Row| row.write(&mut buffer[len..]).map(|written| len += written).is_some();
        let told = match request.from.checked_sub(1) {
            None => put(&Row::Limits(limits)).then_some(0),
            Some(at) if at < snapshot.end() => {
                ledger.tell(&snapshot, at, STRIDE_MAX.min(request.positions.into()), put).ok()
            }
            Some(_) => None,
        };
        let Some(told) = told else {
            ledger.end_snapshot();
            *self = Self::default();
            return Some(over);
        };
        self.active_until = now.plus(IDLE_TIMEOUT);
        let (id, end) = (snapshot.number(), snapshot.end() + 1);
        Some(BackupRows { id, from: request.from, to: told + 1, end, rows: &buffer[..len] })
    }
}
