//! Tells from the text of a statement for PostgreSQL whether it may leave state on the connection, and which.
//!
//! The server cannot be asked: it lists no settings that an application has invented. A wrong "may" costs only a
//! commit, so words count even inside literals and comments.
use super::own_commits::Reason;

/// How a statement begins that only reads or writes rows.
const VERBS: [&str; 7] = ["select", "insert", "update", "delete", "merge", "with", "values"];
/// Words by which such a statement can do more.
const STATEFUL_WORDS: [&str; 9] =
    ["refcursor", "set_config", "setval", "temp", "temporary", "ts_rewrite", "ts_stat", "xmax", "xmin"];
/// How the names of the server's own stateful functions begin: for locks, large objects and transaction ids, and to run
/// a query that is given as text.
const STATEFUL_PREFIXES: [&str; 4] = ["pg_", "lo_", "txid_", "query_to_"];

const SETS_UNKNOWN_SETTING: &str = "set_config with a computed name changes a setting that the library cannot identify \
    and reset, so the change may leak into later calls. Pass true as the last argument to make the change \
    transaction-scoped";
const READS_UNSET_SETTING: &str = "current_setting(NAME, true) is not deterministic: it returns '' once a call has set \
     NAME, but NULL after a restart. Use nullif(current_setting(NAME, true), '')";
const DRAWS_FOR_ROWS: &str = "random() in a statement that reads a table, as in ORDER BY random(), is not \
     deterministic. Rows get their random values in storage order, so replicas may differ. Instead, pass a value from \
     the call, such as its id, and use ORDER BY md5(key || value)";
const SAMPLES_ROWS: &str = "TABLESAMPLE is not deterministic. It picks rows by storage location, so replicas may \
     differ. Instead, pass a value from the call, such as its id, and use ORDER BY md5(key || value) with a LIMIT";

/// What a language has seen of one run of the function.
#[non_exhaustive]
pub struct Statements {
    /// Their texts.
    pub texts: Vec<String>,
    /// Whether the function has surely run no others.
    pub are_all: bool,
    /// Whether the driver knows that the transaction is open, and that no error has aborted it.
    pub is_transaction_sound: bool,
}

