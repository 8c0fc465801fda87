"""Describes exceptions for the native library, which decides whose fault they are."""

import inspect
import signal
import traceback
from collections.abc import Iterator
from types import CodeType
from typing import NamedTuple, TypeVar

from ._errors import Declined

# How deep the causes of an exception are searched.
_CAUSES_MAX = 100
# The signals by which a program is told to end. A timer's signal may only be meant to end one call.
_ENDING_SIGNALS = ("SIGABRT", "SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM", "SIGUSR1", "SIGUSR2")
_Error = TypeVar("_Error", bound=Exception)


class SqlCause(NamedTuple):
    state: str
    routine: str


class SqliteCause(NamedTuple):
    code: int
    message: str


class SystemCause(NamedTuple):
    strerror: str


class DeclinedCause(NamedTuple):
    decline: str


Cause = SqlCause | SqliteCause | SystemCause | DeclinedCause


class Description(NamedTuple):
    # Empty for a refusal, whose text the caller may read.
    class_name: str
    text: str
    causes: list[Cause]


def as_text(value: object) -> str:
    if value is None:
        return ""
    # psycopg gives bytes if the database's encoding is SQL_ASCII, and so may SQLite's `text_factory`.
    if isinstance(value, (bytes, bytearray)):
        return value.decode(errors="replace")
    return str(value).encode(errors="backslashreplace").decode()


def refusal(error: _Error) -> _Error:
    """Marks an error of the library's own. It has none of the user's data, so the caller may read it."""
    vars(error)["_is_ordain_refusal"] = True
    return error


def describe(error: BaseException, outer: BaseException | None) -> Description:
    """`outer` is where the chain of exceptions ends."""
    if "_is_ordain_refusal" in vars(error):
        return Description("", as_text(error), [])
    kind = type(error)
    name = (
        kind.__qualname__ if kind.__module__ in ("builtins", "__main__") else f"{kind.__module__}.{kind.__qualname__}"
    )
    text = as_text("".join(traceback.format_exception_only(error)).strip())
    return Description(as_text(name), text, list(_causes(error, outer)))


def _causes(error: BaseException | None, outer: BaseException | None) -> Iterator[Cause]:
    """The errors of the database or the system in a chain of exceptions."""
    if isinstance(error, Declined):
        yield DeclinedCause(as_text(error))
    for _ in range(_CAUSES_MAX):
        if error is None or error is outer:
            return
        state = getattr(error, "sqlstate", None) or getattr(error, "pgcode", None)
        if state:
            routine = getattr(getattr(error, "diag", None), "source_function", None)
            yield SqlCause(as_text(state), as_text(routine))
        # Python 3.10 gives no code, and a trigger can choose the text of an `IntegrityError`.
        elif type(error).__module__ == "sqlite3" and type(error).__name__ != "IntegrityError":
            yield SqliteCause(getattr(error, "sqlite_errorcode", None) or 0, as_text(error))
        elif isinstance(error, OSError):
            yield SystemCause(as_text(error.strerror))
        error = error.__cause__ or error.__context__


def signal_handlers() -> set[CodeType]:
    """The code of the handlers that may end the program."""
    found = set()
    for name in _ENDING_SIGNALS:
        handler = signal.getsignal(getattr(signal, name))
        # It may also be a `functools.partial`, or an object that can be called.
        handler = getattr(handler, "func", handler)
        if callable(handler):
            function = handler if inspect.isroutine(handler) else type(handler).__call__
            found.add(getattr(function, "__code__", None))
    return {code for code in found if code is not None}


def is_interruption(error: BaseException, earlier_handlers: set[CodeType]) -> bool:
    """Whether it has come from outside to end the program, although it was raised within the function."""
    if isinstance(error, KeyboardInterrupt) or type(error).__name__ == "GreenletExit":
        return True
    if isinstance(error, Declined):
        return False
    # A handler may have removed itself by now.
    handlers = earlier_handlers | signal_handlers()
    return any(frame.f_code in handlers for frame, _ in traceback.walk_tb(error.__traceback__))
