"""A call's result shows nothing of the calls that another shard has declined."""

import contextlib
import itertools
import sqlite3
import threading
import time
import uuid
from typing import NamedTuple

import ordain
import pytest
from conftest import replica, run_sql

on_postgres = pytest.mark.parametrize("connect", ["postgres"], indirect=True)
on_sqlite = pytest.mark.parametrize("connect", ["sqlite"], indirect=True)
DRAW = "INSERT INTO numbered DEFAULT VALUES RETURNING id"
# The other shard declines a call that ends in this comment.
NO = " -- no"
TREE = "CREATE TABLE tree (id integer UNIQUE, parent integer REFERENCES tree (id) DEFERRABLE INITIALLY %s)"
CHILD_FIRST = "INSERT INTO tree VALUES (1, 2) & INSERT INTO tree VALUES (2, 1) & DELETE FROM tree"


def create_numbered(connect, options=""):
    db = connect(autocommit=True)
    key = "INTEGER PRIMARY KEY AUTOINCREMENT"
    if not isinstance(db, sqlite3.Connection):
        key = f"integer GENERATED ALWAYS AS IDENTITY {options}"
    db.execute(f"CREATE TABLE numbered (id {key})")


def among_draws(odd_steps, rounds=8, gap=12, step=1):
    """Repeats the odd steps between calls that draw consecutive numbers. A step is a call and its answer."""
    steps = []
    for index in range(rounds * gap):
        steps.append((DRAW, str(1 + index * step)))
        if index % gap == gap - 1:
            steps += odd_steps
    return [*steps, (DRAW, str(1 + rounds * gap * step))]


def has_run_ahead(runs, successes, leaders):
    """Whether a leader has gone on before the other shard had run a successful call, and so could have voted."""
    first_runs = {}
    furthest = 0
    for shard, order in runs:
        first_runs.setdefault((shard, order), furthest)
        if shard in leaders:
            furthest = max(furthest, order)
    return any(first_runs[shard, order] > order for shard in (1, 2) for order in successes)


@pytest.fixture
def speculate(cluster, connect):
    """Checks the steps' answers. Returns whether the shards have speculated."""

    def speculate(steps, db=None, before_run=lambda cursor, call: None, leaders=(1, 2), **options):
        runs = []

        def function(cursor, call):
            runs.append((1, call.order))
            before_run(cursor, call)
            result = run_sql(cursor, call)
            if call.data.endswith(b" -- refuse"):
                raise ordain.Declined("refused")
            return result

        def partner(cursor, call):
            runs.append((2, call.order))
            before_run(cursor, call)
            if call.data.endswith(NO.encode()):
                raise ordain.Declined("no")

        with (
            contextlib.closing(sqlite3.connect(":memory:", check_same_thread=False)) as other,
            replica(cluster, db or connect(), function, **options) as served,
            replica(cluster, other, partner, 2, **options),
            ordain.Client(*cluster.address, timeout=120, in_order=True) as client,
        ):
            # Both replicas have started once this is answered.
            client.call_all(uuid.uuid4(), [1, 2], b"SELECT 1")
            requests = ((uuid.uuid4(), [1, 2], call.encode()) for call, _ in steps)
            replies = sorted(client.call_many(requests), key=lambda reply: reply.user)
        assert served.result() is None
        told = [reply.error.name if reply.error else reply.result().decode() for reply in replies]
        assert told == [answer for _, answer in steps]
        for reply, (call, answer) in zip(replies, steps, strict=True):
            if answer == "declined":
                assert reply.error.participant == (2 if call.endswith(NO) else 1)
        return has_run_ahead(runs, [reply.place.order for reply in replies if not reply.error], leaders)

    return speculate


@pytest.mark.parametrize(
    "odd_step",
    [
        (DRAW + NO, "declined"),
        (f"{DRAW} -- refuse", "declined"),
        (f"{DRAW} & CREATE TABLE more (one integer){NO}", "declined"),
        (f"{DRAW} & INSERT INTO seen VALUES (NULL)", "failed"),
    ],
    ids=["declined there", "declined here", "migration", "failure"],
)
def test_numbers_have_no_gaps(speculate, connect, odd_step):
    create_numbered(connect)
    assert speculate(among_draws([odd_step, (DRAW + NO, "declined")]))


class Run(NamedTuple):
    order: int
    data: str
    batch: str
    rows: int


class LateDeclines:
    """Holds each decline of shard 2 back until shard 1 has run that call, and so has to roll it back."""

    def __init__(self):
        self.has_run = {}
        self.came_early = set()

    def __call__(self, cursor, call):
        if not call.data.endswith(NO.encode()):
            return
        has_run = self.has_run.setdefault(call.order, threading.Event())
        if call.participant == 1:
            has_run.set()
        # Shard 1 may have ended its vote before this call, and be waiting for shard 2.
        elif not has_run.wait(0.5):
            self.came_early.add(call.order)


