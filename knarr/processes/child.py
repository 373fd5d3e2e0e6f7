"""Starts and stops other programs. This module needs only POSIX, and ``subprocesses.py`` adapts it to asyncio.

No Python code may run between fork and exec, because the child is then a copy of a process whose other threads stopped
at an arbitrary point. That rules out ``preexec_fn``, and also asyncio's subprocesses, which run such code under uvloop.
"""

import os
import signal
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, suppress
from subprocess import DEVNULL, PIPE
from typing import IO, Any, Protocol

from knarr.concurrency.backoff import Backoff
from knarr.installation import portable
from knarr.linux import procfs

Command = Sequence[str | os.PathLike[str]]

KILL_TIMEOUT_S = 10.0
"""How long to wait after SIGKILL. A process that is blocked in the kernel, for example by NFS, may never exit."""
_POLL = Backoff(0.0005, 0.01)
_WATCHDOG = 'read -r group && { read -r _; kill -s KILL -- "-$group"; }'
"""A shell script that reads the ID of a process group, and kills that group when its input is closed."""


class Stoppable(Protocol):
    """A process or a process group that :func:`stop` can stop."""

    @property
    def pid(self) -> int:
        """The ID of the process, or of the group's leader."""

    def alive(self) -> bool:
        """Return whether the process, or any process in the group, is still running. A zombie counts as exited."""

    def send_signal(self, number: int, /) -> None:
        """Send a signal. It is not an error if the receiver has exited."""


def stop(target: Stoppable, grace_s: float = 0) -> bool:
    """Send SIGTERM, send SIGKILL after ``grace_s`` seconds, and wait for the exit. Return False if SIGKILL was sent.

    Without a grace period, SIGKILL is sent at once.
    """
    was_killed = False
    for number, timeout_s in send_stop_signals(target, grace_s):
        was_killed = number == signal.SIGKILL
        deadline = time.monotonic() + timeout_s
        delays = _POLL.delays()
        while target.alive() and time.monotonic() < deadline:
            time.sleep(next(delays))
    return not was_killed


def send_stop_signals(target: Stoppable, grace_s: float) -> Iterator[tuple[int, float]]:
    """Send the signals of :func:`stop`. After each one, yield its number and how long the caller should wait."""
    for number, timeout_s in ((signal.SIGTERM, grace_s), (signal.SIGKILL, KILL_TIMEOUT_S)):
        if timeout_s and target.alive():
            target.send_signal(number)
            yield number, timeout_s


class Child(subprocess.Popen[Any]):
    """A child process, which is started with the arguments of ``Popen``. Starting it raises OSError on failure.

    At the end of the block, ``with Child(...)`` waits for the process, and ``with closing(Child(...))`` kills it.
    """

    def __init__(self, command: Command, **options: Any) -> None:
        super().__init__(command, preexec_fn=None, **options)  # this makes a caller's preexec_fn a TypeError

    def alive(self) -> bool:
        """Return whether the process is still running, and reap it otherwise."""
        return self.poll() is None

    def close(self) -> None:
        """Kill the process if it is still running, wait for it, and close its pipes."""
        with self:
            stop(self)


def start_daemon(command: Command, log: IO[bytes], **options: Any) -> Child:
    """Start a program that may outlive this process and its terminal, with its output in ``log``. Raises OSError."""
    return Child(command, stdin=DEVNULL, stdout=log, stderr=log, cwd="/", start_new_session=True, **options)


class ProcessGroup:
    """All processes in the group that the process ``pid`` leads, or led until it exited."""

    def __init__(self, pid: int) -> None:
        self.pid = pid

    def alive(self) -> bool:
        """Return whether any member is still running. Outside Linux, a zombie may count as running."""
        try:
            os.killpg(self.pid, 0)
        except ProcessLookupError, PermissionError:
            return False
        # Signal 0 also finds zombies, which the init process of a container may never reap.
        return not portable.LINUX or any(map(self._is_running_member, procfs.pids()))

    def _is_running_member(self, pid: int) -> bool:
        with suppress(OSError):
            return os.getpgid(pid) == self.pid and not portable.has_exited(pid)
        return False

    def send_signal(self, number: int) -> None:
        """Send a signal to all members that this process is allowed to signal."""
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(self.pid, number)


class ChildGroup(ProcessGroup):
    """A program and its descendants, which must not outlive this process, even if this process is killed.

    The program is ``leader``. It runs in a new session, so it cannot open the terminal, and does not receive Ctrl-C.
    The owner must call :meth:`close` soon after it has reaped the leader, because the group's ID can then be reused.
    """

    def __init__(self, command: Command, **options: Any) -> None:
        """Start a program with the ``options`` of ``Popen``. Raises OSError."""
        with ExitStack() as stack:
            script = ["/bin/sh", "-c", _WATCHDOG]
            watchdog = Child(script, stdin=PIPE, stdout=DEVNULL, stderr=DEVNULL, cwd="/", start_new_session=True)
            stack.enter_context(closing(watchdog))
            self.leader = stack.enter_context(closing(Child(command, start_new_session=True, **options)))
            super().__init__(self.leader.pid)
            stack.callback(stop, self)
            assert watchdog.stdin is not None
            os.write(watchdog.stdin.fileno(), b"%d\n" % self.pid)
            self._cleanup = stack.pop_all()

    def alive(self) -> bool:
        """Return whether any member is still running. On Linux, this does not reap the leader."""
        if not portable.LINUX:
            self.leader.poll()
        return super().alive()

    def close(self, grace_s: float = 0) -> None:
        """Stop all members as :func:`stop` does, and close the leader's pipes. An interrupt ends the grace period."""
        with self._cleanup:
            stop(self, grace_s)
