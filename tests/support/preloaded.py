"""Runs knarr's programs as processes forked from a server that has already imported them.

The store takes 0.6 s of CPU time before its first line runs, ``ctl`` up to 0.5 s, and the
tests start thousands of them; a fork takes 0.05 s. Tests of startup itself use new interpreters.
"""

import io
import multiprocessing
import os
import runpy
import signal
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from multiprocessing.reduction import DupFd
from pathlib import Path
from typing import Any

MODULES = (
    "knarr.ctl.main",
    "knarr.control.client",
    "grpc.aio",
    "knarr.rpc.serving",
    "knarr.raftstore.server.serve",
    "pytest",
)
"""The modules that the server imports before it forks."""

_context = multiprocessing.get_context("forkserver")
_context.set_forkserver_preload(list(MODULES))


class _Descriptor:
    """A file descriptor that is passed to the new process."""

    def __init__(self, file: int | io.IOBase) -> None:
        self.number = file if isinstance(file, int) else file.fileno()

    def __getstate__(self) -> Any:
        return DupFd(self.number)

    def __setstate__(self, state: Any) -> None:
        self.number = state.detach()


class Program:
    """``python -m`` with these arguments. Implements the subset of ``subprocess.Popen`` that tests use."""

    def __init__(
        self,
        args: Sequence[str],
        stdout: int | io.IOBase,
        stderr: int | io.IOBase,
        stdin: int | io.IOBase | None = None,
        env: Mapping[str, str] | None = None,
        cwd: Path | None = None,
    ) -> None:
        with Path(os.devnull).open("rb") as devnull:
            streams = [_Descriptor(file) for file in (devnull if stdin is None else stdin, stdout, stderr)]
            context = (cwd or Path.cwd(), dict(os.environ if env is None else env))
            self._process = _context.Process(target=_run, args=(args, streams, *context), daemon=True)
            self._process.start()
        self.pid = self._process.pid
        self.args = args

    @property
    def returncode(self) -> int | None:
        """Like Popen's, but always up to date."""
        return self._process.exitcode

    def poll(self) -> int | None:
        """See Popen."""
        return self._process.exitcode

    def wait(self, timeout: float | None = None) -> int:
        """See Popen."""
        self._process.join(timeout)
        if (code := self._process.exitcode) is None:
            raise subprocess.TimeoutExpired(self.args, timeout or 0)
        return code

    def send_signal(self, number: int) -> None:
        """See Popen."""
        if self.poll() is None:
            os.kill(self.pid, number)

    def terminate(self) -> None:
        """See Popen."""
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        """See Popen."""
        self.send_signal(signal.SIGKILL)


def run(
    args: Sequence[str],
    input: str | bytes | None = None,
    env: Mapping[str, str] | None = None,
    cwd: Path | None = None,
    timeout: float = 120,
    text: bool = True,
) -> subprocess.CompletedProcess[Any]:
    """Run ``python -m`` with these arguments to completion, like ``subprocess.run``, and capture its output."""
    with tempfile.TemporaryFile() as out, tempfile.TemporaryFile() as err:
        read, write = os.pipe()
        process = Program(args, stdout=out, stderr=err, stdin=None if input is None else read, env=env, cwd=cwd)
        os.close(read)
        with suppress(BrokenPipeError), os.fdopen(write, "wb") as sink:  # it may exit without reading everything
            sink.write(input.encode() if isinstance(input, str) else input or b"")
        try:
            code = process.wait(timeout)
        except subprocess.TimeoutExpired:
            process.kill()
            raise
        outputs = [os.pread(file.fileno(), os.fstat(file.fileno()).st_size, 0) for file in (out, err)]
    return subprocess.CompletedProcess(args, code, *(output.decode() if text else output for output in outputs))


def _run(args: Sequence[str], streams: Sequence[_Descriptor], cwd: Path, env: Mapping[str, str]) -> None:
    """The main function of the new process."""
    for number, stream in enumerate(streams):
        os.dup2(stream.number, number)
    os.closerange(3, os.sysconf("SC_OPEN_MAX"))  # the server's descriptors, which subprocesses would inherit
    sys.stdin = os.fdopen(0, closefd=False)  # the server's stdin was closed
    os.environ.clear()
    os.environ.update(env)
    os.chdir(cwd)
    sys.argv = [*args]
    runpy.run_module(args[0], run_name="__main__", alter_sys=True)
