//! `ordain load --data-bytes`, and `ordain verify` of what a reader got.
use std::fs;

use serde_json::Value;

use crate::support::load::{Load, assert_all_ordered};
use crate::support::{Cluster, STEADY, UNLIMITED, ordain, wait_for};

#[test]
fn reader_gets_what_a_load_sent_and_any_change_of_it_is_found() {
    let cluster = Cluster::start_with(3, &[STEADY, UNLIMITED]);
    let dir = tempfile::tempdir().unwrap();
    let trace = dir.path().join("run.trace");
    let records = dir.path().join("got.jsonl");
    let flags = ["--rate", "500", "--duration", "500ms", "--warmup", "0s", "--data-bytes", "1024", "--trace"];
    let report = Load::start(&cluster, &[&flags[..], &[trace.to_str().unwrap()]].concat()).report();
    assert_all_ordered(&report);
    let got = wait_for("a reader to get all", || {
        let mut query = ordain();
        query.args(["query", "stream", "--from", "1", "--limit", "10000", "--json", "--config"]).arg(cluster.config());
        let text = String::from_utf8(query.output().unwrap().stdout).unwrap();
        let lines: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        (report["ordered"] == lines.len()).then_some(lines)
    });
    let verify = |lines: &[Value]| {
        fs::write(&records, lines.iter().map(|line| line.to_string() + "\n").collect::<String>()).unwrap();
        let output = ordain().args(["verify", "--json", "--records"]).args([&records, &trace]).output().unwrap();
        (output.status.code(), serde_json::from_slice::<Value>(&output.stdout).unwrap_or_default())
    };
    let (status, verdict) = verify(&got);
    assert_eq!((status, &verdict["records"]), (Some(0), &report["ordered"]), "{verdict}");
    for (field, kind) in [("data", "data_differs"), ("tx", "number_twice"), ("parts", "answer_differs")] {
        let mut changed = got.clone();
        changed[3][field] = got[4][field].clone();
        let (status, verdict) = verify(&changed);
        assert_eq!((status, &verdict["contradiction_counts"]), (Some(1), &serde_json::json!({kind: 1})));
    }
    for (upto, from) in [(3, 4), (4, 3)] {
        let (status, verdict) = verify(&[&got[..upto], &got[from..]].concat());
        assert_eq!((status, &verdict["contradiction_counts"]), (Some(1), &serde_json::json!({"sequence_hole": 1})));
    }
    assert_eq!(verify(&[]).0, Some(1), "nothing was compared");
    assert_eq!(verify(&[Value::Null]).0, Some(2));
}
