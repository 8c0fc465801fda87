"""`call` and `serve`, on SQLite and on PostgreSQL."""

import asyncio
import contextlib
import errno
import gzip
import json
import os
import re
import runpy
import shlex
import signal
import sqlite3
import subprocess
import sys
import threading
import time
import uuid
from pathlib import Path

import ordain
import pytest
from conftest import replica
from harness import wait_for

PAGE = Path(__file__).parents[4] / "docs/develop/services.md"


class UnprintableError(Exception):
    def __str__(self):
        raise RuntimeError


def count(db, call):
    db.execute("INSERT INTO seen VALUES (1)")
    match call.data:
        case b"raise":
            raise ValueError("no apples")
        case b"constraint":
            db.execute("INSERT INTO seen VALUES (NULL)")
        case b"long":
            return bytes(64_001)
        case b"text":
            return "done"
        case b"parse":
            gzip.decompress(call.data)
        case b"open":
            rows = db.connection.execute("INSERT INTO seen VALUES (1), (1), (1) RETURNING one")
            raise UnprintableError(rows.fetchone())
        case b"driver":
            db.execute("SELECT CAST(x'ff' AS TEXT)" if isinstance(db, sqlite3.Cursor) else "SELECT no").fetchall()
        case b"memory":
            bytes(1 << 60)
        case b"date":
            time.gmtime(1_700_000_000_000_000_000)
        case b"alone":
            call.verdict_of(1)
    return b"%d" % db.execute("SELECT count(*) FROM seen").fetchone()


def test_failures_are_undone_and_results_outlast_caller_and_replica(cluster, connect):
    failures = {
        "raise": "ValueError",
        "constraint": "IntegrityError|NotNullViolation",
        "long": "64001 bytes; at most 64000",
        "text": "not str",
        "alone": "another",
        "memory": "MemoryError",
        "date": "OSError",
        "parse": "BadGzipFile",
        "open": "UnprintableError",
        "driver": "OperationalError|UndefinedColumn",
    }
    ids, token = {data: uuid.uuid4() for data in ["first", *failures, "last"]}, None
    for _ in range(2):
        with ordain.Client(*cluster.address, timeout=60) as client, replica(cluster, connect(), count) as served:
            token = token or client.retry_token()
            assert client.call(ids["first"], [1], b"first", retry_token=token) == b"1"
            for data, words in failures.items():
                with pytest.raises(ordain.FailedError, match=words) as failed:
                    client.call(ids[data], [1], data.encode(), retry_token=token)
                assert failed.value.may_have_place and not failed.value.retry
            assert client.call(ids["last"], [1], b"last", retry_token=token) == b"2"
        assert served.result() is None


@pytest.mark.parametrize(
    "fault",
    [
        sqlite3.OperationalError("database or disk is full"),
        OSError(errno.ENOSPC, os.strerror(errno.ENOSPC)),
        KeyboardInterrupt(),
    ],
)
def test_a_fault_of_one_replica_stops_it_and_is_not_the_result(cluster, connect, fault):
    def faulty(db, call):
        count(db, call)
        try:
            raise fault
        except Exception as error:
            raise RuntimeError("wrapped") from error

    tx, db = uuid.uuid4(), connect()
    with ordain.Client(*cluster.address, timeout=60) as client:
        client.send(tx, [1], b"x")
        with pytest.raises(ordain.StoreError if isinstance(fault, Exception) else KeyboardInterrupt):
            ordain.serve(*cluster.address, 1, db, faulty, replica="a")
        with replica(cluster, db, count):
            assert client.call(tx, [1], b"x") == b"1"


def test_autocommit_and_a_second_replica_on_one_database_are_refused(cluster, connect):
    with pytest.raises(ordain.InvalidArgumentError, match="autocommit"):
        ordain.serve(*cluster.address, 1, connect(autocommit=True), count, replica="a")
    with ordain.Client(*cluster.address, timeout=60) as client, replica(cluster, connect(), count) as first:
        assert client.call(uuid.uuid4(), [1], b"x") == b"1"
        with replica(cluster, connect(), count, name="b") as second:
            calls = 1
            while not (first.done() or second.done()):
                calls += 1
                assert client.call(uuid.uuid4(), [1], b"x") == b"%d" % calls
            assert "another process" in str((first if first.done() else second).exception())


