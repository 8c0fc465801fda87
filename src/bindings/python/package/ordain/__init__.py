"""Client for Ordain, a fault-tolerant sequencer for distributed transactions. See `docs/develop/languages.md`."""

from ._asyncio import AsyncClient, AsyncReader, AsyncRegistry, AsyncSubscription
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
    StoreError,
    UnavailableError,
)
from ._lists import OutcomeIterator
from ._native import Batch, Outcome, Place, Reply, Transaction, principal
from ._outcomes import AsyncOutcomes, Outcomes
from ._serve import Call, serve
from ._types import START, Backlog, Cursor, Part, Position, Question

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
    "StoreError",
    "Subscription",
    "Transaction",
    "UnavailableError",
    "principal",
    "serve",
]
