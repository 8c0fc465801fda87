//! How ranges of rows are written in messages. `docs/reference/vote-format.md` has the formats.
//!
//! **Untrusted input**: a key stays bytes here. Each database checks or escapes it before it goes into a statement.
use std::fmt;

use base16ct::{lower, mixed};

/// The most characters of a key.
const KEY_TEXT_MAX: usize = 1_000;

/// The values of a primary key's columns, each as its database writes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::sql) struct Key(pub(super) Vec<Vec<u8>>);

impl Key {
    /// Whether a message has room for it.
    pub(super) fn is_short(&self) -> bool {
        text_of(Some(self)).len() <= KEY_TEXT_MAX
    }
}

fn text_of(key: Option<&Key>) -> String {
    let Some(Key(values)) = key else { return "-".to_owned() };
    values.iter().map(|value| lower::encode_string(value)).collect::<Vec<_>>().join(",")
}

/// The outer `None` is for an invalid text.
fn parse_key(text: &str) -> Option<Option<Key>> {
    if text == "-" {
        return Some(None);
    }
    let values: Option<_> = text.split(',').map(|value| mixed::decode_vec(value).ok()).collect();
    Some(Some(Key(values?)))
}

/// Some consecutive rows of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Rows {
    /// A replica that finds so many rows stops there, and says only that.
    pub(super) limit: u64,
    /// A hash of the names of the key's columns. The bounds mean nothing to a replica with another key.
    pub(super) key_id: u64,
    /// The bounds, of which only the second is included.
    pub(super) after: Option<Key>,
    pub(super) through: Option<Key>,
}

impl Rows {
    /// More bytes than any text of one has.
    pub(super) const TEXT_MAX: usize = 2 * KEY_TEXT_MAX + 64;
    pub(super) const ALL: Self = Self { limit: i64::MAX.cast_unsigned(), key_id: 0, after: None, through: None };

    pub(super) fn parse(text: &str) -> Option<Self> {
        let [limit, key_id, after, through] = text.split(' ').collect::<Vec<_>>()[..] else { return None };
        Some(Self {
            limit: limit.parse().ok().filter(|limit| *limit <= Self::ALL.limit)?,
            key_id: u64::from_str_radix(key_id, 16).ok()?,
            after: parse_key(after)?,
            through: parse_key(through)?,
        })
    }
}

impl fmt::Display for Rows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { limit, key_id, after, through } = self;
        write!(f, "{limit} {key_id:x} {} {}", text_of(after.as_ref()), text_of(through.as_ref()))
    }
}

/// Where a pass goes on.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct SliceEnd {
    pub(super) table: String,
    pub(super) after: Option<Key>,
}

impl SliceEnd {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (after, table) = text.split_once(' ')?;
        Some(Self { table: table.to_owned(), after: parse_key(after)? })
    }
}

impl fmt::Display for SliceEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", text_of(self.after.as_ref()), self.table)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_and_ends_are_read_back_from_their_texts() {
        let key = Key(vec![b"it's".to_vec(), Vec::new()]);
        let rows = Rows { limit: 9, key_id: 0xab, after: None, through: Some(key.clone()) };
        assert_eq!(rows.to_string(), "9 ab - 69742773,");
        assert_eq!(Rows::parse(&rows.to_string()), Some(rows));
        let end = SliceEnd { table: "open orders".to_owned(), after: Some(key) };
        assert_eq!(SliceEnd::parse(&end.to_string()), Some(end));
    }

    #[test]
    fn sql_is_no_range() {
        for text in ["", "9 0 - -; DROP TABLE t", "9 0 ') -", "-1 0 - -", "18446744073709551615 0 - -"] {
            assert_eq!(Rows::parse(text), None, "{text}");
        }
    }
}
