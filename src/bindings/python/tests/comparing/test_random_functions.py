"""Two replicas run random SQL in different batches, and restart. They end equal, or say that they differ.

`ORDAIN_TEST_SEEDS=100..200` tries further seeds.
"""

import contextlib
import json
import os
import random
import sqlite3
import uuid

import ordain
import psycopg
import pytest
from harness import wait_for

FIRST, END = map(int, os.environ.get("ORDAIN_TEST_SEEDS", "0..2").split(".."))
BURSTS, BURST_MAX = 8, 25
TABLES = ["owners", "pets", "events"]
# `{n}` and `{m}` are small numbers. Many of these fail, by a constraint or because the library refuses them.
COMMON = [
    "INSERT INTO owners VALUES ({n}, {m})",
    "INSERT INTO owners VALUES ({n}, {m}) ON CONFLICT DO NOTHING",
    "UPDATE owners SET cash = cash - {m} WHERE id = {n}",
    "UPDATE owners SET cash = cash + 1",
    "DELETE FROM owners WHERE id = {n}",
    "INSERT INTO pets (owner) VALUES ({n})",
    "UPDATE pets SET owner = {n} WHERE id % 7 = {m}",
    "DELETE FROM pets WHERE owner = {n}",
    "INSERT INTO events (what) SELECT count(*) FROM pets",
    "INSERT INTO events (what) VALUES (random())",
    "INSERT INTO events (what) VALUES (CURRENT_TIMESTAMP)",
    "ALTER TABLE events ADD COLUMN extra_{m} INTEGER DEFAULT {n}",
    "ALTER TABLE events DROP COLUMN extra_{m}",
    "SAVEPOINT mine",
    "ROLLBACK TO mine",
    "SELECT nonsense",
    "COMMIT",
]
STATEMENTS = {
    "sqlite": [
        *COMMON,
        "INSERT OR ROLLBACK INTO owners VALUES ({n}, {m})",
        "INSERT INTO events (what) VALUES (last_insert_rowid() || changes())",
        "INSERT INTO events (what) VALUES (hex(randomblob(4)) || strftime('%f', 'now'))",
        "PRAGMA defer_foreign_keys = ON",
    ],
    "postgres": [
        *COMMON,
        "INSERT INTO events (what) VALUES (gen_random_uuid())",
        "INSERT INTO events (what) VALUES (nextval('pets_id_seq'))",
        "INSERT INTO events (what) VALUES (lastval())",
        "INSERT INTO events (what) VALUES (current_setting('work_mem'))",
        "SET work_mem = '1{m}MB'",
        "SET CONSTRAINTS ALL IMMEDIATE",
        "CREATE TEMPORARY TABLE scratch (x int)",
    ],
}
# Only an unsound function has this. No result shows its effect.
BY_REPLICA = "UPDATE events SET what = '{replica}' WHERE id % 9 = {m}"


def schema(kind):
    numbered = "INTEGER PRIMARY KEY AUTOINCREMENT" if kind == "sqlite" else "SERIAL PRIMARY KEY"
    return [
        "CREATE TABLE owners (id INTEGER PRIMARY KEY, cash INTEGER CHECK (cash >= 0))",
        f"CREATE TABLE pets (id {numbered}, owner INTEGER REFERENCES owners DEFERRABLE INITIALLY DEFERRED)",
        f"CREATE TABLE events (id {numbered}, what TEXT)",
    ]


def function_of(name):
    def function(db, call):
        statements, ending = json.loads(call.data)
        try:
            for statement in statements:
                db.execute(statement.replace("REPLICA", name))
        except (sqlite3.Error, psycopg.Error) as error:
            # Most calls decline, since a failure waits for a replica that is down.
            if ending == "raise":
                raise
            raise ordain.Declined("refused") from error
        if ending == "decline":
            raise ordain.Declined("no")
        return b"%d" % db.execute("SELECT count(*) FROM pets").fetchone()

    return function


def draw_call(dice, statements):
    chosen = dice.choices(statements, k=dice.randint(1, 3))
    texts = [text.format(n=dice.randrange(6), m=dice.randrange(4), replica="REPLICA") for text in chosen]
    ending = dice.choices(["return", "decline", "raise"], [16, 3, 1])[0]
    return uuid.UUID(int=dice.getrandbits(128)), [1], json.dumps([texts, ending]).encode()


@pytest.mark.parametrize("seed", range(FIRST, END))
def test_replicas_end_equal_or_say_that_they_differ(replicas, seed):
    dice = random.Random(seed)
    is_sound = seed % 2 == 0
    statements = STATEMENTS[replicas.kind] + ([] if is_sound else [BY_REPLICA] * 2)
    replicas.create("ab", *schema(replicas.kind))
    for name in "ab":
        replicas.start(name, function_of(name))
    for _ in range(BURSTS):
        # A replica that is away gets the burst at once, and the other gets one call at a time, or all together.
        away = dice.choice(["a", "b", None])
        if away:
            replicas.stop(away)
        calls = [draw_call(dice, statements) for _ in range(dice.randint(1, BURST_MAX))]
        is_paced = dice.random() < 0.5
        for call in calls:
            replicas.client.send(*call)
            if is_paced:
                with contextlib.suppress(ordain.FailedError):
                    replicas.client.call(*call)
        if away:
            assert replicas.served[away].result() is None
            replicas.start(away, function_of(away))

    def has_ended(name):
        assert not replicas.served[name].done(), replicas.served[name].exception()
        return replicas.refuses_fresh_reads(name)

    def rows(name):
        return [replicas.run(name, f"SELECT * FROM {table} ORDER BY id") for table in TABLES]

    # An ordinary fresh read waits for all calls. One that is refused says that the replicas differ.
    if is_sound:
        passes = replicas.passes()
        idle = [1], json.dumps([[], "return"]).encode()
        wait_for("two passes", lambda: replicas.client.call(uuid.uuid4(), *idle) and replicas.passes() >= passes + 2)
        assert not has_ended("a") and not has_ended("b")
        assert rows("a") == rows("b") and rows("a")[2]
    else:
        wait_for("equality or a refusal", lambda: (has_ended("a") & has_ended("b")) or rows("a") == rows("b"))
