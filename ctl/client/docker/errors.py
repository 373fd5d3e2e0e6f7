"""Errors of the ``container`` commands, worded as in docker."""

from knarr.ctl.lib.errors import CtlError


class DaemonError(CtlError):
    """An error response with the HTTP ``status``. ``str()`` is what docker prints after "Error response from
    daemon: "."""

    def __init__(self, text: str, code: int | None = None, status: int = 0) -> None:
        super().__init__(text)
        self.code = code
        self.status = status
