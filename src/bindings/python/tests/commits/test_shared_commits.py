"""Which calls share a commit on PostgreSQL, and that none of them can tell."""

import contextlib
import sqlite3
import uuid

import ordain
import psycopg
import psycopg2
import pytest
from conftest import replica, run_sql

pytestmark = pytest.mark.parametrize("connect", ["postgres"], indirect=True)
BEGUN = "CREATE TABLE begun (bookmark text)"
# The bookmark changes only with a commit, so it tells the batches apart.
PLAIN = [("INSERT INTO begun SELECT bookmark FROM ordain_progress", "")] * 50
TENANT = ("SELECT coalesce(current_setting('app.tenant', true), '')", "")
ENTER = """CREATE FUNCTION enter() RETURNS trigger LANGUAGE plpgsql
           AS 'BEGIN SET LOCAL app.tenant = x; RETURN NULL; END'"""
TREE = "CREATE TABLE %s (id integer UNIQUE, parent integer REFERENCES %s (id) DEFERRABLE INITIALLY %s)"
SLOWER = "cannot share a commit"


def tree(name, mode):
    return TREE % (name, name, mode)


def child_first(table):
    """It succeeds only while the table's key is deferred."""
    return f"INSERT INTO {table} VALUES (1, 2) & INSERT INTO {table} VALUES (2, 1) & DELETE FROM {table}"


def commits(db):
    return db.execute("SELECT count(DISTINCT bookmark) FROM begun").fetchone()[0]


@pytest.mark.parametrize(
    "schema",
    [
        "CREATE EXTENSION citext",
        "CREATE EXTENSION earthdistance CASCADE; CREATE EXTENSION pg_stat_statements",
        "CREATE FUNCTION news() RETURNS void LANGUAGE sql AS $$SELECT pg_notify('news', '')$$",
        f"{ENTER}; CREATE TRIGGER enter AFTER INSERT ON seen EXECUTE FUNCTION enter()",
        """CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN -- Set in local time.
             ASSERT true, 'cannot create'; RETURN NULL; END$$;
           CREATE TRIGGER stamp AFTER INSERT ON begun EXECUTE FUNCTION stamp()""",
        tree("late", "DEFERRED"),
        f"{tree('late', 'DEFERRED')}; {tree('early', 'IMMEDIATE')}",
    ],
    ids=["citext", "extensions", "unused", "other table", "comment", "deferred", "mixed"],
)
def test_calls_share_commits_beside(batch, connect, caplog, schema):
    other = connect(autocommit=True)
    other.execute(f"{BEGUN}; {schema}")
    batch(*PLAIN)
    assert commits(other) < len(PLAIN)
    assert SLOWER not in caplog.text


@pytest.mark.parametrize(
    ("schema", "statement"),
    [
        ("", "DELETE FROM inner_table"),
        ("CREATE VIEW front AS TABLE inner_table", "DELETE FROM front"),
        ("CREATE FUNCTION front() RETURNS void LANGUAGE sql AS 'DELETE FROM inner_table'", "SELECT front()"),
        ("CREATE FUNCTION front() RETURNS void BEGIN ATOMIC DELETE FROM inner_table; END", "SELECT front()"),
        ("CREATE TABLE front (id integer); ALTER TABLE inner_table INHERIT front", "DELETE FROM front"),
        (
            """CREATE TABLE front AS SELECT 1 AS id; ALTER TABLE front ADD UNIQUE (id);
               ALTER TABLE inner_table ADD FOREIGN KEY (id) REFERENCES front (id) ON DELETE CASCADE""",
            "DELETE FROM front",
        ),
        (
            """CREATE FUNCTION hidden(int) RETURNS int LANGUAGE sql AS 'DELETE FROM inner_table RETURNING id';
               CREATE OPERATOR !!! (FUNCTION = hidden, RIGHTARG = int)""",
            "SELECT !!! 1",
        ),
        ("CREATE VIEW front AS SELECT set_config('app.tenant', 'x', true)", "SELECT * FROM front"),
    ],
    ids=["trigger", "view", "function", "atomic", "inheritance", "cascade", "operator", "expression"],
)
def test_state_ends_with_the_call_however_it_reaches_the_code(batch, connect, caplog, schema, statement):
    connect(autocommit=True).execute(f"""{BEGUN}; {ENTER}; CREATE TABLE inner_table AS SELECT 1 AS id;
        CREATE TRIGGER enter AFTER DELETE ON inner_table FOR EACH ROW EXECUTE FUNCTION enter(); {schema}""")
    batch(*PLAIN[:8], (f"{statement} & {TENANT[0]}", "x"), TENANT)
    assert caplog.text.count(f"{SLOWER} with other calls. The cause: the calls may run") == 1


