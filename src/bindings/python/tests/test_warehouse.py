"""The replicated service of the manual, while its replicas, callers and servers are killed."""

import contextlib
import os
import random
import re
import shutil
import signal
import sqlite3
import subprocess
import sys
import time
from pathlib import Path

import ordain
import pytest

EXAMPLE = Path(__file__).parents[1] / "examples/warehouse"
ID, RETENTION = 7, 1000
SETTINGS = [f"ledger.retain_entries={RETENTION}", "journal.on=true", "archive.size=0", "act.allowed=dev=7"]
# Unlike the example's caller, it has all its calls in flight at once, and prints their order numbers.
CALLER = """
import os, sys, uuid, ordain
with ordain.Client(os.environ["ORDAIN_SERVERS"], os.environ["ORDAIN_KEY"], timeout=120, in_order=True) as client:
    replies = list(client.call_many((uuid.uuid4(), [7], command.encode()) for command in sys.argv[1:]))
for reply in sorted(replies, key=lambda reply: reply.user):
    print(reply.place and reply.place.order, reply.result().decode())
"""


class Site:
    def __init__(self, cluster, folder, stack):
        self.cluster, self.folder, self.stack = cluster, folder, stack
        self.registry = stack.enter_context(ordain.Registry(*cluster.address, timeout=60))
        self.replicas, self.callers, self.killed, self.random = {}, [], set(), random.Random(1)

    def start(self, *command, **options):
        servers, key = self.cluster.address
        env = {**os.environ, "ORDAIN_SERVERS": ",".join(servers), "ORDAIN_KEY": key}
        process = self.stack.enter_context(subprocess.Popen(command, cwd=self.folder, env=env, **options))
        self.stack.callback(process.kill)
        return process

    def kill(self, process):
        self.killed.add(process)
        process.kill()
        assert process.wait() == -signal.SIGKILL

    def replica(self, name, peer=None, **options):
        if peer:
            self.copy(peer, name)
        self.replicas[name] = self.start(sys.executable, EXAMPLE / "service.py", "replica", name, **options)

    def copy(self, source, to):
        with contextlib.ExitStack() as stack:
            source, to = (stack.enter_context(contextlib.closing(self.open(name))) for name in (source, to))
            source.backup(to)

    def open(self, name):
        return sqlite3.connect(self.folder / f"{name}.db", timeout=60)

    def call(self, count):
        """Starts a caller, and returns once more is ordered. Few items, so that outcomes depend on the order."""
        pick, last, told = self.random.choice, self.cursors()["audit"].last, self.folder / f"told-{len(self.callers)}"
        commands = [f"{pick(['add', 'take'])} {pick('xyz')} {pick(range(100))}" for _ in range(count)]
        with told.open("w") as output:
            caller = self.start(sys.executable, "-c", CALLER, *commands, stdout=output)
        self.callers.append((caller, commands, told))
        self.until(lambda: self.cursors()["audit"].last > last)
        return caller

    def restart_servers(self, ids):
        self.cluster.signal(ids)
        self.start_servers(ids)

    def start_servers(self, ids):
        for server in ids:
            self.until(lambda server=server: has_ended(self.cluster.pids[server - 1]))
            serve = ["serve", "--config", self.cluster.config, "--id", str(server), *(f"--set={s}" for s in SETTINGS)]
            self.cluster.pids[server - 1] = self.start(os.environ["ORDAIN"], *serve).pid

    def cursors(self):
        return {cursor.name: cursor for cursor in self.registry.cursors()}

    def until(self, holds):
        deadline = time.monotonic() + 180
        while not holds():
            processes = {*self.replicas.values(), *(caller for caller, *_ in self.callers)} - self.killed
            assert time.monotonic() < deadline and not any(process.poll() for process in processes)
            time.sleep(0.02)

    def finish_calls(self):
        self.until(lambda: all(caller in self.killed or caller.poll() == 0 for caller, *_ in self.callers))


