"""A replica of a service. See `docs/develop/services.md`."""

import logging
import sys
import traceback
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple, Protocol
from uuid import UUID, uuid4

from . import _native
from ._database import Connection, Database, is_of
from ._errors import Declined, InvalidArgumentError, OrdainError, StoreError
from ._faults import Description, describe, is_interruption, refusal, signal_handlers
from ._native import Transaction, _Verdicts
from ._postgres import Psycopg, Psycopg2
from ._types import Data, KeyFile, Part, Servers

_log = logging.getLogger("ordain")


class _Event(Protocol):
    def is_set(self) -> bool: ...


class _Pause(BaseException):
    """Ends the function until a verdict has come. `except Exception` does not catch it."""


class _MadeByHand(NamedTuple):
    """Stands for a transaction in a unit test."""

    tx: UUID
    order: int
    ts_ns: int
    sender: int | None
    data: bytes
    parts: tuple[Part, ...]


class Call:
    """The transaction that a service's function is to apply."""

    __slots__ = ("_transaction", "_verdicts", "data", "given_verdict", "order", "ts_ns")

    def __init__(self, transaction: Transaction | _MadeByHand, verdicts: _Verdicts) -> None:
        self.data = transaction.data
        self.order = transaction.order
        self.ts_ns = transaction.ts_ns
        """The transaction's timestamp, which is the same at every replica. Use it in place of a clock."""
        self.given_verdict: bytes | None = None
        """What the function has passed to `give_verdict`."""
        self._transaction = transaction
        self._verdicts = verdicts

    @classmethod
    def of(
        cls,
        data: Data = b"",
        *,
        tx: UUID | None = None,
        order: int = 1,
        ts_ns: int = 0,
        sender: int | None = None,
        participants: Iterable[int] = (1,),
        participant: int | None = None,
        verdicts: Mapping[int, bytes | None] | None = None,
    ) -> "Call":
        """Makes a call by hand, to test a function without a cluster.

        The function runs at `participant`, by default the first. `verdicts` has those of earlier participants, or
        `None` for one that gives none. The id is random by default, and each part has `order` as its number.
        """
        ids = list(participants)
        if not ids:
            raise InvalidArgumentError("a call needs at least one participant")
        own = ids[0] if participant is None else participant
        parts = tuple(Part(named, order, ()) for named in ids)
        transaction = _MadeByHand(tx or uuid4(), order, ts_ns, sender, bytes(memoryview(data)), parts)
        return cls(transaction, _Verdicts.by_hand(own, ids, dict(verdicts or {})))

    @property
    def participant(self) -> int:
        """The service, or shard, whose function is running."""
        return self._verdicts.participant()

    @property
    def tx(self) -> UUID:
        return self._transaction.tx

    @property
    def sender(self) -> int | None:
        """The principal that sent it, if it has data. Compare it with `ordain.principal(name)`.

        It has 64 bits, and can be too large for SQL's signed integers, so store it as text.
        """
        return self._transaction.sender

    @property
    def parts(self) -> tuple[Part, ...]:
        return self._transaction.parts

    def give_verdict(self, verdict: Data) -> None:
        """Passes up to 8,192 bytes to the shards that the call names after this one.

        They get it only if the function returns.
        """
        given = bytes(memoryview(verdict))
        try:
            self._verdicts.give(given)
        except OrdainError as error:
            raise refusal(error) from None
        self.given_verdict = given

    def verdict_of(self, participant: int) -> bytes:
        """The verdict of a shard that the call names before this one.

        If it has yet to come, the function is undone, and runs again then. Raises `FailedError` if that shard's
        function has not called `give_verdict`.
        """
        if not isinstance(participant, int):
            raise InvalidArgumentError(f"participant {participant!r} is not in this transaction")
        try:
            verdict = self._verdicts.of(participant)
        except OrdainError as error:
            raise refusal(error) from None
        if verdict is not None:
            return verdict
        if isinstance(self._transaction, _MadeByHand):
            raise InvalidArgumentError(f"the function waits for participant {participant}; add it to `verdicts`")
        raise _Pause


def _database_of(given: Connection) -> Database:
    cursor = given.cursor()
    # A cursor leads past a pool's proxy to the driver's own connection.
    db: Any = getattr(cursor, "connection", given)
    if is_of("sqlite3", db):
        # Some builds of Python lack that module.
        from ._sqlite import Sqlite

        return Sqlite(given, db)
    if is_of("psycopg", db):
        return Psycopg(given, db)
    if is_of("psycopg2", db):
        return Psycopg2(given, db)
    return Database(given, given, cursor)


