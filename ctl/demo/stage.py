"""Runs commands as a user would type them, shows them with their output, and checks results."""

import shlex
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeVar

from ctl.connecting.context import environment_for
from ctl.demo.traces import Marks
from ctl.local.state.layout import Layout
from ctl.local.state.settings import Settings, read_settings
from ctl.parsing import cli

T = TypeVar("T")

COMMAND_DEADLINE_S = 180.0
SHOWN_LINES = 30
"""How many lines of a long output are shown. The number of others is printed."""


class StepFailed(Exception):
    """A step failed; the message says what was observed."""


def expect(holds: object, what: str) -> None:
    """Raise StepFailed(what) unless ``holds``."""
    if not holds:
        raise StepFailed(what)


@dataclass
class Stage:
    """A run of the demo: its directory, ports, and what its steps have found out."""

    state_dir: Path
    port_offset: int
    strict: bool
    notes: dict[str, str] = field(default_factory=dict)
    marks: Marks = field(default_factory=Marks)

    @property
    def layout(self) -> Layout:
        """Paths of the demo's cluster."""
        return Layout(self.state_dir)

    @property
    def settings(self) -> Settings:
        """The settings of the demo's cluster."""
        return read_settings(self.layout)

    @property
    def environment(self) -> Mapping[str, str]:
        """The environment of every command."""
        return {**environment_for(self.state_dir), "PYTHONUNBUFFERED": "1", "COLUMNS": "160"}

    def learn_marks(self) -> None:
        """Record names and ids of this cluster before they disappear."""
        self.marks.of(self.layout, self.settings)
        self.marks.learn(self.layout.runtime_endpoint)

    def argv(self, *words: str) -> Sequence[str]:
        """The command line that is executed for ``ctl words...``."""
        return [sys.executable, "-P", "-m", "ctl", *words]

    def ctl(self, *words: str, shown: bool = True, code: int = 0, lines: int = SHOWN_LINES) -> str:
        """Run ``ctl words...``; show it and what it prints. Returns its standard output.

        Raises StepFailed when it ends with another exit code than ``code``.
        """
        if shown:
            self.prompt("ctl", *words)
        result = subprocess.run(
            self.argv(*words),
            env=self.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=COMMAND_DEADLINE_S,
        )
        if shown:
            self.show(result.stdout + result.stderr, lines)
        expect(
            result.returncode == code,
            f"'ctl {shlex.join(words)}' ended with exit code {result.returncode}: {result.stderr.strip()}",
        )
        return result.stdout

    def prompt(self, *words: str) -> None:
        """Show a command as it is typed."""
        cli.echo(f"$ {shlex.join(words)}")

    def show(self, text: str, lines: int = SHOWN_LINES) -> None:
        """Print output, only the beginning if it is long."""
        everything = text.splitlines()
        for line in everything[:lines]:
            cli.echo(line)
        if len(everything) > lines:
            cli.echo(f"... ({len(everything) - lines} more lines)")

    def say(self, text: str) -> None:
        """Print a comment between commands."""
        cli.echo(f"# {text}")

    def until(self, what: str, look: Callable[[], T | None], deadline_s: float = 60.0) -> T:
        """Call ``look`` until it returns something other than None. Raises StepFailed after the deadline.

        The demo polls because it uses only the command line, which has no notifications.
        """
        ends = time.monotonic() + deadline_s
        while True:
            if (seen := look()) is not None:
                return seen
            if time.monotonic() > ends:
                raise StepFailed(f"{what}: not within {deadline_s:.0f} s")
            time.sleep(0.2)
