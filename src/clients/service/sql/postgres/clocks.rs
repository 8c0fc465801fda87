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
    /// It has this command and the name, as for a prepared statement or a materialized view.
    Command(&'static str),
    /// It names the view, or the table with a policy.
    Name,
    /// It writes to the table. If the code begins with events, as a trigger does, only those count.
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
    /// Whether its statement writes to a table that is not local, whatever has led to it.
    is_stored: bool,
}

impl Finding {
    fn text(&self) -> String {
        let Self { place, what, advice, is_in_default, .. } = self;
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
        // Each pass finds the code that uses what the last one has found.
        loop {
            let known = self.tainted.len();
            for piece in std::mem::take(&mut pieces) {
                let code = tokens(&piece.code);
                let found = statements(&code).filter_map(|it| self.find_in(it)).min_by_key(|it| !it.is_stored);
                let is_local = piece.usage != Usage::Call && self.is_local(&piece.owner);
                match found.filter(|finding| finding.is_stored || !is_local) {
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
        if !defines_rows || is_local {
            return None;
        }
        let has_query = statement.iter().any(|token| token.is("select"));
        direct_use(statement).or_else(|| {
            self.use_of_code(statement, |piece, _| {
                piece.usage == Usage::Call || (has_query && piece.usage == Usage::Name)
            })
        })
    }

    fn find_in(&self, statement: &[Token<'_>]) -> Option<Finding> {
        let targets: Vec<_> = (0..statement.len()).filter(|at| is_target(statement, *at)).collect();
        if !targets.is_empty() && targets.iter().all(|at| self.is_local(statement[*at].text)) {
            return self.use_of_code(statement, |_, finding| finding.is_stored);
        }
        let mut finding = direct_use(statement).or_else(|| self.use_of_code(statement, |_, _| true))?;
        finding.is_stored |= !targets.is_empty();
        Some(finding)
    }

    fn use_of_code(&self, statement: &[Token<'_>], counts: impl Fn(&Piece, &Finding) -> bool) -> Option<Finding> {
        let used = self.tainted.iter().find(|(piece, finding)| counts(piece, finding) && piece.is_used_by(statement));
        used.map(|(_, finding)| finding.clone())
    }
}

impl Piece {
    fn is_used_by(&self, statement: &[Token<'_>]) -> bool {
        let has = |word: &str| statement.iter().any(|token| token.is(word));
        (0..statement.len()).filter(|at| self.is_named_at(statement, *at)).any(|at| match &self.usage {
            Usage::Call => is_at(statement, at + 1, "("),
            Usage::Command(verb) => statement[..at].iter().any(|token| token.is(verb)),
            Usage::Name => true,
            Usage::Write => is_target(statement, at) && self.events().into_iter().any(has),
            Usage::Default(column) => {
                is_target(statement, at) && takes_default(&statement[at + 1..], column, INSERTS.into_iter().any(has))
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
        let head = statements(&code).next().unwrap_or_default();
        let mut events: Vec<_> = WRITES.into_iter().filter(|verb| head.iter().any(|token| token.is(verb))).collect();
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

/// Whether a write leaves a column to its default. `rest` is what follows the table's name.
fn takes_default(rest: &[Token<'_>], column: &str, is_insert: bool) -> bool {
    if rest.windows(3).any(|it| it[0].names(column) && it[1].is("=") && it[2].is("default")) {
        return true;
    }
    if !is_insert {
        return false;
    }
    // In a `MERGE`, the list of columns follows the word `INSERT`.
    let rest = rest.iter().position(|token| token.is("insert")).map_or(rest, |at| &rest[at + 1..]);
    let mut list = rest.iter().take_while(|token| !token.is_any(&[")", "from", "select", "table", "values", "with"]));
    let Some(listed) = list.position(|token| token.names(column)) else { return true };
    let place = |at: usize| {
        let earlier = outside_parentheses(&rest[..at]).take_while(|token| !token.is("("));
        earlier.filter(|token| token.is(",")).count()
    };
    (1..rest.len()).any(|at| rest[at].is("default") && !rest[at - 1].is("=") && place(at) == place(listed))
}

/// The tokens from the last to the first, without the parentheses that are closed among them.
fn outside_parentheses<'t, 'a>(tokens: &'t [Token<'a>]) -> impl Iterator<Item = &'t Token<'a>> {
    let mut depth = 0_usize;
    tokens.iter().rev().filter(move |token| {
        depth += usize::from(token.is(")"));
        let is_outside = depth == 0;
        depth = depth.saturating_sub(token.is("(").into());
        is_outside
    })
}

/// Whether the parenthesis with which `rest` begins has no comma of its own.
fn has_one_argument(rest: &[Token<'_>]) -> bool {
    let mut depth = 0;
    let end = rest.iter().find(|token| {
        depth += i32::from(token.is("(")) - i32::from(token.is(")"));
        depth == 0 || (depth == 1 && token.is(","))
    });
    end.is_some_and(|token| token.is(")"))
}

fn direct_use(statement: &[Token<'_>]) -> Option<Finding> {
    (0..statement.len()).find_map(|at| {
        let (what, advice) = use_at(statement, at)?;
        Some(Finding { place: None, what, advice, is_in_default: false, is_stored: false })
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
        let is_assigned = at >= 3 && statement[at - 1].is("=") && statement[at - 2].is(":") && is_type(at - 3);
        let is_time = is_cast || is_assigned || at.checked_sub(1).is_some_and(is_type);
        let has = |word: &&str| token.text.split_whitespace().any(|part| part.eq_ignore_ascii_case(word));
        let word = CLOCK_LITERALS.into_iter().filter(|_| is_time).find(has)?;
        return Some((format!("the time '{word}'"), FOR_CLOCK));
    }
    // `AS` and a dot let a column have such a name.
    if token.is_any(&CLOCK_WORDS) && !(at > 0 && statement[at - 1].is_any(&["as", "."])) {
        return Some((token.text.to_ascii_uppercase(), FOR_CLOCK));
    }
    if token.is("tablesample") {
        return Some(("TABLESAMPLE".to_owned(), FOR_ROWS));
    }
    if !is_at(statement, at + 1, "(") {
        return None;
    }
    // The seed makes `random()` give the same numbers at all replicas, but not to the same rows.
    if token.is("random") && outside_parentheses(&statement[..at]).any(|earlier| earlier.is("order")) {
        return Some(("ORDER BY random()".to_owned(), FOR_ROWS));
    }
    if token.is("age") && has_one_argument(&statement[at + 1..]) {
        return Some(("age() with one argument".to_owned(), FOR_CLOCK));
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
            piece(Usage::Call, "archive", "BEGIN INSERT INTO sent VALUES (now()); END"),
            piece(Usage::Write, "outbox", "CREATE TRIGGER t AFTER DELETE ON outbox EXECUTE FUNCTION archive()"),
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
            ("INSERT INTO orders (n, id) VALUES (DEFAULT, f(1, 2)); UPDATE orders SET n = DEFAULT", ""),
            ("INSERT INTO orders (n, id) VALUES (1, 2), (f(1, 2), DEFAULT)", "orders uses"),
            ("UPDATE orders SET id = DEFAULT", "orders uses"),
            ("SELECT age(a, b), (SELECT 1 ORDER BY 1), random() AS current_date", ""),
            ("SELECT age(f(a, b))", "a statement uses age()"),
            ("SELECT 1 ORDER BY f(x), -ln(random())", "a statement uses ORDER BY"),
            ("SELECT timestamp 'tomorrow 10:00'", "a statement uses the time 'tomorrow'"),
            ("CREATE TABLE copied AS SELECT touch()", "touch uses now()"),
            ("DELETE FROM outbox", "archive uses now()"),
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
