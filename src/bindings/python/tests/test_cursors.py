import asyncio
import time
from uuid import uuid4

import ordain
import pytest


def test_a_replica_moves_only_its_cursor_and_is_told_when_that_is_gone(cluster):
    with (
        ordain.Registry(*cluster.address, timeout=60) as registry,
        ordain.Client(*cluster.address, timeout=60) as client,
        ordain.Subscription(*cluster.address, 9, cursor="one") as feed,
    ):
        assert registry.add_cursor(9, "one", quota=65536, drop_after=1.5) == (9, "one", 0, 0, 0, 65536, None, 1.5)
        registry.add_cursor(9, "two")
        for _ in range(2):
            client.send(uuid4(), [9], b"x")
        feed.ack(feed.next_batch(1, timeout=60).bookmark)
        while not feed.is_acked():
            time.sleep(0.001)
        assert [(it.name, it.acked) for it in registry.cursors()] == [("one", 1), ("two", 0)]
        registry.remove_cursor(9, "one")
        feed.ack(feed.next_batch(1, timeout=60).bookmark)
        with pytest.raises(ordain.PositionError, match="no cursor one of participant 9"):
            feed.next_batch(timeout=60)
        assert registry.add_cursor(9, "one", after=2).acked == 2
        for participant, name in [(9, "x" * 33), (9, "a b"), (None, "")]:
            with pytest.raises(ordain.InvalidArgumentError, match="name"):
                registry.add_cursor(participant, name)


def test_waiting_for_an_acknowledgement_without_a_cursor_raises_once(cluster):
    with ordain.Client(*cluster.address, timeout=60) as client, ordain.Subscription(*cluster.address, 9) as feed:
        client.send(client.new_id(), [9])
        feed.ack(feed.next_batch(timeout=60).bookmark)
        with pytest.raises(ordain.PositionError, match="not registered"):
            while not feed.is_acked():
                time.sleep(0.001)


def test_the_whole_order_has_cursors_also_with_asyncio(cluster):
    async def run():
        async with (
            ordain.AsyncRegistry(*cluster.address, timeout=60) as registry,
            ordain.AsyncClient(*cluster.address, timeout=60) as client,
            ordain.AsyncSubscription(*cluster.address, None, cursor="audit") as feed,
        ):
            await registry.add_cursor(None, "audit", after=0, quota=16384)
            with pytest.raises(ordain.BackloggedError, match="whole order") as raised:
                for participant in range(20):
                    await client.send(uuid4(), [participant], bytes(1024))
            assert (raised.value.participant, raised.value.retry) == (None, True)
            feed.ack((await feed.next_batch(1)).bookmark)
            await feed.aclose(60)
            assert [it[:3] for it in await registry.cursors()] == [(None, "audit", 1)]
            assert (await registry.ack_cursor(None, "audit", 5)).acked == 5
            await registry.remove_cursor(None, "audit")
            assert await registry.cursors() == []

    asyncio.run(run())
