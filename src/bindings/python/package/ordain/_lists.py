"""`send_many` and `call_many`: a list keeps its order, and the program is told of whatever was not sent.

Only a client that is in order can keep a list's order, and one failure stops such a client altogether. So each list
borrows a *lane*, which is a client of that kind, and its failures hold up no other list or call.

A list outlives the `OutcomeIterator` that the program holds. Once that is dropped, `Lists` waits for what is still in
flight, and raises any failure that the program has not read.
"""

import contextlib
import itertools
import logging
import os
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sized
from typing import Any, Generic, TypeAlias, TypeVar

from . import _native
from ._errors import OrdainError, OutOfTurnError, forked, given_up, left_unsent, unread
from ._types import Data, Id, WaitFor

_Transaction: TypeAlias = tuple[Id, Iterable[int], Data]
Transactions: TypeAlias = Iterable[_Transaction]
_T = TypeVar("_T")

# Transactions may wait for this many seconds, so that they share datagrams.
_LINGER = 0.001
# The longest wait for outcomes while there is no room, in seconds.
_RETRY_AFTER = 0.05
# Channel 0 is that of `submit`.
_channels = itertools.count(1)
_log = logging.getLogger("ordain")


class _List:
    """The transactions of one `send_many` or `call_many`. It makes progress only within its methods."""

    def __init__(
        self,
        client: _native.Client,
        sender: _native.Client,
        transactions: Iterator[_Transaction],
        wait_for: WaitFor,
        *,
        in_order: bool,
        first_token: Callable[[], str | None],
    ) -> None:
        """`sender` is a lane, or the client itself. `first_token` is for the first transaction, unless it has one."""
        self._first_token = first_token
        self._sender = sender
        self.is_dropped = False
        self._client = client
        self._in_order = in_order
        self._channel = next(_channels)
        self._pid = os.getpid()
        # Held while a thread submits or collects.
        self._lock = threading.Lock()
        # None once nothing more is to be submitted.
        self._submitting: Iterator[int] | None = self._submit_all(transactions, wait_for)
        # The index at which submitting has paused; None until it has begun.
        self._first_unsent: int | None = None
        self._in_flight = 0
        # Outcomes that the program may read, and those that wait for an earlier one, by index.
        self._ready: deque[Any] = deque()
        self._early: dict[int, Any] = {}
        self._next_due = 0
        # The first transaction that got no place, and what ended submitting. The latter comes after all outcomes.
        self._first_failure: OrdainError | None = None
        self._error: Exception | None = None
        # Whether the program knows that something has failed. It is then not told again.
        self._is_told = False

    def is_done(self) -> bool:
        return self._submitting is None and not self._in_flight

    def is_inherited(self) -> bool:
        return os.getpid() != self._pid

    def read(self) -> Any:
        """The next outcome."""
        while not self._ready:
            if self.is_done():
                error, self._error = self._error, None
                raise self._explained(error) if error else StopIteration
            self._advance()
        outcome = self._ready.popleft()
        if outcome.error is not None:
            self._is_told = True
        return outcome

    def send_all(self) -> None:
        """Sends every transaction, and keeps the outcomes for the program to read."""
        while not self.is_done():
            self._advance()
            if self.is_dropped:
                # A generator may have more transactions than fit into memory, and only the first failure matters now.
                failures = (outcome for outcome in self._ready if outcome.error)
                self._ready = deque(itertools.islice(failures, 1))

    def give_up_unsent(self) -> None:
        """The program has said that it wants no more to be sent."""
        self._submitting = None

    def leave(self) -> None:
        """For a program that reads no further. This has no effect while another thread works on the list."""
        if self._submitting is None or self.is_inherited() or self._lock.locked():
            return
        if self._first_unsent is None:
            # The program has asked for all of them, and merely ignores their outcomes.
            self.send_all()
        else:
            # A program that leaves its loop may want to stop, so sending the rest could do harm.
            self._submitting = None
            self._error = left_unsent(self._first_unsent)

    def wait(self, deadline: float) -> None:
        """Collects what is in flight until the deadline, unless another thread does."""
        if not self._lock.acquire(blocking=False):
            return
        try:
            # After an error, as of a closed client, the rest stays in flight, and is reported as such.
            with contextlib.suppress(OrdainError):
                while self._in_flight:
                    left = max(0.0, deadline - time.monotonic())
                    self._collect(left)
                    if not left:
                        return
        finally:
            self._lock.release()

    def take_unread_failure(self) -> Exception | None:
        """The first failure that the program has not read, including that transactions are still in flight."""
        if self._is_told or self._lock.locked():
            return None
        errors = (outcome.error for outcome in self._ready.copy())
        failure = next(filter(None, errors), self._error)
        if failure is None and self._in_flight:
            failure = given_up(self._in_flight)
        self._is_told = failure is not None
        return failure

    def free_channel(self) -> None:
        self._sender._abandon(self._channel)

    def _advance(self) -> None:
        """Submits until there are outcomes to read. Once all are submitted, it waits for outcomes."""
        self._check_process()
        with self._lock:
            try:
                if self._submitting is not None:
                    self._submit_some(self._submitting)
                elif self._in_flight:
                    self._collect(None)
            except BaseException:
                # As after Ctrl-C. Outcomes may have been taken and not counted, so waiting for the rest could hang.
                self._is_told = True
                self._submitting = None
                self._in_flight = 0
                self.free_channel()
                raise

    def _submit_some(self, submitting: Iterator[int]) -> None:
        try:
            self._first_unsent = next(submitting)
        except StopIteration:
            self._submitting = None
        except Exception as error:  # noqa: BLE001 - It is raised after the outcomes.
            self._submitting = None
            self._error = error

    def _submit_all(self, transactions: Iterator[_Transaction], wait_for: WaitFor) -> Iterator[int]:
        """Pauses when there are outcomes to read, but only with a transaction in hand, whose index it yields.

        So a list that is left during a pause has certainly not sent everything.
        """
        # Looked up once: the interpreter takes most of a transaction's time.
        submit = self._sender._submit_to
        now = time.monotonic
        sequences = (tuple, list)
        due = 0.0
        for index, (tx, ids, data) in enumerate(transactions):
            participants = ids if isinstance(ids, sequences) else list(ids)
            token = self._first_token() if index == 0 and not isinstance(tx, str) else None
            is_due = now() >= due
            if is_due:
                self._collect(0)
            if self._ready:
                yield index
            # Without requests in flight, no outcome would end the wait for room, so `submit` waits by itself.
            while not submit(self._channel, tx, participants, data, None, token, index, wait_for, not self._in_flight):
                self._collect(_RETRY_AFTER)
                if self._ready:
                    yield index
            self._in_flight += 1
            if is_due:
                # This sends what is queued. The source may be slow to give its next transaction.
                self._collect(0)
                due = now() + _LINGER

    def _collect(self, timeout: float | None) -> None:
        self._check_process()
        outcomes = self._sender._poll(self._channel, timeout)
        self._in_flight -= len(outcomes)
        if not self._in_order:
            self._ready += outcomes
            return
        for outcome in outcomes:
            self._early[outcome.user] = outcome
        while self._next_due in self._early:
            outcome = self._early.pop(self._next_due)
            self._next_due += 1
            self._ready.append(outcome)
            if outcome.error is not None:
                self._note_failure(outcome)

    def _note_failure(self, outcome: Any) -> None:
        # A call that has a place stops nothing.
        if self._first_failure is None and getattr(outcome, "place", None) is None:
            self._first_failure = outcome.error
        if self._sender is not self._client:
            # The program may retry it through the client, or in another lane.
            self._sender._pass_tokens_to(self._client, outcome.tx)

    def _explained(self, error: Exception) -> Exception:
        if self._first_failure and isinstance(error, OutOfTurnError):
            error.__cause__ = self._first_failure
        return error

    def _check_process(self) -> None:
        """A child would wait for its parent's outcomes for ever, and send the rest a second time."""
        if self.is_inherited():
            raise forked()


