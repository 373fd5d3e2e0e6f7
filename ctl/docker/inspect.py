"""Implements ``docker inspect``, which accepts the names of all kinds of objects."""

from knarr.ctl.client.engine.api import Client, path_of
from knarr.ctl.client.engine.errors import DaemonError
from knarr.ctl.docker.command import engine_command, show_documents, with_template
from knarr.ctl.lib.parsing import cli

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

PATHS = {"image": "/images/{}/json", "network": "/networks/{}", "volume": "/volumes/{}"}
KINDS = ("container", *PATHS)


@engine_command("inspect")
@with_template
def inspect(
    client: Client,
    form: str,
    names: tuple[str, ...] = cli.argument(nargs=-1, required=True, metavar="NAME|ID..."),
    kind: str | None = cli.option("--type", type=cli.choice(*KINDS), help="Inspect only objects of this type."),
    sizes: bool = cli.option("-s", "--size", help="Include the file sizes of containers."),
) -> None:
    """Display details of containers, images, networks and volumes, as JSON."""

    def fetch(name: str) -> tuple[Any, str]:
        for candidate in [kind] if kind else KINDS if name else ():
            try:
                if candidate == "container":
                    return client.get(f"{path_of(name)}/json", size=sizes), "Container"
                return client.get(PATHS[candidate].format(name)), candidate.title()
            except DaemonError as err:
                if kind or err.status not in (400, 404):  # a name such as "Web" is invalid only for images
                    raise
        raise DaemonError(f"No such object: {name}")

    show_documents(names, fetch, form, "Error response from daemon" if kind else "Error")
