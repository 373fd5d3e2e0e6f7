"""Run other programs from an asyncio service.

asyncio's own subprocess support is not used: under uvloop it forks and runs Python code in the child. The child is a
copy of a process whose other threads stopped at an arbitrary point, and it occasionally crashed.
:class:`subprocess.Popen` uses vfork, and no Python code runs in the child.
"""

import asyncio
import os
import signal
import subprocess
from collections.abc import Sequence
from typing import IO, Any

from knarr.linux import compat

CompletedProcess = subprocess.CompletedProcess[bytes]
Process = subprocess.Popen[bytes]

OUTPUT_LINES_MAX = 15


def start(command: Sequence[str | os.PathLike[str]], **options: Any) -> Process:
    """Start a program and return once it runs. ``options`` are those of :class:`subprocess.Popen`. Raises OSError."""
    return subprocess.Popen(command, **options)


async def run(command: Sequence[str | os.PathLike[str]], stdin: bytes = b"", **options: Any) -> CompletedProcess:
    """Run a program to completion, and return its exit code, stdout and stderr. Raises OSError.

    ``options`` are passed to ``Popen``. Cancellation kills the program's whole process group.
    """
    with (
        memory_file(stdin) as stdin_file,
        memory_file() as out,
        memory_file() as err,
    ):  # files, unlike pipes, need no reader
        process = start(command, stdin=stdin_file, stdout=out, stderr=err, start_new_session=True, **options)
        try:
            code = await wait_for_exit(process)
        except BaseException:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
            raise
        return CompletedProcess(command, code, _read(out), _read(err))


async def wait_for_exit(process: Process) -> int:
    """Wait for a process to exit, and return its exit code, or the negated signal number if it was killed.

    Canceling the wait leaves the process running.
    """
    while (code := process.poll()) is None:
        pidfd = compat.pidfd_open(process.pid)
        try:
            await wait_readable(pidfd)
        finally:
            os.close(pidfd)
    return code


async def wait_readable(fd: int) -> None:
    """Wait until ``fd`` is readable. A pidfd becomes readable when its process exits."""
    loop = asyncio.get_running_loop()
    ready: asyncio.Future[None] = loop.create_future()
    loop.add_reader(fd, _set_ready, ready)
    try:
        await ready
    finally:
        loop.remove_reader(fd)


def _set_ready(ready: "asyncio.Future[None]") -> None:
    if not ready.done():
        ready.set_result(None)


def describe_failure(code: int, output: IO[bytes]) -> str:
    """Describe a failed process by its exit status and the last lines of its output."""
    outcome = f"exited with code {code}" if code >= 0 else f"was killed by signal {-code}"
    lines = _read(output).decode(errors="replace").strip().splitlines()[-OUTPUT_LINES_MAX:]
    if not lines:
        return f"{outcome}, without any output"
    return f"{outcome}:" + "".join(f"\n  | {line}" for line in lines)


def memory_file(content: bytes = b"") -> IO[bytes]:
    """Create an in-memory file for a subprocess's input or output. The caller must close it. Raises OSError."""
    file = open(compat.memfd_create("program"), "w+b", buffering=0)  # noqa: PTH123, SIM115
    file.write(content)
    file.seek(0)
    return file


def _read(file: IO[bytes]) -> bytes:
    file.seek(0)
    return file.read()
