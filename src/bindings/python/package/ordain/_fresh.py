"""Runs the queries of a fresh read on the program's connection. The native library decides what they mean."""

import contextlib
import inspect
import sys
from typing import Any

from . import _native
from ._database import is_of, texts_of

# The status of a connection without a transaction, in libpq and so in both versions of psycopg.
_IDLE = 0


class _Connection:
    """A reader's connection. A transaction that the program may have begun is never ended."""

    def __init__(self, db: Any) -> None:
        # SQLAlchemy's pools wrap the driver's connection.
        db = getattr(db, "driver_connection", db)
        if not hasattr(db, "cursor"):
            raise TypeError(
                f"db must be a connection of a database driver, not {type(db).__name__}. With SQLAlchemy, pass "
                "`session.connection().connection`, `connection.connection` or `await connection.get_raw_connection()`"
            )
        self.db = db
        self.is_asyncpg = hasattr(db, "is_in_transaction")
        # Whether a query begins a transaction, which is then the library's own.
        self.begins_transactions = False
        self.has_queried = False
        if self.is_asyncpg:
            self.product = "PostgreSQL"
            self.is_in_transaction = db.is_in_transaction()
        elif hasattr(getattr(db, "info", None), "transaction_status"):
            self.product = "PostgreSQL"
            self.is_in_transaction = db.info.transaction_status != _IDLE
            self.begins_transactions = not self.is_in_transaction and not db.autocommit
        elif hasattr(db, "executescript"):
            self.product = "SQLite"
            self.is_in_transaction = db.in_transaction
        elif hasattr(db, "in_atomic_block"):
            # Django's wrapper runs the queries itself, or it would never notice and replace a broken connection.
            self.product = db.display_name
            self.is_in_transaction = not db.get_autocommit()
        else:
            self.product = ""
            self.is_in_transaction = True

    def is_async(self) -> bool:
        return self.is_asyncpg or inspect.iscoroutinefunction(getattr(self.db, "commit", None))

    def execute(self, cursor: Any, sql: str) -> Any:
        """Asks for plain rows, whatever the program's row factory is. An async driver returns what is to be awaited."""
        self.has_queried = True
        if self.product == "SQLite":
            cursor.row_factory = None
        elif is_of("psycopg", cursor):
            cursor.row_factory = sys.modules["psycopg"].rows.tuple_row
            # psycopg prepares a query that is repeated. Behind a pooler, the next one may run in another session.
            return cursor.execute(sql, prepare=False)
        return cursor.execute(sql)

    def query(self, sql: str) -> list[list[str]]:
        with contextlib.closing(self.db.cursor()) as cursor:
            self.execute(cursor, sql)
            return texts_of(cursor.fetchall())

    async def query_async(self, sql: str) -> list[list[str]]:
        if self.is_asyncpg:
            return texts_of(await self.db.fetch(sql))
        if not self.is_async():
            return self.query(sql)
        async with self.db.cursor() as cursor:
            await self.execute(cursor, sql)
            return texts_of(await cursor.fetchall())

    def end_own_transaction(self) -> Any:
        """Lets the next query take a new snapshot. An async driver returns what is to be awaited."""
        if not self.begins_transactions or not self.has_queried or self.db.closed:
            return None
        self.has_queried = False
        # It has only read. A rollback would make psycopg forget its prepared statements.
        return self.db.commit()

    async def end_own_transaction_async(self) -> None:
        ending = self.end_own_transaction()
        if ending is not None:
            await ending


def wait_applied(client: _native.Client, participant: int, db: object, timeout: float | None) -> None:
    connection = _Connection(db)
    if connection.is_async():
        raise TypeError("db is an async connection; use AsyncClient.wait_applied")
    wait = client._begin_wait(participant, timeout, connection.product, connection.is_in_transaction)
    try:
        while not wait.is_done:
            query = wait.step()
            if query is not None:
                wait.on_rows(connection.query(query))
            elif not wait.is_done:
                connection.end_own_transaction()
                wait.sleep()
    finally:
        # A traceback may keep the wait, and with it one of the client's sockets.
        wait.close()
        connection.end_own_transaction()


async def wait_applied_async(client: _native.Client, participant: int, db: object, timeout: float | None) -> None:
    connection = _Connection(db)
    wait = client._begin_wait(participant, timeout, connection.product, connection.is_in_transaction)
    try:
        while not wait.is_done:
            query = wait.step()
            if query is not None:
                wait.on_rows(await connection.query_async(query))
            elif not wait.is_done:
                await connection.end_own_transaction_async()
                await _sleep(wait)
    finally:
        wait.close()
        await connection.end_own_transaction_async()


async def _sleep(wait: _native._Wait) -> None:
    # Programs without an event loop should not pay for this import.
    import asyncio

    socket = wait.socket()
    if socket is None:
        await asyncio.sleep(wait.sleep_max())
        return
    loop = asyncio.get_running_loop()
    woken = asyncio.Event()
    timer = loop.call_later(wait.sleep_max(), woken.set)
    loop.add_reader(socket, woken.set)
    try:
        await woken.wait()
    finally:
        timer.cancel()
        loop.remove_reader(socket)
