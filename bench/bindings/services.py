"""Compares the services of two Pythons, each with the package and psycopg, in interleaved rounds.

Usage: `NEW_PYTHON services.py ORDAIN OLD_PYTHON [ROUNDS [SECONDS]]`. Three servers run with the journal. Each trial has
one replica for each shard and a new database, and each call runs an INSERT and an UPDATE.
`PYTHON services.py fresh ORDAIN [ROUNDS]` compares a call with a fresh read at a replica that has caught up.
"""

import contextlib
import itertools
import json
import sqlite3
import statistics
import subprocess
import sys
import time
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import ordain
import psycopg

sys.path.append(str(Path(__file__).resolve().parents[2] / "src/bindings/behaviours"))
import databases

ACCOUNTS = 1000
IDS = itertools.count(1)


def connect(url: str) -> Any:
    return sqlite3.connect(url.removeprefix("sqlite:")) if url.startswith("sqlite:") else psycopg.connect(url)


def replica(servers: str, key: str, url: str, own: str, *shards: str) -> None:
    db = connect(url)
    mark = "?" if url.startswith("sqlite:") else "%s"
    insert = f"INSERT INTO entries VALUES ({mark})"
    update = f"UPDATE accounts SET balance = balance + 1 WHERE id = {mark} RETURNING balance"

    def book(cursor: Any, call: ordain.Call) -> bytes:
        cursor.execute(insert, (call.order,))
        (balance,) = cursor.execute(update, (call.order % ACCOUNTS,)).fetchone()
        return b"%d" % balance

    db.execute("CREATE TABLE entries (order_no BIGINT)")
    db.execute("CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance INTEGER)")
    db.execute("INSERT INTO accounts VALUES " + ", ".join(f"({account}, 0)" for account in range(ACCOUNTS)))
    options: dict[str, Any] = {"together": map(int, shards)} if len(shards) > 1 else {}
    ordain.serve(servers, key, int(own), db, book, replica="a", **options)


@contextlib.contextmanager
def service(cluster: tuple[str, str], python: str, server: Any, shard_count: int) -> Iterator[list[int]]:
    """Runs a replica of each of some new shards, and gives their ids."""
    shards = list(itertools.islice(IDS, shard_count))
    with contextlib.ExitStack() as stack:
        registry = stack.enter_context(ordain.Registry(*cluster, timeout=60))
        for shard in shards:
            # The servers have room for only so many services.
            stack.callback(registry.remove_cursor, shard, "a")
            server.create(f"shard{shard}")
            words = ["replica", *cluster, server.url(f"shard{shard}"), shard, *shards]
            process = stack.enter_context(subprocess.Popen([python, __file__, *map(str, words)]))
            stack.callback(process.kill)
        yield shards


def trial(
    cluster: tuple[str, str], python: str, server: Any, shard_count: int, in_flight: int, seconds: float
) -> float:
    """Returns the calls a second."""

    def requests() -> Iterator[tuple[uuid.UUID, list[int], bytes]]:
        while time.monotonic() < begun + seconds:
            yield uuid.uuid4(), shards, b"x"

    with (
        service(cluster, python, server, shard_count) as shards,
        ordain.Client(*cluster, timeout=60, in_flight_max=in_flight) as client,
    ):
        client.call(uuid.uuid4(), shards, b"x")
        begun = time.monotonic()
        if in_flight == 1:
            results = [client.call(*request) for request in requests()]
        else:
            results = [reply.result() for reply in client.call_many(requests(), in_order=False)]
        return len(results) / (time.monotonic() - begun)


def summary(rates: list[float]) -> str:
    return f"{statistics.median(rates):,.0f} ({min(rates):,.0f} to {max(rates):,.0f})"


@contextlib.contextmanager
def servers(program: str) -> Iterator[tuple[str, str]]:
    command = [program, "dev", "--json", "--exit-with-stdin", "--set=journal.on=true"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as dev:
        assert dev.stdout
        ready = json.loads(dev.stdout.readline())
        yield ",".join(ready["servers"]), ready["key"]


def compare_fresh_reads(program: str, rounds: str = "1000") -> None:
    print("| database | call, median in µs | fresh read | ratio |\n|---|---|---|---|")
    with databases.sqlite() as sqlite, databases.postgres(fsync="on") as postgres, servers(program) as cluster:
        for server in sqlite, postgres:
            calls = []
            reads = []
            with (
                service(cluster, sys.executable, server, 1) as shards,
                ordain.Client(*cluster, timeout=60) as client,
                contextlib.closing(connect(server.url(f"shard{shards[0]}"))) as db,
            ):
                for _ in range(int(rounds)):
                    tx = uuid.uuid4()
                    begun = time.perf_counter()
                    client.call(tx, shards, b"x")
                    answered = time.perf_counter()
                    client.wait_applied(shards[0], db)
                    reads.append(time.perf_counter() - answered)
                    calls.append(answered - begun)
            call = statistics.median(calls) * 1e6
            read = statistics.median(reads) * 1e6
            print(f"| {type(server).__name__} | {call:,.0f} | {read:,.0f} | {read / call:.2f} |")


def compare(program: str, old_python: str, rounds: str = "5", seconds: str = "1.5") -> None:
    with databases.sqlite() as sqlite, databases.postgres(fsync="on") as postgres, servers(program) as cluster:
        print("| database | in flight | old, calls a second | new | ratio |\n|---|---|---|---|---|")
        for server, in_flight in itertools.product([sqlite, postgres], [1, 64, 1024]):
            old = []
            new = []
            for _ in range(int(rounds)):
                old.append(trial(cluster, old_python, server, 1, in_flight, float(seconds)))
                new.append(trial(cluster, sys.executable, server, 1, in_flight, float(seconds)))
            ratio = statistics.median(new) / statistics.median(old)
            print(f"| {type(server).__name__} | {in_flight} | {summary(old)} | {summary(new)} | {ratio:.2f} |")
        together = [trial(cluster, sys.executable, sqlite, 2, 64, float(seconds)) for _ in range(int(rounds))]
        print(f"| Sqlite, two shards together | 64 | | {summary(together)} | |")


if __name__ == "__main__":
    match sys.argv[1:]:
        case "replica", *words:
            replica(*words)
        case "fresh", *words if 1 <= len(words) <= 2:
            compare_fresh_reads(*words)
        case words if 2 <= len(words) <= 4:
            compare(*words)
        case _:
            sys.exit(__doc__)
