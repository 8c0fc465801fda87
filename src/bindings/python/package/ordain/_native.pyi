from collections.abc import Iterable, Iterator
from typing import Any, final
from uuid import UUID

from typing_extensions import Self

from ._errors import OrdainError
from ._types import Data, KeyFile, Part, Position, Servers

@final
class Place:
    """A transaction's place in the order."""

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

@final
class Outcome:
    """How a submitted request has ended."""

    @property
    def tx(self) -> UUID: ...
    @property
    def user(self) -> Any: ...
    @property
    def error(self) -> OrdainError | None: ...
    def result(self) -> Place:
        """Its place. Raises its error, if it has none."""

@final
class Transaction:
    """An ordered transaction, with its data."""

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
    def parts(self) -> tuple[Part, ...]: ...

@final
class Batch:
    """Consecutive transactions of a participant."""

    @property
    def transactions(self) -> tuple[Transaction, ...]: ...
    @property
    def position(self) -> Position:
        """The position after the last of them."""
    def __len__(self) -> int: ...
    def __iter__(self) -> Iterator[Transaction]: ...

class Client:
    def __new__(
        cls,
        servers: Servers,
        key: KeyFile,
        *,
        timeout: float = 5.0,
        in_flight_max: int = 1024,
        wait: bool = True,
    ) -> Self: ...
    def send(
        self,
        tx: UUID,
        participants: Iterable[int],
        data: Data = b"",
        *,
        history: int = 0,
        retry_token: str | None = None,
    ) -> Place:
        """Orders a transaction with up to 1,024 bytes of data, and waits for its place."""
    def submit(
        self,
        tx: UUID,
        participants: Iterable[int],
        data: Data = b"",
        *,
        history: int = 0,
        retry_token: str | None = None,
        user: object = None,
    ) -> bool:
        """Queues a transaction, which `poll` sends. False is backpressure: poll, and try again."""
    def poll(self, timeout: float | None = 0.0) -> list[Outcome]:
        """Sends, retries and receives. Waits at most `timeout` for an outcome or for the end of backpressure."""
    def retry_token(self) -> str:
        """A token for transactions that have not been attempted yet. It makes their retries safe, however late."""
    def fileno(self) -> int: ...
    def sleep_max(self) -> float | None:
        """How long an event loop may wait for `fileno` before the next `poll`."""
    def close(self) -> None:
        """Ends the client. Requests in flight may still be ordered."""
    def _try_retry_token(self) -> str | None: ...
    def _is_ready(self) -> bool: ...
    def _no_room(self) -> OrdainError: ...

class Subscription:
    def __new__(cls, servers: Servers, key: KeyFile, participant: int, position: Position = ...) -> Self: ...
    def ack(self, position: Position) -> None:
        """Tells the servers that a registered participant's transactions up to `position` are durable."""
    def silence(self) -> float:
        """For how many seconds no server has served it: an outage, or wrong addresses or a wrong key."""
    def fileno(self) -> int: ...
    def sleep_max(self) -> float:
        """How long an event loop may wait for `fileno` before the next `next_batch`."""
    def close(self) -> None: ...
    def _next_batch(self, most: int, timeout: float | None) -> Batch: ...

class Reader:
    def __new__(cls, servers: Servers, key: KeyFile, *, timeout: float = 5.0) -> Self: ...
    def tx(self, tx: UUID) -> Transaction | None:
        """A transaction; None if it is unknown or past retention."""
    def participant(self, participant: int, first: int = 0, limit: int = 1000) -> list[Transaction]:
        """A page of a sequence, from `first` or the oldest on. Ask again after its last, until one is empty."""
    def order(self, first: int = 0, limit: int = 1000) -> list[Transaction]:
        """The same for the whole order."""
    def close(self) -> None: ...
