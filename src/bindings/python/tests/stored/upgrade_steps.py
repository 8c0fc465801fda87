"""Follows the numbered list of docs/operate/upgrading.md on a running bank of the latest release.

    upgrade_steps.py production|open OLD_PROGRAM OLD_PYTHON

The page decides the order of the steps: `STEPS` has a method for each of its titles. Four callers and an auditor run
throughout. They must be served after each step, and in the end no call may be lost, repeated or split.

Run it in an empty folder and in a new network namespace. The servers need addresses that other hosts could reach, since
only then does the new release ask for more settings.
"""

import contextlib
import json
import os
import re
import subprocess
import sys
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import databases
import killed_check
import killed_sample
import ordain
import samples
import upgrade_programs as programs
from harness import TIMEOUT, wait_for
from killed_sample import OPENING_BALANCE, REPLICAS, SHARDS
from upgrade_programs import AUDITOR, CALLERS, DECLINED, KEY

PAGE = samples.TESTS.parent / "docs/operate/upgrading.md"
HOSTS = {1: "10.0.0.1", 2: "10.0.0.2", 3: "10.0.0.3"}
SERVERS = ",".join(HOSTS.values())
CONFIG = Path("ordain.toml")
STANDBY = "site-b"
RETAINED = 5000
# A service's votes go to the participant whose id is higher by this much.
VOTES = 4_250_000_000


