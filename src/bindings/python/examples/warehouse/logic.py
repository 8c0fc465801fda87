"""What the warehouse does. It must depend on nothing but the database and the command, so that all replicas agree."""

import re
import sqlite3


def tables(file: str) -> sqlite3.Connection:
    db = sqlite3.connect(file, timeout=60)
    db.execute("PRAGMA journal_mode = WAL")
    db.execute("CREATE TABLE IF NOT EXISTS stock (item TEXT PRIMARY KEY, count INTEGER)")
    return db


def execute(db: sqlite3.Cursor, command: bytes) -> bytes:
    if not (words := re.fullmatch(rb"(add|take) (\w{1,40}) (\d{1,9})", command)):
        return b"invalid: send `add ITEM COUNT` or `take ITEM COUNT`"
    item, change = words[2].decode(), int(words[3]) * (1 if words[1] == b"add" else -1)
    (before,) = db.execute("SELECT count FROM stock WHERE item = ?", (item,)).fetchone() or (0,)
    if before + change < 0:
        return b"refused: only %d" % before
    db.execute("REPLACE INTO stock VALUES (?, ?)", (item, before + change))
    return b"done: now %d" % (before + change)
