"""A replica of a shop or a bank, on either database: business.py shop|bank SHARD NAME URL speculate|wait."""

import os
import sqlite3
import sys

import ordain
import psycopg

business, shard, name, url, manner = sys.argv[1:]
SHARD = int(shard)


def charge(db, account, amount):
    db.execute(f"UPDATE accounts SET balance = balance - {amount} WHERE id = {account} RETURNING balance")
    [(balance,)] = db.fetchall()
    if balance < 0:
        raise ordain.Declined(f"short_by {-balance}")
    db.execute(f"INSERT INTO entries (account, amount) VALUES ({account}, {amount})")


def shop(db, call):
    customer, seat = map(int, call.data.split())
    if SHARD == 2:
        return charge(db, customer, int(call.verdict_of(1)))
    if db.execute(f"SELECT 1 FROM sold WHERE seat = {seat}").fetchall():
        raise ordain.Declined("sold_out")
    price = 20 + db.execute("SELECT count(*) FROM sold").fetchall()[0][0] % 7
    db.execute(f"INSERT INTO sold (seat, customer, price) VALUES ({seat}, {customer}, {price})")
    call.give_verdict(b"%d" % price)


def bank(db, call):
    payer, payee, amount = map(int, call.data.split())
    for account, charged in (payer, amount), (payee, -amount):
        if 1 + account % 2 == SHARD:
            charge(db, account, charged)


db = sqlite3.connect(url.removeprefix("sqlite:")) if url.startswith("sqlite:") else psycopg.connect(url)
cluster = os.environ["ORDAIN_SERVERS"], os.environ["ORDAIN_KEY"]
function = {"shop": shop, "bank": bank}[business]
ordain.serve(*cluster, SHARD, db, function, replica=name, speculate=manner == "speculate")