@pytest.mark.parametrize("schema", ["SELECT 1", TREE % "DEFERRED"], ids=["plain", "deferred"])
def test_a_decline_leaves_the_earlier_calls_of_its_batch_in_place(speculate, connect, schema):
    create_numbered(connect)
    connect(autocommit=True).execute(schema)
    late = LateDeclines()
    runs = []

    def note(cursor, call):
        late(cursor, call)
        if call.participant == 1:
            # The bookmark changes only with a commit, so it tells the batches apart.
            query = "SELECT (SELECT bookmark FROM ordain_progress), count(*) FROM numbered"
            runs.append(Run(call.order, call.data.decode(), *cursor.execute(query).fetchone()))

    odd_steps = [(DRAW + NO, "declined")]
    if "tree" in schema:
        odd_steps += [(CHILD_FIRST, ""), (CHILD_FIRST + NO, "declined"), (CHILD_FIRST, "")]
    assert speculate(among_draws(odd_steps), before_run=note)

    def is_partial_rollback(before, after):
        first = next(run for run in runs if run.batch == after.batch)
        has_kept_a_row = before.data.startswith(DRAW) and before.order not in late.came_early
        return has_kept_a_row and before.batch == after.batch and first.rows < after.rows <= before.rows

    assert any(itertools.starmap(is_partial_rollback, itertools.pairwise(runs)))


def test_numbers_have_no_gaps_in_a_long_batch_whose_savepoints_are_far_apart(speculate, connect):
    create_numbered(connect)
    assert speculate(among_draws([(DRAW + NO, "declined")], rounds=6, gap=101), before_run=LateDeclines())


@on_postgres
def test_a_decline_of_another_shard_keeps_prepared_statements(cluster, connect):
    create_numbered(connect)
    prepared_at = []

    # The time is no result, since it would differ between replicas.
    def function(cursor, call):
        if call.data != b"look":
            return run_sql(cursor, call)
        query = f"SELECT prepare_time FROM pg_prepared_statements WHERE statement = '{DRAW}'"
        prepared_at.extend(cursor.execute(query).fetchall())

    def partner(cursor, call):
        if call.data.endswith(NO.encode()):
            raise ordain.Declined("no")

    with (
        contextlib.closing(sqlite3.connect(":memory:", check_same_thread=False)) as other,
        replica(cluster, connect(), function),
        replica(cluster, other, partner, 2),
        ordain.Client(*cluster.address, timeout=120, in_order=True) as client,
    ):
        for _ in range(2):
            steps = among_draws([(DRAW + NO, "declined")], rounds=4)
            replies = client.call_many((uuid.uuid4(), [1, 2], call.encode()) for call, _ in steps)
            assert sum(bool(reply.error) for reply in replies) == 4
            client.call(uuid.uuid4(), [1], b"look")
    assert len(prepared_at) >= 2 and len(set(prepared_at)) == 1


def test_without_speculation_no_shard_runs_ahead(speculate, connect):
    create_numbered(connect)
    assert not speculate(among_draws([(DRAW + NO, "declined")], rounds=3), speculate=False)


@on_postgres
@pytest.mark.parametrize(
    "change",
    [
        "ALTER TABLE numbered ALTER id RESTART WITH 7000",
        "SELECT setval('numbered_id_seq', 7000, false)",
        "ALTER SEQUENCE numbered_id_seq RENAME TO other",
    ],
)
def test_a_declined_change_of_a_sequence_is_taken_back(speculate, connect, caplog, change):
    create_numbered(connect)
    assert speculate(among_draws([(f"{DRAW} & {change} & {DRAW}{NO}", "declined")]))
    assert "sequence" not in caplog.text


def test_a_failure_that_only_a_false_state_has_caused_is_not_logged(speculate, connect, caplog):
    connect(autocommit=True).execute("CREATE TABLE once (id integer UNIQUE)")
    steps = []
    for number in range(0, 100, 10):
        steps += [(f"INSERT INTO once VALUES ({number + offset})", "") for offset in range(1, 10)]
        steps += [(f"INSERT INTO once VALUES ({number}){NO}", "declined"), (f"INSERT INTO once VALUES ({number})", "")]
    assert speculate(steps)
    assert "function failed" not in caplog.text


@on_postgres
def test_a_sequence_with_a_cache_is_set_back(speculate, connect):
    create_numbered(connect, "(CACHE 3)")
    assert speculate(among_draws([(DRAW + NO, "declined")], step=3))


@on_postgres
@pytest.mark.parametrize("odd_call", [DRAW + NO, f"{DRAW} -- refuse"])
def test_a_decline_after_many_successes_loses_no_call(speculate, connect, odd_call):
    create_numbered(connect)
    speculate(among_draws([(odd_call, "declined")], rounds=2, gap=500))


