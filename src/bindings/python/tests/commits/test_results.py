"""What the caller of a service gets: long results, and errors that name a shard that is down."""

import asyncio
import contextlib
import random
import sqlite3
import uuid

import ordain
import pytest
from conftest import replica

SIZES = [1024, 1025, 8193, 64_000]


def result_of(size):
    return random.Random(size).randbytes(size)


def as_long_as_asked(db, call):
    return result_of(int(call.data))


@contextlib.contextmanager
def shard(cluster, participant, **options):
    with (
        contextlib.closing(sqlite3.connect(":memory:", check_same_thread=False)) as db,
        replica(cluster, db, as_long_as_asked, participant, **options),
    ):
        yield


def retire(cluster, participant):
    """Makes a service that has no replica left."""
    with shard(cluster, participant), ordain.Client(*cluster.address, timeout=60) as client:
        client.call(uuid.uuid4(), [participant], b"0")


def test_results_are_as_long_as_payloads_and_outlast_their_replica(cluster, connect):
    calls = [(uuid.uuid4(), [1], b"%d" % size) for size in SIZES]
    results = [result_of(size) for size in SIZES]

    async def call_with_asyncio():
        async with ordain.AsyncClient(*cluster.address, timeout=60) as client:
            return await asyncio.gather(*(client.call(*call) for call in calls))

    # The second replica has the results only in its database.
    for _ in range(2):
        with ordain.Client(*cluster.address, timeout=60) as client, replica(cluster, connect(), as_long_as_asked):
            assert [client.call(*call) for call in calls] == results
            assert [reply.result() for reply in client.call_many(calls)] == results
            assert client.call_all(*calls[-1]) == {1: results[-1]}
            assert asyncio.run(call_with_asyncio()) == results
            with pytest.raises(ordain.FailedError, match="64001"):
                client.call(uuid.uuid4(), [1], b"64001")


def test_a_timeout_names_the_shard_that_is_awaited(cluster):
    retire(cluster, 77)
    with shard(cluster, 1), ordain.Client(*cluster.address, timeout=60) as client:
        client.call(uuid.uuid4(), [1], b"0")
        with (
            ordain.Client(*cluster.address, timeout=5) as hasty,
            pytest.raises(ordain.OrdainTimeoutError, match=r"\b77\b") as late,
        ):
            hasty.call(uuid.uuid4(), [1, 77], b"0")
    assert late.value.retry and late.value.may_have_place


@pytest.mark.parametrize("participants", [[1, 77], [77, 1]])
def test_a_call_that_names_a_dead_shard_is_unavailable_for_good(cluster, participants):
    retire(cluster, 77)
    call = (uuid.uuid4(), participants, b"0")
    with shard(cluster, 1, vote_timeout=1), ordain.Client(*cluster.address, timeout=60) as client:
        for _ in range(2):
            with pytest.raises(ordain.ShardUnavailableError, match="Nothing was applied") as abandoned:
                client.call(*call)
            error = abandoned.value
            assert (error.name, error.participant, error.retry) == ("unavailable", 77, False)
            assert isinstance(error, ordain.FailedError) and isinstance(error, ordain.UnavailableError)
