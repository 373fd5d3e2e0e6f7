"""``ctl upgrade``: this machine's part of a rolling upgrade. It restarts the components with the installed version."""

import asyncio
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from control.api.nodes import release_of
from ctl.connecting.context import Context
from ctl.local.machines.clusterlock import alone
from ctl.local.machines.order import obstacles
from ctl.local.machines.overview import Machine
from ctl.local.rootless.entry import as_root
from ctl.local.running import processes, supervision
from ctl.local.running.converge import prepare
from ctl.local.running.filters import warned_of
from ctl.local.running.upgrade import renew, superseded
from ctl.local.state import notes
from ctl.local.state.components import Component, components
from ctl.local.state.errors import LabError
from ctl.local.state.layout import Layout
from ctl.local.state.lock import exclusive
from ctl.local.state.nodes import nodes
from ctl.local.state.settings import Settings, read_settings, settle
from ctl.local.status import machines
from ctl.local.up import boot_settled, bring_up
from ctl.parsing import cli
from knarr import ours
from knarr.release import release

TRIES = 5
"""How often a control plane is asked for a sign of life."""


@cli.command()
@cli.option(
    "--force", is_flag=True, help="Also if other machines should come first, are being upgraded, or do not answer."
)
@as_root("ctl upgrade")
def upgrade(context: Context, force: bool) -> None:
    """Restart this machine's components with the installed version of knarr. Pods and containers continue.

    Install the new version first. Upgrade one machine after the other, the control planes before the other nodes. While
    one is being upgraded, the others refuse.

    Components restart one by one, each when the one before is healthy. If one fails, the upgrade stops there: running
    it again goes on. On a host that runs only containers, only the runtime is replaced. At the end, the changes that
    may affect you are listed.
    """
    began, layout = time.monotonic(), context.layout
    if stale := ours.stale():
        raise LabError(stale)
    read_settings(layout)  # reports that there is no cluster
    with warned_of(layout), exclusive(layout):
        settings = settle(layout)
        running = [each for each in components(layout, settings) if processes.find(each, layout)]
        if not running:
            raise LabError("nothing of the cluster runs here: 'ctl up' starts it with the installed version")
        everyone: list[Machine] = []
        with notes.reported(layout, cli.echo):
            if not (old := superseded(layout, running)):
                return cli.echo(f"nothing to do: all components run knarr {release()}")
            if {component.name for component in running} <= {node.runtime for node in nodes(settings)}:
                _replace_runtimes(layout, settings, running, old)
            else:
                everyone = _replace_cluster(layout, settings, running, old, force)
            cli.echo(f"upgraded to knarr {release()} in {time.monotonic() - began:.1f} s")
    for sentence in what_is_left(settings, everyone):
        cli.echo(sentence)
    return None


def _replace_cluster(
    layout: Layout, settings: Settings, running: Sequence[Component], old: Sequence[Component], force: bool
) -> list[Machine]:
    """Upgrade a host of a running cluster, when it is its turn. Returns all machines of the cluster."""
    with alone(layout, settings, force):
        everyone = _everyone(layout)
        if not force and (why := "; ".join(obstacles(release(), settings.node_name, everyone))):
            raise LabError(f"this machine is not to be upgraded now: {why}. --force does it all the same")
        try:
            with _new_supervisor(layout, settings, running):
                bring_up(layout, settings, cli.echo, old)
        except LabError as err:
            raise LabError(f"{err}\n{_way_back(settings, everyone)}") from err
    return everyone


def _replace_runtimes(
    layout: Layout, settings: Settings, running: Sequence[Component], old: Sequence[Component]
) -> None:
    """Upgrade a host that runs only containers. No other host depends on it, and its cluster stays stopped."""
    prepare(layout, settings)
    try:
        with _new_supervisor(layout, settings, running):
            asyncio.run(renew(layout, settings, old, cli.echo))
            supervision.keep(layout, settings, running)
    except* LabError as group:
        raise LabError(f"{'; '.join(map(str, group.exceptions))}\n{_way_back(settings, [])}") from group


def _everyone(layout: Layout) -> list[Machine]:
    """All machines of the cluster. Silent control planes are asked again: they may be busy."""
    for _ in range(TRIES):
        everyone = asyncio.run(machines(layout))
        if all(each.member for each in everyone if each.is_control_plane):
            break
    return everyone


@contextmanager
def _new_supervisor(layout: Layout, settings: Settings, running: Sequence[Component]) -> Iterator[None]:
    """Replace the supervisor, for a block that replaces the components."""
    with boot_settled(layout, None):
        supervision.stop(layout)
        supervision.ensure(layout)
        supervision.keep(layout, settings, running)
        yield


def _way_back(settings: Settings, everyone: Sequence[Machine]) -> str:
    """The advice for when the new version does not come up."""
    was = next((release_of(each.node) for each in everyone if each.name == settings.node_name and each.node), "")
    return (
        f"The other components run. When the cause is gone, 'ctl upgrade' goes on; to go back, install knarr "
        f"{was or 'as it was before'} and run 'ctl upgrade --force'."
    )


def what_is_left(settings: Settings, everyone: Sequence[Machine]) -> list[str]:
    """The next steps, if other machines have an older version: the control planes first."""
    here = {node.name for node in nodes(settings)}  # 'ctl up --nodes' makes several of one machine
    left = [
        each
        for each in sorted(everyone, key=lambda each: not each.is_control_plane)
        if each.node is not None and each.name not in here and release_of(each.node) != release()
    ]
    return [f"next: install it on {left[0].name}, and run 'ctl upgrade' there"] if left else []
