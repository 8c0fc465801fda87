import asyncio
import signal
import subprocess
import sys
import threading
from uuid import uuid4

import ordain
import pytest


def run(coroutine):
    asyncio.run(asyncio.wait_for(coroutine, 120))


def test_nothing_is_lost_when_a_server_is_killed(cluster):
    cluster.run("participant", "add", "7")

    async def receive():
        got = []
        async with ordain.AsyncSubscription(*cluster.address, 7) as feed:
            while len(got) < 3000:
                batch = await feed.next_batch()
                got += [(tx.seq, int(tx.data)) for tx in batch]
                feed.ack(batch.position)
        return got

    async def send(client, number):
        place = await client.send(uuid4(), [7], b"%d" % number)
        if place.order == 1000:
            cluster.signal([2])
        return place.order, number

    async def main():
        async with ordain.AsyncClient(*cluster.address, timeout=60, in_flight_max=256) as client:
            got, *sent = await asyncio.gather(receive(), *(send(client, number) for number in range(3000)))
            assert got == sorted(sent)
            place = await client.order(uuid4(), [7], history=1, retry_token=await client.retry_token())
            assert place.parts[0].history[0][0] == 3000
        async with ordain.AsyncReader(*cluster.address) as reader:
            assert [tx.seq for tx in await reader.participant(7, 5, 2)] == [5, 6]

    run(main())


def test_errors_cancellation_and_close(cluster):
    async def main():
        client, feed = ordain.AsyncClient(*cluster.address, timeout=60), ordain.AsyncSubscription(*cluster.address, 1)
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(feed.next_batch(), 0.05)
        await client.send(tx := uuid4(), [1], b"a")
        assert [found.tx for found in await feed.next_batch()] == [tx]
        with pytest.raises(ordain.RefusedError):
            await client.send(tx, [1], b"b")
        with pytest.raises(ordain.InvalidArgumentError):
            await client.send(tx, [])
        cluster.signal([1, 2, 3], signal.SIGSTOP)
        cancelled, *waiting = map(
            asyncio.ensure_future, [client.send(tx, [2]), client.send(tx, [3]), feed.next_batch()]
        )
        await asyncio.sleep(0.05)
        cancelled.cancel()
        client.close()
        feed.close()
        errors = await asyncio.gather(*waiting, client.send(tx, [1]), return_exceptions=True)
        assert [(type(error), error.may_have_place) for error in errors] == [
            (ordain.ClosedError, may_have_place) for may_have_place in (True, False, False)
        ]
        with pytest.raises(ordain.UnavailableError):
            async with ordain.AsyncClient(*cluster.address, timeout=0.1):
                pass

    run(main())


@pytest.mark.parametrize(("kind", "call"), [("AsyncReader", "order"), ("AsyncRegistry", "list")])
def test_queries_end_at_their_timeout_and_on_ctrl_c(cluster, kind, call):
    async def main():
        await asyncio.get_running_loop().shutdown_default_executor()
        async with getattr(ordain, kind)(*cluster.address, timeout=60) as shared:
            assert await asyncio.gather(*(getattr(shared, call)() for _ in range(20))) == [[]] * 20
        cluster.signal([1, 2, 3])
        async with getattr(ordain, kind)(*cluster.address, timeout=0.3) as shared:
            # One timeout after the other would outlast `run`.
            errors = await asyncio.gather(*(getattr(shared, call)() for _ in range(1000)), return_exceptions=True)
        assert {error.name for error in errors} == {"unreachable"}

    run(main())
    job = f"""if True:
        import asyncio, signal, ordain
        signal.signal(signal.SIGINT, signal.default_int_handler)
        async def main():
            asyncio.get_running_loop().call_later(0.1, signal.raise_signal, signal.SIGINT)
            await ordain.{kind}(*{cluster.address}, timeout=3600).{call}()
        asyncio.run(main())"""
    assert subprocess.run([sys.executable, "-c", job], check=False, timeout=60).returncode == -signal.SIGINT


def test_cancelled_and_unsent_transactions_are_logged(cluster, caplog):
    async def main():
        async with ordain.AsyncClient(*cluster.address, timeout=60, in_flight_max=1) as client:
            await client.send(tx := uuid4(), [1], b"a")
            refused = asyncio.create_task(client.send(tx, [1], b"b"))
            await asyncio.sleep(0)
            refused.cancel()
            await client.send(uuid4(), [1])
            assert [tx.hex in text for text in caplog.messages] == [True]
            cluster.signal([1, 2, 3])
            ids = [uuid4() for _ in range(5)]
            sends = asyncio.gather(*(client.send(tx, [1]) for tx in ids), return_exceptions=True)
            await client.aclose(0.05)
            assert [error.may_have_place for error in await sends] == [True] + [False] * 4
        assert all(tx.hex in caplog.text for tx in ids) and caplog.text.count("abandoned 4 transactions") == 1

    run(main())


def test_a_block_that_gives_up_a_task_raises(cluster, monkeypatch):
    async def main():
        with pytest.raises(ordain.ClosedError, match="1 transactions were unfinished"):
            async with ordain.AsyncClient(*cluster.address, timeout=60) as client:
                cluster.signal([1, 2, 3])
                task = asyncio.create_task(client.send(uuid4(), [1]))
        with pytest.raises(ordain.ClosedError):
            await task

    monkeypatch.setattr(ordain._asyncio, "CLOSE_WAIT", 0.05)
    run(main())


