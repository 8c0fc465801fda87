"""Fresh reads, on SQLite and on PostgreSQL. The simulator checks them under partitions and restores."""

import asyncio
import contextlib
import json
import os
import signal
import sqlite3
import subprocess
import sys
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import aiosqlite
import asyncpg
import django.conf
import django.db
import ordain
import psycopg
import pytest
from conftest import Cluster, replica

COUNT = "SELECT count(*) FROM seen"
only_sqlite = pytest.mark.parametrize("connect", ["sqlite"], indirect=True)
only_postgres = pytest.mark.parametrize("connect", ["postgres"], indirect=True)


def insert(db, call):
    # A reader that does not wait must come too early.
    time.sleep(0.005)
    db.execute("INSERT INTO seen VALUES (1)")
    if call.data == b"raise":
        raise ValueError("no apples")


@pytest.fixture
def client(cluster, connect):
    db = connect()
    if isinstance(db, sqlite3.Connection):
        db.execute("PRAGMA journal_mode = WAL").close()
    with ordain.Client(*cluster.address, timeout=60) as client:
        yield client


def send(client, data=b"x"):
    """Unlike a call, this returns before the replica has applied it."""
    return client.send(uuid.uuid4(), [1], data).parts[0].seq


def assert_times_out(client, db, words):
    """On a slow host, a short wait may end before it has found the reason."""
    for timeout in 0.3, 3, 30:
        with pytest.raises(ordain.OrdainTimeoutError) as raised:
            client.wait_applied(1, db, timeout=timeout)
        assert raised.value.retry and not raised.value.may_have_place
        if words in str(raised.value):
            return
    raise raised.value


def test_threads_see_all_that_was_ordered_before(cluster, connect, client):
    def write_and_read(db):
        for _ in range(3):
            seq = send(client)
            client.wait_applied(1, db)
            assert db.execute(COUNT).fetchone()[0] >= seq

    with replica(cluster, connect(), insert), ThreadPoolExecutor(40) as pool:
        client.wait_applied(1, connect())
        list(pool.map(write_and_read, [connect(autocommit=True) for _ in range(40)]))


def test_a_read_only_connection_with_a_row_factory_is_left_as_it_was(cluster, connect, client):
    db = connect()
    if isinstance(db, sqlite3.Connection):
        db.execute("PRAGMA query_only = ON")
        db.row_factory = lambda _, row: row[0]
        db.text_factory = bytes
    else:
        db.read_only = True
        db.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        db.row_factory = psycopg.rows.scalar_row
    with replica(cluster, connect(), insert):
        send(client)
        send(client, b"raise")
        client.wait_applied(1, db)
        # This would be refused if the first wait had left a transaction open.
        client.wait_applied(1, db)
        assert db.execute(COUNT).fetchone() == 1


def test_a_transaction_with_a_snapshot_is_refused_and_stays_open(connect, client):
    db = connect()
    if isinstance(db, psycopg.Connection):
        db.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
    db.execute("INSERT INTO seen VALUES (1)")
    with pytest.raises(ordain.InvalidArgumentError, match="snapshot"):
        client.wait_applied(1, db)
    assert db.execute(COUNT).fetchone() == (1,)
    db.rollback()
    assert db.execute(COUNT).fetchone() == (0,)


@only_postgres
def test_work_at_read_committed_is_neither_committed_nor_lost(cluster, connect, client):
    db = connect()
    db.execute("INSERT INTO seen VALUES (1)")
    assert_times_out(client, db, "no replica has ever run on this database")
    with replica(cluster, connect(), insert):
        send(client)
        client.wait_applied(1, db)
    assert db.execute(COUNT).fetchone() == (2,)
    db.rollback()
    assert db.execute(COUNT).fetchone() == (1,)


@only_postgres
def test_a_wait_prepares_no_statement_which_a_pooler_would_lose(cluster, connect, client, postgres):
    prepared = "SELECT statement FROM pg_prepared_statements"

    async def wait_async():
        async with (
            ordain.AsyncClient(*cluster.address, timeout=60) as shared,
            await psycopg.AsyncConnection.connect(postgres, prepare_threshold=0) as db,
        ):
            await shared.wait_applied(1, db)
            cursor = await db.execute(prepared, prepare=False)
            assert await cursor.fetchall() == []

    with replica(cluster, connect(), insert), psycopg.connect(postgres, prepare_threshold=0) as db:
        send(client)
        client.wait_applied(1, db)
        assert db.execute(prepared, prepare=False).fetchall() == []
        asyncio.run(wait_async())


