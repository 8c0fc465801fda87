//! Refuses a call that reads PostgreSQL's clock or dice, for which the server has no hook.
//!
//! A statement may name them itself, or run code of the schema that does: a function, a view, a trigger or a column's
//! default. Such code fails only the statements that use it, so other programs' tables may have it, and a migration can
//! remove it. What text cannot show, such as a statement that is built at run time, is left to the comparison of data.
use std::collections::HashSet;

use crate::sql::tokens::{Kind, Token, statements, tokens};

const CLOCK_WORDS: [&str; 5] = ["current_date", "current_time", "current_timestamp", "localtime", "localtimestamp"];
const CLOCK_FUNCTIONS: [&str; 5] =
    ["clock_timestamp", "now", "statement_timestamp", "timeofday", "transaction_timestamp"];
/// Literals that read the clock if they have one of [`TIME_TYPES`].
const CLOCK_LITERALS: [&str; 4] = ["now", "today", "tomorrow", "yesterday"];
const TIME_TYPES: [&str; 6] = ["date", "time", "timestamp", "timestamptz", "timetz", "zone"];
/// Unlike `random()`, these take no seed.
const DICE: [&str; 8] = [
    "gen_random_bytes",
    "gen_random_uuid",
    "gen_salt",
    "uuid_generate_v1",
    "uuid_generate_v1mc",
    "uuid_generate_v4",
    "uuidv4",
    "uuidv7",
];
const FOR_CLOCK: &str = "Pass the call's timestamp as a parameter instead, as in to_timestamp(ts_ns / 1e9)";
const FOR_DICE: &str = "Pass the call's id as a parameter instead, or a hash of that id and a counter";
const FOR_ROWS: &str = "Pass the call's id as a parameter instead, and use ORDER BY md5(key || id) with a LIMIT";
const INSERTS: [&str; 3] = ["copy", "insert", "merge"];
const WRITES: [&str; 6] = ["copy", "delete", "insert", "merge", "truncate", "update"];
/// A statement that begins with one of these names objects without running their code.
const DEFINITIONS: [&str; 6] = ["alter", "comment", "create", "drop", "grant", "revoke"];
/// How many statements are remembered as harmless, and how long each may be.
const CLEARED_MAX: usize = 1_000;
const CLEARED_LENGTH_MAX: usize = 4_096;

/// How a statement runs a piece of the schema's code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Usage {
    /// It calls the function.
    Call,
    /// It executes the prepared statement.
    Prepared,
    /// It names the view, or the table with a policy.
    Name,
    /// It writes to the table. If the code lists events, as a trigger does, only those count.
    Write,
    /// It writes to the table without a value for this column.
    Default(String),
}

/// A piece of the schema's code.
#[derive(Clone)]
pub(super) struct Piece {
    /// How an error refers to it.
    pub(super) place: String,
    pub(super) usage: Usage,
    /// The function or table that it belongs to, and the schema of that.
    pub(super) owner: String,
    pub(super) schema: String,
    /// Whether the owner's name means something else unless it is qualified.
    pub(super) is_hidden: bool,
    pub(super) code: String,
}

/// A use of the clock or of dice.
#[derive(Clone)]
struct Finding {
    /// The schema's code that has it; `None` for the statement itself.
    place: Option<String>,
    what: String,
    advice: &'static str,
    is_in_default: bool,
}

impl Finding {
    fn text(&self) -> String {
        let Self { place, what, advice, is_in_default } = self;
        let remedy = if *is_in_default { ", and name the column in the INSERT or drop its default" } else { "" };
        let place = place.as_deref().unwrap_or("a statement");
        format!("{place} uses {what}, which is not deterministic, so replicas would differ. {advice}{remedy}")
    }
}

#[derive(Default)]
pub(super) struct Clocks {
    /// Replicas may differ in these tables.
    pub(super) local_tables: Vec<String>,
    /// The code that reads the clock or dice, by itself or through other code.
    tainted: Vec<(Piece, Finding)>,
    cleared: HashSet<String>,
}

