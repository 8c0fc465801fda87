"""Compares a language's bank on two shards with a serial execution, while its replicas are killed.

Usage: `transfers.py PROGRAM...`, with a cluster in the environment. Each shard has two replicas.
"""

import contextlib
import random
import sqlite3
import subprocess
import sys
import tempfile
from pathlib import Path

from harness import wait_for

COUNT, ACCOUNTS, KILL_EVERY = 600, 8, 100
REPLICAS = [(shard, name) for shard in (1, 2) for name in "ab"]


def serial(transfers: list[tuple[int, int, int]]) -> tuple[list[str], dict[int, int]]:
    """Shares no code with the examples."""
    balances, results = dict.fromkeys(range(ACCOUNTS), 100), []
    for payer, payee, amount in transfers:
        results.append("paid" if balances[payer] >= amount else "declined")
        if results[-1] == "paid":
            balances[payer] -= amount
            balances[payee] += amount
    return results, balances


def stored(file: Path) -> tuple[int, dict[int, int]]:
    """How many transactions a replica has applied, and its balances."""
    with contextlib.closing(sqlite3.connect(file)) as db, contextlib.suppress(sqlite3.OperationalError):
        (applied,) = db.execute("SELECT count(*) FROM ordain_results").fetchone()
        return applied, dict(db.execute("SELECT * FROM accounts"))
    return 0, {}


def main(program: list[str], folder: Path, stack: contextlib.ExitStack) -> None:
    def start(*words: object) -> "subprocess.Popen[str]":
        pipe = subprocess.PIPE
        process = subprocess.Popen([*program, *map(str, words)], cwd=folder, stdin=pipe, stdout=pipe, text=True)
        stack.enter_context(process)
        stack.callback(process.kill)
        return process

    dice = random.Random(1)
    transfers = [(dice.randrange(ACCOUNTS), dice.randrange(ACCOUNTS), dice.randint(1, 120)) for _ in range(COUNT)]
    replicas, caller, told = {it: start("replica", *it) for it in REPLICAS}, start("pay"), {}
    assert caller.stdin and caller.stdout
    caller.stdin.writelines(" ".join(map(str, transfer)) + "\n" for transfer in transfers)
    caller.stdin.close()
    for count, line in enumerate(caller.stdout, 1):
        told[int(line.split()[0])] = "declined" if "declined" in line else line.split()[1]
        if count % KILL_EVERY == 0:
            victim = REPLICAS[count // KILL_EVERY % len(REPLICAS)]
            assert replicas[victim].poll() is None, f"replica {victim} has stopped"
            replicas[victim].kill()
            replicas[victim].wait()
            replicas[victim] = start("replica", *victim)
    results, balances = serial(transfers)
    assert caller.wait() == 0 and told == dict(enumerate(results)) and len(set(results)) == 2
    for shard, name in REPLICAS:
        applied = sum(shard - 1 in (payer % 2, payee % 2) for payer, payee, _ in transfers)
        wanted = applied, {account: balance for account, balance in balances.items() if account % 2 == shard - 1}
        file = folder / f"{shard}-{name}.db"
        wait_for(f"{file.name} has {wanted}", lambda file=file, wanted=wanted: stored(file) == wanted)  # type: ignore[misc]
    print(f"{COUNT} transfers agree with a serial execution")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        main(sys.argv[1:], Path(folder), stack)
