"""What a replica leaves out while no call fails, or keeps in memory, changes no result."""

import contextlib
import itertools
import sqlite3
import threading
import uuid

import ordain
import psycopg
import pytest
from conftest import replica, run_sql

on_postgres = pytest.mark.parametrize("connect", ["postgres"], indirect=True)
on_sqlite = pytest.mark.parametrize("connect", ["sqlite"], indirect=True)
forgetful = pytest.mark.parametrize("cluster", [["ledger.retain_entries=1000", "archive.size=0"]], indirect=True)
DRAW = "INSERT INTO numbered DEFAULT VALUES RETURNING id"
# More than the calls after which a replica sets no savepoints.
STREAK = 400
# So many are answered first, since only a batch that begins during a streak shares its savepoint.
LEAD = 300
# More than the keys that wait in memory.
IDS = 6000


def answers(cluster, db, function, calls):
    """Each call's result, or the name of its error."""
    with ordain.Client(*cluster.address, timeout=120, in_order=True) as client, replica(cluster, db, function):
        replies = []
        for part in calls[:LEAD], calls[LEAD:]:
            requests = ((uuid.uuid4(), [1], call.encode()) for call in part)
            replies += sorted(client.call_many(requests), key=lambda reply: reply.user)
    return [reply.error.name if reply.error else reply.result().decode() for reply in replies]


def numbers(first, count, step=1):
    return [str(first + step * index) for index in range(count)]


def lost_batches(runs):
    """From the order number of each run. A failure may also undo the two calls before it, which is no lost batch."""
    places = {order: place for place, order in enumerate(sorted(set(runs)))}
    return sum(places[later] < places[earlier] - 2 for earlier, later in itertools.pairwise(runs))


def draw(db, call):
    match call.data:
        case b"decline":
            db.execute(DRAW)
            raise ordain.Declined("no")
        case b"refuse":
            raise ordain.Declined("no")
        case b"catch":
            with contextlib.suppress(psycopg.Error):
                db.execute("SELECT 1 / 0")
            return b"caught"
    return run_sql(db, call)


@on_postgres
def test_calls_share_a_savepoint_and_their_sequences_are_stored(cluster, connect):
    other = connect(autocommit=True)
    other.execute("CREATE TABLE numbered (id serial)")
    # Each savepoint has a transaction id of its own.
    shares = "SELECT count(DISTINCT xmin::text) < count(*) FROM numbered"
    drawn = 0
    with ordain.Client(*cluster.address, timeout=120) as client, replica(cluster, connect(), draw):
        # A pause of the host ends a streak.
        while not other.execute(shares).fetchone()[0]:
            assert drawn < 50 * STREAK
            replies = client.call_many((uuid.uuid4(), [1], DRAW.encode()) for _ in range(STREAK))
            assert {reply.result().decode() for reply in replies} == set(numbers(drawn + 1, STREAK))
            drawn += STREAK
    other.execute("SELECT nextval('numbered_id_seq')")
    assert answers(cluster, connect(), draw, [DRAW]) == numbers(drawn + 1, 1)


@on_postgres
def test_calls_to_several_shards_share_a_savepoint_too(cluster, connect):
    other = connect(autocommit=True)
    shares = "SELECT count(DISTINCT xmin::text) < count(*) FROM seen"
    with (
        contextlib.closing(sqlite3.connect(":memory:", check_same_thread=False)) as partner,
        replica(cluster, connect(), run_sql),
        replica(cluster, partner, lambda db, call: None, 2),
        ordain.Client(*cluster.address, timeout=120) as client,
    ):
        # A pause of the host ends a streak.
        for _ in range(50):
            for reply in client.call_many(
                (uuid.uuid4(), [1, 2], b"INSERT INTO seen VALUES (1)") for _ in range(STREAK)
            ):
                reply.result()
            if other.execute(shares).fetchone()[0]:
                return
    pytest.fail("each call has had a savepoint of its own")


@on_postgres
@pytest.mark.parametrize(
    ("odd_call", "answer"),
    [
        ("decline", "declined"),
        ("catch", "failed"),
        (f"{DRAW} & SELECT 1 / 0", "failed"),
        ("SELECT lastval()", "failed"),
        ("DO $$BEGIN EXECUTE 'SELECT last' || 'val()'; END$$", "failed"),
        ("SET LOCAL work_mem = '9MB' & SELECT 7", "7"),
    ],
)
def test_a_call_that_ends_a_streak_changes_no_other_call(cluster, connect, odd_call, answer):
    connect(autocommit=True).execute("CREATE TABLE numbered (id serial)")
    calls = [*[DRAW] * STREAK, odd_call, DRAW, "SELECT count(*) FROM numbered"]
    assert answers(cluster, connect(), draw, calls) == [*numbers(1, STREAK), answer, *numbers(STREAK + 1, 1) * 2]


