"""Runs commands as a user would type them, shows them with their output, and checks results."""

import shlex
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path

from knarr.ctl.client.context import environment_for
from knarr.ctl.demo.leaks import Markers
from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import read_settings
from knarr.network.cluster_addresses import addresses_for
from knarr.network.kernel_addresses import Addresses

COMMAND_DEADLINE_S = 180.0
SHOWN_LINES = 30
"""The number of lines after which a command's output is truncated."""


class StepFailed(Exception):
    """A demo step failed. The message describes what was observed."""


def expect(condition: object, message: str) -> None:
    """Raise StepFailed(message) if ``condition`` is false."""
    if not condition:
        raise StepFailed(message)


@dataclass
class DemoRun:
    """A run of the demo: its directory, its ports, and the values that its steps share."""

    state_dir: Path
    port_offset: int
    strict: bool
    notes: dict[str, str] = field(default_factory=dict)
    marks: Markers = field(default_factory=Markers)

    @property
    def layout(self) -> Layout:
        """Paths of the demo's cluster."""
        return Layout(self.state_dir)

    @property
    def settings(self) -> Settings:
        """The settings of the demo's cluster."""
        return read_settings(self.layout)

    @cached_property
    def addresses(self) -> Addresses:
        """The means of connecting to the pods and Services of the demo's cluster, which must be up."""
        return addresses_for(LocalCluster(self.layout, self.settings).address_table)

    @property
    def environment(self) -> Mapping[str, str]:
        """The environment of every command."""
        return {**environment_for(self.state_dir), "PYTHONUNBUFFERED": "1", "COLUMNS": "160"}

    def record_markers(self) -> None:
        """Record the cluster's directories, networks and pod IDs for the leak check at the end of the demo."""
        self.marks.of(LocalCluster(self.layout, self.settings))
        self.marks.learn(self.layout.runtime_endpoint)

    def argv(self, *words: str) -> Sequence[str]:
        """The command line that is executed for ``ctl words...``."""
        return [sys.executable, "-P", "-m", "knarr.ctl", *words]

    def ctl(self, *words: str, shown: bool = True, code: int = 0, lines: int = SHOWN_LINES) -> str:
        """Run ``ctl words...``, and print the command and its output. Returns its standard output.

        Raises StepFailed if the exit code is not ``code``.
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
            f"'ctl {shlex.join(words)}' exited with code {result.returncode}: {result.stderr.strip()}",
        )
        return result.stdout

    def prompt(self, *words: str) -> None:
        """Show a command as it is typed."""
        cli.echo(f"$ {shlex.join(words)}")

    def show(self, text: str, lines: int = SHOWN_LINES) -> None:
        """Print ``text``, truncated to the given number of lines."""
        all_lines = text.splitlines()
        for line in all_lines[:lines]:
            cli.echo(line)
        if len(all_lines) > lines:
            cli.echo(f"... ({len(all_lines) - lines} more lines)")

    def print_comment(self, text: str) -> None:
        """Print a comment between commands."""
        cli.inform(f"# {text}")

    def until[T](self, what: str, check: Callable[[], T | None], deadline_s: float = 60.0) -> T:
        """Call ``check`` until it returns something other than None. Raises StepFailed after the deadline.

        The demo polls because it uses only the command line, which has no notifications.
        """
        deadline = time.monotonic() + deadline_s
        while True:
            if (result := check()) is not None:
                return result
            if time.monotonic() > deadline:
                raise StepFailed(f"timed out after {deadline_s:.0f} s waiting until {what}")
            time.sleep(0.2)
