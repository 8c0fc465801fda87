"""Replicas of one service in threads, each on a database of its own."""

import contextlib
import sqlite3
import uuid

import ordain
import psycopg


class Replicas:
    def __init__(self, cluster, client, serve, folder, postgres):
        self.cluster, self.client, self.serve, self.folder, self.postgres = cluster, client, serve, folder, postgres
        self.kind = "postgres" if postgres else "sqlite"
        self.prefix = f"db_{uuid.uuid4().hex}"
        self.running, self.served = {}, {}

    def close(self):
        for name in list(self.running):
            self.stop(name)

    def connect(self, name, autocommit=False):
        if self.kind == "postgres":
            return psycopg.connect(self.postgres, dbname=f"{self.prefix}_{name}", autocommit=autocommit)
        level = None if autocommit else "DEFERRED"
        db = sqlite3.connect(self.folder / name, timeout=60, check_same_thread=False, isolation_level=level)
        db.execute("PRAGMA foreign_keys = ON")
        db.execute("PRAGMA synchronous = OFF")
        return db

    def create(self, names, *statements):
        for name in names:
            if self.kind == "postgres":
                with psycopg.connect(self.postgres, autocommit=True) as db:
                    db.execute(f"CREATE DATABASE {self.prefix}_{name}")
            else:
                self.run(name, "PRAGMA journal_mode = WAL")
            self.run(name, *statements)

    def run(self, name, *statements):
        """Returns the rows of the last statement."""
        rows = []
        with contextlib.closing(self.connect(name, autocommit=True)) as db:
            for statement in statements:
                cursor = db.execute(statement)
                rows = cursor.fetchall() if cursor.description else []
        return rows

    def start(self, name, function, **options):
        stack = self.running[name] = contextlib.ExitStack()
        db = stack.enter_context(contextlib.closing(self.connect(name)))
        self.served[name] = stack.enter_context(self.serve(self.cluster, db, function, name=name, **options))

    def stop(self, name):
        self.running.pop(name).close()

    def refuses_fresh_reads(self, name):
        with contextlib.closing(self.connect(name, autocommit=True)) as db:
            try:
                self.client.wait_applied(1, db)
            except ordain.StoreError as error:
                if "differs" not in str(error):
                    raise
                return True
        return False

    def passes(self):
        """How many comparisons of all data were asked for. See docs/reference/vote-format.md."""
        count = 0
        with ordain.Subscription(*self.cluster.address, 4_250_000_001, position=ordain.START) as votes:
            while batch := votes.next_batch(timeout=0.2):
                for message in batch:
                    if message.data[9:10] == b"C":
                        start = 10 + 2 + message.data[10] + 8
                        end = start + 2 + int.from_bytes(message.data[start : start + 2], "little")
                        count += message.data[end : end + 2] == b"\0\0"
        return count
