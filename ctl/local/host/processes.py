"""Starts, finds and stops the components' processes. A process is identified by its pid and its start time, because the
kernel reuses pids."""

from __future__ import annotations

import errno
import json
import os
import signal
import subprocess
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from knarr.ctl.local.state.layout import Layout
from knarr.linux import compat, procfs
from knarr.storage.files import replace_file
from knarr.storage.stored_records import from_stored

if TYPE_CHECKING:
    from knarr.ctl.local.state.components import Component

TAIL_LINES = 15
KILL_TIMEOUT_S = 10.0
GROUP_POLL_S = 0.01

ENVIRONMENT = {
    "PYTHONUNBUFFERED": "1",
    # Use two malloc arenas instead of one per thread. A process with many idle threads needs a third less memory.
    "MALLOC_ARENA_MAX": "2",
    # Components never fork, and gRPC's support for fork takes a lock on every event.
    "GRPC_ENABLE_FORK_SUPPORT": "0",
}


@dataclass(frozen=True)
class Process:
    """A process, identified by its pid and its start time in clock ticks since boot."""

    pid: int
    started_ticks: int

    def alive(self) -> bool:
        """Return whether the process is still running. A zombie counts as exited."""
        stat = _stat(self.pid)
        return stat is not None and stat.started_ticks == self.started_ticks and not stat.has_exited

    def uptime_s(self) -> float:
        """Seconds since the process started."""
        up_s, _ = procfs.uptime_s()
        return max(0.0, up_s - self.started_ticks / procfs.TICKS_PER_S)

    def memory_bytes(self) -> int:
        """Return the process's proportional set size (PSS), or 0 if it cannot be read."""
        try:
            return procfs.sizes(self.pid, "smaps_rollup").get("Pss", 0)
        except OSError:
            return 0


def _stat(pid: int) -> procfs.Stat | None:
    try:
        return procfs.Stat(pid)
    except OSError:
        return None


def parent_of(pid: int) -> int:
    """Return the pid of a process's parent, or 0 if the process has exited."""
    return stat.parent if (stat := _stat(pid)) else 0


def identify(pid: int) -> Process | None:
    """Return the running process with this pid, or None if there is none."""
    stat = _stat(pid)
    return Process(pid, stat.started_ticks) if stat and not stat.has_exited else None


def start(component: Component, layout: Layout) -> Started:
    """Start ``component`` in its own session, with its output appended to its log.

    Raises OSError when the program cannot be started.
    """
    with layout.log(component.name).open("ab") as log:
        child = subprocess.Popen(
            component.argv,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            cwd="/",
            env=environment(),
            start_new_session=True,
        )
    process = identify(child.pid) or Process(child.pid, 0)
    wait_for_command_line(process)
    _write_pid(layout.pid_file(component.name), process)
    return Started(component, process, child)


def wait_for_command_line(process: Process) -> None:
    """Return when the command line of a started process can be read, or the process has exited.

    Popen and posix_spawn(3) return while execve(2) still runs, before the kernel has stored the arguments.
    """
    while not command_line(process.pid) and process.alive():
        time.sleep(0)


def environment() -> dict[str, str]:
    """The environment for components: the caller's, without variables that concern only ctl itself.

    Proxy settings and PYTHONPATH stay.
    """
    return {key: value for key, value in os.environ.items() if not key.startswith("KNARR_")} | ENVIRONMENT


class Running(Protocol):
    """A component that was just started."""

    @property
    def component(self) -> Component:
        """The component that was started."""

    @property
    def process(self) -> Process:
        """The component's process."""

    async def wait_for_exit_status(self) -> str:
        """Wait for the component to exit, and describe how it exited."""

    def release(self) -> None:
        """Stop monitoring the component, and leave it running."""


@dataclass(frozen=True)
class Started:
    """A component that this process has started. ``child`` is kept to detect its exit and reap it."""

    component: Component
    process: Process
    child: subprocess.Popen[bytes]

    async def wait_for_exit_status(self) -> str:
        """Wait for the component to exit, and describe how it exited."""
        await wait_for_exit(self.process.pid)
        code = self.child.wait()
        return f"was killed by signal {-code}" if code < 0 else f"exited with code {code}"

    def release(self) -> None:
        """Do nothing, because the component keeps running on its own."""


def _write_pid(path: Path, process: Process) -> None:
    """Write a pid file. Errors are ignored, because the process can also be found by its command line."""
    with suppress(OSError):
        replace_file(path, json.dumps(asdict(process)) + "\n", durable=False)


