"""Client for Ordain, a fault-tolerant sequencer for distributed transactions. See `docs/develop/languages.md`."""

from typing import TYPE_CHECKING

from ._blocking import Client, Reader, Registry, Subscription
from ._errors import (
    BackloggedError,
    ClosedError,
    Declined,
    DeclinedError,
    FailedError,
    ForbiddenError,
    HistoryLostError,
    InstanceChangedError,
    InvalidArgumentError,
    KeyFileError,
    OrdainError,
    OrdainTimeoutError,
    OutOfTurnError,
    PositionError,
    RefusedError,
    ShardUnavailableError,
    StoreError,
    UnavailableError,
)
from ._fork import importing as _importing
from ._lists import OutcomeIterator
from ._native import Batch, Outcome, Place, Reply, Transaction, principal
from ._outcomes import Outcomes
from ._serve import Call, serve
from ._types import START, Backlog, Cursor, Part, Position, Question

if TYPE_CHECKING:
    from ._async_outcomes import AsyncOutcomes
    from ._asyncio import AsyncClient, AsyncReader, AsyncRegistry, AsyncSubscription
else:

    def __getattr__(name: str) -> object:
        # Only the classes for asyncio are missing. Importing asyncio takes longer than all the rest.
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        with _importing:
            from . import _async_outcomes, _asyncio

        found = globals()[name] = getattr(_async_outcomes if name == "AsyncOutcomes" else _asyncio, name)
        return found

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})


__all__ = [
    "START",
    "AsyncClient",
    "AsyncOutcomes",
    "AsyncReader",
    "AsyncRegistry",
    "AsyncSubscription",
    "Backlog",
    "BackloggedError",
    "Batch",
    "Call",
    "Client",
    "ClosedError",
    "Cursor",
    "Declined",
    "DeclinedError",
    "FailedError",
    "ForbiddenError",
    "HistoryLostError",
    "InstanceChangedError",
    "InvalidArgumentError",
    "KeyFileError",
    "OrdainError",
    "OrdainTimeoutError",
    "OutOfTurnError",
    "Outcome",
    "OutcomeIterator",
    "Outcomes",
    "Part",
    "Place",
    "Position",
    "PositionError",
    "Question",
    "Reader",
    "RefusedError",
    "Registry",
    "Reply",
    "ShardUnavailableError",
    "StoreError",
    "Subscription",
    "Transaction",
    "UnavailableError",
    "principal",
    "serve",
]
