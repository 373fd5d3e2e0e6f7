"""``ctl upgrade``: restarts this host's components with the installed version, as one step of a rolling upgrade."""

import asyncio
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from knarr.concurrency.tasks import expected_errors
from knarr.control.api.cluster.nodes import release_of
from knarr.ctl.admin.down import finish_interrupted_stop
from knarr.ctl.admin.status import machines
from knarr.ctl.admin.up import bring_up, configure_boot
from knarr.ctl.client.context import Context
from knarr.ctl.lib.console.hangup import survive_hangup
from knarr.ctl.lib.console.spinner import spinner
from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.host import processes, supervisor_client
from knarr.ctl.local.host.converge import prepare
from knarr.ctl.local.host.firewall import firewall_warnings
from knarr.ctl.local.host.restart import find_superseded, restart_components
from knarr.ctl.local.host.rootless.namespaces import as_root
from knarr.ctl.local.host.stored_commands import update_stored_commands
from knarr.ctl.local.membership.overview import Machine
from knarr.ctl.local.membership.running_release import check_this_host
from knarr.ctl.local.membership.upgrade_lock import upgrade_lock
from knarr.ctl.local.membership.upgrade_order import upgrade_blockers
from knarr.ctl.local.state import unfinished, upgrade_notes
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import Component, components
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.lock import exclusive_cluster
from knarr.ctl.local.state.nodes import nodes
from knarr.ctl.local.state.resolution import resolve_settings
from knarr.ctl.local.state.settings import Settings
from knarr.installation.release import release
from knarr.installation.stale_code import stale_code_error

TRIES = 5
"""How many times an unresponsive control plane is queried."""
ADVICE = (
    "The other components are running. Fix the cause and run 'ctl upgrade' to continue. To go back to the previous "
    "version, restore a full backup from before the upgrade (see docs/upgrading.md)."
)


@cli.command()
@survive_hangup()
@as_root("ctl upgrade")
@spinner("Upgrading")
def upgrade(
    context: Context,
    force: bool = cli.option(
        "--force", help="Upgrade even if other hosts should be upgraded first, are being upgraded, or do not respond."
    ),
) -> None:
    """Restart this host's components with the installed version of knarr. Pods and containers keep running.

    Install the new version first. Upgrade one host at a time, the control planes before the other nodes. While one
    host is being upgraded, the others refuse to.

    Components restart one by one, each after the previous one is healthy. If one fails, the upgrade stops; run it
    again to continue. On a host that runs only containers, only the runtime is replaced. At the end, the changes that
    may affect you are listed.
    """
    started = time.monotonic()
    layout = context.layout
    if stale := stale_code_error():
        raise LocalClusterError(stale)
    recording = unfinished.recorded(layout.state_dir, unfinished.UPGRADE)
    with firewall_warnings(layout), exclusive_cluster(layout), recording as attempt:
        finish_interrupted_stop(layout, cli.inform)
        settings = resolve_settings(layout)
        cluster = LocalCluster(layout, settings)
        running = [component for component in components(cluster) if processes.find(component, layout)]
        if not running:
            update_stored_commands(layout)
            raise LocalClusterError(
                "no component is running here: 'ctl up' starts the cluster with the installed version"
            )
        check_this_host(cluster)
        hosts: list[Machine] = []
        with upgrade_notes.report_after(layout, cli.inform):
            old = find_superseded(layout, running)
            if not old and not attempt.is_resumed:  # an interruption may have left the last component stopped
                update_stored_commands(layout)
                return cli.inform(f"nothing to do: all components run knarr {release()}")
            if {component.name for component in running} <= {node.runtime for node in nodes(settings)}:
                _replace_runtimes(cluster, running, old)
            else:
                hosts = _replace_cluster(cluster, running, old, force)
            cli.inform(f"upgraded to knarr {release()} in {time.monotonic() - started:.1f} s")
    for sentence in next_steps(settings, hosts):
        cli.inform(sentence)
    return None


def _replace_cluster(
    cluster: LocalCluster, running: Sequence[Component], old: Sequence[Component], force: bool
) -> list[Machine]:
    """Upgrade this host after checking that the other hosts allow it. Returns all hosts of the cluster."""
    with upgrade_lock(cluster, force):
        hosts = _list_hosts(cluster.layout)
        # While its own API server is stopped, as after an interrupted upgrade, this host is listed by its address.
        known = [host for host in hosts if host.node is not None or host.name not in cluster.settings.addresses]
        blockers = () if force else upgrade_blockers(release(), cluster.settings.node_name, known)
        if reason := "; ".join(blockers):
            raise LocalClusterError(f"this host cannot be upgraded now: {reason}. Use --force to upgrade anyway")
        try:
            with _new_supervisor(cluster, running):
                bring_up(cluster, cli.inform, old)
        except LocalClusterError as err:
            raise LocalClusterError(f"{err}\n{ADVICE}") from err
    return hosts


def _replace_runtimes(cluster: LocalCluster, running: Sequence[Component], old: Sequence[Component]) -> None:
    """Upgrade a host on which only the container runtime is running, without starting the rest of the cluster."""
    prepare(cluster)
    try:
        with _new_supervisor(cluster, running):
            asyncio.run(restart_components(cluster, old, cli.inform))
            supervisor_client.supervise(cluster, running)
    except (LocalClusterError, ExceptionGroup) as failure:
        text = "; ".join(map(str, expected_errors(failure, LocalClusterError)))
        raise LocalClusterError(f"{text}\n{ADVICE}") from failure


def _list_hosts(layout: Layout) -> list[Machine]:
    """All hosts of the cluster. Unresponsive control planes are queried again, because they may be busy."""
    for _ in range(TRIES):
        hosts = asyncio.run(machines(layout))
        if all(host.member for host in hosts if host.is_control_plane):
            break
    return hosts


@contextmanager
def _new_supervisor(cluster: LocalCluster, running: Sequence[Component]) -> Iterator[None]:
    """Restart the supervisor with the installed version before running the block."""
    with configure_boot(cluster.layout, None):
        supervisor_client.stop(cluster.layout)
        supervisor_client.ensure(cluster.layout)
        supervisor_client.supervise(cluster, running)
        yield


def next_steps(settings: Settings, hosts: Sequence[Machine]) -> list[str]:
    """Return a hint about which host to upgrade next, if any. Control planes come first."""
    local_nodes = {node.name for node in nodes(settings)}  # with 'ctl up --nodes', one host has several
    left = [
        host
        for host in sorted(hosts, key=lambda host: not host.is_control_plane)
        if host.node is not None and host.name not in local_nodes and release_of(host.node) != release()
    ]
    return [f"next: install it on {left[0].name}, and run 'ctl upgrade' there"] if left else []
