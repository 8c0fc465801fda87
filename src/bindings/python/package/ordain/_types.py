"""Plain values."""

from collections.abc import Sequence
from enum import IntEnum
from os import PathLike
from typing import NamedTuple, TypeAlias
from uuid import UUID

Servers: TypeAlias = str | Sequence[str]
KeyFile: TypeAlias = str | PathLike[str]
Data: TypeAlias = bytes | bytearray | memoryview
Id: TypeAlias = str | UUID
"""A transaction's id: the text from `new_id`, or a UUID of your own."""


class WaitFor(IntEnum):
    """What ends a request."""

    PLACE = 0
    RESULT = 1
    ALL_RESULTS = 2


class Position(NamedTuple):
    """How far a participant has come. Both numbers are unsigned, with 64 bits; a bookmark is easier to store."""

    instance: int
    seq: int


START = Position(0, 0)
"""Before the first transaction, of whichever instance the cluster runs."""


class Backlog(NamedTuple):
    """What the servers keep for a registered participant: its transactions after `acked`, up to `last`."""

    id: int
    acked: int
    last: int
    bytes: int
    quota: int
    oldest_ts_ns: int | None


class Cursor(NamedTuple):
    """What the servers keep for one replica of a participant, or with None for one reader of the whole order."""

    participant: int | None
    name: str
    acked: int
    last: int
    bytes: int
    quota: int
    oldest_ts_ns: int | None
    drop_after: float | None


class Question(NamedTuple):
    """Somebody waits for an outcome that is not in memory. Give it again if you have stored it."""

    order: int
    number: int


class Part(NamedTuple):
    """A transaction's number in one participant's sequence. In a place, also its predecessors there, newest first."""

    id: int
    seq: int
    history: tuple[tuple[int, UUID], ...]
