//! Tells from the text of a statement for PostgreSQL whether it may leave state that lasts until the commit.
//!
//! The server cannot be asked: it lists no settings that an application has invented. A wrong "may" costs only a
//! commit, so words count even inside literals and comments.

/// How a statement begins that only reads or writes rows.
const VERBS: [&str; 7] = ["select", "insert", "update", "delete", "merge", "with", "values"];
/// Words by which such a statement, or the body of a stored function, can do more.
const STATEFUL_WORDS: [&str; 19] = [
    "alter",
    "constraints",
    "create",
    "cursor",
    "drop",
    "execute",
    "local",
    "notify",
    "refcursor",
    "reset",
    "role",
    "search_path",
    "set_config",
    "setval",
    "temp",
    "temporary",
    "truncate",
    "xmax",
    "xmin",
];
/// How the names of the server's own stateful functions begin: locks, large objects and transaction ids.
const STATEFUL_PREFIXES: [&str; 3] = ["pg_", "lo_", "txid_"];

const SETS_FOR_SESSION: &str = "the function uses SET, which may last until this replica restarts; use SET LOCAL";
pub(super) const READS_UNSET_SETTING: &str = "current_setting(NAME, true) is not deterministic: it gives '' once a call \
     has set NAME, but NULL after a restart; write nullif(current_setting(NAME, true), '')";

/// What a call may have left in its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Effects {
    /// Only changed rows, unless the schema's own code does more.
    Rows,
    /// Anything, such as a setting or a migration. A language says this if it has not seen all statements.
    Any,
    /// The same, and it depends on how long the connection has lived, as this warning says.
    Session(&'static str),
}

impl Effects {
    /// The effects of a call that has run these statements and no others.
    pub fn of(statements: &[String]) -> Self {
        if statements.iter().any(|statement| sets_for_session(statement)) {
            return Self::Session(SETS_FOR_SESSION);
        }
        if statements.iter().any(|statement| reads_unset_setting(statement)) {
            return Self::Session(READS_UNSET_SETTING);
        }
        if statements.iter().all(|statement| is_about_rows(statement)) { Self::Rows } else { Self::Any }
    }
}

fn sets_for_session(statement: &str) -> bool {
    let mut words = statement.split_whitespace();
    let (Some(verb), Some(scope)) = (words.next(), words.next()) else { return false };
    let ends_with_call = ["local", "transaction", "constraints"].iter().any(|it| scope.eq_ignore_ascii_case(it));
    verb.eq_ignore_ascii_case("set") && !ends_with_call
}

pub(super) fn reads_unset_setting(code: &str) -> bool {
    let code = code.to_ascii_lowercase();
    code.contains("current_setting") && code.contains("true") && !code.contains("nullif")
}

fn is_about_rows(statement: &str) -> bool {
    let text = statement.trim().trim_end_matches(';').to_ascii_lowercase();
    if text.contains(';') {
        return false;
    }
    // After a leading comment the first word is empty, so no word of a comment is taken for the verb.
    let mut words = text.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
    let verb = words.next().unwrap_or_default();
    VERBS.contains(&verb) && !words.any(is_stateful)
}

fn is_stateful(word: &str) -> bool {
    STATEFUL_WORDS.contains(&word) || STATEFUL_PREFIXES.iter().any(|prefix| word.starts_with(prefix))
}

/// The words that `is_stateful` accepts, as a regular expression of PostgreSQL.
pub(super) fn stateful_pattern() -> String {
    format!("[[:<:]](({})[[:>:]]|{})", STATEFUL_WORDS.join("|"), STATEFUL_PREFIXES.join("|"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whatever_may_outlast_a_statement_is_found() {
        let cases = [
            ("\n UPDATE accounts SET created = %s;", Effects::Rows),
            ("with a AS (SELECT 1) INSERT INTO b TABLE a", Effects::Rows),
            ("SET LOCAL app.tenant = 1", Effects::Any),
            ("SELECT \"set_config\"('app.tenant', '1', true)", Effects::Any),
            ("SELECT 1; SET work_mem = 100", Effects::Any),
            ("/* select */ SET work_mem = 100", Effects::Any),
            ("SELECT 1 INTO TEMP work", Effects::Any),
            ("SELECT pg_advisory_xact_lock(1)", Effects::Any),
            ("SET app.tenant = 1", Effects::Session(SETS_FOR_SESSION)),
            ("SELECT current_setting('app.tenant', TRUE)", Effects::Session(READS_UNSET_SETTING)),
            ("SELECT nullif(current_setting('app.tenant', true), '')", Effects::Rows),
            ("CALL close_the_day()", Effects::Any),
        ];
        for (statement, effects) in cases {
            assert_eq!(Effects::of(&["SELECT 1".into(), statement.into()]), effects, "{statement}");
        }
    }
}
