//! Keeps a replica known to the servers while its function or its store takes long, and names a call that hangs.
//!
//! **Why a thread.** The servers forget a responder after 3 s, and would then tell callers that no replica runs. This
//! thread listens in its place, repeats the last results, and tells callers what takes so long. It decides nothing, so
//! the simulator does without it.
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ordain_os::{clock, poll, simulated};
use ordain_types::duration::rough;
use ordain_types::{LocalTime, ParticipantSeq, Span};

use super::answers::{LastGiven, give};
use super::settings::Settings;
use crate::io_thread::{IoThread, lock, must_end};
use crate::outcomes::blocking::Outcomes;
use crate::outcomes::error::OutcomeError;
use crate::warnings::Warnings;

const LOOK_EVERY: Span = Span::millis(250);
const BUSY_AFTER: Span = Span::millis(500);

/// Each field is 0 if there is no such thing.
#[derive(Debug, Default)]
struct Activity {
    turn_begun_at: AtomicU64,
    running_call: AtomicU64,
}

#[derive(Debug)]
pub(super) struct Presence {
    activity: Arc<Activity>,
    _thread: Option<IoThread>,
}

impl Presence {
    pub(super) fn start(settings: Settings, last_given: LastGiven) -> io::Result<Self> {
        let activity = Arc::new(Activity::default());
        if !settings.connector.has_threads || simulated::is_running() {
            return Ok(Self { activity, _thread: None });
        }
        let watched = Arc::clone(&activity);
        let thread = IoThread::start("ordain-presence", move |woken| {
            if let Err(error) = watch(&settings, &watched, &last_given, woken) {
                settings.warn(format_args!(
                    "the heartbeat thread has failed ({error}), so this replica may appear to be down while it runs a \
                     long call"
                ));
            }
        })?;
        Ok(Self { activity, _thread: Some(thread) })
    }

    pub(super) fn set_turn(&self, begun_at: Option<LocalTime>) {
        // Relaxed: `watch` reads nothing that depends on it.
        self.activity.turn_begun_at.store(begun_at.unwrap_or_default().get(), Ordering::Relaxed);
    }

    pub(super) fn set_running(&self, call: Option<ParticipantSeq>) {
        // Relaxed: as in `set_turn`.
        self.activity.running_call.store(call.unwrap_or_default().get(), Ordering::Relaxed);
    }
}

/// Answers with the last results, or else with `why`.
fn answer(responder: &mut Outcomes, last_given: &LastGiven, why: &str) -> Result<(), OutcomeError> {
    let instance = lock(last_given).instance;
    responder.answer_only(instance);
    responder.poll(Span::default())?;
    while let Some(question) = responder.next_question()? {
        let given = lock(last_given);
        if given.instance != instance {
            // The replica has followed a restore meanwhile, so its records do not answer this question.
            break;
        }
        let records = &given.records;
        match records.binary_search_by_key(&question.order, |record| record.order()) {
            Ok(index) => give(responder, &records[index])?,
            Err(_) => responder.tell_waiting(question, why),
        }
    }
    responder.flush();
    Ok(())
}

/// The thread's loop. While a turn of the replica lasts `BUSY_AFTER` or longer, a responder of this thread answers
/// callers in its place. It also warns of a function that runs for long.
fn watch(settings: &Settings, activity: &Activity, last_given: &LastGiven, woken: &UnixStream) -> io::Result<()> {
    let mut stand_in = None;
    let mut warnings = Warnings::default();
    while !must_end(woken) {
        let now = clock::monotonic();
        // Relaxed: see `Presence::set_turn`.
        let begun_at = activity.turn_begun_at.load(Ordering::Relaxed);
        let busy_for = if begun_at == 0 { Span::default() } else { now.since(LocalTime::new(begun_at)) };
        if busy_for < BUSY_AFTER {
            stand_in = None;
        } else if stand_in.is_none() {
            stand_in = Some(settings.connector.outcomes(Some(settings.options.service)).map_err(io::Error::other)?);
        }
        // Relaxed: see `Presence::set_running`.
        let call = activity.running_call.load(Ordering::Relaxed);
        if warnings.is_due(busy_for) && call != 0 {
            settings.warn(format_args!(
                "the function has run for {} s on call {call}. If the call hangs on every replica, run `ordain \
                 participant fail {} {call}`, and restart the replicas",
                busy_for.get() / Span::secs(1).get(),
                settings.options.service
            ));
        }
        let until = now.plus(LOOK_EVERY);
        if let Some(responder) = &mut stand_in {
            let service = settings.options.service;
            let busy_with = if call == 0 { "its database".to_owned() } else { format!("its function, on call {call}") };
            let why = format!("service {service} has spent {} in {busy_with}", rough(busy_for.get()));
            answer(responder, last_given, &why).map_err(io::Error::other)?;
            poll::any_readable([woken.as_fd(), responder.as_fd()], until.min(responder.due()))?;
        } else {
            poll::readable(woken.as_fd(), until)?;
        }
    }
    Ok(())
}
