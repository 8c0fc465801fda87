"""The blocking classes. Their calls release the GIL, and end on Ctrl-C. Threads may share them."""

import atexit
import contextlib
import logging
import multiprocessing.util
import sys
import time
import weakref
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING

from . import _fresh, _native
from ._errors import OrdainError
from ._exit import report_at_exit
from ._lists import Lists, OutcomeIterator, Transactions
from ._native import Batch, Outcome, Place, Reply
from ._types import Id, KeyFile, Position, Servers, WaitFor

if TYPE_CHECKING:
    from typing_extensions import Self

# A wait of more seconds than this counts as endless.
_LONG_WAIT = 60
# How long closing a client waits by default, if its timeout is not shorter.
CLOSE_WAIT = 5.0
# How long closing waits for the last acknowledgement.
ACK_WAIT = 2.0
_log = logging.getLogger("ordain")
_open: "weakref.WeakValueDictionary[int, Client | Subscription]" = weakref.WeakValueDictionary()


@atexit.register
def _finish() -> None:
    """Waits for unfinished work. Only objects that fail are closed: later exit handlers may use the others."""
    for unclosed in list(_open.values()):
        unclosed._finish()


def _finish_with_worker(finish: Callable[[], None]) -> None:
    """A forked worker of `multiprocessing` skips `atexit`. Its queues, which may carry the log, end at priority 10."""
    multiprocessing.util.Finalize(None, finish, exitpriority=20)


multiprocessing.util.register_after_fork(_finish, _finish_with_worker)
if multiprocessing.parent_process() is not None:
    _finish_with_worker(_finish)


class _Closing:
    def __enter__(self) -> "Self":
        return self

    def __exit__(self, *raised: object) -> None:
        try:
            self._leave_block()
        except OrdainError as error:
            if not any(raised) or (isinstance(raised[1], SystemExit) and not raised[1].code):
                raise
            # The block's own exception must not be replaced, since the program may be about to catch it.
            _log.warning("%s", error)

    def _leave_block(self) -> None:
        self.close()

    def close(self) -> object:
        raise NotImplementedError


def _first_error(outcomes: Iterable[Outcome]) -> OrdainError | None:
    return next((outcome.error for outcome in outcomes if outcome.error), None)


