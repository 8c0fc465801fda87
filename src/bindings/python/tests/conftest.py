import contextlib
import json
import os
import re
import signal
import sqlite3
import subprocess
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import databases
import ordain
import psycopg
import pytest
from comparing.replicas import Replicas

# A shell starts a background job with SIGINT ignored, and the tests of Ctrl-C would then wait for ever.
signal.signal(signal.SIGINT, signal.default_int_handler)


class Cluster:
    def __init__(self, ready):
        self.address = (ready["servers"], ready["key"])
        self.pids, self.config = ready["pids"], ready["config"]

    def signal(self, servers, number=signal.SIGKILL):
        for server in servers:
            os.kill(self.pids[server - 1], number)
            # The other threads go on answering until the one that got the signal has run.
            threads = Path(f"/proc/{self.pids[server - 1]}/task")
            while number == signal.SIGSTOP and not all(") T " in stat.read_text() for stat in threads.glob("*/stat")):
                time.sleep(0.005)

    def run(self, *words):
        command = [os.environ["ORDAIN"], *words, "--config", self.config]
        return subprocess.run(command, check=True, capture_output=True, text=True).stdout


@pytest.fixture
def cluster(request):
    command = [os.environ["ORDAIN"], "dev", "--json", "--exit-with-stdin"]
    command += [f"--set={setting}" for setting in getattr(request, "param", [])]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as dev:
        yield Cluster(json.loads(dev.stdout.readline()))
    assert dev.returncode in (0, 69)


@pytest.fixture(scope="session")
def postgres():
    with databases.postgres() as server:
        yield f"host=127.0.0.1 port={server.port} user=test dbname=postgres"


@pytest.fixture(params=["sqlite", "postgres"])
def connect(request, tmp_path):
    """Connects to a database that has only the empty table `seen`."""

    def connect(autocommit=False):
        if request.param == "sqlite":
            level = None if autocommit else "DEFERRED"
            db = sqlite3.connect(tmp_path / "db", timeout=60, check_same_thread=False, isolation_level=level)
            db.execute("PRAGMA foreign_keys = ON")
        else:
            db = psycopg.connect(request.getfixturevalue("postgres"), autocommit=autocommit)
        return stack.enter_context(contextlib.closing(db))

    with contextlib.ExitStack() as stack:
        if request.param == "postgres":
            connect(autocommit=True).execute(
                "DROP SCHEMA IF EXISTS public, second, tenant CASCADE; CREATE SCHEMA public"
            )
        connect(autocommit=True).execute("CREATE TABLE seen (one INTEGER NOT NULL)")
        yield connect


@contextlib.contextmanager
def replica(cluster, db, function, participant=1, name="a", **options):
    stop = threading.Event()
    with ThreadPoolExecutor() as pool:
        served = pool.submit(
            ordain.serve, *cluster.address, participant, db, function, replica=name, stop=stop, **options
        )
        # A test that then waits in vain shows this.
        served.add_done_callback(lambda _: print(f"replica {name} has ended: {served.exception()}"))
        try:
            yield served
        finally:
            stop.set()


@pytest.fixture(params=["sqlite", "postgres"])
def replicas(request, cluster, tmp_path):
    postgres = request.getfixturevalue("postgres") if request.param == "postgres" else None
    with (
        ordain.Client(*cluster.address, timeout=60) as client,
        contextlib.closing(Replicas(cluster, client, replica, tmp_path, postgres)) as replicas,
    ):
        yield replicas


def run_sql(db, call):
    for statement in call.data.decode().split(" & "):
        db.execute(statement)
    return str(db.fetchall()[0][0]).encode() if db.description else b""


def log_of(caplog, order):
    """What the replica has logged about a transaction, with any traceback."""
    about = re.compile(rf"\btransaction {order}\b")
    return "\n".join(caplog.handler.format(record) for record in caplog.records if about.search(record.getMessage()))


@pytest.fixture
def batch(cluster, connect, caplog):
    """Orders calls, and then starts a replica. Each step is the call's statements, and a pattern for its answer.

    The answer of a failed call is followed by what the replica has logged about it.
    """

    def batch(*steps, db=None, function=run_sql, **options):
        requests = [(uuid.uuid4(), [1], statements.encode()) for statements, _ in steps]
        orders = [client.send(*request).order for request in requests]
        answers = []
        with replica(cluster, db or connect(), function, **options) as served:
            for request in requests:
                try:
                    answers.append(client.call(*request).decode())
                except ordain.FailedError as error:
                    answers.append(error)
        assert served.result() is None
        for (statements, pattern), order, answer in zip(steps, orders, answers, strict=True):
            told = answer if isinstance(answer, str) else f"failed: {answer}\n{log_of(caplog, order)}"
            assert re.fullmatch(pattern, told, re.DOTALL | re.IGNORECASE), statements

    with ordain.Client(*cluster.address, timeout=30) as client:
        yield batch
