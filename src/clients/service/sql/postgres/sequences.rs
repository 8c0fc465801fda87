//! PostgreSQL's sequences, which also number `serial` and identity columns.
//!
//! A rollback does not take their numbers back, and a crash skips some. So their positions are noted after each call
//! and stored with each commit, and set back after an undo, at the start, and if another connection has moved them.
//!
//! **Invariant**: a sequence is set back only once this process has seen a call use it. Any other may be another
//! program's. It stays where it is, as a *stray*, and the first call that uses it is undone and runs again.
//!
//! **Format.** `ordain_state.sequences` has a word `NAME:VALUE:IS_CALLED` for each. The name is qualified and in
//! hexadecimal. Unlike an oid, it is the same in a copy from `pg_dump`.
use std::collections::{BTreeMap, BTreeSet};

use crate::sql::faults::Exception;
use crate::sql::host::{Host, Sql, parse};
use crate::sql::tokens::tokens;

/// Forgets `currval`, `lastval` and cached numbers, which a restart would lose.
pub(super) const FORGET_NUMBERS: &str = "DISCARD SEQUENCES";
/// How many there are, unless one has a cache, whose numbers would pass from call to call.
pub(super) const COUNT_UNLESS_CACHED: &str =
    "(SELECT CASE WHEN coalesce(max(seqcache), 1) = 1 THEN count(*)::text END FROM pg_sequence)";
/// A schema with an `ordain_progress` of its own belongs to another replica.
const LIST: &str = "SELECT encode(textsend(name), 'hex'), name, seqrelid, pg_sequence_last_value(seqrelid), \
       pg_relation_filenode(seqrelid), \
       CASE WHEN pg_sequence_last_value(seqrelid)::numeric + seqincrement NOT BETWEEN seqmin AND seqmax THEN 1 END \
     FROM pg_sequence, pg_identify_object('pg_class'::regclass, seqrelid, 0) AS object (kind, space, bare, name) \
     WHERE CASE WHEN space NOT LIKE 'pg_temp%' AND has_schema_privilege(space::regnamespace, 'USAGE') \
       THEN has_sequence_privilege(seqrelid, 'SELECT') AND has_sequence_privilege(seqrelid, 'UPDATE') \
         AND coalesce(to_regclass(space || '.ordain_progress') = 'ordain_progress'::regclass, true) END";
/// The sequences that calls may draw from, by any role. The second test leaves out those of other replicas.
const OWN: &str = "SELECT oid, oid::regclass::text AS name FROM pg_class \
     WHERE oid >= 16384 AND relkind = 'S' AND relpersistence <> 't' AND relnamespace NOT IN ( \
       SELECT relnamespace FROM pg_class WHERE relname = 'ordain_progress' AND oid <> 'ordain_progress'::regclass)";
/// How many transactions ago the positions were stored. A copy from `pg_dump` builds its indexes after all rows.
const AGE_OF_POSITIONS: &str = "(SELECT min(age(written)) FROM (SELECT xmin FROM ordain_state \
     UNION ALL SELECT xmin FROM pg_index WHERE indrelid = 'ordain_state'::regclass) AS writes (written))";
/// The age of a row that is newer than the open transaction. Far below that, it is one whose id has wrapped around.
const AGE_MIN: i32 = -1_000_000;

/// The arguments of `setval`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Position {
    value: i64,
    /// Whether `value` has been given out.
    is_called: bool,
}

#[derive(Clone)]
struct Sequence {
    /// Qualified, and quoted for SQL.
    name: String,
    oid: u32,
    /// It changes if the sequence is restarted or made anew, but not by `nextval` or `setval`.
    file: String,
    /// Where the next call must find it.
    position: Position,
    /// Where it really is, if it is a stray.
    strayed_to: Option<Position>,
    /// Whether it had no number left when it was read.
    is_at_end: bool,
}

/// What is known of who uses the sequences.
#[derive(Default)]
pub(super) struct Usage {
    /// The oids of those that a call has used.
    by_calls: BTreeSet<u32>,
    /// The names of those that number another program's rows. They are never set back, since they would then give out
    /// those rows' values again.
    pub(super) shared: BTreeSet<String>,
}

/// The sequences that this replica may set, by their names in hexadecimal.
#[derive(Clone, Default)]
pub(super) struct Sequences(BTreeMap<String, Sequence>);

