"""Databases for tests of services. It needs no driver for PostgreSQL."""

import contextlib
import os
import shutil
import socket
import sqlite3
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path


@dataclass
class Sqlite:
    folder: Path
    numbered = "INTEGER PRIMARY KEY AUTOINCREMENT"

    def url(self, name: str) -> str:
        return f"sqlite:{self.folder / name}"

    def create(self, name: str) -> None:
        self.run(name, "PRAGMA journal_mode = WAL")

    def run(self, name: str, sql: str) -> list[str]:
        with contextlib.closing(sqlite3.connect(self.folder / name, timeout=60, isolation_level=None)) as db:
            return ["|".join(map(str, row)) for row in db.execute(sql)]


@dataclass
class Postgres:
    programs: Path
    port: int
    numbered = "INTEGER GENERATED ALWAYS AS IDENTITY"

    def url(self, name: str) -> str:
        return f"postgresql://127.0.0.1:{self.port}/{name}?user=test"

    def create(self, name: str) -> None:
        self.run("postgres", f"CREATE DATABASE {name}")

    def run(self, name: str, sql: str) -> list[str]:
        return subprocess.check_output([self.programs / "psql", "-XqAtc", sql, self.url(name)], text=True).splitlines()


@contextlib.contextmanager
def sqlite() -> Iterator[Sqlite]:
    with tempfile.TemporaryDirectory() as folder:
        yield Sqlite(Path(folder))


@contextlib.contextmanager
def postgres(fsync: str = "off", prepared_max: int = 0) -> Iterator[Postgres]:
    programs = max(Path("/usr/lib/postgresql").glob("*/bin"))
    user = "nobody" if os.geteuid() == 0 else None
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]

    def run(program: str, *words: str) -> None:
        command = [str(programs / program), "-D", "data", *words]
        subprocess.run(command, check=True, cwd=folder, user=user, stdout=subprocess.DEVNULL)

    with tempfile.TemporaryDirectory() as folder:
        if user:
            shutil.chown(folder, user)
        run("initdb", "--no-sync", "--auth=trust", "--username=test", "--encoding=UTF8", "--locale=C")
        settings = f"-c fsync={fsync} -c max_prepared_transactions={prepared_max}"
        run("pg_ctl", "-l", "log", "-o", f"-k {folder} -h 127.0.0.1 -p {port} {settings}", "start")
        try:
            yield Postgres(programs, port)
        finally:
            run("pg_ctl", "--mode=immediate", "stop")


if __name__ == "__main__":
    # Runs a command with the URL of an empty PostgreSQL database as its last argument.
    with postgres() as server:
        subprocess.run([*sys.argv[1:], server.url("postgres")], check=True)
