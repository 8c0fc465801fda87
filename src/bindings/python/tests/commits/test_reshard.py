"""The manual's recipe for adding a shard: accounts move to it while they take deposits, and replicas are killed."""

import collections
import contextlib
import os
import random
import re
import runpy
import sqlite3
import subprocess
import sys
from pathlib import Path

import ordain
from harness import wait_for

EXAMPLE = Path(__file__).parents[2] / "examples/reshard.py"
NAMES = [f"account{number:03}" for number in range(400)]
FIRST_TO_MOVE = NAMES[100]


def accounts(file):
    with contextlib.closing(sqlite3.connect(file)) as db, contextlib.suppress(sqlite3.OperationalError):
        return dict(db.execute("SELECT name, balance FROM accounts"))


def test_accounts_move_to_a_new_shard_through_deposits_and_kills(cluster, tmp_path):
    call_deposit = runpy.run_path(str(EXAMPLE))["call_deposit"]
    env = os.environ | {"ORDAIN_SERVERS": ",".join(cluster.address[0]), "ORDAIN_KEY": cluster.address[1]}
    dice = random.Random(1)
    balances = collections.Counter()

    with contextlib.ExitStack() as stack:

        def start(*words):
            process = subprocess.Popen([sys.executable, EXAMPLE, *words], cwd=tmp_path, env=env)
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        def deposit(name):
            balances[name] += 5
            assert call_deposit(client, 1, name, 5) == balances[name]

        client = stack.enter_context(ordain.Client(*cluster.address, timeout=60))
        replicas = {"1": start("replica", "1", "a")}
        for name in NAMES:
            deposit(name)

        replicas["2"] = start("replica", "2", "a")
        mover = start("move", "1", "2", FIRST_TO_MOVE)
        wait_for("the first accounts have moved", lambda: accounts(tmp_path / "2-a.db"))
        mover.kill()
        mover = start("move", "1", "2", FIRST_TO_MOVE)
        for shard in "1212":
            assert replicas[shard].poll() is None, f"shard {shard} has stopped"
            replicas[shard].kill()
            replicas[shard].wait()
            replicas[shard] = start("replica", shard, "a")
            for name in dice.sample(NAMES, 20):
                deposit(name)
        assert mover.wait() == 0

        staying = {name: balance for name, balance in balances.items() if name < FIRST_TO_MOVE}
        moving = {name: balance for name, balance in balances.items() if name >= FIRST_TO_MOVE}
        wait_for("the old shard has only the accounts that stay", lambda: accounts(tmp_path / "1-a.db") == staying)
        wait_for("the new shard has all the others", lambda: accounts(tmp_path / "2-a.db") == moving)


def test_the_recipe_of_the_manual_is_that_of_the_example():
    page = (EXAMPLE.parents[4] / "docs/develop/services.md").read_text()
    (block,) = [it for it in re.findall(r"```python\n(.*?)```", page, re.DOTALL) if "def move" in it]
    assert block in EXAMPLE.read_text()
