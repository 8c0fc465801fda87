from collections.abc import Iterable, Iterator
from typing import Any, final
from uuid import UUID

from typing_extensions import Self

from ._errors import OrdainError
from ._types import Backlog, Cursor, Data, Id, KeyFile, Part, Position, Question, Servers

def principal(name: str) -> int:
    """The `sender` of the transactions that are sent with the key of this name."""

def _fail_at_exit() -> None: ...

@final
class Place:
    """A transaction's place in the order."""

    def __new__(cls, tx: bytes, instance: int, order: int, ts_ns: int, parts: Any) -> Self:
        """Only for unpickling."""
    @property
    def tx(self) -> UUID: ...
    @property
    def instance(self) -> int: ...
    @property
    def order(self) -> int: ...
    @property
    def ts_ns(self) -> int: ...
    @property
    def parts(self) -> tuple[Part, ...]: ...
    @property
    def ticket(self) -> str:
        """Names it to `Outcomes.wait`."""

@final
class Outcome:
    """How a submitted request has ended."""

    def __new__(cls, tx: bytes, user: object, place: Place | None, error: Any) -> Self:
        """Only for unpickling."""
    @property
    def tx(self) -> UUID: ...
    @property
    def user(self) -> Any: ...
    @property
    def error(self) -> OrdainError | None: ...
    def result(self) -> Place:
        """Its place. Raises its error, if it has none."""

@final
class Reply:
    """How a call has ended."""

    @property
    def tx(self) -> UUID: ...
    @property
    def user(self) -> Any: ...
    @property
    def place(self) -> Place | None:
        """Its place, if it is known to have one."""
    @property
    def error(self) -> OrdainError | None: ...
    def result(self) -> bytes:
        """The participant's result. Raises its error, if it has none."""

@final
class Transaction:
    """An ordered transaction, with its data."""

    def __new__(cls, fields: Any, bookmark: str) -> Self:
        """Only for unpickling."""
    @property
    def tx(self) -> UUID: ...
    @property
    def order(self) -> int: ...
    @property
    def ts_ns(self) -> int: ...
    @property
    def seq(self) -> int:
        """Its number in the sequence that is read. Without a participant, its order number."""
    @property
    def sender(self) -> int | None:
        """The principal that sent it, if it has data."""
    @property
    def data(self) -> bytes: ...
    @property
    def bookmark(self) -> str:
        """Marks the point after it in the sequence that is read."""
    @property
    def parts(self) -> tuple[Part, ...]: ...
    @property
    def ticket(self) -> str:
        """Names it to `Outcomes.give` and `Outcomes.wait`."""

@final
class Batch:
    """Consecutive transactions of a participant."""

    def __new__(cls, transactions: tuple[Transaction, ...], bookmark: str) -> Self:
        """Only for unpickling."""
    @property
    def transactions(self) -> tuple[Transaction, ...]: ...
    @property
    def position(self) -> Position:
        """The position after the last of them."""
    @property
    def bookmark(self) -> str:
        """The same point, as opaque text. Save it together with the effects."""
    def __len__(self) -> int: ...
    def __iter__(self) -> Iterator[Transaction]: ...

