"""Packs and unpacks the samples in `tests/cases/releases`, and runs their servers and replicas.

A sample is written once for each release, with that release's package and program. Run this for each of
`deposits_sample.py`, `killed_sample.py`, `shards_sample.py` and `sqlite_sample.py`:

    ORDAIN=target/releases/COMMIT PYTHONPATH=src/bindings/behaviours "$(src/bindings/python/released COMMIT)" \\
      src/bindings/python/tests/stored/deposits_sample.py COMMIT
"""

import contextlib
import os
import re
import socket
import sqlite3
import subprocess
import threading
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import databases
import ordain
import psycopg

TESTS = Path(__file__).parents[5] / "tests"
CASES = TESTS / "cases/releases"
# Few transactions make a server forget the calls, so that only a replica can recognize a repeat.
RETAINED = 1000
# Results must outlast the sample, and never expire.
KEEP_RESULTS = 100 * 365 * 86400

# The address of a server, and a key file.
Cluster = tuple[str, str]
Databases = databases.Sqlite | databases.Postgres


def releases_since(first: str) -> list[str]:
    commits = (TESTS / "releases.txt").read_text().split()
    return commits[commits.index(first) :]


def pack(folder: Path, commit: str, name: str) -> None:
    packed = CASES / commit / f"{name}.tar.gz"
    assert not packed.exists(), "a sample is never written again"
    packed.parent.mkdir(parents=True, exist_ok=True)
    flags = ["--owner=0", "--group=0", "--numeric-owner", "--exclude=*.stats", "--exclude=*.hlog", "--exclude=*.marker"]
    subprocess.run(["tar", "--create", "--gzip", *flags, "--file", packed, "--directory", folder, "."], check=True)


def unpack(commit: str, name: str, folder: Path) -> None:
    packed = CASES / commit / f"{name}.tar.gz"
    assert packed.exists(), f"{packed} is missing: the head of samples.py says how to write it"
    subprocess.run(["tar", "--extract", "--no-same-owner", "--file", packed, "--directory", folder], check=True)


def run(folder: Path, words: str) -> str:
    return subprocess.check_output([Path(os.environ["ORDAIN"]).resolve(), *words.split()], cwd=folder, text=True)


def init(folder: Path) -> None:
    run(folder, "init . --servers 1")
    # The stored samples have their key under this file name.
    run(folder, "keygen --config ordain.toml --client app --act all local.key")


def free_ports() -> tuple[int, int]:
    with socket.socket(type=socket.SOCK_DGRAM) as first, socket.socket(type=socket.SOCK_DGRAM) as second:
        for probe in first, second:
            probe.bind(("127.0.0.1", 0))
        return first.getsockname()[1], second.getsockname()[1]


@contextlib.contextmanager
def server(folder: Path, *settings: str) -> Iterator[Cluster]:
    """Runs the folder's only server on new ports. It saves its state at the end."""
    peer_port, client_port = free_ports()
    config = folder / "ordain.toml"
    text = re.sub(r"(?m)^host = .*", 'host = "127.0.0.1"', config.read_text())
    text = re.sub(r"(?m)^peer_port = \d+", f"peer_port = {peer_port}", text)
    config.write_text(re.sub(r"(?m)^client_port = \d+", f"client_port = {client_port}", text))
    command = [str(Path(os.environ["ORDAIN"]).resolve()), "serve", "--config=ordain.toml", "--id=1"]
    command += [f"--set={setting}" for setting in (f"ledger.retain_entries={RETAINED}", "archive.size=0", *settings)]
    with subprocess.Popen(command, cwd=folder) as process:
        try:
            yield f"127.0.0.1:{client_port}", str(folder / "local.key")
        finally:
            process.terminate()
    assert process.returncode == 0


def forget_calls(client: ordain.Client) -> None:
    """Orders so many other transactions that the server no longer knows the ids of earlier ones."""
    # Only a few are in flight, since the servers refuse one that the others have pushed past retention.
    for _ in range(20):
        for sent in client.send_many((uuid.uuid4(), [9], b"") for _ in range(RETAINED // 10)):
            sent.result()


def connect(url: str) -> Any:
    return sqlite3.connect(url.removeprefix("sqlite:")) if url.startswith("sqlite:") else psycopg.connect(url)


@contextlib.contextmanager
def replica(
    cluster: Cluster, shard: int, url: str, function: Callable[[Any, ordain.Call], bytes], **options: Any
) -> Iterator[None]:
    stop = threading.Event()

    def serve() -> None:
        with contextlib.closing(connect(url)) as db:
            ordain.serve(*cluster, shard, db, function, keep_results=KEEP_RESULTS, stop=stop, **options)

    with ThreadPoolExecutor() as pool:
        served = pool.submit(serve)
        try:
            yield
        finally:
            stop.set()
            served.result()


def dump(store: databases.Postgres, name: str) -> str:
    command = [str(store.programs / "pg_dump"), "--inserts", "--no-owner", store.url(name)]
    lines = subprocess.check_output(command, text=True).splitlines(keepends=True)
    # Only psql knows the commands that begin with a backslash.
    return "".join(line for line in lines if not line.startswith("\\"))


def load(store: databases.Postgres, name: str, dump: Path) -> None:
    """Creates a database from a file that `dump` has made."""
    store.create(name)
    with psycopg.connect(store.url(name)) as db:
        db.execute(dump.read_text())
