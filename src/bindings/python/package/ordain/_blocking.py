"""The blocking classes. Their calls release the GIL, and end on Ctrl-C. Threads may share them, and take turns."""

import time
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING
from uuid import UUID

from . import _native
from ._native import Batch, Outcome, Place
from ._types import Data, KeyFile, Servers

if TYPE_CHECKING:
    from typing_extensions import Self


class _Closing:
    def __enter__(self) -> "Self":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        raise NotImplementedError


class Client(_native.Client, _Closing):
    """Has transactions ordered. It retries each for `timeout` seconds, at whichever server answers."""

    def __init__(
        self, servers: Servers, key: KeyFile, *, timeout: float = 5.0, in_flight_max: int = 1024, wait: bool = True
    ) -> None:
        """Waits for a session, unless `wait` is false."""
        self._timeout = timeout
        # The latest call of `send_many`, and how many of its outcomes are still to be collected.
        self._run: object = None
        self._pending = 0

    def order(
        self, tx: UUID, participants: Iterable[int], *, history: int = 0, retry_token: str | None = None
    ) -> Place:
        """Orders a transaction without data. Its place lists `history` predecessors for each participant."""
        return self.send(tx, participants, history=history, retry_token=retry_token)

    def send_many(self, transactions: Iterable[tuple[UUID, Iterable[int], Data]]) -> Iterator[Outcome]:
        """Keeps as many transactions in flight as there is room for, and yields their outcomes as they come.

        They are ordered in any order. `user` is a transaction's index. Use no `submit` or `poll` meanwhile. If one is
        invalid or finds no room in time, or `transactions` raises, the outcomes of all before it are yielded first.
        If you leave the loop early, those in flight may still be ordered, and the next call discards their outcomes.
        """
        run = self._run = object()
        while self._pending > 0:
            self._pending -= len(self.poll(None))

        def collect(timeout: float | None) -> Iterator[Outcome]:
            outcomes = self.poll(timeout)
            self._pending -= len(outcomes)
            yield from outcomes
            if self._run is not run:
                raise RuntimeError("a later send_many has discarded the outcomes of this one; use one at a time")

        failure: Exception | None = None
        try:
            for index, (tx, ids, data) in enumerate(transactions):
                participants, deadline = ids if isinstance(ids, (list, tuple)) else list(ids), None
                while not self.submit(tx, participants, data, user=index):
                    deadline = deadline or time.monotonic() + self._timeout
                    if not self._pending and time.monotonic() >= deadline:
                        raise self._no_room()
                    yield from collect(0.05)
                self._pending += 1
                # A slow source must not keep requests from being sent.
                if self._pending == 1 or index % 256 == 0:
                    yield from collect(0)
        except Exception as error:  # noqa: BLE001 - raised below, after the outcomes in flight
            failure = error
        while self._pending > 0 and self._run is run:
            yield from collect(None)
        if failure is not None:
            raise failure


class Subscription(_native.Subscription, _Closing):
    """A participant's transactions after a position, without gaps. It outlasts failures of servers."""

    def next_batch(self, most: int = 1000, *, timeout: float | None = None) -> Batch:
        """The next transactions, as soon as there are any. Empty if none came within `timeout` seconds."""
        return self._next_batch(most, timeout)

    def __iter__(self) -> Iterator[Batch]:
        """Yields batches for ever."""
        while True:
            yield self.next_batch()


class Reader(_native.Reader, _Closing):
    """Queries the transactions that the servers retain."""
