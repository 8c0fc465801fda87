"""The library's own statements work with the usual options of a connection, which the function still sees."""

import collections
import contextlib
import itertools
import sqlite3
import sys
import uuid

import ordain
import psycopg
import psycopg2
import psycopg2.extras
import pytest
from conftest import replica, run_sql
from psycopg.adapt import Loader

on_postgres = pytest.mark.parametrize("connect", ["postgres"], indirect=True)
SHARDS = itertools.count(1)


class Pooled:
    """Like a pool's proxy, it passes on all that it is asked."""

    def __init__(self, db):
        self.__dict__["db"] = db

    def __getattr__(self, name):
        return getattr(self.db, name)


def named_tuple(cursor, values):
    return collections.namedtuple("Row", [column[0] for column in cursor.description])(*values)


def number(db, call):
    db.execute("INSERT INTO numbered (text) VALUES ('x') RETURNING id, text")
    (row,) = db.fetchall()
    if call.data == b"decline":
        raise ordain.Declined("no")
    if call.data == b"fail":
        db.execute("SELECT missing")
    return repr(dict(row) if hasattr(row, "keys") else row).encode()


def check(cluster, client, db, row):
    """Runs a success, a decline, a failure, a restart and a repeat. `row` is the result, with `#` for its number."""
    shard = next(SHARDS)
    first = uuid.uuid4(), [shard], b"x"
    with replica(cluster, db, number, shard) as served:
        assert client.call(*first).decode() == row.replace("#", "1")
        for data, error in (b"decline", ordain.DeclinedError), (b"fail", ordain.FailedError):
            with pytest.raises(error):
                client.call(uuid.uuid4(), [shard], data)
    assert served.result() is None
    with replica(cluster, db, number, shard) as served:
        assert client.call(uuid.uuid4(), [shard], b"x").decode() == row.replace("#", "2")
        assert client.call(*first).decode() == row.replace("#", "1")
    assert served.result() is None


def test_the_options_of_sqlite3(cluster, monkeypatch):
    monkeypatch.setitem(sqlite3.converters, "TEXT", bytes.upper)
    monkeypatch.setitem(sqlite3.converters, "BIGINT", float)
    cases = [
        ({"isolation_level": "IMMEDIATE", "cached_statements": 0}, {"row_factory": named_tuple}, "Row(id=#, text='x')"),
        ({}, {"row_factory": sqlite3.Row, "text_factory": bytes}, "{'id': #, 'text': b'x'}"),
        ({}, {"row_factory": lambda _, values: values[1], "text_factory": bytes.hex}, "'78'"),
        ({"detect_types": sqlite3.PARSE_DECLTYPES | sqlite3.PARSE_COLNAMES}, {}, "(#, 'x')"),
    ]
    if sys.version_info >= (3, 12):
        cases.append(({"autocommit": False}, {}, "(#, 'x')"))
    with ordain.Client(*cluster.address, timeout=60) as client:
        for arguments, attributes, row in cases:
            with contextlib.closing(sqlite3.connect(":memory:", check_same_thread=False, **arguments)) as db:
                db.execute("PRAGMA encoding = 'UTF-16le'")
                db.execute("CREATE TABLE numbered (id INTEGER PRIMARY KEY, text)")
                for name, value in attributes.items():
                    setattr(db, name, value)
                check(cluster, client, Pooled(db), row)


@pytest.mark.parametrize("connect", ["sqlite"], indirect=True)
def test_the_programs_own_hooks_stay_in_force(batch, connect):
    db = connect()
    db.create_function("random", 0, lambda: 4)
    db.set_authorizer(lambda action, *_: sqlite3.SQLITE_DENY if action == sqlite3.SQLITE_DELETE else sqlite3.SQLITE_OK)
    batch(("SELECT random()", "4"), ("DELETE FROM seen", "failed.*not authorized.*"), db=db)
    with pytest.raises(sqlite3.DatabaseError, match="not authorized"):
        db.execute("DELETE FROM seen")


