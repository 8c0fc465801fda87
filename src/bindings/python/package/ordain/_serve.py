"""A replica of a service. See `docs/develop/services.md`."""

import logging
import sys
import traceback
from collections.abc import Callable
from typing import Any, Protocol
from uuid import UUID

from . import _native
from ._errors import InvalidArgumentError, StoreError, failed
from ._native import Transaction
from ._types import Data, KeyFile, Part, Servers

_log = logging.getLogger("ordain")
# The exceptions of DB-API that need not follow from a statement.
_OF_DRIVER = {"OperationalError", "InterfaceError", "InternalError"}
# SQLite's texts for the faults of one replica. Python 3.10 gives no code, and no version does for its own errors.
_OF_SQLITE = ("database ", "disk I/O", "attempt to write", "unable to open", "interrupted", "locking ", "file is not")
_Verdicts = list[tuple[int, bytes | None, str | None]]


class Connection(Protocol):
    """A DB-API connection, without autocommit."""

    def cursor(self) -> Any: ...
    def commit(self) -> object: ...
    def rollback(self) -> object: ...


class _Event(Protocol):
    def is_set(self) -> bool: ...


class _Pause(BaseException):
    """Ends the function until a verdict has come. `except Exception` does not catch it."""


class Call:
    """The transaction that a service's function is to apply."""

    __slots__ = ("_lacks", "_transaction", "_verdict", "_verdicts", "data", "order", "ts_ns")

    def __init__(self, transaction: Transaction, verdicts: _Verdicts) -> None:
        self.data, self.order = transaction.data, transaction.order
        self.ts_ns = transaction.ts_ns
        """The transaction's timestamp, which is the same at every replica. Use it in place of a clock."""
        self._transaction, self._verdicts = transaction, verdicts
        self._verdict: bytes | None = None
        self._lacks: int | None = None

    @property
    def tx(self) -> UUID:
        return self._transaction.tx

    @property
    def sender(self) -> int | None:
        """The principal that sent it, if it has data. Compare it with `ordain.principal(name)`. It has 64 bits."""
        return self._transaction.sender

    @property
    def parts(self) -> tuple[Part, ...]:
        return self._transaction.parts

    def give_verdict(self, verdict: Data) -> None:
        """Tells the other participants what this one has decided. Without this call, its verdict is its result."""
        verdict = bytes(memoryview(verdict))
        if self._verdict not in (None, verdict):
            raise InvalidArgumentError("a transaction has only one verdict at each participant")
        if self._lacks is None:
            self._verdict = verdict

    def verdict_of(self, participant: int) -> bytes:
        """Another participant's verdict. If it has yet to come, the function is undone, and runs again then.

        Raises `FailedError` if that participant has failed without one. To wait for a participant that the transaction
        names after this one, give a verdict first.
        """
        for named, verdict, reason in self._verdicts:
            if named == participant:
                if verdict is None:
                    raise failed(f"participant {participant} failed: {reason}")
                return verdict
        if not isinstance(participant, int) or all(part.id != participant for part in self.parts):
            raise InvalidArgumentError(f"participant {participant!r} is not in this transaction")
        if self._lacks is None:
            self._lacks = participant
        raise _Pause


class _Host:
    """What `serve` needs of Python."""

    def __init__(self, db: Connection, function: Callable[[Any, Call], Data | None], stop: _Event | None) -> None:
        self.db, self.function, self.stop = db, function, stop
        self.own, self.users = db.cursor(), db.cursor()
        self.cause: BaseException | None = None
        # All exceptions are chained to the one that the caller of `serve` is handling.
        self.outer, self.logged = sys.exc_info()[1], 0

    def execute(self, sql: str) -> int:
        self.own.execute(sql)
        return int(self.own.rowcount)

    def query(self, sql: str) -> str | None:
        self.own.execute(sql)
        rows = self.own.fetchall()
        return str(next(iter(rows[0].values())) if isinstance(rows[0], dict) else rows[0][0]) if rows else None

    def finish(self, commits: bool) -> None:
        (self.db.commit if commits else self.db.rollback)()

    def goes_on(self) -> bool:
        self.cause = None
        return self.stop is None or not self.stop.is_set()

    def apply(
        self, transaction: Transaction, verdicts: _Verdicts
    ) -> tuple[bytes | None, bytes | None, int | None, str, str | None, int]:
        call = Call(transaction, verdicts)
        try:
            result = self.function(self.users, call)
            if not isinstance(result, (bytes, bytearray, memoryview, type(None))):
                raise TypeError(f"the function must return bytes or None, not {type(result).__name__}")
            return call._verdict, bytes(result or b""), call._lacks, "", None, 0
        except _Pause:
            return call._verdict, None, call._lacks, "", None, 0
        except Exception as error:  # noqa: BLE001 - Its caller is told.
            if self.logged != call.order:
                _log.warning("the function failed for transaction %d", call.order, exc_info=True)
            self.cause, self.logged = error, call.order
            # The frames may hold cursors with unfinished queries.
            traceback.clear_frames(error.__traceback__)
            text = "".join(traceback.format_exception_only(error)).strip().encode(errors="backslashreplace").decode()
            return call._verdict, None, call._lacks, text, *self.fault(error)
        finally:
            # An unfinished query would keep SQLite from undoing or committing.
            self.users.close()
            self.users = self.db.cursor()

    def fault(self, error: BaseException | None) -> tuple[str | None, int]:
        """The SQLSTATE and SQLite code of an exception of the driver or the system, even if another wraps it."""
        for _ in range(100):
            if error is None or error is self.outer:
                break
            state = getattr(error, "sqlstate", None) or getattr(error, "pgcode", None) or ""
            code = getattr(error, "sqlite_errorcode", None) or 0
            names = {kind.__name__ for kind in type(error).__mro__}
            if not code and type(error).__module__ == "sqlite3":
                code = int(not str(error).startswith(_OF_SQLITE))
            # A parser's `OSError` has no number.
            is_of_system = isinstance(error, MemoryError) or (isinstance(error, OSError) and error.errno is not None)
            if state or code or names & _OF_DRIVER or is_of_system:
                return str(state), code
            error = error.__cause__ or error.__context__
        return None, 0


def serve(
    servers: Servers,
    key: KeyFile,
    participant: int,
    db: Connection,
    function: Callable[[Any, Call], Data | None],
    *,
    replica: str,
    keep_results: float = 7 * 24 * 3600,
    stop: _Event | None = None,
) -> None:
    """Runs one replica of a participant, until `stop` is set or an exception says why it cannot go on.

    `function(cursor, call)` applies one transaction through a cursor of `db`, and returns up to 1,024 bytes. It must
    depend on nothing but the database and the call, and must not commit. If it raises, its effects are undone and its
    caller gets `FailedError`. A fault of the database itself stops this replica with `StoreError`.

    `replica` is the name of this replica's cursor. Results are stored for `keep_results` seconds.
    """
    if not callable(function):
        raise TypeError(f"function must be callable, not {type(function).__name__}")
    host = _Host(db, function, stop)
    try:
        _native._serve(servers, key, participant, replica, keep_results, host)
    except StoreError as error:
        raise error from host.cause
