//! `gate`: a million responses for one participant, shuffled within windows of a thousand, through its gate.
//!
//! **Why these numbers.** Responses arrive nearly in order, reordered only by differences between Tx hosts and
//! networks; a window of a thousand is far more than a millisecond of that. The history depths run in turn, repeatedly,
//! along with a baseline that writes every place once into a plain ring and reads its predecessors, but compares
//! nothing.
//! **Limits**: one thread. **Not here**: reading responses from datagrams.

use std::hint::black_box;
use std::sync::atomic::Ordering;

use ordain::client::gate::{Participant, Place, Response};
use ordain::engine::clock;
use ordain::types::{Instance, NodeId, OrderNo, ParticipantSeq, TxId};
use serde_json::{Map, Value, json};

use crate::support::metrics::{Metrics, count, judged, spread, spreads};
use crate::support::{ALLOCATIONS, Args, Failure, Found};

const RESPONSES: u64 = 1_000_000;
const SHUFFLED: usize = 1_000;
const WINDOW: usize = 1_024;
const DEPTHS: [usize; 4] = [0, 1, 4, 16];
/// The depth that is compared with the target.
const JUDGED: usize = 4;
const WARM: usize = 10_000;

/// A participant's sequence: the order number and transaction of each place, indexed from zero.
fn sequence() -> Vec<(OrderNo, TxId)> {
    let mut rng = fastrand::Rng::with_seed(1);
    (1..=RESPONSES).map(|place| (OrderNo::new(3 * place), TxId::new(rng.u128(..).to_be_bytes()))).collect()
}

/// The zero-based places, in the order in which their responses arrive.
fn arrivals() -> Vec<usize> {
    let mut rng = fastrand::Rng::with_seed(2);
    let mut places: Vec<usize> = (0..usize::try_from(RESPONSES).unwrap_or(0)).collect();
    places.chunks_mut(SHUFFLED).for_each(|window| rng.shuffle(window));
    places
}

fn through(sequence: &[(OrderNo, TxId)], arrivals: &[usize], depth: usize) -> Result<Metrics, Failure> {
    let mut gate = Participant::new(NodeId::new(1), WINDOW);
    let (mut released, mut early) = (0_u64, 0_u64);
    let mut begun = clock::monotonic();
    let mut allocated = ALLOCATIONS.load(Ordering::Relaxed);
    for (at, index) in arrivals.iter().enumerate() {
        if at == WARM {
            // Relaxed: this thread's own count.
            allocated = ALLOCATIONS.load(Ordering::Relaxed);
            begun = clock::monotonic();
        }
        let (order, tx) = sequence[*index];
        let seq = ParticipantSeq::new(u64::try_from(*index)? + 1);
        let history = sequence[index.saturating_sub(depth)..*index].iter().rev().copied();
        let place = Place { seq, order, tx };
        gate.offer(&Response { instance: Instance::new(1), place, provisional: false, history })?;
        while let Some(place) = gate.next() {
            released += 1;
            early += u64::from(place.place.seq != seq);
            black_box(place);
        }
    }
    let took = clock::monotonic().since(begun).get();
    // Relaxed: this thread's own count.
    let allocated = ALLOCATIONS.load(Ordering::Relaxed) - allocated;
    if released != RESPONSES {
        return Err(format!("{released} of {RESPONSES} were released").into());
    }
    let measured = count(u64::try_from(arrivals.len() - WARM)?);
    Ok(Metrics::from([
        ("ns_a_response", count(took) / measured),
        ("s_a_million", count(took) / measured / 1e3),
        ("allocations", count(allocated)),
        ("released_by_another", count(early) / count(RESPONSES)),
    ]))
}

/// The baseline: writes every place once and reads its predecessors.
fn floor(sequence: &[(OrderNo, TxId)], arrivals: &[usize]) -> Metrics {
    let mut ring = vec![(OrderNo::default(), TxId::new([0; 16])); 2 * WINDOW];
    let begun = clock::monotonic();
    for index in arrivals {
        black_box(sequence[index.saturating_sub(JUDGED)..*index].iter().map(|(order, _)| order.get()).sum::<u64>());
        ring[*index & (2 * WINDOW - 1)] = black_box(sequence[*index]);
    }
    black_box(&ring);
    let took = clock::monotonic().since(begun).get();
    Metrics::from([("ns_a_response", count(took) / count(RESPONSES))])
}

pub(crate) fn run(args: &Args) -> Result<Found, Failure> {
    let (sequence, arrivals) = (sequence(), arrivals());
    let mut runs: [Vec<Metrics>; DEPTHS.len()] = Default::default();
    let mut floors = Vec::new();
    for _ in 0..args.rounds(3, 9) {
        floors.push(floor(&sequence, &arrivals));
        for (depth, runs) in DEPTHS.iter().zip(&mut runs) {
            runs.push(through(&sequence, &arrivals, *depth)?);
        }
    }
    // Relaxed: only a counter; zero means that this program does not count.
    let counts = ALLOCATIONS.load(Ordering::Relaxed) > 0;
    let by_depth = DEPTHS.iter().zip(&runs).map(|(depth, runs)| (depth.to_string(), spreads(runs)));
    let metrics = Map::from_iter([
        ("responses".to_owned(), json!(RESPONSES)),
        ("shuffled_within".to_owned(), json!(SHUFFLED)),
        ("by_history_depth".to_owned(), Value::Object(by_depth.collect())),
        ("s_a_million".to_owned(), {
            let deepest = runs.iter().map(|runs| spread(runs, "s_a_million"));
            let worst = deepest.max_by(|a, b| a.median.total_cmp(&b.median)).ok_or("no depth")?;
            json!({"found": worst, "target_max": 1.0, "reached": judged(worst, worst.median < 1.0)})
        }),
        ("allocations_after_warm_up".to_owned(), {
            let most = runs.iter().flatten().map(|run| run["allocations"]).fold(0.0, f64::max);
            json!({"found": counts.then_some(most), "target_max": 0, "reached": counts.then_some(most == 0.0)})
        }),
    ]);
    Ok(Found { engine: "none".to_owned(), waiting: "none", floor: spreads(&floors), metrics })
}
