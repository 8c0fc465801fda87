"""While the servers have journals, PostgreSQL commits without a sync, and a crash of it still loses no call."""

import contextlib
import json
import os
import signal
import uuid

import databases
import ordain
import psycopg
import pytest
from conftest import replica
from harness import wait_for
from ordain._database import Psycopg


def count_call(db, call):
    db.execute("INSERT INTO seen VALUES (1)")
    return b"%d" % db.execute("SELECT count(*) FROM seen").fetchone()


def answers(db):
    with contextlib.suppress(psycopg.OperationalError):
        return db.execute("SELECT 1").fetchone()


def accepts(url):
    with contextlib.suppress(psycopg.OperationalError), psycopg.connect(url) as db:
        return answers(db)


@pytest.mark.parametrize("cluster", [["journal.on=true"]], indirect=True)
def test_calls_that_a_crash_of_the_database_loses_are_applied_again(cluster, monkeypatch):
    if json.loads(cluster.run("status", "--json").splitlines()[0])["journal"]["in_memory"]:
        pytest.skip("the temporary directory is in memory, so the servers' journals would not survive a power cut")
    run_command, crashed = Psycopg.run_command, []

    def crash_after_a_commit_without_a_sync(self, sql):
        run_command(self, sql)
        if "synchronous_commit = off" in sql and not crashed:
            crashed.append(True)
            # The server then drops its shared memory, with the log records that it has not written.
            os.kill(self.db.info.backend_pid, signal.SIGKILL)

    monkeypatch.setattr(Psycopg, "run_command", crash_after_a_commit_without_a_sync)
    counts = []
    with databases.postgres() as server, ordain.Client(*cluster.address, timeout=60) as client:
        url = server.url("postgres")
        server.run("postgres", "CREATE TABLE seen (one INTEGER)")
        bystander = psycopg.connect(url, autocommit=True)

        def call():
            counts.append(int(client.call(uuid.uuid4(), [1], b"x")))
            return crashed

        with contextlib.closing(psycopg.connect(url)) as db, replica(cluster, db, count_call) as served:
            wait_for("a commit has skipped its sync", call)
            assert isinstance(served.exception(timeout=60), ordain.StoreError)
        wait_for("the crash has ended all connections", lambda: not answers(bystander))
        bystander.close()
        wait_for("the database has recovered", lambda: accepts(url))
        with contextlib.closing(psycopg.connect(url)) as db, replica(cluster, db, count_call):
            call()
    assert counts == list(range(1, len(counts) + 1))
