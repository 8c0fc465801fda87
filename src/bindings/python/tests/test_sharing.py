"""Threads, signals and shutdown, beyond the table of behaviours that all languages share."""

import os
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4

import ordain
import pytest


def test_send_many_sends_while_its_source_waits(cluster):
    with ordain.Client(*cluster.address, timeout=60) as client, ordain.Subscription(*cluster.address, 1) as feed:

        def source():
            for _ in range(3):
                yield from ((uuid4(), [1], b"") for _ in range(5))
                assert all(feed.next_batch(1, timeout=30) for _ in range(5))

        assert len([outcome.result() for outcome in client.send_many(source())]) == 15


def test_threads_take_turns_at_scarce_room_and_keep_their_own_outcomes(cluster):
    left = iter(range(200))

    def work(own):
        source = ((uuid4(), [own], b"") for _ in left)
        places = [one.result() for one in client.send_many(source)] if own % 2 else [client.send(*tx) for tx in source]
        assert {place.parts[0].id for place in places} == {own}
        return len(places)

    with ordain.Client(*cluster.address, timeout=60, in_flight_max=1) as client, ThreadPoolExecutor(4) as pool:
        counts = list(pool.map(work, range(4)))
    assert sum(counts) == 200 and min(counts) >= 10


def test_calls_return_while_another_thread_waits(cluster):
    client, feed = ordain.Client(*cluster.address), ordain.Subscription(*cluster.address, 1)
    with ThreadPoolExecutor(2) as pool, client, feed:
        waits = [pool.submit(list, feed), pool.submit(client.poll, None)]
        assert not feed.next_batch(timeout=0.2) and feed.is_acked()
        assert client.send(uuid4(), [2], retry_token=client.retry_token()).order == 1
    assert [type(wait.exception()) for wait in waits] == [ordain.ClosedError] * 2


def test_signal_handler_closes_what_its_thread_waits_in(cluster):
    waits = {
        ordain.Client(*cluster.address, timeout=3600): lambda client: client.send(uuid4(), [1]),
        ordain.Subscription(*cluster.address, 1): list,
        ordain.Reader(*cluster.address, timeout=3600): ordain.Reader.order,
        ordain.Registry(*cluster.address, timeout=3600): ordain.Registry.list,
    }
    cluster.signal([1, 2, 3])
    for shared, wait in waits.items():
        signal.signal(signal.SIGUSR1, lambda *_, shared=shared: shared.close())
        threading.Timer(0.1, os.kill, [os.getpid(), signal.SIGUSR1]).start()
        with pytest.raises(ordain.ClosedError):
            wait(shared)


def test_close_names_what_it_gave_up_and_frees_its_descriptors(cluster, caplog):
    before = set(os.listdir("/proc/self/fd"))
    client, tx = ordain.Client(*cluster.address, timeout=60), uuid4()
    cluster.signal([1, 2, 3])
    assert client.submit(tx, [1], user="row 7")
    (outcome,) = client.close(0.05)
    assert (outcome.user, outcome.error.name, outcome.error.may_have_place) == ("row 7", "closed", True)
    assert [tx.hex in text for text in caplog.messages] == [True]
    assert client.close() == [] and set(os.listdir("/proc/self/fd")) <= before


@pytest.mark.parametrize("end", ["del client; os._exit(0)", "ctypes.pythonapi.Py_IncRef(ctypes.py_object(client))"])
def test_job_that_never_closes_loses_nothing(cluster, end):
    job = f"import ctypes, os, uuid, ordain; client = ordain.Client{cluster.address}; client.submit(uuid.uuid4(), [1])"
    assert subprocess.run([sys.executable, "-c", f"{job}; {end}"], check=True, capture_output=True).stderr == b""
    with ordain.Subscription(*cluster.address, 1) as feed:
        assert feed.next_batch(timeout=30)


def test_program_exits_while_daemon_threads_are_in_calls(cluster):
    job = f"""if True:
        import threading, time, ordain
        class SlowExit:
            def __del__(self, sleep=time.sleep):
                sleep(0.2)
        feed, slow = ordain.Subscription(*{cluster.address}, 1), SlowExit()
        for batches in (feed, map(ordain.Client{cluster.address}.poll, [0.01] * 1000)):
            threading.Thread(target=list, args=[batches], daemon=True).start()
        feed.next_batch(timeout=0.1)"""
    subprocess.run([sys.executable, "-c", job], check=True)


@pytest.mark.parametrize(("method", "early"), [("fork", "ordain"), ("fork", "os"), ("forkserver", "ordain")])
def test_worker_process_that_never_closes_loses_nothing(cluster, tmp_path, method, early):
    job = f"""if True:
        import multiprocessing, uuid, {early}
        def work():
            import ordain
            global client, feed
            client, feed = ordain.Client{cluster.address}, ordain.Subscription(*{cluster.address}, 1)
            client.send(uuid.uuid4(), [1])
            feed.ack(feed.next_batch(timeout=30).bookmark)
            assert all(client.submit(uuid.uuid4(), [1]) for _ in range(100))
        if __name__ == "__main__":
            multiprocessing.get_context("{method}").Process(target=work).start()"""
    (script := tmp_path / "job.py").write_text(job)
    with ordain.Registry(*cluster.address) as registry:
        registry.add(1)
        assert subprocess.run([sys.executable, script], check=True, capture_output=True).stderr == b""
        backlog = registry.add(1)
    assert (backlog.acked, backlog.last) == (1, 101)
