"""What differs between the drivers of databases. What to make of it is decided in the native library."""

import contextlib
import gc
import re
import sys
import traceback
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple, Protocol

from ._errors import Declined
from ._native import _is_about_rows

# How deep the causes of an exception are searched.
_CAUSES_MAX = 100
# Of a call with more different statements, the rest count as unseen.
_STATEMENTS_MAX = 1000
# A longer statement is not remembered for later calls.
_PLAIN_LENGTH_MAX = 4096
_SETTING_AS_PARAMETER = re.compile(r"set_config\s*\(\s*[%$]", re.IGNORECASE)


class Connection(Protocol):
    """A DB-API connection, without autocommit."""

    def cursor(self) -> Any: ...
    def commit(self) -> object: ...
    def rollback(self) -> object: ...


class SqlCause(NamedTuple):
    state: str
    routine: str


class SqliteCause(NamedTuple):
    code: int
    message: str


class SystemCause(NamedTuple):
    strerror: str


class DeclinedCause(NamedTuple):
    decline: str


Cause = SqlCause | SqliteCause | SystemCause | DeclinedCause


def _text(value: object) -> str:
    if value is None:
        return ""
    # psycopg gives bytes if the database's encoding is SQL_ASCII, and so may SQLite's `text_factory`.
    if isinstance(value, (bytes, bytearray)):
        return value.decode(errors="replace")
    return str(value).encode(errors="backslashreplace").decode()


def texts_of(rows: Iterable[Any]) -> list[list[str]]:
    texts = []
    for row in rows:
        # The first test is only there to save the time of the second.
        values = row.values() if type(row) is not tuple and isinstance(row, Mapping) else row
        texts.append([_text(value) for value in values])
    return texts


def text_of(error: BaseException) -> str:
    return _text("".join(traceback.format_exception_only(error)).strip())


def causes_of(error: BaseException | None, outer: BaseException | None) -> Iterator[Cause]:
    """The errors of the database or the system in a chain of exceptions, as far as `outer`."""
    if isinstance(error, Declined):
        yield DeclinedCause(_text(error))
    for _ in range(_CAUSES_MAX):
        if error is None or error is outer:
            return
        state = getattr(error, "sqlstate", None) or getattr(error, "pgcode", None)
        if state:
            routine = getattr(getattr(error, "diag", None), "source_function", None)
            yield SqlCause(_text(state), _text(routine))
        elif type(error).__module__ == "sqlite3":
            yield SqliteCause(getattr(error, "sqlite_errorcode", None) or 0, _text(error))
        elif isinstance(error, OSError):
            yield SystemCause(_text(error.strerror))
        error = error.__cause__ or error.__context__


class Database:
    """Any DB-API connection."""

    def __init__(self, db: Any) -> None:
        self.db = db
        self.own = db.cursor()

    def execute(self, sql: str, *parameters: object) -> int:
        try:
            self.own.execute(sql, *parameters)
        except Exception as error:
            if "SQL statements in progress" not in str(error):
                raise
            # SQLite has done nothing. A cycle of references may hold a cursor that the function has dropped.
            gc.collect()
            self.own.execute(sql, *parameters)
        return int(self.own.rowcount)

    def run_command(self, sql: str) -> None:
        self.execute(sql)

    def query(self, sql: str, *parameters: object) -> list[list[str]]:
        self.execute(sql, *parameters)
        # Of several statements, psycopg 3 shows the first one's result, and other drivers the last one's.
        while hasattr(self.own, "pgresult") and self.own.nextset():
            pass
        return texts_of(self.own.fetchall())

    def query_once(self, sql: str) -> list[list[str]]:
        return self.query(sql)

    def is_lost(self) -> bool:
        """Whether the driver knows that the connection has ended."""
        closed = getattr(self.db, "closed", False)
        return isinstance(closed, int) and closed != 0

    def statements(self) -> tuple[list[str], bool, bool]:
        """The last run's known statements, whether they are all, and whether its transaction is known to be sound."""
        return [], False, False

    def allow_prepared(self, is_allowed: bool) -> None:
        """Whether the function's next run may begin with prepared statements."""

    def lend_cursor(self) -> Any:
        """A cursor for one run of the function."""
        return self.db.cursor()

    def take_back(self, cursor: Any) -> None:
        # An unfinished query would keep SQLite from undoing or committing.
        cursor.close()

    def close(self) -> None:
        """Leaves the connection as it was found."""


