"""The classes for asyncio. Each belongs to one event loop at a time, and needs no thread to send."""

import asyncio
import contextlib
import logging
import os
import threading
import time
import weakref
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar
from uuid import UUID

from . import _fresh, _native
from ._blocking import ACK_WAIT, CLOSE_WAIT, Client, Subscription
from ._errors import OrdainError, closed, given_up, timed_out
from ._exit import report_at_exit
from ._fork import PerProcess
from ._native import Batch, Place, Transaction
from ._types import Backlog, Cursor, Data, Id, KeyFile, Position, Servers, WaitFor
from ._worker import Worker

if TYPE_CHECKING:
    from typing_extensions import Self

_T = TypeVar("_T")
# The longest sleep of a call that waits for room, so that it notices its deadline.
_LOOK_EVERY = 0.05
# How long closing a client waits while it blocks the event loop.
_CLOSE_WAIT_BLOCKING = 1.0
_NAMED_MAX = 8
_log = logging.getLogger("ordain")


def _wake(waiter: "asyncio.Future[None] | None") -> None:
    if waiter is not None and not waiter.done():
        waiter.set_result(None)


def _time_out(future: "asyncio.Future[Any]") -> None:
    if not future.done():
        future.set_exception(timed_out())


def _named(transactions: list[Id]) -> str:
    return ", ".join(tx.hex if isinstance(tx, UUID) else repr(tx) for tx in transactions[:_NAMED_MAX])


def _call_in(loop: asyncio.AbstractEventLoop | None, call: Callable[[], None]) -> None:
    """Calls at once if that is safe. From another thread, it leaves the call to the loop."""
    if loop is None or not loop.is_running():
        call()
    elif asyncio._get_running_loop() is loop:
        call()
        # A handler of `signal.signal` runs while the loop sleeps, and does not wake it.
        loop.call_soon_threadsafe(_wake, None)
    else:
        loop.call_soon_threadsafe(call)


async def _settle(is_done: Callable[[], bool], timeout: float) -> None:
    """Lets other tasks run until `is_done`, for at most `timeout`."""
    deadline = time.monotonic() + timeout
    pause = 0.0
    while True:
        await asyncio.sleep(pause)
        if is_done() or not time.monotonic() < deadline:
            return
        pause = 0.005


class _Unsent(NamedTuple):
    """A request that waits for room."""

    future: "asyncio.Future[Any]"
    tx: Id
    deadline: float
    offer: Callable[[], bool]
    """Submits it, and returns whether there was room."""


def _report_unsent(unsent: deque[_Unsent], pid: int) -> None:
    """For a client that was never closed. `asyncio.run` cancels the tasks that are left, and says nothing."""
    if unsent and os.getpid() == pid:
        named = _named([request.tx for request in unsent])
        report_at_exit(f"{len(unsent)} transactions were not sent before their event loop ended, among them {named}")


