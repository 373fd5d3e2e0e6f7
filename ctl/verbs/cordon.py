"""``ctl cordon`` and ``ctl uncordon``: set whether the scheduler may use a node."""

from collections.abc import Sequence

from control.client import Client
from ctl.command import cluster_command, dry_run
from ctl.connecting.context import Context
from ctl.errors import CtlError
from ctl.parsing import cli
from ctl.printing.output import dry_run_note
from protos.k8s import core_v1_pb2 as core


async def set_unschedulable(client: Client, nodes: Sequence[str], unschedulable: bool, dry_run: str = "none") -> None:
    """Change the nodes that differ, and print the result for each. ``dry_run`` is the value of the flag."""
    word = "cordoned" if unschedulable else "uncordoned"
    for name in nodes:
        node = await client.get(core.Node, name.removeprefix("node/"))
        if node.spec.unschedulable == unschedulable:
            cli.echo(f"node/{node.metadata.name} already {word}")
            continue
        if dry_run != "client":
            patch = {"spec": {"unschedulable": unschedulable or None}}
            await client.patch(core.Node, node.metadata.name, patch, dry_run=dry_run == "server")
        cli.echo(f"node/{node.metadata.name} {word}{dry_run_note(dry_run)}")


async def select_nodes(client: Client, nodes: Sequence[str], selector: str) -> list[str]:
    """The names of the nodes that the user names or selects. Raises CtlError if both or neither are given."""
    if bool(nodes) == bool(selector):
        raise CtlError("specify either node names or --selector=LABELS")
    if selector:
        return [node.metadata.name for node in (await client.list(core.Node, label_selector=selector)).items]
    return [name.removeprefix("node/") for name in nodes]


SELECTOR = cli.option("-l", "--selector", default="", metavar="LABELS", help="Label selector of the nodes.")


@cluster_command()
@cli.argument("nodes", nargs=-1, metavar="NODE...")
@SELECTOR
@dry_run
async def cordon(context: Context, client: Client, nodes: Sequence[str], selector: str, dry_run: str) -> None:
    """Mark nodes as unschedulable. Pods that are already on them keep running."""
    await set_unschedulable(client, await select_nodes(client, nodes, selector), True, dry_run)


@cluster_command()
@cli.argument("nodes", nargs=-1, metavar="NODE...")
@SELECTOR
@dry_run
async def uncordon(context: Context, client: Client, nodes: Sequence[str], selector: str, dry_run: str) -> None:
    """Mark nodes as schedulable again."""
    await set_unschedulable(client, await select_nodes(client, nodes, selector), False, dry_run)
