//! Follows each transaction beyond its answer: until all its subscribers have read it, or its call has a result.
//!
//! **Invariants**: every submitted transaction reaches the recorder once, as complete or as lost. Its timeout covers
//! the order and what follows it, as a call's does.
//! **Why some errors end the load.** If the first transactions fail for a missing right, feature or service, all will.
//! Later, the same errors may pass, and are counted.
//! **Not here**: the table (`pending`), the participants (`built_in`), what a report makes of it (`recorder`).

use std::ops::RangeInclusive;

use hashbrown::HashMap;
use ordain_client::sans_io::{Completion, End, Event, Machine};
use ordain_client::tx_host::Caller;
use ordain_client::{Connector, OutcomeError, Ticket};
use ordain_os::clock;
use ordain_types::{Cause, LocalTime, NodeId, Span, TxId};

use super::breakdown::sampler::Ending;
use super::built_in::{BuiltIn, News, Owner};
use super::data::number_of;
use super::pending::Pending;
use super::recorder::{Answered, PhaseRecorder};
use super::report::Latency;
use super::samples::Samples;
use super::workload::{FAILED, NO_REPLICA, NO_RESULT, NOT_READ, Summary, Workload, WorkloadError};

/// How long the servers have to say that no replica of a service listens. If one does, nobody says anything.
const PROBE: Span = Span::secs(1);

/// Waits for the user's service, or starts built-in participants with these ids.
pub(super) fn prepare(
    workload: &Workload,
    ids: RangeInclusive<NodeId>,
    connector: &Connector,
    owner: Owner,
    timeout: Span,
    stop: &dyn Fn() -> bool,
) -> Result<Option<BuiltIn>, WorkloadError> {
    // A short timeout for requests must not keep the load from beginning.
    let timeout = timeout.max(Span::secs(1));
    if let Workload::Service(named) = workload {
        // The others may be plain subscribers, which do not listen for questions.
        let first = named.first().copied().unwrap_or_default();
        await_service(connector, first, timeout, stop)?;
        return Ok(None);
    }
    let ids: Vec<NodeId> = (ids.start().get()..=ids.end().get()).map(NodeId::new).collect();
    BuiltIn::start(connector, workload, &ids, owner, timeout, stop).map(Some)
}

/// Returns once a replica of the service listens. Without one, a load's calls would pile up, and be applied later.
fn await_service(
    connector: &Connector,
    service: NodeId,
    timeout: Span,
    stop: &dyn Fn() -> bool,
) -> Result<(), WorkloadError> {
    let mut outcomes = connector.outcomes(None)?;
    // No transaction has the order number 0, so a replica says nothing, or that the result has expired.
    let ticket = Ticket::new((0, 0, TxId::default()), 0, [service.get()]);
    let give_up = clock::monotonic().plus(timeout);
    loop {
        match outcomes.wait(&ticket, service, 0, PROBE) {
            _ if stop() => return Err(WorkloadError::Interrupted),
            Ok(_) | Err(OutcomeError::Timeout | OutcomeError::Stalled(_) | OutcomeError::Expired) => return Ok(()),
            Err(OutcomeError::Unattended(_)) if clock::monotonic() < give_up => {}
            Err(OutcomeError::Unattended(_)) => return Err(WorkloadError::Absent(service)),
            Err(error) => return Err(error.into()),
        }
    }
}

/// A call that has got its place in this turn, and has no question yet.
#[derive(Debug)]
struct Placed {
    number: u64,
    ticket: Ticket,
    deadline: LocalTime,
    has_data: bool,
}

#[derive(Debug)]
pub(super) struct Tracker {
    workload: Workload,
    timeout: Span,
    pending: Pending<Answered>,
    built_in: Option<BuiltIn>,
    placed: Vec<Placed>,
    /// The number of the transaction that each open question is about.
    questions: HashMap<u32, u64>,
    /// The figures of the present phase.
    summary: Summary,
    answer_latency: Samples,
    /// Whether any transaction has been ordered, and whether any call has had a result or a failure.
    has_ordered: bool,
    has_heard_service: bool,
    pub(super) failure: Option<WorkloadError>,
}

