#![cfg(test)]
#![expect(unsafe_code, reason = "an allocator that counts, and one call of prctl")]
//! Checks that servers do not allocate after start. Three servers in this process, which may answer provisionally,
//! serve an outside load, readers, data and a registered participant, while the allocator counts calls from the `order`
//! and `ingress` threads.
use std::alloc::{GlobalAlloc, Layout, System};
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ordain::ServerId;
use ordain_config::Config;
use ordain_server::launch::Files;
use ordain_server::startup::{Assembly, start};

static ARMED: AtomicBool = AtomicBool::new(false);
static COUNTED: AtomicU64 = AtomicU64::new(0);

/// The system's allocator, which calls [`count`] for every allocation.
struct Counting;

// SAFETY: every call goes to the system's allocator unchanged.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count();
        // SAFETY: as the caller promised.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count();
        // SAFETY: as the caller promised.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, old: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count();
        // SAFETY: as the caller promised.
        unsafe { System.realloc(old, layout, size) }
    }

    unsafe fn dealloc(&self, old: *mut u8, layout: Layout) {
        // SAFETY: as the caller promised.
        unsafe { System.dealloc(old, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// Whether the calling thread is a worker's, by the name the kernel has for it. Allocates nothing.
fn on_a_worker() -> bool {
    let mut name = [0_u8; 16];
    // SAFETY: the kernel writes at most 16 bytes, including the terminating zero.
    unsafe { libc::prctl(libc::PR_GET_NAME, name.as_mut_ptr()) };
    name.starts_with(b"order") || name.starts_with(b"ingress")
}

fn count() {
    // Relaxed: counters; the test reads them once the load has ended.
    if ARMED.load(Ordering::Relaxed) && on_a_worker() {
        COUNTED.fetch_add(1, Ordering::Relaxed);
    }
}

fn ordain() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ordain"));
    command.stdin(Stdio::null()).stderr(Stdio::null());
    command
}

fn load(config: &Path, duration: &str) {
    let load = ordain()
        .args(["load", "--json", "--rate", "25000", "--history", "4", "--participants", "1..3", "--warmup", "0s"])
        .args(["--set", "load.test_ids=false", "--participant-space", "50", "--duration", duration, "--config"])
        .arg(config)
        .output()
        .unwrap();
    assert!(load.status.success(), "{}", String::from_utf8_lossy(&load.stdout));
}

/// Queries every server for the stream, a participant and an unknown transaction, and asserts that 100 records came.
fn read(config: &Path) {
    let unknown = "00".repeat(16);
    for server in ["1", "2", "3"] {
        for what in [&["stream", "--limit", "3000"][..], &["participant", "1", "--limit", "100"], &["tx", &unknown]] {
            let query = ordain().arg("query").args(what).args(["--server", server, "--config"]).arg(config).output();
            let query = query.unwrap();
            let lines = query.stdout.iter().filter(|byte| **byte == b'\n').count();
            assert!(
                lines >= 100 || what[0] == "tx",
                "{what:?} at {server}: {}",
                String::from_utf8_lossy(&query.stderr)
            );
        }
    }
}

/// Follows the order at a server until killed.
fn follow(config: &Path, server: &str) -> Child {
    let mut command = ordain();
    command.args(["query", "stream", "--follow", "--json", "--server", server, "--config"]).arg(config);
    command.stdout(Stdio::null()).spawn().unwrap()
}

/// Puts data in force, and sends several times what is retained to a registered participant that subscribes.
fn use_data(config: &Path) {
    let run = |words: &str| {
        let output =
            ordain().args(words.split(' ')).arg("--config").arg(config).stderr(Stdio::piped()).output().unwrap();
        assert!(output.status.success(), "{words}: {}", String::from_utf8_lossy(&output.stderr));
    };
    run("participant add 1 --quota 4MiB");
    let mut subscriber = ordain();
    subscriber.args(["query", "participant", "1", "--follow", "--json", "--config"]).arg(config);
    let mut subscriber = subscriber.stdout(Stdio::null()).spawn().unwrap();
    run(
        "load --set load.test_ids=false --data-bytes 1024 --rate 1000 --participant-space 50 --warmup 0s --duration 2s",
    );
    read(config);
    ["participant add 1 --quota 6MiB", "participant ack 1 100", "participant list", "participant remove 1"]
        .into_iter()
        .for_each(run);
    assert!(subscriber.try_wait().unwrap().is_none(), "the subscriber has ended");
    subscriber.kill().unwrap();
    subscriber.wait().unwrap();
}

fn ordered(servers: &[Assembly]) -> u64 {
    servers.iter().map(|server| server.counts.ordered()).min().unwrap()
}

/// Checks the test itself: an allocation on a thread with a worker's name must be counted. Resets the count.
fn canary_is_counted() -> bool {
    let canary = || drop(std::hint::black_box(vec![1_u8; 100]));
    std::thread::Builder::new().name("order-canary".to_owned()).spawn(canary).unwrap().join().unwrap();
    // Relaxed: the thread has been joined.
    COUNTED.swap(0, Ordering::Relaxed) > 0
}

#[test]
fn workers_allocate_nothing_over_a_hundred_thousand_requests() {
    // A server starts on a main thread. In an incremental build, that takes more stack than a test's thread has.
    const MAIN_STACK: usize = 8 << 20;
    let test = std::thread::Builder::new().stack_size(MAIN_STACK).spawn(count_allocations_under_load);
    test.unwrap().join().unwrap();
}

fn count_allocations_under_load() {
    let files = Files::create("test", &[Ipv4Addr::LOCALHOST; 3], None, &[]).unwrap();
    let path = files.config();
    let set = [
        "ledger.profile=laptop",
        "ledger.retain_data=2MiB",
        "engine.map=order | ingress+ingress",
        "insurance.mode=deadline",
    ]
    .map(str::to_owned);
    let config = |index: usize| {
        let engine = format!("engine.path={}", ["auto", "plain"][index % 2]);
        Config::load(&path, &[&set[..], &[engine]].concat()).unwrap()
    };
    let servers: Vec<Assembly> =
        (0..3).map(|index| start(&config(index), ServerId::from_index(index).unwrap()).unwrap()).collect();
    // Do the supervisor's job: a server admits nothing before it has stored which instance it belongs to.
    while !servers.iter().map(Assembly::keep).all(Result::unwrap) {
        std::thread::yield_now();
    }
    // Warm-up: bootstrap, sessions, and whatever is made when it is first needed.
    load(&path, "1s");
    let begun = ordered(&servers);
    assert!(begun > 0);
    let mut followers = ["1", "2"].map(|server| follow(&path, server));
    // Relaxed: the load that follows starts a process, long after every worker sees it.
    ARMED.store(true, Ordering::Relaxed);
    assert!(canary_is_counted(), "a thread with a worker's name allocated and was not counted");
    let of_readers =
        |server: &Assembly| server.counts.order.look(|order| (order.queries.get(), order.pages_followed.get()));
    let is_read = || {
        let read: Vec<(u64, u64)> = servers.iter().map(of_readers).collect();
        read.iter().all(|(queries, _)| *queries >= 100) && read[0].1 > 1_000 && read[1].1 > 1_000
    };
    for _ in 0..20 {
        if ordered(&servers) - begun >= 100_000 && is_read() {
            break;
        }
        load(&path, "4s");
        read(&path);
    }
    use_data(&path);
    ARMED.store(false, Ordering::Relaxed);
    let requests = ordered(&servers) - begun;
    let allocations = COUNTED.load(Ordering::Relaxed);
    assert!(requests >= 100_000, "only {requests} requests were ordered");
    assert_eq!(allocations, 0, "allocations over {requests} requests");
    assert!(is_read(), "{:?}", servers.iter().map(of_readers).collect::<Vec<_>>());
    for follower in &mut followers {
        follower.kill().unwrap();
        follower.wait().unwrap();
    }
    for server in servers.iter() {
        server.stop.request();
    }
    for worker in servers.into_iter().flat_map(|server| server.cores) {
        let report = worker.join().unwrap();
        assert!(report.io.received > 0, "{report:?}");
    }
}
