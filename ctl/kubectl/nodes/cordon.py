"""``ctl cordon`` and ``ctl uncordon``: set whether the scheduler may use a node."""

from collections.abc import Sequence

from knarr.control.client import Client
from knarr.ctl.client.command import cluster_command, dry_run
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.cordon import set_unschedulable
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.protos.k8s import core_v1_pb2 as core


async def select_nodes(client: Client, nodes: Sequence[str], selector: str) -> list[str]:
    """The names of the nodes that the user names or selects. Raises CtlError if both or neither are given."""
    if bool(nodes) == bool(selector):
        raise CtlError("specify either node names or --selector=LABELS")
    if selector:
        return [node.metadata.name for node in (await client.list(core.Node, label_selector=selector)).items]
    return [name.removeprefix("node/") for name in nodes]


SELECTOR = cli.option("-l", "--selector", default="", metavar="LABELS", help="Label selector of the nodes.")


@cluster_command()
@SELECTOR
@dry_run
async def cordon(
    context: Context,
    client: Client,
    selector: str,
    dry_run: str,
    nodes: Sequence[str] = cli.argument(nargs=-1, metavar="NODE..."),
) -> None:
    """Mark nodes as unschedulable. Pods that are already on them keep running."""
    await set_unschedulable(client, await select_nodes(client, nodes, selector), True, dry_run)


@cluster_command()
@SELECTOR
@dry_run
async def uncordon(
    context: Context,
    client: Client,
    selector: str,
    dry_run: str,
    nodes: Sequence[str] = cli.argument(nargs=-1, metavar="NODE..."),
) -> None:
    """Mark nodes as schedulable again."""
    await set_unschedulable(client, await select_nodes(client, nodes, selector), False, dry_run)