@dataclass
class Release:
    program: str
    python: str

    def attempt(self, words: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([self.program, *words.split()], capture_output=True, text=True, check=False)

    def run(self, words: str) -> str:
        done = self.attempt(words)
        assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
        return done.stdout

    def client(self, program: str, *words: str) -> list[str]:
        return [self.python, programs.__file__, program, SERVERS, *words]

    def send(self, transaction: list[str]) -> str:
        """Sends with this release's package, and returns the order number or the error."""
        return subprocess.check_output(self.client("send", *transaction), text=True).strip()


def new_transaction(*participants: int) -> list[str]:
    with ordain.Client(SERVERS, KEY, timeout=TIMEOUT) as client:
        return [str(uuid.uuid4()), client.retry_token(), *map(str, participants)]


def titles() -> list[str]:
    """The bold beginning of each numbered step on the page."""
    return re.findall(r"(?m)^\d+\. +(?:\*\*(.+?)\.?\*\*)?", PAGE.read_text())


def add_setting(section: str | None, line: str) -> None:
    text = CONFIG.read_text()
    if section is None:
        CONFIG.write_text(f"{line}\n{text}")
    elif header := re.search(rf"(?m)^{re.escape(section)}.*\n", text):
        CONFIG.write_text(f"{text[: header.end()]}{line}\n{text[header.end() :]}")
    else:
        CONFIG.write_text(f"{text}{section}\n{line}\n")


def sequence(servers: str, key: str, participant: int, length: int) -> list[tuple[int, int]]:
    """The order numbers and call numbers of a participant's first transactions."""
    found: list[tuple[int, int]] = []
    with ordain.Subscription(servers, key, participant, ordain.START, silence_limit=TIMEOUT) as feed:

        def has_all() -> bool:
            found.extend((tx.order, tx.tx.int) for tx in feed.next_batch(timeout=1))
            return len(found) >= length

        wait_for(f"participant {participant} has {length} transactions", has_all)
    return found


class Bank:
    """Three servers, a standby, a gateway, three shards with two replicas each, and their clients."""

    def __init__(self, kind: str, old: Release, new: Release) -> None:
        self.is_open = kind == "open"
        self.old = old
        self.new = new
        # The release whose `ordain` command the operator has.
        self.command = old
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.files = databases.Sqlite(Path.cwd())
        self.replicas = killed_sample.Replicas((SERVERS, KEY), Path.cwd(), "speculate")

    def close(self) -> None:
        self.replicas.close()
        for process in self.processes.values():
            process.kill()
            process.wait()

    def start(self, name: str, command: list[str]) -> None:
        """Starts a process. One that had this name is killed first."""
        if previous := self.processes.get(name):
            previous.kill()
            previous.wait()
        with open(f"{name}.log", "a") as log:
            self.processes[name] = subprocess.Popen(command, stdout=log, stderr=log, env=killed_sample.environment())

    def stop(self, name: str) -> None:
        """Stops a process as systemd would."""
        if process := self.processes.pop(name, None):
            process.terminate()
            assert process.wait(TIMEOUT) == 0, Path(f"{name}.log").read_text()

    def restart(self, name: str, release: Release, words: str) -> None:
        self.stop(name)
        self.start(name, [release.program, *words.split()])

    def restart_server(self, server: int, release: Release) -> None:
        self.restart(f"server-{server}", release, f"serve --id {server}")

    def restart_standby(self, release: Release) -> None:
        # With a quota, a follower that cannot go on stops the callers.
        self.restart("standby", release, f"backup standby --follow {STANDBY} --size 256MiB --quota 4MiB")

    def restart_gateway(self, release: Release) -> None:
        self.restart("gateway", release, f"gateway --key {KEY} --secret-file app.secret --listen {programs.GATEWAY}")

    def wait_for(self, what: str, holds: Callable[[], object]) -> None:
        """Also fails as soon as a process has ended by itself."""

        def holds_while_all_run() -> object:
            for name, process in self.processes.items():
                assert process.poll() is None, f"{name} has ended:\n{Path(f'{name}.log').read_text()}"
            for replica, process in self.replicas.processes.items():
                assert process.poll() is None, f"the replica {replica} has ended"
            return holds()

        wait_for(what, holds_while_all_run)

    def wait_passes(self, release: Release, words: str) -> None:
        self.wait_for(f"`{words}` passes", lambda: release.attempt(words).returncode == 0)

    def cursors(self) -> dict[tuple[int | None, str], dict[str, Any]]:
        lines = self.command.run("participant list --votes --json --timeout 60s").splitlines()
        return {(cursor["participant"], cursor["cursor"]): cursor for cursor in map(json.loads, lines)}

    def wait_caught_up(self, *names: tuple[int | None, str]) -> None:
        """Waits until these cursors have passed all that was ordered before."""
        self.wait_for(f"the cursors {names} exist", lambda: set(names) <= self.cursors().keys())
        before = self.cursors()

        def have_passed() -> bool:
            now = self.cursors()
            return all(now[name]["acked"] >= before[name]["last"] for name in names)

        self.wait_for(f"the cursors {names} have caught up", have_passed)

    def assert_served(self) -> None:
        """Each caller gets more answers, and the standby stores them."""
        before = {caller: len(programs.answers(caller)) for caller in CALLERS}
        for caller in CALLERS:
            self.wait_answers(caller, before[caller] + 10)
        self.wait_caught_up((None, STANDBY))

    def wait_answers(self, caller: str, count: int) -> None:
        self.wait_for(f"the caller `{caller}` has {count} answers", lambda: len(programs.answers(caller)) >= count)

    def set_up(self) -> None:
        """Installs and starts everything as the manual of the latest release says."""
        old = self.old
        old.run(f"init . --hosts {SERVERS} {'' if self.is_open else '--production'}")
        CONFIG.write_text(CONFIG.read_text().replace('size = "100GiB"', 'size = "256MiB"'))
        add_setting("[ledger]", f'profile = "laptop"\nretain_entries = {RETAINED}')
        old.run(f"keygen --client app --write all --read all --act all --admin all {KEY}")
        for server in HOSTS:
            if not self.is_open:
                old.run(f"new-instance --id {server}")
            self.restart_server(server, old)
        self.wait_passes(old, "status --check")
        self.restart_standby(old)
        self.wait_caught_up((None, STANDBY))

        for name, shard in REPLICAS:
            old.run(f"participant add {shard} --cursor {name} --timeout 60s")
            killed_sample.create(self.files, f"{name}{shard}")
            self.replicas.start(name, shard, old.python)
        Path("app.secret").touch(0o600)
        Path("app.secret").write_text(programs.SECRET)
        self.restart_gateway(old)
        self.files.create("audit")
        self.files.run("audit", "CREATE TABLE seen (number, bookmark)")
        self.start("auditor", old.client("audit"))
        for caller in CALLERS:
            Path(f"{caller}.answers").touch()
        self.start("early-caller", old.client("call_and_read", "early"))
        self.start("ordinary-caller", old.client("call_and_read", "ordinary"))
        self.start("gateway-caller", old.client("call_over_http", "gateway"))
        # Nobody ever upgrades this one.
        self.start("forgotten-caller", old.client("call", "forgotten"))

        self.late = new_transaction(8)
        self.late_order = old.send(self.late)
        assert self.late_order.isdigit(), self.late_order

    def adapt_programs(self) -> None:
        """The bank's programs use nothing that has changed."""

    def back_up_with_the_old_release(self) -> None:
        self.old.run("backup before.backup --timeout 60s")

    def complete_the_configuration(self) -> None:
        checked = self.new.attempt("config check --id 1")
        assert (checked.returncode != 0) == self.is_open, checked.stderr
        section = None
        for line in map(str.strip, checked.stderr.partition("For an open cluster")[2].splitlines()[1:]):
            if line.startswith("["):
                section = line
            else:
                add_setting(section, line)
        for release in self.old, self.new:
            release.run("config check --id 1")

    def register_readers(self) -> None:
        self.command.run(f"participant add {AUDITOR} --timeout 60s")

    def upgrade_late_retriers(self) -> None:
        self.start("early-caller", self.new.client("call_and_read", "early"))
        with ordain.Client(SERVERS, KEY, timeout=TIMEOUT) as client:
            # This pushes the late transaction out of the servers' memory, a little at a time.
            for _ in range(RETAINED // 100):
                for sent in client.send_many((uuid.uuid4(), [9], b"") for _ in range(110)):
                    sent.result()
        assert self.new.send(self.late) == self.late_order

    def upgrade_the_standby(self) -> None:
        self.restart_standby(self.new)

    def upgrade_the_servers(self) -> None:
        # The way back is open until the last server has joined, so this also goes back once.
        changes = [(1, self.new), (2, self.new), (2, self.old), (1, self.old), *((it, self.new) for it in HOSTS)]
        for server, release in changes:
            release.run(f"config check --id {server}")
            self.wait_passes(release, "status --check --ignore-services")
            self.restart_server(server, release)
            self.wait_passes(release, "status --check --ignore-services")
            self.assert_served()
        assert self.new.send(self.late) == self.late_order
        assert self.old.send(self.late) == "final window_exceeded"

    def upgrade_the_command(self) -> None:
        self.command = self.new
        self.command.run("backup between.backup --timeout 60s")

    def load_alerts(self) -> None:
        """This cluster has no Prometheus. `monitoring::prometheus_and_alerts` tests the alerts with today's servers."""

    def upgrade_clients(self) -> None:
        self.restart_gateway(self.new)
        self.start("ordinary-caller", self.new.client("call_and_read", "ordinary"))
        self.start("auditor", self.new.client("audit"))

    def declare_observers(self) -> None:
        self.command.run(f"participant observe {AUDITOR} --timeout 60s")

    def stop_the_old_replicas(self) -> None:
        self.wait_caught_up(*((shard, name) for name, shard in REPLICAS))
        self.replicas.close()
        self.rows_of_old_replicas = {replica: killed_check.transfers(self.files, *replica) for replica in REPLICAS}

    def start_the_new_replicas(self) -> None:
        cursors = self.cursors()
        furthest = [(max("ab", key=lambda name: cursors[shard, name]["acked"]), shard) for shard in SHARDS]
        self.start_first_replica(*furthest[0])
        for group in furthest[1:], [replica for replica in REPLICAS if replica not in furthest]:
            for name, shard in group:
                self.replicas.start(name, shard, self.new.python)
            self.wait_caught_up(*((shard, name) for name, shard in group))

    def start_first_replica(self, name: str, shard: int) -> None:
        """Also shows why callers come first: an old one gives up a call that names both a new and an old shard."""

        def votes() -> int:
            return int(self.cursors()[VOTES + shard, f"votes.{name}"]["last"])

        old_votes = votes()
        self.replicas.start(name, shard, self.new.python)
        self.wait_for("the new replica has greeted the servers", lambda: votes() > old_votes)
        assert self.old.send(new_transaction(*SHARDS)) == "final refused"

    def back_up_with_the_new_release(self) -> None:
        self.command.run("backup after.backup --timeout 60s")
        self.command.run("journal check after.backup")

    def check_the_cluster(self) -> None:
        self.wait_passes(self.command, "status --check")

    def stop_callers(self) -> dict[int, str]:
        """Returns the answers to all calls."""
        Path("stop").touch()
        for name in [f"{caller}-caller" for caller in CALLERS]:
            assert self.processes[name].wait(TIMEOUT) == 0, Path(f"{name}.log").read_text()
            del self.processes[name]
        return {number: answer for caller in CALLERS for number, answer in programs.answers(caller).items()}

    def check_calls(self, answers: dict[int, str]) -> dict[int, list[tuple[int, int]]]:
        """Each call is once in the order, and has had its effect once. Returns each participant's sequence."""
        self.wait_caught_up((AUDITOR, ""), *((shard, name) for name, shard in REPLICAS))
        cursors = self.cursors()
        sequences = {}
        for participant, cursor in [*((shard, "a") for shard in SHARDS), (AUDITOR, "")]:
            sequences[participant] = sequence(SERVERS, KEY, participant, cursors[participant, cursor]["last"])
            sent = [number for number in answers if participant in programs.request(number)[1]]
            assert sorted(number for _, number in sequences[participant]) == sorted(sent), participant
        audited = self.files.run("audit", "SELECT number FROM seen ORDER BY rowid")
        assert list(map(int, audited)) == [number for _, number in sequences[AUDITOR]]

        assert 0 < list(answers.values()).count(DECLINED) < len(answers) * 0.9
        for name, shard in REPLICAS:
            rows = killed_check.transfers(self.files, name, shard)
            assert rows == killed_check.transfers(self.files, "a", shard)
            before = self.rows_of_old_replicas[name, shard]
            assert 0 < len(before) < len(rows) and rows[: len(before)] == before
            transfers = [list(map(int, row.split("|"))) for row in rows]
            successes = [number for _, number in sequences[shard] if answers[number] != DECLINED]
            assert [number for number, *_ in transfers] == successes, (name, shard)
            for number, payer, _, balance in transfers:
                assert payer != shard or answers[number] == str(balance), number
        balances = [int(self.files.run(f"a{shard}", "SELECT balance FROM account")[0]) for shard in SHARDS]
        assert sum(balances) == len(SHARDS) * OPENING_BALANCE
        return sequences

    def check_the_standby(self, sequences: dict[int, list[tuple[int, int]]]) -> None:
        """A drill restores the standby, whose files both releases have written, and finds the same order."""
        self.wait_caught_up((None, STANDBY))
        self.stop("standby")
        with ordain.Client(SERVERS, KEY, timeout=TIMEOUT) as client:
            instance = client.send(client.new_id(), [9], b"").instance
        drill = "--config drill/ordain.toml"
        self.new.run("init drill --servers 1 --base-port 7300")
        self.new.run(f"keygen --client app {drill} drill/app.key")
        self.new.run(f"restore standby --drill {drill} --yes {instance:016x}")
        self.restart("drill", self.new, f"serve {drill} --id 1")
        for participant, expected in sequences.items():
            assert sequence("127.0.0.1:7301", "drill/app.key", participant, len(expected)) == expected


STEPS: dict[str, Callable[[Bank], None]] = {
    "Adapt your programs and scripts": Bank.adapt_programs,
    "Take a backup with 0.1.5": Bank.back_up_with_the_old_release,
    "Complete the configuration": Bank.complete_the_configuration,
    "Register readers, and check the clients' keys": Bank.register_readers,
    "Upgrade the clients that rely on late retries": Bank.upgrade_late_retriers,
    "Upgrade the standbys": Bank.upgrade_the_standby,
    "Upgrade the servers": Bank.upgrade_the_servers,
    "Upgrade the `ordain` command": Bank.upgrade_the_command,
    "Load the new alerts and dashboard": Bank.load_alerts,
    "Upgrade the gateways and the other clients": Bank.upgrade_clients,
    "Declare observers": Bank.declare_observers,
    "Stop the old replicas": Bank.stop_the_old_replicas,
    "Start the new replicas": Bank.start_the_new_replicas,
    "Take new backups": Bank.back_up_with_the_new_release,
    "Check the cluster": Bank.check_the_cluster,
}


def main(kind: str, old_program: str, old_python: str) -> None:
    # Only a new namespace has `lo` down. The addresses must not be added to a network that is in use.
    assert "UP" not in subprocess.check_output(["ip", "link", "show", "lo"], text=True), "run it with `unshare --net`"
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    for host in HOSTS.values():
        subprocess.run(["ip", "address", "add", host, "dev", "lo"], check=True)
    os.environ["ORDAIN_CONFIG"] = str(CONFIG.resolve())

    new = Release(os.environ["ORDAIN"], sys.executable)
    with contextlib.closing(Bank(kind, Release(old_program, old_python), new)) as bank:
        bank.set_up()
        bank.assert_served()
        for title in titles():
            print(title, flush=True)
            STEPS[title](bank)
            if bank.replicas.processes:
                bank.assert_served()
        answers = bank.stop_callers()
        bank.check_the_standby(bank.check_calls(answers))
        print(f"{len(answers)} calls were each applied once, or declined")


if __name__ == "__main__":
    main(*sys.argv[1:])
