//! Senders that share a link with a limited rate and a bounded queue.
use std::collections::BTreeMap;

use super::*;

const MS: u64 = 1_000_000;
const DATAGRAM_BITS: u64 = 1_200 * 8;

#[derive(Clone, Copy, Debug)]
struct Link {
    mbits: u64,
    trip_ms: u64,
    queue_ms: u64,
    /// Each round trip takes up to this much longer, which reorders datagrams.
    jitter_ms: u64,
    loss_percent: u32,
}

#[derive(Debug)]
struct Outcome {
    /// The share of the link's rate that the senders have got together.
    used_percent: u64,
    /// How many datagrams they have sent for a hundred that were needed.
    sent_percent: u64,
}

impl Link {
    /// Lets so many senders share the link for 200 round trips, or for the time of 5,000 datagrams.
    fn run(self, senders: usize) -> Outcome {
        let datagram_ns = DATAGRAM_BITS * 1_000 / self.mbits;
        let end = (200 * self.trip_ms * MS).max(5_000 * datagram_ns);
        let mut random = fastrand::Rng::with_seed(1);
        let new_window = |_| Window::<u64>::new(0, 16, RttEstimator::new(Span::millis(2 * self.trip_ms)));
        let mut windows: Vec<_> = (0..senders).map(new_window).collect();
        let mut acknowledgements = BTreeMap::new();
        let mut now = 0;
        let mut busy_until: u64 = 0;
        let mut sent = 0;
        let mut numbers = 0..;
        let mut delivered = 0;
        while now < end {
            let time = LocalTime::new(now);
            for (sender, window) in windows.iter_mut().enumerate() {
                while let Some((number, transmission)) = next_datagram(window, time, &mut numbers) {
                    window.on_sent(time, number, transmission);
                    sent += 1;
                    let is_queue_full = busy_until.saturating_sub(now) > self.queue_ms * MS;
                    if is_queue_full || random.u32(0..100) < self.loss_percent {
                        continue;
                    }
                    busy_until = busy_until.max(now) + datagram_ns;
                    let jitter_max = self.jitter_ms * MS / 2;
                    let at = busy_until + self.trip_ms * MS + random.u64(0..=jitter_max) + random.u64(0..=jitter_max);
                    acknowledgements.insert((at, sent), (sender, number));
                }
            }
            now = windows.iter().map(|window| window.due(true).get()).min().unwrap();
            if let Some(first) = acknowledgements.first_entry().filter(|first| first.key().0 <= now) {
                now = first.key().0;
                let (sender, number) = first.remove();
                let index = windows[sender].contents().position(|waiting| *waiting == number);
                if let Some(index) = index {
                    windows[sender].acknowledge(LocalTime::new(now), index);
                    delivered += 1;
                }
            }
        }
        Outcome { used_percent: 100 * delivered * datagram_ns / end, sent_percent: 100 * sent / delivered }
    }
}

fn next_datagram(
    window: &mut Window<u64>,
    now: LocalTime,
    numbers: &mut impl Iterator<Item = u64>,
) -> Option<(u64, Transmission)> {
    window.detect_losses(now);
    if window.has_timed_out(now) {
        window.on_timeout();
        return Some((window.take_newest()?, Transmission::Repeated));
    }
    if !window.is_open(now) {
        return None;
    }
    match window.take_lost() {
        Some(number) => Some((number, Transmission::Repeated)),
        None => Some((numbers.next()?, Transmission::First)),
    }
}

/// Runs all kinds of links, and returns a line for each whose outcome is not good.
fn failures(senders: usize, sent_percent_max: u64) -> Vec<String> {
    let mut failures = Vec::new();
    for (mbits, trip_ms) in [(1, 1), (1, 100), (10, 1), (10, 20), (10, 100), (100, 1), (100, 20), (100, 100)] {
        for (queue_ms, jitter_ms, loss_percent) in
            [(30, 0, 0), (5, 0, 0), (300, 0, 0), (30, 0, 2), (30, trip_ms, 0), (30, trip_ms / 2, 2)]
        {
            // No sender can go below two datagrams, so a link must hold that many of each.
            let link = Link { mbits, trip_ms, queue_ms, jitter_ms, loss_percent };
            if mbits * queue_ms * 1_000 < 2 * senders as u64 * DATAGRAM_BITS {
                continue;
            }
            let outcome = link.run(senders);
            // With both faults, a loss is easily taken for congestion.
            let used_percent_min = if jitter_ms > 0 && loss_percent > 0 { 65 } else { 80 };
            if outcome.used_percent < used_percent_min || outcome.sent_percent > sent_percent_max {
                failures.push(format!("{link:?}: {outcome:?}"));
            }
        }
    }
    failures
}

#[test]
fn a_sender_fills_any_link_and_repeats_little() {
    let failures = failures(1, 110);
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn senders_that_share_a_link_do_not_overload_it() {
    let failures = failures(8, 135);
    assert!(failures.is_empty(), "{failures:#?}");
}

/// A state transfer must outrun the order even so.
#[test]
fn heavy_random_loss_leaves_the_usual_window() {
    let link = Link { mbits: 10, trip_ms: 20, queue_ms: 30, jitter_ms: 0, loss_percent: 20 };
    let outcome = link.run(1);
    assert!(outcome.used_percent >= 50, "{outcome:?}");
}

/// Plays one round in which the whole window is used, and returns when it ends.
fn play_round(controller: &mut Controller, began: LocalTime, measured: Span, lost: u64) -> LocalTime {
    let now = began.plus(Span::millis(10));
    controller.on_sent(controller.window());
    for _ in 0..lost {
        controller.on_lost(began);
    }
    for _ in lost..controller.window() {
        controller.on_round_trip(now, measured);
        controller.on_delivered(now, LocalTime::default(), Span::default());
    }
    controller.on_delivered(now, began, Span::default());
    now
}

#[test]
fn one_round_trip_that_is_measured_too_short_does_not_hold_the_window_down() {
    let mut controller = Controller::new(16);
    let mut now = LocalTime::new(MS);
    for measured_ms in [10, 10, 1, 10, 10, 10] {
        let before = controller.window();
        now = play_round(&mut controller, now, Span::millis(measured_ms), 0);
        assert!(controller.window() > before, "{controller:?}");
    }
}

/// One datagram in 50 is lost, and jitter makes each round look as if it had met a short queue.
#[test]
fn jitter_and_light_loss_leave_a_window_like_that_of_tcp() {
    let mut controller = Controller::new(16);
    let mut now = play_round(&mut controller, LocalTime::new(MS), Span::millis(10), 0);
    let mut sent = 0;
    for _ in 0..500 {
        let lost = (sent % 50 + controller.window()) / 50;
        sent += controller.window();
        now = play_round(&mut controller, now, Span::millis(14), lost);
    }
    // TCP Reno has a mean window of 1.22 / sqrt(loss), which is 8.6 here.
    assert!(sent >= 6 * 500, "the mean window is {}", sent / 500);
}
