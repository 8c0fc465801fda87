"""A cluster in the production setting, and the simplest calls to it."""

from __future__ import annotations

import contextlib
import json
import os
import random
import re
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any
from uuid import uuid4

import ordain
from measure import Figure, median_ms, o, rate, wait_until
from table import Table

IN_FLIGHT = 1024
REAL_IDS = "--set", "load.test_ids=false"
SERVERS = "127.0.0.1:7101,127.0.0.1:7103,127.0.0.1:7105"
# Participants: one that nobody reads, and a service.
SINK, ECHO = 5001, 5002


class Cluster:
    """Three servers, and a client's key with all rights."""

    def __init__(self, folder: Path, profile: str, archive_size: str) -> None:
        self.dir = folder
        self.config = folder / "ordain.toml"
        self.key = folder / "app.key"
        self.servers: dict[int, subprocess.Popen[bytes]] = {}
        os.environ["ORDAIN_CONFIG"] = str(self.config)
        o("init", folder, "--production")
        self.set("profile", profile)
        self.set("size", archive_size)
        o("keygen", "--client", "app", "--write", "all", "--read", "all", "--act", "all", "--admin", "all", self.key)
        for server in 1, 2, 3:
            o("new-instance", "--id", server)

    def set(self, setting: str, value: str) -> None:
        self.config.write_text(re.sub(rf"(?m)^{setting} = .*$", f'{setting} = "{value}"', self.config.read_text()))

    def log(self, server: int) -> Path:
        return self.dir / f"{server}.log"

    def archive(self, server: int = 1) -> Path:
        return self.dir / f"archive-{server}"

    def journal(self, server: int = 1) -> Path:
        return self.dir / f"state-{server}" / "journal"

    def start(self, *servers: int) -> None:
        """Returns when each of them has logged that it is ready."""
        for server in servers:
            with self.log(server).open("wb") as log:
                self.servers[server] = subprocess.Popen([os.environ["O"], "serve", "--id", str(server)], stderr=log)
        wait_until(lambda: all(f"server {server} ready" in self.log(server).read_text() for server in servers))

    def kill(self, *servers: int) -> None:
        for server in servers:
            self.servers[server].kill()
        for server in servers:
            self.servers.pop(server).wait()

    def stop(self) -> None:
        o("stop", "--all")
        while self.servers:
            self.servers.popitem()[1].wait()

    def await_health(self) -> None:
        wait_until(lambda: o("status", "--check", "--ignore-services"))

    def client(self) -> ordain.Client:
        return ordain.Client(SERVERS, self.key, timeout=30, in_flight_max=IN_FLIGHT)

    def load(self, per_second: int, seconds: float, *options: object) -> dict[str, Any]:
        pace = "--rate", per_second, "--duration", f"{seconds * 1000:.0f}ms"
        report: dict[str, Any] = json.loads(o("load", "--key", self.key, "--json", *REAL_IDS, *pace, *options))
        return report

    def fill(self, table: Table, count: int, per_second: int, *options: object) -> None:
        per_second = table.scaled(per_second * 2) // 2
        self.load(per_second, table.scaled(count) / per_second, "--warmup", "0s", "--history", 0, *options)


@contextlib.contextmanager
def new_cluster(profile: str = "standard", archive_size: str = "4GiB", *, starts: bool = True) -> Iterator[Cluster]:
    os.sync()
    with tempfile.TemporaryDirectory() as folder:
        cluster = Cluster(Path(folder), profile, archive_size)
        try:
            if starts:
                cluster.start(1, 2, 3)
                cluster.await_health()
            yield cluster
        finally:
            cluster.kill(*cluster.servers)


def python_one(send: Callable[..., object], participant: int, size: int, seconds: float) -> Figure:
    data = random.randbytes(size)
    return median_ms(lambda: send(uuid4(), [participant], data), seconds)


def python_many(send_many: Callable[..., Iterable[Any]], participant: int, size: int, turns: Iterable[Any]) -> Figure:
    data = random.randbytes(size)
    return rate(lambda: sum(bool(it.result()) for it in send_many((uuid4(), [participant], data) for _ in turns)))


def read_from_start(key: Path, participant: int, stored: int, seconds: float, most: int = 1000) -> int:
    count, deadline = 0, time.monotonic() + seconds
    with ordain.Subscription(SERVERS, key, participant) as feed:
        while count < stored and time.monotonic() < deadline:
            count += len([tx.data for tx in feed.next_batch(most, timeout=seconds)])
    return count
