"""Failures of the ``container`` commands, in docker's words."""

from ctl.errors import CtlError


class DaemonError(CtlError):
    """The engine refuses, with the HTTP ``status``. ``str()`` is what docker prints after "Error response from daemon:
    "."""

    def __init__(self, text: str, code: int | None = None, status: int = 0) -> None:
        super().__init__(text)
        self.code, self.status = code, status