class Psycopg(Database):
    """psycopg 3, where the function's statements can be seen. Calls that only change rows then share a commit."""

    def __init__(self, db: Any) -> None:
        super().__init__(db)
        self.psycopg = sys.modules["psycopg"]
        self.own.row_factory = self.psycopg.rows.tuple_row
        self.in_transaction = self.psycopg.pq.TransactionStatus.INTRANS
        # The statements of earlier runs that are about rows, and need no second look.
        self.plain: set[str] = set()
        self.seen: set[str] = set()
        self.are_all_seen = False
        self.is_seen = False
        self.is_lent = False
        self.may_prepare = False
        self.prepare_threshold = db.prepare_threshold
        self.cursor_factory = db.cursor_factory
        # The function may reach the server in other ways, such as by an older cursor. But all end in `wait`.
        self.plain_wait = db.wait
        db.wait = self.wait
        db.cursor_factory = self.watched(db.cursor_factory)
        self.has_waited = False
        self.lent = db.cursor()

    def watched(self, base: Any) -> Any:
        def watch(method: Any) -> Any:
            def watched_method(cursor: Any, query: object, *args: Any, **kwargs: Any) -> Any:
                if self.is_lent:
                    self.note(query, args[0] if args else kwargs.get("params"))
                self.is_seen = True
                try:
                    return method(cursor, query, *args, **kwargs)
                finally:
                    self.is_seen = False

            return watched_method

        own = next((kind for kind in getattr(base, "__mro__", ()) if kind.__module__.startswith("psycopg")), None)
        if own is None:
            return base
        watcher = type(own.__name__, (own,), {"execute": watch(own.execute), "executemany": watch(own.executemany)})
        # A subclass, such as Django's, may add or change statements. So they are noted where it passes them on.
        return watcher if own is base else type(base.__name__, (base, watcher), {})

    def text_of_query(self, query: Any, parameters: object) -> str | None:
        if isinstance(query, self.psycopg.sql.Composable):
            query = query.as_string(self.db)
        if not isinstance(query, (str, bytes)):
            return None
        text = _text(query)
        if _SETTING_AS_PARAMETER.search(text):
            # If the parameters do not fit, the statement itself says so.
            with contextlib.suppress(Exception):
                return _text(self.psycopg.ClientCursor(self.db).mogrify(query, parameters))
        return text

    def note(self, query: object, parameters: object) -> None:
        if type(query) is str and query in self.plain and len(self.seen) < _STATEMENTS_MAX:
            self.seen.add(query)
            return
        text = self.text_of_query(query, parameters)
        if text is None or len(self.seen) == _STATEMENTS_MAX:
            self.note_unseen()
        elif text not in self.seen:
            self.seen.add(text)
            if not _is_about_rows(text):
                self.stop_preparing()
            elif len(text) <= _PLAIN_LENGTH_MAX and len(self.plain) < _STATEMENTS_MAX:
                self.plain.add(text)

    def note_unseen(self) -> None:
        self.are_all_seen = False
        self.stop_preparing()

    def stop_preparing(self) -> None:
        """For the rest of this run, in which a migration or another `search_path` may have changed some types."""
        self.db.prepare_threshold = None

    def wait(self, *args: Any, **kwargs: Any) -> Any:
        self.has_waited = True
        if self.is_lent and not self.is_seen:
            self.note_unseen()
        return self.plain_wait(*args, **kwargs)

    def statements(self) -> tuple[list[str], bool, bool]:
        return list(self.seen), self.are_all_seen, self.is_transaction_sound()

    def is_transaction_sound(self) -> bool:
        return bool(self.db.pgconn.transaction_status == self.in_transaction)

    def allow_prepared(self, is_allowed: bool) -> None:
        self.may_prepare = is_allowed

    def execute(self, sql: str, *parameters: object) -> int:
        # Several statements cannot be prepared, even if the connection is set to prepare all.
        self.own.execute(sql, *parameters, prepare=False if ";" in sql else None)
        return int(self.own.rowcount)

    def may_skip_cursor(self) -> bool:
        # After an error, psycopg may have lost track of a prepared statement. A rollback by a cursor makes it drop all.
        return self.has_waited and self.is_transaction_sound()

    def run_without_cursor(self, sql: str) -> Any:
        """The last statement's result. A cursor would cost more than the round trip."""
        with self.db.lock:
            self.db.pgconn.send_query(sql.encode())
            results = self.plain_wait(self.psycopg.generators.execute(self.db.pgconn))
        for result in results:
            if result.status == self.psycopg.pq.ExecStatus.FATAL_ERROR:
                raise self.psycopg.errors.error_from_result(result, encoding=self.db.info.encoding)
        return results[-1]

    def run_command(self, sql: str) -> None:
        # After a rollback, a cursor would also drop all prepared statements.
        if self.may_skip_cursor():
            self.run_without_cursor(sql)
        else:
            self.execute(sql)

    def query_once(self, sql: str) -> list[list[str]]:
        if not self.may_skip_cursor():
            return self.query(sql)
        found = self.run_without_cursor(sql)
        return [
            [_text(found.get_value(row, column)) for column in range(found.nfields)] for row in range(found.ntuples)
        ]

    def lend_cursor(self) -> Any:
        # A new cursor would have to look up its adapters again.
        if self.lent.closed or self.lent.row_factory is not self.db.row_factory:
            self.lent = self.db.cursor()
        self.seen.clear()
        # The library's own statements have shown by now whether this version of psycopg uses `wait`.
        self.are_all_seen = self.has_waited
        if not (self.may_prepare and self.has_waited):
            self.stop_preparing()
        self.is_lent = True
        return self.lent

    def take_back(self, cursor: Any) -> None:
        # The cursor has fetched all rows, so it can stay open.
        self.is_lent = False
        self.db.prepare_threshold = self.prepare_threshold

    def close(self) -> None:
        self.db.cursor_factory = self.cursor_factory
        del self.db.wait


def is_of_psycopg(value: object) -> bool:
    return any(kind.__module__.partition(".")[0] == "psycopg" for kind in type(value).__mro__)


def database_of(db: Connection) -> Database:
    return Psycopg(db) if is_of_psycopg(db) else Database(db)
