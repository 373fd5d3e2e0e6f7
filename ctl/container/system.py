"""``ctl container system``: docker's ``df`` and ``prune`` for containers, images and volumes."""

import json
from collections.abc import Iterable
from typing import Any

from ctl.container.errors import DaemonError
from ctl.container.group import container_command
from ctl.container.lifecycle import remove_stopped, spec_test
from ctl.container.listing import written_bytes
from ctl.container.node import Node
from ctl.container.prompts import agreed
from ctl.container.volume import remove_unused, used_volumes
from ctl.container.volumes import Volumes
from ctl.cri.show import human_size
from ctl.image.contract import pb
from ctl.parsing import cli
from ctl.printing import rows

COLUMNS = {
    "Type": "TYPE",
    "TotalCount": "TOTAL",
    "Active": "ACTIVE",
    "Size": "SIZE",
    "Reclaimable": "RECLAIMABLE",
}

system = cli.Group(
    "See and free the room that containers, images and volumes take.",
    {"df": "ctl.container.system:df", "prune": "ctl.container.system:prune"},
)


@container_command("df", is_listing=True)
@cli.option("--format", "form", default="", metavar="TEMPLATE", help="table, json, or a Go template.")
async def df(node: Node, form: str) -> None:
    """Show how much room images, containers and volumes take, and how much of it is of no use now."""
    totals = [await _images(node), await _containers(node), await _volumes(node)]
    cli.echo(rows.shown(totals, form, COLUMNS), nl=False)


def row(kind: str, sizes: Iterable[tuple[int, bool]]) -> dict[str, str]:
    """Pure: docker's row for one kind of thing. ``sizes`` has the bytes of each, and whether it is in use."""
    values = list(sizes)
    total = sum(size for size, _ in values)
    free = total - min(total, sum(size for size, is_used in values if is_used))
    return {
        "Type": kind,
        "TotalCount": str(len(values)),
        "Active": str(sum(is_used for _, is_used in values)),
        "Size": human_size(total, 4),
        "Reclaimable": human_size(free, 4) + (f" ({100 * free // total}%)" if total else ""),
    }


async def _images(node: Node) -> dict[str, str]:
    from protos.cri import runtime_pb2 as cri

    containers = (await node.cri.ListContainers(cri.ListContainersRequest())).containers
    used = {name for each in containers for name in (each.image_id, each.image_ref, each.image.image)}
    images = [each for each in (await node.images.List(pb.ListRequest())).images if not each.artifact_type]
    layers: dict[str, int] = {}
    sizes = []
    # Those in use first: layers that they share with others count as used.
    for image in sorted(images, key=lambda each: each.id not in used):
        own = {chain: size for chain, size in (await _layers(node, image.id)).items() if chain not in layers}
        layers |= own
        sizes.append((sum(own.values()), image.id in used))
    return row("Images", sizes)


async def _layers(node: Node, image_id: str) -> dict[str, int]:
    """The bytes of each layer, by the digests of it and all layers below: images share a layer only when all these are
    equal."""
    config: Any = json.loads((await node.images.Inspect(pb.InspectRequest(image=image_id))).config)
    history = (await node.images.History(pb.HistoryRequest(image=image_id))).entries
    sizes = [entry.size_bytes for entry in reversed(history) if not entry.empty_layer]
    digests = config["rootfs"]["diff_ids"]
    return {" ".join(digests[: number + 1]): size for number, size in enumerate(sizes)}


async def _containers(node: Node) -> dict[str, str]:
    return row("Containers", [(await written_bytes(node, each), each.is_running) for each in await node.tidy()])


async def _volumes(node: Node) -> dict[str, str]:
    from knarr.linux.trees import disk_usage

    used = await used_volumes(node)
    return row(
        "Local Volumes", [(disk_usage(each.place)[0], each.name in used) for each in Volumes(node.volumes).all()]
    )


@container_command("prune")
@cli.option("-a", "--all", "every", is_flag=True, help="Remove all unused images, not only dangling ones.")
@cli.option("--volumes", "with_volumes", is_flag=True, help="Also remove unused anonymous volumes.")
@cli.option("--filter", "filters", multiple=True, metavar="KEY=VALUE", help="until or label; repeatable.")
@cli.option("-f", "--force", is_flag=True, help="Do not ask for confirmation.")
async def prune(node: Node, every: bool, with_volumes: bool, filters: tuple[str, ...], force: bool) -> None:
    """Remove stopped containers, nameless images and the build cache; with a filter no build cache."""
    is_meant = spec_test(filters)
    if with_volumes and any(text.startswith("until=") for text in filters):
        raise DaemonError('The "until" filter is not supported with "--volumes"')
    what = ["all stopped containers"]
    what += ["all anonymous volumes not used by at least one container"] if with_volumes else []
    what += ["all images without at least one container associated to them" if every else "all dangling images"]
    what += [] if filters else ["unused build cache"]
    if not force and not agreed("This will remove:" + "".join(f"\n  - {each}" for each in what) + "\n"):
        return
    removed, freed = await remove_stopped(node, is_meant)
    _tell("Deleted Containers", removed)
    if with_volumes:
        labels = [text.partition("=")[2] for text in filters]
        removed, size = await remove_unused(node, {"label": labels} if labels else {})
        _tell("Deleted Volumes", removed)
        freed += size
    removed, size = await _prune_images(node, every, filters)
    _tell("Deleted Images", removed)
    cli.echo(f"Total reclaimed space: {human_size(freed + size, 4)}")


async def _prune_images(node: Node, every: bool, filters: tuple[str, ...]) -> tuple[list[str], int]:
    from ctl.image.filters import matching

    chosen = []
    if filters:
        images = (await node.images.List(pb.ListRequest())).images
        chosen = [image.id for image in await matching(node.images, images, filters)]
        if not chosen:
            return [], 0
    answer = await node.images.Prune(pb.PruneRequest(all=every, images=chosen))
    return [
        f"{'deleted' if text.startswith('sha256:') else 'untagged'}: {text}" for text in answer.deleted
    ], answer.freed_bytes


def _tell(heading: str, names: list[str]) -> None:
    if names:
        cli.echo(f"{heading}:\n" + "\n".join(names) + "\n")
