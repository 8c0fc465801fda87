"""Runs a client's driver behind a relay that can drop datagrams and change its addresses.

A driver is started as `DRIVER SERVERS KEY_FILE`. It reads a command a line, and answers `ok [VALUES]` or `error NAME`.
The library's warnings go to its standard error.

| command | what the driver does | values |
|---|---|---|
| connect TIMEOUT_MS | opens the client | |
| in-order TIMEOUT_MS | opens a client that keeps its order | |
| resume | | |
| send P | sends 200 bytes to participant P | |
| send-file P FILE | sends the bytes of FILE | |
| short-data | only in C: leaves out ORDAIN_LONG_DATA from now on | |
| new-id | | an id |
| send-id P ID | as `send`, with that id | the order number |
| token | | a retry token |
| retry P TOKEN N | as `send`, with a token and the id whose last byte is N | the ticket |
| call P TOKEN N | the same as a call | the result |
| undecided | | 1 if the last error of `retry` may have a place, else 0 |
| submit P N | the same N times, without waiting for results | |
| share P THREADS TOTAL | sends TOTAL from threads that share the client | the fewest of any thread |
| close-client | | how many it gave up |
| subscribe P BOOKMARK LIMIT_MS | `-` is the start; silence is an error after LIMIT_MS, unless that is 0 | |
| cursor P NAME | subscribes from the start, at a named cursor | |
| go-on P NAME | subscribes without a position; `-` is the unnamed cursor | |
| behind P NAME | subscribes from the start, behind a standby; being withheld is an error after 5 s | |
| next MS | takes a batch | its length and bookmark |
| save-next FOLDER | takes a batch, and writes each transaction's data to FOLDER/SEQ | its length |
| save-query P FIRST FOLDER | the same from a reader | its length |
| ack BOOKMARK | | |
| loop MS | runs the manual's loop of a participant | |
| close-feed | | |
| query P | asks a reader, which stays open and has a timeout of 1 s | the number of transactions |
| ticket P | as `send` | the ticket |
| respond P TICKET WORD | gives WORD as outcome 0 at each question, until it is killed | never answers |
| outcome P TICKET | waits for outcome 0 | the outcome |
| stop-next, stop-send P | waits, while another thread closes or interrupts the object | |
"""

import contextlib
import json
import os
import random
import select
import selectors
import shutil
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

# Anything that takes longer has hung.
TIMEOUT = 60
PORT = 7101


