//! Tells from the text of a statement for PostgreSQL whether it may leave state on the connection, and which.
//!
//! The server cannot be asked: it lists no settings that an application has invented. A wrong "may" costs only a
//! commit, so words count even inside literals and comments.

/// How a statement begins that only reads or writes rows.
const VERBS: [&str; 7] = ["select", "insert", "update", "delete", "merge", "with", "values"];
/// Words by which such a statement, or the body of a stored function, can do more.
const STATEFUL_WORDS: [&str; 22] = [
    "alter",
    "constraints",
    "create",
    "cursor",
    "deallocate",
    "drop",
    "execute",
    "listen",
    "local",
    "notify",
    "prepare",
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

/// A `SET` that begins a statement of a stored function, as a regular expression of PostgreSQL.
///
/// It spells out the semicolon: a text that has one is not prepared, and each batch's survey takes milliseconds to plan.
pub(super) const SET_COMMAND: &str = "(^|[[.semicolon.]]|[[:<:]](begin|else|loop|then))[[:space:]]*set[[:space:]]";

const SETS_UNKNOWN_SETTING: &str = "set_config with a computed name may last until this replica restarts; \
     pass true as its last argument";
const READS_UNSET_SETTING: &str = "current_setting(NAME, true) is not deterministic: it gives '' once a call \
     has set NAME, but NULL after a restart; write nullif(current_setting(NAME, true), '')";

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

    pub(super) fn effects(&self) -> Effects {
        if self.are_all && self.texts.iter().all(|text| is_about_rows(text)) { Effects::Rows } else { Effects::Any }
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
    let sets = sets_unknown_setting.then_some(SETS_UNKNOWN_SETTING);
    sets.into_iter().chain(reads_unset_setting(&code).then_some(READS_UNSET_SETTING))
}

fn reads_unset_setting(code: &str) -> bool {
    code.contains("current_setting") && code.contains("true") && !code.contains("nullif")
}

/// The words of some code. A qualified name is one word.
fn words(code: &str) -> impl Iterator<Item = &str> {
    code.split(|letter: char| !letter.is_alphanumeric() && !"_.$".contains(letter)).filter(|word| !word.is_empty())
}

/// The same, without the schemas in front of names.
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
    let text = statement.trim().trim_end_matches(';').to_ascii_lowercase();
    // It may be several statements, and only the first one's verb is checked below.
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
            ("SET app.tenant = 1", Effects::Any),
            ("SELECT nullif(current_setting('app.tenant', true), '')", Effects::Rows),
            ("CALL close_the_day()", Effects::Any),
        ];
        for (statement, effects) in cases {
            let statements = Statements::new(vec!["SELECT 1".into(), statement.into()], true, true);
            assert_eq!(statements.effects(), effects, "{statement}");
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
    fn a_preparation_is_cut_from_the_text_in_which_it_came() {
        let source = "INSERT INTO t VALUES (1); prepare one AS SELECT ';';PREPARE Two(int) AS SELECT $1;";
        assert_eq!(preparation(source, "one"), " prepare one AS SELECT ';'");
        assert_eq!(preparation(source, "two"), "PREPARE Two(int) AS SELECT $1");
    }
}
