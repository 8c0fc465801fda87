"""Rows for services on SQLite and PostgreSQL."""

# `Table.row` calls its functions at once, so they may use a loop's variables.
# ruff: noqa: B023

from __future__ import annotations

import contextlib
import multiprocessing
import multiprocessing.pool
import os
import random
import re
import signal
import sqlite3
import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from uuid import uuid4

import ordain
import psycopg
from cluster import SERVERS, Cluster, new_cluster, python_many, python_one
from measure import Figure, during, median_ms, rate, run, running, wait_until
from table import Table

INSERT = "INSERT INTO entries VALUES (?, ?)"
UPDATE = "UPDATE accounts SET balance = balance + 1 WHERE id = ? RETURNING balance"
ACCOUNTS = 1000


@dataclass(frozen=True)
class Database:
    """A small bank with its driver's default settings. Every statement is written to `log`, if there is one."""

    kind: str
    name: str
    log: Path | None = None

    def connect(self) -> Any:
        if self.kind == "postgres":
            return psycopg.connect(dbname=self.name, options="-c log_statement=all" if self.log else "")
        db = sqlite3.connect(self.name)
        if self.log:
            log = self.log.open("a", buffering=1)
            db.set_trace_callback(lambda statement: print("LOG:  statement:", statement, file=log))
        return db

    def create(self) -> None:
        if self.kind == "postgres":
            with psycopg.connect(autocommit=True) as admin:
                admin.execute(f"CREATE DATABASE {self.name}")
        with contextlib.closing(self.connect()) as db:
            db.execute("CREATE TABLE entries (order_no BIGINT, data BYTEA)")
            db.execute("CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance INTEGER)")
            db.execute("INSERT INTO accounts VALUES " + ", ".join(f"({account}, 0)" for account in range(ACCOUNTS)))
            db.commit()

    def booking(self) -> Callable[[Any, int, bytes], bytes]:
        insert, update = (sql.replace("?", "%s" if self.kind == "postgres" else "?") for sql in (INSERT, UPDATE))

        def book(cursor: Any, number: int, data: bytes) -> bytes:
            cursor.execute(insert, (number, data))
            (balance,) = cursor.execute(update, (number % ACCOUNTS,)).fetchone()
            return b"%d" % balance

        return book


def serve(key: Path, participant: int, database: Database | None) -> None:
    if database is None:
        ordain.serve(SERVERS, key, participant, sqlite3.connect(":memory:"), lambda _, call: b"done", replica="a")
    else:
        book = database.booking()
        db = database.connect()
        ordain.serve(SERVERS, key, participant, db, lambda it, call: book(it, call.order, call.data), replica="a")


@contextlib.contextmanager
def replica(cluster: Cluster, participant: int, database: Database | None = None) -> Iterator[None]:
    """A Python service. Without a database, it commits to memory and does nothing."""
    process = multiprocessing.get_context("spawn").Process(target=serve, args=(cluster.key, participant, database))
    process.start()
    try:
        with cluster.client() as client:
            client.call(uuid4(), [participant], b"first")
        yield
    finally:
        process.kill()
        process.join()


@contextlib.contextmanager
def postgres(folder: Path) -> Iterator[Path]:
    """Runs a server with default settings, and yields its log."""
    programs = Path(run("pg_config", "--bindir").strip())
    as_postgres = "setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"
    os.environ.update(PGHOST="127.0.0.1", PGUSER="postgres")
    data, log = folder / "pg", folder / "pg.log"
    folder.chmod(0o755)
    run("install", "-d", "-o", "postgres", data)
    run(*as_postgres, programs / "initdb", "--no-sync", "-A", "trust", "-E", "UTF8", data)
    server = *as_postgres, programs / "postgres", "-D", data, "-k", "", "-c", "log_line_prefix="
    with log.open("ab") as output, running(*server, stop=signal.SIGQUIT, stderr=output):
        wait_until(lambda: run("pg_isready"))
        yield log