@on_postgres
def test_a_failure_in_a_group_of_calls_changes_no_other_call(cluster, connect):
    connect(autocommit=True).execute("CREATE TABLE numbered (id serial)")
    odd_calls = [("decline", "declined"), ("catch", "failed"), ("SELECT lastval()", "failed")]
    steps = []
    for number in range(1, 361):
        steps.append((DRAW, str(number)))
        # With this gap, the odd calls have every place in a group.
        if number % 29 == 0 or number % 47 == 0:
            steps.append(odd_calls[0] if number % 2 else odd_calls[number % 3])
    assert answers(cluster, connect(), draw, [call for call, _ in steps]) == [answer for _, answer in steps]


@on_postgres
def test_a_stored_function_sees_no_number_of_an_earlier_call(cluster, connect):
    other = connect(autocommit=True)
    other.execute(
        "CREATE TABLE numbered (id serial); CREATE FUNCTION last() RETURNS int8 AS 'SELECT lastval()' LANGUAGE sql"
    )
    assert answers(cluster, connect(), draw, [*[DRAW] * STREAK, "SELECT last()"])[-1] == "failed"


@on_postgres
@pytest.mark.parametrize(
    "migration", ["ALTER TABLE late ADD CHECK (lastval() > 0)", "ALTER DOMAIN number SET DEFAULT lastval()"]
)
def test_code_that_a_migration_adds_sees_no_number_of_an_earlier_call(cluster, connect, migration):
    connect(autocommit=True).execute(
        "CREATE TABLE numbered (id serial); CREATE DOMAIN number AS int8; CREATE TABLE late (id number)"
    )
    calls = [migration, *[DRAW] * STREAK, "INSERT INTO late DEFAULT VALUES"]
    assert answers(cluster, connect(), draw, calls) == ["", *numbers(1, STREAK), "failed"]


@on_postgres
def test_the_cache_of_a_sequence_ends_with_each_call_of_a_streak(cluster, connect):
    connect(autocommit=True).execute("CREATE TABLE numbered (id integer GENERATED ALWAYS AS IDENTITY (CACHE 3))")
    assert answers(cluster, connect(), draw, [DRAW] * STREAK) == numbers(1, STREAK, 3)


@on_postgres
def test_no_batch_runs_again_that_drew_from_a_sequence_which_cannot_be_set_back(cluster, connect):
    connect(autocommit=True).execute("""CREATE TABLE numbered (id serial);
        GRANT ALL ON SCHEMA public TO pg_monitor; GRANT ALL ON numbered TO pg_monitor;
        GRANT USAGE ON SEQUENCE numbered_id_seq TO pg_monitor""")
    db = connect()
    db.execute("SET ROLE pg_monitor")
    runs = []

    # The number is no result, since a call that waits for its vote draws another.
    def function(db, call):
        runs.append(call.order)
        draw(db, call)

    assert answers(cluster, db, function, [*[DRAW] * STREAK, "refuse", DRAW]) == [*[""] * STREAK, "declined", ""]
    assert runs == sorted(runs)


@on_postgres
def test_a_commit_of_the_function_fails_its_call_during_a_streak(cluster, connect):
    calls = [*["INSERT INTO seen VALUES (1)"] * STREAK, "DELETE FROM seen & COMMIT", "SELECT count(*) FROM seen"]
    assert answers(cluster, connect(), run_sql, calls) == [*[""] * STREAK, "failed", str(STREAK)]


@pytest.mark.parametrize(("declines_every", "lost_max"), [(3, 0), (300, 1)])
def test_frequent_declines_make_few_calls_run_again(cluster, connect, declines_every, lost_max):
    runs = []

    def function(db, call):
        runs.append(call.order)
        db.execute("INSERT INTO seen VALUES (1)")
        if int(call.data) % declines_every == 0:
            raise ordain.Declined("no")

    told = answers(cluster, connect(), function, numbers(1, 1200))
    assert told.count("declined") == 1200 // declines_every
    assert connect().execute("SELECT count(*) FROM seen").fetchone() == (told.count(""),)
    # Once a batch is lost, no streak between two declines is long enough.
    assert lost_batches(runs) <= lost_max


@on_sqlite
def test_no_call_of_a_streak_sees_the_counters_of_an_earlier_one(cluster, connect):
    def function(db, call):
        (changes,) = db.execute("SELECT changes()").fetchone()
        # It inserts nothing, and the library does not know its cursor.
        ignored = db.connection.execute("INSERT OR IGNORE INTO seen VALUES (NULL)")
        db.execute("INSERT INTO seen VALUES (1), (2)")
        return b"%d %d" % (changes, ignored.lastrowid)

    assert answers(cluster, connect(), function, ["x"] * STREAK) == ["1 0"] * STREAK


