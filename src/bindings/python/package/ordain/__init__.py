"""Client for Ordain, a fault-tolerant sequencer for distributed transactions. See `docs/develop/languages.md`."""

from ._asyncio import AsyncClient, AsyncReader, AsyncSubscription
from ._blocking import Client, Reader, Subscription
from ._errors import (
    BackloggedError,
    ClosedError,
    ForbiddenError,
    InstanceChangedError,
    InvalidArgumentError,
    KeyFileError,
    OrdainError,
    OrdainTimeoutError,
    PositionError,
    RefusedError,
    UnavailableError,
)
from ._native import Batch, Outcome, Place, Transaction
from ._types import START, Part, Position

__all__ = [
    "START",
    "AsyncClient",
    "AsyncReader",
    "AsyncSubscription",
    "BackloggedError",
    "Batch",
    "Client",
    "ClosedError",
    "ForbiddenError",
    "InstanceChangedError",
    "InvalidArgumentError",
    "KeyFileError",
    "OrdainError",
    "OrdainTimeoutError",
    "Outcome",
    "Part",
    "Place",
    "Position",
    "PositionError",
    "Reader",
    "RefusedError",
    "Subscription",
    "Transaction",
    "UnavailableError",
]
