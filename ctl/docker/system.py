"""Implements ``docker system df`` and ``prune``."""

import json
from typing import TYPE_CHECKING

from knarr.ctl.client.context import Context
from knarr.ctl.client.engine import container_rows
from knarr.ctl.client.engine.api import Client
from knarr.ctl.client.engine.errors import DaemonError
from knarr.ctl.client.images.docker_config import with_prune_filters
from knarr.ctl.docker import volume
from knarr.ctl.docker.command import engine_command
from knarr.ctl.docker.container.lifecycle import PRUNE_FILTERS
from knarr.ctl.docker.image.engine_commands import prune_images
from knarr.ctl.docker.prompts import confirm, parse_filters, print_deleted
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.printing import docker_format
from knarr.ctl.lib.printing.formatting import ago
from knarr.ctl.lib.printing.go_template import render
from knarr.formats.units import human_size
lazy from knarr.ctl.client.images.run_cache import prune_cache

if TYPE_CHECKING:
    from knarr.containers.docker_responses import BuildCacheRecord, ContainerSummary, DiskUsage, ImageSummary

COLUMNS = {"Type": "TYPE", "TotalCount": "TOTAL", "Active": "ACTIVE", "Size": "SIZE", "Reclaimable": "RECLAIMABLE"}
DETAILS = {
    "Images": ("REPOSITORY:TAG", "IMAGE ID", "CREATED", "SIZE", "SHARED SIZE", "CONTAINERS"),
    "Containers": ("CONTAINER ID", "IMAGE", "COMMAND", "LOCAL VOLUMES", "SIZE", "CREATED", "STATUS", "NAMES"),
    "Local Volumes": ("VOLUME NAME", "LINKS", "SIZE"),
    "Build Cache": ("CACHE ID", "SIZE", "DESCRIPTION"),
}


@engine_command("df", is_listing=True)
def df(
    client: Client,
    verbose: bool = cli.option("-v", "--verbose", help="Show each image, container, volume and cached step."),
    form: str = cli.option(
        "--format", default="", metavar="TEMPLATE", help="Output format: table, json, or a Go template."
    ),
) -> None:
    """Show the disk usage of images, containers and volumes, and how much is reclaimable."""
    usage = client.disk_usage()
    if not verbose:
        cli.echo(docker_format.format_rows([_totals(kind, usage) for kind in DETAILS], form, COLUMNS), nl=False)
    elif form:
        cli.echo(json.dumps(usage, ensure_ascii=False) if form == "json" else render(form, usage))
    else:
        for kind, titles in DETAILS.items():
            cli.echo(f"{kind} space usage:\n\n{docker_format.table([titles, *_details(kind, usage)])}")


def _totals(kind: str, usage: DiskUsage) -> dict[str, str]:
    usages = _usages(kind, usage)
    total = usage["LayersSize"] if kind == "Images" else sum(size for size, _ in usages)
    free = sum(size for size, is_used in usages if not is_used)
    if kind == "Images" and not any(is_used for _, is_used in usages):
        free = total  # with the layers that they share
    return {
        "Type": kind,
        "TotalCount": str(len(usages)),
        "Active": str(sum(is_used for _, is_used in usages)),
        "Size": human_size(total),
        "Reclaimable": human_size(free) + (f" ({100 * free // total}%)" if total else ""),
    }


def _usages(kind: str, usage: DiskUsage) -> list[tuple[int, bool]]:
    """Return (unshared bytes, whether in use) for each container, volume, cache record or image."""
    if kind == "Containers":
        active = ("running", "paused", "restarting")
        return [(item.get("SizeRw") or 0, item["State"] in active) for item in usage["Containers"] or ()]
    if kind == "Local Volumes":
        volumes = (item["UsageData"] or {"Size": 0, "RefCount": 0} for item in usage["Volumes"] or ())
        return [(max(item["Size"], 0), item["RefCount"] > 0) for item in volumes]
    if kind == "Build Cache":
        return [(0 if item.get("Shared") else item["Size"], item["InUse"]) for item in usage["BuildCache"] or ()]
    return [(item["Size"] - max(item["SharedSize"], 0), item["Containers"] > 0) for item in usage["Images"] or ()]


def _details(kind: str, usage: DiskUsage) -> list[list[str]]:
    """Return the rows for one section of ``system df --verbose``."""
    if kind == "Containers":
        return [*map(_container_cells, usage["Containers"] or ())]
    if kind == "Local Volumes":
        return [[row["Name"], row["Links"], row["Size"]] for row in map(volume.row_of, usage["Volumes"] or ())]
    if kind == "Build Cache":
        return [*map(_cache_cells, usage["BuildCache"] or ())]
    return [*map(_image_cells, usage["Images"] or ())]


def _container_cells(container: ContainerSummary) -> list[str]:
    row = container_rows.row_of({**container, "SizeRootFs": 0})
    return [row[key] for key in ("ID", "Image", "Command", "LocalVolumes", "Size", "RunningFor", "Status", "Names")]


def _cache_cells(record: BuildCacheRecord) -> list[str]:
    return [record["ID"].rpartition(":")[2][:12], human_size(record["Size"]), record.get("Description", "")]


def _image_cells(image: ImageSummary) -> list[str]:
    name = (image["RepoTags"] or ["<none>:<none>"])[0]
    short_id = image["Id"].rpartition(":")[2][:12]
    sizes = [human_size(max(size, 0)) for size in (image["Size"], image["SharedSize"])]
    return [name, short_id, ago(image["Created"] * 10**9), *sizes, str(image["Containers"])]


@engine_command("prune", with_context=True)
def prune(
    client: Client,
    context: Context,
    every: bool = cli.option("-a", "--all", help="Remove all unused images, not only dangling ones."),
    with_volumes: bool = cli.option("--volumes", help="Also remove unused anonymous volumes."),
    filters: tuple[str, ...] = cli.option(
        "--filter", multiple=True, metavar="KEY=VALUE", help="Filter by until or label; repeatable."
    ),
    force: bool = cli.option("-f", "--force", help="Do not ask for confirmation."),
) -> None:
    """Remove stopped containers, unused networks, dangling images and, without a filter, the build cache."""
    filters = with_prune_filters(filters)
    parsed = parse_filters(filters, PRUNE_FILTERS)
    if with_volumes and "until" in parsed:
        raise DaemonError('The "until" filter is not supported with "--volumes"')
    targets = ["all stopped containers", "all networks not used by at least one container"]
    targets += ["all anonymous volumes not used by at least one container"] if with_volumes else []
    targets += ["all images without at least one container associated to them" if every else "all dangling images"]
    targets += [] if filters else ["unused build cache"]
    if not force and not confirm("This will remove:" + "".join(f"\n  - {target}" for target in targets) + "\n"):
        return
    response = client.prune("containers", filters=parsed)
    print_deleted("Deleted Containers", response["ContainersDeleted"])
    freed = response["SpaceReclaimed"]
    print_deleted("Deleted Networks", client.prune("networks", filters=parsed)["NetworksDeleted"])
    if with_volumes:
        response = client.prune("volumes", filters=parsed)
        print_deleted("Deleted Volumes", response["VolumesDeleted"])
        freed += response["SpaceReclaimed"]
    if not filters:
        freed += client.prune("build", all=True)["SpaceReclaimed"] + (0 if context.other_engine else prune_cache())
    prune_images(client, parsed, every, freed)
