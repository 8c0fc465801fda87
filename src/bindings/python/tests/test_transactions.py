"""Each call behaves as a database transaction of its own, however a replica batches them."""

import sqlite3
import uuid

import ordain
import psycopg
import pytest
from conftest import replica, run_sql
from harness import wait_for

on_postgres = pytest.mark.parametrize("connect", ["postgres"], indirect=True)
on_sqlite = pytest.mark.parametrize("connect", ["sqlite"], indirect=True)
ONE = "INSERT INTO seen VALUES (1)"
COUNT = "SELECT count(*) FROM seen"
TENANT = "SELECT coalesce(current_setting('app.tenant', true), '')"
CHILDREN = "CREATE TABLE child (id INTEGER UNIQUE, parent INTEGER REFERENCES child (id) DEFERRABLE INITIALLY %s)"
NUMBERED = "CREATE TABLE numbered (id INTEGER GENERATED ALWAYS AS IDENTITY)"
DRAW = "INSERT INTO numbered DEFAULT VALUES RETURNING id"


def test_a_deferred_key_fails_only_its_own_call(batch):
    broken = ("INSERT INTO child VALUES (5, 6)", "failed.*foreign key.*")
    mended = ("INSERT INTO child VALUES (1, 2) & INSERT INTO child VALUES (2, 1) & DELETE FROM child", "")
    batch((ONE, ""), (CHILDREN % "DEFERRED", ""), mended, broken, mended, (COUNT, "1"))
    batch((ONE, ""), mended, broken, ("SELECT count(*) FROM child", "0"), (COUNT, "2"))


def test_a_deferred_key_fails_the_call_at_all_shards(cluster, connect):
    other = sqlite3.connect(":memory:", check_same_thread=False)
    other.execute("CREATE TABLE child (id, parent)")
    connect(autocommit=True).execute(CHILDREN % "DEFERRED")
    with (
        replica(cluster, connect(), run_sql),
        replica(cluster, other, run_sql, 2),
        ordain.Client(*cluster.address, timeout=30) as client,
    ):
        client.call(uuid.uuid4(), [2, 1], b"INSERT INTO child VALUES (1, 1)")
        with pytest.raises(ordain.FailedError, match=r"FOREIGN KEY|ForeignKeyViolation"):
            client.call(uuid.uuid4(), [2, 1], b"INSERT INTO child VALUES (5, 6)")
        for shard in 1, 2:
            assert client.call(uuid.uuid4(), [shard], b"SELECT count(*) FROM child") == b"1"
    other.close()


@on_sqlite
def test_no_state_of_sqlite_reaches_the_next_call(batch):
    defer = "PRAGMA defer_foreign_keys = ON"
    is_off = ("PRAGMA defer_foreign_keys", "0")
    broken = (f"{defer} & INSERT INTO child VALUES (5, 6)", "failed.*foreign key.*")
    batch((CHILDREN % "IMMEDIATE", ""), (defer, ""), is_off, broken, is_off, (defer, ""), is_off)
    batch((ONE, ""), ("SELECT last_insert_rowid()", "0"))


@on_sqlite
def test_a_conflict_that_rolls_back_fails_only_its_own_call(batch):
    conflict = (f"{ONE} & INSERT OR ROLLBACK INTO seen VALUES (NULL)", "failed.*NOT NULL.*")
    batch(conflict, (ONE, ""), (ONE, ""), conflict, conflict, (ONE, ""), conflict, (COUNT, "3"))


@on_sqlite
@pytest.mark.parametrize("conflict", ["ABORT", "ROLLBACK"])
def test_a_failure_after_many_successes_loses_no_other_call(cluster, connect, conflict):
    def function(db, call):
        assert db.execute("SELECT last_insert_rowid()").fetchone() == (0,)
        db.execute(ONE)
        try:
            db.execute("INSERT INTO once VALUES (?)", (call.data,))
        except sqlite3.IntegrityError:
            if conflict == "ABORT":
                raise
        return b"%d" % db.execute(COUNT).fetchone()

    connect(autocommit=True).execute(f"CREATE TABLE once (data UNIQUE ON CONFLICT {conflict})")
    numbers = [*range(1, 400), 1, *range(400, 1100), 1, *range(1100, 1200)]
    with ordain.Client(*cluster.address, timeout=60, in_order=True) as client, replica(cluster, connect(), function):
        replies = list(client.call_many((uuid.uuid4(), [1], b"%d" % number) for number in numbers))
    assert [type(reply.error) for reply in replies if reply.error] == [ordain.FailedError] * 2
    assert all(int(reply.result()) == numbers[reply.user] for reply in replies if not reply.error)