def test_a_deferred_key_fails_only_its_own_call(speculate, connect):
    create_numbered(connect)
    connect(autocommit=True).execute(TREE % "DEFERRED")
    odd_steps = [(CHILD_FIRST, ""), (DRAW + NO, "declined"), ("INSERT INTO tree VALUES (5, 6)", "failed")]
    assert speculate(among_draws(odd_steps))


@on_sqlite
def test_a_migration_that_sqlite_cannot_commit_fails_only_its_own_call(speculate, connect):
    create_numbered(connect)
    db = connect(autocommit=True)
    db.execute("CREATE TABLE parent (id integer PRIMARY KEY)")
    db.execute("CREATE TABLE child (id integer REFERENCES parent DEFERRABLE INITIALLY DEFERRED)")
    db.execute("INSERT INTO parent VALUES (1)")
    db.execute("INSERT INTO child VALUES (1)")
    # Neither migration leaves a broken row.
    by_renaming = "CREATE TABLE new (id integer PRIMARY KEY) & INSERT INTO new VALUES (1) & DROP TABLE parent"
    by_renaming += " & ALTER TABLE new RENAME TO parent"
    anew = "DROP TABLE parent & CREATE TABLE parent (id integer PRIMARY KEY) & INSERT INTO parent VALUES (1)"
    assert speculate(among_draws([(by_renaming, "failed"), (anew, "")], rounds=4))


@on_postgres
def test_a_deferred_trigger_runs_while_deferred_keys_are_still_deferred(speculate, connect):
    create_numbered(connect)
    connect(autocommit=True).execute(f"""{TREE % "DEFERRED"}; CREATE TABLE asked (id integer);
        CREATE FUNCTION grow() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
            INSERT INTO tree VALUES (1, 2); INSERT INTO tree VALUES (new.id, 1); RETURN NULL; END$$;
        CREATE CONSTRAINT TRIGGER grow AFTER INSERT ON asked INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION grow()""")
    odd_steps = [("INSERT INTO asked VALUES (3)", "failed")]
    for prefix in ("", "SET LOCAL work_mem = '9MB' & "):
        odd_steps += [(f"{prefix}INSERT INTO asked VALUES (2)", ""), ("DELETE FROM tree", "")]
    assert speculate(among_draws(odd_steps, rounds=4))


@on_postgres
def test_a_new_constraint_has_its_own_mode_behind_undecided_calls(speculate, connect):
    create_numbered(connect)
    connect(autocommit=True).execute(TREE % "DEFERRED")
    migration = f"DROP TABLE tree & {TREE % 'IMMEDIATE'} & {CHILD_FIRST}"
    assert speculate(among_draws([(DRAW + NO, "declined"), (migration, "failed")], rounds=4))


@on_postgres
def test_no_setting_reaches_the_next_call_of_a_vote(speculate, connect):
    create_numbered(connect)
    probe = ("SHOW work_mem", "4MB")
    change = "SET LOCAL work_mem = '9MB'"
    assert speculate(among_draws([(change, ""), probe, (change + NO, "declined"), probe]))


@on_sqlite
def test_no_pragma_reaches_the_next_call_of_a_vote(speculate, connect):
    create_numbered(connect)
    connect(autocommit=True).execute(TREE % "IMMEDIATE")
    deferring = (f"PRAGMA defer_foreign_keys = ON & {CHILD_FIRST}", "")
    assert speculate(among_draws([deferring, (CHILD_FIRST, "failed"), (DRAW + NO, "declined")]))


@on_sqlite
def test_a_conflict_that_rolls_back_a_batch_fails_only_its_own_call(speculate, connect):
    create_numbered(connect)
    conflict = ("INSERT OR ROLLBACK INTO seen VALUES (NULL)", "failed")
    assert speculate(among_draws([conflict, (DRAW + NO, "declined"), conflict, conflict], rounds=4))


@on_postgres
def test_a_replica_that_cannot_set_back_a_sequence_says_so_once(speculate, connect, caplog):
    connect(autocommit=True).execute("CREATE SEQUENCE locked; GRANT ALL ON SCHEMA public TO pg_monitor")
    db = connect()
    db.execute("SET ROLE pg_monitor")

    def slow_partner(cursor, call):
        if call.participant == 2:
            time.sleep(0.005)

    steps = [("SELECT 1", "1"), (f"SELECT 1{NO}", "declined")] * 20
    assert not speculate(steps, db, before_run=slow_partner, leaders=[1])
    assert caplog.text.count("sequence `locked` cannot be reset") == 1


def test_the_option_must_be_a_bool():
    with pytest.raises(TypeError, match="speculate must be True or False"):
        ordain.serve("127.0.0.1:1", "key", 1, None, run_sql, replica="a", speculate="no")
