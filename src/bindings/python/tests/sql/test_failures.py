"""Whose fault an exception is, what its caller learns of it, and that no function can commit."""

import contextlib
import signal
import sqlite3
import sys
import uuid

import ordain
import psycopg
import psycopg2
import pytest
from conftest import log_of, replica, run_sql
from harness import wait_for

on_postgres = pytest.mark.parametrize("connect", ["postgres"], indirect=True)
on_sqlite = pytest.mark.parametrize("connect", ["sqlite"], indirect=True)
ONE = "INSERT INTO seen VALUES (1)"
COUNT = "SELECT count(*) FROM seen"
REFUSED = "failed.*must not commit.*"


def run_python(db, call):
    """Runs the call's text after a write, and returns the rows that there are then."""
    db.execute(ONE)
    names = {"db": db, "connection": db.connection, "suppress": contextlib.suppress, "sys": sys, "ONE": ONE}
    exec(call.data.decode(), names)  # noqa: S102
    db.execute(COUNT)
    return b"%d" % db.fetchone()


def stop_of(cluster, db, function, data):
    """The error with which a replica stops at this call, and the call."""
    request = uuid.uuid4(), [1], data.encode()
    with ordain.Client(*cluster.address, timeout=60) as client:
        client.send(*request)
    with replica(cluster, db, function) as served:
        return str(served.exception(60)), request


def test_the_text_of_an_exception_stays_in_the_log(cluster, connect, caplog):
    other = connect(autocommit=True)
    other.execute("CREATE TABLE tree (id text UNIQUE, parent text REFERENCES tree (id) DEFERRABLE INITIALLY DEFERRED)")
    calls = [
        "raise KeyError('secret')",
        "db.execute('SELECT secret')",
        "db.execute(\"INSERT INTO tree VALUES (1, 'secret')\")",
    ]
    told = {}
    with ordain.Client(*cluster.address, timeout=60) as client, replica(cluster, connect(), run_python):
        for code in calls:
            request = uuid.uuid4(), [1], code.encode()
            with pytest.raises(ordain.FailedError) as failed:
                client.call(*request)
            told[client.send(*request).order] = str(failed.value)
    first = min(told)
    assert f"KeyError in transaction {first};" in told[first]
    assert "secret" not in "".join(told.values())
    assert all("secret" in log_of(caplog, order) or "FOREIGN KEY" in told[order] for order in told)
    records = other.execute("SELECT record FROM ordain_results").fetchall()
    assert len(records) == len(calls) and b"secret".hex() not in str(records)


@on_sqlite
def test_no_input_stops_a_replica(batch, connect, tmp_path):
    connect(autocommit=True).execute("CREATE VIRTUAL TABLE notes USING fts5(text, content='')")
    connect(autocommit=True).execute("CREATE TABLE numbered (id INTEGER PRIMARY KEY AUTOINCREMENT)")
    unfinished = "db.execute('INSERT INTO seen VALUES (1), (2) RETURNING one'); connection.execute('SAVEPOINT own')"
    delete = "db.execute(\"INSERT INTO notes (notes, rowid, text) VALUES ('delete', 1, 'milk')\")"
    steps = [
        ("sys.exit(3)", "failed.*SystemExit.*"),
        ("def deeper(): deeper()\ndeeper()", "failed.*RecursionError.*"),
        (f"db.execute('INSERT INTO numbered VALUES ({2**63 - 1}), (NULL)')", "failed.*is full.*"),
        (unfinished, "failed.*in progress.*"),
        (delete, "failed.*malformed.*"),
        (f"db.execute('ATTACH ? AS other', ['{tmp_path / ('x' * 300)}'])", "failed.*unable to open.*"),
        ("raise OSError(24, 'Too many open files')", "failed.*OSError.*"),
    ]
    batch(*steps, ("", "1"), ("", "2"), *steps, ("", "3"), function=run_python)


@on_sqlite
def test_a_signal_ends_the_program_even_within_the_function(cluster, connect):
    with ordain.Client(*cluster.address, timeout=60) as client:
        client.send(uuid.uuid4(), [1], b"import signal; signal.raise_signal(signal.SIGTERM)")
    earlier = signal.signal(signal.SIGTERM, lambda *_: sys.exit("told to end"))
    try:
        with pytest.raises(SystemExit, match="told to end"):
            ordain.serve(*cluster.address, 1, connect(), run_python, replica="a")
    finally:
        signal.signal(signal.SIGTERM, earlier)


@on_sqlite
def test_real_damage_and_a_full_database_stop_the_replica(cluster, connect, tmp_path):
    with contextlib.closing(connect(autocommit=True)) as other:
        other.execute(ONE)
        (page,) = other.execute("SELECT rootpage FROM sqlite_master WHERE name = 'seen'").fetchone()
    with (tmp_path / "db").open("r+b") as file:
        file.seek((page - 1) * 4096)
        file.write(b"\xff" * 16)
    assert "malformed" in stop_of(cluster, connect(), run_sql, COUNT)[0]

    with contextlib.closing(sqlite3.connect(":memory:", check_same_thread=False)) as small:
        small.executescript("CREATE TABLE seen (one, id INTEGER PRIMARY KEY AUTOINCREMENT); PRAGMA max_page_count = 99")
        assert "is full" in stop_of(cluster, small, run_sql, "INSERT INTO seen (one) VALUES (zeroblob(1000000))")[0]


