//! Tells from the text of a statement for PostgreSQL whether it may leave state on the connection, and which.
//!
//! The server cannot be asked: it lists no settings that an application has invented. A wrong "may" costs only a
//! commit, so words count even inside literals and comments.
use super::faults::Exception;
use super::own_commits::Reason;
use super::tokens::{statements, tokens};

/// How a statement begins that only reads or writes rows.
const VERBS: [&str; 7] = ["select", "insert", "update", "delete", "merge", "with", "values"];
/// Words by which such a statement can do more.
const STATEFUL_WORDS: [&str; 9] =
    ["refcursor", "set_config", "setval", "temp", "temporary", "ts_rewrite", "ts_stat", "xmax", "xmin"];
/// How the names of the server's own stateful functions begin: for locks, large objects and transaction ids, and to run
/// a query that is given as text.
const STATEFUL_PREFIXES: [&str; 4] = ["pg_", "lo_", "txid_", "query_to_"];

/// The functions that `setseed` makes repeatable.
const SEEDED: [&str; 4] = ["array_sample", "array_shuffle", "random", "random_normal"];

/// What a language has seen of one run of the function.
#[non_exhaustive]
pub struct Statements {
    /// Their texts.
    pub texts: Vec<String>,
    /// Whether the function has surely run no others.
    pub are_all: bool,
    /// Whether the driver knows that the transaction is open, and that no error has aborted it.
    pub is_transaction_sound: bool,
    /// The errors that they have met, whether the function has caught them or not.
    pub errors: Vec<Exception>,
}

impl Statements {
    /// From its fields.
    #[must_use]
    pub const fn new(texts: Vec<String>, are_all: bool, is_transaction_sound: bool, errors: Vec<Exception>) -> Self {
        Self { texts, are_all, is_transaction_sound, errors }
    }

    /// Why they may have done more than change rows, apart from the schema's own code.
    pub(super) fn reason_for_commit(&self) -> Option<Reason> {
        if !self.are_all {
            return Some(Reason::Unseen);
        }
        self.texts.iter().find_map(|text| beyond_rows(text)).map(Reason::Statement)
    }
}

/// What a call may have left in its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effects {
    /// Only changed rows, unless the schema's own code does more.
    Rows,
    /// Anything, such as a setting or a migration.
    Any,
}

/// The words of some code. A qualified name is one word.
fn words(code: &str) -> impl Iterator<Item = &str> {
    code.split(|letter: char| !letter.is_alphanumeric() && !"_.$".contains(letter)).filter(|word| !word.is_empty())
}

/// The keywords and names in some code. Each part of a qualified name counts by itself.
pub(super) fn identifiers(code: &str) -> impl Iterator<Item = &str> {
    code.split(|letter: char| !letter.is_alphanumeric() && letter != '_').filter(|word| !word.is_empty())
}

/// The [`words`] of some code, without the schemas in front of names.
pub(super) fn unqualified_words(code: &str) -> impl Iterator<Item = &str> {
    words(code).filter_map(|word| word.rsplit('.').next())
}

/// The first argument of each `set_config`; `None` if it is no literal.
fn names_in_set_config(code: &str) -> impl Iterator<Item = Option<&str>> {
    let arguments = code.split("set_config").skip(1).filter_map(|rest| rest.trim_start().strip_prefix('('));
    arguments.map(|arguments| {
        // A name that is joined from several strings is no literal, even if it begins with one.
        let first = arguments.split(',').next().filter(|first| !first.contains("||"))?;
        let literal = first.trim_start_matches(|letter: char| letter.is_whitespace() || letter == '(');
        // Within the body of a function, quotes may be doubled.
        literal.strip_prefix('\'')?.split('\'').find(|name| !name.is_empty())
    })
}

/// The settings of the application's own, such as `app.tenant`, that this code may set for the whole session.
pub(super) fn invented_settings(code: &str) -> Vec<String> {
    // Such a name has a dot.
    if !code.contains('.') {
        return Vec::new();
    }
    let code = code.to_ascii_lowercase().replace('"', "");
    let mut names: Vec<_> = names_in_set_config(&code).flatten().collect();
    // A name also follows `SET`, `SET SESSION` or `RESET`. `SET LOCAL` is left out: it ends with its transaction.
    let named = words(&code).zip(words(&code).skip(1));
    names.extend(named.filter(|(before, _)| ["set", "session", "reset"].contains(before)).map(|(_, name)| name));
    let is_identifier =
        |part: &str| part.starts_with(|letter: char| letter.is_alphabetic() || letter == '_') && words(part).eq([part]);
    names.retain(|name| name.contains('.') && name.split('.').all(is_identifier));
    names.into_iter().map(String::from).collect()
}

/// Whether it may draw from the generator that `setseed` sets.
pub(super) fn uses_random(code: &str) -> bool {
    let is_random = |name: &str| SEEDED.iter().any(|seeded| name.eq_ignore_ascii_case(seeded));
    unqualified_words(code).any(is_random)
}

/// Whether it may ask which number a sequence has given to this connection last.
pub(super) fn reads_drawn_numbers(code: &str) -> bool {
    let reads = |name: &str| name.eq_ignore_ascii_case("currval") || name.eq_ignore_ascii_case("lastval");
    unqualified_words(code).any(reads)
}

