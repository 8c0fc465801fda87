"""The exceptions. `docs/develop/languages.md` lists their numbers."""

from collections.abc import Iterable


class OrdainError(Exception):
    """Any failure of the client. Its text says what to do, and `name` is the code that the manual uses for it."""

    code: int = 0
    """A number that never changes."""
    name: str = ""
    """The name of that number, such as `timeout`."""
    may_have_place: bool = False
    """The transaction may be ordered despite the error: neither commit nor abort it."""
    retry: bool = False
    """The same call may succeed later. Retry a transaction with the same id, participants and data."""
    participant: int | None = None
    """The participant whose backlog is full, or too small for the data; None if that is the whole order's. For
    `DeclinedError`, the shard whose function has declined the call; None if that is not known. For
    `ShardUnavailableError`, the shard that was down."""
    cut: int | None = None
    """After a restore, the last order number that it has kept."""
    instance: int | None = None
    """The instance that the cluster runs, if that is the reason."""
    order: int | None = None
    """After a rollback, the order number of a transaction that is lost."""
    oldest: int | None = None
    """For a position past retention, the oldest number that the servers have."""
    last: int | None = None
    """For a position beyond the end, the last number of the sequence."""
    retry_after_ns: int | None = None
    """For overloaded servers, how long to wait."""


class InvalidArgumentError(OrdainError, ValueError):
    """An argument is invalid, or the data is too long."""


class KeyFileError(OrdainError):
    """The key file cannot be read, or is not a client's key."""


class ClosedError(OrdainError):
    """The object is closed, or belongs to the process that this one was forked from."""


class OrdainTimeoutError(OrdainError, TimeoutError):
    """No answer came in time. The transaction may still take effect, so retry it with the same id."""


class UnavailableError(OrdainError):
    """The servers are unreachable, overloaded or without a quorum, so nothing was ordered. Or a shard is down."""


class RefusedError(OrdainError):
    """The servers refused the request."""


class BackloggedError(RefusedError):
    """A registered participant has no quota left."""


class ForbiddenError(RefusedError):
    """The key may not do this."""


class OutOfTurnError(RefusedError):
    """An earlier transaction of this list has failed, or of a client that is `in_order`, which then needs `resume`."""


class InstanceChangedError(OrdainError):
    """The cluster runs another instance of the order."""


class HistoryLostError(InstanceChangedError):
    """The cluster was restored or rolled back, and lacks transactions that this client may know of."""


class PositionError(OrdainError):
    """The position is past retention or beyond the end, a subscription's cursor is missing, or a result has expired."""


class FailedError(OrdainError):
    """The participant has failed to apply the transaction, for the reason in the text. A retry gets the same answer."""


class DeclinedError(FailedError):
    """The service has declined the call. `str(error)` is exactly the text that its function gave to `Declined`.

    `participant` is the shard that has declined it.
    """


class ShardUnavailableError(FailedError, UnavailableError):
    """The call was abandoned because the shard `participant` was down. Its `name` is `unavailable`.

    Nothing was applied. A retry gets the same answer, so a new attempt needs a new id.
    """


class Declined(Exception):
    """A service's function raises this to say no. The call is undone, and its caller gets `DeclinedError` at once.

    Its text has up to 1,000 bytes; the rest is cut off. Every replica must decline the same calls with the same text.
    """


class StoreError(OrdainError):
    """A replica has stopped for a fault of its own, as of its database. Fix that, and start it again."""


_CLASSES: dict[str, type[OrdainError]] = {
    **dict.fromkeys(["invalid_argument", "data_too_long"], InvalidArgumentError),
    "key": KeyFileError,
    **dict.fromkeys(["closed", "forked"], ClosedError),
    "timeout": OrdainTimeoutError,
    **dict.fromkeys(["unreachable", "unavailable", "overloaded"], UnavailableError),
    **dict.fromkeys(["sessions_full", "participants_full", "unsupported", "tx_differs", "refused"], RefusedError),
    "backlogged": BackloggedError,
    "forbidden": ForbiddenError,
    "out_of_turn": OutOfTurnError,
    "instance_changed": InstanceChangedError,
    **dict.fromkeys(["beyond_cut", "rolled_back"], HistoryLostError),
    **dict.fromkeys(["gone", "past_the_end"], PositionError),
    "failed": FailedError,
    "declined": DeclinedError,
    "store": StoreError,
}


def make(
    code: int,
    name: str,
    text: str,
    may_have_place: bool,
    retry: bool,
    participant: int | None,
    facts: Iterable[tuple[str, int]] = (),
) -> OrdainError:
    """The exception for an error of the native module."""
    names_shard = name == "unavailable" and participant is not None
    error = ShardUnavailableError(text) if names_shard else _CLASSES.get(name, OrdainError)(text)
    error.code = code
    error.name = name
    error.participant = participant
    error.may_have_place = may_have_place
    error.retry = retry
    vars(error).update(facts)
    return error


def closed(may_have_place: bool) -> OrdainError:
    """For a call that was waiting when its object was closed."""
    return make(3, "closed", "this object is closed", may_have_place, False, None)


def forked() -> OrdainError:
    """For a call that was begun in the parent process."""
    return make(4, "forked", "this call started before a fork, so only the parent can continue it", True, False, None)


def given_up(count: int) -> OrdainError:
    """For transactions that were still unfinished when their client was closed."""
    text = (
        f"the client was closed while {count} transactions were unfinished; they may still be ordered, so retry them "
        "with the same ids"
    )
    return make(3, "closed", text, True, False, None)


def left_unsent(index: int) -> OrdainError:
    """For a generator whose outcomes were read only in part."""
    text = (
        f"the transactions from index {index} on were not sent, because the program stopped reading the outcomes of a "
        "generator. Read them all, pass a list, or call close() on the outcomes to give up the rest"
    )
    return make(7, "interrupted", text, False, True, None)


def unread(failure: Exception, preface: str) -> OrdainError:
    """For a failure that a later call raises. Its text must not pass for that call's own failure."""
    text = f"{preface}, and the program has not read that: {failure}"
    if isinstance(failure, OrdainError):
        error = type(failure)(text)
        vars(error).update(vars(failure))
    else:
        error = make(1, "invalid_argument", text, False, False, None)
    error.__cause__ = failure
    return error


def timed_out() -> OrdainError:
    """For a request that is still in flight at its deadline."""
    text = "no answer in time: the transaction may still be ordered, so retry with the same id"
    return make(9, "timeout", text, True, True, None)


def unanswered(*, was_behind: bool) -> OrdainError:
    """For a call of a reader or registry whose time ran out."""
    behind = ". This call spent part of that time waiting behind other calls on this object" if was_behind else ""
    text = (
        f"no answer within the timeout{behind}; a change may still take effect; "
        "check the servers, their addresses and the key"
    )
    return make(10, "unreachable", text, False, True, None)
