"""Nothing on a PostgreSQL connection or in a sequence depends on when a replica was last started."""

import subprocess
import uuid
from pathlib import Path

import ordain
import psycopg
import pytest
from conftest import replica, run_sql
from harness import wait_for
from psycopg import sql

pytestmark = pytest.mark.parametrize("connect", ["postgres"], indirect=True)
CODES = "CREATE TABLE codes (code integer)"
TO_TEXT = "DO $$BEGIN ALTER TABLE codes ALTER code TYPE text; END$$"
STORE = "INSERT INTO codes VALUES (%s) RETURNING code"
ECHO = """CREATE FUNCTION echo(given text) RETURNS text LANGUAGE plpgsql
          AS 'DECLARE code codes.code%TYPE := given; BEGIN RETURN code; END'"""
FAIL = "SELECT 1 / 0"
FAILED = "failed.*zero.*"
NUMBERED = "CREATE TABLE numbered (id serial)"
DRAW = "INSERT INTO numbered DEFAULT VALUES RETURNING id"
LOCKS = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'"


def store_code(db, call):
    """A step is a statement, or a code that is stored as a parameter, whose type the server chooses."""
    for step in call.data.decode().split(" & "):
        db.execute(*((STORE, [step]) if step.isdigit() else (step,)))
    return str(db.fetchone()[0]).encode() if db.description else b""


def crash_after(db, statement):
    db.execute(statement)
    db.rollback()


@pytest.fixture
def call(cluster):
    """Waits for each call's result, so that each has a batch to itself."""
    with ordain.Client(*cluster.address, timeout=60) as client:
        yield lambda text: client.call(uuid.uuid4(), [1], text.encode()).decode()


@pytest.mark.parametrize("migration", ["by a call", "within the call", "by a function", "by another connection"])
def test_a_prepared_statement_does_not_outlive_a_migration(cluster, connect, call, migration):
    other = connect(autocommit=True)
    other.execute(CODES)
    if migration == "by a function":
        other.execute("CREATE FUNCTION migrate() RETURNS void LANGUAGE sql AS 'ALTER TABLE codes ALTER code TYPE text'")
    with replica(cluster, connect(), store_code):
        assert [call("01") for _ in range(8)] == ["1"] * 8
        if migration == "by a call":
            call(TO_TEXT)
        elif migration == "by another connection":
            other.execute(TO_TEXT)
        before = {"within the call": f"{TO_TEXT} & ", "by a function": "SELECT migrate() & "}.get(migration, "")
        assert [call(f"{before}01"), call("01")] == ["01"] * 2


def test_plain_calls_stay_prepared_but_not_for_another_schema(cluster, connect, call):
    connect(autocommit=True).execute(f"{CODES}; CREATE SCHEMA tenant; CREATE TABLE tenant.codes (code text)")
    with replica(cluster, connect(), store_code):
        assert [call("01") for _ in range(8)] == ["1"] * 8
        assert call("SET LOCAL search_path = tenant & 01") == "01"
        assert call("SELECT count(*) FROM pg_prepared_statements WHERE statement LIKE 'INSERT INTO codes%'") == "1"


def test_a_stored_function_does_not_keep_an_old_type(batch):
    echo = "SELECT echo('01')"
    batch((CODES, ""), (ECHO, ""), (f"{TO_TEXT} & {echo} & {FAIL}", FAILED), (echo, "1"), (f"{TO_TEXT} & {echo}", "01"))
    batch((echo, "01"), ("ALTER TABLE codes ALTER code TYPE integer USING 0", ""), (echo, "1"))


def test_a_trigger_does_not_keep_the_plan_for_an_old_type(batch):
    copy = """CREATE FUNCTION copy() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.code := NEW.code; RETURN NEW; END';
              CREATE TRIGGER copy BEFORE INSERT ON codes FOR EACH ROW EXECUTE FUNCTION copy()"""
    store = STORE % "'01'"
    batch((CODES, ""), (copy, ""), (store, "1"), (f"{TO_TEXT} & {store}", "01"), (store, "01"))


