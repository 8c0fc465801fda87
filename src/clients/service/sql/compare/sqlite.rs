//! SQLite has no hash function, so its values are hashed here. A key's values travel as SQL literals.
use siphasher::sip::SipHasher13;

use super::notation::Key;
use super::reader::{Column, Hashing, Shape, Table, from_hex, hash_of, quoted};
use crate::sql::host::{Host, Sql, Stored, columns, parse};

/// A full-text or spatial index keeps its pages in tables with these suffixes. They depend on which calls have shared a
/// commit. The table with the suffix `content` has the rows, and is compared.
const INDEX_SUFFIXES: [&str; 10] =
    ["config", "data", "docsize", "idx", "node", "parent", "rowid", "segdir", "segments", "stat"];

pub(in crate::sql) struct SqliteHashing;

/// The number of rows, and the sum of their hashes.
struct RowSum {
    /// One for each column, keyed by its name.
    hashers: Vec<SipHasher13>,
    next_column: usize,
    row_hash: u64,
    count: u64,
    sum: u64,
}

impl RowSum {
    fn new(columns: &[Column]) -> Self {
        let hasher_of = |column: &Column| SipHasher13::new_with_keys(hash_of(column.name.as_bytes()), 0);
        Self { hashers: columns.iter().map(hasher_of).collect(), next_column: 0, row_hash: 0, count: 0, sum: 0 }
    }

    fn add(&mut self, value: Stored<'_>) {
        let hasher = &self.hashers[self.next_column];
        // The factors tell the types apart.
        let hash = match value {
            Stored::Null => 0,
            Stored::Text(text) => hasher.hash(text),
            Stored::Blob(blob) => hasher.hash(blob).wrapping_mul(7),
            Stored::Integer(integer) => hasher.hash(&integer.to_le_bytes()).wrapping_mul(3),
            Stored::Real(real) => hasher.hash(&real.to_le_bytes()).wrapping_mul(5),
        };
        self.row_hash = self.row_hash.wrapping_add(hash);
        self.next_column += 1;
        if self.next_column == self.hashers.len() {
            // Without this second hash, two rows could swap a value unnoticed.
            self.sum = self.sum.wrapping_add(hash_of(&self.row_hash.to_le_bytes()));
            self.count += 1;
            self.row_hash = 0;
            self.next_column = 0;
        }
    }
}

/// A driver may convert a column's values by their declared type, which an expression does not have.
fn plain_values(columns: &[Column]) -> String {
    columns.iter().map(|column| format!("+{}", column.in_sql)).collect::<Vec<_>>().join(", ")
}

impl Hashing for SqliteHashing {
    fn allows_null_keys(&self) -> bool {
        true
    }

    fn tables(&self, host: &mut dyn Host) -> Sql<Vec<Table>> {
        let all = host.rows("SELECT name, rootpage = 0 FROM main.sqlite_master WHERE type = 'table'")?;
        let is_virtual = |name: &str| all.iter().any(|[other, is_virtual]| other == name && is_virtual == "1");
        let is_of_index = |name: &str| {
            name.rsplit_once('_').is_some_and(|(owner, suffix)| INDEX_SUFFIXES.contains(&suffix) && is_virtual(owner))
        };
        let table = |[name, is_virtual]: &[String; 2]| Table {
            name: name.clone(),
            in_sql: format!("main.{}", quoted(name)),
            bare_name: name.clone(),
            qualified_name: format!("main.{name}"),
            is_users: is_virtual != "1" && !name.starts_with("sqlite_") && !is_of_index(name),
            is_readable: true,
            writes: None,
        };
        Ok(all.iter().map(table).collect())
    }

