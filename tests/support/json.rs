//! Looks into JSON values.
use serde_json::Value;

/// Every key of every object in `value`, after the pointer to its object. `at` is the pointer to `value`.
pub fn keys_of(value: &Value, at: &str, keys: &mut Vec<(String, String)>) {
    match value {
        Value::Object(fields) => {
            for (key, value) in fields {
                keys.push((at.to_owned(), key.clone()));
                keys_of(value, &format!("{at}/{key}"), keys);
            }
        }
        Value::Array(values) => {
            for (index, value) in values.iter().enumerate() {
                keys_of(value, &format!("{at}/{index}"), keys);
            }
        }
        _ => {}
    }
}

/// The count in a field of a report.
#[track_caller]
pub fn count(report: &Value, field: &str) -> u64 {
    report[field].as_u64().unwrap_or_else(|| panic!("no {field} in {report}"))
}
