//! What the candidates for the MAC of a datagram cost, at the sizes datagrams have.
//!
//! `cargo bench --bench mac -- [--json] [--quick]`. The candidates run in turn, repeatedly, so that a disturbance hits
//! all of them. A run is short (a hundred MACs), so that most runs are not interrupted. The result is the median of the
//! runs, with the first and third quartiles.
//!
//! **Why.** `wire::auth` and `keys::aes_mac` choose by these results. **Not here**: MACs that need C.

use std::hint::black_box;
use std::io::Write as _;
use std::sync::LazyLock;
use std::time::Instant;

use ordain::keys::aes_mac::AesKey;
use ordain::wire::auth::ClusterKey;
use ordain::wire::envelope::PeerMac as _;

/// A datagram's length: a bare header, a small batch, the shortest with the AES MAC, a large batch, a full Ethernet
/// packet, a jumbo packet.
const SIZES: [usize; 6] = [64, 256, 424, 1024, 1472, 8972];
const KEY: [u8; 32] = [7; 32];

/// One way to make a MAC, folded to a word so that all are used alike.
struct Candidate {
    name: &'static str,
    tag: fn(&[u8]) -> u64,
}

const CANDIDATES: [Candidate; 6] = [
    Candidate { name: "floor_xor", tag: xor },
    Candidate { name: "siphash_2_4_128", tag: siphash_2_4 },
    Candidate { name: "siphash_1_3_128", tag: siphash_1_3 },
    Candidate { name: "blake3_keyed", tag: blake3_keyed },
    Candidate { name: "wire_auth", tag: wire_auth },
    Candidate { name: "aes_tag", tag: aes_mac },
];

/// The floor: reading every byte once.
fn xor(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks::<8>();
    let last = rest.iter().fold(0, |sum, byte| (sum << 8) | u64::from(*byte));
    words.iter().fold(last, |sum, word| sum ^ u64::from_le_bytes(*word))
}

fn half_key() -> [u8; 16] {
    let mut half = [0; 16];
    half.copy_from_slice(&KEY[..16]);
    half
}

fn siphash_2_4(bytes: &[u8]) -> u64 {
    let tag = siphasher::sip128::SipHasher24::new_with_key(&half_key()).hash(bytes);
    tag.h1 ^ tag.h2
}

fn siphash_1_3(bytes: &[u8]) -> u64 {
    let tag = siphasher::sip128::SipHasher13::new_with_key(&half_key()).hash(bytes);
    tag.h1 ^ tag.h2
}

fn blake3_keyed(bytes: &[u8]) -> u64 {
    xor(&blake3::keyed_hash(&KEY, bytes).as_bytes()[..16])
}

/// The function that the wire really calls, to check that it adds no overhead.
fn wire_auth(bytes: &[u8]) -> u64 {
    xor(&ordain::wire::auth::tag(&ordain::wire::auth::PeerKey::from_bytes(KEY), bytes))
}

/// What servers put on long datagrams.
fn aes_mac(bytes: &[u8]) -> u64 {
    static AES: LazyLock<AesKey> = LazyLock::new(|| AesKey::new(&ClusterKey::from_bytes(KEY)));
    xor(&AES.tag(bytes))
}

/// First quartile, median, third quartile of one candidate at one size, in ns a MAC.
struct Timing {
    size: usize,
    name: &'static str,
    quartiles_ns: [f64; 3],
}

#[expect(clippy::disallowed_methods, reason = "a benchmark measures with the host's clock")]
fn now() -> Instant {
    Instant::now()
}

/// Nanoseconds a MAC in one run of `rounds`; every input differs from the one before.
fn run(candidate: &Candidate, input: &mut [u8], rounds: u32) -> f64 {
    let start = now();
    let mut sum = 0;
    for round in 0..rounds {
        input[..4].copy_from_slice(&round.to_le_bytes());
        sum ^= (candidate.tag)(black_box(input));
    }
    black_box(sum);
    start.elapsed().as_secs_f64() * 1e9 / f64::from(rounds)
}

fn measure(runs: usize, rounds: u32) -> Vec<Timing> {
    let mut timings = Vec::new();
    for size in SIZES {
        let mut input = vec![0x5a; size];
        let mut samples: Vec<Vec<f64>> = CANDIDATES.iter().map(|_| Vec::new()).collect();
        for _ in 0..runs {
            for (candidate, samples) in CANDIDATES.iter().zip(&mut samples) {
                samples.push(run(candidate, &mut input, rounds));
            }
        }
        for (candidate, mut samples) in CANDIDATES.iter().zip(samples) {
            samples.sort_by(f64::total_cmp);
            let at = |quarter: usize| samples[(samples.len() - 1) * quarter / 4];
            timings.push(Timing { size, name: candidate.name, quartiles_ns: [at(1), at(2), at(3)] });
        }
    }
    timings
}

fn output_of(program: &str, arguments: &[&str]) -> String {
    let output = std::process::Command::new(program).args(arguments).output();
    output.map_or_else(|_| String::new(), |output| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn json(timings: &[Timing]) -> serde_json::Value {
    let timings: Vec<_> = timings
        .iter()
        .map(|timing| {
            let [low, median, high] = timing.quartiles_ns;
            serde_json::json!({
                "bytes": timing.size, "mac": timing.name, "median_ns": median, "q1_ns": low, "q3_ns": high,
            })
        })
        .collect();
    serde_json::json!({
        "schema": 1,
        "bench": "mac",
        "commit": output_of("git", &["rev-parse", "HEAD"]),
        "kernel": output_of("uname", &["-r"]),
        "cores": std::thread::available_parallelism().map_or(0, std::num::NonZero::get),
        "engine": "none",
        "waiting": "none",
        "floor": "floor_xor: every byte read once",
        "tags": timings,
    })
}

fn table(timings: &[Timing]) -> String {
    let head = format!("{:<18}{:>8}{:>12}{:>20}\n", "mac", "bytes", "median ns", "quartiles ns");
    timings.iter().fold(head, |text, Timing { size, name, quartiles_ns: [low, median, high] }| {
        text + &format!("{name:<18}{size:>8}{median:>12.1}{:>20}\n", format!("{low:.1} .. {high:.1}"))
    })
}

fn main() -> std::io::Result<()> {
    let flag = |name: &str| std::env::args().any(|argument| argument == name);
    let (runs, rounds) = if flag("--quick") { (801, 100) } else { (8_001, 100) };
    let timings = measure(runs, rounds);
    let text = if flag("--json") { format!("{}\n", json(&timings)) } else { table(&timings) };
    std::io::stdout().lock().write_all(text.as_bytes())
}