def test_an_untrusted_schema_that_uses_the_clock_is_refused():
    with contextlib.closing(sqlite3.connect(":memory:")) as db:
        db.executescript("PRAGMA trusted_schema = OFF; CREATE TABLE users (created DEFAULT CURRENT_DATE)")
        with pytest.raises(ordain.InvalidArgumentError, match=r"`users` uses.*trusted_schema = ON"):
            ordain.serve("127.0.0.1:1", "key", 1, db, run_sql, replica="a")


@on_postgres
def test_the_options_of_psycopg(cluster, connect, postgres):
    class Shouting(Loader):
        def load(self, data):
            return bytes(data).decode().upper()

    def configured(**options):
        db = psycopg.connect(postgres, **options)
        db.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
        db.adapters.register_loader("text", Shouting)
        return Pooled(db)

    rows = psycopg.rows
    cases = [
        (psycopg.connect, {"prepare_threshold": 0, "row_factory": rows.namedtuple_row}, "Row(id=#, text='x')"),
        (psycopg.connect, {"prepare_threshold": None, "row_factory": rows.dict_row}, "{'id': #, 'text': 'x'}"),
        (psycopg.connect, {"client_encoding": "SQL_ASCII", "cursor_factory": psycopg.RawCursor}, "(#, b'x')"),
        (psycopg.connect, {"client_encoding": "LATIN1", "cursor_factory": psycopg.ClientCursor}, "(#, 'x')"),
        (configured, {}, "(#, 'X')"),
        (psycopg2.connect, {"cursor_factory": psycopg2.extras.RealDictCursor}, "{'id': #, 'text': 'x'}"),
    ]
    other = connect(autocommit=True)
    with ordain.Client(*cluster.address, timeout=60) as client:
        for make, options, row in cases:
            other.execute("""DROP SCHEMA public CASCADE; CREATE SCHEMA public;
                CREATE TABLE numbered (id serial, text text DEFAULT '日本'); CREATE SEQUENCE "größe" """)
            with contextlib.closing(make(**options) if make is configured else make(postgres, **options)) as db:
                check(cluster, client, db, row)


@on_postgres
def test_a_call_may_prepare_a_statement_and_fail(batch):
    failure = ("PREPARE one AS SELECT 1 / 0 & EXECUTE one", "failed.*zero.*")
    batch(*[("SELECT 1", "1")] * 8, failure, ("PREPARE one AS SELECT 1 & EXECUTE one", "1"))


@on_postgres
def test_a_sequence_that_no_call_uses_is_never_set_back(cluster, connect):
    other = connect(autocommit=True)
    other.execute("CREATE SEQUENCE mail; CREATE TABLE queue (id serial); CREATE TABLE numbered (id serial)")
    drawn = []

    def draw():
        drawn.append(other.execute("SELECT nextval('mail'), nextval('queue_id_seq')").fetchone())

    def function(db, call):
        draw()
        return run_sql(db, call)

    insert = "INSERT INTO numbered DEFAULT VALUES RETURNING id"
    with ordain.Client(*cluster.address, timeout=60) as client:
        for result in b"1", b"2":
            with replica(cluster, connect(), function):
                with pytest.raises(ordain.FailedError):
                    client.call(uuid.uuid4(), [1], f"{insert} & SELECT 1 / 0".encode())
                assert client.call(uuid.uuid4(), [1], insert.encode()) == result
            draw()
    assert drawn == [(count, count) for count in range(1, len(drawn) + 1)]


@on_postgres
def test_a_commit_has_no_more_subtransactions_than_postgres_caches(cluster, connect):
    other = connect(autocommit=True)
    other.execute("CREATE TABLE begun (bookmark text)")

    def function(db, call):
        db.execute("INSERT INTO begun SELECT bookmark FROM ordain_progress")
        if call.data == b"0":
            raise ordain.Declined("no")

    with ordain.Client(*cluster.address, timeout=60) as client, replica(cluster, connect(), function):
        replies = client.call_many(((uuid.uuid4(), [1], b"%d" % (n % 50)) for n in range(600)), in_order=False)
        assert sum(bool(reply.error) for reply in replies) == 12
    # Each subtransaction has an id of its own. The library needs two more.
    most = "SELECT count(DISTINCT xmin::text) FROM begun GROUP BY bookmark ORDER BY 1 DESC"
    assert other.execute(most).fetchone()[0] <= 62