@on_sqlite
def test_a_commit_of_the_function_fails_its_call_after_many_successes(cluster, connect):
    with ordain.Client(*cluster.address, timeout=60) as client, replica(cluster, connect(), run_sql) as served:
        for reply in client.call_many((uuid.uuid4(), [1], ONE.encode()) for _ in range(400)):
            reply.result()
        with pytest.raises(ordain.FailedError, match="must not commit"):
            client.call(uuid.uuid4(), [1], f"{ONE} & COMMIT".encode())
        assert client.call(uuid.uuid4(), [1], COUNT.encode()) == b"400"
    assert served.result() is None


@on_sqlite
def test_the_largest_id_is_not_taken_for_a_full_disk(batch):
    table = ("CREATE TABLE numbered (id INTEGER PRIMARY KEY AUTOINCREMENT)", "")
    batch(table, (f"INSERT INTO numbered VALUES ({2**63 - 1})", ""), (DRAW, "failed.*full.*"), (ONE, ""), (COUNT, "1"))


@on_sqlite
def test_a_key_that_was_broken_before_fails_no_call_and_hides_no_new_fault(batch, connect):
    connect().executescript(f"PRAGMA foreign_keys = OFF; {CHILDREN % 'DEFERRED'}; INSERT INTO child VALUES (5, 6)")
    refused = "failed.*foreign key.*"
    batch(
        (ONE, ""),
        ("INSERT INTO child VALUES (1, 5)", ""),
        ("INSERT INTO child VALUES (2, 3)", refused),
        # The same row is broken before and after this call, but SQLite would not commit it.
        ("UPDATE child SET parent = 7 WHERE id = 5", refused),
        ("INSERT INTO child VALUES (6, 5)", ""),
        ("SELECT count(*) FROM child", "3"),
    )


@on_sqlite
def test_a_deferred_key_is_checked_beside_an_unfinished_query_of_the_program(batch, connect):
    db = connect()
    db.execute(CHILDREN % "DEFERRED")
    unfinished = []

    def function(cursor, call):
        unfinished.append(db.execute("SELECT * FROM sqlite_master"))
        return run_sql(cursor, call)

    steps = [("INSERT INTO child VALUES (1, 1)", ""), ("INSERT INTO child VALUES (5, 6)", "failed.*foreign key.*")]
    batch(*steps, ("SELECT count(*) FROM child", "1"), db=db, function=function)


@on_postgres
def test_neither_a_stale_plan_nor_a_held_cursor_stops_a_replica(batch):
    read = ("SELECT * FROM seen", "1")
    held = ("DECLARE held CURSOR WITH HOLD FOR SELECT 1 / (one - 1) FROM seen", "")
    batch((ONE, ""), *[read] * 7, ("DO 'BEGIN ALTER TABLE seen ADD two INTEGER; END'", ""), read, held, read)


@on_postgres
def test_no_state_of_postgres_reaches_the_next_call(batch):
    work = ("CREATE TEMP TABLE work ON COMMIT DROP AS SELECT 1", "")
    batch((ONE, ""), ("SELECT set_config('app.tenant', 'x', true)", "x"), (TENANT, ""), work, work)
    batch(("SET LOCAL ROLE pg_monitor", ""), ("SET search_path = other", ""), ("SET TRANSACTION READ ONLY", ""))
    batch(("CREATE TYPE mood AS ENUM ()", ""), ("ALTER TYPE mood ADD VALUE 'ok'", ""), ("SELECT 'ok'::mood", "ok"))
    batch(("CREATE FUNCTION enter() RETURNS void LANGUAGE sql AS 'SET LOCAL app.tenant = x'", ""))
    batch(("SELECT enter()", ".*"), (TENANT, ""))


