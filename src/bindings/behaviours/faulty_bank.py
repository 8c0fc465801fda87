"""Checks that a language's bank keeps its total through kills, exceptions, and a replica that lacks a table.

Usage: `faulty_bank.py sqlite|postgres speculate|wait PROGRAM...`, with a cluster in the environment. PROGRAM is like
`bank.py`.

Replicas `a` and `b` are healthy, `flaky` raises by chance, and `unmigrated` has no table `audit` until the end.
"""

import contextlib
import os
import random
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import NamedTuple

import databases
from harness import wait_for

COUNT = 150
KILL_EVERY = 30
ACCOUNTS = 8
OPENING_BALANCE = 100
# The classes of the exceptions for a transfer that asks to fail, and for one that overdraws an account.
CALLERS_MISTAKES = ["ValueError", "IllegalArgumentException", "IntegrityError", "CheckViolation", "ArithmeticException"]


class Transfer(NamedTuple):
    number: int
    payer: int
    payee: int
    amount: int
    failing_shard: int

    def shards(self) -> set[int]:
        return {1 + self.payer % 2, 1 + self.payee % 2}


def ordain(*words: str) -> "subprocess.CompletedProcess[str]":
    return subprocess.run([os.environ["ORDAIN"], *words], capture_output=True, text=True, check=False)


def is_paid(transfer: Transfer) -> bool:
    shards = ",".join(map(str, transfer.shards()))
    told = ordain("call", "--timeout=120s", "--participants", shards, "--data", " ".join(map(str, transfer)))
    # No replica's own fault may be the reason.
    assert told.returncode == 0 or any(name in told.stderr for name in CALLERS_MISTAKES), told.stderr
    return told.returncode == 0


class Replica:
    def __init__(self, server: databases.Sqlite | databases.Postgres, shard: int, name: str) -> None:
        self.server = server
        self.shard = shard
        self.name = name
        self.database = f"{name}{shard}"
        self.accounts = range(shard - 1, ACCOUNTS, 2)
        self.log = tempfile.TemporaryFile("a+")  # noqa: SIM115 - It lasts as long as the program.
        server.create(self.database)
        self.sql("CREATE TABLE accounts (id INTEGER, balance INTEGER CONSTRAINT overdrawn CHECK (balance >= 0))")
        self.sql("INSERT INTO accounts VALUES " + ", ".join(f"({it}, {OPENING_BALANCE})" for it in self.accounts))
        if name != "unmigrated":
            self.migrate()
        self.start()

    def sql(self, statement: str) -> list[str]:
        return self.server.run(self.database, statement)

    def migrate(self) -> None:
        self.sql(f"CREATE TABLE audit (id {self.server.numbered}, transfer INTEGER)")

    def start(self) -> None:
        command = [*sys.argv[3:], str(self.shard), self.name, self.server.url(self.database), sys.argv[2]]
        self.process = subprocess.Popen(command, stderr=self.log)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def keep_running(self) -> None:
        if self.process.poll() is not None:
            self.log.seek(0)
            assert self.name == "flaky", f"{self.database} has stopped: {self.log.read()[-3000:]}"
            self.start()

    def has_applied(self, count: int) -> bool:
        self.keep_running()
        return int(self.sql("SELECT count(*) FROM audit")[0]) >= count


def check(replicas: list[Replica], paid: list[Transfer]) -> None:
    """Each replica has exactly the transfers whose callers were told so, numbered alike and without gaps."""
    balances = [OPENING_BALANCE] * ACCOUNTS
    for transfer in paid:
        balances[transfer.payer] -= transfer.amount
        balances[transfer.payee] += transfer.amount
    audits: dict[int, list[str]] = {}
    for replica in replicas:
        own = [transfer.number for transfer in paid if replica.shard in transfer.shards()]
        wait_for(f"{replica.database} has caught up", partial(replica.has_applied, len(own)))
        audit = replica.sql("SELECT transfer FROM audit ORDER BY id")
        assert audit == audits.setdefault(replica.shard, audit)
        assert sorted(map(int, audit)) == own
        assert replica.sql("SELECT max(id) FROM audit") == [str(len(own))]
        assert replica.sql("SELECT balance FROM accounts ORDER BY id") == [str(balances[it]) for it in replica.accounts]


def main(stack: contextlib.ExitStack) -> None:
    server = stack.enter_context(getattr(databases, sys.argv[1])())
    pool = ThreadPoolExecutor(6)
    stack.callback(pool.shutdown, wait=False, cancel_futures=True)

    def start(shard: int, name: str) -> Replica:
        replica = Replica(server, shard, name)
        stack.callback(replica.kill)
        return replica

    # The replicas `a` are never killed, and answer before the others start, so each fault has a healthy peer.
    steady = [start(1, "a"), start(2, "a")]
    paid = [Transfer(0, 0, 1, 1, 0)]
    assert is_paid(paid[0])
    victims = [start(1, "b"), start(2, "flaky")]
    unmigrated = start(1, "unmigrated")
    dice = random.Random(1)
    for first in range(1, COUNT, KILL_EVERY):
        transfers = []
        for number in range(first, first + KILL_EVERY):
            payer, payee = dice.sample(range(ACCOUNTS), 2)
            transfers.append(Transfer(number, payer, payee, dice.randint(1, 80), dice.randrange(12)))
        for transfer, was_paid in zip(transfers, pool.map(is_paid, transfers), strict=True):
            if was_paid:
                assert transfer.failing_shard not in transfer.shards()
                paid.append(transfer)
            if transfer.number == first + KILL_EVERY // 2:
                victim = victims[first // KILL_EVERY % 2]
                victim.keep_running()
                victim.kill()
                victim.start()
        check(steady + victims, paid)
    assert COUNT // 3 < len(paid) < COUNT

    wait_for("the replica without the table has stopped", unmigrated.process.poll)
    status = ordain("status", "--check")
    assert status.returncode != 0 and "unmigrated" in status.stdout + status.stderr, status
    unmigrated.migrate()
    unmigrated.start()
    check([*steady, unmigrated], paid)
    print(f"{len(paid)} transfers were paid, and all replicas on {sys.argv[1]} have exactly those")


if __name__ == "__main__":
    with contextlib.ExitStack() as stack:
        main(stack)