class AsyncClient(PerProcess):
    """Like `Client`. Any number of tasks may send at once; those beyond `in_flight_max` wait for their turn.

    A task that is cancelled stops waiting, but its transaction may still be ordered. If it fails, that is logged.
    With `in_order` it keeps its turn, so a cancellation fails no other transaction.
    With `in_order`, a call that had to wait for room also starts its timeout anew.

    Another event loop may use the client once the last one has ended its tasks and is closed, as after `asyncio.run`.
    """

    def __init__(
        self,
        servers: Servers,
        key: KeyFile,
        *,
        timeout: float = 5.0,
        in_flight_max: int = 1024,
        instance: int | None = None,
        in_order: bool = False,
    ) -> None:
        self._native = Client(
            servers, key, timeout=timeout, in_flight_max=in_flight_max, wait=False, instance=instance, in_order=in_order
        )
        self._timeout = timeout
        self._in_order = in_order
        self._is_closing = False
        super().__init__()

    def _begin(self) -> None:
        self._fd = -1
        self._loop: asyncio.AbstractEventLoop | None = None
        self._in_flight: dict[asyncio.Future[Any], Id] = {}
        self._unsent: deque[_Unsent] = deque()
        weakref.finalize(self, _report_unsent, self._unsent, os.getpid())
        # The loops of two threads may find the client free at the same time.
        self._attaching = threading.Lock()
        self._reset_turns()

    def _reset_turns(self) -> None:
        """Sets the fields of which each event loop has its own."""
        self._timer: asyncio.Handle | None = None
        self._is_due = False
        self._waiting = 0
        # A retry token from before the requests of this turn.
        self._token: str | None = None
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

    async def __aexit__(self, *raised: object) -> None:
        """Like `aclose`, but raises `ClosedError` if it gives up any call, whose task the program may never await."""
        unfinished = await self._close_after(None)
        if unfinished and not any(raised):
            raise given_up(unfinished)

    async def send(
        self,
        tx: Id,
        participants: Iterable[int],
        data: Data = b"",
        *,
        history: int = 0,
        retry_token: str | None = None,
    ) -> Place:
        """Orders a transaction with up to 64,000 bytes of data, and returns its place."""
        place: Place = await self._submit(tx, participants, data, history, retry_token, WaitFor.PLACE)
        return place

    async def call(
        self, tx: Id, participants: Iterable[int], data: Data = b"", *, retry_token: str | None = None
    ) -> bytes:
        """Orders a transaction, and returns the result that its first participant gives, all within the timeout.

        A repeat with the same id is not applied again, and returns the same result.
        """
        result: bytes = await self._submit(tx, participants, data, 0, retry_token, WaitFor.RESULT)
        return result

    async def call_all(
        self, tx: Id, participants: Iterable[int], data: Data = b"", *, retry_token: str | None = None
    ) -> dict[int, bytes]:
        """Like `call`, but returns the result of each participant, by its id."""
        joined = await self._submit(tx, participants, data, 0, retry_token, WaitFor.ALL_RESULTS)
        return self._native._split_results(joined)

    async def order(
        self, tx: Id, participants: Iterable[int], *, history: int = 0, retry_token: str | None = None
    ) -> Place:
        """Orders a transaction without data. Its place lists `history` predecessors for each participant."""
        return await self.send(tx, participants, history=history, retry_token=retry_token)

    async def wait_applied(self, participant: int, db: object, *, timeout: float | None = None) -> None:
        """Like `Client.wait_applied`, also for the async connections of psycopg, asyncpg and aiosqlite.

        A blocking connection blocks the event loop during each of its short queries.
        """
        await _fresh.wait_applied_async(self._native, participant, db, timeout)

    def resume(self) -> bool:
        """With `in_order`, goes on after a failure. Await all earlier calls first. Returns whether it had stopped."""
        return self._native.resume()

    async def new_id(self) -> str:
        """See `Client.new_id`."""
        return self._native._id_with(await self.retry_token())

    async def retry_token(self) -> str:
        """A token for UUIDs that you derive yourself, and have not attempted yet. It makes their retries safe."""
        return await self._until(self._native._try_retry_token)

    def instance(self) -> int:
        """The instance of the order; 0 before it is known."""
        return self._native.instance()

    async def aclose(self, wait: float | None = None) -> None:
        """Waits for the calls that have begun: by default for the timeout, but at most 5 s.

        The rest raise `ClosedError`, and a warning is logged. Their transactions may still be ordered.
        """
        await self._close_after(wait)

    async def _close_after(self, wait: float | None) -> int:
        """Returns how many requests it has given up."""
        try:
            # Tasks that were just created have not begun yet.
            await asyncio.sleep(0)
            self._is_closing = True
            wait = min(self._timeout, CLOSE_WAIT) if wait is None else wait
            await _settle(lambda: not (self._in_flight or self._unsent or self._waiting), wait)
            return len(self._in_flight) + len(self._unsent)
        finally:
            self._end(0, closed(may_have_place=True))

    def close(self) -> None:
        """Like `aclose`, from any thread. It waits only for what is in flight, and blocks the loop for at most 1 s."""
        _call_in(self._loop, lambda: self._end(_CLOSE_WAIT_BLOCKING, closed(may_have_place=True)))

    async def _submit(
        self, tx: Id, ids: Iterable[int], data: Data, history: int, token: str | None, wait_for: WaitFor
    ) -> Any:
        loop = self._attach()
        future = loop.create_future()
        sent_with: str | None = None

        def offer() -> bool:
            nonlocal ids, sent_with
            try:
                ids = ids if isinstance(ids, (list, tuple, str, bytes)) else list(ids)
                is_taken = self._native._submit_to(0, tx, ids, data, history, token, future, wait_for, False)
            except BaseException:
                # With `in_order`, the requests behind this one must not pass it.
                self._native._stop()
                raise
            if is_taken:
                self._in_flight[future] = tx
                self._token = self._token or self._native._last_token()
                sent_with = token or self._token
                if future.cancelled():
                    self._keep_token(tx, sent_with)
            return is_taken

        # No request overtakes one that waits.
        is_submitted = False if self._unsent else offer()
        if not is_submitted:
            self._unsent.append(_Unsent(future, tx, loop.time() + self._timeout, offer))
        self._turn_soon()
        try:
            return await future
        except (asyncio.CancelledError, TimeoutError):
            self._keep_token(tx, sent_with)
            raise

    def _keep_token(self, tx: Id, token: str | None) -> None:
        """The program will not learn how a request has ended, so its repeat must not get a second place."""
        if token is not None:
            # A closed client makes no repeat.
            with contextlib.suppress(OrdainError):
                self._native._keep_token(tx, token)

    def _offer_unsent(self, loop: asyncio.AbstractEventLoop) -> None:
        withdrawn: list[Id] = []
        while self._unsent:
            future, tx, deadline, offer = self._unsent[0]
            try:
                if future.done() and not self._in_order:
                    withdrawn.append(tx)
                elif offer():
                    # The wait for room counts. But only the native timeout also ends the requests behind this one.
                    if not self._in_order:
                        self._limit(future, loop.call_at(deadline + _LOOK_EVERY, _time_out, future))
                    self._turn_soon()
                elif loop.time() < deadline:
                    break
                else:
                    self._native._stop()
                    raise self._native._no_room(tx)
            except Exception as error:  # noqa: BLE001 - Its task raises it.
                if future.done():
                    _log.warning("the cancelled send %s failed: %s", _named([tx]), error)
                else:
                    future.set_exception(error)
            self._unsent.popleft()
        if withdrawn:
            _log.warning("%d cancelled sends were not sent, among them %s", len(withdrawn), _named(withdrawn))

    @staticmethod
    def _limit(future: "asyncio.Future[Any]", timer: asyncio.TimerHandle) -> None:
        future.add_done_callback(lambda _: timer.cancel())

    def _attach(self) -> asyncio.AbstractEventLoop:
        if self._is_closing:
            raise closed(may_have_place=False)
        loop = asyncio.get_running_loop()
        if loop is self._loop:
            return loop
        with self._attaching:
            fd = self._native.fileno()
            if not self._is_free():
                raise RuntimeError(
                    "this AsyncClient belongs to another event loop; open one for each loop, or share a Client"
                )
            # Cancelled requests stay, so that they keep their turn and their failures are logged.
            self._reset_turns()
            loop.add_reader(fd, self._turn)
            self._fd = fd
            self._loop = loop
        return loop

    def _is_free(self) -> bool:
        """Whether a new event loop may take the client. It could not wake a task that still waits in the old one."""
        if self._loop is None:
            return True
        if not self._loop.is_closed() or self._waiting:
            return False
        futures = [*self._in_flight, *(request.future for request in self._unsent)]
        return all(future.done() for future in futures)

    async def _until(self, attempt: Callable[[], _T | None]) -> _T:
        """Repeats `attempt` after every turn, until it succeeds or the timeout has passed."""
        loop = self._attach()
        deadline = loop.time() + self._timeout
        self._waiting += 1
        try:
            async with self._line:
                while not (result := attempt()):
                    if loop.time() >= deadline:
                        raise self._native._no_room(None)
                    self._first = loop.create_future()
                    self._schedule()
                    await self._first
                return result
        finally:
            self._waiting -= 1

    def _turn_soon(self) -> None:
        """Requests of tasks that run before the next turn share datagrams."""
        if not self._is_due and self._loop is not None:
            self._is_due = True
            self._loop.call_soon(self._turn)

    def _turn(self) -> None:
        self._is_due = False
        self._token = None
        try:
            self._complete(self._native.poll())
            self._offer_unsent(asyncio.get_running_loop())
            self._schedule()
        except OrdainError as error:
            error.may_have_place = True
            self._end(0, error)

    def _complete(self, outcomes: list[Any]) -> None:
        unheard: list[Id] = []
        cause = None
        for outcome in outcomes:
            future: asyncio.Future[Any] = outcome.user
            tx = self._in_flight.pop(future, None)
            if future.done():
                if future.cancelled() and outcome.error is not None and tx is not None:
                    unheard.append(tx)
                    cause = cause or outcome.error
                continue
            if (error := outcome.error) is None:
                future.set_result(outcome.result())
            else:
                future.set_exception(error)
        if unheard:
            _log.warning(
                "%d cancelled sends failed, among them %s; first error: %s", len(unheard), _named(unheard), cause
            )
        _wake(self._first)

    def _schedule(self) -> None:
        sleep = self._native.sleep_max()
        if self._line.locked() or self._unsent:
            sleep = _LOOK_EVERY if sleep is None else min(sleep, _LOOK_EVERY)
        if self._timer is not None:
            self._timer.cancel()
        if sleep is not None and self._loop is not None:
            self._timer = self._loop.call_later(sleep, self._turn)

    def _end(self, wait: float, error: OrdainError) -> None:
        if self._loop is None:
            self._native.close(wait)
            return
        try:
            self._native.fileno()
        except OrdainError as unusable:
            # The descriptor's number may be another socket's by now.
            if unusable.name == "closed":
                return
        if self._timer is not None:
            self._timer.cancel()
        if not self._loop.is_closed():
            self._loop.remove_reader(self._fd)
            self._complete(self._native.close(wait))
            for future in self._in_flight:
                if not future.done():
                    future.set_exception(error)
            for request in self._unsent:
                if not request.future.done():
                    request.future.set_exception(closed(may_have_place=False))
        self._in_flight.clear()
        self._native.close(wait)
        if unsent := [request.tx for request in self._unsent]:
            self._unsent.clear()
            text = "closing the client abandoned %d transactions that were still queued, among them %s; resend them"
            _log.warning(text, len(unsent), _named(unsent))


