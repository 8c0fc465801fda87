"""With many calls in flight, a shop and a bank agree with a serial execution, while their replicas are killed."""

import contextlib
import os
import random
import subprocess
import sys
import uuid
from pathlib import Path

import databases
import ordain
import pytest
from harness import wait_for

BUSINESS = Path(__file__).parent / "business.py"
REPLICAS = [(shard, name) for shard in (1, 2) for name in "ab"]
CALLS, KILL_EVERY, ACCOUNTS, OPENING_BALANCE = 400, 60, 20, 300


class Serial:
    """What each caller is told, and what the shards store. It shares no code with the replicas."""

    def __init__(self):
        self.calls, self.told, self.sold = [], [], []
        self.entries = {1: [], 2: []}
        self.balances = {shard: [OPENING_BALANCE] * ACCOUNTS for shard in (1, 2)}

    def book(self, shard, account, amount):
        self.balances[shard][account] -= amount
        self.entries[shard].append((account, amount))

    def shop(self, dice):
        customer, seat = dice.randrange(ACCOUNTS), dice.randrange(4 * CALLS)
        self.calls.append(([1, 2], f"{customer} {seat}"))
        price = 20 + len(self.sold) % 7
        if any(seat == taken for taken, _, _ in self.sold):
            return "sold_out"
        if price > self.balances[2][customer]:
            return f"short_by {price - self.balances[2][customer]}"
        self.sold.append((seat, customer, price))
        self.book(2, customer, price)
        return "done"

    def bank(self, dice):
        payer, payee = dice.sample(range(ACCOUNTS), 2)
        amount = dice.randint(1, 150)
        paying, receiving = 1 + payer % 2, 1 + payee % 2
        self.calls.append(({paying, receiving}, f"{payer} {payee} {amount}"))
        if amount > self.balances[paying][payer]:
            return f"short_by {amount - self.balances[paying][payer]}"
        self.book(paying, payer, amount)
        self.book(receiving, payee, -amount)
        return "done"

    def tables(self, shard):
        def numbered(rows, first):
            return ["|".join(map(str, [number, *row])) for number, row in enumerate(rows, first)]

        return {
            "accounts": numbered(([balance] for balance in self.balances[shard]), 0),
            "entries": numbered(self.entries[shard], 1),
            "sold": numbered(self.sold if shard == 1 else [], 1),
        }


def create(server, database):
    server.create(database)
    accounts = ", ".join(f"({account}, {OPENING_BALANCE})" for account in range(ACCOUNTS))
    key = "REFERENCES accounts DEFERRABLE INITIALLY DEFERRED"
    server.run(database, "CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance INTEGER)")
    server.run(database, f"INSERT INTO accounts VALUES {accounts}")
    server.run(database, f"CREATE TABLE entries (id {server.numbered}, account INTEGER {key}, amount INTEGER)")
    server.run(database, f"CREATE TABLE sold (id {server.numbered}, seat INTEGER, customer INTEGER, price INTEGER)")


@pytest.mark.parametrize("kind", ["sqlite", "postgres"])
@pytest.mark.parametrize(
    ("business", "manner"), [("shop", "speculate"), ("shop", "wait"), ("bank", "speculate"), ("bank", "wait")]
)
def test_seats_and_money_are_kept_through_kills(cluster, kind, business, manner):
    env = os.environ | {"ORDAIN_SERVERS": ",".join(cluster.address[0]), "ORDAIN_KEY": cluster.address[1]}
    dice = random.Random(1)
    serial = Serial()
    expected = [getattr(serial, business)(dice) for _ in range(CALLS)]
    assert {"done", "short_by"} <= {text.split()[0] for text in expected}

    with contextlib.ExitStack() as stack:
        server = stack.enter_context(getattr(databases, kind)())

        def start(shard, name):
            command = [sys.executable, BUSINESS, business, str(shard), name, server.url(f"{name}{shard}"), manner]
            process = stack.enter_context(subprocess.Popen(command, env=env))
            stack.callback(process.kill)
            return process

        for shard, name in REPLICAS:
            create(server, f"{name}{shard}")
        replicas = {it: start(*it) for it in REPLICAS}
        client = stack.enter_context(ordain.Client(*cluster.address, timeout=120, in_order=True, in_flight_max=50))
        told = {}
        for reply in client.call_many((uuid.uuid4(), shards, data.encode()) for shards, data in serial.calls):
            told[reply.user] = str(reply.error or "done")
            # At times, both replicas of a shard are killed.
            for victim in dice.sample(REPLICAS, 2) if len(told) % KILL_EVERY == 0 else []:
                assert replicas[victim].poll() is None, f"replica {victim} has stopped"
                replicas[victim].kill()
                replicas[victim].wait()
                replicas[victim] = start(*victim)
        assert told == dict(enumerate(expected))

        def is_level(shard, name):
            assert replicas[shard, name].poll() is None, f"replica {name} of shard {shard} has stopped"
            tables = serial.tables(shard).items()
            return all(server.run(f"{name}{shard}", f"SELECT * FROM {it} ORDER BY id") == rows for it, rows in tables)

        wait_for("all replicas have all seats and money", lambda: all(is_level(*it) for it in REPLICAS))