impl Clocks {
    /// Takes the code of a new schema.
    pub(super) fn learn(&mut self, mut pieces: Vec<Piece>) {
        self.cleared.clear();
        self.tainted.clear();
        pieces.retain(|piece| piece.usage == Usage::Call || !self.is_local(&piece.owner));
        // Each pass finds the code that uses what the last one has found.
        loop {
            let known = self.tainted.len();
            for piece in std::mem::take(&mut pieces) {
                let found = statements(&tokens(&piece.code)).find_map(|statement| self.find_in(statement));
                match found {
                    Some(mut finding) => {
                        finding.place.get_or_insert_with(|| piece.place.clone());
                        finding.is_in_default = matches!(piece.usage, Usage::Default(_));
                        self.tainted.push((piece, finding));
                    }
                    None => pieces.push(piece),
                }
            }
            if self.tainted.len() == known {
                return;
            }
        }
    }

    /// Tells the operator of the schema's code before a call fails for it.
    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        self.tainted.iter().map(|(_, finding)| format!("{}. Until then, calls that use it fail", finding.text()))
    }

    /// Why a call must not run this text.
    pub(super) fn refusal(&mut self, text: &str) -> Option<String> {
        if self.cleared.contains(text) {
            return None;
        }
        let finding = statements(&tokens(text)).find_map(|statement| self.find_in_call(statement));
        if finding.is_none() && text.len() <= CLEARED_LENGTH_MAX && self.cleared.len() < CLEARED_MAX {
            self.cleared.insert(text.to_owned());
        }
        finding.as_ref().map(Finding::text)
    }

    fn is_local(&self, table: &str) -> bool {
        self.local_tables.iter().any(|local| local.rsplit('.').next().is_some_and(|it| it.eq_ignore_ascii_case(table)))
    }

    fn find_in_call(&self, statement: &[Token<'_>]) -> Option<Finding> {
        if statement[0].is("do") {
            let bodies = statement.iter().filter(|token| token.kind == Kind::Literal);
            let code: Vec<_> = bodies.flat_map(|body| tokens(body.text)).collect();
            return statements(&code).find_map(|statement| self.find_in(statement));
        }
        if !statement[0].is_any(&DEFINITIONS) {
            return self.find_in(statement);
        }
        // A new view or function is judged when it is used. A table's definition may fill rows at once.
        let head = &statement[..statement.len().min(4)];
        let defines_rows = head.iter().any(|token| token.is_any(&["table", "materialized", "domain"]));
        let is_local = (0..statement.len()).any(|at| is_target(statement, at) && self.is_local(statement[at].text));
        if defines_rows && !is_local { direct_use(statement) } else { None }
    }

    fn find_in(&self, statement: &[Token<'_>]) -> Option<Finding> {
        let mut targets = (0..statement.len()).filter(|at| is_target(statement, *at)).peekable();
        if targets.peek().is_some() && targets.all(|at| self.is_local(statement[at].text)) {
            return None;
        }
        let used = || self.tainted.iter().find(|(piece, _)| piece.is_used_by(statement));
        direct_use(statement).or_else(|| used().map(|(_, finding)| finding.clone()))
    }
}

impl Piece {
    fn is_used_by(&self, statement: &[Token<'_>]) -> bool {
        let has = |word: &str| statement.iter().any(|token| token.is(word));
        (0..statement.len()).filter(|at| self.is_named_at(statement, *at)).any(|at| match &self.usage {
            Usage::Call => is_at(statement, at + 1, "("),
            Usage::Prepared => at > 0 && statement[at - 1].is("execute"),
            Usage::Name => true,
            Usage::Write => is_target(statement, at) && self.events().into_iter().any(has),
            Usage::Default(column) => {
                let leaves_it_out = INSERTS.into_iter().any(has) && !lists(&statement[at + 1..], column);
                is_target(statement, at) && (leaves_it_out || has("default"))
            }
        })
    }

    fn is_named_at(&self, statement: &[Token<'_>], at: usize) -> bool {
        let is_in_schema = || schema_before(statement, at).map_or(!self.is_hidden, |it| it.names(&self.schema));
        statement[at].names(&self.owner) && is_in_schema()
    }

    /// The words of the statements that run it.
    fn events(&self) -> Vec<&'static str> {
        let code = tokens(&self.code);
        let mut events: Vec<_> = WRITES.into_iter().filter(|verb| code.iter().any(|token| token.is(verb))).collect();
        // A constraint lists none.
        if events.is_empty() {
            events = vec!["insert", "update"];
        }
        if events.contains(&"insert") {
            events.push("copy");
        }
        events
    }
}

fn is_at(statement: &[Token<'_>], at: usize, text: &str) -> bool {
    statement.get(at).is_some_and(|token| token.is(text))
}

fn schema_before<'a>(statement: &[Token<'a>], at: usize) -> Option<Token<'a>> {
    (at >= 2 && statement[at - 1].is(".")).then(|| statement[at - 2])
}

