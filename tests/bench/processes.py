"""Setup and teardown for benchmarks: processes, network namespaces and temporary directories."""

import contextlib
import os
import re
import resource
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from bench.report import Skip
from support.waiting import until

PYTHON = sys.executable
POLL_S = 0.05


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
def process(
    command: Sequence[str], log: Path, env: dict[str, str] | None = None, kill: bool = False
) -> Iterator[subprocess.Popen[bytes]]:
    """Run ``command`` during the block, with output to ``log``. Stops it with SIGTERM, then SIGKILL if necessary;
    with ``kill``, immediately with SIGKILL."""
    with log.open("ab") as out:
        child = subprocess.Popen(
            command, stdout=out, stderr=out, stdin=subprocess.DEVNULL, env={**os.environ, **(env or {})}
        )
    try:
        yield child
    finally:
        child.send_signal(signal.SIGKILL if kill else signal.SIGTERM)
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
        current = Path("/proc/self/ns/net")
        namespace = Path(f"/proc/{keeper.pid}/ns/net")
        wait_until(lambda: namespace.readlink() != current.readlink(), "the network namespace")
        inside = ["nsenter", f"--net={namespace}", "--"]
        subprocess.run([*inside, "ip", "link", "set", "lo", "up"], check=True)
        yield inside
    finally:
        keeper.kill()
        keeper.wait()


def wait_until(
    condition: Callable[[], object], what: str, child: subprocess.Popen[bytes] | None = None, log: Path | None = None
) -> None:
    """Wait until ``condition()`` is true; an OSError counts as false. Raises Skip on timeout, or if ``child`` exits."""

    def has_exited() -> bool:
        return child is not None and child.poll() is not None

    with contextlib.suppress(AssertionError):
        until(lambda: has_exited() or condition(), what, retry_on=OSError, max_delay_s=POLL_S)
        if not has_exited():
            return
    tail = log.read_text(errors="replace").strip().splitlines()[-1:] if log is not None and log.exists() else []
    raise Skip(f"{what} did not start" + (f": {tail[0]}" if tail else ""))


def is_listening(port: int) -> bool:
    """Whether a server accepts connections at this port of 127.0.0.1."""
    with socket.socket() as sock:
        return sock.connect_ex(("127.0.0.1", port)) == 0


def version(*command: str) -> str:
    """Return the first version number that a command prints."""
    result = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    found = re.search(r"\d+\.\d+(\.\d+)?", result.stdout)
    return found[0] if found else "(unknown version)"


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


def short_name(command: str) -> str:
    """Shorten ``python -m knarr.control kubelet ...`` to ``kubelet``, and ``/bin/etcd --name ...`` to ``etcd``."""
    words = command.split() or ["?"]
    if "-m" in words:
        module, *arguments = words[words.index("-m") + 1 :]
        module = module.removeprefix("knarr.")
        return arguments[0] if module == "control" else module
    scripts = [word.removesuffix("/__main__.py") for word in words if "/" in word and "python" not in Path(word).name]
    return Path(scripts[0] if "python" in words[0] and scripts else words[0]).name


def pss_mib(pid: int, kind: str = "Pss") -> float:
    """Return the proportional set size of a process in MiB, which divides shared pages among their users; 0 if it has
    exited. ``Pss_Anon`` excludes file-backed pages, whose share depends on the other processes on the host."""
    try:
        lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    except FileNotFoundError, ProcessLookupError:
        return 0.0
    return sum(int(line.split()[1]) for line in lines if line.startswith(f"{kind}:")) / 1024


def cpu_s(pid: int) -> float:
    """Return the CPU time of a process and of the children that it has reaped, in seconds; 0 if it has exited."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except FileNotFoundError, ProcessLookupError:
        return 0.0
    return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")


def cpu_s_by_program(path: Path) -> Counter[str]:
    """Return the CPU time of the processes that ``naming`` finds, by their short names."""
    used = Counter[str]()
    for pid, command in naming(path).items():
        used[short_name(command)] += cpu_s(pid)  # type: ignore[assignment]
    return used


def children_cpu_s() -> float:
    """Return the CPU time of this process's children that have exited."""
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime
