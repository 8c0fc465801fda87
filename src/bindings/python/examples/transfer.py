"""A bank on two shards. transfer.py replica SHARD NAME; or transfer.py pay, which reads lines of FROM TO AMOUNT."""

import os
import sqlite3
import sys

import ordain

CLUSTER = os.environ["ORDAIN_SERVERS"], os.environ["ORDAIN_KEY"]


def shard_of(account: int) -> int:
    return 1 + account % 2


def add(db: sqlite3.Cursor, account: int, amount: int) -> bool:
    """Every account opens with 100, and is never overdrawn."""
    db.execute("INSERT OR IGNORE INTO accounts VALUES (?, 100)", (account,))
    update = "UPDATE accounts SET balance = balance + ? WHERE id = ? AND balance + ? >= 0"
    return db.execute(update, (amount, account, amount)).rowcount == 1


def transfer(db: sqlite3.Cursor, call: ordain.Call) -> bytes:
    payer, payee, amount = map(int, call.data.split())
    if amount <= 0 or {shard_of(payer), shard_of(payee)} != {part.id for part in call.parts}:
        raise ValueError("bad request")
    if call.participant == shard_of(payer) and not add(db, payer, -amount):
        raise ordain.Declined("no funds")
    if call.participant == shard_of(payee):
        add(db, payee, amount)
    return b"paid"


def request(client: ordain.Client, line: str) -> tuple[str, set[int], bytes]:
    shards = {shard_of(int(account)) for account in line.split()[:2]}
    return client.new_id(), shards, line.encode()


match sys.argv[1:]:
    case "replica", shard, name:
        db = sqlite3.connect(f"{shard}-{name}.db")
        db.execute("PRAGMA journal_mode = WAL")
        db.execute("CREATE TABLE IF NOT EXISTS accounts (id INTEGER PRIMARY KEY, balance INTEGER)")
        # `together` is optional. It declines any call that names a service outside this bank.
        ordain.serve(*CLUSTER, int(shard), db, transfer, replica=name, together=[1, 2])
    case ["pay"]:
        with ordain.Client(*CLUSTER, timeout=120) as client:
            for reply in client.call_many(request(client, line) for line in sys.stdin):
                try:
                    print(reply.user, reply.result().decode(), flush=True)
                except ordain.DeclinedError as decline:
                    print(reply.user, "declined:", decline, flush=True)
                except ordain.FailedError as failure:
                    print(reply.user, failure, flush=True)
    case _:
        sys.exit(__doc__)
