"""Clocks and dice give the same value at all replicas, or fail the call."""

import contextlib
import datetime
import sqlite3
import time
import uuid

import ordain
import psycopg
import pytest
from conftest import replica
from harness import wait_for

on_postgres = pytest.mark.parametrize("connect", ["postgres"], indirect=True)


@pytest.fixture
def in_tokyo(monkeypatch):
    monkeypatch.setenv("TZ", "JST-9")
    time.tzset()
    yield
    monkeypatch.undo()
    time.tzset()


def test_sqlite_takes_its_clock_and_dice_from_the_call(cluster, in_tokyo):
    schema = """CREATE TABLE drawn (a, b, code, now, local, day, millis, created DEFAULT CURRENT_TIMESTAMP);
                CREATE INDEX by_day ON drawn (julianday(now))"""
    draw = """INSERT INTO drawn (a, b, code, now, local, day, millis) VALUES (random(), random(), randomblob('20'),
        datetime('NOW'), datetime('now', 'localtime'), date(), strftime('%f', ?)) RETURNING *"""
    runs = {}

    def function(db, call):
        runs.setdefault(call.ts_ns, []).append(db.execute(draw, ["now"]).fetchall()[0])

    with ordain.Client(*cluster.address, timeout=60) as client:
        for _ in range(2):
            client.send(uuid.uuid4(), [1], b"x")
    cluster.run("participant", "add", "1", "--cursor", "b", "--after", "0")
    for count, name in enumerate("ab", 1):
        with contextlib.closing(sqlite3.connect(":memory:", check_same_thread=False)) as db:
            db.executescript(schema)
            with replica(cluster, db, function, name=name):
                wait_for("both calls have run", lambda count=count: len(runs) == 2 and len(runs[max(runs)]) >= count)
            # Outside a call, they are SQLite's own again.
            own = "SELECT random() <> random(), datetime(0, 'unixepoch', 'localtime')"
            assert db.execute(own).fetchone() == (1, "1970-01-01 09:00:00")
    for ts_ns, rows in runs.items():
        assert len(set(rows)) == 1
        now = datetime.datetime.fromtimestamp(ts_ns // 10**9, datetime.timezone.utc)
        text, millis = f"{now:%F %T}", f"{now:%S}.{ts_ns // 10**6 % 1000:03}"
        assert (len(rows[0][2]), *rows[0][3:]) == (20, text, text, f"{now:%F}", millis, text)
    assert len({number for rows in runs.values() for number in rows[0][:3]}) == 6


@pytest.mark.parametrize("connect", ["sqlite"], indirect=True)
@pytest.mark.parametrize(
    "schema",
    [
        "CREATE TABLE events (at); CREATE INDEX by_day ON events (date(at))",
        "CREATE TABLE events (at); CREATE INDEX late ON events (at) WHERE date(at) > '2000'",
        "CREATE TABLE events (at, day AS (date(at)) UNIQUE)",
    ],
    ids=["expression", "partial", "generated"],
)
def test_the_clock_never_gets_into_an_index(batch, connect, schema):
    connect().executescript(schema)
    store = "INSERT INTO events (at) VALUES (%s)"
    batch(
        (store % "'now'", "failed.*must not get 'now'.*"), (store % "datetime('now')", ""), (store % "CURRENT_TIME", "")
    )
    assert connect().execute("PRAGMA integrity_check").fetchall() == [("ok",)]


@on_postgres
def test_postgres_refuses_its_clock_and_dice_until_they_are_replaced(batch, connect, caplog):
    db = connect()
    db.execute("""CREATE TABLE orders (id uuid DEFAULT gen_random_uuid(), who text, changed timestamptz);
        CREATE DOMAIN stamp AS date DEFAULT current_date; CREATE TABLE stamped (day stamp, who text);
        CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.changed := now(); RETURN NEW; END';
        CREATE TRIGGER touch BEFORE UPDATE ON orders FOR EACH ROW EXECUTE FUNCTION touch();
        CREATE VIEW today AS SELECT current_date; PREPARE clock AS SELECT clock_timestamp();
        CREATE VIEW front AS TABLE orders; CREATE MATERIALIZED VIEW frozen AS SELECT now();
        CREATE TABLE owners (id int PRIMARY KEY);
        CREATE TABLE pets (owner int REFERENCES owners ON DELETE SET NULL, changed date) PARTITION BY LIST (owner);
        CREATE TABLE all_pets PARTITION OF pets DEFAULT;
        CREATE TRIGGER touch BEFORE UPDATE ON all_pets FOR EACH ROW EXECUTE FUNCTION touch();
        CREATE TABLE outbox (sent timestamptz DEFAULT now(), text text)""")
    place, rename = "INSERT INTO orders (who) VALUES ('ann')", "UPDATE orders SET who = 'bob'"
    batch(
        ("SELECT now()", r"failed.*a statement uses now\(\).*call's timestamp.*"),
        (place, r"failed.*the default of `orders.id` uses gen_random_uuid\(\).*call's id.*drop its default.*"),
        ("INSERT INTO stamped (who) VALUES ('ann')", "failed.*`stamped.day` uses CURRENT_DATE.*"),
        (rename, "failed.*function `touch` uses now.*"),
        ("INSERT INTO front (who) VALUES ('ann')", "failed.*`orders.id` uses.*"),
        ("UPDATE pets SET owner = 1", "failed.*function `touch` uses now.*"),
        ("DELETE FROM owners", "failed.*function `touch` uses now.*"),
        ("REFRESH MATERIALIZED VIEW frozen", "failed.*`frozen` uses now.*"),
        ("INSERT INTO owners VALUES (1) & SELECT count(*) FROM frozen, pets, front", "0"),
        ("TABLE today", "failed.*`today` uses CURRENT_DATE.*"),
        ("EXECUTE clock", "failed.*`clock` uses clock_timestamp.*"),
        ("SELECT 1 FROM orders ORDER BY random()", "failed.*ORDER BY md5.*"),
        ("CREATE TABLE users (created timestamp DEFAULT CURRENT_TIMESTAMP)", "failed.*CURRENT_TIMESTAMP.*"),
        ("INSERT INTO orders (id) VALUES (md5(random()::text)::uuid)", ""),
        ("ALTER TABLE orders ALTER id SET DEFAULT md5(random()::text)::uuid & DROP TRIGGER touch ON orders", ""),
        (f"{place} & {rename} & SELECT count(DISTINCT id) FROM orders", "2"),
        db=db,
    )
    assert "the default of `outbox.sent` uses now()" in caplog.text
    batch(("INSERT INTO outbox (text) VALUES (now())", ""), local_tables=["outbox"])


@on_postgres
def test_the_time_zone_is_utc_unless_the_program_has_chosen_one(batch, postgres, monkeypatch):
    def check(zone, statement="SELECT 1", **options):
        with psycopg.connect(postgres, **options) as db:
            db.execute(statement)
            batch(("SHOW timezone", zone), ("SET timezone = 'Etc/GMT-3'", ""), ("SHOW timezone", zone), db=db)

    check("Europe/Oslo", "SET TIME ZONE 'Europe/Oslo'")
    check("Europe/Oslo", options="-c TimeZone=Europe/Oslo")
    monkeypatch.setenv("PGTZ", "Asia/Tokyo")
    check("UTC")