class AsyncSubscription(PerProcess):
    """Like `Subscription`. Cancelling `next_batch` loses nothing."""

    def __init__(
        self,
        servers: Servers,
        key: KeyFile,
        participant: int | None,
        position: Position | str | None = None,
        *,
        instance: int | None = None,
        silence_limit: float | None = None,
        cursor: str = "",
        behind: str | None = None,
    ) -> None:
        self._native = Subscription(
            servers,
            key,
            participant,
            position,
            instance=instance,
            silence_limit=silence_limit,
            cursor=cursor,
            behind=behind,
        )
        self._has_offered_ack = False
        self._fd = self._native.fileno()
        super().__init__()

    def _begin(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None
        self._line = asyncio.Lock()
        self._waiter: asyncio.Future[None] | None = None

    async def __aenter__(self) -> "Self":
        return self

    async def __aexit__(self, *raised: object) -> None:
        try:
            await self.aclose()
        except OrdainError as error:
            if not any(raised):
                raise
            # The block's own exception must not be replaced, since the program may be about to catch it.
            _log.warning("%s", error)

    async def __aiter__(self) -> AsyncIterator[Batch]:
        """Yields batches until the subscription is closed, which raises `ClosedError`."""
        while True:
            yield await self.next_batch()

    async def next_batch(self, most: int = 1000) -> Batch:
        """The next transactions, as soon as there are any. Use `asyncio.wait_for` to limit the wait.

        If the servers lack the acknowledgement of the opening position, one batch is empty. Acknowledge it too.
        """
        loop = self._loop = asyncio.get_running_loop()
        async with self._line:
            # Other tasks must run even if there is always more.
            await asyncio.sleep(0)
            while True:
                batch, is_ack_due = self._native._next_batch(most, 0, False)
                if batch or (is_ack_due and not self._has_offered_ack):
                    self._has_offered_ack |= is_ack_due
                    return batch
                waiter = self._waiter = loop.create_future()
                timer = loop.call_later(self._native.sleep_max(), _wake, waiter)
                loop.add_reader(self._fd, _wake, waiter)
                try:
                    await waiter
                finally:
                    timer.cancel()
                    self._stop_waiting()

    def ack(self, position: Position | str) -> None:
        """Tells the servers that a registered participant's transactions up to `position` are durable."""
        self._native.ack(position)
        if self._waiter is not None:
            # Its timer does not know of this acknowledgement.
            _call_in(self._loop, lambda: _wake(self._waiter))

    def is_acked(self) -> bool:
        """Whether the servers have confirmed the last acknowledgement. Raises if they have refused it."""
        return self._native.is_acked()

    def silence(self) -> float:
        """For how many seconds no server has served it: an outage, or wrong addresses or a wrong key."""
        return self._native.silence()

    async def aclose(self, wait: float = ACK_WAIT) -> None:
        """Logs a warning unless the last acknowledgement is confirmed within `wait`. Calls raise `ClosedError`.

        Raises if the servers have refused that acknowledgement, and no call has said so.
        """
        try:
            with contextlib.suppress(OrdainError):
                await _settle(lambda: self._native._ack_state() is not None, wait)
        finally:
            self._end(0)

    def close(self) -> None:
        """Like `aclose`, from any thread. It blocks the loop while it waits."""
        _call_in(self._loop, lambda: self._end(ACK_WAIT))

    def _end(self, wait: float) -> None:
        self._stop_waiting()
        self._native.close(wait)

    def _stop_waiting(self) -> None:
        waiter = self._waiter
        self._waiter = None
        if waiter is not None:
            waiter.get_loop().remove_reader(self._fd)
            _wake(waiter)


class AsyncReader:
    """Like `Reader`. Each query runs in turn on a thread of this object."""

    def __init__(self, servers: Servers, key: KeyFile, *, timeout: float = 5.0, instance: int | None = None) -> None:
        self._native = _native.Reader(servers, key, timeout=timeout, instance=instance)
        self._worker = Worker(timeout)

    async def __aenter__(self) -> "Self":
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    async def tx(self, tx: Id) -> Transaction | None:
        """A transaction; None if it is unknown or past retention."""
        return await self._worker.call(self._native.tx, tx)

    async def participant(self, participant: int, first: int = 0, limit: int = 1000) -> list[Transaction]:
        """A page of a sequence, from `first` or the oldest on. Ask again after its last, until one is empty."""
        return await self._worker.call(self._native.participant, participant, first, limit)

    async def order(self, first: int = 0, limit: int = 1000) -> list[Transaction]:
        """The same for the whole order."""
        return await self._worker.call(self._native.order, first, limit)

    def close(self) -> None:
        """Ends the reader. Queries that wait raise `ClosedError`."""
        self._native.close()
        self._worker.join()


class AsyncRegistry:
    """Like `Registry`. Each call runs in turn on a thread of this object."""

    def __init__(self, servers: Servers, key: KeyFile, *, timeout: float = 5.0, instance: int | None = None) -> None:
        self._native = _native.Registry(servers, key, timeout=timeout, instance=instance)
        self._worker = Worker(timeout)

    async def __aenter__(self) -> "Self":
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    async def add(self, participant: int, quota: int | None = None) -> Backlog:
        """Registers a participant, or changes its quota, in bytes."""
        return await self._worker.call(self._native.add, participant, quota)

    async def ack(self, participant: int, seq: int) -> Backlog:
        """Lets the servers drop a participant's transactions up to and including `seq`."""
        return await self._worker.call(self._native.ack, participant, seq)

    async def remove(self, participant: int) -> None:
        """Ends a registration, and drops the backlog."""
        await self._worker.call(self._native.remove, participant)

    async def add_cursor(
        self,
        participant: int | None,
        name: str,
        *,
        after: int | None = None,
        quota: int | None = None,
        drop_after: float | None = None,
    ) -> Cursor:
        """Adds a cursor, or changes its rule or its participant's quota. It needs no `add`."""
        return await self._worker.call(
            lambda: self._native.add_cursor(participant, name, after=after, quota=quota, drop_after=drop_after)
        )

    async def ack_cursor(self, participant: int | None, name: str, seq: int) -> Cursor:
        """Moves a cursor forward to `seq`."""
        return await self._worker.call(self._native.ack_cursor, participant, name, seq)

    async def remove_cursor(self, participant: int | None, name: str) -> None:
        """Removes a cursor, and frees what only it needs."""
        await self._worker.call(self._native.remove_cursor, participant, name)

    async def cursors(self) -> list[Cursor]:
        """All cursors that this key may read. The one that `add` makes has the empty name."""
        return await self._worker.call(self._native.cursors)

    async def list(self) -> list[Backlog]:
        """The registered participants that this key may read."""
        return await self._worker.call(self._native.list)

    def close(self) -> None:
        """Ends the registry. Calls that wait raise `ClosedError`."""
        self._native.close()
        self._worker.join()