impl Sequences {
    pub(super) fn read(host: &mut dyn Host) -> Sql<Self> {
        let mut sequences = BTreeMap::new();
        let mut unused = Vec::new();
        for [key, name, oid, last, file, at_end] in host.rows(LIST)? {
            let mut position = Position { value: 0, is_called: !last.is_empty() };
            if position.is_called {
                position.value = parse(&last)?;
            } else {
                // Only the sequence itself knows where it will begin.
                unused.push(format!("SELECT '{key}'::text, last_value FROM {name}"));
            }
            let oid = parse(&oid)?;
            let is_at_end = !at_end.is_empty();
            sequences.insert(key, Sequence { name, oid, file, position, strayed_to: None, is_at_end });
        }
        for queries in unused.chunks(100) {
            for [key, first] in host.rows(&queries.join(" UNION ALL "))? {
                if let Some(sequence) = sequences.get_mut(&key) {
                    sequence.position.value = parse(&first)?;
                }
            }
        }
        Ok(Self(sequences))
    }

    /// Saves the queries if the database is known to have none.
    pub(super) fn read_if(host: &mut dyn Host, has_any: bool) -> Sql<Self> {
        if has_any { Self::read(host) } else { Ok(Self::default()) }
    }

    /// Reads them after a call that may have changed them in any way, but has drawn from no stray.
    pub(super) fn read_again(&mut self, host: &mut dyn Host, has_any: bool) -> Sql<()> {
        let before = std::mem::replace(self, Self::read_if(host, has_any)?);
        for now in self.0.values_mut() {
            let Some(stray) = before.strays().find(|stray| stray.file == now.file) else { continue };
            // Only `setval` leaves a sequence elsewhere without marking it as called.
            if now.position.is_called || now.position == stray.real_position() {
                now.strayed_to = stray.strayed_to;
                now.position = stray.position;
            }
        }
        Ok(())
    }

    fn strays(&self) -> impl Iterator<Item = &Sequence> {
        self.0.values().filter(|sequence| sequence.strayed_to.is_some())
    }

