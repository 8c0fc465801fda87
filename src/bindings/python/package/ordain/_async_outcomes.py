"""The outcomes of transactions, for asyncio. See `docs/develop/outcomes.md`."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING

from . import _native
from ._asyncio import _call_in
from ._errors import OrdainError, closed
from ._fork import PerProcess
from ._types import Data, KeyFile, Question, Servers

if TYPE_CHECKING:
    from typing_extensions import Self


class AsyncOutcomes(PerProcess):
    """Like `Outcomes`, for one event loop. Any number of tasks may wait at once, and cancelling one loses nothing."""

    def __init__(self, servers: Servers, key: KeyFile, participant: int | None = None) -> None:
        self._native = _native.Outcomes(servers, key, participant)
        super().__init__()

    def _begin(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None
        self._fd = -1
        self._is_due = False
        self._timer: asyncio.Handle | None = None
        self._waiting: dict[int, asyncio.Future[bytes]] = {}
        self._has_question = asyncio.Event()

    async def __aenter__(self) -> "Self":
        self._turn_soon()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    async def wait(self, ticket: str, participant: int, *, number: int = 0) -> bytes:
        """A participant's outcome, however long it takes. Use `asyncio.wait_for` to limit the wait."""
        self._turn_soon()
        asked = self._native._ask(ticket, participant, number, None)
        future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._waiting[asked] = future
        try:
            return await future
        finally:
            # In a forked child, the id may be that of another question.
            if self._waiting.get(asked) is future:
                del self._waiting[asked]
                self._native._cancel(asked)

    def give(self, ticket: str, outcome: Data, *, number: int = 0) -> None:
        """Gives an outcome of up to 1,024 bytes. Store it with its ticket, to give it again for a later question."""
        if self._loop is None or asyncio._get_running_loop() is not self._loop:
            return self._native.give(ticket, outcome, number=number)
        # All that are given before the loop's next turn share datagrams.
        self._native._queue(ticket, outcome, number)
        self._turn_soon()

    async def questions(self) -> AsyncIterator[Question]:
        """Yields the questions that only your storage can answer, until closing raises `ClosedError`."""
        self._turn_soon()
        while True:
            while question := self._native._question():
                yield question
            self._has_question.clear()
            await self._has_question.wait()

    def close(self) -> None:
        """Calls that wait raise `ClosedError`. Any thread may call it."""
        _call_in(self._loop, lambda: self._end(closed(may_have_place=True)))

    def _turn_soon(self) -> None:
        """The questions of all tasks that are ready then share datagrams."""
        loop = asyncio.get_running_loop()
        if self._loop is not loop:
            self._fd = self._native._attach()
            self._loop = loop
            loop.add_reader(self._fd, self._turn)
        elif self._is_due:
            return
        self._set_timer(loop.call_soon(self._turn))
        self._is_due = True

    def _set_timer(self, timer: asyncio.Handle | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = timer
        self._is_due = False

    def _turn(self) -> None:
        try:
            ended, has_question, sleep = self._native._turn()
        except OrdainError as failure:
            return self._end(failure)
        for asked, outcome, error in ended:
            future = self._waiting[asked]
            if future.done():
                continue
            if error is None:
                future.set_result(outcome)
            else:
                future.set_exception(error)
        if has_question:
            self._has_question.set()
        self._set_timer(None if sleep is None else asyncio.get_running_loop().call_later(sleep, self._turn))

    def _end(self, error: OrdainError) -> None:
        loop = self._loop
        self._loop = None
        if loop is not None:
            loop.remove_reader(self._fd)
        self._set_timer(None)
        with contextlib.suppress(OrdainError):
            self._native._flush()
        self._native.close()
        self._has_question.set()
        for future in self._waiting.values():
            if not future.done():
                future.set_exception(error)
