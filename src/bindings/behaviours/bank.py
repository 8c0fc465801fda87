"""A replica for `faulty_bank.py`: bank.py SHARD NAME URL speculate|wait. `Bank.java` is the same."""

import os
import random
import sqlite3
import sys
from typing import Any

import ordain

SHARD, NAME, URL = int(sys.argv[1]), sys.argv[2], sys.argv[3]
SPECULATE = sys.argv[4] == "speculate"


def transfer(db: Any, call: ordain.Call) -> bytes:
    number, payer, payee, amount, failing_shard = map(int, call.data.split())
    db.execute(f"INSERT INTO audit (transfer) VALUES ({number})")
    db.execute(f"UPDATE accounts SET balance = balance - {amount} WHERE id = {payer}")
    db.execute(f"UPDATE accounts SET balance = balance + {amount} WHERE id = {payee}")
    if failing_shard == SHARD:
        raise ValueError("as asked")
    if NAME == "flaky" and random.randrange(40) == 0:
        raise RuntimeError("by chance")
    return b"paid"


def connect() -> Any:
    if URL.startswith("sqlite:"):
        return sqlite3.connect(URL.removeprefix("sqlite:"))
    import psycopg

    return psycopg.connect(URL)


servers, key = os.environ["ORDAIN_SERVERS"], os.environ["ORDAIN_KEY"]
ordain.serve(servers, key, SHARD, connect(), transfer, replica=NAME, speculate=SPECULATE)