@pytest.mark.parametrize("connect", ["sqlite"], indirect=True)
def test_a_call_that_another_process_has_stored_is_not_taken_for_a_repeat(cluster, connect):
    may_look_up = threading.Event()
    may_look_up.set()

    def delay_lookup(statement):
        if statement.startswith("SELECT id_hash"):
            may_look_up.wait(60)

    slow_db = connect()
    slow_db.set_trace_callback(delay_lookup)
    with ordain.Client(*cluster.address, timeout=60) as client, replica(cluster, slow_db, count) as slow:
        assert client.call(uuid.uuid4(), [1], b"x") == b"1"
        may_look_up.clear()
        with replica(cluster, connect(), count, name="b"):
            assert client.call(uuid.uuid4(), [1], b"x") == b"2"
            may_look_up.set()
            assert "another process has applied transaction" in str(slow.exception(60))
            assert client.call(uuid.uuid4(), [1], b"x") == b"3"


def test_a_database_of_another_participant_or_with_a_commit_amid_a_call_is_refused(cluster, connect, batch):
    batch(("SELECT 1", "1"))
    with pytest.raises(ordain.InvalidArgumentError, match="belongs to participant 1;"):
        ordain.serve(*cluster.address, 2, connect(), count, replica="a")
    # A function that committed under an earlier release has left this.
    connect(autocommit=True).execute("UPDATE ordain_progress SET bookmark = 'open ' || bookmark")
    with pytest.raises(ordain.StoreError, match="has committed"):
        ordain.serve(*cluster.address, 1, connect(), count, replica="a")


def test_ctrl_c_in_the_shell_prints_the_command_that_gets_the_result(cluster, connect):
    command = [os.environ["ORDAIN"], "call", "--config", cluster.config, "--participants=1", "--timeout=60s", "--json"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as waiting:
        with ordain.Subscription(*cluster.address, 1) as feed:
            assert feed.next_batch(timeout=60)
        waiting.send_signal(signal.SIGINT)
        retry = json.load(waiting.stdout)["error"].partition(": ")[2]
    with replica(cluster, connect(), count):
        assert (waiting.returncode, json.loads(subprocess.check_output(shlex.split(retry)))["text"]) == (69, "1")


def test_old_results_expire_and_their_ids_stay(cluster, connect):
    with ordain.Client(*cluster.address, timeout=60) as client, replica(cluster, connect(), count, keep_results=0.05):
        for _ in range(3):
            time.sleep(0.1)
            tx = uuid.uuid4()
            client.call(tx, [1], b"x")
        # Votes take order numbers too. A retry gets that of the last call.
        last = client.send(tx, [1], b"x").order
    assert connect().execute("SELECT order_no FROM ordain_results").fetchall() == [(last,)]
    assert connect().execute("SELECT count(*), max(order_no) FROM ordain_ids").fetchone() == (3, last)


def test_the_longest_results_share_a_batch_and_outlast_the_replica(cluster, connect):
    def result_of(tx):
        return tx.bytes * 4000

    ids = [uuid.uuid4() for _ in range(40)]
    with ordain.Client(*cluster.address, timeout=60) as client:
        for tx in ids:
            client.send(tx, [1], b"x")
        for _ in range(2):
            with replica(cluster, connect(), lambda db, call: count(db, call) and result_of(call.tx)):
                for tx in ids:
                    assert client.call(tx, [1], b"x") == result_of(tx)
    assert connect().execute("SELECT count(*) FROM seen").fetchone() == (len(ids),)


def test_many_calls_in_flight_and_a_cancelled_one_keeps_its_turn(cluster, connect):
    async def main():
        async with ordain.AsyncClient(*cluster.address, timeout=60, in_order=True, in_flight_max=4) as client:
            tasks = [asyncio.create_task(client.call(uuid.uuid4(), [1], b"x")) for _ in range(10)]
            await asyncio.sleep(0)
            tasks.pop(7).cancel()
            return await asyncio.gather(*tasks)

    with replica(cluster, connect(), count), ordain.Client(*cluster.address, timeout=60, in_order=True) as client:
        assert asyncio.run(main()) == [b"%d" % number for number in range(1, 11) if number != 8]
        replies = list(client.call_many((uuid.uuid4(), [1], b"raise" if n == 0 else b"x") for n in range(2000)))
        assert [type(reply.error) for reply in replies if reply.error] == [ordain.FailedError]
        assert {r.user: r.result() for r in replies if r.user} == {n: b"%d" % (10 + n) for n in range(1, 2000)}


def test_the_bank_of_the_readme_outlives_its_shards(cluster, tmp_path):
    code = re.search(r"```python\n(.*?)```", (PAGE.parents[2] / "README.md").read_text(), re.DOTALL)[1]
    env = os.environ | {"ORDAIN_SERVERS": ",".join(cluster.address[0]), "ORDAIN_KEY": cluster.address[1]}
    with ordain.Client(*cluster.address, timeout=60) as client:
        for balances in {1: b"70", 2: b"130"}, {1: b"40", 2: b"160"}:
            with contextlib.ExitStack() as stack:
                for shard in "12":
                    process = subprocess.Popen([sys.executable, "-c", code, "shard", shard], cwd=tmp_path, env=env)
                    stack.enter_context(process)
                    stack.callback(process.kill)
                assert client.call_all(uuid.uuid4(), [1, 2], b"30") == balances
                with pytest.raises(ordain.DeclinedError, match="insufficient funds"):
                    client.call_all(uuid.uuid4(), [1, 2], b"500")


def test_the_timer_of_the_manual_expires_a_hold(cluster, tmp_path):
    code = next(it for it in re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL) if "holds" in it)
    (tmp_path / "timer.py").write_text(code.replace("60_000_000_000", "200_000_000"))
    names = runpy.run_path(tmp_path / "timer.py")
    db = sqlite3.connect(":memory:", check_same_thread=False)
    db.execute(names["TABLE"])
    with contextlib.closing(db), replica(cluster, db, names["hold"]), ordain.Client(*cluster.address, timeout=60) as it:
        assert it.call(uuid.uuid4(), [1], b"hold seat-4") == b"held"
        while (expired := it.call(uuid.uuid4(), [1], b"tick")) == b"0 expired":
            time.sleep(0.02)
        assert expired == b"1 expired" and it.call(uuid.uuid4(), [1], b"hold seat-4") == b"held"


