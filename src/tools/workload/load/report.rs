//! What a load run reports: counts, latencies, gaps, and whether any number was given twice.
//!
//! **Why from the intended start.** A stalled server also stalls a generator that waits for it; counted from the actual
//! send, the requests that were never sent in time would look fast. Latency counts from when the request was due,
//! service time from its first send, and the lag between the two is reported by itself.
//! **Why gaps by server.** A gap belongs to the server first asked: it is what clients of that server went through,
//! even if another one answered them in the end.
//! **Invariants.** Nothing here allocates after construction, except for reports.
//! **Limits.** Latencies up to an hour, to three digits. Numbers given twice are noticed within the last
//! [`Numbers::SPAN`] of them; a trace and `verify` see all.
//! **Not here**: rows of the interval log ([`ordain_hist`]), who sends what when (`cli::load`).

use std::collections::BTreeMap;

use hdrhistogram::Histogram;
use ordain_client::sans_io::Proof;
use ordain_client::trace::Outcome;
use ordain_hist::percentiles::Percentiles;
use ordain_types::{LocalTime, OrderNo, Refusal, SERVERS_MAX, ServerId, Span};
use serde::Serialize;

use super::breakdown::Breakdown;
use super::samples::Samples;
pub use super::units::{float, micros, seconds};
use super::units::{millis, rounded};

/// In [`Report::refused`]: requests that were never sent, because of backpressure when they were due.
pub const HELD_BACK: &str = "held_back";

/// The times of one request.
#[derive(Clone, Copy, Debug)]
pub struct Times {
    /// When it was due.
    pub due: LocalTime,
    /// When it was first sent.
    pub sent: LocalTime,
    /// When its answer came.
    pub done: LocalTime,
}

/// Records a run. For every request, call [`Recorder::due`], then [`Recorder::never_asked`] or [`Recorder::asked`]. For
/// an asked request, call [`Recorder::sent`], then [`Recorder::ordered`], [`Recorder::refused`] or
/// [`Recorder::unanswered`]. For a provisional answer, call [`Recorder::provisional`] and later [`Recorder::settled`]
/// instead of those three.
#[derive(Debug)]
pub struct Recorder {
    latency: Samples,
    service: Samples,
    lag: Samples,
    offered: u64,
    sent: u64,
    ordered: u64,
    unanswered: u64,
    never_sent: u64,
    /// By name; its capacity holds every reason.
    refused: Vec<(&'static str, u64)>,
    /// Unanswered requests, by the last refusal that they got.
    said: [u64; Refusal::ALL.len()],
    held_back: u64,
    provisional: u64,
    confirmed: u64,
    corrected: u64,
    contradictions: u64,
    numbers: Numbers,
    gap: Gap,
    gap_by_server: [Gap; SERVERS_MAX],
}

impl Default for Recorder {
    fn default() -> Self {
        Self::new()
    }
}

impl Recorder {
    /// An empty recorder.
    #[must_use]
    pub fn new() -> Self {
        Self {
            latency: Samples::new(),
            service: Samples::new(),
            lag: Samples::new(),
            offered: 0,
            sent: 0,
            ordered: 0,
            unanswered: 0,
            never_sent: 0,
            refused: Vec::with_capacity(2 * Refusal::ALL.len()),
            said: [0; Refusal::ALL.len()],
            held_back: 0,
            provisional: 0,
            confirmed: 0,
            corrected: 0,
            contradictions: 0,
            numbers: Numbers::new(),
            gap: Gap::default(),
            gap_by_server: [Gap::default(); SERVERS_MAX],
        }
    }

    /// A request is due.
    pub fn due(&mut self, due: LocalTime) {
        self.offered += 1;
        self.gap.due(due);
    }

    /// A request was submitted, and goes to `server` first.
    pub fn asked(&mut self, server: ServerId, due: LocalTime) {
        self.gap_by_server[server.index()].due(due);
    }

    /// A request timed out before it could be submitted.
    pub fn never_asked(&mut self, now: LocalTime) {
        self.unanswered += 1;
        self.never_sent();
        self.gap.ended(now);
    }

