"""Calls that name a participant which does not vote: a dead shard, an observer, or one without a role."""

import contextlib
import os
import re
import signal
import sqlite3
import threading
import uuid

import ordain
import pytest
from conftest import replica, run_sql
from harness import wait_for

ONE = b"INSERT INTO seen VALUES (1)"
COUNT = b"SELECT count(*) FROM seen"


@contextlib.contextmanager
def partner(cluster):
    with (
        contextlib.closing(sqlite3.connect(":memory:", check_same_thread=False)) as db,
        replica(cluster, db, lambda db, call: None, 2),
    ):
        yield


@pytest.fixture
def client(cluster, connect):
    """Shards 1 and 2 are services, but no replica runs."""
    with ordain.Client(*cluster.address, timeout=60) as client:
        with replica(cluster, connect(), run_sql), partner(cluster):
            client.call_all(uuid.uuid4(), [1, 2], COUNT)
        yield client


def succeeds_at_both_shards(client):
    with contextlib.suppress(ordain.ShardUnavailableError):
        client.call_all(uuid.uuid4(), [1, 2], ONE)
        return True
    return False


def test_with_a_vote_timeout_a_dead_shard_fails_only_the_calls_that_name_it(cluster, connect, client):
    with replica(cluster, connect(), run_sql, vote_timeout=0.5):
        with pytest.raises(ordain.UnavailableError, match=r"shard 2 is unavailable.*Nothing was applied"):
            client.call(uuid.uuid4(), [1, 2], ONE)
        assert client.call(uuid.uuid4(), [1], COUNT) == b"0"
        with partner(cluster):
            wait_for("shard 1 has noticed that shard 2 is back", lambda: succeeds_at_both_shards(client))
        assert client.call(uuid.uuid4(), [1], COUNT) == b"1"


def test_by_default_a_call_waits_for_a_dead_shard(cluster, connect, client):
    request = uuid.uuid4(), [1, 2], ONE
    with replica(cluster, connect(), run_sql), ordain.Client(*cluster.address, timeout=3) as impatient:

        def timeout_names_the_option():
            with pytest.raises(ordain.OrdainTimeoutError) as timeout:
                impatient.call(*request)
            return re.search(r"no replica of service 2 is listening.*vote_timeout", str(timeout.value))

        wait_for("the replica has found that the other shard is dead", timeout_names_the_option)
        assert connect().execute(COUNT.decode()).fetchone() == (0,)
        with partner(cluster):
            client.call_all(*request)
        assert client.call(uuid.uuid4(), [1], COUNT) == b"1"


@pytest.mark.parametrize("by", ["stop", "Ctrl-C"])
def test_a_replica_stops_while_it_holds_a_call_for_a_dead_shard(cluster, connect, client, by):
    stop = threading.Event()
    interrupt = threading.Timer(0.2, stop.set if by == "stop" else lambda: os.kill(os.getpid(), signal.SIGINT))

    def function(db, call):
        run_sql(db, call)
        if interrupt.ident is None:
            interrupt.start()

    request, db = (uuid.uuid4(), [1, 2], ONE), connect()
    client.send(*request)
    with contextlib.nullcontext() if by == "stop" else pytest.raises(KeyboardInterrupt):
        ordain.serve(*cluster.address, 1, db, function, replica="a", stop=stop)
    assert db.execute(COUNT.decode()).fetchall() == [(0,)]
    with replica(cluster, db, run_sql), partner(cluster):
        client.call_all(*request)
        assert client.call(uuid.uuid4(), [1], COUNT) == b"1"


def test_a_call_names_an_observer_but_no_participant_without_a_role(cluster, connect, client):
    with replica(cluster, connect(), run_sql), ordain.Client(*cluster.address, timeout=1) as impatient:
        with pytest.raises(ordain.OrdainError, match=r"participant 9\b"):
            impatient.call(uuid.uuid4(), [1, 9], ONE)
        cluster.run("participant", "observe", "9")
        assert client.call(uuid.uuid4(), [1, 9], ONE + b" & " + COUNT) == b"1"
    with ordain.Subscription(*cluster.address, 9) as feed:
        assert [it.data for it in feed.next_batch(timeout=60)] == [ONE + b" & " + COUNT]


def test_together_declines_a_call_that_names_another_service(cluster, connect, client):
    with replica(cluster, connect(), run_sql, together=[1, 3]), partner(cluster):
        with pytest.raises(ordain.DeclinedError, match="together"):
            client.call(uuid.uuid4(), [1, 2], ONE)
        assert client.call(uuid.uuid4(), [1], COUNT) == b"0"


def test_a_program_is_told_to_remove_together_since_ns():
    with pytest.raises(TypeError, match=r"together_since_ns is gone.*remove it"):
        ordain.serve("127.0.0.1:1", "key", 1, None, run_sql, replica="a", together_since_ns=0)
