"""Python's `sqlite3`. Its hooks keep a function from committing, and give it the call's clock and dice."""

import atexit
import contextlib
import functools
import gc
import os
import re
import sqlite3
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

from ._database import Database, texts_of
from ._errors import InvalidArgumentError
from ._faults import refusal
from ._native import _draw

# The functions that can read the clock, each with the places of its arguments that are times.
_TIME_FUNCTIONS = {
    "date": (0,),
    "datetime": (0,),
    "julianday": (0,),
    "strftime": (1,),
    "time": (0,),
    "timediff": (0, 1),
    "unixepoch": (0,),
}
_TIME_KEYWORDS = {"current_date": "date", "current_time": "time", "current_timestamp": "datetime"}
_ARGUMENTS_MAX = 16
# SQLite's default limit.
_BLOB_MAX = 1_000_000_000
# A program may have converters for the types of the library's columns.
_OWN_TYPES = frozenset(["BIGINT", "INTEGER", "TEXT"])

# SQLite cannot bring back a function that was replaced. So the replacements stay on the connection, and belong to no
# replica. They look here for the one that runs on their thread, and otherwise act as SQLite's own.
_serving = threading.local()
_plain_lock = threading.Lock()


@functools.cache
def _plain_connection() -> sqlite3.Connection:
    """It still has SQLite's own functions."""
    plain = sqlite3.connect(":memory:", check_same_thread=False)
    atexit.register(plain.close)
    return plain


def _random_bytes(count: int) -> bytes:
    database: Sqlite | None = getattr(_serving, "database", None)
    if database is None or database.running is None:
        return os.urandom(count)
    database.draws += 1
    return _draw(database.running, database.draws - 1, count)


def _random() -> int:
    # Like SQLite, this never returns the one number that `abs` cannot take.
    return max(int.from_bytes(_random_bytes(8), "little", signed=True), 1 - 2**63)


def _randomblob(length: object) -> bytes:
    count = length if isinstance(length, int) else _evaluate("CAST(? AS INTEGER)", [length]) or 0
    if count > _BLOB_MAX:
        raise OverflowError
    return _random_bytes(max(count, 1))


def _evaluate(expression: str, arguments: list[object]) -> Any:
    with _plain_lock:
        return _plain_connection().execute(f"SELECT {expression}", arguments).fetchone()[0]


def _time_function(called: str, *given: object) -> Any:
    name = _TIME_KEYWORDS.get(called, called)
    arguments = list(given)
    database: Sqlite | None = getattr(_serving, "database", None)
    if database is not None and database.running is not None:
        arguments = _at_time(database.running.ts_ns, _TIME_FUNCTIONS[name], arguments)
        if arguments != list(given):
            database.clock_readers.add(called)
    return _evaluate(f"{name}({', '.join('?' * len(arguments))})", arguments)


