"""Cordons and uncordons nodes, for ``ctl cordon``, ``ctl drain`` and ``ctl leave``."""

from collections.abc import Sequence

from knarr.control.client import Client
from knarr.ctl.client.objects.output import dry_run_note
from knarr.ctl.lib.parsing import cli
from knarr.protos.k8s import core_v1_pb2 as core


async def set_unschedulable(client: Client, nodes: Sequence[str], unschedulable: bool, dry_run: str = "none") -> None:
    """Cordon or uncordon nodes, and print the result for each node."""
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
