"""Runs the programs of hooks and builders on the host, and terminates them when the loop stops."""

import subprocess
import tempfile
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

TERMINATION_S = 2


class ProcessResult(NamedTuple):
    """A command's exit code and its last line of output."""

    exit_code: int
    last_line: str


class Processes:
    """Runs host commands and terminates them on ``close``. ``run`` may be called from build threads."""

    def __init__(self) -> None:
        self._running: set[subprocess.Popen[bytes]] = set()

    def run(
        self,
        command: Sequence[str],
        directory: Path | None,
        environment: Mapping[str, str],
        log: Callable[[str], object],
        stdin: str = "",
    ) -> ProcessResult:
        """Run a command and log its output. Raises OSError."""
        text = ""
        with tempfile.TemporaryFile() as file:  # a pipe would block if the command does not read it
            file.write(stdin.encode())
            file.seek(0)
            with subprocess.Popen(
                command,
                cwd=directory,
                env=environment,
                stdin=file,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
            ) as process:
                self._running.add(process)
                for line in process.stdout or ():
                    text = line.decode(errors="replace").rstrip()
                    log(text)
        self._running.discard(process)
        return ProcessResult(process.returncode, text)

    def close(self) -> None:
        """Terminate the commands that are still running."""
        for process in self._running.copy():
            process.terminate()
            with suppress(subprocess.TimeoutExpired):
                process.wait(TERMINATION_S)
