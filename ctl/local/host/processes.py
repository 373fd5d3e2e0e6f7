"""Starts and finds the components' processes.

A process is identified by its pid and its start time, because the kernel reuses pids.
"""

import json
import os
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from knarr.ctl.local.state.isolation import current_isolation
from knarr.ctl.local.state.layout import Layout
from knarr.linux import compat, procfs
from knarr.processes.child import Child, start_daemon
from knarr.processes.proxy_variables import BACKGROUND_VARIABLE
from knarr.storage.files import replace_file
from knarr.storage.stored_records import from_stored
lazy from knarr.processes.subprocesses import wait_for_exit

if TYPE_CHECKING:
    from knarr.ctl.local.state.components import Component

TAIL_LINES = 15

ENVIRONMENT = {
    BACKGROUND_VARIABLE: "1",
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

    def send_signal(self, number: int) -> None:
        """Send a signal to the process, unless it has exited."""
        with suppress(ProcessLookupError):
            pidfd = compat.pidfd_open(self.pid)
            try:
                if self.alive():  # checked after pidfd_open, so that the signal cannot reach a later owner of the pid
                    compat.pidfd_send_signal(pidfd, number)
            finally:
                os.close(pidfd)

    def uptime_s(self) -> float:
        """Seconds since the process started."""
        up_s, _ = procfs.uptime_s()
        return max(0.0, up_s - self.started_ticks / procfs.TICKS_PER_S)

    def memory_bytes(self) -> int:
        """Return the process's proportional set size (PSS), or 0 if it cannot be read. gVisor has only the RSS."""
        file, field = ("status", "VmRSS") if compat.IS_GVISOR else ("smaps_rollup", "Pss")
        try:
            return procfs.sizes(self.pid, file).get(field, 0)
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
        child = start_daemon(component.argv, log, env=environment())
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
    """Return the environment for components, which is ctl's own without the variables that concern only ctl.

    Proxy settings and PYTHONPATH are kept.
    """
    kept = {key: value for key, value in os.environ.items() if not key.startswith("KNARR_")}
    return kept | current_isolation().variables() | ENVIRONMENT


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
    child: Child

    async def wait_for_exit_status(self) -> str:
        """Wait for the component to exit, and describe how it exited."""
        code = await wait_for_exit(self.child)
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
        if name and name not in found and (process := identify(pid)) and _uses_state_dir(pid, layout):
            found[name] = process
            if layout.run.is_dir():
                _write_pid(layout.pid_file(name), process)
    return found


def _uses_state_dir(pid: int, layout: Layout) -> bool:
    """Return whether process ``pid`` sees the same directory at the state directory's path as this process does.

    Comparing command lines is not enough, because another cluster inside a container can use the same paths.
    """
    path = layout.state_dir.resolve()
    try:
        return path.samefile(f"/proc/{pid}/root{path}")
    except OSError:
        return False


def read_pid_file(path: Path) -> Process | None:
    """Return the process that a pid file identifies, or None if that process is no longer running."""
    try:
        process = from_stored(Process, json.loads(path.read_text()))
    except OSError, ValueError, TypeError:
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


def log_size(path: Path) -> int:
    """Return the size of a log file, or 0 if it cannot be read."""
    try:
        return path.stat().st_size
    except OSError:
        return 0


def log_tail(path: Path, since: int = 0, lines: int = TAIL_LINES) -> list[str]:
    """Return the last lines of a log file, ignoring everything before the byte offset ``since``."""
    try:
        with path.open("rb") as file:
            file.seek(since)
            return file.read().decode(errors="replace").splitlines()[-lines:]
    except OSError:
        return []
