"""``ctl container ps``, ``port`` and ``inspect``: list containers, their published ports, and their details."""

from knarr.ctl.client.engine.api import Client, path_of
from knarr.ctl.client.engine.container_rows import format_address, row_of
from knarr.ctl.client.engine.errors import DaemonError
from knarr.ctl.client.images.docker_config import preference
from knarr.ctl.docker.command import Value, engine_command, names_of, show_documents, with_template
from knarr.ctl.docker.prompts import parse_filters
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import warn_ignored
from knarr.ctl.lib.printing import docker_format

COLUMNS = {
    "ID": "CONTAINER ID",
    "Image": "IMAGE",
    "Command": "COMMAND",
    "RunningFor": "CREATED",
    "Status": "STATUS",
    "Ports": "PORTS",
    "Names": "NAMES",
}
FILTERS = (
    *("id", "name", "label", "status", "ancestor", "exited", "before", "since", "volume", "network", "publish"),
    *("expose", "health", "is-task"),
)


@engine_command("ps", is_listing=True)
@cli.option("-a", "--all", "every", is_flag=True, help="Show all containers, not only running ones.")
@cli.option("-q", "--quiet", is_flag=True, help="Show only IDs.")
@cli.option("-n", "--last", type=int, default=-1, metavar="N", help="Show the N newest containers of any state.")
@cli.option("-l", "--latest", is_flag=True, help="Show the newest container of any state.")
@cli.option("--no-trunc", is_flag=True, help="Do not truncate IDs and commands.")
def ps(
    client: Client,
    filters: tuple[str, ...] = cli.option(
        "-f", "--filter", multiple=True, metavar="KEY=VALUE", help=f"Filter by {', '.join(FILTERS)}; repeatable."
    ),
    form: str = cli.option(
        "--format", default="", metavar="TEMPLATE", help="Output format: table, json, or a Go template."
    ),
    sizes: bool = cli.option("-s", "--size", help="Show file sizes."),
    **options: Value,
) -> None:
    """List containers, newest first."""
    parsed = parse_filters(filters, FILTERS)
    warn_ignored("with --quiet", {"--format": form and options["quiet"]})
    form = form if form or options["quiet"] else preference("psFormat")
    last = 1 if options["latest"] else options["last"]
    every = options["every"] or last >= 0 or "exited" in parsed
    containers = client.list_containers(all=every, size=sizes or "Size" in form, filters=parsed)
    records = [row_of(container, options["no_trunc"]) for container in (containers[:last] if last >= 0 else containers)]
    columns = {**COLUMNS, "Size": "SIZE"} if sizes else COLUMNS
    cli.echo(docker_format.format_rows(records, "{{.ID}}" if options["quiet"] else form, columns), nl=False)


@engine_command("port")
def port(
    client: Client,
    name: str = cli.argument(metavar="CONTAINER"),
    inside: str = cli.argument(default="", metavar="[PORT[/PROTO]]"),
) -> None:
    """List a container's port mappings, or the mapping of one port."""
    ports = client.inspect_container(path_of(name))["NetworkSettings"]["Ports"] or {}
    requested = inside if "/" in inside or not inside else f"{inside}/tcp"
    if requested and not ports.get(requested):
        raise DaemonError(f"No public port '{requested}' published for {name}")
    for key in [requested] if requested else ports:
        for binding in ports[key] or ():
            address = format_address(binding["HostIp"], binding["HostPort"])
            cli.echo(address if requested else f"{key} -> {address}")


@engine_command("inspect")
@names_of
@with_template
def inspect(
    client: Client,
    form: str,
    names: tuple[str, ...],
    sizes: bool = cli.option("-s", "--size", help="Include file sizes."),
) -> None:
    """Display details of containers as docker's JSON. The Knarr field identifies the pod and the CRI container."""
    show_documents(names, lambda name: (client.get(f"{path_of(name)}/json", size=sizes), "Container"), form, "Error")
