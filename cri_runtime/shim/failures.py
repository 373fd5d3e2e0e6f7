"""Failures of container setup, which are reported by step, errno and path."""

import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.cri_runtime.shim.messages import Message

EXEC, MAKE_CWD, ENTER_CWD = "exec", "make the working directory", "enter the working directory"
"""The names of the setup steps whose failures clients can distinguish (see ``StartFailure`` in pods.proto).

The names must not change, because running supervisors survive an upgrade.
"""


class Failure(Exception):
    """A step of the container setup failed."""

    def __init__(self, step: str, errno: int, path: str, text: str) -> None:
        super().__init__(f"{step}: {text}" + (f": {path}" if path else ""))
        self.step = step
        self.errno = errno
        self.path = path
        self.text = text

    def to_dict(self) -> Message:
        """Convert the failure to a dict that can be sent to another process."""
        return {"step": self.step, "errno": self.errno, "path": self.path, "text": self.text}

    @staticmethod
    def of(step: str, err: BaseException) -> Failure:
        """Convert ``err``, which aborted ``step``, to a failure."""
        if isinstance(err, Failure):
            return err
        if isinstance(err, OSError):
            return Failure(step, err.errno or 0, str(err.filename or ""), err.strerror or str(err))
        return Failure(step, 0, "", f"{type(err).__name__}: {err}")


def complete_error(error: Message, exit_code: int) -> Message:
    """Fill in the missing errno and text of an error report. The exit code of the failed process is the errno."""
    errno = error.get("errno", exit_code)
    return {**error, "errno": errno, "text": error["text"] or os.strerror(errno)}


class Steps:
    """Tracks the current container setup step, so that an error can say which step failed."""

    def __init__(self) -> None:
        self.current = "begin"
        self._path = ""

    def __call__(self, name: str, path: str = "") -> None:
        """Record the start of a step, and optionally the container path that the step works on."""
        self.current = name
        self._path = path

    def failure(self, err: BaseException) -> Failure:
        """Convert ``err``, which aborted the current step, to a failure."""
        if self._path and isinstance(err, OSError) and err.errno:
            return Failure(self.current, err.errno, self._path, os.strerror(err.errno))
        return Failure.of(self.current, err)
