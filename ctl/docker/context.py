"""Implements ``ctl container context``, which creates a Docker context for programs such as editors."""

import re
from pathlib import Path

from knarr.ctl.client.context import Context
from knarr.ctl.client.images.docker_contexts import context_file, selects, write_context
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli


@cli.command("context")
def create_context(
    context: Context, name: str = cli.option("--name", default="knarr", metavar="NAME", help="Name of the context.")
) -> None:
    """Create a Docker context for this engine, as editors need.

    The current context does not change. Select the new one with 'docker context use knarr', and remove it with 'docker
    context rm knarr'.
    """
    if name == "default" or not re.fullmatch("[a-zA-Z0-9][a-zA-Z0-9_.+-]+", name):
        raise CtlError(f'"{name}" is not a valid name: use two or more letters, digits or _.+-, and not "default"')
    context.note_other_state_dir()
    file = Path(context_file(name))
    socket = str(context.layout.engine_socket.absolute())
    if not file.exists():
        write_context(name, f"unix://{socket}")
    elif not selects(name, socket):
        raise CtlError(
            f"the Docker context {name} already exists, and has another endpoint: choose another name with --name, or "
            f"remove it with 'docker context rm {name}'"
        )
    cli.inform(
        f"The Docker context {name} points to this engine. To make it the current one: docker context use {name}"
    )