    /// Whether the run that has just ended has used a stray, which [`Self::rewind`] then sets back. `has_run_out`
    /// says that the run has failed to draw a number, which leaves no trace.
    pub(super) fn find_used_strays(
        &self,
        host: &mut dyn Host,
        texts: &[String],
        has_run_out: bool,
        usage: &mut Usage,
    ) -> Sql<bool> {
        if self.strays().next().is_none() {
            return Ok(false);
        }
        let mut used = match find_used(host, self.strays()) {
            // An error of the call has aborted the transaction. `rewind` follows, and asks again.
            Err(error) if !error.is_local() => Vec::new(),
            used => used?,
        };
        // A query can also read a sequence like a table.
        let is_named = |stray: &Sequence| texts.iter().any(|text| stray.is_named_in(text));
        let others = self.strays().filter(|stray| is_named(stray) || (has_run_out && stray.is_at_end));
        used.extend(others.map(|stray| stray.oid));
        usage.by_calls.extend(&used);
        Ok(!used.is_empty())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether calls that are undone together would draw the same numbers again. `count` is [`COUNT_UNLESS_CACHED`].
    pub(super) fn can_rewind_all(&self, count: &str) -> bool {
        count.parse() == Ok(self.0.len())
    }

    /// The name of a sequence that calls may draw from, but that this replica may not set.
    pub(super) fn find_unsettable(&self, host: &mut dyn Host) -> Sql<Option<String>> {
        let settable: BTreeSet<_> = self.0.values().map(|sequence| sequence.oid).collect();
        for [oid, name] in host.rows(OWN)? {
            if !settable.contains(&parse(&oid)?) {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }

    /// A query for [`Self::advance`]. It is cheaper than [`Self::read`], and enough after a call that only drew
    /// numbers.
    pub(super) fn last_values_query(&self) -> String {
        let values: Vec<_> = self.0.values().map(|it| format!("pg_sequence_last_value({})", it.oid)).collect();
        format!("SELECT ARRAY[{}]::text", values.join(", "))
    }

    pub(super) fn advance(&mut self, last_values: &str) -> Sql<()> {
        // This is the result of `last_values_query`: an array such as `{7,NULL}`, in the order of the sequences here.
        let last_values = last_values.trim_matches(['{', '}']).split(',');
        for (sequence, last) in self.0.values_mut().zip(last_values) {
            // NULL means that the sequence has given out no number from its position, which therefore stays.
            if last != "NULL" && sequence.strayed_to.is_none() {
                sequence.position = Position { value: parse(last)?, is_called: true };
            }
        }
        Ok(())
    }

    /// Sets back what an undone call has moved.
    pub(super) fn rewind(&mut self, host: &mut dyn Host, usage: &mut Usage) -> Sql<()> {
        if self.is_empty() {
            return Ok(());
        }
        let mut moved = Self::read(host)?;
        moved.0.retain(|key, now| self.0.get(key).is_some_and(|before| before.position != now.position));
        let drawn = find_used(host, moved.0.values())?;
        for (key, sequence) in &mut self.0 {
            let now = moved.0.get(key).map_or(sequence.position, |now| now.position);
            // A draw would have marked it as called. So it was set, which `currval` does not show.
            let was_set = !now.is_called && now != sequence.real_position();
            let is_used_stray = sequence.strayed_to.is_some() && usage.by_calls.contains(&sequence.oid);
            // Numbers that only another connection has drawn stay drawn.
            if drawn.contains(&sequence.oid) || was_set || is_used_stray {
                usage.by_calls.insert(sequence.oid);
                sequence.set(host, sequence.position)?;
            }
        }
        host.run(FORGET_NUMBERS)
    }

    /// Sets back what several calls have moved, once they are rolled back. `self` has the positions after the last of
    /// them, and `before` those before the first.
    pub(super) fn rewind_to(&mut self, host: &mut dyn Host, before: &Self, usage: &mut Usage) -> Sql<()> {
        let mut now = Self::read_if(host, !before.is_empty())?;
        for (key, sequence) in &mut now.0 {
            let Some(before) = before.0.get(key).filter(|before| before.file == sequence.file) else { continue };
            // A call may have renamed, dropped or restarted it. Its last known position then says nothing.
            let last_known = self.0.get(key).filter(|known| known.file == sequence.file);
            if last_known.is_some_and(|known| known.real_position() != sequence.position) {
                sequence.undo_other(host, before, usage)?;
            } else {
                sequence.set_back(host, before.position, usage)?;
            }
        }
        *self = now;
        if self.is_empty() { Ok(()) } else { host.run(FORGET_NUMBERS) }
    }

    /// Returns to the positions of the last commit, except for the sequences that have numbered other rows since.
    pub(super) fn restore(&mut self, host: &mut dyn Host, stored: &str, usage: &mut Usage) -> Sql<()> {
        for word in stored.split_whitespace() {
            let [key, value, is_called] = word.split(':').collect::<Vec<_>>()[..] else {
                return Err(Exception::found(
                    "the table ordain_state is damaged; restart this replica from a copy of another replica's database",
                ));
            };
            let stored = Position { value: parse(value)?, is_called: parse(is_called)? };
            let Some(sequence) = self.0.get_mut(key).filter(|it| it.position != stored) else { continue };
            if sequence.has_rows_after(host, stored)? {
                sequence.add_to(host, &mut usage.shared);
            } else {
                sequence.set_back(host, stored, usage)?;
            }
        }
        Ok(())
    }

    /// Sets back the SQL sequences that other connections have moved, so that calls draw the same values at all
    /// replicas. `self` has the present positions, and `before` those of this replica's last commit.
    pub(super) fn undo_others(&mut self, host: &mut dyn Host, before: &Self, usage: &mut Usage) -> Sql<()> {
        for (key, sequence) in &mut self.0 {
            // A sequence that is new, or has a new file, comes from a migration, which stays in force.
            if let Some(before) = before.0.get(key).filter(|before| before.file == sequence.file) {
                sequence.undo_other(host, before, usage)?;
            }
        }
        Ok(())
    }

    /// The text to store.
    pub(super) fn text(&self) -> String {
        let words = self.0.iter().map(|(key, it)| format!("{key}:{}:{}", it.position.value, it.position.is_called));
        words.collect::<Vec<_>>().join(" ")
    }
}

/// The oids of those among `sequences` that this connection has drawn from since [`FORGET_NUMBERS`], or has altered.
fn find_used<'a>(host: &mut dyn Host, sequences: impl Iterator<Item = &'a Sequence>) -> Sql<Vec<u32>> {
    let known: Vec<_> = sequences.map(|it| format!("({}::oid, {}::oid)", it.oid, it.file)).collect();
    if known.is_empty() {
        return Ok(Vec::new());
    }
    // `currval` fails unless this connection has drawn a number. A `DO` block can pass on its result only in a setting.
    let query = format!(
        "DO $ordain$ DECLARE id oid; file oid; used text := ''; BEGIN \
           FOR id, file IN VALUES {} LOOP BEGIN \
             IF pg_relation_filenode(id) = file THEN PERFORM currval(id); END IF; used := used || ' ' || id; \
           EXCEPTION WHEN object_not_in_prerequisite_state OR insufficient_privilege THEN NULL; END; END LOOP; \
           PERFORM set_config('ordain.used', used, true); \
         END $ordain$; SELECT current_setting('ordain.used')",
        known.join(", ")
    );
    host.value(&query)?.unwrap_or_default().split_whitespace().map(parse).collect()
}

impl Sequence {
    fn real_position(&self) -> Position {
        self.strayed_to.unwrap_or(self.position)
    }

    fn is_named_in(&self, text: &str) -> bool {
        let name = tokens(&self.name).pop();
        name.is_some_and(|name| tokens(text).iter().any(|token| token.names(name.text)))
    }

    fn set(&mut self, host: &mut dyn Host, position: Position) -> Sql<()> {
        host.query(&format!("SELECT setval({}, {}, {})", self.oid, position.value, position.is_called))?;
        self.position = position;
        self.strayed_to = None;
        Ok(())
    }

    /// Makes the next call find it at `position`. It has just been read.
    fn set_back(&mut self, host: &mut dyn Host, position: Position, usage: &Usage) -> Sql<()> {
        if self.position == position {
            return Ok(());
        }
        if usage.by_calls.contains(&self.oid) {
            return self.set(host, position);
        }
        self.strayed_to = Some(std::mem::replace(&mut self.position, position));
        Ok(())
    }

    /// Takes back what other connections have drawn since `before`, unless that has numbered rows.
    fn undo_other(&mut self, host: &mut dyn Host, before: &Self, usage: &mut Usage) -> Sql<()> {
        if before.position == self.position || usage.shared.contains(&self.name) {
            return Ok(());
        }
        // Another connection's open transaction may have rows that do not show yet. It is looked for before the
        // committed rows, so that a transaction which commits between the two checks is not missed.
        let has_moved = before.real_position() != self.position;
        if has_moved && (self.is_in_use(host)? || self.has_rows_after(host, before.position)?) {
            self.add_to(host, &mut usage.shared);
            return Ok(());
        }
        self.set_back(host, before.position, usage)?;
        if self.strayed_to.is_none() {
            // `setval` may also set this connection's `currval`, which the next call must not see.
            host.run(FORGET_NUMBERS)?;
            host.warn(&format!(
                "another connection has moved sequence `{}`, so the replica is resetting it; change the sequence only \
                 through calls",
                self.name
            ));
        }
        Ok(())
    }

    fn add_to(&self, host: &mut dyn Host, shared: &mut BTreeSet<String>) {
        shared.insert(self.name.clone());
        host.warn(&format!(
            "sequence `{}` was used for rows inserted outside your function. The replica therefore cannot reset the \
             sequence after a rollback, and replicas may get different values from it. Insert rows only through \
             calls",
            self.name
        ));
    }

    /// Whether another connection's open transaction has used it, and so may have rows that do not show yet.
    fn is_in_use(&self, host: &mut dyn Host) -> Sql<bool> {
        let users = format!(
            "SELECT 1 FROM pg_locks JOIN pg_database ON pg_database.oid = database \
             WHERE datname = current_database() AND relation = {} AND mode = 'RowExclusiveLock' \
               AND pid <> pg_backend_pid()",
            self.oid
        );
        Ok(host.value(&users)?.is_some())
    }

    /// Whether a column that it fills has a number that it gave out after `stored`, and would give out again.
    ///
    /// Only rows count that were written since. Calls may have left such numbers before it was restarted, or cycled.
    fn has_rows_after(&self, host: &mut dyn Host, stored: Position) -> Sql<bool> {
        // These are the numeric columns that own the sequence, or whose default uses it.
        let columns = format!(
            "SELECT attrelid::regclass::text, quote_ident(attname) \
             FROM pg_attribute JOIN pg_class ON pg_class.oid = attrelid AND relkind IN ('r', 'p') \
             WHERE atttypid::regtype::text IN ('smallint', 'integer', 'bigint', 'numeric') \
               AND has_table_privilege(attrelid, 'SELECT') AND (attrelid, attnum) IN ( \
                 SELECT refobjid, refobjsubid FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = {0} \
                 UNION SELECT adrelid, adnum FROM pg_depend JOIN pg_attrdef ON oid = objid \
                   WHERE classid = 'pg_attrdef'::regclass AND refobjid = {0})",
            self.oid
        );
        let Position { value, is_called } = stored;
        for [table, column] in host.rows(&columns)? {
            // `SYMMETRIC` allows for a sequence that counts down. The stored value counts only if it was still unused.
            let later = format!(
                "SELECT 1 FROM {table} WHERE {column} BETWEEN SYMMETRIC {value} AND {} \
                 AND NOT ({is_called} AND {column} = {value}) \
                 AND age(xmin) BETWEEN {AGE_MIN} AND {AGE_OF_POSITIONS} - 1 LIMIT 1",
                self.position.value
            );
            if host.value(&later)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