class Client:
    def __new__(
        cls,
        servers: Servers,
        key: KeyFile,
        *,
        timeout: float = 5.0,
        in_flight_max: int | None = None,
        wait: bool = True,
        instance: int | None = None,
        in_order: bool = False,
    ) -> Self:
        """`in_flight_max` is 1,024 by default."""
    def send(
        self,
        tx: Id,
        participants: Iterable[int],
        data: Data | None = None,
        *,
        history: int | None = None,
        retry_token: str | None = None,
    ) -> Place:
        """Orders a transaction with up to 64,000 bytes of data, and waits for its place."""
    def call(
        self, tx: Id, participants: Iterable[int], data: Data | None = None, *, retry_token: str | None = None
    ) -> bytes:
        """Orders a transaction, and waits for the result that its first participant gives, all within the timeout.

        A repeat with the same id is not applied again, and returns the same result.
        """
    def call_all(
        self, tx: Id, participants: Iterable[int], data: Data | None = None, *, retry_token: str | None = None
    ) -> dict[int, bytes]:
        """Like `call`, but returns the result of each participant, by its id."""
    @staticmethod
    def _split_results(joined: bytes) -> dict[int, bytes]: ...
    def submit(
        self,
        tx: Id,
        participants: Iterable[int],
        data: Data | None = None,
        *,
        history: int | None = None,
        retry_token: str | None = None,
        user: object = None,
    ) -> bool:
        """Queues a transaction, whose outcome `poll` returns. False is backpressure: poll, and try again."""
    def poll(self, timeout: float | None = ...) -> list[Outcome]:
        """Sends, retries and receives. Waits up to `timeout`, by default 0, for an outcome or for room to submit."""
    def resume(self) -> bool:
        """With `in_order`, goes on after a failure. Collect all outcomes first. Returns whether it had stopped."""
    def _stop(self) -> None: ...
    def new_id(self) -> str:
        """The id for a new transaction, as text of at most 127 characters.

        Store it with the transaction, and use it for every attempt. That makes a retry safe however late it comes,
        also through another client. Places and transactions show only its first part, as a UUID.
        """
    @staticmethod
    def _id_with(token: str) -> str: ...
    def _open_lane(self) -> Client: ...
    def _is_idle(self) -> bool: ...
    def _pass_tokens_to(self, other: Client, only: Id | None) -> None: ...
    def retry_token(self) -> str:
        """A token for UUIDs that you derive yourself, and have not attempted yet. It makes their retries safe."""
    def fileno(self) -> int: ...
    def sleep_max(self) -> float | None:
        """How long an event loop may wait for `fileno` before the next `poll`."""
    def instance(self) -> int:
        """The instance of the order; 0 before it is known."""
    def close(self, timeout: float | None = None) -> list[Outcome]:
        """Waits for what is in flight: by default for the client's timeout, but at most 5 s. It gives up the rest.

        Returns the outcomes of `submit` that were not collected, and logs a warning if any of them is an error.
        """
    def _submit_to(
        self,
        channel: int,
        tx: Id,
        participants: Iterable[int],
        data: Data,
        history: int | None,
        retry_token: str | None,
        user: object,
        wait_for: int,
        wait: bool,
    ) -> bool: ...
    def _poll(self, channel: int, timeout: float | None) -> list[Any]: ...
    def _wait_for_exit(self) -> list[Outcome]: ...
    def _begin_wait(self, participant: int, timeout: float | None, product: str, is_in_transaction: bool) -> _Wait: ...
    def _abandon(self, channel: int) -> None: ...
    def _try_retry_token(self) -> str | None: ...
    def _is_ready(self) -> bool: ...
    def _last_token(self) -> str | None: ...
    def _keep_token(self, tx: Id, token: str) -> None: ...
    def _no_room(self, tx: Id | None) -> OrdainError: ...

class Subscription:
    def __new__(
        cls,
        servers: Servers,
        key: KeyFile,
        participant: int | None,
        position: Position | str | None = None,
        *,
        instance: int | None = None,
        silence_limit: float | None = None,
        cursor: str = "",
        behind: str | None = None,
    ) -> Self: ...
    def ack(self, position: Position | str) -> None:
        """Tells the servers that a registered participant's transactions up to `position` are durable."""
    def is_acked(self) -> bool:
        """Whether the servers have confirmed the last acknowledgement. Raises if they have refused it."""
    def _ack_state(self) -> bool | None:
        """True if the last acknowledgement is confirmed, False if it is refused, and None before the answer."""
    def silence(self) -> float:
        """For how many seconds no server has served it: an outage, or wrong addresses or a wrong key."""
    def fileno(self) -> int: ...
    def sleep_max(self) -> float:
        """How long an event loop may wait for `fileno` before the next `next_batch`."""
    def close(self, timeout: float = 2.0) -> None:
        """Ends the calls that wait. Logs a warning unless the last acknowledgement is confirmed within `timeout`.

        Raises if the servers have refused that acknowledgement, and no call has said so.
        """
    def _next_batch(self, most: int, timeout: float | None, ends_for_ack: bool) -> tuple[Batch, bool]: ...