@pytest.fixture
def django_db(connect, tmp_path):
    """Django's connection to the same database. Its transactions keep their snapshots."""
    if not django.conf.settings.configured:
        django.conf.settings.configure(TIME_ZONE=None, LOGGING_CONFIG=None)
        django.setup()
    db = connect()
    if isinstance(db, sqlite3.Connection):
        settings = {"ENGINE": "django.db.backends.sqlite3", "NAME": tmp_path / "db", "OPTIONS": {"timeout": 60}}
    else:
        options = {**db.info.get_parameters(), "isolation_level": psycopg.IsolationLevel.REPEATABLE_READ}
        settings = {"ENGINE": "django.db.backends.postgresql", "NAME": db.info.dbname, "OPTIONS": options}
    with contextlib.closing(django.db.ConnectionHandler({"default": settings})["default"]) as wrapper:
        yield wrapper


def test_djangos_connection_is_treated_like_its_drivers(cluster, connect, client, django_db):
    assert_times_out(client, django_db, "no replica has ever run on this database")
    with replica(cluster, connect(), insert), django_db.cursor() as cursor:
        send(client)
        client.wait_applied(1, django_db)
        assert cursor.execute(COUNT).fetchall() == [(1,)]
    django_db.set_autocommit(False)
    with pytest.raises(ordain.InvalidArgumentError, match="snapshot"):
        client.wait_applied(1, django_db)


@only_sqlite
def test_what_is_no_connection_is_refused_with_advice(client):
    with pytest.raises(TypeError, match="With SQLAlchemy, pass"):
        client.wait_applied(1, object())


@only_sqlite
def test_the_snapshot_of_an_unfinished_query_does_not_pass_for_fresh(cluster, connect, client):
    db = connect()
    with replica(cluster, connect(), insert):
        client.wait_applied(1, db)
        with contextlib.closing(db.execute("SELECT * FROM sqlite_master")):
            client.call(uuid.uuid4(), [1])
            assert_times_out(client, db, "old snapshot")
        client.wait_applied(1, db)


@only_sqlite
def test_a_wait_orders_nothing_and_says_why_it_fails(cluster, connect, client):
    db = connect()
    assert_times_out(client, db, "no replica has ever run on this database")
    with replica(cluster, connect(), insert):
        client.call(uuid.uuid4(), [1])
    client.wait_applied(1, db)
    assert send(client) == 2
    assert_times_out(client, db, "applied 1 of 2 calls")
    with pytest.raises(ordain.InvalidArgumentError, match="belongs to participant 1;"):
        client.wait_applied(2, db)
    with ordain.Registry(*cluster.address, timeout=60) as registry:
        registry.remove_cursor(1, "a")
    assert_times_out(client, db, "no replica of this participant is registered")
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(client.wait_applied, 1, db)
        client.close()
        assert isinstance(waiting.exception(), ordain.ClosedError)


@only_sqlite
def test_a_wait_needs_a_majority_and_no_more(cluster, connect, client):
    db = connect()
    with replica(cluster, connect(), insert):
        client.call(uuid.uuid4(), [1])
    client.wait_applied(1, db)
    try:
        cluster.signal([1], signal.SIGSTOP)
        client.wait_applied(1, db)
        cluster.signal([2], signal.SIGSTOP)
        assert_times_out(client, db, "`ordain status`")
    finally:
        cluster.signal([1, 2], signal.SIGCONT)
    client.wait_applied(1, db)


FORGETFUL = ["participants=5", "participants_share=100", "participant_ttl=1s", "retain_entries=1000"]


@only_sqlite
@pytest.mark.parametrize("cluster", [[f"ledger.{it}" for it in FORGETFUL] + ["archive.size=0"]], indirect=True)
def test_the_sequence_of_a_service_is_never_forgotten_so_its_old_database_is_not_fresh(cluster, connect, client):
    def send_when_there_is_room(participants):
        deadline = time.monotonic() + 60
        while True:
            try:
                return client.send(uuid.uuid4(), participants, b"x")
            except ordain.RefusedError as refusal:
                assert refusal.name == "participants_full" and time.monotonic() < deadline
                time.sleep(0.1)

    # These have no role, so they expire, and make room for another participant.
    client.send(uuid.uuid4(), [3, 4], b"x")
    with replica(cluster, connect(), insert):
        client.call(uuid.uuid4(), [1])
    called_at = time.monotonic()
    with ordain.Registry(*cluster.address, timeout=60) as registry:
        registry.remove_cursor(1, "a")
        # Traffic takes the call out of retention, and goes on until the TTL is over.
        is_expired = False
        while not is_expired:
            is_expired = time.monotonic() > called_at + 2
            # With more in flight than the servers retain, a request could be past retention at its first attempt.
            # test_blocking.py tests that refusal.
            for _ in range(30):
                for outcome in client.send_many((uuid.uuid4(), [2], b"x") for _ in range(100)):
                    outcome.result()
        send_when_there_is_room([5])
        assert send(client) == 2
        registry.add_cursor(1, "b")
    with pytest.raises(ordain.OrdainTimeoutError):
        client.wait_applied(1, connect(), timeout=2)