def _at_time(ts_ns: int, places: tuple[int, ...], given: list[object]) -> list[object]:
    """The arguments with this time in place of the clock, and with UTC as the local time zone."""
    arguments: list[object] = []
    for place, argument in enumerate([*given, "now"] if len(given) == places[0] else given):
        text = argument.decode("latin-1") if isinstance(argument, bytes) else argument
        word = text.partition("\0")[0].lower() if isinstance(text, str) else ""
        if place in places and word in ("now", "subsec", "subsecond"):
            seconds, milliseconds = divmod(ts_ns // 1_000_000, 1000)
            arguments.append(time.strftime(f"%Y-%m-%d %H:%M:%S.{milliseconds:03}", time.gmtime(seconds)))
            if word != "now" and len(places) == 1:
                arguments.append(word)
        elif place <= places[-1] or word not in ("localtime", "utc"):
            arguments.append(argument)
    return arguments


def _watched(method: Callable[..., Any]) -> Callable[..., Any]:
    def watched_method(cursor: sqlite3.Cursor, *arguments: Any) -> Any:
        try:
            return method(cursor, *arguments)
        except sqlite3.Error:
            database: Sqlite | None = getattr(_serving, "database", None)
            if database is not None and not database.db.in_transaction:
                # SQLite has rolled back. This makes it ask the authorizer again about the statements in the cache.
                database.db.set_authorizer(database.authorize)
            raise

    return watched_method


class _Cursor(sqlite3.Cursor):
    execute = _watched(sqlite3.Cursor.execute)
    executemany = _watched(sqlite3.Cursor.executemany)


class Sqlite(Database):
    def __init__(self, given: Any, db: sqlite3.Connection) -> None:
        # Unlike `db.cursor()`, this has no row factory.
        super().__init__(given, db, sqlite3.Cursor(db))
        # How often the running function has drawn random numbers.
        self.draws = 0
        # The functions to which it has given the time, and those that must be pure, with the schema that says so.
        self.clock_readers: set[str] = set()
        self.pure: set[str] = set()
        self.schema: list[list[str]] = []
        self.modes = {name: getattr(db, name) for name in ("isolation_level", "autocommit") if hasattr(db, name)}
        self.has_plain_cursors = type(given.cursor()) is sqlite3.Cursor
        self.replace_clock_and_dice()
        self.programs_authorizer: Callable[..., int] | None = None
        held_before = gc.get_referents(db)
        db.set_authorizer(self.authorize)
        # A connection has one authorizer, and no method returns it. The program's is what it has just let go of.
        still_held = {id(held) for held in gc.get_referents(db)}
        self.programs_authorizer = next((held for held in held_before if id(held) not in still_held), None)
        _serving.database = self

    def replace_clock_and_dice(self) -> None:
        # What the program, or an earlier `serve`, has defined stays.
        functions = self.query("PRAGMA function_list")
        defined = {name for name, is_built_in, *_ in functions if is_built_in == "0"}
        built_in = {name for name, *_ in functions} - defined
        replacements: dict[str, Callable[..., Any]] = {"random": _random, "randomblob": _randomblob}
        for name in [*_TIME_FUNCTIONS, *_TIME_KEYWORDS]:
            replacements[name] = functools.partial(_time_function, name)
        if self.query("PRAGMA trusted_schema") == [["0"]]:
            uses = re.compile(rf"\b(({'|'.join(replacements)})\s*\(|current_(date|time))", re.IGNORECASE)
            for name, definition in self.query("SELECT name, sql FROM sqlite_master"):
                if uses.search(definition):
                    raise InvalidArgumentError(
                        f"`{name}` uses a time or random function, which a replica replaces with its own. SQLite "
                        "allows that only in a trusted schema, so run PRAGMA trusted_schema = ON before `serve`"
                    )
        for name in replacements.keys() & built_in:
            # An index or a generated column may use these, as it may use SQLite's own.
            is_deterministic = name in _TIME_FUNCTIONS
            try:
                self.db.create_function(name, -1, replacements[name], deterministic=is_deterministic)
            except sqlite3.OperationalError:
                # While the program has an unfinished query, a function can be added only for other argument counts.
                for count in range(_ARGUMENTS_MAX + 1):
                    self.db.create_function(name, count, replacements[name], deterministic=is_deterministic)

    def authorize(self, action: int, *details: str | None) -> int:
        # After `ON CONFLICT ROLLBACK` there is no transaction, so a further statement would commit by itself.
        if self.running is not None and (action == sqlite3.SQLITE_TRANSACTION or not self.db.in_transaction):
            self.refuse_commit()
            return sqlite3.SQLITE_DENY
        # The program's authorizer is meant for its own statements.
        if self.running is None or self.programs_authorizer is None:
            return sqlite3.SQLITE_OK
        return self.programs_authorizer(action, *details)

    def execute(self, sql: str, *parameters: object) -> int:
        try:
            self.own.execute(sql, *parameters)
        except sqlite3.OperationalError as error:
            if "SQL statements in progress" not in str(error):
                raise
            # SQLite has done nothing. A cycle of references may hold a cursor that the function has dropped.
            gc.collect()
            self.own.execute(sql, *parameters)
        return int(self.own.rowcount)

    def query(self, sql: str, *parameters: object) -> list[list[str]]:
        text_factory, self.db.text_factory = self.db.text_factory, bytes
        try:
            if sql.startswith("SELECT") and not _OWN_TYPES.isdisjoint(sqlite3.converters):
                sql = self.without_types(sql, *parameters)
            self.execute(sql, *parameters)
            return texts_of(self.own.fetchall())
        finally:
            self.db.text_factory = text_factory

    def scan(self, sql: str) -> Iterator[tuple[object, ...]]:
        text_factory, self.db.text_factory = self.db.text_factory, bytearray
        try:
            self.execute(sql)
            yield from self.own
        finally:
            self.db.text_factory = text_factory

    def without_types(self, sql: str, *parameters: object) -> str:
        """The same query with expressions for columns, to which no converter applies."""
        self.execute(f"SELECT * FROM ({sql}) LIMIT 0", *parameters)
        names = [f"c{index}" for index in range(len(self.own.description))]
        return f"WITH plain ({', '.join(names)}) AS ({sql}) SELECT +{', +'.join(names)} FROM plain"

    def lend_cursor(self) -> Any:
        self.draws = 0
        return self.db.cursor(_Cursor) if self.has_plain_cursors else self.given.cursor()

    def take_back(self, cursor: Any) -> None:
        # An unfinished query would keep SQLite from undoing or committing.
        cursor.close()
        if self.refusal is not None:
            # A switch to autocommit takes effect although its commit was refused.
            for name, mode in self.modes.items():
                if getattr(self.db, name) != mode:
                    setattr(self.db, name, mode)
        if self.clock_readers:
            self.refuse_stored_clock()

    def refuse_stored_clock(self) -> None:
        """The time would damage an index. SQLite's own functions know when an index calls them, but these do not."""
        readers, self.clock_readers = self.clock_readers - _TIME_KEYWORDS.keys(), set()
        for name in sorted(readers and readers & self.pure_functions()):
            text = (
                f"{name}() must not get 'now' or 'localtime', because an index, a CHECK or a generated column uses it. "
                "For the current time, pass CURRENT_TIMESTAMP"
            )
            self.refusal = refusal(InvalidArgumentError(text))

    def pure_functions(self) -> set[str]:
        """The functions that indexes, checks and generated columns call."""
        schema = self.query("SELECT type, name, sql FROM sqlite_master")
        if schema != self.schema:
            self.schema, self.pure = schema, set()
            for table in (name.replace('"', '""') for kind, name, _ in schema if kind == "table"):
                # A table that takes no rows stores no time.
                with contextlib.suppress(sqlite3.OperationalError):
                    steps = self.query(f'EXPLAIN INSERT INTO "{table}" DEFAULT VALUES')
                    self.pure.update(step[5].partition("(")[0].lower() for step in steps if step[1] == "PureFunc")
        return self.pure

    def close(self) -> None:
        _serving.database = None
        try:
            # Python 3.10 cannot remove an authorizer.
            self.db.set_authorizer(self.programs_authorizer or (lambda *_: sqlite3.SQLITE_OK))
        except sqlite3.ProgrammingError:
            # The function has closed the connection.
            return
