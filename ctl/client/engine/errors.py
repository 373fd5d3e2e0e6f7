"""Errors of the ``container`` commands, worded as in docker."""

from collections.abc import Iterator
from contextlib import contextmanager

from knarr.ctl.lib.errors import CtlError


class DaemonError(CtlError):
    """An error response from the Docker API, with the HTTP code in ``status``.

    The message is the text that docker prints after "Error response from daemon:".
    """

    def __init__(self, text: str, code: int | None = None, status: int = 0) -> None:
        super().__init__(text)
        self.code = code
        self.status = status


@contextmanager
def errors_about(subject: str) -> Iterator[None]:
    """Prefix any DaemonError raised in the block with ``subject``, such as the name of a Compose service."""
    try:
        yield
    except DaemonError as err:
        raise DaemonError(f"{subject}: {err}", err.code, err.status) from err