def test_a_stored_function_does_not_keep_the_constants_of_an_earlier_call(cluster, connect, call):
    other = connect(autocommit=True)
    other.execute("""CREATE TYPE tier AS ENUM ('gold', 'silver');
        CREATE FUNCTION best() RETURNS text LANGUAGE plpgsql AS $$BEGIN RETURN 'gold'::tier; END$$;
        CREATE FUNCTION due() RETURNS float8 LANGUAGE plpgsql
          AS $$BEGIN RETURN extract(epoch FROM '1970-01-02'::timestamptz) / 3600; END$$""")
    in_utc, in_tokyo = "SELECT due()", "SET LOCAL timezone = 'Asia/Tokyo' & SELECT due()"
    db = connect()
    db.execute("SET timezone = 'UTC'")
    with replica(cluster, db, run_sql):
        assert [call(it) for it in (in_tokyo, in_utc, in_tokyo, "SELECT best()")] == ["15.0", "24.0", "15.0", "gold"]
        other.execute("ALTER TYPE tier RENAME VALUE 'gold' TO 'x'; ALTER TYPE tier RENAME VALUE 'silver' TO 'gold'")
        assert call("SELECT best()") == "gold"


def test_a_replica_stops_if_another_roles_function_has_an_old_type(cluster, connect, call):
    other = connect(autocommit=True)
    other.execute(f"{CODES}; {ECHO}; GRANT ALL ON SCHEMA public TO pg_monitor")

    def as_other_role():
        db = connect()
        db.execute("SET ROLE pg_monitor")
        return db

    with replica(cluster, as_other_role(), run_sql) as served, ordain.Client(*cluster.address, timeout=60) as client:
        assert call("SELECT echo('01')") == "1"
        other.execute("ALTER TABLE codes ADD more text")
        assert call("SELECT echo('01')") == "1"
        other.execute(TO_TEXT)
        request = uuid.uuid4(), [1], b"SELECT echo('01')"
        client.send(*request)
        assert "keeps the old type of `public.codes.code`" in str(served.exception(60))
        with replica(cluster, as_other_role(), run_sql):
            assert client.call(*request) == b"01"


@pytest.mark.parametrize(
    ("change", "probe", "first"),
    [
        ("SET DateStyle = 'ISO, DMY'", "SELECT '1/2/2003'::date", "2003-01-02"),
        ("SELECT set_config('work_mem', '1GB', false)", "SHOW work_mem", "4MB"),
        ("SET app.who = 'x'", "SELECT current_setting('app.who')", ""),
        ("SET SESSION AUTHORIZATION pg_monitor", "SELECT session_user", "test"),
        ("CREATE TEMP TABLE seen AS SELECT 1", "SELECT count(*) FROM seen", "0"),
        ("PREPARE one AS SELECT 1", "SELECT count(*) FROM pg_prepared_statements WHERE from_sql", "0"),
        ("SELECT pg_advisory_lock(1)", LOCKS, "0"),
        ("LISTEN news", "SELECT count(*) FROM pg_listening_channels()", "0"),
    ],
)
def test_what_a_call_leaves_on_the_connection_ends_with_it(batch, change, probe, first):
    batch((change, ".*"), (probe, first), (f"{change} & {FAIL}", FAILED), (probe, first))


def test_a_setting_ends_with_its_call_however_it_is_made(batch):
    def function(db, call):
        if call.data == b"parameter":
            db.execute("SELECT set_config(%s, %s, false)", ["app.parameter", "x"])
        elif call.data == b"composed":
            db.execute(sql.SQL("SET app.composed = {}").format("x"))
        else:
            return run_sql(db, call)

    stored = "CREATE FUNCTION enter() RETURNS void LANGUAGE plpgsql AS 'BEGIN -- Who?\n SET app.stored = x; END'"
    batch((stored, ""))
    steps = [("SELECT enter()", "stored"), ("parameter", "parameter"), ("composed", "composed")]
    for change, name in steps:
        batch((change, ""), (f"SELECT current_setting('app.{name}')", ""), function=function)


