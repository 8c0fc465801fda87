//! A server uses the memory that it states at start, however much is ordered.
use std::process::Stdio;

use ordain_protocol::ledger::DataLimits;

use crate::support::{Cluster, ordain};

/// The manual's figures are for one worker, and it adds so much for the heap.
const ONE_WORKER: &str = "engine.map=order+ingress";
/// The default of each profile without long data, which `ordain init` turns on.
const STANDARD_BACKLOG: &str = "ledger.backlog=64MiB";
const LAPTOP_BACKLOG: &str = "ledger.backlog=8MiB";
const HEAP_MIB: u64 = 4;

/// The sum of tables, rings and buffers that a server states at start, in bytes.
fn stated(cluster: &Cluster, id: u8) -> u64 {
    let log = cluster.log(id);
    let (_, rest) = log.split_once("tables, rings and buffers (").unwrap_or_else(|| panic!("no sum in {log}"));
    rest.split_whitespace().next().unwrap().parse().unwrap()
}

/// Beside the stated sum, a server has only its heap and its code. The bound on both is for an optimised build.
fn assert_within_stated_sum(cluster: &Cluster, id: u8) {
    let stated = stated(cluster, id);
    let own = cluster.own_kib(id) << 10;
    assert!(own <= stated + (HEAP_MIB << 20), "server {id}: {own} bytes of its own, {stated} stated");
    let resident = cluster.resident_kib(id) << 10;
    assert!(resident <= stated + (24 << 20), "server {id}: {resident} bytes resident, {stated} stated");
    let of_files = resident.saturating_sub(own);
    let code = code_bytes(cluster.pid(id));
    assert!(of_files <= code + (1 << 20), "server {id}: {of_files} bytes of files, {code} of code");
}

/// The size of what a process has mapped of its program and its libraries.
fn code_bytes(pid: u32) -> u64 {
    let program = std::fs::read_link(format!("/proc/{pid}/exe")).unwrap();
    let maps = std::fs::read_to_string(format!("/proc/{pid}/maps")).unwrap();
    let code = maps.lines().filter(|line| line.ends_with(program.to_str().unwrap()) || line.contains(".so"));
    let address = |text| u64::from_str_radix(text, 16).unwrap();
    let ranges = code.map(|line| line.split(' ').next().unwrap().split_once('-').unwrap());
    ranges.map(|(start, end)| address(end) - address(start)).sum()
}

/// Orders `wanted` requests and more, as fast as the machine at hand allows.
fn order(cluster: &Cluster, wanted: u64, data_bytes: &str) {
    let mut ordered = 0;
    while ordered < wanted {
        let load = ordain()
            .args(["load", "--json", "--rate", "25000", "--duration", "4s", "--warmup", "0s", "--history", "4"])
            .args(["--clients", "64", "--participants", "3..3", "--participant-space", "50000", "--config"])
            .arg(cluster.config())
            .args(["--data-bytes", data_bytes])
            .stderr(Stdio::null())
            .output()
            .unwrap();
        let report: serde_json::Value = serde_json::from_slice(&load.stdout).unwrap();
        let more = report["ordered"].as_u64().unwrap();
        assert!(more > 0, "the order has stopped after {ordered} of {wanted}: {report}");
        ordered += more;
    }
}

#[ignore = "long"]
#[test]
fn memory_stays_within_the_stated_sum() {
    let cluster = Cluster::start(3);
    order(&cluster, 100_000, "0");
    for id in 1..=3 {
        assert_within_stated_sum(&cluster, id);
    }
}

/// The small objects of a server lie in a heap that may have huge pages.
#[test]
#[cfg(target_env = "gnu")]
fn standard_profile_asks_for_huge_pages_for_its_heap() {
    let cluster = Cluster::start_with(1, &["ledger.profile=standard", STANDARD_BACKLOG]);
    let maps = std::fs::read_to_string(format!("/proc/{}/smaps", cluster.pid(1))).unwrap();
    let heap = maps.split_once("[heap]").unwrap().1;
    let flags = heap.lines().find(|line| line.starts_with("VmFlags:")).unwrap();
    let has_huge_pages = std::path::Path::new("/sys/kernel/mm/transparent_hugepage").exists();
    assert_eq!(flags.split(' ').any(|flag| flag == "hg"), has_huge_pages, "{flags}");
}

