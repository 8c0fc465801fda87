"""The baseline of the benchmark `together`: the same transfers by PostgreSQL's two-phase commit.

The coordinator logs no decision and has no replica, which favours this side.
"""

import contextlib
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import accounts
import ordain
from accounts import Transfer
from loads import Books, Load

# Each load runs with each of these numbers of threads, and the best rate counts.
THREADS = (2, 8)
SHARDS = 4
PREPARED_MAX = 2 * max(THREADS)


def commit(dbs: dict[int, Any], transfer: Transfer) -> None:
    """Commits at both shards, or rolls back and raises `Declined`."""
    name = uuid.uuid4().hex
    debit = transfer.payer_shard, transfer.payer, -transfer.amount
    credit = transfer.payee_shard, transfer.payee, transfer.amount
    begun = []
    try:
        # All threads lock the shards in the same order, so there is no deadlock.
        for shard, account, amount in sorted([debit, credit]):
            dbs[shard].tpc_begin(f"{name}-{shard}")
            begun.append(dbs[shard])
            accounts.add(dbs[shard].cursor(), account, amount)
    except ordain.Declined:
        for db in begun:
            db.tpc_rollback()
        raise
    for db in begun:
        db.tpc_prepare()
    for db in begun:
        db.tpc_commit()


def transfer_until(end: float, dbs: dict[int, Any], load: Load) -> list[tuple[Transfer, bool]]:
    """Returns each transfer, and whether it was declined."""
    shards = list(dbs)[: load.shards]
    answers = []
    while time.monotonic() < end:
        transfer = load.draw(shards)
        try:
            commit(dbs, transfer)
            answers.append((transfer, False))
        except ordain.Declined:
            answers.append((transfer, True))
    return answers


class Coordinator:
    def __init__(self, stack: contextlib.ExitStack, server: Any) -> None:
        urls = {shard: accounts.create(server, f"two_phase{shard}") for shard in range(1, SHARDS + 1)}
        self._books = Books()
        # Each thread has a connection to each shard.
        self._connections = [
            {shard: stack.enter_context(contextlib.closing(accounts.connect(url))) for shard, url in urls.items()}
            for _ in range(max(THREADS))
        ]

    def best_rate(self, load: Load, seconds: float) -> float:
        choices = (1,) if load.in_flight == 1 else THREADS
        return max(self._rate(load, threads, seconds) for threads in choices)

    def _rate(self, load: Load, threads: int, seconds: float) -> float:
        begun = time.monotonic()
        with ThreadPoolExecutor(threads) as pool:
            workers = [pool.submit(transfer_until, begun + seconds, dbs, load) for dbs in self._connections[:threads]]
        took = time.monotonic() - begun
        answers = [answer for worker in workers for answer in worker.result()]
        for transfer, is_declined in answers:
            self._books.enter(transfer, is_declined)
        return len(answers) / took

    def check_money(self) -> None:
        for shard, db in self._connections[0].items():
            self._books.check(shard, db)
