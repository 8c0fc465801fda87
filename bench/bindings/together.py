"""Measures the cases of the benchmark `together` on one kind of database, and prints their rates as JSON.

Arguments: `sqlite` or `postgres`, the servers, a key file, the number of rounds, and the seconds of a turn.
In each round, every case has a turn, and on PostgreSQL two-phase commit follows with the same load. It fails unless
every balance is in the end what the callers were told.
"""

import contextlib
import itertools
import json
import subprocess
import sys
import time
import uuid
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import accounts
import ordain
import two_phase
from accounts import NO_SHARD, Transfer
from loads import Books, Load

sys.path.append(str(Path(__file__).resolve().parents[2] / "src/bindings/behaviours"))
import databases

HOT_ACCOUNTS = 3
WARM_UP_SECONDS = 0.5
SHARD_IDS = itertools.count(1)


@dataclass(frozen=True)
class Case:
    name: str
    load: Load

    def has_baseline(self) -> bool:
        return self.load.shards > 1 and not self.load.has_verdict


CASES = [
    Case("one shard", Load(shards=1)),
    Case("one shard, 5 % declined", Load(shards=1, declined_share=0.05)),
    Case("one shard, one call at a time", Load(shards=1, in_flight=1)),
    Case("two shards", Load()),
    Case("two shards, 5 % declined", Load(declined_share=0.05)),
    Case("two shards, 30 % declined", Load(declined_share=0.3)),
    Case("two shards, hot accounts", Load(accounts=HOT_ACCOUNTS)),
    Case("two shards, one call at a time", Load(in_flight=1)),
    Case("a verdict", Load(has_verdict=True)),
    Case("a verdict, 5 % declined", Load(has_verdict=True, declined_share=0.05)),
    Case("four shards", Load(shards=4)),
    Case("four shards, 5 % declined", Load(shards=4, declined_share=0.05)),
]


class Bank:
    """Shards with one replica each, which several cases share."""

    def __init__(self, stack: contextlib.ExitStack, cluster: tuple[str, str], server: Any, shards: int) -> None:
        self._cluster = cluster
        self._books = Books()
        self._shards = list(itertools.islice(SHARD_IDS, shards))
        self._urls = {shard: accounts.create(server, f"shard{shard}") for shard in self._shards}
        for shard, url in self._urls.items():
            command = [sys.executable, "-B", accounts.__file__, *cluster, url, str(shard)]
            replica = stack.enter_context(subprocess.Popen(command))
            stack.callback(replica.kill)

    @staticmethod
    def _named_by(transfer: Transfer) -> list[int]:
        if transfer.payee_shard == NO_SHARD:
            return [transfer.payer_shard]
        if transfer.has_verdict:
            return [transfer.payee_shard, transfer.payer_shard]
        return [transfer.payer_shard, transfer.payee_shard]

    def rate(self, case: Case, seconds: float) -> float:
        """Sends calls for so long, and waits for their results. Returns the calls per second, declined or not."""
        transfers: list[Transfer] = []

        def calls() -> Iterator[tuple[uuid.UUID, list[int], bytes]]:
            while time.monotonic() < begun + seconds:
                transfer = case.load.draw(self._shards)
                transfers.append(transfer)
                yield uuid.uuid4(), self._named_by(transfer), transfer.encode()

        declined = set()
        with ordain.Client(*self._cluster, timeout=60, in_flight_max=case.load.in_flight) as client:
            # Connecting is not measured, and neither is a shard that is still busy with the last turn's calls.
            self._wait_applied(client)
            begun = time.monotonic()
            for reply in client.call_many(calls(), in_order=False):
                if isinstance(reply.error, ordain.DeclinedError):
                    declined.add(reply.user)
                elif reply.error:
                    raise reply.error
            took = time.monotonic() - begun
        for number, transfer in enumerate(transfers):
            self._books.enter(transfer, is_declined=number in declined)
        return len(transfers) / took

    def _wait_applied(self, client: ordain.Client) -> None:
        """Has every shard answer a call that moves no money."""
        client.call_all(uuid.uuid4(), self._shards, Transfer(NO_SHARD, 0, NO_SHARD, 0, 0, False).encode())

    def check_money(self) -> None:
        with ordain.Client(*self._cluster, timeout=60) as client:
            self._wait_applied(client)
        for shard, url in self._urls.items():
            with contextlib.closing(accounts.connect(url)) as db:
                self._books.check(shard, db)


def measure(server: Any, cluster: tuple[str, str], rounds: int, seconds: float) -> list[dict[str, Any]]:
    rates: dict[Case, list[float]] = {case: [] for case in CASES}
    baselines: dict[Load, list[float]] = {}
    with contextlib.ExitStack() as stack:
        sizes = dict.fromkeys(case.load.shards for case in CASES)
        banks = {size: Bank(stack, cluster, server, size) for size in sizes}
        for size, bank in banks.items():
            bank.rate(Case("warm-up", Load(shards=size)), WARM_UP_SECONDS)
        coordinator = two_phase.Coordinator(stack, server) if isinstance(server, databases.Postgres) else None
        if coordinator:
            coordinator.best_rate(Load(shards=two_phase.SHARDS), WARM_UP_SECONDS)
            baselines = {case.load: [] for case in CASES if case.has_baseline()}

        for finished_rounds in range(rounds):
            for case in CASES:
                rates[case].append(banks[case.load.shards].rate(case, seconds))
                # Cases with the same load share one turn of the baseline in each round.
                if coordinator and case.has_baseline() and len(baselines[case.load]) == finished_rounds:
                    baselines[case.load].append(coordinator.best_rate(case.load, seconds))

        for bank in banks.values():
            bank.check_money()
        if coordinator:
            coordinator.check_money()
    return [
        {
            "name": case.name,
            "per_s": rates[case],
            "two_phase_per_s": baselines.get(case.load, []) if case.has_baseline() else [],
        }
        for case in CASES
    ]


def main(kind: str, servers: str, key: str, rounds: str, seconds: str) -> None:
    database: Any
    if kind == "sqlite":
        database = databases.sqlite()
    else:
        database = databases.postgres(fsync="on", prepared_max=two_phase.PREPARED_MAX)
    with database as server:
        print(json.dumps(measure(server, (servers, key), int(rounds), float(seconds))))


if __name__ == "__main__":
    main(*sys.argv[1:])