impl Statements {
    /// From its fields.
    #[must_use]
    pub const fn new(texts: Vec<String>, are_all: bool, is_transaction_sound: bool) -> Self {
        Self { texts, are_all, is_transaction_sound }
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

/// The warnings for code whose dependence on the connection's age cannot be removed.
pub(super) fn hazards_of(code: &str) -> impl Iterator<Item = &'static str> {
    let code = code.to_ascii_lowercase();
    // A `true` anywhere is taken for the last argument of `set_config`, with which a setting ends at the commit.
    let sets_unknown_setting = !code.contains("true") && names_in_set_config(&code).any(|name| name.is_none());
    let hazards = [
        (sets_unknown_setting, SETS_UNKNOWN_SETTING),
        (reads_unset_setting(&code), READS_UNSET_SETTING),
        (draws_for_rows(&code), DRAWS_FOR_ROWS),
        (code.contains("tablesample"), SAMPLES_ROWS),
    ];
    hazards.into_iter().filter(|(is_found, _)| *is_found).map(|(_, warning)| warning)
}

/// The seed makes `random()` give the same numbers at all replicas, but not to the same rows.
fn draws_for_rows(code: &str) -> bool {
    let calls = |name| code.split(name).skip(1).any(|rest| rest.trim_start().starts_with('('));
    let draws = uses_random(code) && (calls("random") || calls("random_normal"));
    draws && identifiers(code).any(|word| ["from", "update", "merge", "table"].contains(&word))
}

fn reads_unset_setting(code: &str) -> bool {
    code.contains("current_setting") && code.contains("true") && !code.contains("nullif")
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
    let is_random = |name: &str| name.eq_ignore_ascii_case("random") || name.eq_ignore_ascii_case("random_normal");
    unqualified_words(code).any(is_random)
}

/// Whether it may ask which number a sequence has given to this connection last.
pub(super) fn reads_drawn_numbers(code: &str) -> bool {
    let reads = |name: &str| name.eq_ignore_ascii_case("currval") || name.eq_ignore_ascii_case("lastval");
    unqualified_words(code).any(reads)
}

/// The `PREPARE` of this name. The server keeps the whole text in which it came, with any other statements.
pub(super) fn preparation<'a>(source: &'a str, name: &str) -> &'a str {
    let mut is_quoted = false;
    let mut statements = source.split(|letter| {
        is_quoted ^= letter == '\'';
        letter == ';' && !is_quoted
    });
    let prepares_it = |statement: &&str| {
        let mut pairs = words(statement).zip(words(statement).skip(1));
        pairs.any(|(verb, named)| verb.eq_ignore_ascii_case("prepare") && named.eq_ignore_ascii_case(name))
    };
    statements.find(prepares_it).unwrap_or(source)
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
            let statements = Statements::new(vec!["SELECT 1".into(), statement.into()], true, true);
            assert_eq!(statements.reason_for_commit().is_none(), effects == Effects::Rows, "{statement}");
        }
    }

    #[test]
    fn the_name_of_a_setting_is_found_or_warned_of() {
        let cases: [(&str, &[&str], &[&str]); 10] = [
            ("SET App.Tenant = 1", &["app.tenant"], &[]),
            ("set session \"a\".\"b\" TO 1; RESET c.d", &["a.b", "c.d"], &[]),
            ("SET LOCAL app.tenant = 1; UPDATE t SET n = t.n + 0.5", &[], &[]),
            ("DO 'BEGIN PERFORM pg_catalog.set_config(''a.b'', ''1'', false); END'", &["a.b"], &[]),
            ("SELECT set_config(('a.b'), 'c.d', false), set_config('work_mem', '1', false)", &["a.b"], &[]),
            ("SELECT set_config('a.b c', '', false), set_config('a.', '', false)", &[], &[]),
            ("SELECT set_config('app.' || name, '1', false)", &[], &[SETS_UNKNOWN_SETTING]),
            ("SELECT set_config(t.name, '1', false)", &[], &[SETS_UNKNOWN_SETTING]),
            ("SELECT set_config(name, '1', true)", &[], &[]),
            ("SELECT current_setting('app.tenant', TRUE)", &[], &[READS_UNSET_SETTING]),
        ];
        for (code, names, hazards) in cases {
            assert_eq!(invented_settings(code), names, "{code}");
            assert_eq!(hazards_of(code).collect::<Vec<_>>(), hazards, "{code}");
        }
    }

    #[test]
    fn a_choice_that_depends_on_where_rows_are_stored_is_warned_of() {
        let cases: [(&str, &[&str]); 6] = [
            ("SELECT name FROM couriers ORDER BY RANDOM () LIMIT 1", &[DRAWS_FOR_ROWS]),
            ("UPDATE tickets SET lot = random_normal()", &[DRAWS_FOR_ROWS]),
            ("DELETE FROM log WHERE pg_catalog.random() < 0.1", &[DRAWS_FOR_ROWS]),
            ("SELECT * FROM log TABLESAMPLE BERNOULLI (1) REPEATABLE (7)", &[SAMPLES_ROWS]),
            ("INSERT INTO drawn VALUES (random())", &[]),
            ("SELECT random FROM drawn", &[]),
        ];
        for (code, hazards) in cases {
            assert_eq!(hazards_of(code).collect::<Vec<_>>(), hazards, "{code}");
        }
    }

    #[test]
    fn a_preparation_is_cut_from_the_text_in_which_it_came() {
        let source = "INSERT INTO t VALUES (1); prepare one AS SELECT ';';PREPARE Two(int) AS SELECT $1;";
        assert_eq!(preparation(source, "one"), " prepare one AS SELECT ';'");
        assert_eq!(preparation(source, "two"), "PREPARE Two(int) AS SELECT $1");
    }
}
