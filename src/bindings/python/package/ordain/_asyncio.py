"""The classes for asyncio. Each belongs to the event loop in which it is first used, and needs no thread to send."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from typing import TYPE_CHECKING, TypeVar
from uuid import UUID

from . import _native
from ._errors import OrdainError, closed
from ._native import Batch, Place, Transaction
from ._types import START, Data, KeyFile, Position, Servers

if TYPE_CHECKING:
    from typing_extensions import Self

_T = TypeVar("_T")
# The longest sleep of a call that waits for room, so that it notices its deadline.
_LOOK_EVERY = 0.05


def _wake(waiter: "asyncio.Future[None] | None") -> None:
    if waiter is not None and not waiter.done():
        waiter.set_result(None)


class AsyncClient:
    """Like `Client`. Any number of tasks may send at once; those beyond `in_flight_max` wait for their turn.

    A task that is cancelled stops waiting, but its transaction may still be ordered.
    """

    def __init__(self, servers: Servers, key: KeyFile, *, timeout: float = 5.0, in_flight_max: int = 1024) -> None:
        self._native = _native.Client(servers, key, timeout=timeout, in_flight_max=in_flight_max, wait=False)
        self._timeout, self._fd = timeout, self._native.fileno()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._in_flight: set[asyncio.Future[Place]] = set()
        self._timer: asyncio.Handle | None = None
        self._is_due = False
        # Only the first task in line waits for the next turn.
        self._line = asyncio.Lock()
        self._first: asyncio.Future[None] | None = None

    async def __aenter__(self) -> "Self":
        """Waits for a session."""
        try:
            await self._until(self._native._is_ready)
        except BaseException:
            self.close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    async def send(
        self,
        tx: UUID,
        participants: Iterable[int],
        data: Data = b"",
        *,
        history: int = 0,
        retry_token: str | None = None,
    ) -> Place:
        """Orders a transaction with up to 1,024 bytes of data, and returns its place."""
        ids = participants if isinstance(participants, (list, tuple, str, bytes)) else list(participants)
        future: asyncio.Future[Place] = self._attach().create_future()

        def submit() -> bool:
            return self._native.submit(tx, ids, data, history=history, retry_token=retry_token, user=future)

        if self._line.locked() or not submit():
            await self._until(submit)
        self._in_flight.add(future)
        self._turn_soon()
        return await future

    async def order(
        self, tx: UUID, participants: Iterable[int], *, history: int = 0, retry_token: str | None = None
    ) -> Place:
        """Orders a transaction without data. Its place lists `history` predecessors for each participant."""
        return await self.send(tx, participants, history=history, retry_token=retry_token)

    async def retry_token(self) -> str:
        """A token for transactions that have not been attempted yet. It makes their retries safe, however late."""
        return await self._until(self._native._try_retry_token)

    def close(self) -> None:
        """Ends the client. Calls in flight raise `ClosedError`, and their transactions may still be ordered."""
        self._fail(closed(may_have_place=True))

    def _attach(self) -> asyncio.AbstractEventLoop:
        loop = asyncio.get_running_loop()
        if self._loop is None:
            loop.add_reader(self._native.fileno(), self._turn)
            self._loop = loop
        elif loop is not self._loop:
            self._native.fileno()
            raise RuntimeError("this AsyncClient belongs to another event loop")
        return loop

    async def _until(self, attempt: Callable[[], _T | None]) -> _T:
        """Repeats `attempt` after every turn, until it succeeds or the timeout has passed."""
        loop = self._attach()
        deadline = loop.time() + self._timeout
        async with self._line:
            while not (result := attempt()):
                if loop.time() >= deadline:
                    raise self._native._no_room()
                self._first = loop.create_future()
                self._schedule()
                await self._first
            return result

    def _turn_soon(self) -> None:
        """Requests of tasks that run before the next turn share datagrams."""
        if not self._is_due and self._loop is not None:
            self._is_due = True
            self._loop.call_soon(self._turn)

    def _turn(self) -> None:
        self._is_due = False
        try:
            for outcome in self._native.poll():
                future: asyncio.Future[Place] = outcome.user
                self._in_flight.discard(future)
                if future.done():
                    continue
                if (error := outcome.error) is None:
                    future.set_result(outcome.result())
                else:
                    future.set_exception(error)
            _wake(self._first)
            self._schedule()
        except OrdainError as error:
            error.may_have_place = True
            self._fail(error)

    def _schedule(self) -> None:
        sleep = self._native.sleep_max()
        if self._line.locked():
            sleep = _LOOK_EVERY if sleep is None else min(sleep, _LOOK_EVERY)
        if self._timer is not None:
            self._timer.cancel()
        if sleep is not None and self._loop is not None:
            self._timer = self._loop.call_later(sleep, self._turn)

    def _fail(self, error: OrdainError) -> None:
        try:
            self._native.fileno()
        except OrdainError as unusable:
            # After a fork, the event loop's descriptors are the parent's too.
            if unusable.name in ("closed", "forked"):
                return
        if self._timer is not None:
            self._timer.cancel()
        if self._loop is not None and not self._loop.is_closed():
            self._loop.remove_reader(self._fd)
            _wake(self._first)
            for future in self._in_flight:
                if not future.done():
                    future.set_exception(error)
        self._in_flight.clear()
        self._native.close()


class AsyncSubscription:
    """Like `Subscription`. Cancelling `next_batch` loses nothing."""

    def __init__(self, servers: Servers, key: KeyFile, participant: int, position: Position = START) -> None:
        self._native = _native.Subscription(servers, key, participant, position)
        self._fd = self._native.fileno()
        self._line = asyncio.Lock()
        self._waiter: asyncio.Future[None] | None = None

    async def __aenter__(self) -> "Self":
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    async def __aiter__(self) -> AsyncIterator[Batch]:
        """Yields batches for ever."""
        while True:
            yield await self.next_batch()

    async def next_batch(self, most: int = 1000) -> Batch:
        """The next transactions, as soon as there are any. Use `asyncio.wait_for` to limit the wait."""
        loop = asyncio.get_running_loop()
        async with self._line:
            # Other tasks must run even if there is always more.
            await asyncio.sleep(0)
            while not (batch := self._native._next_batch(most, 0)):
                waiter = self._waiter = loop.create_future()
                timer = loop.call_later(self._native.sleep_max(), _wake, waiter)
                loop.add_reader(self._fd, _wake, waiter)
                try:
                    await waiter
                finally:
                    timer.cancel()
                    self._stop_waiting()
            return batch

    def ack(self, position: Position) -> None:
        """Tells the servers that a registered participant's transactions up to `position` are durable."""
        self._native.ack(position)

    def silence(self) -> float:
        """For how many seconds no server has served it: an outage, or wrong addresses or a wrong key."""
        return self._native.silence()

    def close(self) -> None:
        """Ends the subscription. A call that waits raises `ClosedError`."""
        self._stop_waiting()
        self._native.close()

    def _stop_waiting(self) -> None:
        waiter, self._waiter = self._waiter, None
        if waiter is not None:
            waiter.get_loop().remove_reader(self._fd)
            _wake(waiter)


class AsyncReader:
    """Like `Reader`. Each query runs in the event loop's thread pool."""

    def __init__(self, servers: Servers, key: KeyFile, *, timeout: float = 5.0) -> None:
        self._native = _native.Reader(servers, key, timeout=timeout)

    async def __aenter__(self) -> "Self":
        return self

    async def __aexit__(self, *_: object) -> None:
        await asyncio.to_thread(self._native.close)

    async def tx(self, tx: UUID) -> Transaction | None:
        """A transaction; None if it is unknown or past retention."""
        return await asyncio.to_thread(self._native.tx, tx)

    async def participant(self, participant: int, first: int = 0, limit: int = 1000) -> list[Transaction]:
        """A page of a sequence, from `first` or the oldest on. Ask again after its last, until one is empty."""
        return await asyncio.to_thread(self._native.participant, participant, first, limit)

    async def order(self, first: int = 0, limit: int = 1000) -> list[Transaction]:
        """The same for the whole order."""
        return await asyncio.to_thread(self._native.order, first, limit)

    def close(self) -> None:
        """Ends the reader, after a query that is running."""
        self._native.close()