    /// A request that counts as unanswered was never sent.
    pub(crate) fn never_sent(&mut self) {
        self.never_sent += 1;
    }

    /// A request was dropped because the servers accepted no more when it was due.
    pub fn held_back(&mut self, now: LocalTime) {
        self.held_back += 1;
        self.gap.ended(now);
    }

    /// A request was sent.
    pub fn sent(&mut self, due: LocalTime, sent: LocalTime) {
        self.sent += 1;
        self.lag.record(sent.since(due).get());
    }

    /// A request was answered with its place.
    #[inline]
    pub fn ordered(&mut self, server: ServerId, times: Times) {
        self.ordered += 1;
        self.answered(server, times);
    }

    /// Records the end of a user's wait, which is what latency and gaps measure.
    #[inline(always)]
    fn answered(&mut self, server: ServerId, times: Times) {
        self.latency.record(times.done.since(times.due).get());
        self.service.record(times.done.since(times.sent).get());
        self.gap.answered(times.done);
        self.gap_by_server[server.index()].answered(times.done);
    }

    /// A request got a final refusal.
    pub fn refused(&mut self, server: ServerId, refusal: Refusal, now: LocalTime) {
        self.refused_as(server, refusal.name(), now);
    }

    /// The same, by the name of its reason.
    pub(super) fn refused_as(&mut self, server: ServerId, reason: &'static str, now: LocalTime) {
        self.count_refusal(reason);
        self.gap.ended(now);
        self.gap_by_server[server.index()].ended(now);
    }

    fn count_refusal(&mut self, reason: &'static str) {
        match self.refused.iter_mut().find(|(name, _)| *name == reason) {
            Some((_, count)) => *count += 1,
            None => self.refused.push((reason, 1)),
        }
    }

    /// A request timed out.
    pub fn unanswered(&mut self, server: ServerId, now: LocalTime) {
        self.unanswered += 1;
        self.gap.ended(now);
        self.gap_by_server[server.index()].ended(now);
    }

    /// A request got a temporary refusal, and then timed out.
    pub fn said(&mut self, refusal: Refusal) {
        // The codes of refusals begin at 1.
        self.said[usize::from(refusal.code()) - 1] += 1;
    }

    /// Records an order number, also in the warm-up, and counts a contradiction if another request had it.
    #[inline]
    pub fn number(&mut self, order: OrderNo) {
        let is_repeated = self.numbers.seen_before(order);
        self.contradictions += u64::from(is_repeated);
    }

    /// The cluster has begun a new order, whose numbers start again from 1.
    pub(crate) fn forget_numbers(&mut self) {
        self.numbers = Numbers::new();
    }

    /// A request got a provisional answer.
    pub fn provisional(&mut self, server: ServerId, times: Times) {
        self.provisional += 1;
        self.answered(server, times);
    }

    /// A request with a provisional answer has ended.
    pub fn settled(&mut self, outcome: Outcome, proof: Proof) {
        match outcome {
            Outcome::Ordered => self.ordered += 1,
            Outcome::Unanswered => self.unanswered += 1,
            Outcome::Refused(refusal) => self.count_refusal(refusal.name()),
        }
        match proof {
            Proof::Open => {}
            Proof::Confirmed => self.confirmed += 1,
            Proof::Corrected => self.corrected += 1,
        }
    }

    /// Requests ordered so far.
    #[must_use]
    pub const fn ordered_so_far(&self) -> u64 {
        self.ordered
    }

    /// Requests that have ended without a place so far.
    pub(crate) fn failed_so_far(&self) -> u64 {
        self.unanswered + self.held_back + self.refused.iter().map(|(_, count)| count).sum::<u64>()
    }

    /// Requests due so far.
    #[must_use]
    pub const fn offered_so_far(&self) -> u64 {
        self.offered
    }

    /// The 99th percentile of the latency so far.
    #[must_use]
    pub fn latency_p99(&self) -> Span {
        Span::new(self.latency.so_far().value_at_quantile(0.99))
    }