/// Whether this token names a table that the statement changes.
fn is_target(statement: &[Token<'_>], at: usize) -> bool {
    let is_name = matches!(statement[at].kind, Kind::Word | Kind::QuotedName)
        && !statement[at].is_any(&["exists", "if", "not", "only", "set", "table"]);
    if !is_name || is_at(statement, at + 1, ".") {
        return false;
    }
    let start = if schema_before(statement, at).is_some() { at - 2 } else { at };
    let mut before = statement[..start].iter().rev().skip_while(|it| it.is_any(&["exists", "if", "not", "only"]));
    let (Some(last), earlier) = (before.next(), before.next()) else { return false };
    let follows = |words: &[&str]| earlier.is_some_and(|token| token.is_any(words));
    last.is_any(&["copy", "truncate"])
        || (last.is("update") && !follows(&["for", "key"]))
        || (last.is("into") && follows(&["insert", "merge"]))
        || (last.is("from") && follows(&["delete"]))
        || (last.is("table") && follows(&["alter", "create", "truncate", "unlogged"]))
}

/// Whether the list of columns after a table's name has this one.
fn lists(rest: &[Token<'_>], column: &str) -> bool {
    // In a `MERGE`, the list follows the word `INSERT`.
    let rest = rest.iter().position(|token| token.is("insert")).map_or(rest, |at| &rest[at + 1..]);
    let mut list = rest.iter().take_while(|token| !token.is_any(&[")", "from", "select", "table", "values", "with"]));
    list.any(|token| token.names(column))
}

fn direct_use(statement: &[Token<'_>]) -> Option<Finding> {
    (0..statement.len()).find_map(|at| {
        let (what, advice) = use_at(statement, at)?;
        Some(Finding { place: None, what, advice, is_in_default: false })
    })
}

/// What this token reads, and the advice for it.
fn use_at(statement: &[Token<'_>], at: usize) -> Option<(String, &'static str)> {
    let token = &statement[at];
    let among = |names: &[&'static str]| names.iter().copied().find(|name| token.text.eq_ignore_ascii_case(name));
    let is_type = |at: usize| statement.get(at).is_some_and(|token| token.is_any(&TIME_TYPES));
    if token.kind == Kind::Literal {
        let is_cast =
            is_at(statement, at + 1, ":") && is_type(at + 3) || is_at(statement, at + 1, "as") && is_type(at + 2);
        let is_time = is_cast || at.checked_sub(1).is_some_and(is_type);
        return among(&CLOCK_LITERALS).filter(|_| is_time).map(|word| (format!("the time '{word}'"), FOR_CLOCK));
    }
    if token.is_any(&CLOCK_WORDS) {
        return Some((token.text.to_ascii_uppercase(), FOR_CLOCK));
    }
    if token.is("tablesample") {
        return Some(("TABLESAMPLE".to_owned(), FOR_ROWS));
    }
    if !is_at(statement, at + 1, "(") {
        return None;
    }
    // The seed makes `random()` give the same numbers at all replicas, but not to the same rows.
    if token.is("random") && at >= 2 && statement[at - 2].is("order") {
        return Some(("ORDER BY random()".to_owned(), FOR_ROWS));
    }
    let clock = among(&CLOCK_FUNCTIONS).map(|name| (name, FOR_CLOCK));
    let (name, advice) = clock.or_else(|| among(&DICE).map(|name| (name, FOR_DICE)))?;
    Some((format!("{name}()"), advice))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn piece(usage: Usage, owner: &str, code: &str) -> Piece {
        let (schema, is_hidden) = if owner == "users" { ("auth", true) } else { ("public", false) };
        Piece { place: owner.into(), usage, owner: owner.into(), schema: schema.into(), is_hidden, code: code.into() }
    }

    #[test]
    fn only_a_statement_that_reads_the_clock_or_dice_is_refused() {
        let mut clocks = Clocks { local_tables: vec!["public.outbox".into()], ..Clocks::default() };
        clocks.learn(vec![
            piece(
                Usage::Write,
                "stock",
                "CREATE TRIGGER t BEFORE UPDATE ON stock FOR EACH ROW EXECUTE FUNCTION touch()",
            ),
            piece(Usage::Call, "touch", "BEGIN NEW.at := now(); RETURN NEW; END"),
            piece(Usage::Call, "post", "BEGIN INSERT INTO outbox VALUES (now()); END"),
            piece(Usage::Default("id".into()), "orders", "gen_random_uuid()"),
            piece(Usage::Default("at".into()), "users", "now()"),
            piece(Usage::Default("at".into()), "outbox", "now()"),
            piece(Usage::Name, "recent", "SELECT * FROM orders WHERE at > CURRENT_DATE"),
        ]);
        let cases = [
            ("SELECT pg_catalog.NOW ()", "a statement uses now()"),
            ("SELECT now, 'now', 'now()', \"current_date\" FROM t -- now()", ""),
            ("SELECT 'Today'::date", "a statement uses the time 'today'"),
            ("SELECT 1 FROM t ORDER BY random() LIMIT 1", "a statement uses ORDER BY"),
            ("INSERT INTO drawn VALUES (random())", ""),
            ("DO $$BEGIN PERFORM localtime; END$$", "a statement uses LOCALTIME"),
            ("INSERT INTO public.orders (who) SELECT id FROM people", "orders uses gen_random_uuid()"),
            ("INSERT INTO orders VALUES ($1)", "orders uses"),
            ("INSERT INTO orders (id) VALUES (DEFAULT)", "orders uses"),
            ("INSERT INTO orders AS o (who, id) VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET who = $1", ""),
            ("MERGE INTO orders USING (SELECT 1) s ON true WHEN NOT MATCHED THEN INSERT (id) VALUES ($1)", ""),
            ("INSERT INTO other SELECT * FROM orders; DELETE FROM orders", ""),
            ("INSERT INTO users (name) VALUES ($1)", ""),
            ("INSERT INTO auth.users (name) VALUES ($1)", "users uses now()"),
            ("UPDATE ONLY stock SET count = 1", "touch uses now()"),
            ("INSERT INTO stock SELECT * FROM stock; SELECT touch FROM stock FOR UPDATE", ""),
            ("TABLE recent", "recent uses CURRENT_DATE"),
            ("ALTER TABLE orders ALTER id DROP DEFAULT; DROP FUNCTION touch(); DROP VIEW recent", ""),
            ("ALTER TABLE stock ADD at date DEFAULT current_date", "a statement uses CURRENT_DATE"),
            ("CREATE OR REPLACE VIEW late AS SELECT now()", ""),
            ("CREATE TABLE IF NOT EXISTS outbox (at date DEFAULT now())", ""),
            ("INSERT INTO outbox (sent) VALUES (now()); SELECT post()", ""),
            ("WITH a AS (INSERT INTO outbox VALUES (1)) UPDATE t SET at = now()", "a statement uses now()"),
        ];
        for (text, start) in cases {
            let refusal = clocks.refusal(text).unwrap_or_default();
            assert!(refusal.starts_with(start) && refusal.is_empty() == start.is_empty(), "{text}: {refusal}");
        }
    }
}
