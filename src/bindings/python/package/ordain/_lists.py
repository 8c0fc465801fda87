"""`send_many` and `call_many`: a list keeps its order, and is sent whether or not its outcomes are read.

Only a client that is in order can keep a list's order, and one failure stops such a client altogether. So each list
borrows a *lane*, which is a client of that kind, and no other list or call is held up by its failures.
"""

import contextlib
import itertools
import logging
import os
import time
import weakref
from collections import deque
from collections.abc import Generator, Iterable, Iterator, Sized
from typing import Any, TypeAlias

from . import _native
from ._errors import OrdainError, OutOfTurnError, forked
from ._types import Data, Id, WaitFor

Transactions: TypeAlias = Iterable[tuple[Id, Iterable[int], Data]]

# Transactions may wait for this many seconds, so that they share datagrams.
_LINGER = 0.001
# Channel 0 is that of `submit`.
_channels = itertools.count(1)
_log = logging.getLogger("ordain")


def _stream(
    client: _native.Client, transactions: Transactions, wait_for: WaitFor, in_order: bool, token: str | None = None
) -> Generator[Any, None, None]:
    """Keeps as many transactions in flight as there is room for, and yields their outcomes as they come.

    `token` is for the first transaction, unless its id has one.
    """
    channel = next(_channels)
    pending = 0
    due = 0.0
    failure: OrdainError | None = None
    pid = os.getpid()

    def check_process() -> None:
        """A child would wait for its parent's outcomes for ever, and send the rest a second time."""
        if os.getpid() != pid:
            raise forked()

    def collect(timeout: float | None) -> Iterator[Any]:
        nonlocal pending, due, failure
        check_process()
        outcomes = client._poll(channel, timeout)
        pending -= len(outcomes)
        if in_order and failure is None:
            # A call that has a place stops nothing.
            failure = next((it.error for it in outcomes if it.error and not getattr(it, "place", None)), None)
        yield from outcomes
        check_process()
        due = time.monotonic() + _LINGER

    # Looked up once: the interpreter takes most of a transaction's time.
    submit = client._submit_to
    now = time.monotonic
    sequences = (tuple, list)
    try:
        for index, (tx, ids, data) in enumerate(transactions):
            participants = ids if isinstance(ids, sequences) else list(ids)
            if token is not None and (index > 0 or isinstance(tx, str)):
                token = None
            while not submit(channel, tx, participants, data, None, token, index, wait_for, not pending):
                yield from collect(0.05)
            pending += 1
            if now() >= due:
                yield from collect(0)
        while pending:
            yield from collect(None)
    except Exception as error:
        while pending:
            yield from collect(None)
        if failure and isinstance(error, OutOfTurnError):
            raise error from failure
        raise
    finally:
        client._abandon(channel)


class _Outcomes:
    """The outcomes of one list. It knows whether the program has been told that something failed."""

    def __init__(self, lists: "Lists", stream: Iterator[Any]) -> None:
        self._lists = lists
        self._pid = os.getpid()
        # None once all transactions have ended.
        self._stream: Iterator[Any] | None = stream
        self._has_begun = False
        self._ended: deque[Any] = deque()
        self._error: Exception | None = None
        self._is_told = False

    def __iter__(self) -> "_Outcomes":
        return self

    def __next__(self) -> Any:
        self._has_begun = True
        if self._stream is not None:
            return next(self._stream)
        if self._ended:
            outcome = self._ended.popleft()
            self._is_told = self._is_told or outcome.error is not None
            return outcome
        error, self._error = self._error, None
        raise error or StopIteration

    def close(self) -> None:
        """Leaves the loop, as a generator's `close` does."""
        if isinstance(self._stream, Generator) and self._has_begun:
            self._stream.close()

    def send_all(self) -> None:
        """Sends every transaction, and keeps the outcomes and the error for the program to read."""
        stream, self._stream = self._stream, None
        try:
            self._ended.extend(stream or ())
        except Exception as error:  # noqa: BLE001 - It is raised after the outcomes.
            self._error = error

    def settle(self) -> Exception | None:
        """For a program that reads no further: sends what it has never begun, and returns the failure it has missed."""
        if self._is_told or os.getpid() != self._pid:
            return None
        if not self._has_begun:
            self.send_all()
        missed = next((it.error for it in self._ended if it.error), self._error)
        self._is_told = missed is not None
        return missed

    def __del__(self) -> None:
        if missed := self.settle():
            _log.warning("a list of transactions has failed, and its outcomes were not read: %s", missed)
            self._lists.missed = self._lists.missed or missed


class Lists:
    """The lists of one client."""

    def __init__(self, *, is_client_in_order: bool) -> None:
        self._is_client_in_order = is_client_in_order
        self._lanes: list[_native.Client] = []
        self._free: deque[_native.Client] = deque()
        self._unsettled: weakref.WeakValueDictionary[int, _Outcomes] = weakref.WeakValueDictionary()
        self._numbers = itertools.count()
        self.missed: Exception | None = None
        """The first failure whose outcomes were dropped unread, until it is raised."""

    def send(
        self, client: _native.Client, transactions: Transactions, wait_for: WaitFor, in_order: bool
    ) -> Iterator[Any]:
        """Begins a list."""
        if missed := self._take_missed():
            raise missed
        if in_order and not self._is_client_in_order:
            stream = self._in_lane(client, transactions, wait_for)
        else:
            stream = _stream(client, transactions, wait_for, self._is_client_in_order)
        outcomes = _Outcomes(self, stream)
        self._unsettled[next(self._numbers)] = outcomes
        if isinstance(transactions, Sized):
            outcomes.send_all()
        return outcomes

    def settle(self) -> Exception | None:
        """Sends the lists that were never begun, and returns the first failure that the program has not read."""
        failures = [outcomes.settle() for outcomes in list(self._unsettled.values())]
        return next(filter(None, [self._take_missed(), *failures]), None)

    def lanes(self) -> list[_native.Client]:
        """All lanes that were opened."""
        return self._lanes.copy()

    def _take_missed(self) -> Exception | None:
        missed, self.missed = self.missed, None
        return missed

    def _in_lane(
        self, client: _native.Client, transactions: Transactions, wait_for: WaitFor
    ) -> Generator[Any, None, None]:
        # With the client's own token, the list fails if the cluster has lost transactions that the client has seen.
        token = client.retry_token()
        lane = self._borrow(client)
        try:
            lane.resume()
            client._pass_tokens_to(lane, None)
            with contextlib.closing(_stream(lane, transactions, wait_for, True, token)) as outcomes:
                for outcome in outcomes:
                    if outcome.error is not None:
                        # The program may retry it through the client at once.
                        lane._pass_tokens_to(client, outcome.tx)
                    yield outcome
        finally:
            self._free.append(lane)

    def _borrow(self, client: _native.Client) -> _native.Client:
        """A lane whose earlier list has nothing in flight any more."""
        for _ in range(len(self._free)):
            with contextlib.suppress(IndexError):
                lane = self._free.popleft()
                if lane._is_idle():
                    return lane
                self._free.append(lane)
        lane = client._open_lane()
        self._lanes.append(lane)
        return lane
