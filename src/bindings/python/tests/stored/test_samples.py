"""The tables that a release has stored open with today's package. This needs no program of a release."""

import contextlib
from pathlib import Path

import databases
import deposits_sample
import killed_check
import killed_sample
import ordain
import pytest
import samples
import shards_sample
import sqlite_sample
from shards_sample import APPLIED, ORDERED, SHARDS
from sqlite_sample import CALLS, call_all_numbers

FIRST_WITH_SERVICES = "0f955e9"
FIRST_WITH_KEY_TABLES = "332ea33"
FIRST_WITH_WINDOWS = "4dee3dd9"


def start(database: str, folder: Path) -> contextlib.AbstractContextManager[samples.Databases]:
    return contextlib.nullcontext(databases.Sqlite(folder)) if database == "sqlite" else databases.postgres()


@pytest.mark.parametrize("commit", samples.releases_since(FIRST_WITH_KEY_TABLES))
def test_a_replica_knows_the_ids_in_the_tables_of_a_release(tmp_path: Path, commit: str) -> None:
    samples.unpack(commit, "sqlite", tmp_path)
    files = databases.Sqlite(tmp_path)
    (moved_keys,) = files.run("replica.db", "SELECT count(*) FROM ordain_keys")
    assert 0 < int(moved_keys) < CALLS

    with (
        samples.server(tmp_path) as cluster,
        sqlite_sample.replica(tmp_path, cluster),
        ordain.Client(*cluster, timeout=120, in_order=True) as client,
    ):
        # The key of about one in eight of these repeats has moved.
        call_all_numbers(client, range(1, CALLS + 1, 40))
        call_all_numbers(client, range(CALLS + 1, CALLS + 11))
    assert files.run("replica.db", "SELECT calls FROM counter") == [str(CALLS + 10)]


@pytest.mark.parametrize("commit", samples.releases_since(FIRST_WITH_WINDOWS))
@pytest.mark.parametrize("database", ["sqlite", "postgres"])
@pytest.mark.parametrize("manner", ["wait", "speculate"])
def test_shards_go_on_and_new_replicas_follow_their_votes(
    tmp_path: Path, commit: str, database: str, manner: str
) -> None:
    samples.unpack(commit, f"shards/{database}-{manner}", tmp_path)
    speculate = manner == "speculate"
    last = ORDERED + 10
    with (
        start(database, tmp_path) as store,
        samples.server(tmp_path) as cluster,
        ordain.Client(*cluster, timeout=120, in_order=True) as client,
    ):
        for shard in SHARDS:
            if database == "postgres":
                samples.load(store, f"a{shard}", tmp_path / f"a{shard}.sql")
            (position,) = store.run(f"a{shard}", "SELECT votes FROM ordain_state")
            assert position.startswith("v2 " if speculate else "v1 ")
        shards_sample.wait_applied(store, "a", APPLIED)
        samples.forget_calls(client)

        with shards_sample.replicas(cluster, store, "a", speculate):
            # Most of these are repeats, which only the replicas can recognize.
            shards_sample.call_all_numbers(client, range(1, last + 1))
            shards_sample.wait_applied(store, "a", last)

        shards_sample.create(store, "b")
        with shards_sample.replicas(cluster, store, "b", speculate):
            shards_sample.wait_applied(store, "b", last)


@pytest.mark.parametrize("commit", samples.releases_since(FIRST_WITH_SERVICES))
@pytest.mark.parametrize("database", ["sqlite", "postgres"])
def test_replicas_go_on_from_the_schema_of_each_release(tmp_path: Path, commit: str, database: str) -> None:
    samples.unpack(commit, f"deposits-{database}", tmp_path)
    with (
        start(database, tmp_path) as store,
        samples.server(tmp_path) as cluster,
        ordain.Client(*cluster, timeout=120) as client,
    ):
        if database == "postgres":
            for shard in deposits_sample.shards(commit):
                samples.load(store, f"a{shard}", tmp_path / f"a{shard}.sql")
        if deposits_sample.has_votes(commit):
            # Only the stored ids can now reveal a repeat. Tables without ids rely on the server for that.
            samples.forget_calls(client)

        with deposits_sample.replicas(cluster, store, commit):
            for group in deposits_sample.groups(commit):
                deposits_sample.make_first_calls(client, group)
                assert client.call(*deposits_sample.request(group, 5, 1)) == b"16"
            # No repeat has added a row, the waiting call has added one, and the failure has used up no id.
            deposits_sample.wait_rows(store, commit, ["1|5", "2|7", "3|3", "4|1"])


@pytest.mark.parametrize("commit", samples.releases_since(FIRST_WITH_WINDOWS))
@pytest.mark.parametrize("manner", killed_sample.MANNERS)
def test_killed_replicas_go_on_and_an_old_copy_and_an_empty_store_follow(
    tmp_path: Path, commit: str, manner: str
) -> None:
    samples.unpack(commit, f"killed/{manner}", tmp_path)
    killed_check.upgrade(tmp_path, manner, seed=1)
