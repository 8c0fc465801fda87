//! The capacity curve of `ordain load`: a list of rates or a search, its page and its picture.
use std::fs;

use serde_json::{Value, json};

use crate::support::load::command_as;
use crate::support::{Cluster, Run, UNLIMITED, ordain};

/// Runs a load with an ordinary client's key, as on a host of its own. Returns the run, the page and the picture.
fn load(cluster: &Cluster, flags: &str) -> (Run, String, String) {
    let (page, picture) = (cluster.file("<b>&.html"), cluster.file("curve.svg"));
    let mut load = command_as(cluster, "tester", &flags.split(' ').collect::<Vec<_>>());
    let run = Run::of(load.args(["--timeout", "60s", "--report"]).arg(&page).arg("--plot").arg(&picture));
    let [page, picture] =
        [page, picture].map(|path| fs::read_to_string(path).unwrap_or_else(|_| panic!("{}", run.err)));
    (run, page, picture)
}

fn rates(report: &Value) -> Vec<f64> {
    report["steps"].as_array().unwrap().iter().map(|step| step["rate"].as_f64().unwrap()).collect()
}

#[test]
fn a_list_of_rates_gives_a_curve_with_the_servers_hardware_and_settings() {
    let cluster = Cluster::start_with(1, &[UNLIMITED, "wire.payload=1400"]);
    let (run, page, picture) = load(&cluster, "--rate 400,100,200 --duration 200ms --warmup 0s --arrival uniform");
    assert_eq!((run.status, rates(&run.json())), (Some(0), vec![100.0, 200.0, 400.0]), "{}", run.err);
    for words in ["Latency by rate", "<td>logical CPUs<td colspan", "<td>wire.payload<td colspan=\"1\">1400"] {
        assert!(page.contains(words), "{words} is not in {page}");
    }
    assert!(page.contains("&lt;b&gt;&amp;.html") && !page.contains("<b>"), "{page}");
    assert!(picture.starts_with("<svg") && picture.contains("Servers: 1; CPU: "), "{picture}");

    let (run, page, _) =
        load(&cluster, "--rate 100,200 --duration 100ms --warmup 0s --arrival uniform --target-p999 1us");
    let report = run.json();
    assert_eq!((run.status, &report["best_rate"], &report["targets"]["p999_us"]), (Some(1), &Value::Null, &json!(1.0)));
    assert!(page.contains("<h1>The targets (p99.9 within 1 us) were missed even at the lowest rate, 100/s"), "{page}");
}

#[test]
fn a_search_keeps_under_its_ceiling_and_its_headline_says_if_it_has_no_result() {
    let cluster = Cluster::start(1);
    let (run, page, picture) = load(&cluster, "--rate max --max-rate 2000 --duration 1s --target-p999 1us");
    let rates = rates(&run.json());
    assert!(run.status == Some(1) && !rates.is_empty() && rates.iter().all(|rate| *rate <= 2_000.0), "{rates:?}");
    let headline = "No result: no rate met the targets (p99.9 within 1 us, 100 % ordered)";
    assert!(page.contains(&format!("<h1>{headline}")) && picture.contains(headline), "{page}");
}

#[test]
fn flags_that_do_not_suit_the_kind_of_rate_are_refused() {
    let cluster = Cluster::prepare(1, &[]);
    for (flags, why) in [
        ("--rate 100 --plot a.svg", "needs several rates"),
        ("--rate 100,200 --max-rate 150", "use it with --rate max"),
        ("--rate max --max-rate 10 --duration 1s", "too short for a search"),
        ("--rate max --max-rate 30 --plot a.svg", "too short for a search up to --max-rate 30"),
        ("--rate 30,0.4 --duration 500ms", "too short for the rate 0.4"),
        ("--rate 20,000", "for one rate, write 20000"),
    ] {
        let mut load = ordain();
        Run::of(load.args(["load", "--config"]).arg(cluster.config()).args(flags.split(' '))).expect_err(2, why);
    }
}