def test_a_cursor_class_of_the_program_is_seen_through(batch, connect):
    class Tenants(psycopg.ClientCursor):
        def execute(self, query, *args, **kwargs):
            if query == "SELECT 1":
                super().execute("SET LOCAL app.tenant = x")
            return super().execute(query, *args, **kwargs)

    db = connect()
    db.execute(BEGUN)
    db.cursor_factory = Tenants
    batch(*PLAIN, ("SELECT 1", "1"), TENANT, db=db)
    assert commits(db) < len(PLAIN)


def test_a_driver_that_hides_its_statements_is_named_once(batch, connect, postgres, caplog):
    db = connect(autocommit=True)
    db.execute(BEGUN)
    with contextlib.closing(psycopg2.connect(postgres)) as hiding:
        batch(*PLAIN, db=hiding)
    assert commits(db) == len(PLAIN)
    assert caplog.text.count("cannot see all the statements") == 1


def test_each_call_finds_the_constraints_in_their_initial_modes(batch, connect):
    connect(autocommit=True).execute(f"{BEGUN}; {tree('late', 'DEFERRED')}; {tree('early', 'IMMEDIATE')}")
    refused = "failed.*foreign key.*"
    probes = [(child_first("late"), ""), (child_first("early"), refused), ("INSERT INTO late VALUES (5, 6)", refused)]
    nested = "SAVEPOINT own & SET CONSTRAINTS ALL %s & RELEASE own & SELECT 1 / 0"
    for mode in "IMMEDIATE", "DEFERRED":
        batch(
            *PLAIN[:8],
            *probes,
            (nested % mode, "failed.*zero.*"),
            *probes,
            (f"SET CONSTRAINTS ALL {mode}", ""),
            *probes,
        )


def test_the_modes_that_a_failed_call_has_set_in_its_own_savepoint_are_undone(batch, connect):
    connect(autocommit=True).execute(f"{BEGUN}; {tree('early', 'IMMEDIATE')}")
    nested = ("SAVEPOINT own & SET CONSTRAINTS ALL DEFERRED & RELEASE own & SELECT 1 / 0", "failed.*zero.*")
    batch(*[*PLAIN[:8], nested, (child_first("early"), "failed.*foreign key.*")] * 3)
    assert connect().execute("SELECT count(*) FROM begun").fetchone() == (24,)


def test_a_new_constraint_has_its_own_mode_behind_other_calls(batch, connect):
    other = connect(autocommit=True)
    other.execute(f"{tree('late', 'DEFERRED')}; CREATE TABLE numbered (id serial)")
    changes = [
        f"{tree('early', 'IMMEDIATE')} & {child_first('early')}",
        f"ALTER TABLE late ALTER CONSTRAINT late_parent_fkey DEFERRABLE INITIALLY IMMEDIATE & {child_first('late')}",
    ]
    steps = []
    for number in range(1, 41):
        steps.append(("INSERT INTO numbered DEFAULT VALUES RETURNING id", str(number)))
        if number % 10 == 0:
            steps.append((changes[number // 10 % 2], "failed.*foreign key.*"))
    batch(*steps)


def test_constraints_that_share_a_name_keep_their_modes(batch, connect, caplog):
    connect(autocommit=True).execute(f"""{BEGUN}; {tree("late", "DEFERRED")}; {tree("early", "IMMEDIATE")};
        ALTER TABLE early RENAME CONSTRAINT early_parent_fkey TO late_parent_fkey""")
    batch(*PLAIN[:8], (child_first("late"), ""), (child_first("early"), "failed.*foreign key.*"))
    assert "`public.late_parent_fkey` has the same name as a deferred" in caplog.text


@pytest.mark.parametrize("schema", ["SELECT 1", tree("late", "DEFERRED")], ids=["plain", "deferred"])
def test_the_check_before_a_vote_changes_no_later_call(cluster, connect, schema):
    connect(autocommit=True).execute(f"{BEGUN}; {schema}")
    migration = f"{tree('new', 'DEFERRED')} & {child_first('new')} & SET CONSTRAINTS ALL IMMEDIATE & DROP TABLE new"
    calls = [PLAIN[0][0], PLAIN[0][0], migration] * 10
    with (
        contextlib.closing(sqlite3.connect(":memory:", check_same_thread=False)) as partner,
        replica(cluster, connect(), run_sql),
        replica(cluster, partner, lambda db, call: None, 2),
        ordain.Client(*cluster.address, timeout=60, in_order=True) as client,
    ):
        replies = client.call_many((uuid.uuid4(), [1, 2], call.encode()) for call in calls)
        assert [reply.result() for reply in replies] == [b""] * len(calls)
