"""Declines and verdicts, and the ticket shop that uses both."""

import asyncio
import contextlib
import os
import random
import re
import sqlite3
import subprocess
import sys
import uuid
from pathlib import Path

import ordain
import pytest
from conftest import replica
from harness import wait_for

SHOP = Path(__file__).parents[1] / "examples/shop.py"
REPLICAS = [(shard, name) for shard in "12" for name in "ab"]


def serial(orders):
    """What each buyer is told, and the tables of both shards. It shares no code with the example."""
    told, sold, wallets = [], {}, {}
    for customer, seat in orders:
        price = 20 + len(sold)
        left = wallets.get(customer, 200) - price
        if seat in sold:
            told.append("sold_out")
        elif left < 0:
            told.append(f"short_by {-left}")
        else:
            sold[seat] = (seat, customer, price)
            wallets[customer] = left
            told.append(f"booked, {left} left")
    return told, {"1": sorted(sold.values()), "2": sorted(wallets.items())}


def stored(file, table):
    with contextlib.closing(sqlite3.connect(file)) as db, contextlib.suppress(sqlite3.OperationalError):
        return sorted(db.execute(f"SELECT * FROM {table}"))


def test_the_shop_keeps_seats_and_money_through_kills(cluster, tmp_path):
    env = os.environ | {"ORDAIN_SERVERS": ",".join(cluster.address[0]), "ORDAIN_KEY": cluster.address[1]}
    dice = random.Random(1)
    orders = [(f"customer{dice.randrange(20)}", dice.randrange(120)) for _ in range(200)]
    expected, tables = serial(orders)
    assert {text.split()[0] for text in expected} == {"booked,", "sold_out", "short_by"}

    with contextlib.ExitStack() as stack:

        def start(*words, **pipes):
            process = subprocess.Popen([sys.executable, SHOP, *words], cwd=tmp_path, env=env, text=True, **pipes)
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        replicas = {it: start("replica", *it) for it in REPLICAS}
        buyer = start("buy", stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        buyer.stdin.writelines(f"{customer} {seat}\n" for customer, seat in orders)
        buyer.stdin.close()
        told = []
        for line in buyer.stdout:
            told.append(line.strip())
            # The buyer's next call is in flight by now. At times, both replicas of a shard are killed.
            for victim in dice.sample(REPLICAS, 2) if len(told) % 25 == 0 else []:
                assert replicas[victim].poll() is None, f"replica {victim} has stopped"
                replicas[victim].kill()
                replicas[victim].wait()
                replicas[victim] = start("replica", *victim)
        assert told == expected

        def are_level():
            names = {"1": "sold", "2": "wallets"}
            return all(stored(tmp_path / f"{it}-{name}.db", names[it]) == tables[it] for it, name in REPLICAS)

        wait_for("all replicas have all seats and money", are_level)


def test_the_shop_of_the_manual_is_that_of_the_example():
    page = (SHOP.parents[4] / "docs/develop/services.md").read_text()
    (block,) = [it for it in re.findall(r"```python\n(.*?)```", page, re.DOTALL) if "def buy" in it]
    assert block in SHOP.read_text()


def test_a_decline_is_undone_runs_once_and_logs_nothing(cluster, connect, caplog):
    runs = []

    def sell(db, call):
        runs.append(call.data)
        db.execute("INSERT INTO seen VALUES (1)")
        if call.data == b"twice":
            try:
                db.execute("INSERT INTO seen VALUES (NULL)")
            except db.connection.IntegrityError:
                raise ordain.Declined("no seat") from None
        if call.data != b"count":
            raise ordain.Declined(call.data.decode())
        return b"%d" % db.execute("SELECT count(*) FROM seen").fetchone()

    texts = {b"sold out": "sold out", b"": "", b"twice": "no seat", "é".encode() * 512: "é" * 500}
    ids = {data: uuid.uuid4() for data in texts}
    with ordain.Client(*cluster.address, timeout=60) as client:
        for count in b"1", b"2":
            with replica(cluster, connect(), sell) as served:
                for data, text in texts.items():
                    with pytest.raises(ordain.DeclinedError) as declined:
                        client.call(ids[data], [1], data)
                    assert (str(declined.value), declined.value.name, declined.value.retry) == (text, "declined", False)
                    assert isinstance(declined.value, ordain.FailedError) and declined.value.participant == 1
                assert client.call(uuid.uuid4(), [1], b"count") == count
            assert served.result() is None
    assert runs.count(b"sold out") == 1
    assert "function failed" not in caplog.text


def test_a_decline_does_not_hide_a_fault_of_the_database(cluster, connect):
    def sell(db, call):
        raise ordain.Declined("no seat") from sqlite3.OperationalError("database is locked")

    with ordain.Client(*cluster.address, timeout=60) as client:
        client.send(uuid.uuid4(), [1], b"x")
    with pytest.raises(ordain.StoreError):
        ordain.serve(*cluster.address, 1, connect(), sell, replica="a")


def test_a_shard_passes_a_verdict_to_a_later_one(cluster, connect):
    def quote(db, call):
        if call.data != b"none":
            call.give_verdict(bytes(int(call.data)))
        return b"quoted"

    def pay(db, call):
        db.execute("INSERT INTO seen VALUES (1)")
        return call.verdict_of(2)

    async def call_all(data):
        async with ordain.AsyncClient(*cluster.address, timeout=60) as client:
            return await client.call_all(uuid.uuid4(), [2, 1], data)

    with (
        contextlib.closing(sqlite3.connect(":memory:", check_same_thread=False)) as prices,
        ordain.Client(*cluster.address, timeout=60) as client,
        replica(cluster, prices, quote, participant=2),
        replica(cluster, connect(), pay),
    ):
        assert client.call_all(uuid.uuid4(), [2, 1], b"8192") == {2: b"quoted", 1: bytes(8192)}
        assert asyncio.run(call_all(b"0")) == {2: b"quoted", 1: b""}
        with pytest.raises(ordain.FailedError, match="8193 bytes; at most 8192"):
            client.call_all(uuid.uuid4(), [2, 1], b"8193")
        with pytest.raises(ordain.FailedError, match="participant 2 gives no verdict"):
            client.call_all(uuid.uuid4(), [2, 1], b"none")
        with pytest.raises(ordain.FailedError, match="name participant 2 before 1"):
            client.call(uuid.uuid4(), [1, 2], b"120")
    assert connect().execute("SELECT count(*) FROM seen").fetchone() == (2,)