class Registry:
    def __new__(cls, servers: Servers, key: KeyFile, *, timeout: float = 5.0, instance: int | None = None) -> Self: ...
    def add(self, participant: int, quota: int | None = None) -> Backlog:
        """Registers a participant, or changes its quota, in bytes."""
    def ack(self, participant: int, seq: int) -> Backlog:
        """Lets the servers drop a participant's transactions up to and including `seq`."""
    def remove(self, participant: int) -> None:
        """Ends a registration, and drops the backlog."""
    def add_cursor(
        self,
        participant: int | None,
        name: str,
        *,
        after: int | None = None,
        quota: int | None = None,
        drop_after: float | None = None,
    ) -> Cursor:
        """Adds a cursor, or changes its rule or its participant's quota. It needs no `add`.

        A new one starts after the number `after`, or else at the slowest. If it stops others with a full backlog, and
        has stood still for `drop_after` seconds, it is dropped; 0 stands for never.
        """
    def ack_cursor(self, participant: int | None, name: str, seq: int) -> Cursor:
        """Moves a cursor forward to `seq`."""
    def remove_cursor(self, participant: int | None, name: str) -> None:
        """Removes a cursor, and frees what only it needs."""
    def cursors(self) -> list[Cursor]:
        """All cursors that this key may read. The one that `add` makes has the empty name."""
    def list(self) -> list[Backlog]:
        """The registered participants that this key may read."""
    def close(self) -> None: ...

class Reader:
    def __new__(cls, servers: Servers, key: KeyFile, *, timeout: float = 5.0, instance: int | None = None) -> Self: ...
    def tx(self, tx: Id) -> Transaction | None:
        """A transaction; None if it is unknown or past retention."""
    def participant(self, participant: int, first: int | None = None, limit: int | None = None) -> list[Transaction]:
        """A page of a sequence, from `first` or the oldest on. Ask again after its last, until one is empty.

        `limit` is 1,000 by default.
        """
    def order(self, first: int | None = None, limit: int | None = None) -> list[Transaction]:
        """The same for the whole order."""
    def bookmark_before(self, time_ns: int, participant: int | None = None) -> str:
        """The bookmark before the first transaction at this time or later. Subscribe with it to start there."""
    def close(self) -> None: ...

class Outcomes:
    def __new__(cls, servers: Servers, key: KeyFile, participant: int | None = None) -> Self: ...
    def wait(self, ticket: str, participant: int, *, number: int | None = None, timeout: float | None = None) -> bytes:
        """A participant's outcome, by default number 0. The wait outlasts failures of servers and of that participant."""
    def give(self, ticket: str, outcome: Data, *, number: int | None = None) -> None:
        """Gives an outcome of up to 1,024 bytes. Store it with its ticket, to give it again for a later question."""
    def next_question(self, *, timeout: float | None = None) -> Question | None:
        """A question that only your storage can answer; None if none came within `timeout` seconds."""
    def close(self) -> None: ...
    def _ask(self, ticket: str, participant: int, number: int, timeout: float | None) -> int: ...
    def _queue(self, ticket: str, outcome: Data, number: int) -> None: ...
    def _flush(self) -> None: ...
    def _cancel(self, id: int) -> None: ...
    def _question(self) -> Question | None: ...
    def _attach(self) -> int: ...
    def _turn(self) -> tuple[list[tuple[int, bytes, OrdainError | None]], bool, float | None]: ...

@final
class _Wait:
    @property
    def is_done(self) -> bool: ...
    def step(self) -> str | None:
        """The query to run next. Without one, it is done or has to sleep."""
    def on_rows(self, rows: list[list[str]]) -> None: ...
    def sleep(self) -> None: ...
    def socket(self) -> int | None: ...
    def sleep_max(self) -> float: ...
    def close(self) -> None: ...

@final
class _Verdicts:
    @staticmethod
    def by_hand(own: int, participants: list[int], verdicts: dict[int, bytes | None]) -> _Verdicts: ...
    def participant(self) -> int: ...
    def give(self, verdict: bytes) -> None: ...
    def of(self, participant: int) -> bytes | None: ...

def _draw(transaction: Transaction, earlier: int, count: int) -> bytes: ...
def _ends_transaction(text: str) -> bool: ...
def _is_about_rows(statement: str) -> bool: ...
def _serve(
    servers: Servers,
    key: KeyFile,
    participant: int,
    replica: str,
    keep_results: float | None,
    together: list[int],
    trust_through: int,
    speculate: bool,
    vote_timeout: float | None,
    behind: str | None,
    local_tables: list[str],
    host: object,
) -> None: ...
