//! One timer that stays set across a worker's sleeps.
//!
//! **Why.** The kernel starts the timeout of a sleep when the thread falls asleep, and cancels it before the thread runs
//! again. If it is the processor's next timer, both steps reprogram the hardware, which takes up to 10 us in a virtual
//! machine. A server that waits for acknowledgements pays that for each of them, while its client waits. The alarm is
//! moved after a turn's datagrams have left, and most sleeps leave it as it is.
//! **Invariants**: a ring has at most one alarm. It rings no later than the sleep's own timeout would.
//! **Limits**: the alarm is not moved if it rings in the second half of the sleep. So a sleep may end early.

use std::time::Duration;

use io_uring::{opcode, squeue, types};

use super::{ALARM, ALARM_MOVED, KIND_SHIFT};
use crate::types::LocalTime;

/// What a sleep needs done to the alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Keep,
    Set,
    Move,
}

/// The state of the kernel's timer.
#[derive(Debug, Default)]
pub(super) struct Alarm {
    /// When it rings; [`LocalTime::NEVER`] if that is unknown; `None` if it is not set.
    at: Option<LocalTime>,
    /// The kernel reads this when it takes the entry. It is relative, because io_uring ignores time namespaces.
    after: Box<types::Timespec>,
}

impl Alarm {
    fn step(&self, now: LocalTime, until: LocalTime) -> Step {
        match self.at {
            None => Step::Set,
            Some(at) if at <= until && at.since(now) >= until.since(at) => Step::Keep,
            Some(_) => Step::Move,
        }
    }

    /// The entry that makes the alarm ring by `until`, unless it will anyway.
    #[inline]
    pub(super) fn entry(&mut self, now: LocalTime, until: LocalTime) -> Option<squeue::Entry> {
        let step = self.step(now, until);
        if step == Step::Keep {
            return None;
        }
        (self.at, *self.after) = (Some(until), Duration::from_nanos(until.since(now).get()).into());
        let (after, name) = (&raw const *self.after, ALARM << KIND_SHIFT);
        Some(if step == Step::Set {
            opcode::Timeout::new(after).build().user_data(name)
        } else {
            // A completion would end the sleep.
            let entry = opcode::TimeoutUpdate::new(name, after).build().flags(squeue::Flags::SKIP_SUCCESS);
            entry.user_data(ALARM_MOVED << KIND_SHIFT)
        })
    }

    /// It has rung, or could not be set.
    pub(super) fn note_ended(&mut self) {
        self.at = None;
    }

    /// It could not be moved, usually because it was ringing.
    pub(super) fn note_unmoved(&mut self) {
        self.at = self.at.and(Some(LocalTime::NEVER));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_alarm_stays_only_if_it_rings_in_the_second_half_of_the_sleep() {
        let (mut alarm, at) = (Alarm::default(), LocalTime::new);
        assert_eq!(alarm.step(at(100), at(200)), Step::Set);
        assert!(alarm.entry(at(100), at(200)).is_some() && alarm.entry(at(199), at(200)).is_none());
        let steps = [199, 200, 300, 301].map(|until| alarm.step(at(100), at(until)));
        assert_eq!(steps, [Step::Move, Step::Keep, Step::Keep, Step::Move]);
        assert_eq!(alarm.step(at(201), at(202)), Step::Move, "it is past");
    }

    #[test]
    fn a_failed_move_is_repeated_unless_the_alarm_has_rung() {
        let (mut alarm, at) = (Alarm::default(), LocalTime::new);
        alarm.entry(at(100), at(200));
        alarm.note_unmoved();
        assert_eq!(alarm.step(at(100), at(200)), Step::Move);
        alarm.note_ended();
        alarm.note_unmoved();
        assert_eq!(alarm.step(at(100), at(200)), Step::Set);
    }
}
