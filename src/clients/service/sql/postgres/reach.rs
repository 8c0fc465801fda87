//! Which of the schema's own code a statement for PostgreSQL can run.
//!
//! Each part of that code has an *owner*, without whose name it cannot run: a function's body has the function, and a
//! trigger, default, rule or policy has its table. So a statement reaches the parts whose owners it names, and whatever
//! those parts name in turn. Code that nothing reaches costs a call nothing.
//!
//! Names are compared without their schemas and in lower case. A wrong match costs only time.
use std::collections::{BTreeMap, BTreeSet};

use super::bodies;
use super::clocks::{Piece, Usage};
use crate::sql::host::{Host, Sql};
use crate::sql::statements::{identifiers, reads_drawn_numbers, stateful_word, uses_random};

/// The schema's expressions and functions. Oids below 16384 are PostgreSQL's own. The owner is a table or a function. A
/// domain has none, since any column may have it as its type. `usage` names a [`Usage`], or a column after a dot.
/// What a write to a table runs also belongs to the views of that table, and to the tables that it is a partition of.
const SCHEMA_CODE: &str = "SELECT place, coalesce(proname, relname) AS owner, kind, code, usage, nspname, \
       CASE WHEN to_regclass(quote_ident(relname)) <> pg_class.oid THEN 'hidden' END AS mark \
     FROM (SELECT format('the default of `%s.%I`', attrelid::regclass, attname), \
           coalesce(pg_get_expr(adbin, adrelid), typdefault), attrelid, 0::oid, 'expression'::text, '.' || attname \
         FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid \
           LEFT JOIN pg_attrdef ON (attrelid, attnum) = (adrelid, adnum) WHERE attrelid >= 16384 \
       UNION ALL SELECT format('function `%I`', proname), concat_ws('; ', pg_get_expr(proargdefaults, 0), \
           CASE WHEN prosrc = '' THEN pg_get_functiondef(pg_proc.oid) ELSE prosrc END), 0, pg_proc.oid, \
           CASE WHEN lanname NOT IN ('sql', 'plpgsql', 'internal') OR 'refcursor'::regtype = ANY (proargtypes) \
             THEN 'opaque' WHEN prosrc = '' THEN 'expression' ELSE 'body' END, 'call' \
         FROM pg_proc JOIN pg_language ON pg_language.oid = prolang WHERE pg_proc.oid >= 16384 AND probin IS NULL \
       UNION ALL SELECT format('the view or a rule of `%s`', ev_class::regclass), pg_get_ruledef(pg_rewrite.oid), \
           ev_class, 0, 'expression', \
           CASE WHEN relkind = 'm' THEN 'refresh' WHEN ev_type = '1' THEN 'name' ELSE 'write' END \
         FROM pg_rewrite JOIN pg_class ON pg_class.oid = ev_class WHERE pg_rewrite.oid >= 16384 \
       UNION ALL SELECT format('policy `%I`', polname), \
           concat_ws(' ', pg_get_expr(polqual, polrelid), pg_get_expr(polwithcheck, polrelid)), \
           polrelid, 0, 'expression', CASE WHEN row_security_active(polrelid) THEN 'name' END FROM pg_policy \
       UNION ALL SELECT format('trigger `%I`', tgname), pg_get_triggerdef(oid), tgrelid, 0, 'expression', 'write' \
         FROM pg_trigger WHERE NOT tgisinternal \
       UNION ALL SELECT format('domain `%I`', typname), typdefault, 0, 0, 'expression', NULL \
         FROM pg_type WHERE oid >= 16384 \
       UNION ALL SELECT format('constraint `%I`', conname), pg_get_constraintdef(oid), conrelid, 0, 'expression', \
           'write' FROM pg_constraint WHERE oid >= 16384 AND contype = 'c' \
       UNION ALL SELECT format('foreign key `%I`', conname), \
           format('delete; %s %s', CASE confdeltype WHEN 'c' THEN 'DELETE FROM' ELSE 'UPDATE' END, \
             conrelid::regclass), confrelid, 0, 'expression', 'write' \
         FROM pg_constraint WHERE contype = 'f' AND confdeltype NOT IN ('a', 'r') \
     ) AS parts (place, code, direct_table, owning_function, kind, usage) \
       CROSS JOIN LATERAL (SELECT direct_table \
         UNION SELECT relid FROM pg_partition_ancestors(direct_table) WHERE usage = 'write' \
         UNION SELECT ev_class FROM pg_depend JOIN pg_rewrite ON pg_rewrite.oid = objid \
           WHERE (refclassid, refobjid, classid) = ('pg_class'::regclass, direct_table, 'pg_rewrite'::regclass) \
             AND ev_type = '1' AND (usage = 'write' OR usage LIKE '.%') \
       ) AS owners (owning_table) \
       LEFT JOIN pg_class ON pg_class.oid = owning_table LEFT JOIN pg_proc ON pg_proc.oid = owning_function \
       LEFT JOIN pg_namespace ON pg_namespace.oid = coalesce(pronamespace, relnamespace) \
     WHERE code IS NOT NULL";