    /// The report of a run of `measured` length over `servers` servers, ending at `now`.
    #[must_use]
    pub fn report(&self, now: LocalTime, measured: Span, servers: usize) -> Report {
        let seconds = seconds(measured);
        let refused = self.refused.iter().copied().chain([(HELD_BACK, self.held_back)]).filter(|(_, count)| *count > 0);
        let said = Refusal::ALL.into_iter().map(|refusal| refusal.name()).zip(self.said);
        let by_server = self.gap_by_server.iter().take(servers).enumerate();
        let latency = self.latency.all();
        let service = self.service.all();
        let lag = self.lag.all();
        Report {
            offered: self.offered,
            sent: self.sent,
            ordered: self.ordered,
            refused: refused.collect(),
            unanswered: self.unanswered,
            never_sent: self.never_sent,
            said: said.filter(|(_, count)| *count > 0).collect(),
            provisional: self.provisional,
            confirmed: self.confirmed,
            corrected: self.corrected,
            ordered_per_s: if seconds > 0.0 { rounded(float(self.ordered) / seconds) } else { 0.0 },
            seconds,
            latency_us: Latency::of(&latency),
            service_us: Latency::of(&service),
            send_lag_us: Latency::of(&lag),
            offered_latency_us: Percentiles::of(&latency, self.failed_so_far()),
            offered_service_us: Percentiles::of(&service, self.failed_so_far()),
            offered_send_lag_us: Percentiles::of(&lag, self.held_back + self.never_sent),
            longest_gap_ms: LongestGap {
                overall: millis(self.gap.longest(now)),
                by_server: by_server.map(|(index, gap)| ((index + 1).to_string(), millis(gap.longest(now)))).collect(),
            },
            contradictions: self.contradictions,
            ..Report::default()
        }
    }
}

/// The version of a report's field names; set in an empty report too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Schema(u32);

impl Default for Schema {
    fn default() -> Self {
        Self(1)
    }
}

/// A load run, as `--json` prints it. Field names are those of the command's documentation.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    /// Version of these names.
    pub schema: Schema,
    /// Requests due in the measured time.
    pub offered: u64,
    /// Offered requests that were sent.
    pub sent: u64,
    /// Offered requests that got a number.
    pub ordered: u64,
    /// Offered requests that got a final refusal, by reason; [`HELD_BACK`] counts as a reason.
    pub refused: BTreeMap<&'static str, u64>,
    /// Offered requests that got no answer in time, those in `never_sent` included.
    pub unanswered: u64,
    /// Unanswered requests that timed out in the generator: it was late, or waited for earlier answers.
    pub never_sent: u64,
    /// Unanswered requests that had got a temporary refusal, by the last reason.
    #[serde(skip)]
    pub said: BTreeMap<&'static str, u64>,
    /// Requests that got a provisional answer (`insurance.mode = deadline`); their latency is measured up to it.
    pub provisional: u64,
    /// Provisional answers that were right.
    pub confirmed: u64,
    /// Provisional answers that were wrong. Those neither confirmed nor corrected never became certain.
    pub corrected: u64,
    /// Ordered a second.
    pub ordered_per_s: f64,
    /// The measured time.
    pub seconds: f64,
    /// From the intended start to the answer, of the answered requests only.
    pub latency_us: Latency,
    /// From the first send to the answer.
    pub service_us: Latency,
    /// From the intended start to the first send.
    pub send_lag_us: Latency,
    /// The latency of all offered requests: the lost ones count as the slowest.
    pub offered_latency_us: Percentiles,
    /// The service time, likewise.
    pub offered_service_us: Percentiles,
    /// The send lag, in which the requests that were never sent count as the latest.
    pub offered_send_lag_us: Percentiles,
    /// Where the latency goes, if the generator was asked for that.
    pub breakdown: Option<Breakdown>,
    /// Longest time without an answer, certain or provisional, while requests were due.
    pub longest_gap_ms: LongestGap,
    /// Requests that got two different numbers.
    pub duplicates: u64,
    /// Numbers that were given to two requests.
    pub contradictions: u64,
    /// Sends beyond the first of a request.
    pub retries: u64,
    /// Servers that did not answer.
    pub silent: Silent,
    /// Datagrams the generator sent and received, and its system calls, warm-up included.
    pub datagrams: Datagrams,
    /// Processor time in the measured time, by process, where known.
    pub cpu_seconds: BTreeMap<String, f64>,
    /// The I/O backend.
    pub engine: String,
    /// Present if the requests were followed to their subscribers or results.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workload: Option<Summary>,
}

