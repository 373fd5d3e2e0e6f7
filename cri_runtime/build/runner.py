"""The interface by which a build runs commands. The builder does not depend on how processes are isolated."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from knarr.cri_runtime.build.mounts import MountSource
from knarr.cri_runtime.build.state import RunCommand
from knarr.cri_runtime.session import Session

Output = Callable[[str, bool], None]
"""Called with each line that the command writes, and whether it went to stderr."""


class Shell(Session, Protocol):
    """An interactive shell for debugging a failed RUN command."""

    async def closed(self) -> None:
        """Wait until the shell is closed."""


OpenShell = Callable[[], Awaitable[Shell]]
"""Starts a shell with the root, mounts, environment, directory and user of the command. Raises RunError."""


@dataclass(frozen=True)
class RunResult:
    """The result of a command that has exited."""

    exit_code: int
    upper: Path
    """The overlay's upper directory, which holds the command's changes until the ``Runner.run`` context exits."""
    shell: OpenShell | None = None
    """A function that opens a debug shell while the ``Runner.run`` context is active, or None if unsupported."""
    changed_network_files: Sequence[str] = ()
    """The network files (/etc/hosts, /etc/resolv.conf) that the command modified. BuildKit makes them read-only."""


class RunError(Exception):
    """A command could not be started. The message has the reason."""


class Runner(Protocol):
    """Runs commands in containers."""

    def run(
        self, command: RunCommand, lower: Sequence[Path], output: Output, mounts: Sequence[MountSource] = ()
    ) -> AbstractAsyncContextManager[RunResult]:
        """Run a command to completion in the layers ``lower`` (topmost first). Canceling kills it.

        Raises RunError, OSError.
        """
