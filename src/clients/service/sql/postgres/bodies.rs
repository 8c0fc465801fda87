//! Tells from the body of a stored function, in SQL or PL/pgSQL, whether it may do more than change rows.
//!
//! Comments and literals cannot run, unless a command such as `EXECUTE` or `DO` runs them. So they are left out.
use crate::sql::statements::{identifiers, stateful_word};
use crate::sql::tokens::{Kind, tokens};

/// Words that show a command which does more than change rows, wherever they stand.
const COMMAND_WORDS: [&str; 11] =
    ["alter", "create", "cursor", "deallocate", "drop", "execute", "listen", "notify", "prepare", "reset", "truncate"];
/// Words that show such a command only at its beginning. Elsewhere they are common, as in `UPDATE ... SET`.
const FIRST_WORDS: [&str; 3] = ["do", "open", "set"];
/// The words after which a command begins in PL/pgSQL.
const BLOCK_WORDS: [&str; 4] = ["begin", "else", "loop", "then"];

/// The body's tokens in lower case, without its literals.
pub(super) fn runnable_part(body: &str) -> String {
    let runnable = tokens(body).into_iter().filter(|token| token.kind != Kind::Literal);
    runnable.map(|token| token.text).collect::<Vec<_>>().join(" ").to_ascii_lowercase()
}

/// Whether the [`runnable_part`] of a body may leave state in its transaction or on its connection.
pub(super) fn is_stateful(code: &str) -> bool {
    stateful_word(code).is_some() || code.split(';').any(has_stateful_command)
}

fn has_stateful_command(statement: &str) -> bool {
    let mut begins_command = true;
    for word in identifiers(statement) {
        if COMMAND_WORDS.contains(&word) || (begins_command && FIRST_WORDS.contains(&word)) {
            return true;
        }
        begins_command = BLOCK_WORDS.contains(&word);
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_can_run_counts() {
        let cases = [
            ("BEGIN -- in local time, do not drop\n RETURN 18; END", false),
            ("BEGIN /* create /* nested */ set */ RAISE 'cannot create it''s role'; END", false),
            ("SELECT $a$ drop $$ $a$, $1 FROM pg_catalog.unnest($2)", false),
            ("INSERT INTO t (role, open) VALUES (1, 2) ON CONFLICT (role) DO UPDATE SET open = 3", false),
            ("SET LOCAL app.tenant = x", true),
            ("BEGIN -- Who?\n SET app.stored = x; END", true),
            ("BEGIN IF a THEN /* ' */ SET CONSTRAINTS ALL DEFERRED; END IF; /* ' */ END", true),
            ("SELECT 1 AS \"--\"; SELECT pg_catalog.set_config('a.b', '', true)", true),
            ("SELECT 1 AS a$$; SET work_mem = 100; SELECT 1 AS b$$", true),
            ("BEGIN RETURN QUERY EXECUTE 'SELECT 1'; END", true),
            ("DO 'BEGIN SET work_mem = 100; END'", true),
            ("BEGIN OPEN given FOR SELECT 1; END", true),
            ("SELECT '\\\\'", false),
            ("SELECT E'\\''; SET work_mem = 100; SELECT E'\\''", true),
            ("SELECT /* é", false),
        ];
        for (body, verdict) in cases {
            assert_eq!(is_stateful(&runnable_part(body)), verdict, "{body}");
        }
    }
}
