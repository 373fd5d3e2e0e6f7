"""Implements the commands of ``docker buildx`` that manage builders.

Every builder is the engine's own, so creating one only records its name. The records are kept apart from those of the
real buildx, which would start a BuildKit container for each name.
"""

import os
import re
from pathlib import Path

from knarr.containers.docker_versions import BUILDKIT_VERSION, BUILDX_VERSION
from knarr.ctl.client.context import Context
from knarr.ctl.client.engine.api import Client
from knarr.ctl.client.images.credentials import docker_config_file
from knarr.ctl.docker.command import engine_command
from knarr.ctl.docker.prompts import confirm, parse_filters
from knarr.ctl.docker.selection import REAL_CLIENT
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.printing.docker_format import format_rows, table
from knarr.formats.units import human_size
lazy from knarr.cri_runtime.linux.binfmt import architectures
lazy from knarr.ctl.docker.flags import parse_size

DEFAULT = "default"
_SAME = "Accepted for compatibility; every builder is the engine's own."
builder_option = cli.option("--builder", default="", metavar="NAME", help="The builder [the current one].")


def _directory() -> Path:
    """The directory with an empty file for each builder. Its file ``.current`` holds the current builder's name."""
    return Path(os.environ.get("BUILDX_CONFIG") or Path(docker_config_file()).with_name("buildx")) / "knarr"


def _names() -> list[str]:
    return [*sorted(path.name for path in _directory().glob("[a-z]*")), DEFAULT]


def _find(name: str = "") -> str:
    """Return ``name``, or else the name of the current builder. Raises CtlError if the builder does not exist."""
    if name := name or os.environ.get("BUILDX_BUILDER", ""):
        if name not in _names():
            raise CtlError(f'no builder "{name}" found')
        return name
    file = _directory() / ".current"
    stored = file.read_text() if file.exists() else ""
    return stored if stored in _names() else DEFAULT


def _write(name: str, text: str = "") -> None:
    _directory().mkdir(parents=True, exist_ok=True)
    (_directory() / name).write_text(text)


@cli.command()
@cli.Implied("--bootstrap", is_flag=True, help=_SAME)
@cli.Implied("--platform", multiple=True, metavar="OS/ARCH", help=_SAME)
@cli.Implied("--node", metavar="NAME", help=_SAME)
@cli.options(
    cli.Ignored("--driver-opt"), cli.Ignored("--buildkitd-flags"), cli.Ignored("--buildkitd-config", "--config")
)
def create(
    context: Context,
    endpoint: str = cli.argument(default=DEFAULT, metavar="[CONTEXT]"),
    name: str = cli.option("--name", default="", help="Name of the builder; random by default."),
    driver: str = cli.option("--driver", default="docker-container", metavar="docker-container", help=_SAME),
    is_used: bool = cli.option("--use", help="Make it the current builder."),
    **accepted: object,
) -> None:
    """Create a builder, which is another name for the engine's own."""
    if driver != "docker-container" or endpoint not in (DEFAULT, context.docker_context):
        raise CtlError(f"knarr's built-in client builds only on the current engine. For other builders, {REAL_CLIENT}")
    name = name.lower() or f"builder-{os.urandom(4).hex()}"
    if not re.fullmatch(r"[a-z][a-z0-9._-]*", name):
        raise CtlError(f"invalid name {name}: start with a letter, and use only letters, digits and ._-")
    if name in _names():
        raise CtlError(f'existing instance for "{name}" but no append mode')
    _write(name)
    if is_used:
        _write(".current", name)
    cli.echo(name)


@cli.command()
@cli.Implied("--default", "--global", "everywhere", is_flag=True, help="Accepted for compatibility.")
def use(context: Context, everywhere: bool, name: str = cli.argument()) -> None:
    """Set the current builder."""
    _write(".current", _find(DEFAULT if name == context.docker_context else name))


