//! Builds the statements that insert or look up many rows of the library's tables at once.
use super::host::{Statement, Value};

/// How many rows an `INSERT` may have. With few sizes, the driver can keep all these statements compiled.
const INSERT_SIZES: [usize; 4] = [128, 16, 4, 1];
/// How many bytes of values a statement may have, unless it has one row. Some builds of SQLite take only a million.
pub(super) const BYTES_MAX: usize = 500_000;
pub(super) const ID_COLUMNS: &str = "id_hash, request_hash, order_no, ts_ns";
pub(super) const ID_INDEX: &str = "ordain_ids_by_hash";
/// How many ids one query looks up. Older versions of SQLite take at most 999 parameters.
pub(super) const KEYS_MAX: usize = 512;

/// Ends a query with `IN` and these numbers.
pub(super) fn query_in(start: &str, numbers: &[i64]) -> Statement {
    // Some are repeated, so that there are only a few such statements to compile.
    let count = numbers.len().next_power_of_two();
    let marks = vec!["?"; count].join(",");
    Statement {
        text: format!("{start} IN ({marks})"),
        values: numbers.iter().cycle().take(count).map(|number| Value::Number(number.cast_unsigned())).collect(),
    }
}

/// `start` is what comes before `VALUES`.
pub(super) fn inserts(start: &str, columns: usize, values: Vec<Value>) -> Vec<Statement> {
    assert!(values.len().is_multiple_of(columns), "the values make whole rows");
    let row = format!("({})", vec!["?"; columns].join(","));
    let mut statements = Vec::new();
    let mut left = values.into_iter();
    while left.len() > 0 {
        let fits = |rows: &usize| {
            let values = left.as_slice().get(..rows * columns);
            values.is_some_and(|values| values.iter().map(Value::len).sum::<usize>() <= BYTES_MAX)
        };
        let rows = INSERT_SIZES.into_iter().find(fits).unwrap_or(1);
        let text = format!("{start} VALUES {}", vec![row.as_str(); rows].join(","));
        let values = left.by_ref().take(rows * columns).collect();
        statements.push(Statement { text, values });
    }
    statements
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_rows_are_spread_over_more_statements() {
        let rows_of = |len: usize| {
            let values = (0..133).flat_map(|row| [Value::Number(row), Value::Text("x".repeat(len))]).collect();
            inserts("INSERT INTO t", 2, values).iter().map(|insert| insert.values.len() / 2).collect::<Vec<_>>()
        };
        assert_eq!(rows_of(10), [128, 4, 1]);
        assert_eq!(rows_of(10_000), [16, 16, 16, 16, 16, 16, 16, 16, 4, 1]);
        assert_eq!(rows_of(128_000), [1; 133]);
    }
}
