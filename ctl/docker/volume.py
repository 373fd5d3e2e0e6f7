"""``ctl container volume``: docker's commands for volumes."""

from typing import TYPE_CHECKING

from knarr.ctl.client.engine.api import Client
from knarr.ctl.client.images.docker_config import preference, with_prune_filters
from knarr.ctl.docker.command import engine_command, for_each_named, show_documents, with_template
from knarr.ctl.docker.flags import parse_pairs
from knarr.ctl.docker.prompts import confirm, parse_filters, print_prune_summary
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.printing import docker_format
from knarr.formats.units import human_size

if TYPE_CHECKING:
    from knarr.containers.docker_responses import Volume

COLUMNS = {"Driver": "DRIVER", "Name": "VOLUME NAME"}
FILTERS = ("dangling", "driver", "label", "name")
PRUNE_FILTERS = ("all", "label", "label!")

names_of = cli.argument("names", nargs=-1, required=True, metavar="VOLUME...")


@engine_command("create")
def create(
    client: Client,
    name: str = cli.argument(default="", metavar="[VOLUME]"),
    labels: tuple[str, ...] = cli.option("--label", multiple=True, metavar="NAME[=VALUE]", help="Set a label."),
    driver: str = cli.option(
        "-d", "--driver", default="local", metavar="local", help="Volume driver. Only 'local' is supported."
    ),
    options: tuple[str, ...] = cli.option(
        "-o", "--opt", multiple=True, metavar="KEY=VALUE", help="Mount options: type, device and o."
    ),
) -> None:
    """Create a volume if it does not exist, and print its name. Without a name, a random one is generated.

    \b
        ctl container volume create -o type=tmpfs -o device=tmpfs -o o=size=64m scratch
    """
    pairs = {"Labels": parse_pairs(labels, "--label"), "DriverOpts": parse_pairs(options, "--opt")}
    created: Volume = client.post("/volumes/create", {"Name": name, "Driver": driver, **pairs})
    cli.echo(created["Name"])


@engine_command("ls", is_listing=True)
def ls(
    client: Client,
    quiet: bool = cli.option("-q", "--quiet", help="Show only names."),
    filters: tuple[str, ...] = cli.option(
        "-f", "--filter", multiple=True, metavar="KEY=VALUE", help=f"Filter by {', '.join(FILTERS)}; repeatable."
    ),
    form: str = cli.option(
        "--format", default="", metavar="TEMPLATE", help="Output format: table, json, or a Go template."
    ),
) -> None:
    """List volumes."""
    volumes = client.list_volumes(filters=parse_filters(filters, FILTERS))
    records = sorted(map(row_of, volumes), key=lambda row: row["Name"])
    form = form or ("{{.Name}}" if quiet else preference("volumesFormat"))
    cli.echo(docker_format.format_rows(records, form, COLUMNS), nl=False)


def row_of(document: Volume) -> dict[str, str]:
    """Return a volume's fields for ``volume ls``, using Docker's field names."""
    usage = document.get("UsageData")
    return {
        **dict.fromkeys(("Availability", "Group", "Status"), "N/A"),
        **{name: document[name] for name in ("Driver", "Mountpoint", "Name", "Scope")},
        "Labels": docker_format.LabelText(document["Labels"]),
        "Links": str(usage["RefCount"]) if usage else "N/A",
        "Size": human_size(usage["Size"]) if usage and usage["Size"] >= 0 else "N/A",
    }


@engine_command("inspect")
@names_of
@with_template
def inspect(
    client: Client,
    form: str,
    names: tuple[str, ...],
) -> None:
    """Display details of volumes, as docker's JSON."""
    show_documents(names, lambda name: (client.get(f"/volumes/{name}"), "Volume"), form)


@engine_command("rm")
@names_of
def rm(
    client: Client, names: tuple[str, ...], force: bool = cli.option("-f", "--force", help="Ignore missing volumes.")
) -> None:
    """Remove volumes and their data, unless a container uses them."""
    for_each_named(names, lambda name: client.delete(f"/volumes/{name}", force=force))


@engine_command("prune")
def prune(
    client: Client,
    every: bool = cli.option("-a", "--all", help="Also remove named volumes."),
    filters: tuple[str, ...] = cli.option(
        "--filter", multiple=True, metavar="KEY=VALUE", help="Filter by label=KEY or label!=KEY; repeatable."
    ),
    force: bool = cli.option("-f", "--force", help="Do not ask for confirmation."),
) -> None:
    """Remove unused anonymous volumes; with --all, also named ones."""
    parsed = parse_filters(with_prune_filters(filters), PRUNE_FILTERS)
    every = any(value.lower() in ("1", "true") for value in parsed.pop("all", ())) or every
    which = "all local volumes" if every else "anonymous local volumes"
    if force or confirm(f"This will remove {which} not used by at least one container."):
        response = client.prune("volumes", filters=parsed | ({"all": ["true"]} if every else {}))
        print_prune_summary("Deleted Volumes", response["VolumesDeleted"], response["SpaceReclaimed"])