/// Servers found silent by the generator, and how long it took to notice, warm-up included.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Silent {
    /// How often a server was found silent.
    pub noticed: u64,
    /// The longest time it took to notice, since the generator's start.
    pub notice_max_ms: f64,
}

/// The generator's datagram and system call counts.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Datagrams {
    /// Sent.
    pub sent: u64,
    /// Received.
    pub received: u64,
    /// System calls for both.
    pub syscalls: u64,
}

/// Percentiles of a duration, in microseconds.
#[derive(Clone, Copy, Debug, Default, Serialize)]
#[expect(missing_docs, reason = "each field is the quantile its name says")]
pub struct Latency {
    pub p50: f64,
    pub p90: f64,
    pub p99: f64,
    pub p999: f64,
    pub p9999: f64,
    pub max: f64,
}

impl Report {
    /// Whether any request got a place. If not, the latency fields are zero and meaningless.
    #[must_use]
    pub const fn has_latency(&self) -> bool {
        self.ordered + self.provisional > 0
    }

    /// Whether requests were offered, and no server ordered one or refused one for good.
    #[must_use]
    pub fn is_unanswered(&self) -> bool {
        self.ordered == 0 && self.unanswered > 0 && self.refused.keys().all(|reason| *reason == HELD_BACK)
    }

    /// The rows of the table of percentiles: latency, service time and send lag.
    #[must_use]
    pub const fn offered_percentiles(&self) -> [Percentiles; 3] {
        [self.offered_latency_us, self.offered_service_us, self.offered_send_lag_us]
    }
}

impl Latency {
    /// From a histogram of nanoseconds.
    #[must_use]
    pub fn of(histogram: &Histogram<u64>) -> Self {
        let at = |quantile| micros(histogram.value_at_quantile(quantile));
        let p50 = at(0.5);
        let p90 = at(0.9);
        let p99 = at(0.99);
        Self { p50, p90, p99, p999: at(0.999), p9999: at(0.9999), max: micros(histogram.max()) }
    }
}

/// Longest gaps, in milliseconds.
#[derive(Clone, Debug, Default, Serialize)]
pub struct LongestGap {
    /// Of all requests.
    pub overall: f64,
    /// By the id of the server that was asked first.
    pub by_server: BTreeMap<String, f64>,
}

/// The longest time without an answer while some are due. A request that fails does not end a gap, so a cluster that
/// refuses everything at once has a gap as long as one that is silent.
#[derive(Clone, Copy, Debug, Default)]
struct Gap {
    outstanding: u64,
    /// When the current wait began; valid only while requests are outstanding.
    since: LocalTime,
    /// If requests have failed since the last answer: from the beginning of the gap to the last failure.
    failing: Option<(LocalTime, LocalTime)>,
    longest: Span,
}

impl Gap {
    fn due(&mut self, now: LocalTime) {
        if self.outstanding == 0 {
            self.since = now;
        }
        self.outstanding += 1;
    }

    fn answered(&mut self, now: LocalTime) {
        self.longest = self.longest.max(self.current(now));
        self.outstanding = self.outstanding.saturating_sub(1);
        self.since = now;
        self.failing = None;
    }

    /// A request has ended without an answer.
    fn ended(&mut self, now: LocalTime) {
        let began = self.failing.map_or(self.since, |(began, _)| began);
        self.failing = Some((began, now));
        self.longest = self.longest.max(now.since(began));
        self.outstanding = self.outstanding.saturating_sub(1);
    }

    /// The gap so far, while a request is outstanding. The idle time after the last failure does not count, since the
    /// cluster may have been back by then.
    #[inline]
    fn current(&self, now: LocalTime) -> Span {
        match self.failing {
            None => now.since(self.since),
            Some((began, failed)) => Span::new(failed.since(began).get() + now.since(self.since.max(failed)).get()),
        }
    }

    fn longest(&self, now: LocalTime) -> Span {
        if self.outstanding == 0 { self.longest } else { self.longest.max(self.current(now)) }
    }
}