    fn columns(&self, host: &mut dyn Host, table: &Table) -> Sql<Vec<Column>> {
        let query = format!("SELECT name, pk FROM pragma_table_info('{}', 'main')", table.name.replace('\'', "''"));
        let mut found = Vec::new();
        for row in host.query_once(&query)? {
            let [name, place_in_key] = columns(row)?;
            found.push(Column {
                in_sql: quoted(&name),
                name,
                place_in_key: parse(&place_in_key)?,
                kind: String::new(),
            });
        }
        Ok(found)
    }

    fn size_of(&self, column: &Column) -> String {
        format!("length({})", column.in_sql)
    }

    fn read_key(&self, host: &mut dyn Host, key: &[Column], rest: &str) -> Sql<Option<Key>> {
        let literals: Vec<_> = key.iter().map(|column| format!("quote({})", column.in_sql)).collect();
        let Some(row) = host.query_once(&format!("SELECT {} {rest}", literals.join(", ")))?.pop() else {
            return Ok(None);
        };
        let values: Vec<_> = row.into_iter().map(String::into_bytes).collect();
        let is_usable = key.iter().zip(&values).all(|(column, value)| self.key_value(column, value).is_some());
        Ok(is_usable.then_some(Key(values)))
    }

    fn key_value(&self, _column: &Column, value: &[u8]) -> Option<String> {
        let literal = str::from_utf8(value).ok()?;
        let is_number = literal.parse().is_ok_and(f64::is_finite);
        let between_quotes = |start: &str| literal.strip_prefix(start)?.strip_suffix('\'');
        let is_blob = between_quotes("X'").is_some_and(|hex| from_hex(hex).is_ok());
        let is_text = between_quotes("'").is_some_and(|text| !text.replace("''", "").contains(['\'', '\0']));
        (is_number || is_blob || is_text).then(|| literal.to_owned())
    }

    fn hash(&self, host: &mut dyn Host, table: &Table, shape: &Shape, condition: &str, limit: u64) -> Sql<(u64, u64)> {
        let query =
            format!("SELECT {} FROM {} WHERE {condition} LIMIT {limit}", plain_values(&shape.columns), table.in_sql);
        let mut rows = RowSum::new(&shape.columns);
        host.scan(&query, &mut |value| rows.add(value))?;
        Ok((rows.count, rows.sum))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn column() -> Column {
        Column { name: "c".to_owned(), in_sql: quoted("c"), place_in_key: 1, kind: String::new() }
    }

    fn sum_of(names: &[&str], values: &[Stored<'_>]) -> u64 {
        let columns: Vec<_> = names.iter().map(|name| Column { name: (*name).to_owned(), ..column() }).collect();
        let mut rows = RowSum::new(&columns);
        for value in values {
            rows.add(*value);
        }
        rows.sum
    }

    #[test]
    fn a_sum_depends_on_which_row_and_column_has_a_value_but_not_on_their_order() {
        let [one, two, three, four] = [1, 2, 3, 4].map(Stored::Integer);
        let sum = sum_of(&["a", "b"], &[one, two, three, four]);
        assert_eq!(sum_of(&["b", "c", "a"], &[four, Stored::Null, three, two, Stored::Null, one]), sum);
        assert_ne!(sum_of(&["a", "b"], &[one, four, three, two]), sum);
        assert_ne!(sum_of(&["a", "b"], &[two, one, three, four]), sum);
        assert_ne!(sum_of(&["a", "b"], &[Stored::Blob(&1_i64.to_le_bytes()), two, three, four]), sum);
    }

    #[test]
    fn only_one_literal_is_taken_for_a_key() {
        for literal in ["-7", "1.5e+300", "X'00ff'", "''", "'it''s'"] {
            assert_eq!(SqliteHashing.key_value(&column(), literal.as_bytes()).as_deref(), Some(literal));
        }
        for text in ["", "'", "NULL", "nan", "1) OR (1", "'a' || 'b'", "X'0' OR X'1'", "'a''"] {
            assert_eq!(SqliteHashing.key_value(&column(), text.as_bytes()), None, "{text}");
        }
    }
}
