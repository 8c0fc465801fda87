"""The latest release runs a bank, and today's package goes on from there."""

import contextlib
import json
import os
import random
import subprocess
import sys
import uuid
from collections.abc import Iterator
from pathlib import Path

import killed_check
import killed_sample
import ordain
import pytest
import samples
import shards_sample
import upgrade_steps
from harness import wait_for
from killed_sample import Replicas

WRITER = """
import pathlib, sys, killed_sample
folder, manner, seed = sys.argv[1:]
killed_sample.run_and_kill(pathlib.Path(folder), manner, int(seed))
"""


def released_python() -> str:
    python = os.environ.get("ORDAIN_TEST_RELEASED_PYTHON")
    assert python, "set ORDAIN_TEST_RELEASED_PYTHON to what src/bindings/python/released prints"
    return python


def released_program() -> Path:
    program = samples.TESTS.parent / "target/releases" / samples.releases_since("4dee3dd9")[-1]
    assert program.exists(), "run .ci/releases"
    return program


@pytest.mark.parametrize("kind", ["production", "open"])
def test_the_steps_of_the_manual_upgrade_a_running_bank(tmp_path: Path, kind: str) -> None:
    script = [sys.executable, upgrade_steps.__file__, kind, str(released_program()), released_python()]
    subprocess.run(["unshare", "--net", *script], cwd=tmp_path, env=killed_sample.environment(), check=True)


@pytest.mark.parametrize("manner", killed_sample.MANNERS)
@pytest.mark.parametrize("is_rolling", [False, True])
def test_killed_replicas_of_the_latest_release_go_on_in_any_order(
    tmp_path: Path, manner: str, is_rolling: bool
) -> None:
    python = released_python()
    seed = random.randrange(1 << 32)
    print(f"seed {seed}")
    environment = killed_sample.environment() | {"ORDAIN": str(released_program())}
    subprocess.run([python, "-c", WRITER, tmp_path, manner, str(seed)], env=environment, check=True)
    killed_check.upgrade(tmp_path, manner, seed, python if is_rolling else None)


@contextlib.contextmanager
def old_bank(folder: Path, names: list[tuple[str, int]], *settings: str) -> Iterator[tuple[ordain.Client, Replicas]]:
    """Today's server, with replicas of the latest release that commit together."""
    samples.init(folder)
    with (
        samples.server(folder, *settings) as cluster,
        ordain.Client(*cluster, timeout=60) as client,
        contextlib.closing(Replicas(cluster, folder, "together")) as replicas,
    ):
        for name, shard in names:
            killed_sample.create(replicas.files, f"{name}{shard}")
            replicas.start(name, shard, released_python())
        wait_for("all replicas vote", lambda: len(shards_sample.vote_cursors(folder)) == len(names))
        yield client, replicas


def payment(number: int, payer: int, payee: int, amount: int = 0) -> tuple[uuid.UUID, list[int], bytes]:
    # The payee declines each multiple of 11.
    data = json.dumps([11 * number + 1, payer, payee, amount]).encode()
    return uuid.UUID(int=number), list(dict.fromkeys([payer, payee])), data


def count_transfers(replicas: Replicas, name: str, shard: int) -> int:
    return len(killed_check.transfers(replicas.files, name, shard))


def test_calls_that_a_shard_has_declined_without_a_dead_one_fail_there_too(tmp_path: Path) -> None:
    # That is more than the vetoes which the ledger keeps.
    declined = range(100, 120)
    with old_bank(tmp_path, [("a", 1), ("a", 2)]) as (client, replicas):
        client.call(*payment(1, 1, 2))
        replicas.kill("a", 2)
        for number in declined:
            # No old vote decides this call, so the next one is left to the ledger too.
            client.send(*payment(100 + number, 2, 2))
            client.send(*payment(number, 1, 2, amount=1000))
        client.call(*payment(2, 1, 1))

        replicas.start("a", 1)
        client.call(*payment(3, 1, 1))
        replicas.start("a", 2)
        client.call(*payment(4, 1, 2))
        wait_for("shard 2 has its own calls", lambda: count_transfers(replicas, "a", 2) == 2 + len(declined))


def test_a_replica_whose_old_votes_fill_their_backlog_makes_room(tmp_path: Path) -> None:
    names = [("b", 1), ("a", 1), ("a", 2)]
    with old_bank(tmp_path, names, "ledger.backlog=64KiB") as (_, replicas):
        replicas.kill("b", 1)
        calls = 0
        # A call takes less room than its votes, so those are refused first.
        with ordain.Client(*replicas.cluster, timeout=5) as impatient, pytest.raises(TimeoutError):
            for calls in range(1, 1000):
                impatient.call(*payment(calls, 1, 2))
        replicas.close()
        assert any(cursor["full"] for cursor in shards_sample.vote_cursors(tmp_path))
        for name, shard in names:
            replicas.start(name, shard)
        wait_for("all calls are applied", lambda: all(count_transfers(replicas, *it) == calls for it in names))


def test_a_store_goes_on_after_its_service_has_lost_all_old_votes(tmp_path: Path) -> None:
    with old_bank(tmp_path, [("a", 1)]) as (client, replicas):
        client.call(*payment(1, 1, 1))
        wait_for("the replica has voted", lambda: shards_sample.vote_cursors(tmp_path)[0]["last"] >= 2)
        replicas.close()
        samples.run(tmp_path, "participant remove 1 --cursor a --timeout 60s --config ordain.toml")
        samples.forget_calls(client)
        replicas.start("a", 1)
        client.call(*payment(2, 1, 1))
        assert count_transfers(replicas, "a", 1) == 2