/// Which of the newest order numbers were seen: one bit each, in a ring.
#[derive(Debug)]
pub struct Numbers {
    bits: Box<[u64]>,
    /// The oldest word in the ring, once a number has been seen.
    first_word: Option<u64>,
}

impl Numbers {
    /// How many of the most recent numbers are remembered.
    pub const SPAN: u64 = 1 << 23;
    const WORDS: u64 = Self::SPAN / 64;

    fn new() -> Self {
        Self { bits: (0..Self::WORDS).map(|_| 0).collect(), first_word: None }
    }

    /// Records the number, and returns whether it was seen before. One older than the ring counts as new.
    fn seen_before(&mut self, order: OrderNo) -> bool {
        let word = order.get() / 64;
        // Leave space below the first one seen: answers come out of order.
        let first = *self.first_word.get_or_insert(word.saturating_sub(Self::WORDS / 2));
        if word < first {
            return false;
        }
        for fresh in first + Self::WORDS..=word {
            // The oldest word leaves the ring.
            *self.slot(fresh) = 0;
            self.first_word = Some(fresh + 1 - Self::WORDS);
        }
        let bit = 1 << (order.get() % 64);
        let slot = self.slot(word);
        let seen = *slot & bit != 0;
        *slot |= bit;
        seen
    }

    fn slot(&mut self, word: u64) -> &mut u64 {
        let index = usize::try_from(word % Self::WORDS).expect("below the length of the ring");
        &mut self.bits[index]
    }
}

