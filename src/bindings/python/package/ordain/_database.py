"""What a replica needs of a database driver. What to make of it is decided in the native library."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple, Protocol

from ._errors import InvalidArgumentError
from ._faults import Description, as_text, refusal
from ._native import Transaction

_MUST_NOT_COMMIT = (
    "the function must not commit, roll back or close its connection, not even through `executescript` or a `with` "
    "block. To undo the call, raise Declined. To undo a part of it, use a savepoint"
)


class Connection(Protocol):
    """A DB-API connection, without autocommit."""

    def cursor(self) -> Any: ...
    def commit(self) -> object: ...
    def rollback(self) -> object: ...


class Statements(NamedTuple):
    """What is known of the function's last run."""

    texts: list[str]
    are_all: bool
    is_transaction_sound: bool
    errors: list[Description]


def texts_of(rows: Iterable[Any]) -> list[list[str]]:
    texts = []
    for row in rows:
        # The first test is only there to save the time of the second.
        values = row.values() if type(row) is not tuple and isinstance(row, Mapping) else row
        texts.append([as_text(value) for value in values])
    return texts


def is_of(package: str, value: object) -> bool:
    return any(kind.__module__.partition(".")[0] == package for kind in type(value).__mro__)


class Database:
    """Any DB-API connection."""

    def __init__(self, given: Any, db: Any, own: Any) -> None:
        # The function gets its cursors from `given`, which may be a pool's proxy for the driver's connection `db`.
        self.given = given
        self.db = db
        self.own = own
        # The call for which the function is running.
        self.running: Transaction | None = None
        # It fails the run, even if the function has caught it.
        self.refusal: Exception | None = None

    def refuse_commit(self) -> Exception:
        self.refusal = refusal(InvalidArgumentError(_MUST_NOT_COMMIT))
        return self.refusal

    def execute(self, sql: str, *parameters: object) -> int:
        self.own.execute(sql, *parameters)
        return int(self.own.rowcount)

    def run_command(self, sql: str) -> None:
        self.execute(sql)

    def query(self, sql: str, *parameters: object) -> list[list[str]]:
        self.execute(sql, *parameters)
        return texts_of(self.own.fetchall())

    def scan(self, sql: str) -> Iterator[tuple[object, ...]]:
        """A query's rows, one at a time, with their values as they are stored."""
        self.execute(sql)
        for row in self.own:
            yield tuple(row.values() if isinstance(row, Mapping) else row)

    def query_once(self, sql: str) -> list[list[str]]:
        return self.query(sql)

    def is_lost(self) -> bool:
        """Whether the driver knows that the connection has ended."""
        closed = getattr(self.db, "closed", False)
        return isinstance(closed, int) and closed != 0

    def statements(self) -> Statements:
        return Statements([], False, False, [])

    def allow_prepared(self, is_allowed: bool) -> None:
        """Whether the function's next run may begin with prepared statements."""

    def lend_cursor(self) -> Any:
        """A cursor for one run of the function."""
        return self.given.cursor()

    def take_back(self, cursor: Any) -> None:
        cursor.close()

    def close(self) -> None:
        """Gives the connection back to the program."""
