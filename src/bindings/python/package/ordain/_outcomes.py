"""What participants make of transactions. See `docs/develop/outcomes.md`."""

from collections.abc import Iterable, Iterator

from . import _native
from ._blocking import _Closing
from ._types import Data, Question


class Outcomes(_native.Outcomes, _Closing):
    """Waits for the outcomes of transactions. With a participant, it also gives that one's. Threads may share it."""

    def give_all(self, outcomes: Iterable[tuple[str, Data]], *, number: int = 0) -> None:
        """Gives an outcome for each ticket. They share datagrams. Those before an invalid one are given."""
        try:
            for ticket, outcome in outcomes:
                self._queue(ticket, outcome, number)
        finally:
            self._flush()

    def questions(self) -> Iterator[Question]:
        """Yields what `next_question` returns, until closing raises `ClosedError`."""
        return iter(self.next_question, None)
