"""Runs blocking calls for asyncio. An executor would not do: the program's exit waits for its calls."""

import asyncio
import functools
import threading
import time
from collections import OrderedDict
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, TypeVar

from ._errors import unanswered
from ._fork import PerProcess

_T = TypeVar("_T")
# Lets the call's own timeout come first, whose error is more precise.
_GRACE = 0.1
_JOIN_WAIT = 1.0


class Worker(PerProcess):
    """Makes one call at a time, in turn, on a daemon thread that exists only while there is work."""

    def __init__(self, timeout: float) -> None:
        self._timeout = timeout
        super().__init__()

    def _begin(self) -> None:
        self._lock = threading.Lock()
        # For each task that waits: its deadline, whether others were before it, and its call.
        self._line: OrderedDict[Future[Any], tuple[float, bool, Callable[[], object]]] = OrderedDict()
        self._thread: threading.Thread | None = None
        self._latest: Future[Any] | None = None

    async def call(self, function: Callable[..., _T], *arguments: object) -> _T:
        """The time behind other calls counts towards the timeout. A call that is given up in line is never made."""
        future: Future[_T] = Future()
        result = asyncio.wrap_future(future)
        try:
            with self._lock:
                deadline = time.monotonic() + self._timeout
                was_behind = bool(self._line) or (self._latest is not None and not self._latest.done())
                self._line[future] = (deadline, was_behind, functools.partial(function, *arguments))
                if self._thread is None or not self._thread.is_alive():
                    self._thread = threading.Thread(target=self._work, name="ordain", daemon=True)
                    self._thread.start()
            await asyncio.wait([result], timeout=self._timeout + _GRACE)
            if not future.done():
                raise unanswered(was_behind=was_behind)
            return await result
        finally:
            # A failure that nobody waits for any more is not worth a line in asyncio's log.
            if not result.cancel() and not result.cancelled():
                result.exception()
            with self._lock:
                self._line.pop(future, None)

    def join(self) -> None:
        """Waits for the thread, once closing has ended its calls."""
        if (thread := self._thread) is not None and thread.is_alive():
            thread.join(_JOIN_WAIT)

    def _work(self) -> None:
        while True:
            with self._lock:
                if not self._line:
                    self._thread = self._latest = None
                    return
                future, (deadline, was_behind, call) = self._line.popitem(last=False)
                self._latest = future
            if future.set_running_or_notify_cancel():
                try:
                    if time.monotonic() >= deadline:
                        raise unanswered(was_behind=was_behind)
                    future.set_result(call())
                except Exception as error:  # noqa: BLE001
                    future.set_exception(error)
