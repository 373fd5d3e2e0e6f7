"""``ctl drain``: removes the pods of a node for maintenance, and respects their disruption budgets."""

import asyncio
from collections.abc import Sequence

from knarr.control.client import Client
from knarr.ctl.client.command import cluster_command, dry_run
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.cordon import set_unschedulable
from knarr.ctl.client.objects.nodes import Removal, Rules, drain_node
from knarr.ctl.client.objects.output import dry_run_note
from knarr.ctl.kubectl.nodes.cordon import SELECTOR, select_nodes
from knarr.ctl.lib.errors import CtlError, Failure
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.durations import parse_duration


@cluster_command(in_loop=True)
@SELECTOR
@dry_run
async def drain(
    context: Context,
    client: Client,
    selector: str,
    dry_run: str,
    nodes: Sequence[str] = cli.argument(nargs=-1, metavar="NODE..."),
    force: bool = cli.option("--force", help="Also evict pods without a controller."),
    ignore_daemonsets: bool = cli.option("--ignore-daemonsets", help="Ignore the pods of DaemonSets."),
    delete_emptydir_data: bool = cli.option(
        "--delete-emptydir-data", help="Also evict pods with emptyDir volumes, whose data is lost."
    ),
    grace_period: int = cli.option(
        "--grace-period",
        default=-1,
        metavar="S",
        help="Seconds to allow pods to terminate. Defaults to each pod's grace period.",
    ),
    timeout: str = cli.option(
        "--timeout", default="0s", metavar="DURATION", help="Maximum time to wait, or 0 for no limit."
    ),
    pod_selector: str = cli.option(
        "--pod-selector", default="", metavar="LABELS", help="Label selector of the pods to evict."
    ),
    disable_eviction: bool = cli.option("--disable-eviction", help="Delete pods, ignoring disruption budgets."),
    skip_wait_s: int = cli.option(
        "--skip-wait-for-delete-timeout",
        default=0,
        metavar="S",
        help="Do not wait for pods that have been terminating for more than this many seconds (0 waits for all).",
    ),
) -> None:
    """Drain nodes for maintenance: cordon them and evict their pods. 'ctl uncordon' makes them schedulable again."""
    names = await select_nodes(client, nodes, selector)
    await set_unschedulable(client, names, True, dry_run)
    rules = Rules(force, ignore_daemonsets, delete_emptydir_data)
    removal = Removal(client, None if grace_period < 0 else grace_period, disable_eviction, skip_wait_s, dry_run)
    failed = []
    for name in names:
        try:
            async with asyncio.timeout(parse_duration(timeout) or None):
                await drain_node(client, name, pod_selector, rules, removal)
        except TimeoutError:
            failed.append(name)
            cli.echo(f'error: unable to drain node "{name}": pods still remain after {timeout}', err=True)
        except CtlError as err:
            failed.append(name)
            cli.echo(f'error: unable to drain node "{name}": {err}', err=True)
        else:
            cli.echo(f"node/{name} drained{dry_run_note(dry_run)}")
    if failed:
        raise Failure(1)