/// The `PREPARE` of this name. The server keeps the whole text in which it came, with any other statements.
pub(super) fn preparation<'a>(source: &'a str, name: &str) -> Option<&'a str> {
    let tokens = tokens(source);
    let found =
        statements(&tokens).rfind(|it| matches!(it, [verb, named, ..] if verb.is("prepare") && named.names(name)))?;
    Some(&source[found.first()?.start..found.last()?.end])
}

/// Whether a text for SQLite or PostgreSQL has a statement that commits, or that rolls back more than a savepoint.
#[must_use]
pub fn ends_transaction(text: &str) -> bool {
    let mut has_body = false;
    statements(&tokens(text)).any(|statement| {
        let has = |word| statement.iter().any(|token| token.is(word));
        // `END` also closes the body of a trigger or a function.
        has_body |= statement[0].is("create") && has("begin");
        let verb = statement[0];
        verb.is_any(&["abort", "commit"]) || (verb.is("rollback") && !has("to")) || (verb.is("end") && !has_body)
    })
}

/// Whether a statement only reads or writes rows, unless the schema's own code does more.
#[must_use]
pub fn is_about_rows(statement: &str) -> bool {
    beyond_rows(statement).is_none()
}

/// The word or sign by which a statement may do more than read or write rows.
fn beyond_rows(statement: &str) -> Option<String> {
    let text = statement.trim().trim_end_matches(';').to_ascii_lowercase();
    // It may be several statements, and only the first one's verb is checked below.
    if text.contains(';') {
        return Some(";".to_owned());
    }
    let verb = identifiers(&text).next().unwrap_or_default();
    // No word of a leading comment must be taken for the verb.
    if !text.starts_with(verb) {
        return Some(text.chars().take(2).collect());
    }
    if !VERBS.contains(&verb) {
        return Some(verb.to_owned());
    }
    stateful_word(&text).map(String::from)
}

/// The first word by which a query or an expression, in lower case, may do more than read or write rows.
pub(super) fn stateful_word(code: &str) -> Option<&str> {
    // The name of the server's own schema shows nothing. What follows it is checked like any other word.
    let mut words = identifiers(code).filter(|word| *word != "pg_catalog");
    words.find(|word| STATEFUL_WORDS.contains(word) || STATEFUL_PREFIXES.iter().any(|prefix| word.starts_with(prefix)))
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
            ("SET app.tenant = 1", Effects::Any),
            ("SELECT nullif(current_setting('app.tenant', true), '')", Effects::Rows),
            ("CALL close_the_day()", Effects::Any),
            ("SELECT role, pg_catalog.lower(local) FROM users", Effects::Rows),
            ("SELECT pg_catalog.pg_advisory_lock(1)", Effects::Any),
            ("SELECT query_to_xml(%s, true, true, '')", Effects::Any),
        ];
        for (statement, effects) in cases {
            let statements = Statements::new(vec!["SELECT 1".into(), statement.into()], true, true, Vec::new());
            assert_eq!(statements.reason_for_commit().is_none(), effects == Effects::Rows, "{statement}");
        }
    }

    #[test]
    fn the_name_of_a_setting_is_found() {
        let cases: [(&str, &[&str]); 8] = [
            ("SET App.Tenant = 1", &["app.tenant"]),
            ("set session \"a\".\"b\" TO 1; RESET c.d", &["a.b", "c.d"]),
            ("SET LOCAL app.tenant = 1; UPDATE t SET n = t.n + 0.5", &[]),
            ("DO 'BEGIN PERFORM pg_catalog.set_config(''a.b'', ''1'', false); END'", &["a.b"]),
            ("SELECT set_config(('a.b'), 'c.d', false), set_config('work_mem', '1', false)", &["a.b"]),
            ("SELECT set_config('a.b c', '', false), set_config('a.', '', false)", &[]),
            ("SELECT set_config('app.' || name, '1', false)", &[]),
            ("SELECT set_config(t.name, '1', false)", &[]),
        ];
        for (code, names) in cases {
            assert_eq!(invented_settings(code), names, "{code}");
        }
    }

    #[test]
    fn a_preparation_is_cut_from_the_text_in_which_it_came() {
        let source = "-- It's; prepare one\nINSERT INTO t VALUES (1); prepare one AS SELECT ';', $$;$$;\
            PREPARE Two(int) AS SELECT $1 -- end";
        assert_eq!(preparation(source, "one"), Some("prepare one AS SELECT ';', $$;$$"));
        assert_eq!(preparation(source, "two"), Some("PREPARE Two(int) AS SELECT $1"));
        assert_eq!(preparation(source, "t"), None);
    }

    #[test]
    fn the_end_of_a_transaction_is_found() {
        for text in ["commit", "/* x */ END", "DELETE FROM t; ROLLBACK AND CHAIN; DELETE FROM u", "-- it's\nABORT"] {
            assert!(ends_transaction(text), "{text}");
        }
        let trigger = "CREATE TRIGGER t AFTER INSERT ON a BEGIN SELECT RAISE(ROLLBACK, 'x'); END;";
        for text in ["", "ROLLBACK WORK TO own", "SELECT '; commit'", "DO $$BEGIN NULL; END$$", trigger] {
            assert!(!ends_transaction(text), "{text}");
        }
    }
}