def has_ended(pid):
    """A process keeps its sockets until the last of its threads has ended."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        return {"State:\tZ (zombie)", "Threads:\t1"} <= set(Path(f"/proc/{pid}/status").read_text().splitlines())
    return True


def play(site):
    site.registry.add_cursor(ID, "audit", quota=4 << 20)
    site.replica("a")
    site.replica("b")
    site.call(200)
    site.finish_calls()
    site.until(lambda: all(name in site.cursors() and site.cursors()[name].acked == 200 for name in "ab"))
    site.kill(site.replicas["b"])
    # Less than a retention is ordered during a call: a later retry could only be refused.
    for servers in [1], [2], [1, 2, 3], [3]:
        site.call(400)
        site.restart_servers(servers)
        site.call(200)
        # Without a replica, this caller cannot end before it is killed.
        site.kill(site.replicas["a"])
        site.kill(site.call(100))
        site.replica("a")
        site.finish_calls()
    while (away := site.cursors()["b"]).last - away.acked < 10 * RETENTION:
        site.call(800)
        site.finish_calls()
    site.call(500)
    site.replica("c", "a")
    site.replica("b")
    site.finish_calls()
    site.until(lambda: [c.acked == c.last for name, c in site.cursors().items() if name != "audit"] == [True] * 3)


def serial_execution(transactions):
    """Shares no code with the service."""
    stock, outcomes = dict.fromkeys("xyz", 0), {}
    for tx in transactions:
        verb, item, count = tx.data.decode().split()
        if verb == "take" and int(count) > stock[item]:
            outcomes[tx.order] = f"refused: only {stock[item]}"
        else:
            stock[item] += int(count) if verb == "add" else -int(count)
            outcomes[tx.order] = f"done: now {stock[item]}"
    return stock, outcomes


@pytest.mark.parametrize("cluster", [SETTINGS], indirect=True)
def test_replicas_and_callers_agree_with_a_serial_execution(cluster, tmp_path):
    with contextlib.ExitStack() as stack:
        site = Site(cluster, tmp_path, stack)
        play(site)
        feed = stack.enter_context(ordain.Subscription(*cluster.address, ID, ordain.START, silence_limit=60))
        ordered = {}
        while len(ordered) < site.cursors()["audit"].last:
            ordered |= {tx.order: tx for tx in feed.next_batch(100_000)}
        stock, outcomes = serial_execution(ordered.values())
        assert any(outcome.startswith("refused") for outcome in outcomes.values())
        for name in "abc":
            db = stack.enter_context(contextlib.closing(site.open(name)))
            assert dict(db.execute("SELECT * FROM stock")) == stock
            records = db.execute("SELECT order_no, record FROM ordain_results")
            assert {order: bytes.fromhex(text.split("+")[1]).decode() for order, text in records} == outcomes
        for caller, commands, output in site.callers:
            told = [(int(order), outcome) for order, outcome in re.findall(r"(\d+) (.*)\n", output.read_text())]
            assert told == [(order, outcomes[order]) for order in sorted(dict(told))]
            assert [ordered[order].data.decode() for order, _ in told] == ([] if caller in site.killed else commands)
        # The late replica alone has an outcome from before its time, long past retention.
        site.kill(site.replicas["a"])
        site.kill(site.replicas["b"])
        asker = stack.enter_context(ordain.Outcomes(*cluster.address))
        assert asker.wait(ordered[min(ordered)].ticket, ID, timeout=60).decode() == outcomes[min(ordered)]


@pytest.mark.parametrize("cluster", [SETTINGS], indirect=True)
def test_after_a_restore_a_replica_stops_with_the_cut_and_goes_on_from_an_earlier_copy(cluster, tmp_path):
    def call(*commands):
        caller = site.start(sys.executable, EXAMPLE / "service.py", "call", *commands, stdout=subprocess.PIPE)
        return caller.communicate()[0].decode().splitlines()

    with contextlib.ExitStack() as stack:
        site = Site(cluster, tmp_path, stack)
        site.replica("a", stderr=subprocess.PIPE)
        assert call("add x 5", "take x 3", "take x 3") == ["done: now 5", "done: now 2", "refused: only 2"]
        site.copy("a", "earlier")
        assert call("add x 10") == ["done: now 12"]
        instance = re.search(r"\b[0-9a-f]{16}\b", cluster.run("backup", tmp_path / "backup"))[0]
        assert call("add x 100") == ["done: now 112"]
        cluster.signal([1, 2, 3])
        site.until(lambda: all(map(has_ended, cluster.pids)))
        for state in Path(cluster.config).parent.glob("state-*"):
            shutil.rmtree(state)
        cluster.run("restore", tmp_path / "backup", "--yes", instance)
        site.start_servers([1, 2, 3])
        cut = int(re.search(rb"order number (\d+) of instance", site.replicas.pop("a").communicate()[1])[1])
        # Votes have order numbers too.
        with contextlib.closing(site.open("a")) as db:
            orders = [order for (order,) in db.execute("SELECT order_no FROM ordain_results ORDER BY order_no")]
        assert orders[3] <= cut < orders[4]
        with contextlib.closing(site.open("a")) as db, pytest.raises(ordain.HistoryLostError) as stopped:
            ordain.serve(*cluster.address, ID, db, lambda *_: b"", replica="a")
        assert stopped.value.cut == cut
        site.replica("a", "earlier")
        assert call("take x 1") == ["done: now 11"]


def test_the_plumbing_is_short():
    assert len([line for line in (EXAMPLE / "service.py").read_text().splitlines() if line]) <= 15


def test_wrong_arguments_are_explained_and_add_no_cursor(cluster, tmp_path):
    with contextlib.ExitStack() as stack:
        site = Site(cluster, tmp_path, stack)
        for words in "", "replica", "cal x", "replica a b":
            process = site.start(sys.executable, EXAMPLE / "service.py", *words.split(), stderr=subprocess.PIPE)
            assert process.communicate()[1].startswith(b"usage") and process.returncode == 1
        assert not site.cursors() and not list(tmp_path.iterdir())