def test_a_failure_that_does_not_come_again_is_forgotten(batch, caplog):
    failed = set()

    def function(db, call):
        if call.order not in failed:
            failed.add(call.order)
            raise sqlite3.OperationalError("database is locked")
        return run_sql(db, call)

    batch(*[(f"{ONE} & {COUNT}", str(count)) for count in range(1, 8)], function=function)
    assert "has succeeded at the second attempt" in caplog.text


@on_postgres
@pytest.mark.parametrize(
    ("setting", "code"),
    [
        ("statement_timeout = '1s'", "db.execute('TABLE locked')"),
        ("statement_timeout = '1s'", "db.execute('INSERT INTO child VALUES (1)')"),
        ("statement_timeout = '1s'", "with suppress(Exception), connection.transaction(): db.execute('TABLE locked')"),
        ("lock_timeout = '10ms'", "with suppress(Exception), connection.transaction(): db.execute('TABLE locked')"),
    ],
    ids=["disguised", "deferred", "disguised and caught", "caught"],
)
def test_a_wait_for_a_lock_is_not_the_calls_failure(cluster, connect, setting, code):
    connect(autocommit=True).execute("""CREATE TABLE locked (id int PRIMARY KEY); INSERT INTO locked VALUES (1);
        CREATE TABLE child (id int REFERENCES locked DEFERRABLE INITIALLY DEFERRED)""")
    db, other = connect(), connect()
    db.execute(f"SET {setting}")
    other.execute("LOCK locked")
    error, request = stop_of(cluster, db, run_python, code)
    assert "lock timeout" in error
    other.rollback()
    with ordain.Client(*cluster.address, timeout=60) as client, replica(cluster, connect(), run_python):
        assert client.call(*request) == b"1"


@on_postgres
@pytest.mark.parametrize("catches", [False, True])
def test_an_error_that_only_a_shared_commit_causes_does_not_count(cluster, connect, batch, catches):
    def visit(db, call):
        try:
            return run_sql(db, call)
        except psycopg.errors.ForeignKeyViolation:
            if catches:
                raise ordain.Declined("no owner") from None
            raise

    # PostgreSQL checks this broken key only if the same transaction has written the row before.
    schema = """CREATE TABLE owner (id int PRIMARY KEY); CREATE TABLE page AS SELECT 1 AS owner, 0 AS visits;
                ALTER TABLE page ADD FOREIGN KEY (owner) REFERENCES owner NOT VALID"""
    other, late = connect(autocommit=True), connect()
    other.execute(schema)
    late.execute(f"CREATE SCHEMA second; SET search_path = second; {schema}")
    late.commit()
    cluster.run("participant", "add", "1", "--cursor", "b")
    batch(*[("UPDATE page SET visits = visits + 1 RETURNING visits", str(n)) for n in range(1, 8)], function=visit)
    with replica(cluster, late, visit, name="b") as served:
        wait_for("b has caught up", lambda: served.done() or other.execute("TABLE second.page").fetchone() == (1, 7))
    assert served.result() is None


@on_sqlite
def test_no_function_commits_in_sqlite(batch):
    conflict = "with suppress(Exception): db.execute('INSERT OR ROLLBACK INTO seen VALUES (NULL)')"
    cached = "WITH two AS (SELECT 2) INSERT INTO seen SELECT * FROM two"
    attempts = [
        "connection.commit()",
        "with connection: pass",
        "db.executescript('DELETE FROM seen')",
        "db.execute('/**/ END')",
        "with suppress(Exception): connection.commit()",
        "connection.rollback()",
        "connection.isolation_level = None",
        f"db.execute('{cached}')\n{conflict}\nconnection.execute('{cached}')",
        f"{conflict}\ndb.execute('DROP TABLE seen')",
    ]
    steps = [step for n, code in enumerate(attempts, 1) for step in ((code, REFUSED), ("", str(n)))]
    batch(*steps, function=run_python)


@on_postgres
@pytest.mark.parametrize("driver", [psycopg, psycopg2])
def test_no_function_commits_in_postgres(batch, postgres, driver):
    attempts = [
        "connection.commit()",
        "with connection: pass",
        "db.execute('SET CONSTRAINTS ALL IMMEDIATE; COMMIT AND CHAIN')",
        "db.execute('ROLLBACK; ' + ONE)",
        "with suppress(Exception): connection.commit()",
        "connection.rollback(); connection.cursor().execute(ONE); connection.commit()",
        "db.execute(\"PREPARE TRANSACTION 'x'\")",
        # The library does not see this cursor's statements.
        "type(db).__mro__[1](connection).execute('COMMIT')",
    ]
    steps = [step for n, code in enumerate(attempts, 1) for step in ((code, "failed.*"), ("", str(n)))]
    with contextlib.closing(driver.connect(postgres)) as db:
        batch((attempts[0], REFUSED), *steps, function=run_python, db=db)


@on_postgres
def test_a_commit_that_fails_without_an_exception_fails_the_call(batch):
    def function(db, call):
        result = run_sql(db, call)
        if call.data == ONE.encode():
            db.connection.pgconn.exec_(b"COMMIT")
        return result

    batch((ONE, "failed.*aborted its transaction.*"), (COUNT, "0"), function=function)
