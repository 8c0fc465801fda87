import asyncio
import uuid
from concurrent.futures import ThreadPoolExecutor

import ordain
import pytest


def ordered(cluster):
    with ordain.Client(*cluster.address, timeout=60) as client, ordain.Subscription(*cluster.address, 1) as feed:
        return client.send(uuid.uuid4(), [1], b"x"), feed.next_batch().transactions[0]


def test_threads_wait_and_answer_through_the_loss_of_a_server(cluster):
    place, tx = ordered(cluster)
    with ThreadPoolExecutor() as pool, ordain.Outcomes(*cluster.address, 1) as outcomes:
        waits = [pool.submit(outcomes.wait, place.ticket, 1, number=n) for n in range(3)]
        assert next(q for q in outcomes.questions() if q.number == 2) == (tx.order, 2)
        cluster.signal([1])
        outcomes.give(tx.ticket, b"")
        outcomes.give_all([(tx.ticket, bytearray(1024))], number=1)
        assert [wait.result(60) for wait in waits[:2]] == [b"", bytes(1024)]
        with pytest.raises(ordain.OrdainTimeoutError, match="already ordered"):
            outcomes.wait(place.ticket, 1, number=9, timeout=0.05)
        for words, call in [
            ("ticket is invalid", lambda: outcomes.wait(place.ticket[:-1], 1)),
            ("not in this transaction", lambda: outcomes.wait(place.ticket, 2)),
            ("out of range", lambda: outcomes.give(tx.ticket, b"", number=256)),
            ("1025 bytes", lambda: outcomes.give(tx.ticket, bytes(1025))),
            ("different result", lambda: outcomes.give(tx.ticket, b"changed")),
        ]:
            with pytest.raises(ordain.InvalidArgumentError, match=words):
                call()
    assert isinstance(waits[2].exception(), ordain.ClosedError)


def test_tasks_wait_are_cancelled_and_are_ended_by_closing(cluster):
    place, tx = ordered(cluster)

    async def main():
        async with ordain.AsyncOutcomes(*cluster.address, 1) as outcomes:

            async def answer():
                async for _, number in outcomes.questions():
                    if number < 200:
                        outcomes.give(tx.ticket, bytes([number]), number=number)

            left = [asyncio.create_task(call) for call in (answer(), outcomes.wait(place.ticket, 1, number=200))]
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(outcomes.wait(place.ticket, 1, number=201), 0.01)
            with pytest.raises(ordain.HistoryLostError):
                await outcomes.wait(place.ticket[:-16] + "0" * 16, 1)
            got = await asyncio.gather(*(outcomes.wait(place.ticket, 1, number=n % 200) for n in range(1000)))
            assert b"".join(got) == bytes(range(200)) * 5
        assert [type(end) for end in await asyncio.gather(*left, return_exceptions=True)] == [ordain.ClosedError] * 2

    asyncio.run(asyncio.wait_for(main(), 120))
