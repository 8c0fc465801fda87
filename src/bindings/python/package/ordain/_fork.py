"""Gives the classes for asyncio a new start in a forked child. The native objects see to themselves."""

import os
import threading
import weakref

_objects: "weakref.WeakSet[PerProcess]" = weakref.WeakSet()
# Freeing the parent's tasks would run their `finally` blocks in the child, and log that they were pending.
_parents_state: list[object] = []
# A fork waits while another thread loads these classes, because the child would wait for that import for ever.
importing = threading.RLock()


class PerProcess:
    """Has an event loop, tasks, locks or threads, which stay the parent's.

    Both processes share the loop's selector, so a child that removed a descriptor there would stall its parent.
    """

    def __init__(self) -> None:
        self._begin()
        _objects.add(self)

    def _begin(self) -> None:
        """Sets the fields of which each process has its own."""
        raise NotImplementedError


def _begin_in_child() -> None:
    for inherited in list(_objects):
        _parents_state.append(vars(inherited).copy())
        inherited._begin()


os.register_at_fork(after_in_child=_begin_in_child)
os.register_at_fork(before=importing.acquire, after_in_parent=importing.release, after_in_child=importing.release)