/// The kernel would move the rest into huge pages later, and stall the server. Whether it has any to give is not
/// tested.
#[test]
fn all_that_asks_for_huge_pages_is_prepared_before_the_server_begins() {
    let cluster = Cluster::start_with(1, &["ledger.profile=laptop"]);
    let log = cluster.log(1);
    let present_mib: usize =
        log.split_once(" MiB of internal tables").unwrap().0.rsplit(' ').next().unwrap().parse().unwrap();
    let maps = std::fs::read_to_string(format!("/proc/{}/smaps", cluster.pid(1))).unwrap();
    let fields = |name: &'static str| maps.lines().filter_map(move |line| line.strip_prefix(name));
    let sizes = fields("Size:").map(|size| size.trim().trim_end_matches(" kB").parse::<usize>().unwrap() << 10);
    let asking = sizes.zip(fields("VmFlags:")).filter(|(_, flags)| flags.split(' ').any(|flag| flag == "hg"));
    let asking: usize = asking.map(|(size, _)| size).filter(|size| *size >= ordain_engine::huge_pages::LEAST).sum();
    assert!(asking >> 20 <= present_mib, "{asking} bytes ask for huge pages, {present_mib} MiB were prepared");
}

/// What the manual gives for a server of this profile, in MiB: as one of three, and alone.
fn documented(profile: &str) -> [u64; 2] {
    let (_, row) = include_str!("../../../docs/operate/install.md").split_once(&format!("\n| `{profile}` |")).unwrap();
    [0, 2].map(|cell| row.split('|').nth(cell).unwrap().trim().trim_end_matches(" MiB").parse().unwrap())
}

#[test]
fn each_profile_states_the_memory_that_the_manual_gives() {
    for (profile, backlog) in [("standard", STANDARD_BACKLOG), ("laptop", LAPTOP_BACKLOG)] {
        for (n, most) in [3, 1].into_iter().zip(documented(profile)) {
            let mut cluster = Cluster::prepare(n, &[&format!("ledger.profile={profile}"), backlog, ONE_WORKER]);
            cluster.spawn(1, &[]);
            cluster.wait_log(1, "stats file at ");
            let mib = stated(&cluster, 1).div_ceil(1 << 20);
            assert!((most * 97 / 100..=most).contains(&mib), "{profile}, one of {n}: {mib} MiB; the manual has {most}");
        }
    }
}

/// The profile is as shipped, and its rings of records and of data have wrapped around.
#[ignore = "long"]
#[test]
fn a_full_laptop_server_takes_no_more_than_the_manual_gives() {
    let cluster = Cluster::start_with(3, &["ledger.profile=laptop", LAPTOP_BACKLOG, ONE_WORKER]);
    order(&cluster, 210_000, "0");
    order(&cluster, 10_000, "1024");
    for id in 1..=3 {
        let own = cluster.own_kib(id) << 10;
        assert!(own <= (documented("laptop")[0] + HEAP_MIB) << 20, "server {id}: {own} bytes of its own");
        assert_within_stated_sum(&cluster, id);
    }
    let least = DataLimits::LEAST_WITH_LONG_DATA;
    let data = [format!("ledger.retain_data={}", least.retain_data), format!("ledger.backlog={}", least.backlog)];
    let without_data = stated(&Cluster::start_with(3, &["ledger.profile=laptop", ONE_WORKER, &data[0], &data[1]]), 1);
    assert_eq!(stated(&cluster, 1) - without_data, (DataLimits::LAPTOP.bytes() - least.bytes()) as u64);
}
