"""Times how long two replicas take to find one differing row in a large table.

    ORDAIN=PROGRAM python comparing.py sqlite|postgres ROWS

The row lies just before the table's last rows, which are compared early, so the search takes a whole pass. A call comes
twice a second. Seven million rows take about 1 GB.
"""

import contextlib
import shutil
import sqlite3
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from pathlib import Path
from typing import Any

import ordain
import psycopg

sys.path.append(str(Path(__file__).resolve().parents[2] / "src/bindings/behaviours"))
import databases
import harness

SERVICE = 1
VOTE_SEQUENCE = 4_250_000_000 + SERVICE
ROWS_AFTER_DIFFERENCE = 5_000
TIME_MAX = 3_600

Server = databases.Sqlite | databases.Postgres


def connect(url: str) -> Any:
    return sqlite3.connect(url.removeprefix("sqlite:")) if url.startswith("sqlite:") else psycopg.connect(url)


def count_call(db: Any, _: ordain.Call) -> None:
    db.execute("UPDATE calls SET count = count + 1")


def create_databases(server: Server, rows: int) -> int:
    """Returns the size of each in bytes."""
    server.create("a")
    server.run("a", "CREATE TABLE calls AS SELECT 0 AS count")
    server.run("a", "CREATE TABLE orders (id INTEGER PRIMARY KEY, buyer TEXT, cents BIGINT, at TIMESTAMP, note TEXT)")
    numbers = f"WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < {rows})"
    values = f"n, 'buyer ' || n, 7 * n, '2027-01-01 10:00:00', '{'x' * 80}'"
    server.run("a", f"{numbers} INSERT INTO orders SELECT {values} FROM numbers")
    if isinstance(server, databases.Sqlite):
        size = Path(shutil.copy(server.folder / "a", server.folder / "b")).stat().st_size
    else:
        server.run("a", "VACUUM ANALYZE")
        server.run("postgres", "CREATE DATABASE b TEMPLATE a")
        size = int(server.run("a", "SELECT pg_database_size('a')")[0])
    server.run("b", f"UPDATE orders SET cents = 0 WHERE id = {rows - ROWS_AFTER_DIFFERENCE}")
    return size


def time_to_refusal(client: ordain.Client, db: Any) -> float:
    client.call(client.new_id(), [SERVICE], b"")
    begun = time.monotonic()
    while time.monotonic() - begun < TIME_MAX:
        client.call(client.new_id(), [SERVICE], b"")
        try:
            client.wait_applied(SERVICE, db)
        except ordain.StoreError:
            return time.monotonic() - begun
        time.sleep(0.5)
    sys.exit("the difference was not found")


def reported_costs(servers: str, key: str) -> dict[str, list[float]]:
    """The seconds that each round has cost each replica. `docs/reference/vote-format.md` has the message."""
    costs = defaultdict(list)
    with ordain.Subscription(servers, key, VOTE_SEQUENCE, position=ordain.START) as votes:
        while batch := votes.next_batch(timeout=0.3):
            for message in batch:
                if message.data[9:10] == b"K":
                    costs[chr(message.data[12])].append(int.from_bytes(message.data[21:29], "little") / 1e9)
    return costs


def measure(server: Server, rows: int, stack: contextlib.ExitStack) -> None:
    size = create_databases(server, rows)
    cluster = stack.enter_context(harness.cluster(1))
    servers, key = cluster["servers"][0], cluster["key"]
    for name in "ab":
        command = [sys.executable, __file__, "replica", servers, key, server.url(name), name]
        stack.callback(stack.enter_context(subprocess.Popen(command)).kill)
    client = stack.enter_context(ordain.Client(servers, key, timeout=60))
    seconds = time_to_refusal(client, stack.enter_context(contextlib.closing(connect(server.url("a")))))
    print(f"found in {size / 1e6:,.0f} MB after {seconds:.1f} s")
    for replica, costs in reported_costs(servers, key).items():
        share = 100 * sum(costs) / seconds
        print(f"replica {replica}: {1000 * statistics.median(costs):.1f} ms per slice, {share:.1f} % of its time")


def main() -> None:
    if sys.argv[1] == "replica":
        servers, key, url, name = sys.argv[2:]
        ordain.serve(servers, key, SERVICE, connect(url), count_call, replica=name)
        return
    with contextlib.ExitStack() as stack:
        if sys.argv[1] == "sqlite":
            measure(stack.enter_context(databases.sqlite()), int(sys.argv[2]), stack)
        else:
            measure(stack.enter_context(databases.postgres()), int(sys.argv[2]), stack)


if __name__ == "__main__":
    main()
