"""Runs the programs of hooks and builders on the host, and terminates them when the loop stops."""

import json
import socket
import subprocess
import tempfile
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from knarr.ctl.lib.errors import fail
from knarr.installation.packages import python_command
from knarr.processes.child import Child

TERMINATION_S = 2


class ProcessResult(NamedTuple):
    """A command's exit code and its last line of output."""

    exit_code: int
    last_line: str


class _Reaper:
    """A helper process (``reaper.py``) that runs one command and cleans up the command's child processes."""

    def __init__(
        self, command: Sequence[str], directory: Path | None, environment: Mapping[str, str], stdin: str
    ) -> None:
        self._socket, other_end = socket.socketpair()
        with other_end, tempfile.TemporaryFile() as file:  # a pipe would block if the command does not read it
            file.write(stdin.encode())
            file.seek(0)
            fd = other_end.fileno()
            argv = python_command(["-m", "knarr.ctl.dev.targets.pods.skaffold.reaper", str(fd)])
            self.process = Child(argv, stdin=file, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, pass_fds=[fd])
        request = [command, directory, dict(environment), TERMINATION_S]
        self._socket.sendall(f"{json.dumps(request, default=str)}\n".encode())

    def exit_code(self) -> int:
        """Wait for the command's exit code. Raises OSError if the command could not be started."""
        line = b""
        with suppress(ConnectionError), self._socket.makefile("rb") as replies:
            line = replies.readline()
        reply = json.loads(line or "{}")  # there is no reply if the reaper was stopped first
        if "error" in reply:
            raise OSError(*reply["error"])
        if not reply.get("has_orphans"):
            self.process.wait()
        return int(reply.get("code", self.process.returncode))

    def stop(self) -> None:
        """Stop all processes of the command, and wait for them."""
        self._socket.shutdown(socket.SHUT_WR)
        self.process.wait()

    def close(self) -> None:
        """Stop the command, and close its pipe and socket. No other thread may still be reading from them."""
        with self.process, self._socket:
            self.stop()


class Processes:
    """Runs host commands and terminates them on ``close``. ``run`` may be called from build threads."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._is_closed = False
        self._running: set[_Reaper] = set()
        """The commands that are still running. Each has a thread that reads its output."""
        self._finished: set[_Reaper] = set()
        """The commands that have finished, but may have left processes running in the background."""

    def run(
        self,
        command: Sequence[str],
        directory: Path | None,
        environment: Mapping[str, str],
        log: Callable[[str], object],
        stdin: str = "",
    ) -> ProcessResult:
        """Run a command and log its output. Raises OSError, or CtlError after ``close``."""
        with self._lock:
            if self._is_closed:
                fail(f"{command[0]} was not started, because 'ctl dev' is stopping")
            reaper = _Reaper(command, directory, environment, stdin)
            self._running.add(reaper)
        try:
            text = ""
            for line in reaper.process.stdout or ():
                text = line.decode(errors="replace").rstrip()
                log(text)
            return ProcessResult(reaper.exit_code(), text)
        except BaseException:
            reaper.stop()
            raise
        finally:
            with self._lock:
                self._running.remove(reaper)
                self._finished.add(reaper)
                self._close_exited()

    def close(self) -> None:
        """Stop the running commands and all background processes, and refuse to start further commands."""
        with self._lock:
            self._is_closed = True
            for reaper in self._running | self._finished:
                reaper.stop()
            self._close_exited()

    def _close_exited(self) -> None:
        for reaper in list(self._finished):
            if not reaper.process.alive():
                self._finished.remove(reaper)
                reaper.close()
