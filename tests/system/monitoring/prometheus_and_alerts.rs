//! The shipped alerts and dashboard, in a Prometheus that scrapes once a minute and watches several clusters.
//!
//! **Limits**: needs `promtool` and `prometheus` (Debian: `prometheus`); without them a test reports that it did not
//! run.
use std::collections::BTreeSet;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::support::keys::expect;
use crate::support::probes::{get, metrics_port};
use crate::support::status::text;
use crate::support::{Cluster, Running, STEADY, ordain, wait_for, wait_until};
use crate::untested::not_tested;

const ALERTS: &str = include_str!("../../../docs/monitoring/alerts.yml");
const ALERT_TESTS: &str = include_str!("../../../docs/monitoring/alerts-test.yml");
const DASHBOARD: &str = include_str!("../../../docs/monitoring/dashboard.json");
const RUNBOOK: &str = include_str!("../../../docs/operate/alerts.md");
const INSTALLED_RUNBOOK: &str = "/usr/share/doc/ordain/operate/alerts.md";

/// Runs a test if Prometheus and its tool are there.
fn with_prometheus(test: impl FnOnce()) {
    let is_there = |program: &str| Command::new(program).arg("--version").output().is_ok();
    if is_there("promtool") && is_there("prometheus") {
        return test();
    }
    not_tested("promtool or prometheus is missing (Debian: apt-get install prometheus)");
}

fn monitoring() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/monitoring")
}