impl Tracker {
    /// A tracker whose first transaction will have the number `first`.
    pub(super) fn new(workload: Workload, built_in: Option<BuiltIn>, first: u64, timeout: Span) -> Self {
        Self {
            workload,
            timeout,
            pending: Pending::new(first),
            built_in,
            placed: Vec::new(),
            questions: HashMap::new(),
            summary: Summary::default(),
            answer_latency: Samples::new(),
            has_ordered: false,
            has_heard_service: false,
            failure: None,
        }
    }

    pub(super) fn makes_calls(&self) -> bool {
        self.workload != Workload::Subscribers
    }

    /// Where the latency of its transactions ends.
    pub(super) const fn ending(&self) -> Ending {
        let round_trips = match self.workload {
            // A subscriber gets the transaction while the answer is on its way.
            Workload::Sends | Workload::Subscribers => 0,
            // After the answer, the caller asks a server for the result.
            Workload::Service(_) => 1,
            // The server also passes that question on to the participant, which is on this host too.
            Workload::Calls => 2,
        };
        Ending::Completion { round_trips }
    }

    pub(super) const fn in_flight(&self) -> usize {
        self.pending.open()
    }

    pub(super) fn is_full(&self) -> bool {
        self.pending.is_full()
    }

    /// When a transaction times out that has not been read. A call's timeout is its question's.
    pub(super) fn deadline(&self) -> LocalTime {
        if self.makes_calls() { LocalTime::NEVER } else { self.pending.deadline().unwrap_or(LocalTime::NEVER) }
    }

    /// Notes the next transaction, which names so many participants.
    pub(super) fn on_submit(&mut self, now: LocalTime, participants: usize) {
        let awaited = if self.makes_calls() { 1 } else { participants };
        self.pending.push(awaited, now.plus(self.timeout));
    }

    /// Takes the place of [`PhaseRecorder::on_event`].
    #[inline]
    pub(super) fn on_event(&mut self, now: LocalTime, event: Event<'_>, recorder: &mut PhaseRecorder) {
        match event {
            // Participants get a transaction only when its place is certain, so a provisional answer ends no wait.
            Event::Provisional(_) => {}
            Event::Done(done) => self.on_done(now, &Completion { early: None, ..done }, recorder),
            Event::InstanceChanged { .. } | Event::OtherVersion(..) => recorder.on_event(now, event),
        }
    }

    fn on_done(&mut self, now: LocalTime, done: &Completion<'_>, recorder: &mut PhaseRecorder) {
        let number = number_of(done.tx);
        let End::Ordered(view) = done.end else {
            if done.end.cause() == Some(Cause::Forbidden) && !self.has_ordered {
                self.fail(self.workload.lacks("write.allowed"));
            }
            self.pending.end(number);
            return recorder.on_event(now, Event::Done(*done));
        };
        self.has_ordered = true;
        if self.makes_calls() {
            let head = view.head();
            let ids = done.participants.iter().map(NodeId::get);
            let ticket = Ticket::new((head.order.get(), head.ts.get(), done.tx), 0, ids);
            let deadline = done.submitted.plus(self.timeout);
            self.placed.push(Placed { number, ticket, deadline, has_data: done.data_len > 0 });
        }
        let answer = recorder.placed(now, done);
        if let Some((answer, at)) = self.pending.on_answer(number, answer) {
            self.complete(&answer, at, recorder);
        }
    }

    /// Takes what the built-in participants have read, and ends the transactions whose time is up.
    pub(super) fn turn(&mut self, now: LocalTime, recorder: &mut PhaseRecorder) {
        while let Some(news) = self.built_in.as_ref().and_then(|built_in| built_in.news.try_recv().ok()) {
            match news {
                News::Read { numbers, at } => {
                    for number in numbers {
                        self.on_participant(number, at, recorder);
                    }
                }
                News::Skipped(count) => self.summary.foreign += count,
                News::Failed(error) => self.fail(error),
            }
        }
        // After a failure, nothing more will come.
        let has_failed = self.failure.is_some();
        if !has_failed && now < self.deadline() {
            return;
        }
        let reason = if self.makes_calls() { NO_RESULT } else { NOT_READ };
        while let Some(answer) = self.pending.expire(if has_failed { LocalTime::NEVER } else { now }) {
            self.time_out(&answer, reason, now, recorder);
        }
    }