class _Host:
    """What the native library needs of Python."""

    def __init__(self, database: Database, function: Callable[[Any, Call], Data | None], stop: _Event | None) -> None:
        self.database = database
        self.execute = database.execute
        self.run_command = database.run_command
        self.query_once = database.query_once
        self.query = database.query
        self.scan = database.scan
        self.statements = database.statements
        self.allow_prepared = database.allow_prepared
        self.commit = database.db.commit
        self.rollback = database.db.rollback
        self.function = function
        self.stop = stop
        # The function's latest exception, which may be why the replica stops.
        self.cause: BaseException | None = None
        self.logged_order = 0
        # All exceptions are chained to the one that the caller of `serve` is handling.
        self.outer = sys.exc_info()[1]
        self.signal_handlers = signal_handlers()

    def goes_on(self) -> bool:
        self.cause = None
        return self.stop is None or not self.stop.is_set()

    def describe(self, error: BaseException) -> Description | None:
        """`None` if the exception is to end the program. Within the function, even `SystemExit` only fails the call."""
        is_failure = error is self.cause or (
            isinstance(error, Exception) and not is_interruption(error, self.signal_handlers)
        )
        return describe(error, self.outer) if is_failure else None

    def apply(self, transaction: Transaction, verdicts: _Verdicts, logs_failure: bool) -> bytes:
        database = self.database
        database.refusal = None
        cursor = database.lend_cursor()
        try:
            database.running = transaction
            try:
                result = self.function(cursor, Call(transaction, verdicts))
            except _Pause:
                # The verdicts know that one is missing, so this result is dropped.
                result = b""
            except BaseException as error:
                # The frames may hold cursors with unfinished queries.
                traceback.clear_frames(error.__traceback__)
                if database.refusal is None or is_interruption(error, self.signal_handlers):
                    raise
                raise database.refusal from (None if error is database.refusal else error)
            finally:
                database.running = None
                database.take_back(cursor)
            if database.refusal is not None:
                raise database.refusal
            return result if type(result) is bytes else _bytes_of(result)
        except BaseException as error:
            if not is_interruption(error, self.signal_handlers):
                self.cause = error
                if logs_failure and not isinstance(error, Declined):
                    self.log_failure(transaction.order)
            raise

    def log_failure(self, order: int) -> None:
        if self.logged_order != order and not self.database.is_lost():
            _log.warning("the function failed for transaction %d", order, exc_info=self.cause)
            self.logged_order = order


def _bytes_of(result: object) -> bytes:
    if not isinstance(result, (bytes, bytearray, memoryview, type(None))):
        raise refusal(TypeError(f"the function must return bytes or None, not {type(result).__name__}"))
    return bytes(result or b"")


def serve(
    servers: Servers,
    key: KeyFile,
    participant: int,
    db: Connection,
    function: Callable[[Any, Call], Data | None],
    *,
    replica: str,
    keep_results: float | None = None,
    stop: _Event | None = None,
    together: Iterable[int] = (),
    trust_through: int = 0,
    speculate: bool = True,
    vote_timeout: float | None = None,
    behind: str | None = None,
    local_tables: Iterable[str] = (),
    together_since_ns: None = None,
) -> None:
    """Runs one replica of a participant, until `stop` is set or an exception says why it cannot go on.

    `function(cursor, call)` applies one transaction through a cursor of `db`, and returns up to 64,000 bytes. It must
    depend on nothing but the database and the call. To say no, it raises `Declined`, and its caller gets
    `DeclinedError` with that text. Any other exception, and any attempt to commit, gives `FailedError`. The text of an
    exception stays in the replica's log. Either way the call's effects are undone. A replica whose database fails, or
    that differs from its peers, stops with `StoreError`. The function may run more than once for a transaction, also
    after it has succeeded, so it must have no effect outside the database.

    A call that names several services succeeds at all of them or at none. A replica runs many calls before the others
    have voted, so the function may see the effects of calls that another shard will decline. Such a run never counts,
    but it must end. With `speculate=False` the replica waits for the decision on each such call, which is much slower.

    In SQLite, the clock and random numbers are derived from the call. A deferred foreign key slows each call there. On
    PostgreSQL, a call fails if it uses `now()`, `gen_random_uuid()` or the like, also through a column's default. Calls
    share a commit there only with psycopg 3, while their statements and the stored functions that these can run only
    read and write rows, and there is no temporary table. Only such calls use the driver's prepared statements. Other
    calls are much slower, and the replica logs once why they need their own commits. A temporary table that your
    program has left empty is emptied after each call. The replica warns of what cannot be rolled back, such as an
    unlogged table.

    `replica` is this replica's name. Results are stored for `keep_results` seconds, by default for seven days. Ids are
    stored for good, so a call is never applied twice.

    A service's replicas compare their tables in the background. One that differs from a majority stops. Two that differ
    without a majority go on, but refuse fresh reads. `local_tables` names the tables that are not compared, such as an
    outbox from which another program deletes rows. The function's results must not depend on those.

    `together` is an optional guard. It lists shards, this one among them, and a call that names any other service is
    declined.

    With `vote_timeout`, a call fails if it names a shard at which no replica has listened for that many seconds.
    Nothing is applied then. By default the call waits for that shard, and so do this shard's later calls.

    `trust_through` is an order number up to which this replica's results are not compared with its peers'. The
    database keeps it.

    With `behind`, the replica applies only what the standby of that name has stored, so that its database survives a
    failover to that standby. Remove the option after the failover.
    """
    if not callable(function):
        raise TypeError(f"function must be callable, not {type(function).__name__}")
    if not isinstance(speculate, bool):
        raise TypeError(f"speculate must be True or False, not {type(speculate).__name__}")
    if together_since_ns is not None:
        raise TypeError("together_since_ns is gone, because every call to several services is atomic; remove it")
    if isinstance(local_tables, str):
        raise TypeError(f"local_tables must be a list of names, such as [{local_tables!r}]")
    options = keep_results, list(together), trust_through, speculate, vote_timeout, behind, list(local_tables)
    database = _database_of(db)
    host = _Host(database, function, stop)
    try:
        _native._serve(servers, key, participant, replica, *options, host)
    except StoreError as error:
        raise error from host.cause
    finally:
        database.close()
