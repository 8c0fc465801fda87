"""The replica that the benchmark `figures` calls, on a new database that syncs its commits.

Arguments: `sqlite` or `postgres`, the servers, a key file and the participant. For each line of its input it prints a
report, and it ends with its input.
"""

import json
import os
import sqlite3
import sys
import threading
from pathlib import Path
from typing import Any

import ordain
import psycopg

sys.path.append(str(Path(__file__).resolve().parents[2] / "src/bindings/behaviours"))
import databases

ACCOUNTS = 1000
DATABASE = "bank"
# A process that ends during a round would take its processor time with it.
LASTING_PROCESSES = """
    SELECT pid FROM pg_stat_activity
    WHERE application_name <> 'psql' AND backend_type NOT IN ('autovacuum worker', 'parallel worker')
"""

Server = databases.Sqlite | databases.Postgres


def create_tables(server: Server) -> None:
    accounts = ", ".join(f"({account}, 0)" for account in range(ACCOUNTS))
    server.create(DATABASE)
    server.run(DATABASE, "CREATE TABLE entries (order_no BIGINT, data BYTEA)")
    server.run(DATABASE, "CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance INTEGER)")
    server.run(DATABASE, f"INSERT INTO accounts VALUES {accounts}")


def keep_reporting(server: Server, stop: threading.Event) -> None:
    try:
        for _ in sys.stdin:
            pids = [os.getpid()]
            if isinstance(server, databases.Postgres):
                pids.extend(map(int, server.run(DATABASE, LASTING_PROCESSES)))
            (rows,) = server.run(DATABASE, "SELECT count(*) FROM entries")
            print(json.dumps({"pids": pids, "rows": int(rows)}), flush=True)
    finally:
        stop.set()


def serve(server: Server, servers: str, key: str, participant: int) -> None:
    db: Any
    if isinstance(server, databases.Sqlite):
        db = sqlite3.connect(server.folder / DATABASE, timeout=60)
        db.execute("PRAGMA synchronous = FULL")
        mark = "?"
    else:
        db = psycopg.connect(server.url(DATABASE))
        mark = "%s"
    insert = f"INSERT INTO entries VALUES ({mark}, {mark})"
    update = f"UPDATE accounts SET balance = balance + 1 WHERE id = {mark} RETURNING balance"

    def book(cursor: Any, call: ordain.Call) -> bytes:
        cursor.execute(insert, (call.order, call.data))
        (balance,) = cursor.execute(update, (call.order % ACCOUNTS,)).fetchone()
        return b"%d" % balance

    stop = threading.Event()
    threading.Thread(target=keep_reporting, args=(server, stop), daemon=True).start()
    ordain.serve(servers, key, participant, db, book, replica="a", stop=stop)


def main(kind: str, servers: str, key: str, participant: str) -> None:
    database: Any = databases.sqlite() if kind == "sqlite" else databases.postgres(fsync="on")
    with database as server:
        create_tables(server)
        serve(server, servers, key, int(participant))


if __name__ == "__main__":
    main(*sys.argv[1:])