class Client(_native.Client, _Closing):
    """Has transactions ordered. It retries each for `timeout` seconds, at whichever server answers.

    Threads may share it. When it is closed, a `send` that is blocked in another thread has 1 s to finish, and then
    raises `ClosedError`. Its results can be pickled.
    """

    def __init__(
        self,
        servers: Servers,
        key: KeyFile,
        *,
        timeout: float = 5.0,
        in_flight_max: int = 1024,
        wait: bool = True,
        instance: int | None = None,
        in_order: bool = False,
    ) -> None:
        """Waits for a session, unless `wait` is false. With `instance`, it refuses any other instance of the order.

        With `in_order`, transactions are ordered as they are sent. If one fails, so do all behind it, until `resume`.
        """
        self._lists = Lists(is_client_in_order=in_order)
        self._close_wait = min(timeout, CLOSE_WAIT)
        _open[id(self)] = self

    def __del__(self, is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:
        if is_finalizing():
            # Modules may be gone by now, and the exit handler has done the rest.
            super().close()
            return
        try:
            self._leave_block()
        except OrdainError as error:
            report_at_exit(error)

    def _leave_block(self) -> None:
        """Nobody gets what `close` returns here, so the first failure of an uncollected `submit` is raised."""
        if failure := _first_error(self.close()):
            raise failure

    def close(self, timeout: float | None = None) -> list[Outcome]:
        """Waits for what is in flight: by default for the client's timeout, but at most 5 s. It gives up the rest.

        Returns the outcomes of `submit` that were not collected, and logs a warning if any of them is an error. The end
        of a `with` block raises that error. Both raise the first failure of a `send_many` that was not read.
        """
        wait = self._close_wait if timeout is None else timeout
        deadline = time.monotonic() + wait
        try:
            failure = self._lists.settle(wait)
        finally:
            outcomes = super().close(min(wait, max(0.0, deadline - time.monotonic())))
            for lane in self._lists.lanes():
                lane.close(max(0.0, deadline - time.monotonic()))
        if failure:
            raise failure
        return outcomes

    def _finish(self) -> None:
        if failure := self._lists.settle(self._close_wait):
            report_at_exit(failure)
        for sender in [self, *self._lists.lanes()]:
            if failure := _first_error(sender._wait_for_exit()):
                report_at_exit(failure)

    def order(self, tx: Id, participants: Iterable[int], *, history: int = 0, retry_token: str | None = None) -> Place:
        """Orders a transaction without data. Its place lists `history` predecessors for each participant."""
        return self.send(tx, participants, history=history, retry_token=retry_token)

    def wait_applied(self, participant: int, db: object, *, timeout: float | None = None) -> None:
        """Waits until a replica's database has all calls that were answered before now. It orders no transaction.

        `db` is your own connection to that database, which nothing else may use meanwhile. Read through it afterwards.
        The key must be allowed to read the participant. `timeout` is the client's by default. It does not interrupt a
        query that the database holds up. The wait also covers calls that are ordered and not yet answered, such as one
        that another shard holds up. It never commits or rolls back a transaction of yours.

        The drivers are `sqlite3`, and psycopg 2 and 3; `AsyncClient.wait_applied` also takes async ones. With an ORM,
        pass the connection that the read will use:

        - Django: `django.db.connection`, or `connections[alias]`. Leave `ATOMIC_REQUESTS` off for this database, since
          it begins a transaction before your view.
        - SQLAlchemy: `session.connection().connection` for a `Session`, `connection.connection` for a `Connection`,
          and `await connection.get_raw_connection()` for an `AsyncConnection`, such as `await session.connection()`.

        Objects that the ORM has already loaded are not refreshed. In SQLAlchemy, call `session.expire_all()` for that.

        The driver's own exceptions pass through. The library's errors have these codes:

        - `timeout`: the replica is behind or has never run, or the servers do not answer. The text says which.
        - `invalid_argument`: the database is another participant's, or `db` is in a transaction with a snapshot.
        - `instance_changed`: the database is another cluster's.
        - `beyond_cut`, `rolled_back`, `past_the_end`: the database has calls or votes that the cluster no longer has.
        - `forbidden`: the key may not read the participant.
        """
        _fresh.wait_applied(self, participant, db, timeout)

    def send_many(self, transactions: Transactions, *, in_order: bool = True) -> OutcomeIterator[Outcome]:
        """Sends many transactions with as many in flight as there is room for, and returns their outcomes.

        They are ordered as they are listed, and so are their outcomes. If one fails, those in flight behind it fail
        too, and if any are still unsent, `OutOfTurnError` is raised after the outcomes, with that failure as its
        `__cause__`. With `in_order=False`, they are independent and may get any order, and their outcomes come as they
        end, unless the whole client is `in_order`. An outcome's `user` is its transaction's index.

        A list, or anything else with a length, is sent before this returns. A generator is sent as you read the
        outcomes. If you never begin to read, it is sent when you drop the result or close the client. If you stop
        reading, the rest is not sent, and that counts as a failure unless you call `close` on the result.

        If you have read no failure of a list, the next `send_many` or the client's `close` raises the first one. If a
        transaction is invalid or finds no room in time, or `transactions` raises, that error comes after the outcomes
        of all before it.
        """
        return self._lists.send(self, transactions, WaitFor.PLACE, in_order)

    def call_many(self, transactions: Transactions, *, in_order: bool = True) -> OutcomeIterator[Reply]:
        """Like `send_many`, for calls: each ends once its first participant has given its result."""
        return self._lists.send(self, transactions, WaitFor.RESULT, in_order)


class Subscription(_native.Subscription, _Closing):
    """A participant's transactions after a position or bookmark, without gaps. It outlasts failures of servers."""

    _has_offered_ack = False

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
    ) -> "Self":
        """A `participant` of None reads the whole order. After `silence_limit` seconds without service, waits raise.

        Acknowledgements move the cursor with the name `cursor`, and are an error if it does not exist. Without a
        `position`, reading goes on after the last of them, or from the start if the participant has no cursor. With
        `behind`, only transactions that the standby of that name has stored are returned.
        """
        self = super().__new__(
            cls,
            servers,
            key,
            participant,
            position,
            instance=instance,
            silence_limit=silence_limit,
            cursor=cursor,
            behind=behind,
        )
        _open[id(self)] = self
        return self

    def __del__(self) -> None:
        self._close_unasked(ACK_WAIT)

    def _close_unasked(self, timeout: float) -> None:
        try:
            self.close(timeout)
        except OrdainError as error:
            report_at_exit(error)

    def _finish(self) -> None:
        deadline = time.monotonic() + ACK_WAIT
        # A subscription that is closed already has nothing to finish.
        with contextlib.suppress(OrdainError):
            while self._ack_state() is None and time.monotonic() < deadline:
                time.sleep(0.005)
            if not self._ack_state():
                self._close_unasked(0)

    def next_batch(self, most: int = 1000, *, timeout: float | None = None) -> Batch:
        """The next transactions, as soon as there are any. Empty if none came within `timeout` seconds.

        If the servers lack the acknowledgement of the opening position, one wait of over a minute ends with an empty
        batch. Acknowledge it like any other.
        """
        ends_for_ack = not self._has_offered_ack and (timeout is None or timeout > _LONG_WAIT)
        batch, is_ack_due = self._next_batch(most, timeout, ends_for_ack)
        self._has_offered_ack |= ends_for_ack and is_ack_due
        return batch

    def __iter__(self) -> Iterator[Batch]:
        """Yields batches until the subscription is closed, which raises `ClosedError`."""
        while True:
            yield self.next_batch()


class Registry(_native.Registry, _Closing):
    """Registers participants, whose transactions the servers then keep until they are acknowledged."""


class Reader(_native.Reader, _Closing):
    """Queries the transactions that the servers retain. Their bookmarks are of the whole order."""