@on_postgres
def test_calls_share_a_commit_only_if_all_their_statements_are_seen(batch, connect):
    db = connect()
    older = db.cursor()

    def function(cursor, call):
        if call.data == b"SELECT 1":
            older.execute("SET LOCAL app.tenant = x")
        return run_sql(cursor, call)

    db.execute("CREATE TABLE begun (bookmark text)")
    plain = [("INSERT INTO begun SELECT bookmark FROM ordain_progress", "")] * 50
    batch(*plain, ("SELECT 1", "1"), (TENANT, ""), db=db, function=function)
    assert db.execute("SELECT count(DISTINCT bookmark) FROM begun").fetchone()[0] < len(plain)
    assert db.cursor_factory is psycopg.Cursor


@on_postgres
def test_sequences_are_set_back_after_a_failure_and_a_crash(batch, connect, caplog):
    failure = (f"{DRAW} & SELECT 1 / 0", "failed.*zero.*")
    batch((NUMBERED, ""), failure, (DRAW, "1"), failure)
    batch((DRAW, "2"), failure, (DRAW, "3"), ("SELECT lastval()", "failed.*not yet defined.*"))
    batch(("ALTER TABLE numbered ALTER id RESTART WITH 70", ""), failure)
    crashed = connect()
    crashed.execute(DRAW)
    crashed.rollback()
    batch((DRAW, "70"))
    connect(autocommit=True).execute(DRAW)
    batch((DRAW, "72"))
    assert "inserted outside your function" in caplog.text


@on_postgres
def test_any_code_that_the_application_raises_fails_only_its_call(batch):
    codes = "45000", "55P03", "08006"
    batch(*((f"DO $$BEGIN RAISE 'no' USING ERRCODE = '{code}'; END$$", "failed.*no.*") for code in codes))


def test_a_temporary_table_with_rows_is_named(cluster, connect, caplog):
    db = connect()
    db.execute("CREATE TEMP TABLE work AS SELECT 1")
    with replica(cluster, db, run_sql):
        wait_for("the table is named", lambda: "temporary table `work`" in caplog.text)


def test_a_database_that_refuses_writes_fails_no_call(cluster, connect, batch):
    def raises(db, call):
        raise ValueError("the database is broken")

    batch((ONE, ""))
    connect(autocommit=True).execute("ALTER TABLE ordain_results ADD COLUMN extra INTEGER CHECK (order_no > 0)")
    tx = uuid.uuid4()
    with ordain.Client(*cluster.address, timeout=30) as client:
        client.send(tx, [1], COUNT.encode())
        with replica(cluster, connect(), raises) as served:
            assert isinstance(served.exception(60), ordain.StoreError)
        connect(autocommit=True).execute("ALTER TABLE ordain_results DROP COLUMN extra")
        with replica(cluster, connect(), run_sql):
            assert client.call(tx, [1], COUNT.encode()) == b"1"


@pytest.mark.parametrize("cluster", [["ledger.retain_entries=1000", "archive.size=0"]], indirect=True)
def test_an_id_that_the_servers_have_forgotten_is_applied_once(cluster, connect):
    tx = uuid.uuid4()
    for _ in range(2):
        with ordain.Client(*cluster.address, timeout=30, in_flight_max=200) as client:
            with replica(cluster, connect(), run_sql):
                assert client.call(tx, [1], f"{ONE} & {COUNT}".encode()) == b"1"
            for sent in client.send_many((uuid.uuid4(), [9], b"x") for _ in range(3000)):
                sent.result()