def test_what_the_program_has_set_up_stays(batch, connect):
    db = connect()
    db.execute(f"""{CODES}; SET app.shard = 7; SET app.region = west; SET work_mem = '5MB';
                   SELECT pg_advisory_lock(-5), pg_advisory_lock_shared(1, -2);
                   CREATE TEMP TABLE work (id serial); CREATE TEMP TABLE constants AS SELECT 42;
                   PREPARE store AS INSERT INTO codes VALUES ($1) RETURNING code""")
    change = """SET app.shard = 8 & SET work_mem = '6MB' & SELECT pg_advisory_lock(9) & INSERT INTO work DEFAULT VALUES
                & CREATE TEMP TABLE more (id integer GENERATED ALWAYS AS IDENTITY) & CREATE TYPE pg_temp.pair AS ()"""
    probes = [
        ("SELECT concat(current_setting('app.shard'), current_setting('app.region'))", "7west"),
        ("SHOW work_mem", "5MB"),
        (LOCKS, "2"),
        ("INSERT INTO work DEFAULT VALUES & SELECT sum(id) FROM work", "1"),
        ("TABLE constants", "42"),
        ("EXECUTE store('01')", "1"),
    ]
    migration = [(TO_TEXT, ""), ("EXECUTE store('01')", "01"), ("DROP TABLE codes", ""), ("SELECT 1", "1")]
    batch((change, ""), *probes, (f"{change} & {FAIL}", FAILED), *probes, *migration, db=db)


def test_a_setting_that_the_schema_or_an_extension_makes_ends_with_its_call(batch):
    enter = "CREATE FUNCTION enter() RETURNS text RETURN set_config('app.who', 'x', false)"
    is_similar = ("SELECT similarity('hello', 'hallo') >= show_limit()", "True")
    batch(("CREATE EXTENSION pg_trgm", ""), (is_similar[0], ".*"))
    batch(("SELECT set_limit(0.9)", ".*"), is_similar)
    batch(("CREATE VIEW strict AS SELECT set_limit(0.9)", ""), ("TABLE strict", ".*"), is_similar)
    batch((enter, ""), ("SELECT enter()", "x"), ("SELECT current_setting('app.who')", ""))


def test_each_call_finds_the_programs_temporary_sequence_where_it_was(batch, connect):
    db = connect()
    db.execute("CREATE TEMP SEQUENCE work; SELECT setval('work', 4)")
    draw = "SELECT nextval('work')"
    batch((draw, "5"), (draw, "5"), (f"{draw} & {FAIL}", FAILED), (draw, "5"), db=db)


@pytest.mark.parametrize(
    ("schema", "program", "draw"),
    [
        ("", "", "INSERT INTO drawn VALUES (random())"),
        ("CREATE VIEW die AS SELECT random()", "", "INSERT INTO drawn TABLE public.die"),
        ("CREATE FUNCTION die() RETURNS float8 RETURN random()", "", "INSERT INTO drawn VALUES (public.die())"),
        ("", "PREPARE die AS INSERT INTO drawn VALUES (random())", "EXECUTE die"),
    ],
    ids=["call", "view", "function", "prepared"],
)
def test_random_numbers_depend_only_on_the_call(cluster, connect, call, schema, program, draw):
    def connect_to(path):
        db = connect()
        db.execute(f"SET search_path = {path}; {program}")
        return db

    other = connect(autocommit=True)
    other.execute("CREATE SCHEMA second; CREATE TABLE drawn (number float8); CREATE TABLE second.drawn (LIKE drawn)")
    other.execute(schema)
    with replica(cluster, connect_to("public"), run_sql):
        for statement in draw, "SELECT setseed(0.5)", draw:
            call(statement)
    with replica(cluster, connect_to("public"), run_sql):
        call(draw)
    second = connect_to("second")
    with replica(cluster, second, run_sql, name="b"):
        wait_for("b has caught up", lambda: other.execute("SELECT count(*) FROM second.drawn").fetchone() == (3,))
    assert len(other.execute("TABLE drawn INTERSECT TABLE second.drawn").fetchall()) == 3


