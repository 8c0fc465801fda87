"""Writes a release's sample `sqlite`: a replica's database, and the directory of its cluster.

Run it once for each new release, with that release's package and program:

    ORDAIN=target/releases/COMMIT "$(src/bindings/python/released COMMIT)" \\
      src/bindings/python/tests/stored/sqlite_sample.py tests/cases/releases/COMMIT/sqlite.tar.gz
"""

import contextlib
import os
import re
import socket
import sqlite3
import subprocess
import sys
import tarfile
import tempfile
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import ordain

# Keys move to `ordain_keys` once more than 4,096 wait. So some keys have moved, and the others have not.
CALLS = 4200
# The server must have forgotten the calls, so that only the replica can recognize a repeat.
RETAINED = 1000
# Results must outlast the sample, and never expire.
KEEP_RESULTS = 100 * 365 * 86400


def run(folder, words):
    subprocess.run([Path(os.environ["ORDAIN"]).resolve(), *words.split()], cwd=folder, check=True, capture_output=True)


def free_ports():
    with socket.socket(type=socket.SOCK_DGRAM) as first, socket.socket(type=socket.SOCK_DGRAM) as second:
        for probe in first, second:
            probe.bind(("127.0.0.1", 0))
        return first.getsockname()[1], second.getsockname()[1]


@contextlib.contextmanager
def server(folder):
    """Runs the folder's only server on new ports, and gives its address and key. It saves its state at the end."""
    peer_port, client_port = free_ports()
    config = folder / "ordain.toml"
    text = re.sub(r"(?m)^peer_port = \d+", f"peer_port = {peer_port}", config.read_text())
    config.write_text(re.sub(r"(?m)^client_port = \d+", f"client_port = {client_port}", text))
    command = [Path(os.environ["ORDAIN"]).resolve(), "serve", "--config=ordain.toml", "--id=1"]
    command += [f"--set=ledger.retain_entries={RETAINED}", "--set=archive.size=0"]
    with subprocess.Popen(command, cwd=folder) as process:
        try:
            yield f"127.0.0.1:{client_port}", str(folder / "local.key")
        finally:
            process.terminate()
    assert process.returncode == 0


def count(db, call):
    return b"%d" % db.execute("UPDATE counter SET calls = calls + 1 RETURNING calls").fetchall()[0]


@contextlib.contextmanager
def replica(folder, cluster):
    stop = threading.Event()

    def serve():
        with contextlib.closing(sqlite3.connect(folder / "replica.db")) as db:
            ordain.serve(*cluster, 1, db, count, replica="a", keep_results=KEEP_RESULTS, stop=stop)

    with ThreadPoolExecutor() as pool:
        served = pool.submit(serve)
        try:
            yield
        finally:
            stop.set()
            served.result()


def call_all_numbers(client, numbers):
    """The call with the id N must get the result N, whether it is new or a repeat."""
    for reply in client.call_many((uuid.UUID(int=number), [1], b"x") for number in numbers):
        assert int(reply.result()) == reply.tx.int


def write(packed):
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        run(folder, "init . --servers 1")
        run(folder, "keygen --config ordain.toml --client local local.key")
        with contextlib.closing(sqlite3.connect(folder / "replica.db")) as db:
            db.execute("CREATE TABLE counter AS SELECT 0 AS calls")
        with server(folder) as cluster, ordain.Client(*cluster, timeout=120, in_order=True) as client:
            with replica(folder, cluster):
                call_all_numbers(client, range(1, CALLS + 1))
            for number in range(2 * RETAINED):
                client.send(uuid.UUID(int=2**64 + number), [9], b"")

        def without_metrics(file):
            return None if file.name.endswith((".stats", ".hlog")) else file

        with tarfile.open(packed, "x:gz") as tar:
            tar.add(folder, ".", filter=without_metrics)


if __name__ == "__main__":
    write(sys.argv[1])
