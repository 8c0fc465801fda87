//! Splits SQL into tokens, so that nothing in a comment or a literal is taken for a command.
//!
//! The rules are PostgreSQL's. SQLite's agree with them, except for rare forms such as a name in brackets.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A keyword, or a name without quotes.
    Word,
    QuotedName,
    Literal,
    /// Any other character.
    Sign,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Token<'a> {
    pub(super) kind: Kind,
    /// Without its quotes.
    pub(super) text: &'a str,
    /// Where it begins and ends in the code, with its quotes.
    pub(super) start: usize,
    pub(super) end: usize,
}

impl Token<'_> {
    /// Whether it is this keyword or sign.
    pub(super) fn is(&self, text: &str) -> bool {
        matches!(self.kind, Kind::Word | Kind::Sign) && self.text.eq_ignore_ascii_case(text)
    }

    pub(super) fn is_any(&self, texts: &[&str]) -> bool {
        texts.iter().any(|text| self.is(text))
    }

    /// Whether it is this name, with or without quotes.
    pub(super) fn names(&self, name: &str) -> bool {
        matches!(self.kind, Kind::Word | Kind::QuotedName) && self.text.eq_ignore_ascii_case(name)
    }
}

/// The tokens of some code. A comment or literal that is never closed takes the rest.
pub(super) fn tokens(code: &str) -> Vec<Token<'_>> {
    let mut tokens = Vec::new();
    let mut rest = skip_gaps(code);
    while let Some(first) = rest.chars().next() {
        let (kind, (text, after)) = if let Some(literal) = rest.strip_prefix('\'') {
            (Kind::Literal, split_quoted(literal, '\'', false))
        } else if let Some(literal) = rest.strip_prefix("E'").or_else(|| rest.strip_prefix("e'")) {
            (Kind::Literal, split_quoted(literal, '\'', true))
        } else if let Some(name) = rest.strip_prefix('"') {
            (Kind::QuotedName, split_quoted(name, '"', false))
        } else if let Some(tag) = dollar_tag(rest) {
            let literal = &rest[tag.len()..];
            (Kind::Literal, literal.split_once(tag).unwrap_or((literal, "")))
        } else if begins_name(first) {
            (Kind::Word, rest.split_at(rest.find(|letter| !continues_name(letter)).unwrap_or(rest.len())))
        } else {
            (Kind::Sign, rest.split_at(first.len_utf8()))
        };
        tokens.push(Token { kind, text, start: code.len() - rest.len(), end: code.len() - after.len() });
        rest = skip_gaps(after);
    }
    tokens
}

/// Splits at the semicolons. No statement is empty.
pub(super) fn statements<'t, 'a>(tokens: &'t [Token<'a>]) -> impl DoubleEndedIterator<Item = &'t [Token<'a>]> {
    tokens.split(|token| token.is(";")).filter(|statement| !statement.is_empty())
}

/// Skips white space and comments.
fn skip_gaps(mut rest: &str) -> &str {
    loop {
        rest = rest.trim_ascii_start();
        if let Some(comment) = rest.strip_prefix("--") {
            rest = comment.trim_start_matches(|letter| letter != '\n' && letter != '\r');
        } else if let Some(comment) = rest.strip_prefix("/*") {
            rest = after_block_comment(comment);
        } else {
            return rest;
        }
    }
}

/// Such comments nest.
fn after_block_comment(mut rest: &str) -> &str {
    let mut depth = 1;
    while depth > 0
        && let Some(first) = rest.chars().next()
    {
        if let Some(inner) = rest.strip_prefix("/*") {
            depth += 1;
            rest = inner;
        } else if let Some(outer) = rest.strip_prefix("*/") {
            depth -= 1;
            rest = outer;
        } else {
            rest = &rest[first.len_utf8()..];
        }
    }
    rest
}

/// What stands before and after the closing quote.
fn split_quoted(rest: &str, quote: char, has_escapes: bool) -> (&str, &str) {
    let mut letters = rest.char_indices();
    while let Some((index, letter)) = letters.next() {
        let is_doubled_quote = letter == quote && rest[index + 1..].starts_with(quote);
        if is_doubled_quote || (has_escapes && letter == '\\') {
            letters.next();
        } else if letter == quote {
            return (&rest[..index], &rest[index + 1..]);
        }
    }
    (rest, "")
}

fn begins_name(letter: char) -> bool {
    letter.is_ascii_alphabetic() || letter == '_' || !letter.is_ascii()
}

fn continues_name(letter: char) -> bool {
    begins_name(letter) || letter.is_ascii_digit() || letter == '$'
}

/// The `$$` or `$tag$` with which `code` begins.
fn dollar_tag(code: &str) -> Option<&str> {
    let rest = code.strip_prefix('$')?;
    let name = &rest[..rest.find(|letter| letter == '$' || !continues_name(letter))?];
    let is_tag = name.chars().next().is_none_or(begins_name) && rest[name.len()..].starts_with('$');
    is_tag.then(|| &code[..name.len() + 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_vanish_and_a_literal_is_one_token() {
        let cases: [(&str, &[&str]); 6] = [
            ("a -- it's\n.b", &["a", ".", "b"]),
            ("/* x /* ' */ y */ 'it''s;' \"a\"\";\"", &["it''s;", "a\"\";"]),
            (r"'\' E'\'' e", &[r"\", r"\'", "e"]),
            ("$a$ $$ ' $a$ $1 b$$", &[" $$ ' ", "$", "1", "b$$"]),
            ("é 'é", &["é", "é"]),
            ("a /* é", &["a"]),
        ];
        for (code, texts) in cases {
            assert_eq!(tokens(code).iter().map(|token| token.text).collect::<Vec<_>>(), texts, "{code}");
        }
    }
}