@pytest.mark.parametrize("cluster", [["read.allowed=dev=1", "write.allowed=dev=1"]], indirect=True)
def test_the_rights_for_a_service_cover_its_votes(cluster, connect):
    with ordain.Client(*cluster.address, timeout=30) as client, replica(cluster, connect(), count):
        assert client.call(uuid.uuid4(), [1], b"x") == b"1"


def test_a_call_that_hangs_is_named_on_standard_error(cluster, capfd):
    def hang(db, call):
        printed = ""
        deadline = time.monotonic() + 60
        while "ordain participant fail 7 1" not in printed and time.monotonic() < deadline:
            time.sleep(0.1)
            printed += capfd.readouterr().err
        raise KeyboardInterrupt(printed)

    with ordain.Client(*cluster.address) as client:
        client.send(uuid.uuid4(), [7], b"")
    with contextlib.closing(sqlite3.connect(":memory:")) as db, pytest.raises(KeyboardInterrupt, match="fail 7 1"):
        ordain.serve(*cluster.address, 7, db, hang, replica="a")


@pytest.mark.parametrize("connect", ["sqlite"], indirect=True)
def test_a_replica_behind_a_standby_applies_only_what_that_has_stored(cluster, connect):
    other = connect(autocommit=True)
    runs = set()

    def function(db, call):
        runs.add(call.data)
        return count(db, call)

    def applied():
        return other.execute("SELECT count(*) FROM seen").fetchone()[0]

    def store_through(order):
        cluster.run("participant", "ack", "all", str(order), "--cursor", "site-b")

    def has_applied_after_storing_all():
        store_through(client.send(uuid.uuid4(), [9], b"").order)
        return applied() == 1

    with ordain.Client(*cluster.address, timeout=60) as client, replica(cluster, connect(), function, behind="site-b"):
        client.send(uuid.uuid4(), [1], b"stored")
        time.sleep(0.5)
        assert not runs
        cluster.run("participant", "add", "all", "--cursor", "site-b", "--after", "0")
        wait_for("the standby has the call and its decision", has_applied_after_storing_all)

        store_through(client.send(uuid.uuid4(), [1], b"undecided").order)
        client.send(uuid.uuid4(), [1], b"missing")
        wait_for("the replica runs the call that the standby has", lambda: b"undecided" in runs)
        time.sleep(0.2)
        assert (runs, applied()) == ({b"stored", b"undecided"}, 1)
