"""Replicas find a difference in their tables, and take nothing else for one."""

import uuid

import ordain
import pytest
from conftest import run_sql
from harness import wait_for

ACCOUNTS = "CREATE TABLE accounts (name TEXT PRIMARY KEY, balance INTEGER)"
OPENING = "INSERT INTO accounts VALUES ('ann', 5), ('bob', 7)"


def call(replicas, statement="SELECT 1"):
    return replicas.client.call(uuid.uuid4(), [1], statement.encode())


def test_the_one_of_three_that_differs_stops_and_names_the_table(replicas):
    replicas.create("abc", ACCOUNTS, OPENING)
    for name in "abc":
        replicas.start(name, run_sql)
    call(replicas)
    wait_for("a pass", replicas.passes)
    # Each column keeps its values.
    replicas.run("a", "UPDATE accounts SET balance = 12 - balance")
    stopped = replicas.served["a"].exception(timeout=60)
    assert isinstance(stopped, ordain.StoreError) and "table `accounts`" in str(stopped)
    assert replicas.refuses_fresh_reads("a")
    assert call(replicas, "SELECT balance FROM accounts WHERE name = 'ann'") == b"5"
    wait_for("fresh reads", lambda: not replicas.refuses_fresh_reads("b") and not replicas.refuses_fresh_reads("c"))


def test_two_that_differ_in_one_of_many_rows_wait_for_the_operator(replicas, caplog):
    numbers = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2200)"
    collation = "NOCASE" if replicas.kind == "sqlite" else '"und-x-icu"'
    replicas.create(
        "ab",
        f'CREATE TABLE "Bücher Liste" (shop TEXT COLLATE {collation}, line INTEGER, note TEXT, PRIMARY KEY (shop, line))',
        f"{numbers} INSERT INTO \"Bücher Liste\" SELECT 'Zoë''s, ' || i % 3, i, '{'x' * 1000}' FROM n",
    )
    replicas.run("b", 'UPDATE "Bücher Liste" SET note = NULL WHERE line = 2')
    for name in "ab":
        replicas.start(name, run_sql)
    call(replicas)
    wait_for("the dispute", lambda: replicas.refuses_fresh_reads("a") and replicas.refuses_fresh_reads("b"))
    wait_for("the warning", lambda: "Bücher Liste" in caplog.text)
    assert "could not be compared" not in caplog.text
    assert call(replicas) == b"1"

    replicas.stop("b")
    replicas.cluster.run("participant", "remove", "1", "--cursor", "b")
    wait_for("fresh reads", lambda: not replicas.refuses_fresh_reads("a"))


def test_storage_settings_local_tables_and_early_migrations_are_no_difference(replicas, caplog):
    outbox = "CREATE TABLE outbox (mail TEXT)", "CREATE TABLE django_migrations (applied TEXT)"
    replicas.create("a", "CREATE TABLE log (at TIMESTAMPTZ, share FLOAT)", *outbox)
    replicas.create("b", "CREATE TABLE log (new TEXT, share FLOAT, at TIMESTAMPTZ)", ACCOUNTS, *outbox)
    rows = ["('2027-01-01 10:00+00', 0.1)", "(NULL, 1e300)"]
    replicas.run("a", f"INSERT INTO log (at, share) VALUES {rows[0]}, {rows[1]}", "INSERT INTO outbox VALUES ('hi')")
    replicas.run("b", f"INSERT INTO log (at, share) VALUES {rows[1]}, {rows[0]}")
    replicas.run("b", "INSERT INTO django_migrations VALUES ('today')")
    if replicas.kind == "postgres":
        for setting in ("extra_float_digits = -5", "quote_all_identifiers = on"):
            replicas.run("b", f"ALTER DATABASE {replicas.prefix}_b SET {setting}")
    else:
        for name, batch in [("a", ["('x'), ('y')"]), ("b", ["('x')", "('y')"])]:
            inserts = [f"INSERT INTO search VALUES {values}" for values in batch]
            replicas.run(name, "CREATE VIRTUAL TABLE search USING fts5(text)", *inserts)
    replicas.start("a", run_sql, local_tables=["Outbox"])
    replicas.start("b", run_sql, local_tables=["outbox"])
    wait_for("several passes", lambda: call(replicas) and replicas.passes() >= 3)
    assert not replicas.refuses_fresh_reads("a") and not replicas.refuses_fresh_reads("b")
    assert "could not be compared" not in caplog.text

    replicas.run("b", OPENING)
    wait_for("the rows that only one has", lambda: replicas.refuses_fresh_reads("a"))


@pytest.mark.parametrize("replicas", ["sqlite"], indirect=True)
@pytest.mark.parametrize("change", ["note = '' WHERE shop IS NULL", "note = CAST(note AS BLOB) WHERE line = 1"])
def test_what_only_sqlite_can_store_is_compared(replicas, change):
    numbers = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2200)"
    replicas.create(
        "ab",
        "CREATE TABLE items (shop TEXT, line INTEGER, note, PRIMARY KEY (shop, line))",
        f"{numbers} INSERT INTO items SELECT CASE WHEN i <> 2 THEN 'shop' END, i, '{'x' * 1000}' FROM n",
    )
    replicas.run("b", f"UPDATE items SET {change}")
    for name in "ab":
        replicas.start(name, run_sql)
    call(replicas)
    wait_for("the dispute", lambda: replicas.refuses_fresh_reads("a"))


@pytest.mark.parametrize("replicas", ["sqlite"], indirect=True)
def test_a_replica_that_lacks_a_table_does_not_clear_itself(replicas, caplog):
    replicas.create("ab", ACCOUNTS, OPENING)
    replicas.create("c")
    for name in "abc":
        replicas.start(name, run_sql)
    for _ in range(2):
        assert "table `accounts`" in str(replicas.served["c"].exception(timeout=60))
        replicas.stop("c")
        replicas.start("c", run_sql)
    assert replicas.refuses_fresh_reads("c")
    assert not [line for line in caplog.messages if "replica c of" in line and "work again" in line]


@pytest.mark.parametrize("replicas", ["postgres"], indirect=True)
def test_a_table_that_cannot_be_read_is_reported_and_ends_no_dispute(replicas, caplog):
    replicas.create("ab", ACCOUNTS, OPENING)
    replicas.run("b", "DELETE FROM accounts")
    for name in "ab":
        replicas.start(name, run_sql)
    call(replicas)
    wait_for("the dispute", lambda: replicas.refuses_fresh_reads("a") and replicas.refuses_fresh_reads("b"))
    with replicas.connect("b") as maintenance:
        maintenance.execute("LOCK accounts")
        wait_for("the warning", lambda: "could not be compared" in caplog.text)
        passes = replicas.passes()
        wait_for("further passes", lambda: replicas.passes() >= passes + 2)
    assert "work again" not in caplog.text


def test_one_name_is_no_list_of_local_tables(cluster):
    with pytest.raises(TypeError, match=r"such as \['outbox'\]"):
        ordain.serve(*cluster.address, 1, None, run_sql, replica="a", local_tables="outbox")
