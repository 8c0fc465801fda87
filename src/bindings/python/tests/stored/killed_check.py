"""Upgrades a bank that `killed_sample` has left, and checks that no call is lost, repeated or split (R-OLD-VOTES)."""

import contextlib
import json
import random
import sys
import time
from pathlib import Path

import databases
import killed_sample
import ordain
import samples
from harness import wait_for
from killed_sample import CALLS_PER_BURST, OPENING_BALANCE, REPLICAS, SHARDS, Replicas


def transfers(files: databases.Sqlite, name: str, shard: int) -> list[str]:
    return files.run(f"{name}{shard}", "SELECT * FROM transfers ORDER BY rowid")


def upgrade(folder: Path, manner: str, seed: int, released_python: str | None = None) -> None:
    """Starts the replicas in a random order. With `released_python`, a shard runs old replicas until its turn."""
    dice = random.Random(seed)
    files = databases.Sqlite(folder)
    expected = json.loads((folder / "expected.json").read_text())
    ordered = expected["ordered"]
    stored = {replica: transfers(files, *replica) for replica in REPLICAS}
    with (
        samples.server(folder, *expected["settings"]) as cluster,
        ordain.Client(*cluster, timeout=120) as client,
        contextlib.closing(Replicas(cluster, folder, manner)) as replicas,
    ):
        waiting = set(SHARDS)
        if released_python:
            for name, shard in REPLICAS:
                replicas.start(name, shard, released_python)
            killed_sample.send(client, manner, range(ordered + 1, ordered + 10 * CALLS_PER_BURST + 1))
            ordered += 10 * CALLS_PER_BURST
        for name, shard in dice.sample(REPLICAS, len(REPLICAS)):
            if shard in waiting:
                waiting.remove(shard)
                for peer in "ab":
                    replicas.kill(peer, shard)
            # The first start is killed at any point of its upgrade.
            for _ in range(2):
                replicas.start(name, shard, sys.executable)
                time.sleep(dice.uniform(0, 0.4))

        # The repeats get the results of their originals, which the servers may have forgotten.
        results = call_all(client, manner, ordered + CALLS_PER_BURST)
        for shard in SHARDS:
            killed_sample.create(files, f"empty{shard}")
            for name in "copy", "empty":
                replicas.start(name, shard)

        def has_all_successes(name: str, shard: int) -> bool:
            assert replicas.processes[name, shard].poll() is None, f"the replica {name} of shard {shard} has stopped"
            named = [number for number in results if shard in killed_sample.request(manner, number)[1]]
            return sorted(int(row.split("|")[0]) for row in transfers(files, name, shard)) == named

        wait_for("all replicas have all calls", lambda: all(has_all_successes(*it) for it in replicas.processes))

    for name, shard in [(name, shard) for name in ("a", "b", "copy", "empty") for shard in SHARDS]:
        rows = transfers(files, name, shard)
        assert rows == transfers(files, "a", shard)
        before = stored.get((name, shard), [])
        assert rows[: len(before)] == before
        for number, payer, _, balance in (map(int, row.split("|")) for row in rows):
            assert payer != shard or results[number] == balance
    balances = [int(files.run(f"a{shard}", "SELECT balance FROM account")[0]) for shard in SHARDS]
    assert sum(balances) == len(SHARDS) * OPENING_BALANCE


def call_all(client: ordain.Client, manner: str, last: int) -> dict[int, int]:
    """The payer's new balance, for each call up to `last` that succeeds."""
    results = {}
    for reply in client.call_many(killed_sample.request(manner, number) for number in range(1, last + 1)):
        with contextlib.suppress(ordain.DeclinedError):
            results[reply.tx.int] = int(reply.result())
    assert len(results) > last // 4
    return dict(sorted(results.items()))
