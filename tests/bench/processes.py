"""Setup and teardown for benchmarks: processes, network namespaces, free ports and temporary directories."""

import contextlib
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from bench.report import Skip

PYTHON = sys.executable
READY_S = 20.0


def need(*programs: str) -> None:
    """Raise Skip unless all ``programs`` are installed."""
    missing = [program for program in programs if shutil.which(program) is None]
    if missing:
        raise Skip(f"{', '.join(missing)} not installed")


def need_root() -> None:
    """Raise Skip unless we are root."""
    if os.geteuid() != 0:
        raise Skip("needs root")


@contextlib.contextmanager
def folder() -> Iterator[Path]:
    """A temporary directory with a short path, for sockets."""
    with tempfile.TemporaryDirectory(prefix="knarr-bench-", ignore_cleanup_errors=True) as path:
        yield Path(path)


@contextlib.contextmanager
def process(command: Sequence[str], log: Path, env: dict[str, str] | None = None) -> Iterator[subprocess.Popen[bytes]]:
    """Run ``command`` during the block, with output to ``log``. Stops it with SIGTERM, then SIGKILL if necessary."""
    with log.open("ab") as out:
        child = subprocess.Popen(
            command, stdout=out, stderr=out, stdin=subprocess.DEVNULL, env={**os.environ, **(env or {})}
        )
    try:
        yield child
    finally:
        child.send_signal(signal.SIGTERM)
        try:
            child.wait(15)
        except subprocess.TimeoutExpired:
            child.kill()
            child.wait()


@contextlib.contextmanager
def network_namespace() -> Iterator[list[str]]:
    """Create a network namespace with lo up, and yield the command prefix that enters it."""
    keeper = subprocess.Popen(["unshare", "--net", "sleep", "infinity"])
    try:
        current, namespace = Path("/proc/self/ns/net"), Path(f"/proc/{keeper.pid}/ns/net")
        wait_until(lambda: namespace.readlink() != current.readlink(), "the network namespace")
        inside = ["nsenter", f"--net={namespace}", "--"]
        subprocess.run([*inside, "ip", "link", "set", "lo", "up"], check=True)
        yield inside
    finally:
        keeper.kill()
        keeper.wait()


def wait_until(
    condition: object, what: str, child: subprocess.Popen[bytes] | None = None, log: Path | None = None
) -> None:
    """Wait until ``condition()`` is true. Raises Skip on timeout, or if ``child`` exits."""
    deadline = time.monotonic() + READY_S
    while True:
        with contextlib.suppress(OSError):
            if condition():  # type: ignore[operator]
                return
        died = child is not None and child.poll() is not None
        if died or time.monotonic() > deadline:
            tail = log.read_text(errors="replace").strip().splitlines()[-1:] if log is not None and log.exists() else []
            raise Skip(f"{what} did not come up" + (f": {tail[0]}" if tail else ""))
        time.sleep(0.02)


def answers(address: tuple[str, int]) -> bool:
    """Whether a server accepts connections at ``address``."""
    with contextlib.closing(socket.create_connection(address, timeout=1)):
        return True


def free_port() -> int:
    """Return a TCP port on 127.0.0.1 that is currently unused."""
    with contextlib.closing(socket.socket()) as sock:
        sock.bind(("127.0.0.1", 0))
        port: int = sock.getsockname()[1]
        return port


def naming(path: Path) -> dict[int, str]:
    """Return the command lines, by pid, of the processes with ``path`` in their arguments and of their descendants.
    Excludes this process and its short-lived ``ctl`` commands."""
    commands: dict[int, str] = {}
    parents: dict[int, int] = {}
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit() or int(entry.name) == os.getpid():
            continue
        try:
            commands[int(entry.name)] = (entry / "cmdline").read_text().replace("\0", " ").strip()
            parents[int(entry.name)] = int((entry / "stat").read_text().rpartition(")")[2].split()[1])
        except OSError:
            continue  # the process has exited
    pids = {pid for pid, command in commands.items() if str(path) in command and " -m ctl " not in command}
    while more := {pid for pid, parent in parents.items() if parent in pids} - pids:
        pids |= more
    return {pid: commands[pid] for pid in sorted(pids)}
