"""Writes a release's samples `killed/MANNER`: a bank of three shards whose replicas were killed under load.

Each shard has the replicas `a` and `b`, which were killed at different calls, and `copy`, an earlier copy of `b`. The
server keeps all calls. This file runs with the package of every release since 4dee3dd9.
"""

import contextlib
import json
import os
import random
import sqlite3
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import databases
import ordain
import samples

SHARDS = [1, 2, 3]
REPLICAS = [(name, shard) for name in "ab" for shard in SHARDS]
OPENING_BALANCE = 100
# `alone` has only calls to one shard. In `separate`, the shards of a call commit without each other.
MANNERS = ["alone", "separate", "together", "speculate"]
CALLS_PER_BURST = 40
REPLICA = "import sys, killed_sample; killed_sample.serve(*sys.argv[1:])"


def is_atomic(manner: str) -> bool:
    return manner in ("together", "speculate")


def transfer(manner: str, shard: int, db: Any, call: ordain.Call) -> bytes:
    """Moves money from the first shard to the last, and returns the balance. It may decline only if that is atomic."""
    number, payer, payee, amount = json.loads(call.data)
    may_decline = is_atomic(manner) or payer == payee
    (balance,) = db.execute("SELECT balance FROM account").fetchall()[0]
    if may_decline and (amount > balance if shard == payer else number % 11 == 0):
        raise ordain.Declined("no")
    if is_atomic(manner) and payer != payee:
        if shard == payer:
            call.give_verdict(b"%d" % (balance % 7))
        # The fee depends on the payer's state, so only the verdict tells the payee of it.
        amount += balance % 7 if shard == payer else int(call.verdict_of(payer))
    balance += amount * ((shard == payee) - (shard == payer))
    db.execute(f"UPDATE account SET balance = {balance}")
    db.execute(f"INSERT INTO transfers VALUES ({number}, {payer}, {payee}, {balance})")
    return b"%d" % balance


def request(manner: str, number: int) -> tuple[uuid.UUID, list[int], bytes]:
    dice = random.Random(number)
    # Only consecutive calls to the same shards share a window.
    payer, payee = dice.sample(random.Random(-(number // 10)).sample(SHARDS, 2), 2)
    if manner == "alone" or dice.random() < 0.3:
        payee = payer
    data = json.dumps([number, payer, payee, dice.randrange(120)]).encode()
    return uuid.UUID(int=number), list(dict.fromkeys([payer, payee])), data


def send(client: ordain.Client, manner: str, numbers: Iterable[int]) -> None:
    for sent in client.send_many(request(manner, number) for number in numbers):
        sent.result()


def create(files: databases.Sqlite, name: str) -> None:
    files.create(name)
    files.run(name, f"CREATE TABLE account AS SELECT {OPENING_BALANCE} AS balance")
    files.run(name, "CREATE TABLE transfers (number, payer, payee, balance)")


def serve(server: str, key: str, url: str, name: str, shard: str, manner: str) -> None:
    options: dict[str, Any] = {"together": SHARDS, "speculate": manner == "speculate"} if is_atomic(manner) else {}
    function = partial(transfer, manner, int(shard))
    db = samples.connect(url)
    ordain.serve(server, key, int(shard), db, function, replica=name, keep_results=samples.KEEP_RESULTS, **options)


class Replicas:
    """The processes of a bank's replicas, by their names and shards."""

    def __init__(self, cluster: samples.Cluster, folder: Path, manner: str) -> None:
        self.cluster = cluster
        self.files = databases.Sqlite(folder)
        self.manner = manner
        self.processes: dict[tuple[str, int], subprocess.Popen[bytes]] = {}

    def start(self, name: str, shard: int, python: str = sys.executable) -> None:
        self.kill(name, shard)
        words = [*self.cluster, self.files.url(f"{name}{shard}"), name, str(shard), self.manner]
        self.processes[name, shard] = subprocess.Popen([python, "-c", REPLICA, *words], env=environment())

    def kill(self, name: str, shard: int) -> None:
        if process := self.processes.pop((name, shard), None):
            process.kill()
            process.wait()

    def close(self) -> None:
        for name, shard in list(self.processes):
            self.kill(name, shard)


def environment() -> dict[str, str]:
    """Lets another Python import this file."""
    folders = [str(Path(str(module.__file__)).parent) for module in (samples, databases)]
    return os.environ | {"PYTHONPATH": os.pathsep.join(folders)}


def bursts() -> Iterator[range]:
    first = 1
    while True:
        yield range(first, first + CALLS_PER_BURST)
        first += CALLS_PER_BURST


def run_and_kill(folder: Path, manner: str, seed: int) -> None:
    """Leaves the cluster and the databases in `folder`, with the server's settings and the number of calls."""
    dice = random.Random(seed)
    # Cursors for later replicas make the others keep their votes. Without them, only retention does.
    cursors, settings = (["copy", "empty"], []) if seed % 2 else ([], ["ledger.retain_entries=100000"])
    samples.init(folder)
    with (
        samples.server(folder, *settings) as cluster,
        ordain.Client(*cluster, timeout=120) as client,
        contextlib.closing(Replicas(cluster, folder, manner)) as replicas,
    ):
        for shard in SHARDS:
            for name in "a", "b", *cursors:
                samples.run(folder, f"participant add {shard} --cursor {name} --timeout 60s --config ordain.toml")
        for name, shard in REPLICAS:
            create(replicas.files, f"{name}{shard}")
            replicas.start(name, shard)
        numbers = bursts()
        for _ in range(3):
            for reply in client.call_many(request(manner, number) for number in next(numbers)):
                with contextlib.suppress(ordain.DeclinedError):
                    reply.result()
        for shard in SHARDS:
            with (
                contextlib.closing(sqlite3.connect(folder / f"b{shard}")) as original,
                contextlib.closing(sqlite3.connect(folder / f"copy{shard}")) as copy,
            ):
                original.backup(copy)
        for name, shard in dice.sample(REPLICAS, len(REPLICAS)):
            burst = next(numbers)
            send(client, manner, burst)
            time.sleep(dice.choice([0, 0.005, 0.02, 0.1]))
            replicas.kill(name, shard)
    (folder / "expected.json").write_text(json.dumps({"settings": settings, "ordered": burst[-1]}))


def write(commit: str, manner: str) -> None:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        run_and_kill(folder, manner, seed=1 + MANNERS.index(manner))
        for log in folder.glob("*-wal"):
            databases.Sqlite(folder).run(log.name.removesuffix("-wal"), "VACUUM")
        samples.pack(folder, commit, f"killed/{manner}")


if __name__ == "__main__":
    for manner in MANNERS:
        write(sys.argv[1], manner)
