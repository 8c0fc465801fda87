"""What a release has stored in SQLite opens with today's package. This needs no program of a release."""

import subprocess
from pathlib import Path

import databases
import ordain
import pytest
from sqlite_sample import CALLS, call_all_numbers, replica, server

TESTS = Path(__file__).parents[5] / "tests"
RELEASES = (TESTS / "releases.txt").read_text().split()
FIRST_WITH_KEY_TABLES = "332ea33"


@pytest.mark.parametrize("commit", RELEASES[RELEASES.index(FIRST_WITH_KEY_TABLES) :])
def test_a_replica_knows_the_ids_in_the_tables_of_a_release(tmp_path, commit):
    packed = TESTS / f"cases/releases/{commit}/sqlite.tar.gz"
    assert packed.exists(), "the head of sqlite_sample.py says how to write this sample"
    subprocess.run(["tar", "--extract", "--no-same-owner", "--file", packed, "--directory", tmp_path], check=True)
    files = databases.Sqlite(tmp_path)
    (moved_keys,) = files.run("replica.db", "SELECT count(*) FROM ordain_keys")
    assert 0 < int(moved_keys) < CALLS

    with (
        server(tmp_path) as cluster,
        replica(tmp_path, cluster),
        ordain.Client(*cluster, timeout=120, in_order=True) as client,
    ):
        # The key of about one in eight of these repeats has moved.
        call_all_numbers(client, range(1, CALLS + 1, 40))
        call_all_numbers(client, range(CALLS + 1, CALLS + 11))
    assert files.run("replica.db", "SELECT calls FROM counter") == [str(CALLS + 10)]