@on_sqlite
@forgetful
def test_every_id_is_found_wherever_its_key_is(cluster, connect):
    other = connect(autocommit=True)
    ids = [uuid.uuid4() for _ in range(IDS)]

    def function(db, call):
        db.execute("INSERT INTO seen VALUES (1)")
        return call.tx.bytes

    def call(ids):
        with ordain.Client(*cluster.address, timeout=120, in_flight_max=200) as client:
            for reply in client.call_many((tx, [1], b"x") for tx in ids):
                assert reply.result() == reply.tx.bytes
            # The servers forget the ids.
            for sent in client.send_many((uuid.uuid4(), [9], b"x") for _ in range(3000)):
                sent.result()

    def count(rows):
        return other.execute(f"SELECT count(*) FROM {rows}").fetchone()[0]

    with replica(cluster, connect(), function):
        call(ids)
        call(ids[::100])
    assert 0 < count("ordain_keys") < IDS
    with replica(cluster, connect(), function):
        call(ids[1::100])
    # This is what 0.1.3 leaves: its index, and ids whose keys are in no other table.
    other.executescript("CREATE INDEX ordain_ids_by_hash ON ordain_ids (id_hash); DELETE FROM ordain_keys")
    with replica(cluster, connect(), function):
        call(ids[2::100])
    assert (count("ordain_keys"), count("sqlite_master WHERE name = 'ordain_ids_by_hash'")) == (IDS, 0)
    assert count("seen") == IDS

    with (
        ordain.Client(*cluster.address, timeout=120) as client,
        replica(cluster, connect(), function, keep_results=1e-6),
    ):
        for _ in range(5):
            client.call(uuid.uuid4(), [1], b"x")
        with pytest.raises(ordain.OrdainError, match="expired"):
            client.call(ids[3], [1], b"x")
    assert (count("ordain_keys"), count("ordain_ids"), count("seen")) == (IDS, IDS + 5, IDS + 5)
    assert count("ordain_results") == 1


@on_sqlite
@forgetful
def test_an_unfinished_query_of_the_program_leaves_the_index_in_use(cluster, connect):
    other = connect(autocommit=True)
    ids = [uuid.uuid4() for _ in range(2)]

    def repeat_all(db):
        with ordain.Client(*cluster.address, timeout=60, in_flight_max=200) as client, replica(cluster, db, run_sql):
            for number, tx in enumerate(ids, 1):
                assert (
                    client.call(tx, [1], b"INSERT INTO seen VALUES (1) & SELECT count(*) FROM seen") == b"%d" % number
                )
            # The servers forget the ids.
            for sent in client.send_many((uuid.uuid4(), [9], b"x") for _ in range(3000)):
                sent.result()
        assert other.execute("SELECT count(*) FROM seen").fetchone() == (len(ids),)
        return other.execute("SELECT count(*) FROM sqlite_master WHERE name = 'ordain_ids_by_hash'").fetchone()[0]

    assert repeat_all(connect()) == 0
    other.execute("CREATE INDEX ordain_ids_by_hash ON ordain_ids (id_hash)")
    db = connect()
    ids.append(uuid.uuid4())
    with contextlib.closing(db.execute("SELECT * FROM seen")):
        assert repeat_all(db) == 1
    assert repeat_all(db) == 0


@on_sqlite
def test_a_process_that_was_replaced_reads_few_ids_of_its_successor(cluster, connect):
    is_replaced = threading.Event()
    is_paused = threading.Event()
    lookups = []

    def pause(statement):
        if statement.startswith("SELECT id_hash"):
            lookups.append(statement)
            is_paused.set()
            is_replaced.wait(120)

    db = connect()
    db.set_trace_callback(pause)
    with ordain.Client(*cluster.address, timeout=120) as client, replica(cluster, db, run_sql) as replaced:
        client.send(uuid.uuid4(), [1], b"SELECT 1")
        assert is_paused.wait(60)
        with replica(cluster, connect(), run_sql, name="b"):
            for reply in client.call_many((uuid.uuid4(), [1], b"SELECT 1") for _ in range(STREAK)):
                reply.result()
        is_replaced.set()
        assert "another process has applied transaction" in str(replaced.exception(60))
    assert sum(len(db.execute(lookup).fetchall()) for lookup in list(lookups)) == 1


@on_postgres
def test_a_decline_keeps_prepared_statements_and_the_survey_is_one_of_them(cluster, connect):
    connect(autocommit=True).execute("CREATE TABLE numbered (id serial)")
    prepared = "SELECT count(*) FROM pg_prepared_statements WHERE statement LIKE '%s%%'"
    counts = []

    # The counts are no result, since they differ if this call is undone and runs again.
    def function(db, call):
        if call.data == b"decline":
            draw(db, call)
        for start in "INSERT INTO numbered", "SELECT (SELECT bookmark":
            counts.extend(db.execute(prepared % start).fetchone())

    with ordain.Client(*cluster.address, timeout=60) as client, replica(cluster, connect(), function):
        for _ in range(10):
            with pytest.raises(ordain.DeclinedError):
                client.call(uuid.uuid4(), [1], b"decline")
        client.call(uuid.uuid4(), [1], b"count")
    assert counts[:2] == [1, 1]