@pytest.mark.parametrize("cluster", [["ledger.retain_entries=1000", "archive.size=0"]], indirect=True)
def test_ids_that_share_a_key_are_told_apart(cluster, connect):
    def call(tx, statements=f"{ONE} & {COUNT}"):
        with ordain.Client(*cluster.address, timeout=30, in_flight_max=200) as client:
            try:
                with replica(cluster, connect(), run_sql):
                    return client.call(tx, [1], statements.encode())
            finally:
                # All stored ids get the key of the innocent one, and the servers forget them.
                connect(autocommit=True).execute(f"UPDATE ordain_ids SET id_hash = {key}")
                for sent in client.send_many((uuid.uuid4(), [9], b"x") for _ in range(3000)):
                    sent.result()

    innocent, key = uuid.UUID(int=1), 966605363219199619
    assert [call(tx) for tx in (uuid.UUID(int=2), innocent, uuid.UUID(int=3), innocent)] == [b"1", b"2", b"3", b"2"]
    with pytest.raises(ordain.FailedError, match="other data"):
        call(innocent, ONE)


def test_a_repeat_whose_result_has_expired_is_told_so(cluster, connect):
    tx = uuid.uuid4()
    with ordain.Client(*cluster.address, timeout=60) as client:
        with replica(cluster, connect(), run_sql, keep_results=1e-6):
            client.call(tx, [1], ONE.encode())
            client.call(uuid.uuid4(), [1], COUNT.encode())
        # The first process had the result in its memory.
        with replica(cluster, connect(), run_sql, keep_results=1e-6):
            with pytest.raises(ordain.OrdainError, match="result has expired") as expired:
                client.call(tx, [1], ONE.encode())
            assert (expired.value.name, expired.value.may_have_place, expired.value.retry) == ("gone", True, False)
            assert client.call(uuid.uuid4(), [1], COUNT.encode()) == b"1"


@pytest.mark.parametrize("cluster", [["ledger.retain_entries=1000", "archive.size=0"]], indirect=True)
def test_a_call_is_not_applied_again_after_its_result_has_expired_and_the_servers_have_forgotten_it(cluster, connect):
    tx = uuid.uuid4()
    with ordain.Client(*cluster.address, timeout=60, in_flight_max=200) as client:
        with replica(cluster, connect(), run_sql, keep_results=1e-6):
            client.call(tx, [1], ONE.encode())
            client.call(uuid.uuid4(), [1], COUNT.encode())
        for sent in client.send_many((uuid.uuid4(), [9], b"x") for _ in range(3000)):
            sent.result()
    with ordain.Client(*cluster.address, timeout=60) as client, replica(cluster, connect(), run_sql, keep_results=1e-6):
        with pytest.raises(ordain.OrdainError, match="result has expired"):
            client.call(tx, [1], ONE.encode())
        assert client.call(uuid.uuid4(), [1], COUNT.encode()) == b"1"


def test_results_expire_in_bounded_steps(cluster, connect):
    with ordain.Client(*cluster.address, timeout=60) as client, replica(cluster, connect(), lambda db, call: None):
        for reply in client.call_many((uuid.uuid4(), [1], b"x") for _ in range(4500)):
            reply.result()
    (last,) = connect(autocommit=True).execute("SELECT max(order_no) FROM ordain_results").fetchone()
    left = []

    # The count is no result: a call that waits for its vote runs again after a commit, and so after another step.
    def count(db, call):
        left.extend(db.execute(f"SELECT count(*) FROM ordain_results WHERE order_no <= {last}").fetchone())

    with ordain.Client(*cluster.address, timeout=60) as client, replica(cluster, connect(), count, keep_results=1e-6):
        for _ in range(4):
            client.call(uuid.uuid4(), [1], b"x")
    assert list(dict.fromkeys(left)) == [4500, 2500, 500, 0]


@on_postgres
def test_a_new_schema_cannot_hide_the_bookmark(cluster, connect, batch):
    batch((ONE, ""))
    db = connect()
    db.execute("CREATE SCHEMA earlier; SET search_path = earlier, public")
    with pytest.raises(ordain.StoreError, match="`public` has this participant's bookmark"):
        ordain.serve(*cluster.address, 1, db, run_sql, replica="a")


@on_sqlite
def test_a_cursor_that_only_a_cycle_holds_stops_no_replica(batch):
    def function(db, call):
        cycle = [db.connection.execute("INSERT INTO seen VALUES (1), (2), (3) RETURNING one")]
        cycle.append(cycle)

    batch(("x", ""), function=function)
