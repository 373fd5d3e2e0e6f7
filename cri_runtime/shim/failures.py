"""Failures of container setup, which are reported by step, errno and path."""

import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.cri_runtime.shim.messages import Message

EXEC, MAKE_CWD, ENTER_CWD = "exec", "make the working directory", "enter the working directory"
"""The steps whose failures clients can tell apart (``StartFailure`` in pods.proto). Supervisors outlive an upgrade, so
these names must not change."""


class Failure(Exception):
    """A step failed. Processes send it to each other as a dictionary."""

    def __init__(self, step: str, errno: int, path: str, text: str) -> None:
        super().__init__(f"{step}: {text}" + (f": {path}" if path else ""))
        self.step = step
        self.errno = errno
        self.path = path
        self.text = text

    def to_dict(self) -> "Message":
        """The form that is sent."""
        return {"step": self.step, "errno": self.errno, "path": self.path, "text": self.text}

    @staticmethod
    def of(step: str, err: BaseException) -> "Failure":
        """Convert ``err``, which aborted ``step``, to a failure."""
        if isinstance(err, Failure):
            return err
        if isinstance(err, OSError):
            return Failure(step, err.errno or 0, str(err.filename or ""), err.strerror or str(err))
        return Failure(step, 0, "", f"{type(err).__name__}: {err}")


def complete_error(error: "Message", exit_code: int) -> "Message":
    """Complete a failure that a process reported before it exited: its exit code is the errno."""
    errno = error.get("errno", exit_code)
    return {**error, "errno": errno, "text": error["text"] or os.strerror(errno)}


class Steps:
    """Tracks the current step, so that the code that catches a failure can name it."""

    def __init__(self) -> None:
        self.current = "begin"
        self._path = ""

    def __call__(self, name: str, path: str = "") -> None:
        """Begin step ``name``, which is about ``path`` in the container, if it has one."""
        self.current = name
        self._path = path

    def failure(self, err: BaseException) -> Failure:
        """Convert ``err``, which aborted the current step, to a failure."""
        if self._path and isinstance(err, OSError) and err.errno:
            return Failure(self.current, err.errno, self._path, os.strerror(err.errno))
        return Failure.of(self.current, err)
