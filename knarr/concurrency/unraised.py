"""Logs the errors of concurrent work that no caller will see, because only one exception can be raised."""

import logging
from asyncio import CancelledError
from collections.abc import Iterable, Sequence

log = logging.getLogger(__name__)

INTERRUPTIONS = (CancelledError, GeneratorExit, KeyboardInterrupt, SystemExit)
EXPECTED_CLASSES = (OSError, EOFError, UnicodeError)
EXPECTED_PACKAGES = ("knarr", "grpc", "aiohttp")
"""The packages whose own exception classes describe failed operations or bad input, rather than bugs."""


def leaves(error: BaseException) -> list[BaseException]:
    """Flatten an exception or a nested exception group into a list."""
    if isinstance(error, BaseExceptionGroup):
        return [leaf for inner in error.exceptions for leaf in leaves(inner)]
    return [error]


def pick_first(errors: Sequence[BaseException]) -> BaseException:
    """Return the first error for the caller to raise, and log the others."""
    log_unraised(errors, raised=errors[0])
    return errors[0]


def log_unraised(errors: Iterable[BaseException], raised: BaseException | None = None) -> None:
    """Log each of ``errors``, except for ``raised``, which the caller raises, and the cause of ``raised``.

    A bug is logged as an error with its traceback. An expected failure, such as a lost connection, gets one line at the
    level INFO, which appears in a component's log but not on the terminal of a ``ctl`` user.
    """
    seen = [*leaves(raised), raised.__cause__] if raised else []
    seen_texts = set(map(repr, seen))  # concurrent calls often fail for the same reason
    for error in (leaf for group in errors for leaf in leaves(group)):
        if error in seen or isinstance(error, INTERRUPTIONS):
            continue
        if not _is_expected(error):
            log.error("a task failed unexpectedly, and no caller receives its error", exc_info=error)
        elif repr(error) not in seen_texts:
            log.info("a task failed, and no caller receives its error", extra={"cause": repr(error)})
        seen.append(error)
        seen_texts.add(repr(error))


def _is_expected(error: BaseException) -> bool:
    if not isinstance(error, Exception):  # such as the store's InvariantBroken
        return False
    package = type(error).__module__.partition(".")[0]
    return isinstance(error, EXPECTED_CLASSES) or package in EXPECTED_PACKAGES