@pytest.mark.parametrize(
    ("change", "numbers"),
    [
        ("ALTER SEQUENCE numbered_id_seq RESTART", "123"),
        ("SELECT setval('numbered_id_seq', 1)", "234"),
        ("ALTER SEQUENCE numbered_id_seq MAXVALUE 4 CYCLE", "123"),
        ("ALTER SEQUENCE numbered_id_seq RESTART CACHE 3", "147"),
        ("ALTER SEQUENCE numbered_id_seq INCREMENT -1", "321"),
        ("INSERT INTO numbered VALUES (5), (6), (7)", "567"),
    ],
)
def test_a_sequence_is_set_back_whatever_numbers_older_rows_have(batch, connect, caplog, change, numbers):
    batch((NUMBERED, ""), *[(DRAW, number) for number in "1234"], (change, ".*"))
    for number in numbers:
        crash_after(connect(), DRAW)
        batch((f"{DRAW} & {FAIL}", FAILED), (DRAW, number))
    assert "outside your function" not in caplog.text


def test_a_sequence_is_set_back_in_a_copy(batch, connect, postgres):
    restart = "ALTER SEQUENCE work_id_seq RESTART"
    draw = "INSERT INTO work DEFAULT VALUES RETURNING id"
    batch(("CREATE TABLE work (id serial)", ""), (draw, "1"), (draw, "2"), (restart, ""), (draw, "1"))
    crash_after(connect(), draw)
    programs = max(Path("/usr/lib/postgresql").glob("*/bin"))
    dump = subprocess.check_output([programs / "pg_dump", "--clean", postgres])
    subprocess.run([programs / "psql", "-Xq", "-v", "ON_ERROR_STOP=1", postgres], input=dump, check=True)
    batch((draw, "2"))


def test_a_sequence_that_another_connection_moves_is_set_back_unless_it_has_numbered_a_row(
    cluster, connect, call, caplog
):
    other = connect()
    with replica(cluster, connect(), run_sql):
        assert call(f"{NUMBERED} & {DRAW}") == "1"
        for number in "23":
            crash_after(other, DRAW)
            assert call(DRAW) == number
        wait_for("the replica warns", lambda: "another connection has moved" in caplog.text)
        other.execute("ALTER SEQUENCE numbered_id_seq RESTART 10")
        other.commit()
        assert call(DRAW) == "10"
        other.execute(DRAW)
        assert call(DRAW) == "12"
        wait_for("the replica warns", lambda: "inserted outside your function" in caplog.text)


@pytest.mark.parametrize("catches", [False, True])
def test_a_lost_connection_is_not_blamed_on_the_function(cluster, connect, caplog, catches):
    def loses_connection(db, call):
        try:
            db.execute("SELECT pg_terminate_backend(pg_backend_pid())")
        except psycopg.OperationalError:
            if not catches:
                raise

    request = uuid.uuid4(), [1], b"SELECT 1"
    with ordain.Client(*cluster.address, timeout=60) as client:
        client.send(*request)
        with pytest.raises(ordain.StoreError, match="connection to the database is lost") as stopped:
            ordain.serve(*cluster.address, 1, connect(), loses_connection, replica="a")
        assert "function" not in str(stopped.value) and "function" not in caplog.text
        with replica(cluster, connect(), run_sql):
            assert client.call(*request) == b"1"


def test_commits_are_synced_whatever_the_connection_says(batch, connect):
    db = connect()
    db.execute("SET synchronous_commit = off")
    batch(("SHOW synchronous_commit", "on"), db=db)
