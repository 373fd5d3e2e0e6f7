"""``ctl container volume``: docker's commands for volumes."""

import json

from ctl.container.errors import DaemonError
from ctl.container.flags import parse_pairs
from ctl.container.group import container_command, for_all
from ctl.container.node import Node
from ctl.container.prompts import agreed, parse_filters, tell_removed
from ctl.container.volumes import Volumes, matching, users_of
from ctl.errors import Failure, fail
from ctl.parsing import cli
from ctl.printing import rows
from ctl.printing.template import render

COLUMNS = {"Driver": "DRIVER", "Name": "VOLUME NAME"}
FILTERS = ("dangling", "driver", "label", "name")
PRUNE_FILTERS = ("all", "label", "label!")

volume = cli.Group(
    "Manage volumes: directories that outlive the containers which have them mounted.",
    {
        "create": "ctl.container.volume:create",
        "inspect": "ctl.container.volume:inspect",
        "ls": "ctl.container.volume:ls",
        "prune": "ctl.container.volume:prune",
        "rm": "ctl.container.volume:rm",
    },
    {"list": "ls", "remove": "rm"},
)


@container_command("create")
@cli.argument("name", default="", metavar="[VOLUME]")
@cli.option("--label", "labels", multiple=True, metavar="NAME[=VALUE]", help="Set a label.")
@cli.option("-d", "--driver", default="local", metavar="local", help="Only 'local': a directory of this node.")
@cli.option("-o", "--opt", "options", multiple=True, metavar="KEY=VALUE", help="Not supported.")
async def create(node: Node, name: str, labels: tuple[str, ...], driver: str, options: tuple[str, ...]) -> None:
    """Create a volume, unless it is there, and print its name; without a name it gets one by chance."""
    if driver != "local":
        raise DaemonError(f'create {name}: error looking up volume plugin {driver}: plugin "{driver}" not found')
    if options:
        fail(f"--opt {options[0]} is not supported: mount it on this node, and use -v /ITS/PATH:TARGET, or --tmpfs")
    cli.echo(Volumes(node.volumes).create(name, parse_pairs(labels, "--label")).name)


@container_command("ls", is_listing=True)
@cli.option("-q", "--quiet", is_flag=True, help="Show only names.")
@cli.option("-f", "--filter", "filters", multiple=True, metavar="KEY=VALUE", help=f"{', '.join(FILTERS)}; repeatable.")
@cli.option("--format", "form", default="", metavar="TEMPLATE", help="table, json, or a Go template.")
async def ls(node: Node, quiet: bool, filters: tuple[str, ...], form: str) -> None:
    """List volumes."""
    wanted = parse_filters(filters, FILTERS)
    used = await used_volumes(node) if "dangling" in wanted else set()
    volumes = matching(Volumes(node.volumes).all(), wanted, used)
    if quiet and not form:
        cli.echo("".join(f"{each.name}\n" for each in volumes), nl=False)
    else:
        cli.echo(rows.shown([each.row for each in volumes], form, COLUMNS), nl=False)


async def used_volumes(node: Node) -> set[str]:
    """The names of the volumes that a container has mounted, whether it runs or not."""
    return {mount.name for container in await node.containers() for mount in container.spec.mounts if mount.name}


@container_command("inspect")
@cli.argument("names", nargs=-1, required=True, metavar="VOLUME...")
@cli.option("-f", "--format", "form", default="", metavar="TEMPLATE", help="json, or a Go template.")
async def inspect(node: Node, names: tuple[str, ...], form: str) -> None:
    """Show all about volumes, as JSON in docker's form."""
    documents, missing = [], []
    for name in names:
        try:
            documents.append(Volumes(node.volumes).get(name).document)
        except DaemonError as err:
            missing.append(str(err))
    if not form:
        cli.echo(json.dumps(documents, indent=4, ensure_ascii=False))
    for each in documents if form else ():
        cli.echo(json.dumps(each, ensure_ascii=False) if form == "json" else render(form, each))
    for text in missing:
        cli.echo(f"Error response from daemon: {text}", err=True)
    if missing:
        raise Failure(1)


@container_command("rm")
@cli.argument("names", nargs=-1, required=True, metavar="VOLUME...")
@cli.option("-f", "--force", is_flag=True, help="Ignore missing volumes.")
async def rm(node: Node, names: tuple[str, ...], force: bool) -> None:
    """Remove volumes that no container has mounted, with all that is in them."""
    volumes = Volumes(node.volumes)

    async def one(name: str) -> None:
        with node.naming():  # so that nobody mounts it meanwhile
            if not force:
                volumes.get(name)
            if users := users_of(name, [container.spec for container in await node.containers()]):
                raise DaemonError(f"remove {name}: volume is in use - [{', '.join(users)}]")
            volumes.remove(name)
        cli.echo(name)

    await for_all(names, one)


@container_command("prune")
@cli.option("-a", "--all", "every", is_flag=True, help="Also remove named volumes.")
@cli.option("--filter", "filters", multiple=True, metavar="KEY=VALUE", help="label, label!; repeatable.")
@cli.option("-f", "--force", is_flag=True, help="Do not ask for confirmation.")
async def prune(node: Node, every: bool, filters: tuple[str, ...], force: bool) -> None:
    """Remove nameless volumes that no container has mounted; with --all those with a name, too."""
    wanted = parse_filters(filters, PRUNE_FILTERS)
    every = every or any(value.lower() in ("1", "true") for value in wanted.pop("all", ()))
    which = "all local volumes" if every else "anonymous local volumes"
    if force or agreed(f"This will remove {which} not used by at least one container."):
        tell_removed("Deleted Volumes", *await remove_unused(node, wanted, every))


async def remove_unused(node: Node, wanted: dict[str, list[str]], every: bool = False) -> tuple[list[str], int]:
    """Remove volumes that no container has mounted: anonymous ones, or ``every`` one. Returns names and bytes."""
    from knarr.linux.trees import disk_usage

    volumes, size, removed = Volumes(node.volumes), 0, []
    with node.naming():
        used = await used_volumes(node)
        for each in matching(volumes.all(), wanted, used):
            if each.name not in used and (every or each.is_anonymous):
                size += disk_usage(each.place)[0]
                volumes.remove(each.name)
                removed.append(each.name)
    return removed, size