/// What a report adds if its transactions are followed beyond their answers.
///
/// Such a report counts a request as `ordered` only once it is complete. The others are `unanswered` or refused, so no
/// figure looks better for them.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Summary {
    /// The workload's name.
    pub name: &'static str,
    /// From the intended start to the sender's answer, for the complete requests.
    pub answer_us: Latency,
    /// The requests that have a place in the order but are not complete, by reason.
    pub incomplete: BTreeMap<&'static str, u64>,
    /// The service's reason for the first call that it failed.
    pub first_failure: Option<String>,
    /// How many of the complete calls the service has declined.
    pub declined: u64,
    /// Its reason for the first of them.
    pub first_decline: Option<String>,
    /// Whether all built-in participants are registered; `None` if there are none.
    pub registered: Option<bool>,
    /// Transactions of others that the built-in participants have read and skipped.
    pub foreign: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_numbers_of_an_order_leave_the_ring_like_all_others() {
        let mut numbers = Numbers::new();
        for order in (1..3 * Numbers::SPAN).step_by(32).map(OrderNo::new) {
            assert!(!numbers.seen_before(order), "{order}");
            assert!(numbers.seen_before(order), "{order}");
        }
    }

    fn at(ms: u64) -> LocalTime {
        LocalTime::new(ms * 1_000_000)
    }

    fn server(id: usize) -> ServerId {
        ServerId::from_index(id - 1).unwrap()
    }

    #[test]
    fn stall_shows_in_latency_from_the_intended_start_and_not_in_service_time() {
        let mut recorder = Recorder::new();
        for ms in 0..100 {
            recorder.due(at(ms));
            recorder.asked(server(1), at(ms));
            // The generator was held up until 100 ms, then all went out and were answered at once.
            recorder.sent(at(ms), at(100));
            recorder.ordered(server(1), Times { due: at(ms), sent: at(100), done: at(101) });
        }
        let report = recorder.report(at(101), Span::millis(100), 3);
        assert!(report.latency_us.max >= 100_000.0 && report.latency_us.p50 > 45_000.0, "{report:?}");
        assert!(report.service_us.max < 1_100.0 && report.send_lag_us.max >= 99_000.0, "{report:?}");
    }

    #[test]
    fn gap_counts_only_while_something_is_due() {
        let mut recorder = Recorder::new();
        let mut answer = |id: usize, due, done| {
            recorder.due(at(due));
            recorder.asked(server(id), at(due));
            recorder.ordered(server(id), Times { due: at(due), sent: at(due), done: at(done) });
        };
        answer(1, 0, 5);
        answer(2, 1_000, 1_001);
        answer(1, 2_000, 2_030);
        recorder.due(at(3_000));
        recorder.asked(server(3), at(3_000));
        let gaps = recorder.report(at(3_020), Span::secs(3), 3).longest_gap_ms;
        assert!((gaps.overall - 30.0).abs() < 1e-6, "{gaps:?}");
        assert!((gaps.by_server["2"] - 1.0).abs() < 1e-6 && (gaps.by_server["3"] - 20.0).abs() < 1e-6, "{gaps:?}");
    }

    #[test]
    fn unanswered_request_makes_a_gap_that_ends_with_it() {
        let mut recorder = Recorder::new();
        recorder.due(at(0));
        recorder.asked(server(1), at(0));
        recorder.unanswered(server(1), at(50));
        let report = recorder.report(at(1_000), Span::secs(1), 1);
        assert!((report.longest_gap_ms.overall - 50.0).abs() < 1e-6);
        assert_eq!((report.unanswered, report.ordered), (1, 0));
    }

    #[test]
    fn refusals_do_not_end_a_gap_and_the_idle_time_after_them_does_not_lengthen_it() {
        let mut recorder = Recorder::new();
        for ms in (0..=3_000).step_by(100) {
            recorder.due(at(ms));
            recorder.asked(server(1), at(ms));
            recorder.refused(server(1), Refusal::Overloaded, at(ms + 1));
        }
        recorder.due(at(9_000));
        recorder.asked(server(1), at(9_000));
        recorder.ordered(server(1), Times { due: at(9_000), sent: at(9_000), done: at(9_004) });
        recorder.due(at(20_000));
        recorder.held_back(at(20_001));
        let gaps = recorder.report(at(30_000), Span::secs(30), 1).longest_gap_ms;
        assert!((gaps.overall - 3_005.0).abs() < 1e-6 && (gaps.by_server["1"] - 3_005.0).abs() < 1e-6, "{gaps:?}");
    }

    #[test]
    fn duplicate_number_is_detected_and_others_are_not() {
        let mut recorder = Recorder::new();
        let far = Numbers::SPAN * 3 / 2;
        for order in (1..2_000).chain(far..far + 2_000) {
            recorder.number(OrderNo::new(order));
        }
        assert_eq!(recorder.contradictions, 0);
        recorder.number(OrderNo::new(far + 5));
        assert_eq!(recorder.contradictions, 1);
        recorder.forget_numbers();
        recorder.number(OrderNo::new(far + 5));
        assert_eq!(recorder.contradictions, 1, "a new instance gives the same numbers");
    }

    #[test]
    fn provisional_place_ends_the_wait_and_is_counted_once_when_it_is_settled() {
        let ends = [
            (Outcome::Ordered, Proof::Confirmed),
            (Outcome::Ordered, Proof::Corrected),
            (Outcome::Unanswered, Proof::Open),
            (Outcome::Refused(Refusal::TxDiffers), Proof::Corrected),
        ];
        let mut recorder = Recorder::new();
        for _ in ends {
            recorder.due(at(0));
            recorder.asked(server(1), at(0));
            recorder.provisional(server(1), Times { due: at(0), sent: at(0), done: at(2) });
        }
        assert_eq!(recorder.ordered_so_far(), 0);
        for (outcome, proof) in ends {
            recorder.settled(outcome, proof);
        }
        let report = recorder.report(at(5_000), Span::secs(1), 1);
        assert_eq!((report.ordered, report.unanswered, report.refused["tx_differs"]), (2, 1, 1));
        assert_eq!((report.provisional, report.confirmed, report.corrected), (4, 1, 2));
        assert!(report.latency_us.max < 2_010.0 && report.longest_gap_ms.overall < 2.01, "{report:?}");
    }

    #[test]
    fn refusals_are_counted_by_name() {
        let mut recorder = Recorder::new();
        for _ in 0..2 {
            recorder.due(at(0));
            recorder.asked(server(1), at(0));
            recorder.refused(server(1), Refusal::Version, at(1));
        }
        assert_eq!(recorder.report(at(1), Span::secs(1), 1).refused, BTreeMap::from([("version", 2)]));
    }
}