/// What leads from an owner to another name without any code: inheritance and partitions, the actions of foreign keys,
/// and aggregates. A function behind an operator, a cast, an index or the like can run without being named at all.
const LINKS: &str = "SELECT parent.relname, child.relname \
       FROM (SELECT inhparent, inhrelid FROM pg_inherits UNION SELECT confrelid, conrelid FROM pg_constraint \
           WHERE contype = 'f' AND (confupdtype NOT IN ('a', 'r') OR confdeltype NOT IN ('a', 'r')) \
         ) AS links (source, target) \
       JOIN pg_class AS parent ON parent.oid = source JOIN pg_class AS child ON child.oid = target \
     UNION SELECT (SELECT proname FROM pg_proc WHERE classid = 'pg_proc'::regclass AND oid = objid), used.proname \
       FROM pg_depend JOIN pg_proc AS used ON used.oid = refobjid \
       WHERE refclassid = 'pg_proc'::regclass AND refobjid >= 16384 AND used.probin IS NULL \
         AND classid <> ALL ('{pg_attrdef,pg_policy,pg_rewrite,pg_trigger}'::regclass[])";
/// PostgreSQL cuts a longer name to this many bytes.
const NAME_MAX: usize = 63;

/// A piece of the schema's code.
struct Part {
    /// How a warning refers to it.
    place: String,
    /// Empty if it can run without being named.
    owner: String,
    /// What of it can run, in lower case.
    code: String,
    is_stateful: bool,
}

impl Part {
    /// From a row of [`SCHEMA_CODE`].
    fn new(place: String, owner: &str, kind: &str, source: &str) -> Self {
        let code = bodies::runnable_part(source);
        let is_stateful = match kind {
            "body" => bodies::is_stateful(&code),
            // An expression has no commands. Its definition may begin with one, such as `CREATE TRIGGER`.
            "expression" => stateful_word(&code).is_some(),
            _ => true,
        };
        Self { place, owner: owner.to_ascii_lowercase(), code, is_stateful }
    }

    fn link(owner: &str, target: &str) -> Self {
        Self {
            place: String::new(),
            owner: owner.to_ascii_lowercase(),
            code: target.to_ascii_lowercase(),
            is_stateful: false,
        }
    }

    fn of_extension(function: &str) -> Self {
        Self {
            place: format!("the extension's function `{function}`"),
            owner: function.to_owned(),
            code: String::new(),
            is_stateful: true,
        }
    }
}

/// The names by which a statement reaches some kind of code.
#[derive(Default)]
pub(super) struct Reach {
    /// For each name, a place with such code that it leads to.
    places: BTreeMap<String, String>,
    /// A place that any statement may reach.
    unnamed: Option<String>,
}

impl Reach {
    fn of(parts: &[Part], is_wanted: impl Fn(&Part) -> bool) -> Self {
        let mut users: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for part in parts {
            for name in names_in(&part.code) {
                users.entry(name).or_default().insert(&part.owner);
            }
        }
        let mut reach = Self::default();
        let wanted = parts.iter().filter(|part| is_wanted(part));
        let mut found: Vec<_> = wanted.map(|part| (part.owner.as_str(), &part.place)).collect();
        while let Some((owner, place)) = found.pop() {
            // A name that is not one word, such as "my table", would not be found in a statement.
            if !identifiers(owner).eq([owner]) {
                reach.unnamed = Some(place.clone());
            } else if !reach.places.contains_key(owner) {
                reach.places.insert(owner.to_owned(), place.clone());
                found.extend(users.get(owner).into_iter().flatten().map(|user| (*user, place)));
            }
        }
        reach
    }

