"""The shards that the benchmark `together` calls: their accounts, their function, and a replica.

Arguments of a replica: the servers, a key file, the database's URL, and the shard.
"""

import contextlib
import sqlite3
import sys
from typing import Any, NamedTuple

import ordain
import psycopg

ACCOUNTS = 10_000
OPENING_BALANCE = 10**9
# A payer declines this amount, and no other.
TOO_MUCH = 10**12
# Stands for the payee's shard if the money leaves the bank.
NO_SHARD = 0


class Transfer(NamedTuple):
    payer_shard: int
    payer: int
    payee_shard: int
    payee: int
    amount: int
    # As in the shop example, the payee's shard runs first, and gives a verdict that differs for each call.
    has_verdict: int

    def encode(self) -> bytes:
        return b"%d %d %d %d %d %d" % self


def connect(url: str) -> Any:
    return sqlite3.connect(url.removeprefix("sqlite:")) if url.startswith("sqlite:") else psycopg.connect(url)


def create(server: Any, name: str) -> str:
    """Creates a shard's database, and returns its URL."""
    server.create(name)
    url: str = server.url(name)
    rows = ", ".join(f"({account}, {OPENING_BALANCE})" for account in range(ACCOUNTS))
    with contextlib.closing(connect(url)) as db:
        db.execute("CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance BIGINT)")
        db.execute(f"INSERT INTO accounts VALUES {rows}")
        db.commit()
    return url


def add(cursor: Any, account: int, amount: int) -> int:
    """Returns the new balance, or declines."""
    mark = "?" if isinstance(cursor, sqlite3.Cursor) else "%s"
    update = f"UPDATE accounts SET balance = balance + {mark} WHERE id = {mark} RETURNING balance"
    balance: int = cursor.execute(update, (amount, account)).fetchall()[0][0]
    if balance < 0:
        raise ordain.Declined("no funds")
    return balance


def apply(cursor: Any, call: ordain.Call) -> bytes:
    """Runs one statement at the payer's shard and one at the payee's."""
    transfer = Transfer(*map(int, call.data.split()))
    if call.participant == transfer.payee_shard:
        balance = add(cursor, transfer.payee, transfer.amount)
        if transfer.has_verdict:
            call.give_verdict(b"%d" % balance)
    if call.participant == transfer.payer_shard:
        if transfer.has_verdict:
            call.verdict_of(transfer.payee_shard)
        add(cursor, transfer.payer, -transfer.amount)
    return b"done"


def main(servers: str, key: str, url: str, shard: str) -> None:
    ordain.serve(servers, key, int(shard), connect(url), apply, replica="a")


if __name__ == "__main__":
    main(*sys.argv[1:])
