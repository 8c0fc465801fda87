"""A replica's storage: a snapshot of the stock, its bookmark and all outcomes, in one SQLite file."""

import json
import sqlite3
from contextlib import closing
from pathlib import Path

import ordain

SCHEMA = """
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = FULL;
    CREATE TABLE IF NOT EXISTS snapshot AS SELECT '{}' AS stock, '' AS bookmark;
    CREATE TABLE IF NOT EXISTS outcomes (order_no INTEGER PRIMARY KEY, ticket TEXT, outcome BLOB);
"""


class Store:
    def __init__(self, path: Path, peer: Path | None) -> None:
        """An empty store begins as a copy of `peer`, which may be in use."""
        self.db = sqlite3.connect(path, timeout=60)
        if peer and not self.db.execute("SELECT * FROM sqlite_master").fetchall():
            with closing(sqlite3.connect(f"{peer.absolute().as_uri()}?mode=ro", uri=True, timeout=60)) as source:
                source.backup(self.db)
        self.db.executescript(SCHEMA)
        stock, self.bookmark = self.db.execute("SELECT * FROM snapshot").fetchone()
        self.stock: dict[str, int] = json.loads(stock)

    def commit(self, bookmark: str, results: list[tuple[ordain.Transaction, bytes]]) -> None:
        with self.db:
            update = "UPDATE snapshot SET stock = ?, bookmark = ? WHERE bookmark = ?"
            if self.db.execute(update, (json.dumps(self.stock), bookmark, self.bookmark)).rowcount == 0:
                raise RuntimeError("fenced off: another process writes this file")
            rows = [(tx.order, tx.ticket, outcome) for tx, outcome in results]
            self.db.executemany("INSERT INTO outcomes VALUES (?, ?, ?)", rows)
        self.bookmark = bookmark

    def find(self, order: int) -> list[tuple[str, bytes]]:
        return self.db.execute("SELECT ticket, outcome FROM outcomes WHERE order_no = ?", (order,)).fetchall()