FORKS = """
import os, sqlite3, sys, ordain
client = ordain.Client(sys.argv[1], sys.argv[2], timeout=60)
def count_new_sockets():
    db = sqlite3.connect(sys.argv[3], timeout=60)
    before = len(os.listdir("/proc/self/fd")) - 1
    client.wait_applied(1, db)
    db.close()
    return len(os.listdir("/proc/self/fd")) - before
assert count_new_sockets() == 1
if os.fork() == 0:
    os._exit(10 + count_new_sockets())
assert os.waitstatus_to_exitcode(os.wait()[1]) == 11
assert count_new_sockets() == 0
"""


@only_sqlite
def test_a_child_does_not_ask_through_its_parents_socket(cluster, connect, client, tmp_path):
    with replica(cluster, connect(), insert):
        client.call(uuid.uuid4(), [1])
    servers, key = cluster.address
    subprocess.run([sys.executable, "-c", FORKS, ",".join(servers), key, tmp_path / "db"], check=True)


@contextlib.contextmanager
def other_cluster(*settings):
    command = [os.environ["ORDAIN"], "dev", "--json", "--exit-with-stdin", *(f"--set={it}" for it in settings)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as dev:
        yield Cluster(json.loads(dev.stdout.readline()))


@only_sqlite
def test_a_key_without_the_right_and_another_cluster_are_refused(cluster, connect, client):
    db = connect()
    rights = [f"{right}.allowed=dev=2" for right in ("read", "act", "admin")]
    with (
        replica(cluster, connect(), insert),
        other_cluster(*rights) as other,
        ordain.Client(*other.address, timeout=60) as stranger,
        ordain.Client(*cluster.address, timeout=60, wait=False, instance=stranger.instance()) as misled,
    ):
        # A database without calls belongs to no cluster yet.
        with pytest.raises(ordain.ForbiddenError, match="--read 1"):
            stranger.wait_applied(1, db)
        client.call(uuid.uuid4(), [1])
        for wrong in stranger, misled:
            with pytest.raises(ordain.InstanceChangedError):
                wrong.wait_applied(1, db)


async def write_and_read(client, db, count):
    for _ in range(5):
        place = await client.send(uuid.uuid4(), [1], b"x")
        await client.wait_applied(1, db)
        assert await count(db) >= place.parts[0].seq


async def count_by_cursor(db):
    cursor = await db.execute(COUNT)
    return (await cursor.fetchall())[0][0]


@only_postgres
def test_async_drivers_of_postgres(cluster, connect, client, postgres):
    async def main():
        port = psycopg.conninfo.conninfo_to_dict(postgres)["port"]
        async with (
            ordain.AsyncClient(*cluster.address, timeout=60) as shared,
            await psycopg.AsyncConnection.connect(postgres) as db,
            asyncpg.create_pool(f"postgresql://test@127.0.0.1:{port}/postgres", min_size=1) as pool,
            pool.acquire() as pooled,
        ):
            with pytest.raises(TypeError, match="AsyncClient"):
                client.wait_applied(1, db)
            await shared.wait_applied(1, db)
            assert db.info.transaction_status == psycopg.pq.TransactionStatus.IDLE
            await asyncio.gather(
                write_and_read(shared, db, count_by_cursor),
                write_and_read(shared, pooled, lambda db: db.fetchval(COUNT)),
            )

    with replica(cluster, connect(), insert):
        asyncio.run(main())


@only_sqlite
def test_tasks_share_the_sockets_and_cancelled_ones_give_theirs_back(cluster, connect, client, tmp_path):
    async def main():
        blocking = connect()
        async with (
            ordain.AsyncClient(*cluster.address, timeout=60) as shared,
            aiosqlite.connect(tmp_path / "db", timeout=60) as db,
        ):
            await write_and_read(shared, db, count_by_cursor)
            tasks = [asyncio.create_task(shared.wait_applied(1, blocking)) for _ in range(200)]
            await asyncio.sleep(0)
            for task in tasks[:100]:
                task.cancel()
            await asyncio.gather(*tasks[100:])

    with replica(cluster, connect(), insert):
        asyncio.run(main())
