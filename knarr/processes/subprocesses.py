"""Runs, awaits and stops other programs from asyncio code on Linux. ``child.py`` starts them."""

import asyncio
import os
import signal
import subprocess
from contextlib import suppress
from typing import IO, Any

from knarr.linux import compat
from knarr.processes.child import Child, Command, ProcessGroup, Stoppable, send_stop_signals

CompletedProcess = subprocess.CompletedProcess[bytes]

OUTPUT_LINES_MAX = 15


async def run(command: Command, stdin: bytes = b"", **options: Any) -> CompletedProcess:
    """Run a program to completion, and return its exit code, stdout and stderr. Raises OSError.

    ``options`` are passed to ``Popen``. Cancellation kills the program's whole process group.
    """
    with (
        memory_file(stdin) as stdin_file,
        memory_file() as out,
        memory_file() as err,
    ):  # files, unlike pipes, need no reader
        process = Child(command, stdin=stdin_file, stdout=out, stderr=err, start_new_session=True, **options)
        try:
            code = await wait_for_exit(process)
        except BaseException:
            ProcessGroup(process.pid).send_signal(signal.SIGKILL)
            process.close()
            raise
        return CompletedProcess(command, code, _read(out), _read(err))


async def wait_for_exit(process: Child) -> int:
    """Wait for a process to exit, and return its exit code, or the negated signal number if it was killed.

    Canceling the wait leaves the process running.
    """
    while (code := process.poll()) is None:
        await wait_for_pid(process.pid)
    return code


async def stop(process: Stoppable, grace_s: float = 0) -> bool:
    """Stop a single process as ``child.stop`` does, but without blocking. After a cancellation, no signal follows."""
    was_killed = False
    for number, timeout_s in send_stop_signals(process, grace_s):
        was_killed = number == signal.SIGKILL
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await wait_for_pid(process.pid)
    return not process.alive() and not was_killed  # alive() also reaps a child


async def wait_for_pid(pid: int) -> None:
    """Wait until a process has exited. It need not be a child, and is not reaped."""
    try:
        pidfd = compat.pidfd_open(pid)
    except ProcessLookupError:
        return
    try:
        await wait_readable(pidfd)
    finally:
        os.close(pidfd)


async def wait_readable(fd: int) -> None:
    """Wait until ``fd`` is readable. A pidfd becomes readable when its process exits."""
    loop = asyncio.get_running_loop()
    ready: asyncio.Future[None] = loop.create_future()
    loop.add_reader(fd, _set_ready, ready)
    try:
        await ready
    finally:
        loop.remove_reader(fd)


def _set_ready(ready: asyncio.Future[None]) -> None:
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