@cli.command()
@cli.Implied("-f", "--force", "--keep-state", "--keep-daemon", "force", is_flag=True, help=_SAME)
@builder_option
def rm(context: Context, force: bool, builder: str, names: tuple[str, ...] = cli.argument(nargs=-1)) -> None:
    """Remove builders, or the current one. The build cache stays."""
    for name in map(_find, names or [builder]):
        if name == DEFAULT:
            raise CtlError("the default builder cannot be removed")
        if _find() == name:
            _write(".current")
        (_directory() / name).unlink()
        cli.echo(f"{name} removed", err=True)


@cli.command()
@builder_option
def stop(context: Context, builder: str, name: str = cli.argument(default="")) -> None:
    """Check that a builder exists. It has no process to stop."""
    _find(name or builder)


def _platforms(client: Client, context: Context) -> list[str]:
    """The engine's platform, followed by those that this host can emulate if the engine is the user's own."""
    names = [client.get("/version")["Arch"], *(() if context.other_engine else architectures())]
    return [f"linux/{name}" for name in dict.fromkeys(names)]


@engine_command("ls", with_context=True)
def ls(
    client: Client,
    context: Context,
    form: str = cli.option("--format", default="table", metavar="TEMPLATE", help="Output format: json, or a template."),
) -> None:
    """List builders."""
    node = {
        "Endpoint": DEFAULT,
        "Platforms": _platforms(client, context),
        "Status": "running",
        "Version": BUILDKIT_VERSION,
    }
    builders = [
        {"Current": name == _find(), "Driver": "docker", "Name": name, "Nodes": [{"Name": name, **node}]}
        for name in _names()
    ]
    if form != "table":
        return cli.echo(format_rows(builders, form, {}), nl=False)
    rows = [["NAME/NODE", "DRIVER/ENDPOINT", "STATUS", "BUILDKIT", "PLATFORMS"]]
    for name in _names():
        rows.append([name + "*" * (name == _find()), "docker", "", "", ""])
        rows.append([f" \\_ {name}", f" \\_ {DEFAULT}", "running", BUILDKIT_VERSION, ", ".join(node["Platforms"])])
    cli.echo(table(rows), nl=False)


@engine_command("inspect", with_context=True)
@cli.Implied("--bootstrap", is_flag=True, help=_SAME)
@builder_option
def inspect(
    client: Client, context: Context, bootstrap: bool, builder: str, name: str = cli.argument(default="")
) -> None:
    """Display details of a builder, or of the current one."""
    name = _find(name or builder)
    node = {"Name": name, "Endpoint": DEFAULT, "Status": "running", "BuildKit version": BUILDKIT_VERSION}
    cli.echo(f"Name:   {name}\nDriver: docker\n\nNodes:")
    for key, value in {**node, "Platforms": ", ".join(_platforms(client, context))}.items():
        cli.echo(f"{key + ':':<18}{value}")


@engine_command("prune")
@builder_option
def prune(
    client: Client,
    builder: str,
    every: bool = cli.option("-a", "--all", help="Also remove the entries that images share."),
    filters: tuple[str, ...] = cli.option("--filter", multiple=True, metavar="KEY=VALUE", help="Such as until=24h."),
    force: bool = cli.option("-f", "--force", help="Do not ask for confirmation."),
    kept: str = cli.option("--reserved-space", "--keep-storage", default="", metavar="BYTES", help="Cache to keep."),
) -> None:
    """Remove the build cache."""
    _find(builder)
    query = {
        "filters": parse_filters(filters, ("until", "id", "type")),
        "keep-storage": parse_size(kept, "--reserved-space"),
    }
    if force or confirm(f"This will remove all {'' if every else 'dangling '}build cache."):
        cli.echo(f"Total:\t{human_size(client.prune('build', all=every, **query)['SpaceReclaimed'])}")


@cli.command()
def version(context: Context) -> None:
    """Print the version of buildx that knarr imitates."""
    cli.echo(f"github.com/docker/buildx v{BUILDX_VERSION} knarr")
