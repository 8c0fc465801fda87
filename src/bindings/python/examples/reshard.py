"""A bank that grows by a shard while it is in use. reshard.py replica SHARD NAME; or reshard.py move FROM TO NAME."""

import json
import os
import sqlite3
import sys

import ordain

TABLES = """
CREATE TABLE IF NOT EXISTS accounts (name TEXT PRIMARY KEY, balance INTEGER);
CREATE TABLE IF NOT EXISTS moved (name TEXT PRIMARY KEY, shard INTEGER);
"""
# The rows of one call must fit a verdict, which has 8,192 bytes.
ROWS_PER_CALL = 50
NAME_MAX = 20


def deposit(db: sqlite3.Cursor, name: str, amount: int) -> bytes:
    if len(name.encode()) > NAME_MAX:
        raise ordain.Declined("name_too_long")
    if moved := db.execute("SELECT shard FROM moved WHERE name = ?", (name,)).fetchone():
        raise ordain.Declined(f"moved {moved[0]}")
    db.execute("INSERT OR IGNORE INTO accounts VALUES (?, 0)", (name,))
    db.execute("UPDATE accounts SET balance = balance + ? WHERE name = ?", (amount, name))
    return b"%d" % db.execute("SELECT balance FROM accounts WHERE name = ?", (name,)).fetchone()


def move(db: sqlite3.Cursor, call: ordain.Call, first_name: str) -> bytes:
    if len(call.parts) != 2:
        raise ordain.Declined("bad_participants")
    source, target = (part.id for part in call.parts)
    if call.participant == source:
        query = "SELECT name, balance FROM accounts WHERE name >= ? ORDER BY name LIMIT ?"
        rows = db.execute(query, (first_name, ROWS_PER_CALL)).fetchall()
        db.executemany("DELETE FROM accounts WHERE name = ?", [(name,) for name, _ in rows])
        db.executemany("INSERT INTO moved VALUES (?, ?)", [(name, target) for name, _ in rows])
        call.give_verdict(json.dumps(rows).encode())
    else:
        rows = json.loads(call.verdict_of(source))
        db.executemany("DELETE FROM moved WHERE name = ?", [(name,) for name, _ in rows])
        db.executemany("INSERT INTO accounts VALUES (?, ?)", rows)
    return b"%d" % len(rows)


def apply(db: sqlite3.Cursor, call: ordain.Call) -> bytes:
    match json.loads(call.data):
        case "deposit", str(name), int(amount) if len(call.parts) == 1:
            return deposit(db, name, amount)
        case "move", str(first_name):
            return move(db, call, first_name)
        case _:
            raise ordain.Declined("bad_request")


def call_deposit(client: ordain.Client, shard: int, name: str, amount: int) -> int:
    """Returns the new balance. It follows an account that has moved, with a new id at each shard."""
    while True:
        try:
            return int(client.call(client.new_id(), [shard], json.dumps(["deposit", name, amount]).encode()))
        except ordain.DeclinedError as decline:
            reason, _, new_shard = str(decline).partition(" ")
            if reason != "moved":
                raise
            shard = int(new_shard)


def move_all(client: ordain.Client, source: int, target: int, first_name: str) -> int:
    """Moves the accounts from `first_name` on, and returns their number. It is safe to run again after a crash."""
    total = 0
    while count := int(client.call(client.new_id(), [source, target], json.dumps(["move", first_name]).encode())):
        total += count
    return total


if __name__ == "__main__":
    cluster = os.environ["ORDAIN_SERVERS"], os.environ["ORDAIN_KEY"]
    match sys.argv[1:]:
        case "replica", own, replica:
            connection = sqlite3.connect(f"{own}-{replica}.db")
            connection.executescript("PRAGMA journal_mode = WAL;" + TABLES)
            ordain.serve(*cluster, int(own), connection, apply, replica=replica)
        case "move", old, new, first:
            with ordain.Client(*cluster, timeout=120) as mover:
                print(move_all(mover, int(old), int(new), first))
        case _:
            sys.exit(__doc__)