def find(component: Component, layout: Layout) -> Process | None:
    """Return the component's process, or None if it is not running."""
    return find_all([component], layout).get(component.name)


def find_all(components: Sequence[Component], layout: Layout) -> dict[str, Process]:
    """Return the process of each running component, keyed by component name."""
    found = {item.name: process for item in components if (process := read_pid_file(layout.pid_file(item.name)))}
    # A crash may lose a pid file, so search for the remaining components by command line, in one scan of /proc.
    missing = {tuple(item.argv): item.name for item in components if item.name not in found}
    for pid in procfs.pids() if missing else ():
        name = missing.get(tuple(command_line(pid)))
        if name and name not in found and (process := identify(pid)):
            found[name] = process
            if layout.run.is_dir():
                _write_pid(layout.pid_file(name), process)
    return found


def read_pid_file(path: Path) -> Process | None:
    """The process in a pid file, if it still runs."""
    try:
        process = from_stored(Process, json.loads(path.read_text()))
    except (OSError, ValueError, TypeError):
        return None
    return process if process.alive() else None


def command_line(pid: int) -> Sequence[str]:
    """Return a process's command line, or an empty sequence if it cannot be read."""
    try:
        return procfs.command_line(pid)
    except OSError:
        return []


def variable(pid: int, name: str) -> str:
    """Return a variable from a process's initial environment, or an empty string if it is unset or unreadable."""
    try:
        return procfs.environment(pid).get(name, "")
    except OSError:
        return ""


async def stop(process: Process, grace_s: float, first: signal.Signals = signal.SIGTERM) -> bool:
    """Send the signal ``first``, and SIGKILL after ``grace_s`` seconds. Returns False if SIGKILL was needed."""
    import asyncio  # imported late, because commands such as 'ctl kind load' only need to read a pid file

    for number, timeout_s in ((first, grace_s), (signal.SIGKILL, KILL_TIMEOUT_S)):
        if not _signal(process, number):
            return True
        try:
            async with asyncio.timeout(timeout_s):
                await wait_for_exit(process.pid)
            return number != signal.SIGKILL
        except TimeoutError:
            continue
    return False


def stop_group(group: int, grace_s: float) -> None:
    """Send SIGTERM to a process group, and SIGKILL after ``grace_s`` seconds. Wait until its processes have exited."""
    for number, timeout_s in ((signal.SIGTERM, grace_s), (signal.SIGKILL, KILL_TIMEOUT_S)):
        if not _is_group_running(group):
            return
        with suppress(ProcessLookupError):
            os.killpg(group, number)
        deadline = time.monotonic() + timeout_s
        while _is_group_running(group) and time.monotonic() < deadline:
            time.sleep(GROUP_POLL_S)


def _is_group_running(group: int) -> bool:
    # Sending signal 0 to the group would also find zombies, which the init process of a container may never reap.
    for pid in procfs.pids():
        with suppress(OSError):
            if os.getpgid(pid) == group and identify(pid):
                return True
    return False


def _signal(process: Process, number: signal.Signals) -> bool:
    """Send a signal to the process. Returns False if the process has already exited."""
    try:
        pidfd = compat.pidfd_open(process.pid)
    except ProcessLookupError:
        return False
    try:
        if not process.alive():  # checked after pidfd_open, which keeps the pid from being reused
            return False
        compat.pidfd_send_signal(pidfd, number)
    except ProcessLookupError:
        return False
    finally:
        os.close(pidfd)
    return True


async def wait_for_exit(pid: int) -> None:
    """Return when the process has exited, or if there is none."""
    import asyncio

    try:
        pidfd = compat.pidfd_open(pid)
    except OSError as err:
        if err.errno == errno.ESRCH:
            return
        raise
    loop = asyncio.get_running_loop()
    exited = asyncio.Event()
    loop.add_reader(pidfd, exited.set)
    try:
        await exited.wait()
    finally:
        loop.remove_reader(pidfd)
        os.close(pidfd)


def log_size(path: Path) -> int:
    """Return the size of a log file, or 0 if it cannot be read."""
    try:
        return path.stat().st_size
    except OSError:
        return 0


def log_tail(path: Path, since: int = 0, lines: int = TAIL_LINES) -> list[str]:
    """The last lines of a log, but none before byte ``since``."""
    try:
        with path.open("rb") as file:
            file.seek(since)
            return file.read().decode(errors="replace").splitlines()[-lines:]
    except OSError:
        return []
