"""Implements ``docker context``, and ``ctl container context``. The files are those of Docker's own client."""

import re
from contextlib import suppress
from pathlib import Path
from typing import Any
lazy import shutil

from knarr.ctl.client.context import Context
from knarr.ctl.client.images.credentials import docker_config_file, read_config, read_config_or_warn
from knarr.ctl.client.images.docker_contexts import (
    change_config,
    context_file,
    describe_context,
    host_of,
    selects,
    write_context,
)
from knarr.ctl.docker.command import print_documents, with_template
from knarr.ctl.docker.selection import REAL_CLIENT, DockerContext
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.printing.docker_format import format_rows

COLUMNS = {"Name": "NAME", "Description": "DESCRIPTION", "DockerEndpoint": "DOCKER ENDPOINT", "Error": "ERROR"}


@cli.command()
def show(context: DockerContext) -> None:
    """Print the name of the current context."""
    cli.echo(context.docker_context)


@cli.command()
def ls(
    context: DockerContext,
    quiet: bool = cli.option("-q", "--quiet", help="Show only names."),
    form: str = cli.option("--format", default="", metavar="TEMPLATE", help="Output format: json, or a Go template."),
) -> None:
    """List contexts."""
    files = Path(docker_config_file()).parent.glob("contexts/meta/*/meta.json")
    stored = [read_config_or_warn(str(file)).get("Name") for file in files]
    rows = []
    for name in sorted({"default", *filter(None, stored)}):
        document = _document(context, name)
        is_current = name == context.docker_context
        description = (document.get("Metadata") or {}).get("Description", "")
        rows.append(
            {
                "Name": f"{name} *" if is_current and not form and not quiet else name,
                "Current": is_current,
                "Description": "Current DOCKER_HOST based configuration" if name == "default" else description,
                "DockerEndpoint": document["Endpoints"]["docker"]["Host"],
                "Error": "",
            }
        )
    cli.echo(format_rows(rows, "{{.Name}}" if quiet else form, COLUMNS), nl=False)


@cli.command()
@with_template
def inspect(
    context: DockerContext, form: str, names: tuple[str, ...] = cli.argument(nargs=-1, metavar="[CONTEXT...]")
) -> None:
    """Display details of contexts, or of the current one."""
    print_documents([(_document(context, name), "") for name in names or [context.docker_context]], form)


def _document(context: DockerContext, name: str) -> dict[str, Any]:
    """Describe a context as ``docker context inspect`` does. Raises CtlError if it does not exist."""
    if name == "default":
        storage = dict.fromkeys(("MetadataPath", "TLSPath"), "<IN MEMORY>")
        return {**describe_context(name, context.default_host, ""), "TLSMaterial": {}, "Storage": storage}
    host_of(name)
    directory = Path(context_file(name)).parent
    storage = {"MetadataPath": str(directory), "TLSPath": str(_tls_directory(name))}
    return {**read_config(context_file(name)), "TLSMaterial": {}, "Storage": storage}


@cli.command()
def create(
    context: DockerContext,
    name: str = cli.argument(metavar="CONTEXT"),
    endpoint: str = cli.option("--docker", default="", metavar="host=ADDRESS", help="The engine [the current one]."),
    description: str = cli.option("--description", default="", metavar="TEXT", help="Description of the context."),
) -> None:
    """Create a context."""
    _check_name(name)
    if endpoint and not re.fullmatch("host=[^,]+", endpoint):
        raise CtlError(f"knarr's built-in client accepts only --docker host=ADDRESS. For other keys, {REAL_CLIENT}")
    if Path(context_file(name)).exists():
        raise CtlError(f'context "{name}" already exists')
    host = endpoint.removeprefix("host=") or _document(context, context.docker_context)["Endpoints"]["docker"]["Host"]
    write_context(name, host, description)
    cli.echo(name)
    cli.echo(f'Successfully created context "{name}"', err=True)


@cli.command()
def use(context: DockerContext, name: str = cli.argument(metavar="CONTEXT")) -> None:
    """Set the current context. DOCKER_HOST and DOCKER_CONTEXT override it."""
    _document(context, name)
    _make_current(name)
    cli.echo(name)
    cli.echo(f'Current context is now "{name}"', err=True)


@cli.command()
def rm(
    context: DockerContext,
    names: tuple[str, ...] = cli.argument(nargs=-1, required=True, metavar="CONTEXT..."),
    force: bool = cli.option("-f", "--force", help="Also remove the current context, and ignore missing ones."),
) -> None:
    """Remove contexts."""
    for name in names:
        directory = Path(context_file(name)).parent
        if name == "default":
            raise CtlError("default context cannot be removed")
        if not force and not directory.exists():
            raise CtlError(f'context "{name}" does not exist')
        if not force and name == context.docker_context:
            raise CtlError(f'context "{name}" is in use, set -f flag to force remove')
        if read_config(docker_config_file()).get("currentContext") == name:
            _make_current("default")
        for path in (directory, _tls_directory(name)):
            with suppress(FileNotFoundError):
                shutil.rmtree(path)
        cli.echo(name)


def _tls_directory(name: str) -> Path:
    return Path(context_file(name, "tls", ""))


def _make_current(name: str) -> None:
    def change(config: dict[str, Any]) -> None:
        config.pop("currentContext", None)
        config |= {} if name == "default" else {"currentContext": name}

    change_config(docker_config_file(), change)


def _check_name(name: str) -> None:
    if name == "default" or not re.fullmatch("[a-zA-Z0-9][a-zA-Z0-9_.+-]+", name):
        raise CtlError(f'"{name}" is not a valid name: use two or more letters, digits or _.+-, and not "default"')


@cli.command("context")
def create_context(
    context: Context, name: str = cli.option("--name", default="knarr", metavar="NAME", help="Name of the context.")
) -> None:
    """Create a Docker context for this engine, as editors need.

    The current context does not change. Select the new one with 'docker context use knarr', and remove it with 'docker
    context rm knarr'.
    """
    _check_name(name)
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
