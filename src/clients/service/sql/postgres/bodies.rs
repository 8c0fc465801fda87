//! Tells from the body of a stored function, in SQL or PL/pgSQL, whether it may do more than change rows.
//!
//! Comments and literals cannot run, unless a command such as `EXECUTE` or `DO` runs them. So they are left out.
use crate::sql::statements::{identifiers, stateful_word};

/// Words that show a command which does more than change rows, wherever they stand.
const COMMAND_WORDS: [&str; 11] =
    ["alter", "create", "cursor", "deallocate", "drop", "execute", "listen", "notify", "prepare", "reset", "truncate"];
/// Words that show such a command only at its beginning. Elsewhere they are common, as in `UPDATE ... SET`.
const FIRST_WORDS: [&str; 3] = ["do", "open", "set"];
/// The words after which a command begins in PL/pgSQL.
const BLOCK_WORDS: [&str; 4] = ["begin", "else", "loop", "then"];

/// The body in lower case, with a space in place of each comment and literal. `None` if it is not certain where one of
/// them ends.
pub(super) fn runnable_part(body: &str) -> Option<String> {
    let mut code = String::new();
    let mut rest = body;
    while let Some(first) = rest.chars().next() {
        if let Some(comment) = rest.strip_prefix("--") {
            rest = comment.trim_start_matches(|letter| letter != '\n' && letter != '\r');
            code.push(' ');
        } else if let Some(comment) = rest.strip_prefix("/*") {
            rest = after_block_comment(comment)?;
            code.push(' ');
        } else if let Some(literal) = rest.strip_prefix('\'') {
            rest = after_literal(literal)?;
            code.push(' ');
        } else if let Some(tag) = dollar_tag(rest) {
            rest = rest[tag.len()..].split_once(tag)?.1;
            code.push(' ');
        } else {
            // A name is taken as a whole, since it may contain what would otherwise begin a comment or a literal.
            let length = match first {
                '"' => rest[1..].find('"')? + 2,
                _ if begins_name(first) => rest.find(|letter| !continues_name(letter)).unwrap_or(rest.len()),
                _ => first.len_utf8(),
            };
            code.push_str(&rest[..length]);
            rest = &rest[length..];
        }
    }
    Some(code.to_ascii_lowercase())
}

fn begins_name(letter: char) -> bool {
    letter.is_ascii_alphabetic() || letter == '_' || !letter.is_ascii()
}

fn continues_name(letter: char) -> bool {
    begins_name(letter) || letter.is_ascii_digit() || letter == '$'
}

/// Such comments nest.
fn after_block_comment(mut rest: &str) -> Option<&str> {
    let mut depth = 1;
    while depth > 0 {
        if let Some(inner) = rest.strip_prefix("/*") {
            depth += 1;
            rest = inner;
        } else if let Some(outer) = rest.strip_prefix("*/") {
            depth -= 1;
            rest = outer;
        } else {
            rest = &rest[rest.chars().next()?.len_utf8()..];
        }
    }
    Some(rest)
}

/// A doubled quote needs no rule of its own: it reads as two literals in a row.
fn after_literal(rest: &str) -> Option<&str> {
    let (text, after) = rest.split_once('\'')?;
    let backslashes = text.len() - text.trim_end_matches('\\').len();
    // Whether a backslash escapes the quote depends on the literal's prefix, and on a setting.
    if backslashes % 2 == 1 { None } else { Some(after) }
}

/// The `$$` or `$tag$` with which `code` begins.
fn dollar_tag(code: &str) -> Option<&str> {
    let (name, _) = code.strip_prefix('$')?.split_once('$')?;
    let is_tag = name.chars().next().is_none_or(begins_name) && name.chars().all(continues_name);
    is_tag.then(|| &code[..name.len() + 2])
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
            ("BEGIN -- in local time, do not drop\n RETURN 18; END", Some(false)),
            ("BEGIN /* create /* nested */ set */ RAISE 'cannot create it''s role'; END", Some(false)),
            ("SELECT $a$ drop $$ $a$, $1 FROM pg_catalog.unnest($2)", Some(false)),
            ("INSERT INTO t (role, open) VALUES (1, 2) ON CONFLICT (role) DO UPDATE SET open = 3", Some(false)),
            ("SET LOCAL app.tenant = x", Some(true)),
            ("BEGIN -- Who?\n SET app.stored = x; END", Some(true)),
            ("BEGIN IF a THEN /* ' */ SET CONSTRAINTS ALL DEFERRED; END IF; /* ' */ END", Some(true)),
            ("SELECT 1 AS \"--\"; SELECT pg_catalog.set_config('a.b', '', true)", Some(true)),
            ("SELECT 1 AS a$$; SET work_mem = 100; SELECT 1 AS b$$", Some(true)),
            ("BEGIN RETURN QUERY EXECUTE 'SELECT 1'; END", Some(true)),
            ("DO 'BEGIN SET work_mem = 100; END'", Some(true)),
            ("BEGIN OPEN given FOR SELECT 1; END", Some(true)),
            ("SELECT '\\\\'", Some(false)),
            ("SELECT E'\\''; SET work_mem = 100; SELECT E'\\''", None),
            ("SELECT /* é", None),
        ];
        for (body, verdict) in cases {
            assert_eq!(runnable_part(body).map(|code| is_stateful(&code)), verdict, "{body}");
        }
    }
}
