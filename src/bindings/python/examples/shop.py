"""A ticket shop on two shards. shop.py replica SHARD NAME; or shop.py buy, which reads lines of CUSTOMER SEAT."""

import json
import os
import sqlite3
import sys

import ordain

CLUSTER = os.environ["ORDAIN_SERVERS"], os.environ["ORDAIN_KEY"]
SEATS, WALLETS = 1, 2
TABLES = {
    SEATS: "CREATE TABLE IF NOT EXISTS sold (seat INTEGER PRIMARY KEY, customer TEXT, price INTEGER)",
    WALLETS: "CREATE TABLE IF NOT EXISTS wallets (customer TEXT PRIMARY KEY, balance INTEGER)",
}


def reserve(db: sqlite3.Cursor, seat: int, customer: str) -> int | None:
    """Returns the price, which rises with every seat that is sold, or None if this seat is taken."""
    price: int = 20 + db.execute("SELECT count(*) FROM sold").fetchone()[0]
    is_free = db.execute("INSERT OR IGNORE INTO sold VALUES (?, ?, ?)", (seat, customer, price)).rowcount
    return price if is_free else None


def charge(db: sqlite3.Cursor, customer: str, price: int) -> int:
    """Returns the new balance. Every wallet opens with 200."""
    db.execute("INSERT OR IGNORE INTO wallets VALUES (?, 200)", (customer,))
    db.execute("UPDATE wallets SET balance = balance - ? WHERE customer = ?", (price, customer))
    balance: int = db.execute("SELECT balance FROM wallets WHERE customer = ?", (customer,)).fetchone()[0]
    return balance


def buy(db: sqlite3.Cursor, call: ordain.Call) -> bytes:
    if [part.id for part in call.parts] != [SEATS, WALLETS]:
        raise ordain.Declined("bad_participants")
    order = json.loads(call.data)
    if call.participant == SEATS:
        price = reserve(db, order["seat"], order["customer"])
        if price is None:
            raise ordain.Declined("sold_out")
        call.give_verdict(b"%d" % price)
        return b"booked"
    balance = charge(db, order["customer"], int(call.verdict_of(SEATS)))
    if balance < 0:
        raise ordain.Declined(f"short_by {-balance}")
    return b"%d" % balance


def order_seat(client: ordain.Client, customer: str, seat: int) -> str:
    order = json.dumps({"customer": customer, "seat": seat}).encode()
    try:
        results = client.call_all(client.new_id(), [SEATS, WALLETS], order)
    except ordain.DeclinedError as decline:
        return str(decline)
    return f"{results[SEATS].decode()}, {int(results[WALLETS])} left"


match sys.argv[1:]:
    case "replica", shard, name:
        db = sqlite3.connect(f"{shard}-{name}.db")
        db.execute("PRAGMA journal_mode = WAL")
        db.execute(TABLES[int(shard)])
        # `together` is optional. It declines any call that names a service outside this shop.
        ordain.serve(*CLUSTER, int(shard), db, buy, replica=name, together=[SEATS, WALLETS])
    case ["buy"]:
        with ordain.Client(*CLUSTER, timeout=120) as client:
            for customer, seat in map(str.split, sys.stdin):
                print(order_seat(client, customer, int(seat)), flush=True)
    case _:
        sys.exit(__doc__)
