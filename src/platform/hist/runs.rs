//! Tells a load that ran to its end from one that was killed, or whose log was cut or is still being written.
//!
//! **Why.** A request counts in the row in which it ends. So a log that breaks off lacks the requests that were in
//! flight, and after a hang those are the ones that matter. A load therefore puts [`BEGAN`] before its rows, and
//! [`ENDED`] after them.
//! **Why a row is withheld.** The last row of an unfinished run says so in its losses, which every selection and merge
//! carries along. Only a later line shows which row is the last.
//! **Limits.** One row is held, and the hiccups and events that follow it.

use std::collections::VecDeque;

use super::item::Item;

/// The comments around a load's rows, after their `#`.
pub(super) const BEGAN: &str = "[Run: began]";
pub(super) const ENDED: &str = "[Run: ended]";

/// Takes the items of a log in their order, and hands them on in that order.
#[derive(Debug, Default)]
pub(super) struct Runs {
    is_running: bool,
    /// The latest row of a load, and then the hiccups and events after it.
    held: Vec<Item>,
    ready: VecDeque<Item>,
}

impl Runs {
    pub(super) fn on_began(&mut self) {
        // Logs may have been joined, so the run before may lack its end.
        self.break_off();
        self.is_running = true;
    }

    /// The last row stays held: each step of a search is a run, and the next may break off before its first row.
    pub(super) const fn on_ended(&mut self) {
        self.is_running = false;
    }

    pub(super) fn on_end_of_log(&mut self) {
        self.break_off();
        self.ready.extend(self.held.drain(..));
    }

    /// Marks the held row as unfinished, if a run has begun and not ended.
    fn break_off(&mut self) {
        if self.is_running
            && let Some(Item::Row(last)) = self.held.first_mut()
        {
            last.losses = last.losses.unfinished();
        }
        self.is_running = false;
    }

    pub(super) fn push(&mut self, item: Item) {
        let must_hold = match &item {
            // The hiccups of a second follow its requests, whose row is the one that may lack some.
            Item::Row(row) if row.tag.as_deref() == Some(super::HICCUPS) => !self.held.is_empty(),
            // A new row shows that the held one was not the last.
            Item::Row(_) => {
                self.ready.extend(self.held.drain(..));
                self.is_running
            }
            // An event must not overtake the held row.
            Item::Event(..) | Item::Activity(_) => !self.held.is_empty(),
        };
        if must_hold {
            self.held.push(item);
        } else {
            self.ready.push_back(item);
        }
    }

    pub(super) fn pop(&mut self) -> Option<Item> {
        self.ready.pop_front()
    }
}