def test_a_send_that_is_cancelled_before_its_turn_is_logged(cluster, caplog):
    async def main():
        async with ordain.AsyncClient(*cluster.address, timeout=60, in_flight_max=1) as client:
            sent, cancelled = (asyncio.create_task(client.send(tx, [1])) for tx in ids)
            await asyncio.sleep(0)
            cancelled.cancel()
            await sent

    ids = [uuid4(), uuid4()]
    run(main())
    assert ["not sent" in text and ids[1].hex in text for text in caplog.messages] == [True]


@pytest.mark.parametrize("bad", [bytes(64_001), b"other data"], ids=["at the client", "at the servers"])
def test_tasks_in_order_never_pass_a_failure(cluster, bad):
    ids = [uuid4() for _ in range(600)]

    async def main():
        async with ordain.AsyncClient(*cluster.address, timeout=60, in_flight_max=64, in_order=True) as client:
            calls = [client.send(tx, [7]) for tx in ids]
            calls.insert(300, client.send(ids[0], [7], bad))
            tasks = [asyncio.create_task(call) for call in calls]
            places = await asyncio.gather(*tasks[:300])
            with pytest.raises((ordain.InvalidArgumentError, ordain.RefusedError)):
                await tasks[300]
            # Many still wait for room.
            assert client.resume()
            behind = await asyncio.gather(*tasks[301:], return_exceptions=True)
            assert all(isinstance(error, ordain.OutOfTurnError) for error in behind)
            places += await asyncio.gather(*(client.send(tx, [7]) for tx in ids[300:]))
            assert [place.order for place in places] == list(range(1, 601))

    run(main())


def test_only_the_native_client_times_out_a_send_in_order(cluster, monkeypatch):
    async def main():
        async with ordain.AsyncClient(*cluster.address, timeout=60, in_flight_max=1, in_order=True) as client:
            # As if each wait for room had taken all the time.
            monkeypatch.setattr(ordain._asyncio, "_LOOK_EVERY", -60)
            places = await asyncio.gather(*(client.send(uuid4(), [7]) for _ in range(20)))
            assert [place.order for place in places] == list(range(1, 21))

    run(main())


def test_a_timeout_blames_other_calls_only_if_there_were_any():
    async def main():
        worker, gate = ordain._worker.Worker(60), threading.Event()
        first = asyncio.create_task(worker.call(gate.wait))
        await asyncio.sleep(0)
        worker._timeout = 0.01
        calls = ordain._worker.Worker(0.01).call(gate.wait), worker.call(gate.wait)
        alone, behind = await asyncio.gather(*calls, return_exceptions=True)
        gate.set()
        assert await first and "within the timeout;" in str(alone) and "other calls" in str(behind)

    run(main())


@pytest.mark.parametrize("cluster", [["ledger.retain_entries=1000", "archive.size=0"]], indirect=True)
def test_the_late_repeat_of_a_cancelled_send_gets_no_second_place(cluster):
    async def main():
        tx = uuid4()
        async with ordain.AsyncClient(*cluster.address, timeout=60, in_order=True) as client:
            task = asyncio.create_task(client.send(tx, [7], b"x"))
            await asyncio.sleep(0)
            task.cancel()
            for _ in range(12):
                await asyncio.gather(*(client.send(uuid4(), [9], b"x") for _ in range(250)))
            with pytest.raises(ordain.OrdainError) as refused:
                await client.send(tx, [7], b"x")
            assert refused.value.name == "window_exceeded"

    run(main())


def test_a_client_serves_one_event_loop_after_another(cluster):
    client = ordain.AsyncClient(*cluster.address, timeout=60, in_flight_max=2, in_order=True)

    async def send_and_leave_five_behind():
        await asyncio.gather(client.retry_token(), client.retry_token())
        place = await client.send(uuid4(), [7], b"x")
        tasks = [asyncio.create_task(client.send(uuid4(), [7], b"x")) for _ in range(5)]
        await asyncio.sleep(0)
        assert not tasks[-1].done()
        return place.parts[0].seq

    async def send_from_two_loops():
        await client.send(uuid4(), [7], b"x")
        with pytest.raises(RuntimeError, match="open one for each loop"):
            await asyncio.to_thread(run, client.send(uuid4(), [7], b"x"))
        await client.aclose()

    assert [asyncio.run(send_and_leave_five_behind()) for _ in range(3)] == [1, 7, 13]
    run(send_from_two_loops())


def test_asyncio_is_imported_only_when_it_is_used():
    program = """
import sys, ordain
assert "asyncio" not in sys.modules
assert all(hasattr(ordain, name) for name in ordain.__all__)
assert "asyncio" in sys.modules
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)


def test_a_child_that_is_forked_during_the_import_of_asyncio_can_use_it():
    program = """
import os, signal, sys, threading, ordain
threading.Thread(target=lambda: ordain.AsyncClient).start()
while "asyncio" not in sys.modules:
    pass
if not (child := os.fork()):
    signal.alarm(30)
    ordain.AsyncClient
    os._exit(0)
assert os.waitpid(child, 0)[1] == 0
"""
    subprocess.run([sys.executable, "-W", "ignore", "-c", program], check=True, timeout=60)
