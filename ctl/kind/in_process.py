"""Runs ``ctl up`` or ``ctl down`` for a named cluster, without the cost of starting Python again."""

import io
import os
from collections.abc import Callable, Sequence
from contextlib import redirect_stdout

from knarr.containers.kind import REAL_KIND
from knarr.ctl.client.context import RUNTIME_CHOICES, Context
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.parser import UsageError, read
from knarr.ctl.local.state.layout import Layout


def run_command(command: cli.Command, layout: Layout, flags: Sequence[str], echo: Callable[[str], None]) -> None:
    """Run a ctl command in the current process, and pass each line of its output to ``echo``. Raises CtlError."""
    for variable in RUNTIME_CHOICES:  # 'ctl env' may have set them for another cluster
        os.environ.pop(variable, None)
    group = cli.Group("", {command.name: command})
    try:
        _, context, values = read(group, [command.name, *flags], lambda: Context(state_dir=layout.state_dir))
    except UsageError as err:
        raise CtlError(f"the configuration needs a flag that 'ctl {command.name}' refuses: {err}\n{REAL_KIND}") from err
    lines = io.StringIO()
    try:
        with redirect_stdout(lines):
            command.run(context, **values)
    finally:
        for line in lines.getvalue().splitlines():
            echo(line)
