"""Runs the programs of hooks and builders on the host, and terminates them when the loop stops."""

import os
import subprocess
import tempfile
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from knarr.ctl.lib.errors import fail
from knarr.processes.child import ChildGroup, stop

TERMINATION_S = 2


class ProcessResult(NamedTuple):
    """A command's exit code and its last line of output."""

    exit_code: int
    last_line: str


class Processes:
    """Runs host commands and terminates them on ``close``. ``run`` may be called from build threads."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._is_closed = False
        self._running: set[ChildGroup] = set()
        """The commands whose output a thread is reading. That thread closes them."""
        self._background = ExitStack()
        """Closes the commands that have finished, but have left processes running in the background."""

    def run(
        self,
        command: Sequence[str],
        directory: Path | None,
        environment: Mapping[str, str],
        log: Callable[[str], object],
        stdin: str = "",
    ) -> ProcessResult:
        """Run a command and log its output. Raises OSError, or CtlError after ``close``."""
        with tempfile.TemporaryFile() as file, self._lock:  # a pipe would block if the command does not read it
            if self._is_closed:
                fail(f"{command[0]} was not started, because 'ctl dev' is stopping")
            file.write(stdin.encode())
            file.seek(0)
            group = ChildGroup(
                command, cwd=directory, env=environment, stdin=file, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
            )
            self._running.add(group)
        try:
            text = ""
            for line in group.leader.stdout or ():
                text = line.decode(errors="replace").rstrip()
                log(text)
            return ProcessResult(_wait_without_reaping(group.pid), text)
        except BaseException:
            stop(group, TERMINATION_S)
            raise
        finally:
            self._finish(group)

    def _finish(self, group: ChildGroup) -> None:
        with self._lock:
            self._running.discard(group)
            if group.alive() and not self._is_closed:
                self._background.callback(group.close, TERMINATION_S)
            else:
                group.close()

    def close(self) -> None:
        """Stop the running commands and all background processes, and refuse to start further commands."""
        with self._lock, self._background:
            self._is_closed = True
            for group in self._running:
                stop(group, TERMINATION_S)


def _wait_without_reaping(pid: int) -> int:
    """Wait for a child's exit code. The zombie that remains keeps the ID of its process group from being reused."""
    status = os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
    assert status is not None
    return status.si_status if status.si_code == os.CLD_EXITED else -status.si_status