class OutcomeIterator(Generic[_T]):
    """The outcomes of `send_many` or `call_many`."""

    def __init__(self, transactions: _List, on_drop: Callable[[_List], None]) -> None:
        """Only for the library."""
        self._list = transactions
        self._on_drop = on_drop

    def __iter__(self) -> "OutcomeIterator[_T]":
        return self

    def __next__(self) -> _T:
        outcome: _T = self._list.read()
        return outcome

    def close(self) -> None:
        """Gives up the transactions that a generator has not had sent yet. Those in flight go on."""
        self._list.give_up_unsent()

    def __del__(self, is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:
        # At the very end, modules may be gone. The exit handler has settled all lists by then.
        if not is_finalizing():
            self._on_drop(self._list)


class Lists:
    """The lists of one client. Threads, signal handlers and finalizers use it at any time, so it has no lock."""

    def __init__(self, *, is_client_in_order: bool) -> None:
        self._is_client_in_order = is_client_in_order
        self._lanes: list[_native.Client] = []
        self._free_lanes: deque[_native.Client] = deque()
        self._borrowers: dict[_List, _native.Client] = {}
        # What the client had seen when each lane last got its token.
        self._seen_by_lane: dict[_native.Client, str | None] = {}
        # The lists whose iterator the program has, and those whose iterator it has dropped.
        self._held: dict[_List, None] = {}
        self._dropped: dict[_List, None] = {}
        # The first failure that was not read, by the id of its process, until it is raised.
        self._unread: dict[int, BaseException] = {}

    def lanes(self) -> list[_native.Client]:
        """All lanes that were opened."""
        return self._lanes.copy()

    def send(
        self, client: _native.Client, transactions: Transactions, wait_for: WaitFor, in_order: bool
    ) -> OutcomeIterator[Any]:
        """Begins a list, and sends all of it if it has a length."""
        # A closed client must raise now, because it has no later call that could.
        client.instance()
        for earlier in list(self._dropped):
            self._retire_if_done(earlier)
        if failure := self._take_unread():
            raise unread(failure, "this list was not sent, because an earlier one has failed")
        source = iter(transactions)
        needs_lane = in_order and not self._is_client_in_order
        sender = self._borrow_lane(client) if needs_lane else client
        new = _List(
            client,
            sender,
            source,
            wait_for,
            in_order=in_order or self._is_client_in_order,
            first_token=lambda: self._token_for(sender, client) if needs_lane else None,
        )
        if needs_lane:
            self._borrowers[new] = sender
        self._held[new] = None
        outcomes: OutcomeIterator[Any] = OutcomeIterator(new, self._on_drop)
        if isinstance(transactions, Sized):
            new.send_all()
        return outcomes

    def settle(self, wait: float) -> OrdainError | None:
        """For closing: ends all lists, waits so long for what is in flight, and returns the first unread failure."""
        own = [it for it in [*self._dropped, *self._held] if not it.is_inherited()]
        for each in own:
            each.leave()
        deadline = time.monotonic() + wait
        for each in own:
            each.wait(deadline)
            self._note_unread(each)
        failure = self._take_unread()
        return unread(failure, "a list of transactions has failed") if failure else None

    def _token_for(self, lane: _native.Client, client: _native.Client) -> str | None:
        """With the client's token, a lane fails if the cluster has lost transactions that only the client has seen."""
        if lane in self._seen_by_lane and self._seen_by_lane[lane] == client._last_token():
            # The client has seen nothing new, and the lane's own lists may have made its token too old.
            return None
        token = client.retry_token()
        self._seen_by_lane[lane] = client._last_token()
        return token

    def _on_drop(self, dropped: _List) -> None:
        dropped.is_dropped = True
        self._dropped[dropped] = None
        del self._held[dropped]
        try:
            dropped.leave()
        except BaseException as interruption:  # noqa: BLE001 - A finalizer cannot raise, not even Ctrl-C.
            self._unread.setdefault(os.getpid(), interruption)
        self._retire_if_done(dropped)

    def _retire_if_done(self, dropped: _List) -> None:
        if not dropped.is_inherited():
            dropped.wait(deadline=0)
            if not dropped.is_done():
                return
            self._note_unread(dropped)
            dropped.free_channel()
        self._dropped.pop(dropped, None)
        self._free_lane_of(dropped)

    def _note_unread(self, each: _List) -> None:
        if failure := each.take_unread_failure():
            _log.warning("a list of transactions has failed, and its outcomes were not read: %s", failure)
            self._unread.setdefault(os.getpid(), failure)

    def _take_unread(self) -> Exception | None:
        """Raises an interruption, such as `KeyboardInterrupt`, as it is."""
        failure = self._unread.pop(os.getpid(), None)
        if failure is None or isinstance(failure, Exception):
            return failure
        raise failure

    def _free_lane_of(self, each: _List) -> None:
        if lane := self._borrowers.pop(each, None):
            self._free_lanes.append(lane)

    def _borrow_lane(self, client: _native.Client) -> _native.Client:
        # The program may keep the outcomes of any number of finished lists.
        for borrower in list(self._borrowers):
            if borrower.is_done():
                self._free_lane_of(borrower)
        lane = self._take_idle_lane()
        if lane is None:
            lane = client._open_lane()
            self._lanes.append(lane)
        lane.resume()
        client._pass_tokens_to(lane, None)
        return lane

    def _take_idle_lane(self) -> _native.Client | None:
        """An interrupted list leaves requests in its lane, whose failure would also fail the next list."""
        for _ in range(len(self._free_lanes)):
            try:
                lane = self._free_lanes.popleft()
            except IndexError:
                # Other threads have taken the rest.
                return None
            if lane._is_idle():
                return lane
            self._free_lanes.append(lane)
        return None
