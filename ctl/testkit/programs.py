"""The programs that a test runs in the background with ``Namespace.start``."""

import os
import re
import shlex
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.testkit.faults.modes import GRACE_S, MODES, NO_FAULT, PREFIX
from knarr.installation import installed
from knarr.processes.child import Child, ChildGroup, stop

EXIT_SIGNAL = signal.SIGURG
"""The signal that tells the main thread that a program has exited. It is ignored without the pytest plugin."""
OUTPUT_LINES = 200
POLL_S = 0.1
REPORT_DELAY_S = 2.0
"""How long to wait for the first fault, because a test can see a write before the proxy gets the server's response."""


class Program:
    """A program that :meth:`Namespace.start` has started."""

    def __init__(
        self, command: Sequence[str], fault: str | None, env: Mapping[str, str], cwd: Path, scratch: Path
    ) -> None:
        if not command:
            raise CtlError("there is nothing to start: specify a program and its arguments")
        if fault is not None and fault not in MODES:
            raise CtlError(f"unknown fault {fault!r}: use None, {', '.join(map(repr, MODES))}")
        self._name = shlex.join(command)
        self._fault = fault
        self._log = scratch / "output"
        self._is_stopping = False
        self._failure = ""
        if fault:
            ctl = [installed.python, "-P", "-m", "knarr.ctl", f"--config={env['KUBECONFIG']}"]
            command = [*ctl, "test-fault", fault, "--", *command]
        env = {
            **env,
            "PATH": os.pathsep.join([*os.get_exec_path(env), str(Path(sys.executable).parent)]),
            "PYTHONUNBUFFERED": "1",  # a killed program would lose its buffered output
            "TMPDIR": str(scratch),  # and it would leave its temporary files behind
        }
        try:
            with self._log.open("ab") as log:
                self._group = ChildGroup(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=env, cwd=cwd)
        except OSError as err:
            raise CtlError(f"cannot run {self._name}: {err}") from None
        self._watcher = threading.Thread(target=self._watch, daemon=True)
        self._watcher.start()

    def _watch(self) -> None:
        code = self._group.leader.wait()
        if not self._is_stopping:
            outcome = f"exited unexpectedly with code {code}" if code >= 0 else f"was killed by signal {-code}"
            self._failure = f"{self._name} {outcome}"
            signal.pthread_kill(threading.main_thread().ident or 0, EXIT_SIGNAL)
        self._group.close(GRACE_S)

    @property
    def output(self) -> str:
        """Everything that the program has written to stdout and stderr, with a line for each fault."""
        return self._log.read_text("utf-8", "replace")

    @property
    def faults(self) -> list[str]:
        """A description of each fault that has been injected so far, in order."""
        return re.findall(rf"{PREFIX}\d+: (.*)", self.output)

    def stop(self) -> None:
        """Stop the program and its child processes. Unlike an unexpected exit, this does not fail the test."""
        self._is_stopping = True
        if self._watcher.is_alive():
            stop(self._group, 2 * GRACE_S if self._fault else GRACE_S)  # the proxy must outlast the program
            self._watcher.join()


class Programs(list[Program]):
    """The background programs that one test has started with ``Namespace.start``."""

    has_verdict = False
    """Whether the test has already failed or was skipped, in which case teardown must not report another failure."""

    def any_running(self) -> bool:
        """Return whether a program is still running."""
        return any(program._watcher.is_alive() for program in self)

    def check_exits(self) -> None:
        """Raise CtlError if a program has exited unexpectedly."""
        __tracebackhide__ = True
        for program in self:
            if program._failure:
                raise CtlError("\n  | ".join([program._failure, *program.output.splitlines()[-5:]]))

    def check_faults(self) -> None:
        """Raise CtlError if a program was started with a fault that was never injected."""
        deadline = time.monotonic() + REPORT_DELAY_S
        for program in self:
            while program._fault and not program.faults:
                self.check_exits()
                if time.monotonic() > deadline:
                    raise CtlError(f"{program._name}: {NO_FAULT}")
                time.sleep(POLL_S)

    def check_end(self, problems: Sequence[str]) -> None:
        """Raise CtlError with a full report if the teardown had ``problems``, or if a program has exited by itself."""
        __tracebackhide__ = True
        exits = [program._failure for program in self if program._failure]
        if summary := "\n".join([*exits, *problems]):
            raise CtlError("\n\n".join([summary, *self.describe()]))

    def describe(self) -> list[str]:
        """Return the sections of a failure report: first the injected faults, and then each program's last output."""
        sections = []
        for program in self:
            if faults := [f"{number}. knarr {text}." for number, text in enumerate(program.faults, 1)]:
                sections.append([f"Faults injected into {program._name}, in order:", *faults])
        for program in self:
            sections.append([f"$ {program._name}", *program.output.splitlines()[-OUTPUT_LINES:]])
        return ["\n".join(lines) for lines in sections]

    def run_beside(self, argv: Sequence[str], stdin: str, **options: Any) -> subprocess.CompletedProcess[str]:
        """Run another command and capture its output, but raise CtlError as soon as one of the programs exits."""
        __tracebackhide__ = True
        with TemporaryFile() as file:  # communicate() would not resume writing to a pipe after a timeout
            file.write(stdin.encode(errors="replace"))
            file.seek(0)
            with closing(Child(argv, stdin=file, stdout=subprocess.PIPE, stderr=subprocess.PIPE, **options)) as child:
                while True:
                    self.check_exits()
                    with suppress(subprocess.TimeoutExpired):
                        stdout, stderr = child.communicate(timeout=POLL_S)
                        return subprocess.CompletedProcess(argv, child.returncode, stdout, stderr)