def without_ordain(database: Database, size: int, seconds: float, calls_per_commit: int) -> Figure:
    with contextlib.closing(database.connect()) as db:
        book, cursor, data = database.booking(), db.cursor(), random.randbytes(size)

        def commit_batch() -> int:
            for number in range(calls_per_commit):
                book(cursor, number, data)
            db.commit()
            return calls_per_commit

        if calls_per_commit == 1:
            return median_ms(commit_batch, seconds)
        return Figure(rate(lambda: sum(commit_batch() for _ in during(seconds))).value, "/s")


def count_statements(log: Path, work: Callable[[], object]) -> Figure:
    """How many statements the database runs for each call of `work`, and how many of them are the library's."""
    time.sleep(0.2)
    start = log.stat().st_size
    work()
    time.sleep(0.2)
    messages = re.split(r"(?m)^LOG:  (?:statement|execute [^:]*): ", log.read_bytes()[start:].decode())[1:]
    texts = [re.sub(r"'[^']*'", "''", message.partition("\nDETAIL:")[0]) for message in messages]
    statements = [part.split() for text in texts for part in text.split(";") if part.strip()]
    kinds = Counter(" ".join(words[:3]) for words in statements)
    calls = kinds["INSERT INTO entries"]
    commits = sum(count for kind, count in kinds.items() if kind.startswith("COMMIT"))
    own = len(statements) - 2 * calls
    note = (
        f"{calls} calls in {commits} commits; the library's: {own / calls:.2f} a call, {own / commits:.1f} a commit; "
        f"{len(messages) / calls:.2f} messages a call"
    )
    return Figure(len(statements) / calls, "statements", note)


def service_rows(table: Table, cluster: Cluster, kind: str, first_participant: int, log: Path) -> None:
    def bank(name: str, log: Path | None = None) -> Database:
        database = Database(kind, name if kind == "postgres" else str(cluster.dir / name), log)
        database.create()
        return database

    with cluster.client() as client:
        for participant, size in enumerate((16, 64000), first_participant):
            if not table.wants(f"{kind}/one/{size}", f"{kind}/many/{size}"):
                continue
            plain, batch = bank(f"plain{size}"), 1000 if size == 16 else 100
            with replica(cluster, participant, bank(f"served{size}")):
                table.row(
                    f"{kind}/one/{size}",
                    lambda: python_one(client.call, participant, size, table.seconds),
                    "the same SQL and a commit",
                    lambda: without_ordain(plain, size, table.seconds / 2, 1),
                )
                table.row(
                    f"{kind}/many/{size}",
                    lambda: Figure(python_many(client.call_many, participant, size, during(table.seconds)).value, "/s"),
                    f"the same SQL, {batch} to a commit",
                    lambda: without_ordain(plain, size, table.seconds / 2, batch),
                )
        if not table.wants(f"{kind}/statements"):
            return
        participant = first_participant + 2

        def lone_calls() -> None:
            for _ in range(20):
                client.call(uuid4(), [participant], b"x")
                time.sleep(0.02)

        def many_calls(count: int) -> None:
            python_many(client.call_many, participant, 16, range(count))

        with replica(cluster, participant, bank("counted", log)):
            many_calls(300)  # The library saves statements after a streak of successes.
            table.row(
                f"{kind}/statements/one",
                lambda: count_statements(log, lone_calls),
                "BEGIN, the two and COMMIT",
                lambda: Figure(4, "statements"),
            )
            table.row(
                f"{kind}/statements/many",
                lambda: count_statements(log, lambda: many_calls(1000 if table.is_tiny else 4000)),
                "the function's two",
                lambda: Figure(2, "statements"),
            )


def services(table: Table) -> None:
    with new_cluster(archive_size="256MiB") as cluster:
        if table.wants("sqlite"):
            service_rows(table, cluster, "sqlite", 10, cluster.dir / "sqlite.log")
        if table.wants("postgres"):
            with postgres(cluster.dir) as log:
                service_rows(table, cluster, "postgres", 20, log)
