"""What differs between the drivers of databases. What to make of it is decided in the native library."""

import gc
import sys
import traceback
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple, Protocol

# How deep the causes of an exception are searched.
_CAUSES_MAX = 100
# A call with more statements is treated as if they were not seen.
_STATEMENTS_MAX = 1000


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


Cause = SqlCause | SqliteCause | SystemCause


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
        values = row.values() if isinstance(row, Mapping) else row
        texts.append([_text(value) for value in values])
    return texts


def text_of(error: BaseException) -> str:
    return _text("".join(traceback.format_exception_only(error)).strip())


def causes_of(error: BaseException | None, outer: BaseException | None) -> Iterator[Cause]:
    """The errors of the database or the system in a chain of exceptions, as far as `outer`."""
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
        self.statements: list[str] | None = None
        """All statements of the function's last run, if they are known."""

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

    def query(self, sql: str, *parameters: object) -> list[list[str]]:
        self.execute(sql, *parameters)
        # Of several statements, psycopg 3 shows the first one's result, and other drivers the last one's.
        while hasattr(self.own, "pgresult") and self.own.nextset():
            pass
        return texts_of(self.own.fetchall())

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
        self.own.row_factory = sys.modules["psycopg"].rows.tuple_row
        self.is_seen = False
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
                self.note(query)
                self.is_seen = True
                try:
                    return method(cursor, query, *args, **kwargs)
                finally:
                    self.is_seen = False

            return watched_method

        # A class of the program's own might add statements.
        if not base.__module__.startswith("psycopg"):
            return base
        return type(base.__name__, (base,), {"execute": watch(base.execute), "executemany": watch(base.executemany)})

    def note(self, query: object) -> None:
        if self.statements is not None and isinstance(query, str) and len(self.statements) < _STATEMENTS_MAX:
            self.statements.append(query)
        else:
            self.statements = None

    def wait(self, *args: Any, **kwargs: Any) -> Any:
        self.has_waited = True
        if not self.is_seen:
            self.statements = None
        return self.plain_wait(*args, **kwargs)

    def execute(self, sql: str, *parameters: object) -> int:
        # Several statements cannot be prepared, even if the connection is set to prepare all.
        self.own.execute(sql, *parameters, prepare=False if ";" in sql else None)
        return int(self.own.rowcount)

    def lend_cursor(self) -> Any:
        # The library's own statements have shown by now whether this version of psycopg uses `wait`.
        self.statements = [] if self.has_waited else None
        # A new cursor would have to look up its adapters again.
        if self.lent.closed or self.lent.row_factory is not self.db.row_factory:
            self.lent = self.db.cursor()
        return self.lent

    def take_back(self, cursor: Any) -> None:
        """It has fetched all rows, so it can stay open."""

    def close(self) -> None:
        self.db.cursor_factory = self.cursor_factory
        del self.db.wait


def is_of_psycopg(value: object) -> bool:
    return any(kind.__module__.partition(".")[0] == "psycopg" for kind in type(value).__mro__)


def database_of(db: Connection) -> Database:
    return Psycopg(db) if is_of_psycopg(db) else Database(db)
