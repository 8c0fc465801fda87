//! Every metric that a server publishes, as `ordain status --json` prints them.
//!
//! **Invariants**: what is not known is null, never an invented number. **Not here**: the fields with a meaning of
//! their own ([`crate::status::report`]).
use ordain_stats::cells::Kind;
use ordain_stats::read::{ReadBlock, Snapshot};
use serde_json::{Map, Value, json};

/// Gauges that may be below zero.
const SIGNED: [&str; 5] = ["clock_drift_ppb", "clock_majority_offset_ns", "clock_offset_ns", "rate_ppb", "slew_ppb"];

/// A counter or gauge as JSON: signed where it can be negative, null where it is unknown.
fn number(name: &str, value: Option<u64>) -> Value {
    match value {
        Some(value) if SIGNED.contains(&name) => json!(value.cast_signed()),
        Some(u64::MAX) | None => Value::Null,
        Some(value) => json!(value),
    }
}

/// Everything in a file: `{"order": {..}, "core.order": {..}}`.
pub(crate) fn metrics(read: &Snapshot) -> Map<String, Value> {
    let of_block = |block: &ReadBlock| {
        let metrics = block.metrics.iter().map(|metric| {
            let names = &metric.entry.elements;
            let one = |element: usize| match metric.entry.kind {
                Kind::Counter | Kind::Gauge => number(&metric.entry.name, metric.value(element)),
                Kind::Histogram => metric.distribution(element).map_or(Value::Null, |times| {
                    json!({
                        "count": times.count(),
                        "sum": times.sum(),
                        "p50": times.quantile(0.5),
                        "p9999": times.quantile(0.9999),
                        "max": times.max(),
                    })
                }),
            };
            let all = names.iter().enumerate().map(|(at, name)| (name.clone(), one(at)));
            let value = if names.is_empty() { one(0) } else { Value::Object(all.collect()) };
            (metric.entry.name.clone(), value)
        });
        Value::Object(metrics.collect())
    };
    let name = |block: &ReadBlock| {
        if block.instance.is_empty() { block.name.clone() } else { format!("{}.{}", block.name, block.instance) }
    };
    read.blocks.iter().map(|block| (name(block), of_block(block))).collect()
}