#[track_caller]
fn promtool(words: &[&str], stdin: &str) {
    let mut child = Command::new("promtool")
        .args(words)
        .current_dir(monitoring())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(stdin.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    let said = text(&output.stdout) + &text(&output.stderr);
    assert!(output.status.success(), "promtool {words:?}: {said}");
    assert!(!words.contains(&"metrics") || said.is_empty(), "promtool {words:?}: {said}");
}

/// Each alert's name, and the rest of its rule.
fn alerts() -> Vec<(&'static str, &'static str)> {
    ALERTS.split("- alert: ").skip(1).map(|rule| rule.split_once('\n').unwrap()).collect()
}

/// The dashboard's queries, each with its options.
fn targets() -> Vec<Value> {
    let dashboard: Value = serde_json::from_str(DASHBOARD).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    panels.iter().flat_map(|panel| panel["targets"].as_array().unwrap()).cloned().collect()
}

#[ignore = "long"]
#[test]
fn alerts_fire_when_they_should_and_not_otherwise() {
    with_prometheus(|| {
        promtool(&["check", "rules", "alerts.yml"], "");
        promtool(&["test", "rules", "alerts-test.yml"], "");
    });
}

#[test]
fn each_alert_has_a_test_and_links_to_its_section_of_the_manual() {
    for (name, rule) in alerts() {
        let link = format!("runbook_url: file://{INSTALLED_RUNBOOK}#{}\n", name.to_lowercase());
        assert!(rule.contains(&link), "{name} needs {link}");
        assert!(ALERT_TESTS.contains(&link), "no test makes {name} fire");
    }
    let sections: BTreeSet<_> = RUNBOOK.lines().filter_map(|line| line.strip_prefix("### ")).collect();
    assert_eq!(sections, alerts().into_iter().map(|(name, _)| name).collect());
}

#[test]
fn each_cause_has_a_test_and_a_paragraph_in_the_section_of_its_alert() {
    for (name, rule) in alerts() {
        let section = RUNBOOK.split("### ").find(|section| section.starts_with(&format!("{name}\n"))).unwrap();
        let cases: Vec<&str> = ALERT_TESTS.split("eval_time").filter(|case| case.contains(name)).collect();
        for rest in rule.split(r#""cause", ""#).skip(1) {
            let (cause, _) = rest.split_once('"').unwrap();
            assert!(section.contains(&format!("**`{cause}`.**")), "the manual does not explain {name}, {cause}");
            let label = format!("cause: {cause}");
            assert!(cases.iter().any(|case| case.contains(&label)), "no test makes {name} fire for {cause}");
        }
    }
}

#[test]
fn no_alert_mixes_clusters_or_needs_more_than_one_scrape_a_minute() {
    for (name, rule) in alerts() {
        let lines = rule.lines().filter(|line| !line.trim_start().starts_with('#'));
        let expression: String = lines.take_while(|line| line.trim() != "labels:").collect();
        for keyword in [" by (", " on ("] {
            for rest in expression.split(keyword).skip(1) {
                // A target's own labels tell it apart too, and `on ()` asks whether there is any cluster.
                let is_of_one_cluster = ["job, cluster, namespace", "job, instance", ")"];
                assert!(is_of_one_cluster.iter().any(|labels| rest.starts_with(labels)), "{name}: {keyword}{rest}");
            }
        }
        for rest in expression.split('[').skip(1) {
            // A rate needs two samples, and one scrape may fail. Brackets also occur in regular expressions.
            let range = rest.split(']').next().unwrap();
            let is_long_in_minutes = range.strip_suffix('m').is_some_and(|count| count.parse::<u32>().unwrap() >= 3);
            assert!(is_long_in_minutes || range.ends_with(['h', 'd', '.']), "{name}: [{range}]");
        }
    }
}

#[test]
fn each_query_of_the_dashboard_selects_one_cluster_and_allows_for_the_scrape_interval() {
    for target in targets() {
        let query = target["expr"].as_str().unwrap();
        let selectors = query.matches(r#"{job="$job", cluster="$cluster", namespace="$namespace"}"#).count();
        assert_eq!(selectors, query.matches("ordain_").count(), "{query}");
        assert_eq!(query.matches('[').count(), query.matches("[$__rate_interval]").count(), "{query}");
        // Grafana makes the range four times this step. Without it, Grafana assumes a scrape every 15 s.
        assert_eq!(target["interval"], "$scrape_interval", "{query}");
    }
}

/// A real Prometheus with the shipped configuration.
struct Prometheus {
    port: u16,
    _process: Running,
    _dir: tempfile::TempDir,
}

impl Prometheus {
    /// Scrapes three servers from `production` on, and one at `staging`, as one job.
    fn start(port: u16, production: u16, staging: u16) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let config = fs::read_to_string(monitoring().join("prometheus.yml")).unwrap();
        let rules = monitoring().join("alerts.yml").display().to_string();
        let mut config = config.replace("- alerts.yml", &format!("- {rules}"));
        for index in 0..3 {
            config = config.replace(&format!(":{}\"", 9_464 + index), &format!(":{}\"", production + index));
        }
        config += &format!("      - targets: [\"127.0.0.1:{staging}\"]\n        labels: {{cluster: staging}}\n");
        fs::write(dir.path().join("prometheus.yml"), config).unwrap();
        let mut command = Command::new("prometheus");
        command.arg(format!("--web.listen-address=127.0.0.1:{port}")).current_dir(dir.path());
        command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=data", "--log.level=error"]);
        let process = Running(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
        Self { port, _process: process, _dir: dir }
    }

    /// The data of an answer; none while Prometheus starts.
    fn ask(&self, path: &str, query: &str) -> Option<Value> {
        let encoded: String = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let (_, body) = get(self.port, &format!("/api/v1/{path}{encoded}"))?;
        let mut answer: Value = serde_json::from_str(&body).ok()?;
        assert_eq!(answer["status"], "success", "{query}: {answer}");
        Some(answer["data"].take())
    }

    /// The first value of a query; none if there is no series or no numeric value.
    fn value_of(&self, query: &str) -> Option<f64> {
        let data = self.ask("query?query=", query)?;
        let mut values = data["result"].as_array()?.iter().filter_map(|series| series["value"][1].as_str());
        values.find_map(|value| value.parse().ok().filter(|value: &f64| value.is_finite()))
    }
}

/// Fills in the dashboard's variables, as Grafana does. A label that no target has is empty.
fn for_cluster(query: &str, cluster: &str) -> String {
    let values = [("$job", "ordain"), ("$cluster", cluster), ("$namespace", ""), ("$__rate_interval", "20s")];
    values.iter().fold(query.to_owned(), |query, (variable, value)| query.replace(variable, value))
}

/// The choices that the dashboard offers for one of its variables.
fn choices(prometheus: &Prometheus, name: &str) -> Value {
    let dashboard: Value = serde_json::from_str(DASHBOARD).unwrap();
    let variable = dashboard["templating"]["list"].as_array().unwrap().iter().find(|it| it["name"] == name).unwrap();
    let query = variable["query"]["query"].as_str().unwrap();
    let selector = query.strip_prefix("label_values(").unwrap().strip_suffix(&format!(", {name})")).unwrap();
    prometheus.ask(&format!("label/{name}/values?match[]="), &for_cluster(selector, "production")).unwrap()
}

/// The metrics that the alerts read, and that a server neither shows nor describes. Those of gateways are checked by
/// `src/bindings/http/tests/test_monitoring.py`.
fn unknown_metrics(page: &str) -> BTreeSet<&'static str> {
    let words = ALERTS.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    let is_known = |name: &str| page.contains(&format!("# TYPE {} ", name.trim_end_matches("_bucket")));
    let is_of_server = |name: &str| name.starts_with("ordain_") && !name.starts_with("ordain_gateway_");
    words.filter(|word| is_of_server(word) && !is_known(word)).collect()
}

#[ignore = "long"]
#[test]
fn a_real_prometheus_answers_every_query_of_the_dashboard_and_pages_for_one_of_two_clusters() {
    let port = free_ports_for_metrics();
    let with_metrics = |servers, port: u16| {
        let metrics = format!("metrics.port={port}");
        Cluster::start_with(servers, &["ledger.profile=laptop", STEADY, "journal.on=true", &metrics])
    };
    let mut production = with_metrics(3, port);
    let _staging = with_metrics(1, port + 3);
    expect(&production, "participant add 4000000000", 0, "is registered");
    let (code, page) =
        wait_for("its backlog", || get(port, "/metrics").filter(|(_, page)| page.contains("4000000000\"}")));
    assert!(code == 200 && page.contains("ordain_orders{server=\"1\"} 1\n"), "{code}: {page}");
    assert_eq!((get(port, "/").unwrap().0, metrics_port(&production, 3)), (404, port + 2));
    // These two exist only during their fault.
    assert_eq!(unknown_metrics(&page), BTreeSet::from(["ordain_second_process", "ordain_standstill_seconds"]));
    with_prometheus(|| {
        promtool(&["check", "metrics"], &page);
        let prometheus = Prometheus::start(port + 4, port, port + 3);
        let mut load = ordain();
        load.args(["load", "--rate", "500", "--duration", "600s", "--config"]).arg(production.config());
        let _load = Running(load.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
        wait_until("all servers to be scraped", || prometheus.value_of("count(ordain:up == 1)") == Some(4.0));

        assert_eq!(choices(&prometheus, "job"), serde_json::json!(["ordain"]));
        assert_eq!(choices(&prometheus, "cluster"), serde_json::json!(["production", "staging"]));
        assert_eq!(choices(&prometheus, "namespace"), serde_json::json!([]));
        assert!(targets().len() >= 20, "only {} queries", targets().len());
        for target in targets() {
            let query = target["expr"].as_str().unwrap();
            wait_for(&format!("an answer to {query}"), || prometheus.value_of(&for_cluster(query, "production")));
            assert_eq!(prometheus.value_of(&for_cluster(query, "another")), None, "{query}");
        }
        let instance = crate::support::status::of(&production, 1)["instance"].to_string();
        assert_eq!(prometheus.value_of(&format!("count(ordain_info{{order_instance={instance}}})")), Some(3.0));
        assert_eq!(prometheus.value_of(r#"ALERTS{alertstate="firing"}"#), None, "healthy clusters wake nobody");

        production.kill(2);
        production.kill(3);
        let outage = r#"ALERTS{alertname="OrdainDoesNotOrder", alertstate="firing", cluster="production"}"#;
        wait_for("the outage to page", || prometheus.value_of(outage));
        assert_eq!(prometheus.value_of(r#"ALERTS{severity="critical", cluster!="production"}"#), None);
        let rules = prometheus.ask("rules", "").unwrap();
        for rule in rules["groups"][0]["rules"].as_array().unwrap() {
            assert_eq!(rule["health"], "ok", "{rule}");
        }
    });
}

/// The first of five free ports in a row: for four servers, and for Prometheus.
fn free_ports_for_metrics() -> u16 {
    let is_free = |port: u16| std::net::TcpListener::bind(("127.0.0.1", port)).is_ok();
    (9_500..9_900).step_by(5).find(|port| (*port..*port + 5).all(is_free)).expect("five free ports in a row")
}