    /// Asks for the results of the calls that have got their places, and ends those that have their results.
    pub(super) fn turn_calls(
        &mut self,
        caller: &mut Caller,
        machine: &Machine,
        now: LocalTime,
        recorder: &mut PhaseRecorder,
    ) {
        let mut placed = std::mem::take(&mut self.placed);
        for Placed { number, ticket, deadline, has_data } in placed.drain(..) {
            match caller.ask(machine, now, deadline, ticket, has_data) {
                Ok(question) => _ = self.questions.insert(question, number),
                Err(error) => self.on_no_result(number, error, now, recorder),
            }
        }
        self.placed = placed;
        caller.tick(now);
        while let Some((question, result)) = caller.next_result() {
            let Some(number) = self.questions.remove(&question) else { continue };
            match result {
                Ok(_) => {
                    self.has_heard_service = true;
                    self.on_participant(number, now, recorder);
                }
                Err(OutcomeError::Declined(reason)) => self.on_declined(number, reason, now, recorder),
                Err(error) => self.on_no_result(number, error, now, recorder),
            }
        }
    }

    fn on_participant(&mut self, number: u64, at: LocalTime, recorder: &mut PhaseRecorder) {
        if let Some((answer, at)) = self.pending.on_participant(number, at) {
            self.complete(&answer, at, recorder);
        }
    }

    /// A decline is the service's answer, and completes the call. It is also counted, since it may have cost the
    /// service far less than a call that it applies.
    fn on_declined(&mut self, number: u64, reason: String, now: LocalTime, recorder: &mut PhaseRecorder) {
        self.has_heard_service = true;
        let Some((answer, at)) = self.pending.on_participant(number, now) else { return };
        if answer.is_measured() {
            self.summary.declined += 1;
            self.summary.first_decline.get_or_insert(reason);
        }
        self.complete(&answer, at, recorder);
    }

    fn on_no_result(&mut self, number: u64, error: OutcomeError, now: LocalTime, recorder: &mut PhaseRecorder) {
        let Some(answer) = self.pending.end(number) else { return };
        match error {
            OutcomeError::Failed(reason) | OutcomeError::Unavailable { text: reason, .. } => {
                self.has_heard_service = true;
                if answer.is_measured() {
                    self.summary.first_failure.get_or_insert(reason);
                }
                self.count_incomplete(&answer, FAILED);
                recorder.failed(&answer, FAILED, now);
            }
            OutcomeError::Unattended(service) => {
                // A user's service that has never answered is missing. One that has answered may come back.
                if !self.has_heard_service && self.built_in.is_none() {
                    self.fail(WorkloadError::Absent(service));
                }
                self.time_out(&answer, NO_REPLICA, now, recorder);
            }
            OutcomeError::Forbidden => {
                self.fail(error.into());
                self.time_out(&answer, NO_RESULT, now, recorder);
            }
            _ => self.time_out(&answer, NO_RESULT, now, recorder),
        }
    }

    fn complete(&mut self, answer: &Answered, at: LocalTime, recorder: &mut PhaseRecorder) {
        if answer.is_measured() {
            self.answer_latency.record(answer.latency().get());
        }
        recorder.completed(answer, at);
    }

    fn time_out(&mut self, answer: &Answered, reason: &'static str, now: LocalTime, recorder: &mut PhaseRecorder) {
        self.count_incomplete(answer, reason);
        recorder.timed_out(answer, now);
    }

    fn count_incomplete(&mut self, answer: &Answered, reason: &'static str) {
        if answer.is_measured() {
            *self.summary.incomplete.entry(reason).or_default() += 1;
        }
    }

    /// Ends the load. The first error is the cause of the others.
    fn fail(&mut self, error: WorkloadError) {
        if self.failure.is_none() {
            self.failure = Some(self.workload.explain(error));
        }
    }

    /// The figures of the phase that has ended.
    pub(super) fn close_phase(&mut self) -> Summary {
        debug_assert_eq!(self.pending.open(), 0, "a phase waits for all its transactions");
        let answer_latency = std::mem::replace(&mut self.answer_latency, Samples::new());
        Summary {
            name: self.workload.name(),
            answer_us: Latency::of(&answer_latency.all()),
            registered: self.built_in.as_ref().map(|built_in| built_in.are_registered),
            ..std::mem::take(&mut self.summary)
        }
    }
}
