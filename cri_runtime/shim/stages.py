"""How a failure on the way into a container is reported: by step, errno and path."""

import os


class Failure(Exception):
    """A step failed. Processes send it to each other as a dictionary."""

    def __init__(self, step: str, errno: int, path: str, text: str) -> None:
        super().__init__(f"{step}: {text}" + (f": {path}" if path else ""))
        self.step, self.errno, self.path, self.text = step, errno, path, text

    def to_dict(self) -> dict:
        """The form that is sent."""
        return {"step": self.step, "errno": self.errno, "path": self.path, "text": self.text}

    @staticmethod
    def of(step: str, err: BaseException) -> "Failure":
        """The failure that ``err`` means when it ended ``step``."""
        if isinstance(err, Failure):
            return err
        if isinstance(err, OSError):
            return Failure(step, err.errno or 0, str(err.filename or ""), err.strerror or str(err))
        return Failure(step, 0, "", f"{type(err).__name__}: {err}")


def whole(error: dict, exit_code: int) -> dict:
    """Complete a failure that a process reported before it ended: its exit code is the errno."""
    errno = error.get("errno", exit_code)
    return {**error, "errno": errno, "text": error["text"] or os.strerror(errno)}


class Steps:
    """Remembers the current step, so that whoever catches a failure can name it."""

    def __init__(self) -> None:
        self.current, self._path = "begin", ""

    def __call__(self, name: str, path: str = "") -> None:
        """Begin step ``name``, which is about ``path`` in the container, if it has one."""
        self.current, self._path = name, path

    def failure(self, err: BaseException) -> Failure:
        """The failure that ``err`` means when it ended the current step."""
        if self._path and isinstance(err, OSError) and err.errno:
            return Failure(self.current, err.errno, self._path, os.strerror(err.errno))
        return Failure.of(self.current, err)
