"""The last resort for a failure that no call is left to raise."""

import logging

from . import _native

_log = logging.getLogger("ordain")


def report_at_exit(failure: object) -> None:
    """Logs the failure, and makes the program's exit status 1, so that whoever runs it does not assume success."""
    _log.error("a failure was never raised, because its object was not closed afterwards: %s", failure)
    _native._fail_at_exit()