    /// A place with such code that these statements may run, unless they build further statements.
    pub(super) fn place_reached_by(&self, statements: &[String]) -> Option<&str> {
        if statements.is_empty() {
            return None;
        }
        if self.unnamed.is_some() || self.places.is_empty() {
            return self.unnamed.as_deref();
        }
        statements.iter().find_map(|statement| {
            let statement = statement.to_ascii_lowercase();
            names_in(&statement).find_map(|name| self.places.get(name)).map(String::as_str)
        })
    }
}

fn names_in(code: &str) -> impl Iterator<Item = &str> {
    identifiers(code).map(|name| &name[..name.floor_char_boundary(NAME_MAX)])
}

/// The code of a schema, and how statements reach the parts that matter to a replica.
#[derive(Default)]
pub(super) struct SchemaCode {
    /// All of it, as it was written.
    pub(super) sources: Vec<String>,
    /// The pieces that a statement can run by a name.
    pub(super) pieces: Vec<Piece>,
    /// Code that may do more than change rows.
    pub(super) stateful: Reach,
    /// Code that uses `random()`.
    pub(super) random: Reach,
    /// Whether any code mentions `random`. A statement that is built at run time may reach that.
    pub(super) mentions_random: bool,
    /// Code that uses `currval` or `lastval`.
    pub(super) drawn_numbers: Reach,
}

impl SchemaCode {
    /// `extensions` names the functions of extensions that may have side effects.
    pub(super) fn read(host: &mut dyn Host, extensions: &BTreeSet<String>) -> Sql<Self> {
        let mut parts: Vec<_> = extensions.iter().map(|function| Part::of_extension(function)).collect();
        let mut sources = Vec::new();
        let mut pieces = Vec::new();
        for [place, owner, kind, code, usage, schema, mark] in host.rows(SCHEMA_CODE)? {
            parts.push(Part::new(place.clone(), &owner, &kind, &code));
            sources.push(code.clone());
            let usage = match usage.as_str() {
                "call" => Some(Usage::Call),
                "name" => Some(Usage::Name),
                "refresh" => Some(Usage::Command("refresh")),
                "write" => Some(Usage::Write),
                other => other.strip_prefix('.').map(|column| Usage::Default(column.to_owned())),
            };
            pieces.extend(usage.map(|usage| Piece { place, usage, owner, schema, is_hidden: !mark.is_empty(), code }));
        }
        for [owner, target] in host.rows(&format!("SELECT * FROM ({LINKS}) AS links (owner, target)"))? {
            parts.push(Part::link(&owner, &target));
        }
        Ok(Self {
            stateful: Reach::of(&parts, |part| part.is_stateful),
            random: Reach::of(&parts, |part| uses_random(&part.code)),
            mentions_random: sources.iter().any(|source| uses_random(source)),
            drawn_numbers: Reach::of(&parts, |part| reads_drawn_numbers(&part.code)),
            sources,
            pieces,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn function(name: &str, body: &str) -> Part {
        Part::new(format!("function {name}"), name, "body", body)
    }

    fn reached(parts: &[Part], statement: &str) -> Option<String> {
        Reach::of(parts, |part| part.is_stateful).place_reached_by(&[statement.to_owned()]).map(String::from)
    }

    #[test]
    fn a_statement_reaches_what_it_names_and_what_that_names() {
        let long = "n".repeat(NAME_MAX);
        let parts = [
            function("Enter", "SET LOCAL app.tenant = 1"),
            function("audit", "SELECT audit(), public.\"Enter\"()"),
            function("plain", "SELECT 1 -- unlike enter()"),
            function(&long, "SELECT enter()"),
            Part::new("trigger".into(), "lines", "expression", "CREATE TRIGGER t ON lines EXECUTE FUNCTION audit()"),
            Part::link("orders", "lines"),
        ];
        for statement in ["SELECT \"Enter\"()", "DELETE FROM shop.ORDERS", &format!("SELECT {long}more()")] {
            assert_eq!(reached(&parts, statement).as_deref(), Some("function Enter"), "{statement}");
        }
        assert_eq!(reached(&parts, "SELECT plain() FROM orders_archive"), None);
    }

    #[test]
    fn any_statement_reaches_code_without_a_plain_name() {
        for owner in ["", "my table"] {
            let parts = [function("enter", "SET LOCAL app.tenant = 1"), Part::link(owner, "enter")];
            assert_eq!(reached(&parts, "SELECT 1").as_deref(), Some("function enter"));
        }
    }
}