def wait_for(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not holds():
        assert time.monotonic() < deadline, f"waited in vain until {what}"
        time.sleep(0.05)


@contextlib.contextmanager
def cluster(servers: int) -> Iterator[dict[str, Any]]:
    command = [os.environ["ORDAIN"], "dev", "--json", "--exit-with-stdin", "--servers", str(servers)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as dev:
        assert dev.stdout
        yield json.loads(dev.stdout.readline())


def run_ordain(words: str, folder: Path) -> None:
    done = subprocess.run([os.environ["ORDAIN"], *words.split()], cwd=folder, capture_output=True, check=False)
    assert done.returncode == 0, f"{words}: {done.stderr.decode()}"


class Server(contextlib.ExitStack):
    """A cluster of one with a journal, whose disk can go back to a snapshot."""

    def __init__(self, number: int, *settings: str) -> None:
        super().__init__()
        self._flags = [word for setting in settings for word in ("--set", setting)]
        self._folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        port = 8000 + 2 * number
        self.key = str(self._folder / "app.key")
        self.address = f"127.0.0.1:{port + 1}"
        self.run(f"init . --servers 1 --journal --base-port {port}")
        self.run("keygen --client app app.key --config ordain.toml")
        self._start()

    def run(self, words: str) -> None:
        run_ordain(words, self._folder)

    def load(self) -> None:
        """Has up to 4,000 other transactions ordered. It does not matter if a busy machine drops some."""
        words = "load --config ordain.toml --rate 4000 --duration 1s --warmup 0s --clients 4"
        subprocess.run([os.environ["ORDAIN"], *words.split()], cwd=self._folder, capture_output=True, check=False)

    def _start(self) -> None:
        command = [os.environ["ORDAIN"], "serve", "--config", "ordain.toml", "--id", "1", *self._flags]
        self._process = self.enter_context(subprocess.Popen(command, cwd=self._folder, stderr=subprocess.DEVNULL))
        self.callback(self._process.kill)

    @contextlib.contextmanager
    def stopped(self) -> Iterator[None]:
        self._process.terminate()
        assert self._process.wait(TIMEOUT) == 0
        yield
        self._start()

    def snapshot(self) -> None:
        shutil.copytree(self._folder / "state-1", self._folder / "snapshot")

    def roll_back(self) -> None:
        shutil.rmtree(self._folder / "state-1")
        (self._folder / "snapshot").rename(self._folder / "state-1")

    def restore(self, parent: str, flags: str = "") -> None:
        self.run(f"restore state-1 --config ordain.toml --yes {parent} {flags}")


class JournaledCluster(contextlib.ExitStack):
    """Three servers with journals, which can all be killed at once."""

    def __init__(self, number: int, *settings: str) -> None:
        super().__init__()
        self._folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self._flags = [word for setting in settings for word in ("--set", setting)]
        port = 9000 + 6 * number
        self.key = str(self._folder / "app.key")
        self.addresses = ",".join(f"127.0.0.1:{port + 2 * index + 1}" for index in range(3))
        run_ordain(f"init . --servers 3 --journal --base-port {port}", self._folder)
        run_ordain("keygen --client app app.key --config ordain.toml", self._folder)
        self._processes: list[subprocess.Popen[bytes]] = []
        self.start()

    def start(self) -> None:
        for server in (1, 2, 3):
            command = [os.environ["ORDAIN"], "serve", "--config", "ordain.toml", "--id", str(server), *self._flags]
            process = self.enter_context(subprocess.Popen(command, cwd=self._folder, stderr=subprocess.DEVNULL))
            self.callback(process.kill)
            self._processes.append(process)

    def kill(self) -> None:
        for process in self._processes:
            process.kill()
        while self._processes:
            self._processes.pop().wait(TIMEOUT)


class Relay:
    """Forwards datagrams. Each server has an address at site 1 and at site 2, and only those of `site` work."""

    def __init__(self, number: int, servers: list[str]) -> None:
        self.number = number
        self.dropped = 0
        self.site: int | None = 1
        # The share of the other datagrams that is lost, in both directions.
        self.loss = 0.0
        self._random = random.Random(number)
        self._selector = selectors.DefaultSelector()
        for site in (1, 2):
            for server, address in enumerate(servers, 1):
                host, port = address.split(":")
                self._socket((self.address(site, server), PORT), (site, None, (host, int(port))))
        threading.Thread(target=self._forward, daemon=True).start()

    def address(self, site: int, server: int) -> str:
        return f"127.{self.number}.{site}.{server}"

    def _socket(self, address: tuple[str, int], route: object) -> socket.socket:
        new = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        new.bind(address)
        self._selector.register(new, selectors.EVENT_READ, (new, route))
        return new

    def _forward(self) -> None:
        upstream: dict[object, socket.socket] = {}
        while True:
            for key, _ in self._selector.select():
                incoming, (site, outgoing, to) = key.data
                datagram, source = incoming.recvfrom(65536)
                if site != self.site or self._random.random() < self.loss:
                    self.dropped += 1
                    continue
                if not outgoing and (key.fd, source) not in upstream:
                    upstream[key.fd, source] = self._socket(("127.0.0.1", 0), (site, incoming, source))
                (outgoing or upstream[key.fd, source]).sendto(datagram, to)


class Driver:
    def __init__(self, command: list[str], log: Path) -> None:
        with log.open("w") as errors:
            self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors)
        self.log = log.read_text

    def tell(self, command: str) -> None:
        assert self.process.stdin
        os.write(self.process.stdin.fileno(), f"{command}\n".encode())

    def has_answer(self) -> bool:
        assert self.process.stdout
        return bool(select.select([self.process.stdout], [], [], 0)[0])

    def answer(self) -> str:
        assert self.process.stdout and select.select([self.process.stdout], [], [], TIMEOUT)[0], "the call hangs"
        return self.process.stdout.readline().decode().strip()

    def ask(self, command: str) -> str:
        self.tell(command)
        return self.answer()

    def ok(self, command: str) -> list[str]:
        answer = self.ask(command)
        assert answer.startswith("ok"), f"{command}: {answer}"
        return answer.split()[1:]

    def fails(self, command: str, *names: str) -> None:
        answer = self.ask(command)
        assert answer in [f"error {name}" for name in names], f"{command}: {answer}"

    def read(self, count: int) -> str:
        """Takes so many transactions, and returns the bookmark after them."""
        while True:
            got, bookmark = self.ok("next 50000")
            assert 0 < int(got) <= count, f"{got} transactions, when {count} were due"
            if not (count := count - int(got)):
                return bookmark

    def has_library_threads(self) -> bool:
        for name in Path(f"/proc/{self.process.pid}/task").glob("*/comm"):
            with contextlib.suppress(OSError):
                if name.parent.name != str(self.process.pid) and name.read_text().startswith("ordain"):
                    return True
        return False


class Case(contextlib.ExitStack):
    """What one row of the table has for itself: a participant, a relay, host names, and its drivers."""

    def __init__(self, number: int, program: list[str], own: dict[str, Any], other: dict[str, Any]) -> None:
        super().__init__()
        self.id = number
        self.other = other
        self.relay = Relay(number, own["servers"])
        self.drivers: list[Driver] = []
        self._program = program
        self._own = own
        self._folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        (self._folder / "nsswitch.conf").write_text("hosts: files\n")
        self.name([1])

    def name(self, sites: list[int], servers: tuple[int, ...] = (1, 2, 3)) -> None:
        lines = [f"{self.relay.address(site, server)} server-{server}\n" for site in sites for server in servers]
        (self._folder / "hosts").write_text("".join(lines))

    def start(self, key: str = "", servers: str = "") -> Driver:
        mount = 'for file in hosts nsswitch.conf; do mount --bind "$0/$file" /etc/$file; done; exec "$@"'
        private = ["env", "RESOLV_MULTI=on", "unshare", "--mount", "sh", "-ec", mount, str(self._folder)]
        servers = servers or ",".join(f"server-{server}:{PORT}" for server in (1, 2, 3))
        log = self._folder / f"log-{len(self.drivers)}"
        driver = Driver([*private, *self._program, servers, key or self._own["key"]], log)
        self.enter_context(driver.process)
        self.callback(driver.process.kill)
        self.drivers.append(driver)
        return driver

    def open(self) -> Driver:
        """A driver with a client and a subscription."""
        driver = self.start()
        driver.ok("connect 3600000")
        driver.ok(f"subscribe {self.id} - 0")
        return driver

    def folder(self) -> Path:
        return Path(tempfile.mkdtemp(dir=self._folder))

    def register(self, *flags: str, quota: str = "16KiB") -> None:
        self._participant("add", str(self.id), "--quota", quota, *flags)

    def remove(self, *flags: str) -> None:
        self._participant("remove", str(self.id), *flags)

    def acked(self) -> int:
        states = map(json.loads, self._participant("list", "--json").splitlines())
        return next(int(state["acked"]) for state in states if state["participant"] == self.id)

    def _participant(self, *words: str) -> bytes:
        return subprocess.check_output([os.environ["ORDAIN"], "participant", *words, "--config", self._own["config"]])
